//! Tests cluster DNS with real sockets in real namespaces.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::thread;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{RData, Record, RecordType};
use tokio::sync::{oneshot, watch};
use trierarch_network::resolv::{self, DnsPolicy, PodDns, ResolvFile};
use trierarch_network::{DnsConfig, DnsServer, Endpoint, Protocol, Service, ServiceKey, ServicePort, ServiceSnapshot};

use crate::world::dns::{addresses, always, ask, query, serve};
use crate::world::{OUTSIDE, Space, World};

const DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

fn snapshot(endpoints: u8) -> Arc<ServiceSnapshot> {
    let port = |endpoints| ServicePort {
        name: "https".into(),
        protocol: Protocol::Tcp,
        port: 443,
        node_port: None,
        endpoints,
    };
    let api = Service {
        cluster_ips: vec![Ipv4Addr::new(10, 96, 0, 1)],
        ports: vec![port(vec![])],
        ..Service::default()
    };
    let many = (1..=endpoints)
        .map(|n| Endpoint::ready(Ipv4Addr::new(10, 244, 1, n), 443))
        .collect();
    let peers = Service {
        headless: true,
        ports: vec![port(many)],
        ..Service::default()
    };
    let alias = Service {
        external_name: Some("www.example.test".into()),
        ..Service::default()
    };
    let services = [("kubernetes", api), ("peers", peers), ("alias", alias)];
    Arc::new(ServiceSnapshot {
        services: services
            .into_iter()
            .map(|(n, s)| (ServiceKey::new("default", n), Arc::new(s)))
            .collect(),
    })
}

/// Starts a server in the namespace. It stops when the returned oneshot sender is dropped.
fn start(space: &Space, config: DnsConfig) -> (watch::Sender<Arc<ServiceSnapshot>>, oneshot::Sender<()>) {
    let (services, receiver) = watch::channel(snapshot(2));
    let (stop, stopped) = oneshot::channel();
    let (ready, is_ready) = std::sync::mpsc::channel();
    let space = space.clone();
    thread::spawn(move || {
        space.block_on(async move {
            let server = DnsServer::start(config, receiver).await.unwrap();
            ready.send(server.addresses().to_vec()).unwrap();
            let _ = stopped.await;
        });
    });
    assert_eq!(is_ready.recv().unwrap(), [SocketAddr::from((DNS, 53))]);
    (services, stop)
}

fn udp(from: &Space, query: &Message) -> Message {
    ask(from, DNS, query, false)
}

fn tcp(from: &Space, query: &Message) -> Message {
    ask(from, DNS, query, true)
}

#[test]
fn pods_and_nodes_resolve_cluster_names() {
    let world = World::new();
    let (pod, _) = world.one.pod("a");
    let (services, _stop) = start(&world.one.space, DnsConfig::default());
    // The Service rules must not affect the node's own DNS address.
    world
        .one
        .space
        .block_on(world.one.services.apply(&snapshot(2)))
        .unwrap();
    for from in [&pod, &world.one.space] {
        for send_query in [udp, tcp] {
            let response = send_query(from, &query("kubernetes.default.svc.cluster.local.", RecordType::A));
            assert_eq!(addresses(&response), [Ipv4Addr::new(10, 96, 0, 1)]);
            assert!(response.metadata.authoritative);
            let missing = send_query(from, &query("nobody.default.svc.cluster.local.", RecordType::A));
            assert_eq!(missing.metadata.response_code, ResponseCode::NXDomain);
            let foreign = send_query(from, &query("example.test.", RecordType::A));
            assert_eq!(
                foreign.metadata.response_code,
                ResponseCode::ServFail,
                "no upstream server is configured"
            );
        }
    }
    let peers = query("peers.default.svc.cluster.local.", RecordType::A);
    assert_eq!(addresses(&udp(&pod, &peers)).len(), 2);
    services.send(snapshot(200)).unwrap();
    let truncated = udp(&pod, &peers);
    assert!(
        truncated.metadata.truncation && (20..200).contains(&addresses(&truncated).len()),
        "as many as fit"
    );
    assert_eq!(addresses(&tcp(&pod, &peers)).len(), 200);
    services.send(snapshot(0)).unwrap();
    assert_eq!(udp(&pod, &peers).metadata.response_code, ResponseCode::NXDomain);
}

#[test]
fn other_names_are_forwarded_and_cached() {
    let world = World::new();
    let (pod, _) = world.one.pod("a");
    // This upstream server returns a new address for every query, so a repeated address came from the cache.
    let socket = world
        .outside
        .run(|| std::net::UdpSocket::bind((OUTSIDE, 5353)).unwrap());
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        for n in 1.. {
            let (length, from) = socket.recv_from(&mut buffer).unwrap();
            let mut response = Message::from_vec(&buffer[..length]).unwrap().into_response();
            let name = response.queries[0].name().clone();
            response.add_answer(Record::from_rdata(name, 60, RData::A(A(Ipv4Addr::new(192, 0, 2, n)))));
            socket.send_to(&response.to_vec().unwrap(), from).unwrap();
        }
    });
    // The first upstream server never responds; the second does.
    let _silent = world.outside.run(|| std::net::UdpSocket::bind((OUTSIDE, 9)).unwrap());
    let silent_upstream = SocketAddr::from((OUTSIDE, 9));
    let upstreams = vec![silent_upstream, SocketAddr::from((OUTSIDE, 5353))];
    let (_services, _stop) = start(
        &world.one.space,
        DnsConfig {
            upstreams,
            ..DnsConfig::default()
        },
    );
    let first = udp(&pod, &query("www.example.test.", RecordType::A));
    assert_eq!(addresses(&first), [Ipv4Addr::new(192, 0, 2, 1)]);
    assert_eq!(
        addresses(&tcp(&pod, &query("WWW.example.test.", RecordType::A))),
        addresses(&first),
        "from the cache"
    );
    let alias = udp(&pod, &query("alias.default.svc.cluster.local.", RecordType::A));
    assert!(matches!(alias.answers[0].data, RData::CNAME(_)));
    assert_eq!(
        addresses(&alias),
        addresses(&first),
        "the response includes the records of the CNAME's target"
    );
    let cname_only = udp(&pod, &query("alias.default.svc.cluster.local.", RecordType::CNAME));
    assert_eq!(cname_only.answers.len(), 1);
    assert_eq!(
        addresses(&udp(&pod, &query("other.example.test.", RecordType::A))),
        [Ipv4Addr::new(192, 0, 2, 2)]
    );
}

#[test]
fn pods_resolve_through_a_loopback_resolver_on_the_host() {
    let world = World::new();
    let (pod, _) = world.one.pod("a");
    serve(&world.one.space, "127.0.0.53", always(7));
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("resolv.conf");
    std::fs::write(&file, "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n").unwrap();
    let file = Arc::new(ResolvFile::new(file));
    let (_services, _stop) = start(
        &world.one.space,
        DnsConfig {
            resolv_conf: Some(Arc::clone(&file)),
            ..DnsConfig::default()
        },
    );
    for policy in [DnsPolicy::ClusterFirst, DnsPolicy::Default] {
        let pod_settings = resolv::pod_resolver(&PodDns {
            policy,
            host_network: false,
            namespace: "shop",
            overrides: None,
            cluster_domain: "cluster.local",
            cluster_dns: &DNS.to_string(),
            host: &file.current(),
        });
        let server = pod_settings.nameservers[0].parse().unwrap();
        let response = ask(&pod, server, &query("shop.example.test.", RecordType::A), false);
        assert_eq!(addresses(&response), [Ipv4Addr::new(192, 0, 2, 7)], "{policy:?}");
    }
}

#[test]
fn port_zero_selects_a_port_that_is_also_free_for_udp() {
    let (space, ports) = (Space::new(), 40_000..40_020);
    space.look("ip", &["link", "set", "lo", "up"]);
    space.block_on(async {
        let range = format!("{} {}", ports.start, ports.end - 1);
        std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", range).unwrap();
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let taken = (ports.start + 1..ports.end).map(|port| std::net::UdpSocket::bind(address(port)).unwrap());
        let _taken = Vec::from_iter(taken);

        assert!(DnsServer::bind(address(ports.start + 1)).await.is_err());
        let sockets = DnsServer::bind(address(0)).await.unwrap();
        assert_eq!(sockets.address().port(), ports.start);
        assert!(DnsServer::bind(address(0)).await.is_err(), "no port is left");
    });
}

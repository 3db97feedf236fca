//! Cluster DNS and the relay at IPv6 addresses.

use std::sync::Arc;

use hickory_proto::op::Message;
use hickory_proto::rr::Name;
use hickory_proto::rr::RecordType::{self, A, AAAA, PTR, SRV};
use trierarch_network::dns::relay::Relay;
use trierarch_network::services::mixed::ServiceSnapshot;
use trierarch_network::{DnsConfig, DnsServer};

use super::*;
use crate::world::dns::{always, query};

/// Returns the data of the answers and additional records, or else the response code.
async fn lookup(from: &Space, server: &str, name: &str, kind: RecordType) -> String {
    let (socket, mut buffer) = (udp(from, &format!("[{server}]:53")), [0; 512]);
    socket.send(&query(name, kind).to_vec().unwrap()).unwrap();
    let read = move || {
        socket
            .recv(&mut buffer)
            .map(|length| Message::from_vec(&buffer[..length]).unwrap())
    };
    let response = tokio::task::spawn_blocking(read).await.unwrap().unwrap();
    if response.answers.is_empty() {
        return format!("{:?}", response.metadata.response_code);
    }
    let records = response.answers.iter().chain(&response.additionals);
    Vec::from_iter(records.map(|record| record.data.to_string())).join(" ")
}

fn zone() -> Arc<ServiceSnapshot> {
    let (mut single, mut peers) = (service(&[]), service(&[8080]));
    single.cluster_ips = vec![parse("fd00:10:96::8")];
    (peers.headless, peers.cluster_ips) = (true, Vec::new());
    peers.portless_endpoints = vec![Endpoint::ready(parse("fd00:1::"), 0)];
    for endpoint in peers.ports.iter_mut().flat_map(|port| &mut port.endpoints) {
        endpoint.hostname = Some("p0".to_owned());
    }
    let services = [("web", service(&[])), ("single", single), ("peers", peers)];
    Arc::new(ServiceSnapshot {
        services: services
            .map(|(name, one)| (ServiceKey::new("n", name), one.into()))
            .into(),
    })
}

#[test]
fn the_server_has_the_records_of_both_families() {
    let site = Site::new();
    site.apply(&service(&[8080]));
    crate::world::dns::serve(&site.outside, OUTSIDE, always(9));
    let reverse = |ip| Name::from(parse::<IpAddr>(ip)).to_ascii();
    site.node.block_on(async {
        let config = DnsConfig {
            domain: "c".to_owned(),
            upstreams: vec![SocketAddr::new(parse(OUTSIDE), 53)],
            ..DnsConfig::default()
        };
        let sockets = DnsServer::bind(SocketAddr::new(parse(DNS), 53)).await.unwrap();
        let server = DnsServer::serve_of(config, vec![sockets], tokio::sync::watch::channel(zone()).1).unwrap();
        // The kernel adds the local route of an IPv6 address from a work queue. An earlier query would be forwarded.
        crate::floating::until(|| sh(&site.node, &format!("ip route get {DNS}")).starts_with("local"));
        for (name, kind, expected) in [
            ("web.n.svc.c.", A, "10.96.0.7"),
            ("web.n.svc.c.", AAAA, "fd00:10:96::7"),
            ("single.n.svc.c.", A, "NoError"),
            ("missing.n.svc.c.", AAAA, "NXDomain"),
            ("peers.n.svc.c.", AAAA, "fd00:1:: fd00:10:244:2::2"),
            ("fd00-1--0.peers.n.svc.c.", AAAA, "fd00:1::"),
            ("fd00--5.n.pod.c.", AAAA, "fd00::5"),
            ("fd00--5.n.pod.c.", A, "NoError"),
            (
                "_web._tcp.peers.n.svc.c.",
                SRV,
                "0 100 8080 p0.peers.n.svc.c. 10.244.2.2 fd00:10:244:2::2",
            ),
            (&reverse("fd00:10:96::7"), PTR, "web.n.svc.c."),
            (&reverse(SERVER), PTR, "p0.peers.n.svc.c."),
            ("example.test.", A, "192.0.2.9"),
        ] {
            for from in [&site.client, &site.node] {
                assert_eq!(lookup(from, DNS, name, kind).await, expected, "{name}");
            }
        }
        let failures = server.failures().of_client(parse(CLIENT), Duration::MAX);
        assert_eq!(
            Vec::from_iter(failures.iter().map(|one| &one.name)),
            ["missing.n.svc.c"]
        );
    });
    assert_eq!(
        tcp(&site.outside, NODE_PORT),
        format!("8080 {NODE}"),
        "masquerading avoids the DNS address, although it is closer to the pod's"
    );
}

#[test]
fn the_relay_forwards_to_a_link_local_server() {
    let (site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    crate::world::dns::serve(&site.node, "fe80::1%uplink", always(9));
    let file = folder.path().join("resolv.conf");
    std::fs::write(&file, "nameserver fe80::1%eth0").unwrap();
    std::fs::write(
        folder.path().join("hosts"),
        "2001:db8::5 nas\nfe80::5 nas\n::ffff:127.0.0.1 nas",
    )
    .unwrap();
    site.outside.block_on(async {
        let _relay = Relay::start(Arc::clone(&site.server.0), SocketAddr::new(parse(SERVER), 53), file)
            .await
            .unwrap();
        assert_eq!(lookup(&site.client, SERVER, "example.test.", A).await, "192.0.2.9");
        assert_eq!(lookup(&site.client, SERVER, "nas.", AAAA).await, "2001:db8::5");
    });
}

//! Tests a node on a host whose firewall refuses incoming and forwarded packets.

use std::net::Ipv4Addr;
use std::time::Duration;

use trierarch_network::ingress_peer::GATEWAY_PORT;
use trierarch_network::node_firewall::{self, Cluster};
use trierarch_network::{Endpoint, Family, Protocol, Service, ServiceKey, ServicePort, ServiceSnapshot, hold, remove};

use crate::world::{Node, OUTSIDE, World};

const SERVICE: Ipv4Addr = Ipv4Addr::new(10, 96, 7, 7);
const DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);
const UFW: &str = include_str!("../../../../integration/tests/machines/ufw.rules");

async fn route(node: &Node, protocol: Protocol, address: Ipv4Addr, port: u16) {
    let endpoints = vec![Endpoint {
        local: node.config.pod_cidr.contains(address),
        ..Endpoint::ready(address, port)
    }];
    let ports = vec![ServicePort {
        name: String::new(),
        protocol,
        port: 80,
        node_port: Some(30080),
        endpoints,
    }];
    let service = Service {
        cluster_ips: vec![SERVICE],
        ports,
        ..Service::default()
    };
    let services = [(ServiceKey::new("shop", "web"), service.into())].into();
    node.services.apply(&ServiceSnapshot { services }).await.unwrap();
}

fn check(load: &str, rules: &str, is_tunnelled: bool) {
    let world = World::with_tunnel(is_tunnelled);
    let (node, other, outside) = (&world.one, &world.two, &world.outside);
    let shell = |script: &str| node.space.look("sh", &["-ec", script, rules]);
    let ((near, near_ip), (far, far_ip)) = (node.pod("near"), other.pod("far"));
    for space in [&near, &far, outside, &node.space] {
        space.serve("ok", 8080);
    }
    for port in [53, GATEWAY_PORT, 6443, 10250] {
        node.space.serve("ok", port);
    }
    shell(&format!("ip address add {DNS} dev lo; echo \"$0\" | {load}"));
    outside.look("ip", &["route", "add", "10.244.1.0/24", "via", &node.ip.to_string()]);
    let cluster = Cluster {
        pods: node.config.cluster_cidr,
        services: "10.96.0.0/16".parse().unwrap(),
        dns: DNS,
        agent_port: 10250,
        nodes: [node.ip, other.ip].into(),
        masters: [std::net::SocketAddrV4::new(node.ip, 6443)].into(),
    };
    let listed = || shell("nft list ruleset; iptables-nft-save; iptables-legacy-save");
    let [first, second] = [(); 2].map(|()| {
        assert!(
            node.space
                .run(|| node_firewall::open_for(&cluster.clone().into()))
                .unwrap()
        );
        listed().lines().count()
    });
    assert_eq!(first, second, "nothing is added twice");

    for (from, to, port) in [
        (&near, far_ip, 8080),
        (&near, OUTSIDE, 8080),
        (&near, DNS, 53),
        (&far, near_ip, 8080),
        (&far, node.ip, 6443),
        (&other.space, near_ip, 8080),
        (&other.space, node.ip, 10250),
    ] {
        assert!(from.tcp(to, port).starts_with("ok"), "{to}:{port}\n{}", listed());
    }
    for (to, port) in [
        (near_ip, 8080),
        (far_ip, 8080),
        (OUTSIDE, 8080),
        (node.ip, GATEWAY_PORT),
    ] {
        node.space.block_on(route(node, Protocol::Tcp, to, port));
        assert!(near.tcp(SERVICE, 80).starts_with("ok"), "Service to {to}");
        assert!(outside.tcp(node.ip, 30080).starts_with("ok"), "NodePort to {to}");
    }

    // UDP does not retransmit, so only the released packet can get a response.
    let client = near.udp_socket();
    node.space.block_on(async {
        hold::Table([((SERVICE, Protocol::Udp, 80), "shop/web".to_owned())].into())
            .load()
            .unwrap();
        let events = hold::Events::open().unwrap();
        client.send_to(b"?", (SERVICE, 80)).unwrap();
        let held = tokio::time::timeout(Duration::from_secs(30), events.receive())
            .await
            .unwrap();
        route(node, Protocol::Udp, far_ip, 8080).await;
        hold::release_of(&Vec::from_iter(held.into_iter().filter_map(|event| event.held))).unwrap();
    });
    client.recv(&mut [0; 64]).unwrap();

    std::thread::scope(|scope| {
        for (from, to, port) in [
            (outside, near_ip, 8080),
            (outside, node.ip, 10250),
            (outside, node.ip, GATEWAY_PORT),
            (&near, node.ip, 8080),
            (&other.space, node.ip, 8080),
        ] {
            let connect = move || std::net::TcpStream::connect_timeout(&(to, port).into(), Duration::from_millis(300));
            scope.spawn(move || assert!(from.run(connect).is_err(), "{to}:{port} is open"));
        }
    });
    node.space
        .run(|| trierarch_network::unserved::reject_of(Family::V4, &[SERVICE]))
        .unwrap();
    node.space
        .run(|| remove::node_with(&[cluster.pods.net()], DNS.into()))
        .unwrap();
    assert!(!listed().contains("trierarch"), "{}", listed());
}

#[test]
fn ufw() {
    check("iptables-nft-restore", UFW, false);
}

#[test]
fn docker_with_legacy_iptables_and_closed_ports() {
    let rules = include_str!("../../../../integration/tests/machines/docker-28.rules");
    check(
        "iptables-legacy-restore",
        &rules.replacen(":INPUT ACCEPT", ":INPUT DROP", 1),
        false,
    );
}

#[test]
fn firewalld_and_a_tunnel() {
    check(
        "nft -f -",
        include_str!("../../../../integration/tests/machines/firewalld.nft"),
        true,
    );
}

#[test]
fn a_last_rule_that_logs_or_jumps() {
    let rules = "table inet host {
        chain refuse { log prefix \"refused \" counter drop; }
        chain rules { ct state established,related accept; iif lo accept; jump refuse; }
        chain input { type filter hook input priority 0; jump rules; }
        chain forward { type filter hook forward priority 0; policy drop; pkttype host limit rate 5/second reject; }
    }";
    check("nft -f -", rules, false);
}

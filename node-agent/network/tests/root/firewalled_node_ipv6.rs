//! Tests the IPv6 traffic of a dual-stack node whose host has a firewall.

use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use trierarch_network::node_firewall::{self, Traffic};

use crate::world::Space;
use crate::world::families::sh;

const PODS: &str = "10.244.0.0/16";
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

/// `load` is a script for a firewall that admits neighbour discovery only on the links `lan*`, and denies port 23.
fn check(load: &str) {
    let node = Space::new();
    let [pod, peer, outside] = [("tri1", "fd01"), ("lan1", "fd0a"), ("lan2", "fd0b")].map(|(link, net)| {
        let space = node.wire(link, &format!("{net}::2/64"));
        sh(&node, &format!("ip address add {net}::1/64 dev {link}"));
        sh(&space, &format!("ip route add default via {net}::1"));
        space
    });
    sh(
        &node,
        &format!("echo 1 >/proc/sys/net/ipv6/conf/all/forwarding; {load}"),
    );
    sh(
        &node,
        "nft 'table ip6 t { chain c { type nat hook prerouting priority 0; tcp dport 30080 dnat to [fd01::2]:80; }; }'",
    );
    let listen = || [23, 53, 80, 6443, 10250].map(|port| TcpListener::bind(("::", port)).unwrap());
    let _servers = [&node, &pod, &outside].map(|space| space.run(listen));
    let mut traffic = Traffic::default();
    traffic.ranges = [("fd01::/56", "fd02::/112"), (PODS, "10.96.0.0/16")]
        .map(|(pods, services)| (pods.parse().unwrap(), services.parse().unwrap()))
        .into();
    (traffic.dns, traffic.agent_port) = ("fd01::1".parse().ok(), 10250);
    traffic.nodes = ["10.0.0.2", "fd0a::2"].map(|one| one.parse().unwrap()).into();
    traffic.masters = ["[fd0a::1]:6443".parse().unwrap()].into();
    let listed = || {
        sh(
            &node,
            "nft --handle --stateless list ruleset; ip6tables-nft-save; ip6tables-legacy-save",
        )
    };
    let open = |traffic: &Traffic| {
        assert!(node.run(|| node_firewall::open_for(traffic)).unwrap());
        String::from_iter(listed().lines().filter(|line| line.contains("trierarch-node")))
    };
    let rules = open(&traffic);

    std::thread::scope(|scope| {
        for (from, to, is_open) in [
            (&pod, "[fd0b::2]:80", true),
            (&pod, "[fd01::1]:53", true),
            (&pod, "[fd0a::1]:6443", true),
            (&peer, "[fd01::2]:80", true),
            (&peer, "[fd0a::1]:10250", true),
            (&outside, "[fd0b::1]:30080", true),
            (&pod, "[fd0b::2]:23", false),
            (&pod, "[fd0a::1]:80", false),
            (&outside, "[fd01::2]:80", false),
            (&outside, "[fd0b::1]:10250", false),
        ] {
            let timeout = if is_open {
                OPEN_TIMEOUT
            } else {
                Duration::from_millis(300)
            };
            let connect = move || TcpStream::connect_timeout(&to.parse().unwrap(), timeout).is_ok();
            // The open ports are tested first and in turn, so that the neighbours are known for the others.
            let test = scope.spawn(move || assert_eq!(from.run(connect), is_open, "{to}"));
            if is_open {
                test.join().unwrap();
            }
        }
    });

    let [server, client] = [&node, &outside].map(|space| space.run(|| UdpSocket::bind("[::]:51871").unwrap()));
    server.set_read_timeout(Some(OPEN_TIMEOUT)).unwrap();
    client.send_to(b"closed", "[fd0b::1]:51871").unwrap();
    traffic.is_encrypted = true;
    assert_eq!(open(&traffic), rules, "no rule is added twice or moved");
    client.send_to(b"open", "[fd0b::1]:51871").unwrap();
    assert_eq!(server.recv(&mut [0; 8]).unwrap(), b"open".len());

    let mut ipv4_only = traffic.clone();
    ipv4_only.ranges.remove(0);
    node.run(|| node_firewall::open_for(&ipv4_only)).unwrap();
    let left = listed();
    let is_removed =
        |line: &str| !line.contains("trierarch") || line.contains("nfproto ipv4") || line.starts_with("table ip ");
    assert!(left.lines().all(is_removed), "{left}");
    open(&traffic);

    node.run(|| node_firewall::close_for(&[PODS.parse().unwrap()])).unwrap();
    assert!(!listed().contains("trierarch"), "{}", listed());
}

#[test]
fn ufw() {
    check(
        "t=ip6tables-nft; $t -P INPUT DROP; $t -P FORWARD DROP; $t -A INPUT -i lan+ -p icmpv6 -j ACCEPT
         for step in before after reject; do $t -N ufw6-$step-forward; $t -A FORWARD -j ufw6-$step-forward; done
         $t -A ufw6-before-forward -p tcp --dport 23 -j DROP; $t -A ufw6-reject-forward -j REJECT",
    );
}

#[test]
fn docker_with_legacy_ip6tables() {
    check(
        "t=ip6tables-legacy; $t -P INPUT DROP; $t -P FORWARD DROP; $t -A INPUT -i lan+ -p icmpv6 -j ACCEPT
         $t -N DOCKER-USER; $t -A FORWARD -j DOCKER-USER; $t -A DOCKER-USER -p tcp --dport 23 -j DROP",
    );
}

#[test]
fn firewalld_and_a_table_with_a_default_for_each_family() {
    let firewalld = include_str!("../../../../integration/tests/machines/firewalld.nft");
    check(&format!(
        r#"echo '{firewalld}
        add rule inet firewalld filter_INPUT_ZONES iifname "lan*" meta l4proto icmpv6 accept
        add table inet host
        add chain inet host forward {{ type filter hook forward priority 0; }}
        add rule inet host forward meta nfproto ipv4 drop
        add rule inet host forward tcp dport 23 drop
        add rule inet host forward reject with icmpv6 admin-prohibited' | nft -f -"#
    ));
}

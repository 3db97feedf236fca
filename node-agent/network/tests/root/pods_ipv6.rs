//! Tests the pod network and the policies of dual-stack and IPv6-only nodes.

use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::AsRawFd as _;

use trierarch_network::Family::{V4, V6};
use trierarch_network::apply::{HostPortOf, PeerNode};
use trierarch_network::policy::{Direction, Peer, Port, TableOf, drops};
use trierarch_network::{Protocol, host, ingress_peer, remove};

use crate::world::Space;
use crate::world::families::{Site, advertise_router, listen, receive, seen_as, seen_as_user, send, sh, udp, wait_for};

const REFUSED: &str = "ConnectionRefused";

#[test]
fn pods_reach_each_other_over_every_underlay_and_leave_nothing_behind() {
    for (families, has_tunnel, link_mtu, pod_mtu) in [
        (&[V6][..], false, 1500, 1500),
        (&[V6, V4], true, 1500, 1430),
        (&[V4, V6], true, 1280, 1280),
        (&[V6], true, 1350, 1280),
    ] {
        let site = Site::prepared(families, has_tunnel, &format!("ip link set eth0 mtu {link_mtu}"));
        let ((a, a_ips), (b, b_ips), node) = (site.one.pod("a"), site.two.pod("b"), &site.one.space);
        let link = sh(&a, "ip address show eth0");
        assert!(
            link.contains(&format!("mtu {pod_mtu}")) && !link.contains("tentative"),
            "{link}"
        );
        assert_eq!(
            Vec::from_iter(a_ips.iter().map(|ip| trierarch_network::Family::of(*ip))),
            families
        );
        listen(&b, 80);
        for (from, to) in a_ips.iter().zip(b_ips) {
            assert_eq!(seen_as(&a, to, 80), from.to_string(), "{families:?} {link_mtu}");
        }
        assert_eq!(
            seen_as(node, "fd01:2::1", 80),
            if has_tunnel { "fd01:1::" } else { "fd00::21" }
        );
        assert_eq!(seen_as(&b, "::1", 80), "::1");
        let ranges = Vec::from_iter(site.one.pods.options().cluster_cidrs.iter().map(|range| range.net()));
        node.run(|| remove::node_with(&ranges, "fd02::a".parse().unwrap()))
            .unwrap();
        site.two.space.block_on(site.two.pods.remove_all()).unwrap();
        for space in [node, &site.two.space] {
            let left = sh(space, "nft list tables; ip -br link; ip -6 route show proto 84");
            assert!(!left.contains("tri") && !left.contains("fd01"), "{left}");
        }
    }
}

#[test]
fn only_a_routed_range_keeps_its_addresses_outside() {
    let site = Site::new(&[V4, V6], false);
    let (pod, _) = site.one.pod("pod");
    listen(&site.outside, 80);
    assert_eq!(seen_as(&pod, "fd00::50", 80), "fd00::21");
    sh(&site.outside, "ip route add fd01:1::/64 via fd00::21");
    let mut options = site.one.pods.options();
    options.ipv6_routed = true;
    site.one.space.block_on(site.one.pods.reconfigure(options)).unwrap();
    assert_eq!(
        ["fd00::50", "10.131.0.50"].map(|to| seen_as(&pod, to, 80)),
        ["fd01:1::1", "10.131.0.21"]
    );
}

#[test]
fn other_networks_reach_global_ranges_only_if_they_are_the_routed_pod_range() {
    let site = Site::new(&[V6], false);
    let (node, pod, mut options) = (&site.one.space, Space::new(), site.one.pods.options());
    options.pod_cidr = "2001:db8:1::/64".parse().unwrap();
    options.cluster_cidrs = vec!["2001:db8:1::/56".parse().unwrap()];
    options.service_cidrs = vec!["2001:db8:2::/112".parse().unwrap()];
    node.block_on(site.one.pods.reconfigure(options.clone())).unwrap();
    let host_port = HostPortOf {
        host_ip: None,
        protocol: Protocol::Udp,
        host_port: 98,
        container_port: 99,
    };
    let to_pod = &format!("[{}]:99", site.one.attach("pod", &pod, vec![host_port])[0]);
    sh(
        node,
        "ip address add 2001:db8:2::a dev lo nodad; ip route add default via fd00::50",
    );
    sh(
        &site.outside,
        "ip address add 2001:db8:9::1 dev eth0 nodad; ip route add default via fd00::21",
    );
    listen(&site.outside, 80);
    assert_eq!(seen_as(&pod, "2001:db8:9::1", 80), "fd00::21");

    let (remote, neighbour) = ("[2001:db8:9::1]", "[fd00::50]");
    let [in_pod, on_node] = [&pod, node].map(|space| udp(space, "[::]:99"));
    let check = |socket, to: &str, is_open: bool| {
        send(&site.outside, remote, to);
        if !is_open {
            send(&site.outside, neighbour, to);
        }
        assert_eq!(
            receive(socket),
            format!("{} {to}", if is_open { remote } else { neighbour })
        );
    };
    for is_routed in [false, true, false] {
        options.ipv6_routed = is_routed;
        node.block_on(site.one.pods.reconfigure(options.clone())).unwrap();
        check(&in_pod, to_pod, is_routed);
        check(&in_pod, "[fd00::21]:98", true);
        check(&on_node, "[2001:db8:2::a]:99", false);
    }
}

#[test]
fn a_small_mtu_is_no_problem_while_wireguard_replaces_vxlan() {
    let site = Site::prepared(&[V6], false, "ip link set eth0 mtu 1280");
    let remote = PeerNode::new(vec!["fd09::22".parse().unwrap()], vec!["fd01:2::/64".parse().unwrap()]);
    let set_peers = || {
        site.one
            .space
            .block_on(site.one.pods.set_peer_nodes(vec![remote.clone()]))
    };
    let error = format!("{:?}", set_peers().unwrap_err());
    assert!(error.contains("needs 1350"), "{error}");
    sh(&site.one.space, "ip link add tri-wg type veth");
    set_peers().unwrap();
}

#[test]
fn routes_follow_an_address_that_is_lost_and_returns_as_a_host_address() {
    let site = Site::new(&[V4, V6], false);
    let (node, (server, _)) = (&site.one.space, site.two.pod("server"));
    listen(&server, 80);
    sh(node, "ip link set eth0 down; ip link set eth0 up");
    let (pod, _) = site.one.pod("pod");
    site.one.set_peers();
    assert_eq!(seen_as(&pod, "10.244.2.1", 80), "10.244.1.1");
    for (change, link) in [
        (
            "ip address add fd00::21/128 dev eth0 nodad; ip route add fd00::/64 dev eth0 proto ra",
            "eth0",
        ),
        ("ip route delete fd00::/64", "tri-vxlan"),
        (
            "ip route add fd00::/64 dev eth0; ip route add fd01:2::/64 via fd00::50 metric 100",
            "eth0",
        ),
    ] {
        site.one.pods.may_have_lost_routes();
        sh(node, change);
        assert!(site.one.pods.may_have_lost_routes());
        site.one.set_peers();
        assert!(
            sh(node, "ip -6 route show fd01:2::/64 proto 84").contains(link),
            "{change}"
        );
    }
    assert!(sh(node, "ip -6 route show fd01:1::1").contains("src fd00::21"));
    assert_eq!(seen_as(&pod, "fd01:2::1", 80), "fd01:1::1");
}

#[test]
fn a_host_port_serves_the_family_of_its_address() {
    let (site, pod) = (Site::new(&[V4, V6], false), Space::new());
    let ports = [("", 81), ("0.0.0.0", 82), ("::", 83), ("fd00::21", 84), ("::1", 85)];
    let ports = ports.map(|(ip, host_port)| HostPortOf {
        host_ip: ip.parse().ok(),
        protocol: Protocol::Tcp,
        host_port,
        container_port: 80,
    });
    site.one.attach("pod", &pod, ports.into());
    listen(&pod, 80);
    let (ipv4, ipv6) = ("10.131.0.50", "fd00::50");
    let responses = |to| [81, 82, 83, 84, 85].map(|port| seen_as(&site.outside, to, port));
    assert_eq!(responses("10.131.0.21"), [ipv4, ipv4, REFUSED, REFUSED, REFUSED]);
    assert_eq!(responses("fd00::21"), [ipv6, REFUSED, ipv6, ipv6, REFUSED]);
    assert_eq!(seen_as(&pod, "fd00::21", 81), "fd00::21", "from itself");
    assert_eq!(seen_as(&site.one.space, "::1", 81), REFUSED);
    site.one.space.block_on(async {
        let socket = tokio::net::TcpSocket::new_v6().unwrap();
        socket.bind("[fd00::21]:0".parse().unwrap()).unwrap();
        socket.connect("[::1]:85".parse().unwrap()).await.unwrap();
    });
}

#[test]
fn older_pods_keep_only_ipv4_while_ipv6_comes_and_goes() {
    let mut site = Site::new(&[V4], true);
    let (old, old_ips) = site.one.pod("old");
    let without_ipv6 = sh(&site.one.space, "nft list ruleset ip6");
    assert!(site.one.restart(&[V4, V6], &["old"]).is_empty());
    site.two.restart(&[V4, V6], &[]);
    let (_new, (server, _)) = (site.one.pod("new"), site.two.pod("server"));
    listen(&server, 80);
    assert_eq!(seen_as(&site.one.space, "fd01:2::1", 80), "fd01:1::");
    std::fs::remove_file(site.one.pods.options().state_dir.join("addresses-ipv6.json")).unwrap();
    assert!(site.one.restart(&[V4, V6], &["old", "new"]).is_empty());
    assert_eq!(site.one.attach("old", &old, Vec::new()), old_ips);
    assert_eq!(site.one.pods.addresses::<IpAddr>().len(), 3);

    for space in [&site.one.space, &old] {
        sh(space, "echo 0 >/proc/sys/net/ipv6/conf/all/disable_ipv6");
    }
    sh(
        &old,
        "ip address add fd01:1::9 dev eth0 nodad; ip route add fd00::21 dev eth0; ip neighbour add fd00::21 lladdr ee:ee:ee:ee:ee:ee dev eth0",
    );
    let socket = udp(&site.one.space, "[::]:99");
    send(&old, "[fd01:1::9]", "[fd00::21]:99");
    send(&old, "10.244.1.1", "10.131.0.21:99");
    assert_eq!(receive(&socket), "10.244.1.1 10.131.0.21:99");

    assert_eq!(site.one.restart(&[V4], &["old", "new"]), ["new"]);
    let left = sh(&site.one.space, "ip -6 route; ip -6 address");
    assert!(!left.contains("fd01"), "{left}");
    assert_eq!(sh(&site.one.space, "nft list ruleset ip6"), without_ipv6);
    assert_eq!(seen_as(&old, "10.244.2.1", 80), "10.244.1.1");
}

#[test]
fn a_pod_sends_only_from_its_own_address_and_not_to_the_tunnel() {
    let site = Site::new(&[V6], false);
    let ((pod, _), _neighbour, node) = (site.one.pod("pod"), site.one.pod("neighbour"), &site.one.space);
    let tunnels = [node, &site.two.space].map(|space| udp(space, "[::]:8472"));
    for to in ["[fd00::21]:8472", "[fd00::22]:8472", "[fe80::1%eth0]:8472"] {
        send(&pod, "[fd01:1::1]", to);
    }
    for (socket, (from, to)) in tunnels
        .iter()
        .zip([(&site.two.space, "[fd00::21]:8472"), (node, "[fd00::22]:8472")])
    {
        send(from, "[::]", to);
        assert_eq!(receive(socket), format!("[::] {to}"));
    }

    let socket = udp(node, "[::]:99");
    sh(
        &pod,
        "for a in fe80::9 fd01:1::2 fd00::50; do ip address add $a dev eth0 nodad; done; ip route add default dev eth0",
    );
    sh(
        node,
        "for f in /proc/sys/net/ipv6/conf/tri*/accept_ra; do grep -q 0 $f; echo 2 >$f; done",
    );
    advertise_router(&pod, "eth0");
    for from in ["[fe80::9%eth0]", "[fd01:1::2]", "[fd00::50]"] {
        send(&pod, from, "[fd00::21]:99");
    }
    for to in ["[fe80::1%eth0]:99", "[ff02::1%eth0]:99"] {
        send(&pod, "[fd01:1::1]", to);
    }
    let ipv4 = udp(&pod, "0.0.0.0:0");
    ipv4.set_broadcast(true).unwrap();
    ipv4.send_to(b"broadcast", "255.255.255.255:99").unwrap();
    send(&pod, "[fd01:1::1]", "[fd00::21]:99");
    assert_eq!(receive(&socket), "[fd01:1::1] [fd00::21]:99");
    assert_eq!(sh(node, "ip -6 route show default"), "");
}

#[test]
fn forwarding_keeps_the_routes_from_router_advertisements() {
    let mut site = Site::new(&[V4], false);
    let node = &site.one.space.clone();
    let advertise = |link: &str| {
        for space in [&site.outside, node] {
            wait_for(space, &format!("ip -6 address show {link} -tentative | grep -q fe80"));
        }
        advertise_router(&site.outside, link);
        wait_for(node, &format!("ip -6 route show default proto ra | grep -q {link}"));
    };
    sh(
        node,
        "ip link add managed type veth; echo 0 >/proc/sys/net/ipv6/conf/managed/accept_ra",
    );
    advertise("eth0");
    site.one.restart(&[V4, V6], &[]);
    assert!(sh(node, "ip -6 route show default").contains("eth0"));
    assert_eq!(
        sh(node, "cd /proc/sys/net/ipv6/conf; cat all/forwarding managed/accept_ra"),
        "1\n0\n"
    );
    let router = format!("/proc/{}/fd/{}", std::process::id(), site.outside.0.as_raw_fd());
    sh(node, &format!("ip link add later type veth peer later netns {router}"));
    for space in [&site.outside, node] {
        sh(
            space,
            "echo 0 >/proc/sys/net/ipv6/conf/later/disable_ipv6; ip link set later up",
        );
    }
    advertise("later");
    sh(node, "echo 0 >/proc/sys/net/ipv6/conf/all/forwarding");
    assert!(node.run(|| site.one.pods.restore_forwarding()).unwrap());
    assert_eq!(sh(node, "ip -6 route show default").lines().count(), 2);
}

#[test]
fn the_host_address_is_neither_ours_nor_deprecated() {
    let site = Site::new(&[V6], true);
    let node = &site.one.space;
    let changes = node.run(host::Ipv6Changes::subscribe).unwrap();
    sh(
        node,
        "ip address add fd00::2 dev eth0 nodad preferred_lft 0; ip address add fd00::3 dev lo",
    );
    assert_eq!(node.run(host::ipv6_address), "fd00::21".parse().ok());
    sh(node, "ip address delete fd00::21/64 dev eth0");
    assert!(changes.has_changed());
    assert_eq!(node.run(host::ipv6_address), None);
}

#[test]
fn a_policy_admits_its_peers_the_proxy_neighbour_discovery_and_errors() {
    for has_tunnel in [false, true] {
        let site = Site::new(&[V4, V6], has_tunnel);
        let [(friend, _), (stranger, _)] = ["friend", "stranger"].map(|id| site.one.pod(id));
        let ((server, _), ip) = (site.two.pod("server"), "fd01:2::1".parse::<Ipv6Addr>().unwrap());
        let (remote, local) = (&site.one.space, &site.two.space);
        listen(&server, 80);
        let mut table = TableOf::default();
        let peers = [
            table.pods("proxy", &|| vec![Ipv6Addr::UNSPECIFIED]),
            Peer::Block(
                "fd01:1::/64".parse().unwrap(),
                ["fd01:1::/128", "fd01:1::2/127"]
                    .map(|text| text.parse().unwrap())
                    .into(),
            ),
            Peer::Block("::ffff:10.0.0.0/104".parse().unwrap(), Vec::new()),
        ];
        let port = table.ports(Protocol::Tcp, "http", &|| vec![(ip, 80)]);
        for (direction, port) in [
            (Direction::Ingress, port),
            (Direction::Egress, Port::Range(Protocol::Tcp, 1, 2)),
        ] {
            let allowed = table.allow(direction, &peers, &[port]);
            table.isolate(direction, ip, &[allowed].into());
        }
        // With `reject`, the test need not wait for timeouts.
        let script = table.recording_drops(&[(ip, "server".to_owned())].into()).changes(None);
        sh(local, &format!("nft '{}'", script.replace(" drop\n", " reject\n")));
        // The response needs neighbour discovery, and is too large for the last link.
        sh(&server, "ip neighbour delete fe80::1 dev eth0");
        sh(remote, "ip route change $(ip -6 route show fd01:1::1) mtu lock 1280");
        assert_eq!(seen_as(&friend, ip, 80), "fd01:1::1");
        assert!(sh(&server, "ip route get fd01:1::1").contains("mtu 1280"));
        assert_eq!(seen_as(&stranger, ip, 80), REFUSED);
        let dropped = local
            .run(|| drops::read_family::<Ipv6Addr>(Direction::Ingress, "server"))
            .unwrap();
        assert_eq!(
            (dropped[0].peer.to_string(), dropped[0].port),
            ("fd01:1::2".to_owned(), 80)
        );
        listen(local, 80);
        assert_eq!(seen_as(&server, "fd00::22", 80), REFUSED);
        for node in [remote, local] {
            assert!(seen_as_user(node, ingress_peer::USER_ID, ip, 80).starts_with("fd0"));
        }
        for space in [remote, &stranger] {
            sh(
                space,
                "nft 'table ip6 imitation { chain output { type filter hook output priority -200; tcp dport 80 ip6 dscp set 7 ip6 hoplimit set 255; }; }'",
            );
            assert_eq!(seen_as(space, ip, 80), REFUSED, "the mark was forged");
        }
    }
}

//! Tests pods, nodes and the bridge in real namespaces.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::time::Duration;

use trierarch_network::policy::{Direction, Port, Table};
use trierarch_network::{
    Bridge, Endpoint, HostPort, Peer, PodAttachment, PodNetwork, Protocol, Service, ServiceKey, ServicePort,
    ServiceSnapshot, ingress_peer, netns,
};

use crate::world::{BRIDGE, Node, OUTSIDE, Space, World, attach};

const SERVICE: Ipv4Addr = Ipv4Addr::new(10, 96, 7, 7);

/// Makes the node serve a Service with the NodePort 30080 and one endpoint.
fn route(node: &Node, protocol: Protocol, port: u16, endpoint: Endpoint) {
    let service = Service {
        cluster_ips: vec![SERVICE],
        ports: vec![ServicePort {
            name: String::new(),
            protocol,
            port,
            node_port: Some(30080),
            endpoints: vec![endpoint],
        }],
        ..Service::default()
    };
    let services = [(ServiceKey::new("shop", "web"), service.into())].into();
    let snapshot = ServiceSnapshot { services };
    node.space
        .block_on(async { node.services.apply(&snapshot).await.unwrap() });
}

#[test]
fn pods_reach_pods_nodes_and_the_outside() {
    let world = World::new();
    let ((a, a_ip), (b, b_ip), (c, c_ip)) = (world.one.pod("a"), world.one.pod("b"), world.two.pod("c"));
    assert_eq!(
        (a_ip, b_ip, c_ip),
        (
            Ipv4Addr::new(10, 244, 1, 1),
            Ipv4Addr::new(10, 244, 1, 2),
            Ipv4Addr::new(10, 244, 2, 1)
        )
    );
    for (space, name) in [
        (&a, "a"),
        (&b, "b"),
        (&c, "c"),
        (&world.one.space, "one"),
        (&world.outside, "outside"),
        (&world.host, "host"),
    ] {
        space.serve(name, 8080);
    }
    assert_eq!(a.tcp(b_ip, 8080), format!("b {a_ip}"), "on one node");
    assert_eq!(a.tcp(c_ip, 8080), format!("c {a_ip}"), "across nodes, source kept");
    assert_eq!(c.udp(a_ip, 8080), format!("a {c_ip}"));
    assert_eq!(a.tcp(a_ip, 8080), format!("a {a_ip}"), "itself");
    assert_eq!(a.tcp(Ipv4Addr::LOCALHOST, 8080), "a 127.0.0.1");
    assert_eq!(
        world.one.space.tcp(a_ip, 8080),
        format!("a {}", world.one.ip),
        "from its node"
    );
    assert_eq!(
        world.one.space.tcp(c_ip, 8080),
        format!("c {}", world.one.ip),
        "from another node"
    );
    assert_eq!(a.tcp(world.one.ip, 8080), format!("one {a_ip}"), "to its node");
    assert_eq!(
        c.tcp(world.one.ip, 8080),
        format!("one {c_ip}"),
        "pod to another node: no SNAT, as that node has a route to the pod"
    );
    assert_eq!(
        a.tcp(OUTSIDE, 8080),
        format!("outside {}", world.one.ip),
        "pod to an external host: masqueraded to the node's IP"
    );
    // Give the host a second address that the node can reach only through its default route.
    world.host.look("ip", &["address", "add", "192.0.2.1/32", "dev", "lo"]);
    assert_eq!(
        a.tcp(Ipv4Addr::new(192, 0, 2, 1), 8080),
        format!("host {}", world.one.ip),
        "pod to an address behind the default route: masqueraded"
    );
}

#[test]
fn nodes_without_a_common_link_use_the_tunnel() {
    let world = World::with_tunnel(true);
    let ((a, a_ip), (c, c_ip)) = (world.one.pod("a"), world.two.pod("c"));
    c.serve("c", 8080);
    assert_eq!(a.tcp(c_ip, 8080), format!("c {a_ip}"));
    assert_eq!(
        world.one.space.tcp(c_ip, 8080),
        "c 10.244.1.0",
        "the node's own end of the tunnel"
    );
    assert!(a.look("ip", &["link", "show", "eth0"]).contains("mtu 1450"));
    let route = world.one.space.look("ip", &["route", "show", "10.244.2.0/24"]);
    assert!(route.contains("dev tri-vxlan"), "{route}");
    world.one.space.block_on(world.one.pods.set_peers(&[])).unwrap();
    assert_eq!(world.one.space.look("ip", &["route", "show", "10.244.2.0/24"]), "");
}

#[test]
fn a_policy_recognises_the_proxy_with_and_without_the_tunnel() {
    for has_tunnel in [true, false] {
        let world = World::with_tunnel(has_tunnel);
        let ((client, _), (server, ip)) = (world.one.pod("client"), world.two.pod("server"));
        let (remote, local) = (&world.one.space, &world.two.space);
        server.serve("server", 8080);
        let mut table = Table::default();
        let proxy = table.pods("proxy", &|| vec![ingress_peer::ADDRESS]);
        let allowed = table.allow(Direction::Ingress, &[proxy], &[Port::Any]);
        table.isolate(Direction::Ingress, ip, &[allowed].into());
        // With `reject`, the test need not wait for timeouts.
        local.look("nft", &[&table.changes(None).replace(" drop\n", " reject\n")]);
        let is_served = |space: &Space, user: u32| {
            let connected = space.run(|| {
                // This user owns the sockets of this thread only.
                nix::unistd::setfsuid(user.into());
                TcpStream::connect_timeout(&(ip, 8080).into(), Duration::from_secs(10))
            });
            connected.is_ok_and(|mut stream| crate::world::read_line(&mut stream).unwrap().starts_with("server"))
        };
        assert!(is_served(remote, ingress_peer::USER_ID) && is_served(local, ingress_peer::USER_ID));
        let imitation = format!(
            "table ip imitation {{ chain output {{ type filter hook output priority -200; \
             ip daddr {ip} ip dscp set 7 ip ttl set 255; }}; }}"
        );
        for (space, user) in [(remote, 0), (&client, ingress_peer::USER_ID)] {
            assert!(!is_served(space, user));
            assert!(space.look("nft", &["--echo", &imitation]).contains("imitation"));
            assert!(!is_served(space, user), "the mark was forged");
        }
    }
}

#[test]
fn only_nodes_reach_the_port_of_the_tunnel() {
    // Without the tunnel, a server can take its port and show what arrives.
    let world = World::new();
    let ((client, _), (pod, pod_ip)) = (world.one.pod("client"), world.two.pod("pod"));
    let (one, two, second_address) = (&world.one, &world.two, Ipv4Addr::new(10, 131, 0, 99));
    two.space.look("ip", &["address", "add", "10.131.0.99/32", "dev", "lo"]);
    let listeners = [&one.space, &two.space].map(|space| space.run(|| UdpSocket::bind("0.0.0.0:8472").unwrap()));
    let send =
        |from: &Space, to: Ipv4Addr, port: u16, text: &[u8]| from.udp_socket().send_to(text, (to, port)).unwrap();
    pod.serve("pod", 8472);
    assert!(client.udp(pod_ip, 8472).starts_with("pod"));
    for address in [one.ip, two.ip, second_address] {
        send(&client, address, 8472, b"pod");
    }
    for node in [one, two] {
        route(one, Protocol::Udp, 80, Endpoint::ready(node.ip, 8472));
        send(&client, SERVICE, 80, b"cluster IP");
        send(&world.outside, one.ip, 30080, b"NodePort");
    }
    send(&two.space, one.ip, 8472, b"node");
    send(&one.space, two.ip, 8472, b"node");
    for listener in listeners {
        let mut buffer = [0; 16];
        listener.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let length = listener.recv(&mut buffer).unwrap();
        assert_eq!(String::from_utf8_lossy(&buffer[..length]), "node");
    }
}

#[test]
fn the_proxy_reaches_no_pod_through_a_translated_address() {
    let world = World::new();
    let host_port = HostPort {
        host_ip: None,
        protocol: Protocol::Tcp,
        host_port: 81,
        container_port: 8080,
    };
    let (node, (pod, pod_ip)) = (&world.one, world.one.pod_with_ports("pod", vec![host_port]));
    pod.serve("pod", 8080);
    node.space.serve("proxy", ingress_peer::GATEWAY_PORT);
    let connect = |user: u32, address: Ipv4Addr, port: u16| {
        node.space.run(|| {
            nix::unistd::setfsuid(user.into());
            let connected = TcpStream::connect_timeout(&(address, port).into(), Duration::from_secs(10));
            connected.map(drop).map_err(|error| error.kind())
        })
    };
    route(node, Protocol::Tcp, 80, Endpoint::ready(pod_ip, 8080).here());
    for (address, port) in [(SERVICE, 80), (node.ip, 30080), (node.ip, 81)] {
        assert_eq!(
            [0, ingress_peer::USER_ID].map(|user| connect(user, address, port)),
            [Ok(()), Err(std::io::ErrorKind::ConnectionRefused)],
            "{address}:{port}"
        );
    }
    // The node's resolver may be a Service, and an external name may lead to a Gateway.
    for (port, endpoint) in [(53, (pod_ip, 8080)), (80, (node.ip, ingress_peer::GATEWAY_PORT))] {
        route(
            node,
            Protocol::Tcp,
            port,
            Endpoint::ready(endpoint.0, endpoint.1).here(),
        );
        assert_eq!(connect(ingress_peer::USER_ID, SERVICE, port), Ok(()), "{port}");
    }
}

#[test]
fn host_ports_are_forwarded_to_pods() {
    let world = World::new();
    let port = |host_ip: Option<Ipv4Addr>, protocol, host_port| HostPort {
        host_ip,
        protocol,
        host_port,
        container_port: 8080,
    };
    let node = world.one.ip;
    let (a, _) = world
        .one
        .pod_with_ports("a", vec![port(Some(Ipv4Addr::LOCALHOST), Protocol::Tcp, 54323)]);
    let (b, _) = world
        .one
        .pod_with_ports("b", vec![port(Some(node), Protocol::Tcp, 54323)]);
    let (c, _) = world.one.pod_with_ports(
        "c",
        vec![port(Some(node), Protocol::Udp, 54323), port(None, Protocol::Tcp, 80)],
    );
    for (space, name) in [(&a, "a"), (&b, "b"), (&c, "c")] {
        space.serve(name, 8080);
    }
    let server_name = |response: String| response.split(' ').next().unwrap_or_default().to_owned();
    assert_eq!(server_name(world.one.space.tcp(Ipv4Addr::LOCALHOST, 54323)), "a");
    assert_eq!(server_name(world.one.space.tcp(node, 54323)), "b");
    assert_eq!(world.outside.tcp(node, 54323), format!("b {OUTSIDE}"), "source kept");
    assert_eq!(world.outside.udp(node, 54323), format!("c {OUTSIDE}"));
    assert_eq!(server_name(world.one.space.tcp(Ipv4Addr::LOCALHOST, 80)), "c");
    assert_eq!(server_name(a.tcp(node, 54323)), "b", "from a pod of the node");
    assert_eq!(server_name(b.tcp(node, 54323)), "b", "from itself");
    let foreign = port(Some(OUTSIDE), Protocol::Tcp, 81);
    let (d, _) = world.one.pod_with_ports("d", vec![foreign]);
    d.serve("d", 8080);
    assert_eq!(a.tcp(OUTSIDE, 81), "ConnectionRefused", "not an address of the node");
    world.one.space.serve("loopback", 9999);
    assert_ne!(server_name(a.tcp(Ipv4Addr::LOCALHOST, 9999)), "loopback");
    world.one.space.block_on(world.one.pods.detach("b")).unwrap();
    assert_eq!(world.outside.tcp(node, 54323), "ConnectionRefused");
}

#[test]
fn an_agent_that_restarts_finds_its_pods() {
    let world = World::new();
    let node = &world.one;
    let port = HostPort {
        host_ip: None,
        protocol: Protocol::Tcp,
        host_port: 80,
        container_port: 8080,
    };
    let (kept, kept_ip) = node.pod_with_ports("kept", vec![port]);
    let (_gone, gone_ip) = node.pod("gone");
    kept.serve("kept", 8080);
    let reopened = node
        .space
        .block_on(PodNetwork::open_with(node.config.clone().into()))
        .unwrap();
    let wanted: BTreeSet<String> = ["kept", "new"].map(str::to_owned).into();
    assert_eq!(node.space.block_on(reopened.reconcile(&wanted)).unwrap(), ["new"]);
    assert_eq!(reopened.list().iter().map(|pod| pod.ip).collect::<Vec<_>>(), [kept_ip]);
    assert_eq!(node.space.tcp(kept_ip, 8080), format!("kept {}", node.ip));
    assert_eq!(world.outside.tcp(node.ip, 80), format!("kept {OUTSIDE}"));
    let links = node.space.look("ip", &["-o", "link"]);
    assert_eq!(links.matches(": tri").count(), 1, "{links}");

    let fresh = Space::new();
    let attachment = PodAttachment {
        id: "new".into(),
        netns: fresh.netns(),
        host_ports: vec![],
    };
    let first = node.space.block_on(reopened.attach(&attachment)).unwrap();
    assert_ne!(first.ip, gone_ip, "a freed address is not reused immediately");
    assert_eq!(
        node.space.block_on(reopened.attach(&attachment)).unwrap(),
        first,
        "attaching again changes nothing"
    );
    std::fs::remove_file(node.config.state_dir.join("addresses.json")).unwrap();
    let reopened_without_state = node
        .space
        .block_on(PodNetwork::open_with(node.config.clone().into()))
        .unwrap();
    assert_eq!(
        node.space.block_on(reopened_without_state.reconcile(&wanted)).unwrap(),
        Vec::<String>::new(),
        "lost allocations are recovered from the links"
    );
    assert_eq!(reopened_without_state.list().len(), 2);
}

#[test]
fn nothing_is_left_behind() {
    let world = World::with_tunnel(true);
    let node = &world.one;
    let _pod = node.pod("a");
    node.space.block_on(node.pods.remove_all()).unwrap();
    node.space.block_on(node.services.remove()).unwrap();
    assert_eq!(node.space.look("nft", &["list", "tables"]), "");
    assert!(!node.space.look("ip", &["-o", "link"]).contains(": tri"));
    assert!(!node.space.look("ip", &["route"]).contains("10.244"));

    // These operations are idempotent, including attaching a namespace that is already attached.
    attach(&world.host, "tritest-out", &world.outside, OUTSIDE);
    world.host.block_on(Bridge::detach("tritest-out")).unwrap();
    world.host.block_on(Bridge::detach("tritest-out")).unwrap();
    world.host.block_on(Bridge::remove(BRIDGE)).unwrap();
    world.host.block_on(Bridge::remove(BRIDGE)).unwrap();
    assert!(!world.host.look("ip", &["-o", "link"]).contains("tri"));
    assert_eq!(world.host.look("nft", &["list", "tables"]), "");
    assert!(!world.outside.look("ip", &["-o", "link"]).contains("eth0"));
}

#[test]
fn a_namespace_can_be_bind_mounted_to_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("run/tritest-ns");
    let created = Space(netns::create_netns(&path).unwrap());
    let netns_id = |space: &Space| space.run(|| std::fs::read_link("/proc/thread-self/ns/net").unwrap());
    let reused = Space(netns::create_netns(&path).unwrap());
    assert_eq!(
        netns_id(&created),
        netns_id(&reused),
        "the second call reuses the existing namespace"
    );
    netns::delete_netns(&path).unwrap();
    netns::delete_netns(&path).unwrap();
    assert!(!path.exists());
}

#[test]
fn a_node_detects_every_change_that_removes_its_routes() {
    let world = World::new();
    let node = &world.one;
    let check = |change: &[&str]| {
        assert!(
            (0..10).any(|_| !node.pods.may_have_lost_routes()),
            "no route loss is reported before the change"
        );
        node.space.look("ip", change);
        assert!(node.pods.may_have_lost_routes(), "{change:?}");
    };
    check(&["route", "delete", "10.244.2.0/24"]);
    check(&["-4", "address", "flush", "eth0"]);
    check(&["link", "set", "eth0", "down"]);
}

#[test]
fn nodes_that_swap_their_ranges_disconnect_old_pods_and_route_new_ones() {
    for has_tunnel in [true, false] {
        let world = World::with_tunnel(has_tunnel);
        let (old, _) = world.one.pod("old");
        let ranges = [&world.two, &world.one].map(|node| node.pods.pod_cidr());
        for (node, other, own) in [(&world.one, &world.two, 0), (&world.two, &world.one, 1)] {
            node.space.block_on(node.pods.set_pod_cidr(ranges[own])).unwrap();
            let peer = Peer {
                node_ip: other.ip,
                pod_cidr: ranges[1 - own],
            };
            node.space.block_on(node.pods.set_peers(&[peer])).unwrap();
        }
        assert!(world.one.pods.is_disconnected("old") && !old.look("ip", &["link"]).contains("eth0"));
        let ((a, a_ip), (b, b_ip)) = (world.one.pod("a"), world.two.pod("b"));
        assert!(ranges[0].contains(a_ip) && ranges[1].contains(b_ip));
        b.serve("b", 8080);
        world.outside.serve("outside", 8080);
        assert_eq!(a.tcp(b_ip, 8080), format!("b {a_ip}"));
        assert!(world.one.space.tcp(b_ip, 8080).starts_with("b "));
        assert_eq!(a.tcp(OUTSIDE, 8080), format!("outside {}", world.one.ip));
        world.one.space.block_on(world.one.pods.detach("old")).unwrap();
        assert!(!world.one.pods.is_disconnected("old"));
    }
}

//! Tests that a pod can send only from its own address, after the host has overwritten the sysctls of the pods' links.

use trierarch_network::Family::{V4, V6};

use crate::world::families::{Site, receive, send, sh, udp};

#[test]
fn new_and_upgraded_pods_send_only_from_their_own_address() {
    for families in [&[V4][..], &[V4, V6]] {
        let mut site = Site::new(families, false);
        let old = site.one.pod("old");
        // Release 1.0 left the link in the default group.
        sh(
            &site.one.space,
            "ip link set $(ip route show 10.244.1.1 | cut -d' ' -f3) group default",
        );
        assert!(site.one.restart(families, &["old"]).is_empty());
        let new = site.one.pod("new");
        let (_neighbour, neighbour_ips) = site.one.pod("neighbour");
        let (server, server_ips) = site.one.pod("server");
        sh(
            &site.one.space,
            "for link in /proc/sys/net/ipv4/conf/*; do echo 0 >$link/rp_filter; echo 1 >$link/accept_local; done",
        );

        let listener = udp(&server, "0.0.0.0:7");
        let to = format!("{}:7", server_ips[0]);
        for (pod, ips) in [&old, &new] {
            for foreign in [
                &neighbour_ips[0].to_string(),
                "10.244.2.1",
                "10.131.0.21",
                "10.131.0.50",
            ] {
                sh(pod, &format!("ip address add {foreign}/32 dev lo"));
                send(pod, foreign, &to);
            }
            send(pod, &ips[0].to_string(), &to);
            assert_eq!(receive(&listener), format!("{} {to}", ips[0]));
        }
    }
}

#[test]
fn a_pod_on_an_ipv4_node_cannot_send_ipv6() {
    let site = Site::new(&[V4], false);
    let (pod, _) = site.one.pod("pod");
    let enable = "echo 0 >/proc/sys/net/ipv6/conf/all/disable_ipv6";
    sh(&site.one.space, enable);
    sh(&pod, enable);
    sh(
        &pod,
        "ip address add fd00::99/64 dev eth0 nodad; ip neighbour add fd00::21 lladdr ee:ee:ee:ee:ee:ee dev eth0",
    );
    let listener = udp(&site.one.space, "[::]:7");

    send(&pod, "[fd00::99]", "[fd00::21]:7");
    send(&pod, "10.244.1.1", "10.131.0.21:7");
    assert_eq!(receive(&listener), "10.244.1.1 10.131.0.21:7");

    // Nothing but the rule has stopped the packet.
    sh(&site.one.space, "nft delete table ip6 trierarch-pods");
    send(&pod, "[fd00::99]", "[fd00::21]:7");
    assert_eq!(receive(&listener), "[fd00::99] [fd00::21]:7");
}

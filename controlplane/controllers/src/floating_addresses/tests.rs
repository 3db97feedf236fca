//! Tests of the range's format, and of which Service gets which address.

use trierarch_api::node_ports::published_addresses;

use super::*;
use crate::framework::locked::Locked;
use crate::node_addresses::NodeAddresses;
use crate::world::World;

fn controller() -> FloatingAddresses {
    FloatingAddresses::new(|| Box::new(|address| address == Ipv4Addr::new(10, 0, 0, 2)))
}

/// Returns a cluster with a node at 10.0.0.1 and a master at 10.0.0.2.
fn world(range: &str) -> World {
    let world = World::new(controller());
    let addresses = json!([{"type": "InternalIP", "address": "10.0.0.1"}]);
    let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
    world.put("v1 Node n1", json!({"status": status}));
    world.cluster.add(range.parse::<AddressRange>().unwrap().to_service());
    world
}

fn set_range(world: &World, range: &str) {
    world.edit(&range_key(), range.parse::<AddressRange>().unwrap().to_service());
}

fn add(world: &World, name: &str, port: u16) -> ObjectKey {
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "default", "name": name},
        "spec": {"type": "LoadBalancer", "ports": [{"port": port}]},
    });
    world.cluster.add(service).key()
}

/// Runs both controllers that assign addresses, and returns the last byte of each object's address.
fn addresses<const N: usize>(world: &World, keys: [&ObjectKey; N]) -> [String; N] {
    world.settle();
    World::with_cluster(world.cluster.clone(), Locked::new(NodeAddresses::default())).settle();
    keys.map(|key| published_addresses(&world.object(key).value()).replace("10.0.0.", ""))
}

#[test]
fn a_range_is_normalized_or_refused_with_a_reason() {
    for (text, expected) in [
        ("none", "none"),
        ("10.0.0.9, 10.0.0.4/30,10.0.0.5-10.0.0.8", "10.0.0.4-10.0.0.9"),
        ("10.0.0.0/23", "10.0.0.1-10.0.0.254,10.0.1.1-10.0.1.254"),
        ("10.0.0.9-10.0.0.1", "ascending"),
        ("10.0.0.200/24", "first address"),
        ("10.0.0.0/33", "not an address range"),
        ("", "not an address range"),
        ("0.0.0.0/0", "more than 1024"),
        ("127.0.0.1", "loopback"),
        ("10.0.0.255", "empty"),
        (
            "fd00::10/124,10.0.0.1,fd00::12,FD00:0::20",
            "10.0.0.1-10.0.0.1,fd00::10-fd00::20",
        ),
        ("2000::/3", "2000::-3fff:ffff:"),
        ("10.0.0.1-fd00::1", "not an address range"),
        ("fd00::1/64", "first address"),
        ("fd00::", "routers"),
        ("::/0", "global"),
        ("fe80::/64", "global"),
        ("::ffff:10.0.0.1", "global"),
        ("2001:db8::1-fd00::1", "global"),
    ] {
        let found = text
            .parse()
            .map_or_else(|why| why, |range: AddressRange| range.to_string());
        assert!(found.contains(expected), "{text}: {found}");
    }
}

#[test]
fn addresses_survive_a_new_leader_and_pass_to_a_waiting_service() {
    let first = world("10.0.0.1-10.0.0.4");
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| add(&first, name, 22));
    assert_eq!(addresses(&first, [&a, &b, &c, &d]), ["3", "4", "", ""]);
    let events = first.take_events();
    assert!(
        events.contains("AllocationFailed: all") && !events.contains("port 22"),
        "{events}"
    );
    let world = World::with_cluster(first.cluster.clone(), controller());
    world.remove(&a);
    assert_eq!(addresses(&world, [&b, &c, &d]), ["4", "3", ""]);
    world.edit(
        &b,
        json!({"spec": {"type": "ClusterIP"}, "status": {"loadBalancer": null}}),
    );
    assert_eq!(addresses(&world, [&b, &c, &d]), ["", "3", "4"]);
    assert_eq!(address_range::condition(&world.object(&b).value()), None);
}

#[test]
fn an_address_whose_write_is_in_flight_is_not_given_again() {
    let world = world("10.0.0.3-10.0.0.4");
    let plans = ["z", "a"].map(|name| world.decide(&add(&world, name, 80)));
    let written = plans.map(|plan| published_addresses(&plan.status.unwrap().object));
    assert_eq!(written, ["10.0.0.3", "10.0.0.4"]);
}

#[test]
fn a_fixed_address_is_granted_only_if_it_is_free() {
    let world = world("10.0.0.0/28");
    let [a, b, foreign] = ["a", "b", "c"].map(|name| add(&world, name, 80));
    world.edit(
        &foreign,
        json!({"status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.3"}]}}}),
    );
    world.edit(&b, json!({"spec": {"loadBalancerIP": "10.0.0.8"}}));
    for (wanted, address, event) in [
        ("", "8", ""),
        ("fd00::1, 10.0.0.9", "9", ""),
        ("10.0.0.1", "", "belongs to a node"),
        ("10.0.0.2", "", "a master"),
        ("10.0.0.3", "", "another Service"),
        ("10.0.0.4", "", "another Service"),
        ("10.0.0.99", "", "outside"),
        ("web", "", "exactly one"),
    ] {
        world.edit(
            &b,
            json!({"metadata": {"annotations": {"metallb.io/loadBalancerIPs": wanted}}}),
        );
        assert_eq!(addresses(&world, [&a, &b, &foreign]), ["4", address, "3"]);
        assert!(world.take_events().contains(event), "{wanted}");
    }
    let classed = add(&world, "d", 80);
    world.edit(&classed, json!({"spec": {"loadBalancerClass": "example.org/other"}}));
    assert_eq!(addresses(&world, [&classed]), [""]);
}

/// Adds a Service with one UDP port, and an annotation of the form `NAME=VALUE`.
fn add_annotated(world: &World, (namespace, name): (&str, &str), port: u16, annotation: &str) -> ObjectKey {
    let (key, value) = annotation.split_once('=').unwrap();
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"namespace": namespace, "name": name, "annotations": {key: value}},
        "spec": {"type": "LoadBalancer", "ports": [{"port": port, "protocol": "UDP"}], "selector": {"app": "a"}},
    });
    let key = world.cluster.add(service).key();
    world.settle();
    key
}

#[test]
fn services_of_one_namespace_share_an_address_if_both_ask_and_their_ports_differ() {
    let (fixed, key) = ("kube-vip.io/loadbalancerIPs=10.0.0.3", "metallb.io/allow-shared-ip=dns");
    for (first, namespace, port, second, address, event) in [
        (fixed, "default", 54, "lbipam.cilium.io/ips=10.0.0.3", "3", ""),
        (fixed, "default", 53, fixed, "", "a, which also has port 53/UDP"),
        (fixed, "other", 54, fixed, "", "one namespace"),
        ("a=b", "default", 54, fixed, "", "neither requests it"),
        (key, "default", 54, fixed, "", "the same sharing key"),
        (key, "default", 54, "io.cilium/lb-ipam-sharing-key=dns", "3", ""),
        (key, "default", 54, "metallb.io/allow-shared-ip=web", "4", ""),
        (key, "default", 53, key, "4", ""),
        (key, "other", 54, key, "4", ""),
    ] {
        let world = world("10.0.0.3-10.0.0.9");
        let a = add_annotated(&world, ("default", "a"), 53, first);
        let b = add_annotated(&world, (namespace, "b"), port, second);
        assert_eq!(addresses(&world, [&a, &b]), ["3", address], "{first} {second}");
        assert!(world.take_events().contains(event), "{event}");
        let world = World::with_cluster(world.cluster.clone(), controller());
        assert_eq!(addresses(&world, [&a, &b]), ["3", address], "a new leader");
    }
}

#[test]
fn the_service_that_breaks_the_terms_loses_a_shared_address() {
    let world = world("10.0.0.3-10.0.0.9");
    let [a, b] = [("a", 53), ("b", 54)]
        .map(|(name, port)| add_annotated(&world, ("default", name), port, "lbipam.cilium.io/ips=10.0.0.9"));
    for (service, spec, expected) in [
        (&a, json!({"ports": [{"port": 54, "protocol": "UDP"}]}), ["", "9"]),
        (&a, json!({"ports": [{"port": 54, "protocol": "TCP"}]}), ["9", "9"]),
        (&b, json!({"externalTrafficPolicy": "Local"}), ["9", ""]),
        (&a, json!({"externalTrafficPolicy": "Local"}), ["9", "9"]),
        (&a, json!({"selector": {"app": "other"}}), ["", "9"]),
    ] {
        world.edit(service, json!({"spec": spec}));
        assert_eq!(addresses(&world, [&a, &b]), expected, "{spec}");
    }
}

#[test]
fn services_and_ingresses_follow_changes_of_the_range() {
    let world = world("none");
    let (a, b) = (add(&world, "a", 81), add(&world, "b", 82));
    let site = world.put(
        "networking.k8s.io/v1 Ingress site",
        json!({"spec": {"ingressClassName": ingress::CLASS}}),
    );
    for (range, expected) in [
        ("none", ["1", "1", "1"]),
        ("10.0.0.5", ["5", "1", "1"]),
        ("10.0.0.3-10.0.0.5", ["5", "3", "4"]),
        ("10.0.0.4-10.0.0.6", ["5", "6", "4"]),
        ("none", ["1", "1", "1"]),
    ] {
        set_range(&world, range);
        assert_eq!(addresses(&world, [&a, &b, &site]), expected, "{range}");
    }
    assert!(!world.names(&SERVICES).contains(INGRESS_SERVICE));
}

fn add_with_families(world: &World, name: &str, port: u16, policy: &str, families: &[&str]) -> ObjectKey {
    let key = add(world, name, port);
    world.cluster.change(&key, |service| {
        service["spec"]["ipFamilyPolicy"] = policy.into();
        service["spec"]["ipFamilies"] = families.into();
    });
    key
}

#[test]
fn a_service_gets_an_address_of_each_family_that_the_range_has() {
    let world = world("10.0.0.3-10.0.0.9");
    let a = add_with_families(&world, "a", 80, "PreferDualStack", &["IPv4", "IPv6"]);
    let b = add_with_families(&world, "b", 80, "RequireDualStack", &["IPv6", "IPv4"]);
    let c = add_with_families(&world, "c", 80, "SingleStack", &["IPv6"]);
    let complaints = || [&a, &b, &c].map(|key| world.object(key).value().to_string().contains("has no IPv6 addresses"));
    assert_eq!(addresses(&world, [&a, &b, &c]), ["3", "4", ""]);
    assert_eq!(complaints(), [false, true, true]);
    set_range(&world, "10.0.0.3-10.0.0.9,fd00::/64");
    assert_eq!(addresses(&world, [&a, &b, &c]), ["3,fd00::1", "fd00::2,4", "fd00::3"]);
    assert_eq!(complaints(), [false; 3]);
    let world = World::with_cluster(world.cluster.clone(), controller());
    world.edit(&a, json!({"spec": {"ipFamilies": ["IPv4"]}}));
    assert_eq!(addresses(&world, [&a, &b, &c]), ["3", "fd00::2,4", "fd00::3"]);
}

#[test]
fn addresses_of_both_families_can_be_fixed_and_shared() {
    let world = world("10.0.0.3-10.0.0.9,fd00::/64");
    let [a, b] = [("a", 80), ("b", 81)]
        .map(|(name, port)| add_with_families(&world, name, port, "PreferDualStack", &["IPv4", "IPv6"]));
    let request = |key, list| {
        world.edit(
            key,
            json!({"metadata": {"annotations": {"lbipam.cilium.io/ips": list}}}),
        )
    };
    request(&a, "FD00::a:0:0:9, 10.0.0.9");
    for (list, expected, event) in [
        ("fd00::a:0:0:9,10.0.0.9", "9,fd00::a:0:0:9", ""),
        ("10.0.0.9", "9,fd00::1", ""),
        ("10.0.0.8,fd09::1", "8", "fd09::1 is outside"),
        ("fd00::5,fd00::6", "", "one of each family"),
    ] {
        request(&b, list);
        assert_eq!(addresses(&world, [&a, &b]), ["9,fd00::a:0:0:9", expected]);
        assert!(world.take_events().contains(event), "{list}");
    }
}

#[test]
fn a_huge_range_is_neither_searched_nor_used_without_a_limit() {
    let (world, range) = (world("none"), "fd00::/8".parse().unwrap());
    for number in 0..1030 {
        add_with_families(&world, &format!("s{number}"), 80, "SingleStack", &["IPv6"]);
    }
    for (is_reserved, expected) in [(true, 0), (false, 1024)] {
        let all = allocate(
            &range,
            &|_| is_reserved,
            &world.cluster.list(&SERVICES),
            &Allocation::new(),
        );
        assert_eq!(
            all.values().flat_map(|(_, outcome)| &outcome.addresses).count(),
            expected
        );
    }
}

#[test]
fn ingresses_gain_an_address_when_the_cluster_gains_ipv6() {
    let world = world("10.0.0.3,fd00::3");
    let site = world.put(
        "networking.k8s.io/v1 Ingress site",
        json!({"spec": {"ingressClassName": ingress::CLASS}}),
    );
    assert_eq!(addresses(&world, [&site]), ["3"]);
    world.cluster.add(dual_stack::example_settings());
    assert_eq!(addresses(&world, [&site]), ["3,fd00::3"]);
}

//! Tests of which Services and Ingresses get the nodes' addresses.

use trierarch_api::claims;

use super::*;
use crate::fake::{CountingView, FakeCluster};
use crate::framework::locked::Locked;
use crate::runner::Controller as _;
use crate::world::World;

#[test]
fn the_oldest_service_gets_a_port_and_foreign_addresses_are_kept() {
    let world = World::new(Locked::new(NodeAddresses::default()));
    world.put("v1 Node n1", json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.1"}], "conditions": [{"type": "Ready", "status": "True"}]}}));
    let services = [("z", 80), ("y", 80), ("x", 22)].map(|(name, port)| {
        world.wait(1);
        world.put(
            &format!("v1 Service {name}"),
            json!({"spec": {"type": "LoadBalancer", "ports": [{"port": port}]}}),
        )
    });
    let addresses = || {
        services
            .each_ref()
            .map(|key| published_addresses(&world.object(key).value()))
    };
    assert_eq!(addresses(), ["10.0.0.1", "", ""]);
    assert!(
        world
            .take_events()
            .contains("port 80 is already used on the nodes by Service default/z")
    );
    world.edit(
        &services[0],
        json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}}),
    );
    assert_eq!(addresses(), ["192.0.2.1", "10.0.0.1", ""]);
}

#[test]
fn an_ingress_of_our_class_gets_an_event_that_names_its_restriction() {
    let (world, annotation) = (
        World::new(Locked::new(NodeAddresses::default())),
        "nginx.ingress.kubernetes.io/auth-signin",
    );
    for (class, is_reported) in [("nginx", false), (ingress::CLASS, true)] {
        let object =
            json!({"metadata": {"annotations": {annotation: "http://login/"}}, "spec": {"ingressClassName": class}});
        world.put(&format!("networking.k8s.io/v1 Ingress {class}"), object);
        assert_eq!(
            world
                .take_events()
                .contains(&format!("NotServed: annotation {annotation} ")),
            is_reported,
            "{class}"
        );
    }
}

fn world_with_two_nodes() -> World {
    let world = World::new(Locked::new(NodeAddresses::default()));
    for number in [1, 2] {
        let addresses = json!([{"type": "InternalIP", "address": format!("10.0.0.{number}")}]);
        let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
        world.put(&format!("v1 Node n{number}"), json!({"status": status}));
    }
    world
}

#[test]
fn an_ingress_that_is_not_served_has_an_event_and_no_address() {
    let world = world_with_two_nodes();
    let put = |class: &str| {
        world.put(
            &format!("networking.k8s.io/v1 Ingress {class}"),
            json!({"spec": {"ingressClassName": class}}),
        )
    };
    let key = put(ingress::CLASS);
    for (range, addresses) in [("10.0.0.0/8", "10.0.0.1,10.0.0.2"), ("office", "")] {
        let annotations = json!({"nginx.ingress.kubernetes.io/allowlist-source-range": range});
        world.edit(&key, json!({"metadata": {"annotations": annotations}}));
        assert_eq!(published_addresses(&world.object(&key).value()), addresses);
        assert_eq!(world.take_events().contains("CIDRs"), addresses.is_empty());
    }
    world.cluster.apply(world.decide(&put("nginx"))).unwrap();
    assert!(world.take_events().contains(r#"IngressClass "nginx" does not exist"#));
}

#[test]
fn a_local_service_lists_only_the_nodes_with_a_ready_endpoint() {
    let world = world_with_two_nodes();
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 81}]});
    let service = world.put("v1 Service web", json!({"spec": spec}));
    let slice = world.put(
        "discovery.k8s.io/v1 EndpointSlice web",
        json!({"metadata": {"labels": {SERVICE_NAME: "web"}}, "addressType": "IPv4"}),
    );
    for (ready, addresses) in [("n2", "10.0.0.2"), ("", ""), ("n1", "10.0.0.1")] {
        let endpoints = ["n1", "n2"].map(|node| json!({"nodeName": node, "conditions": {"ready": node == ready}}));
        world.edit(&slice, json!({"endpoints": endpoints}));
        assert_eq!(published_addresses(&world.object(&service).value()), addresses);
    }
}

fn ingress(namespace: &str, name: &str, host: &str, revision: u64) -> Value {
    let mut ingress = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"namespace": namespace, "name": name},
        "spec": {"ingressClassName": ingress::CLASS, "rules": [{"host": host}]},
    });
    claims::write(&mut ingress, &[(host.to_owned(), revision)].into());
    ingress
}

/// Reconciles the keys, and returns the namespaces of those that get an event.
fn warned(controller: &Locked, keys: &[ObjectKey], view: &dyn Snapshot) -> String {
    let context = Context {
        view,
        now: jiff::Timestamp::UNIX_EPOCH,
        failure: None,
    };
    let keys = keys
        .iter()
        .filter(|key| !controller.decide(key, &context).actions.is_empty());
    keys.map(|key| key.namespace.as_str()).collect()
}

#[test]
fn a_change_of_the_owner_wakes_only_its_rivals_and_changes_their_events() {
    let (cluster, controller) = (FakeCluster::new(), Locked::new(NodeAddresses::default()));
    let [owner, ..] = [
        ("a", "*.x.org", 5),
        ("b", "w.x.org", 6),
        ("c", "w.x.org", 7),
        ("d", "y.org", 8),
    ]
    .map(|(namespace, host, revision)| cluster.add(ingress(namespace, "web", host, revision)));
    assert_eq!(
        warned(&controller, &controller.all(&cluster.view()), &cluster.view()),
        "bc"
    );
    cluster.remove(&owner.key());
    let (view, mut keys) = (cluster.view(), Vec::new());
    let change = Change {
        resource: INGRESSES,
        revision: view.revision(),
        old: Some(Arc::clone(&owner)),
        new: None,
    };
    controller.wake(&change, &view, &mut keys);
    assert_eq!(String::from_iter(keys.iter().map(|key| key.namespace.as_str())), "bca");
    assert_eq!(warned(&controller, &keys, &view), "c");
}

#[test]
fn reconciling_all_ingresses_reads_each_a_constant_number_of_times() {
    const COUNT: usize = 300;
    let (cluster, controller) = (FakeCluster::new(), Locked::new(NodeAddresses::default()));
    for number in 0..COUNT {
        cluster.add(ingress("a", &format!("i{number}"), &format!("h{number}.test"), 1));
    }
    let view = CountingView::new(cluster.view());
    assert_eq!(warned(&controller, &controller.all(&view), &view), "");
    assert_eq!(view.objects_read(), 3 * COUNT);
}

#[test]
fn a_port_belongs_to_its_first_claim_and_not_to_the_oldest_service() {
    let world = World::new(Locked::new(NodeAddresses::default()));
    let [_, _, waiting] = [("oldest", 9), ("holder", 0), ("next", 7)].map(|(name, revision)| {
        let mut service = json!({"spec": {"type": "LoadBalancer", "ports": [{"port": 81}]}});
        claims::write(&mut service, &[("81/TCP".to_owned(), revision)].into());
        world.wait(1);
        world.put(&format!("v1 Service {name}"), service)
    });
    let conflicts = || {
        world.take_events();
        world.settle();
        world.take_events()
    };
    assert_eq!(conflicts().matches("by Service default/holder").count(), 2);
    world.remove(&ObjectKey::new(SERVICES, &waiting.namespace, "holder"));
    assert_eq!(
        conflicts(),
        "SyncLoadBalancerFailed: port 81 is already used on the nodes by Service default/next\n"
    );
}

#[test]
fn a_service_has_the_addresses_of_its_families_and_an_ingress_has_all() {
    let world = World::new(Locked::new(NodeAddresses::default()));
    let addresses = ["10.0.0.1", "fd00::1"].map(|address| json!({"type": "InternalIP", "address": address}));
    let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
    world.put("v1 Node n1", json!({"status": status}));
    let site = world.put(
        "networking.k8s.io/v1 Ingress site",
        json!({"spec": {"ingressClassName": ingress::CLASS}}),
    );
    assert_eq!(published_addresses(&world.object(&site).value()), "10.0.0.1,fd00::1");
    let service = world.put(
        "v1 Service web",
        json!({"spec": {"type": "LoadBalancer", "ports": [{"port": 81}]}}),
    );
    let metadata = json!({"labels": {SERVICE_NAME: "web"}});
    world.put(
        "discovery.k8s.io/v1 EndpointSlice web",
        json!({"metadata": metadata, "addressType": "IPv4", "endpoints": [{"nodeName": "n1"}]}),
    );
    for (spec, expected) in [
        (json!({"ipFamilies": ["IPv4"]}), "10.0.0.1"),
        (json!({"ipFamilies": ["IPv6"]}), "fd00::1"),
        (json!({"ipFamilies": ["IPv6", "IPv4"]}), "fd00::1,10.0.0.1"),
        (json!({"externalTrafficPolicy": "Local"}), "10.0.0.1"),
    ] {
        world.edit(&service, json!({"spec": spec}));
        assert_eq!(published_addresses(&world.object(&service).value()), expected);
    }
}

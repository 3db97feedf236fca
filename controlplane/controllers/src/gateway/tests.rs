//! Runs the controller on the changes of a cluster in memory.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::mpsc;
use trierarch_api::Kind;
use trierarch_gateway::{CLASS_NAME, service_name};

use super::*;
use crate::cluster::{Cluster, Notice};
use crate::fake::FakeCluster;
use crate::framework::locked::Locked;
use crate::runner::Controller as _;

struct Fixture {
    cluster: Arc<FakeCluster>,
    controller: Locked,
    changes: mpsc::Receiver<Notice>,
    writes: mpsc::UnboundedReceiver<ObjectKey>,
}

impl Fixture {
    fn new() -> Self {
        let (cluster, controller) = (
            FakeCluster::new(),
            Locked::new(Gateways::new(Arc::new(Timestamp::default))),
        );
        for kind in [
            Kind::cluster(GROUP, "v1", "GatewayClass", "gatewayclasses", "gatewayclass"),
            Kind::namespaced(GROUP, "v1", "Gateway", "gateways", "gateway"),
            Kind::namespaced(GROUP, "v1", "HTTPRoute", "httproutes", "httproute"),
        ] {
            cluster.registry().insert(kind);
        }
        assert!(Pass::run(&cluster.view(), cluster.now()).writes.is_empty());
        let mut fixture = Self {
            changes: cluster.subscribe(),
            writes: controller.alarms().unwrap(),
            cluster,
            controller,
        };
        fixture.add("CustomResourceDefinition", CLASS_DEFINITION, json!({}));
        fixture.settle();
        fixture
    }

    fn add(&self, kind: &str, name: &str, spec: Value) -> ObjectKey {
        let version = match kind {
            "CustomResourceDefinition" => "apiextensions.k8s.io/v1",
            "Service" | "Secret" => "v1",
            _ => "gateway.networking.k8s.io/v1",
        };
        let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec});
        self.cluster.add(object).key()
    }

    fn add_gateway(&self, class: &str) -> ObjectKey {
        let listener = json!({"name": "http", "port": 80, "protocol": "HTTP"});
        self.add(
            "Gateway",
            "web",
            json!({"gatewayClassName": class, "listeners": [listener]}),
        )
    }

    fn add_route(&self) -> ObjectKey {
        let rule = json!({"backendRefs": [{"name": "shop", "port": 80}]});
        self.add(
            "HTTPRoute",
            "shop",
            json!({"parentRefs": [{"name": "web"}], "rules": [rule]}),
        )
    }

    fn status(&self, key: &ObjectKey) -> String {
        self.cluster
            .get(&key.resource, &key.namespace, &key.name)
            .unwrap()
            .value()["status"]
            .to_string()
    }

    fn decide(&self, key: &ObjectKey) -> Plan {
        let (view, now, failure) = (&self.cluster.view(), self.cluster.now(), None);
        self.controller.decide(key, &Context { view, now, failure })
    }

    /// Reconciles only what changes wake, and returns the number of passes.
    fn settle(&mut self) -> usize {
        for passes in 0..10 {
            let mut keys = Vec::new();
            while let Ok(Notice::Changed(change)) = self.changes.try_recv() {
                self.controller.wake(&change, &self.cluster.view(), &mut keys);
            }
            let Some(key) = keys.first() else { return passes };
            self.decide(key);
            while let Ok(key) = self.writes.try_recv() {
                self.cluster.apply(self.decide(&key)).unwrap();
            }
        }
        panic!("the controller does not converge");
    }
}

#[test]
fn only_changes_that_matter_cause_a_pass() {
    let mut fixture = Fixture::new();
    let gateway = fixture.add_gateway(CLASS_NAME);
    fixture.settle();
    let route = fixture.add_route();
    assert_eq!(fixture.settle(), 1, "the controller's own status writes cause no pass");
    assert!(fixture.status(&route).contains("BackendNotFound"));
    fixture.add("Service", "other", json!({}));
    fixture.add("Secret", "shop", json!({}));
    assert_eq!(fixture.settle(), 0);
    fixture.add("Service", "shop", json!({"ports": [{"port": 80, "protocol": "TCP"}]}));
    assert_eq!(fixture.settle(), 1);
    assert!(!fixture.status(&route).contains("BackendNotFound"));
    fixture.cluster.remove(&gateway);
    fixture.settle();
    assert_eq!(fixture.status(&route), r#"{"parents":[]}"#);
    assert_eq!(fixture.controller.remembered(), 0);
}

#[test]
fn a_gateway_has_its_own_service_while_its_class_is_ours() {
    let mut fixture = Fixture::new();
    let service = fixture.add("Service", &service_name("web"), json!({"ports": [{"port": 1}]}));
    let before = fixture.cluster.list(&SERVICES)[0].resource_version;
    let gateway = fixture.add_gateway(CLASS_NAME);
    fixture.settle();
    assert_eq!(fixture.cluster.list(&SERVICES)[0].resource_version, before);
    fixture.cluster.remove(&service);
    fixture.settle();
    assert_eq!(fixture.cluster.list(&SERVICES)[0].controller().unwrap().name, "web");
    (fixture.cluster).change(&gateway, |gateway| gateway["spec"]["gatewayClassName"] = json!("other"));
    fixture.settle();
    assert!(fixture.cluster.list(&SERVICES).is_empty());
}

#[test]
fn the_objects_of_other_controllers_are_left_alone() {
    let mut fixture = Fixture::new();
    let class = fixture.add("GatewayClass", "other", json!({"controllerName": "example.org/other"}));
    let gateway = fixture.add_gateway("other");
    fixture.settle();
    let route = fixture.add_route();
    assert_eq!(fixture.settle(), 0);
    assert_eq!([class, gateway, route].map(|key| fixture.status(&key)), ["null"; 3]);
}

#[test]
fn a_status_is_not_written_over_a_newer_one() {
    let mut fixture = Fixture::new();
    fixture.add_gateway(CLASS_NAME);
    let route = fixture.add_route();
    fixture.decide(&pass_key());
    let foreign = json!({"controllerName": "example.org/other", "parentRef": {"name": "other"}});
    fixture.cluster.set_status(&route, json!({"parents": [foreign]}));
    assert!(fixture.decide(&route).is_empty());
    fixture.settle();
    assert_eq!(fixture.status(&route).matches("controllerName").count(), 2);
}

#[test]
fn the_class_is_restored_without_a_change_of_its_services() {
    let mut fixture = Fixture::new();
    fixture.add_gateway(CLASS_NAME);
    fixture.settle();
    let class = ObjectKey::new(GATEWAY_CLASSES, "", CLASS_NAME);
    let before = fixture.cluster.list(&SERVICES)[0].resource_version;
    fixture.cluster.remove(&class);
    fixture.settle();
    assert!(fixture.status(&class).contains("supportedFeatures"));
    assert_eq!(fixture.cluster.list(&SERVICES)[0].resource_version, before);
}

#[test]
fn a_restored_gateway_adopts_the_service_that_has_lost_its_owner() {
    let mut fixture = Fixture::new();
    let name = service_name("web");
    let metadata = json!({
        "name": name,
        "labels": {trierarch_gateway::GATEWAY_NAME_LABEL: "web"},
        "annotations": {"trierarch.io/gateway-metadata": "{}"},
    });
    let restored = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {}});
    let restored = fixture.cluster.add(restored);
    let gateway = fixture.add_gateway(CLASS_NAME);
    fixture.settle();
    let service = fixture.cluster.get(&SERVICES, &restored.namespace, &name).unwrap();
    assert!(service.uid == restored.uid && service.controller().is_some_and(|owner| owner.kind == "Gateway"));
    assert!(!fixture.status(&gateway).contains("NoResources"));
}

#[test]
fn a_route_reports_a_backend_whose_endpoints_are_host_names() {
    let mut fixture = Fixture::new();
    fixture.add_gateway(CLASS_NAME);
    fixture.add("Service", "shop", json!({"ports": [{"port": 80}]}));
    let route = fixture.add_route();
    fixture.settle();
    for (name, address_type, is_reported) in [("a", "FQDN", true), ("b", "IPv4", false)] {
        fixture.cluster.add(json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": address_type,
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": "shop"}},
        }));
        fixture.settle();
        assert_eq!(fixture.status(&route).contains("UnsupportedAddressType"), is_reported);
    }
}

#[test]
fn the_service_becomes_dual_stack_with_the_cluster() {
    let mut fixture = Fixture::new();
    let families = |fixture: &mut Fixture| {
        fixture.settle();
        fixture.cluster.list(&SERVICES)[0].value()["spec"]["ipFamilies"].clone()
    };
    fixture.add_gateway(CLASS_NAME);
    assert!(families(&mut fixture)[1].is_null());
    fixture
        .cluster
        .add(crate::floating_addresses::dual_stack::example_settings());
    assert_eq!(families(&mut fixture), json!(["IPv4", "IPv6"]));
}

//! Checks that every field is accounted for, and that the warnings reach all places where a field can occur.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;

use super::*;
use crate::{GroupResource, IndexTerm, Object, Registry};

const ROOT_TYPES: [&str; 7] = [
    "core.v1.PodSpec",
    "core.v1.ServiceSpec",
    "core.v1.NodeSpec",
    "core.v1.PersistentVolumeSpec",
    "core.v1.PersistentVolumeClaimSpec",
    "storage.v1.StorageClass",
    "storage.v1.CSIDriverSpec",
];

fn collect_fields_without_warning(schema: &Schema, found: &mut BTreeSet<String>) {
    for field in &schema.fields {
        if table::reason(schema.short_name(), &field.name, &Value::Null).is_some() {
            continue;
        }
        found.insert(format!("{}.{}", schema.short_name(), field.name));
        let nested = match field.kind.base() {
            Type::List(item) | Type::Map(item) => item.schema(),
            other => other.schema(),
        };
        if let Some(nested) = nested.filter(|nested| !nested.name.starts_with("meta.")) {
            collect_fields_without_warning(nested, found);
        }
    }
}

#[test]
fn every_field_is_listed_as_used_or_has_a_warning() {
    let mut listed = BTreeSet::new();
    for line in include_str!("../../../facts/used-fields.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        let words: Vec<&str> = line.split(' ').collect();
        listed.extend(words[2..].iter().map(|field| format!("{}.{field}", words[0])));
    }
    let mut without_warning = BTreeSet::new();
    for name in ROOT_TYPES {
        collect_fields_without_warning(&schema::named(name).unwrap(), &mut without_warning);
    }
    let mismatches: Vec<_> = listed.symmetric_difference(&without_warning).collect();
    assert!(
        mismatches.is_empty(),
        "each field must be in exactly one of the two lists: {mismatches:?}"
    );
}

fn warned_paths(api_version: &str, kind: &str, object: &Value, old: &Value) -> Vec<String> {
    let kind = Registry::with_builtins().by_kind(api_version, kind).unwrap();
    let path = |warning: &String| warning.split(':').next().unwrap().to_owned();
    warnings(&kind, object, old).iter().map(path).collect()
}

#[test]
fn a_template_is_checked_when_it_changes_and_empty_values_are_skipped() {
    let container = |options| json!({"securityContext": {"seLinuxOptions": options}});
    let containers = [container(json!({})), container(json!({"type": "spc_t"}))];
    let pod = json!({"spec": {"containers": containers, "volumes": [{"iscsi": {"lun": 0}}]}});
    let set = json!({"spec": {"template": pod}});
    assert_eq!(
        warned_paths("apps/v1", "DaemonSet", &set, &Value::Null),
        [
            "spec.template.spec.containers[1].securityContext.seLinuxOptions",
            "spec.template.spec.volumes[0].iscsi"
        ]
    );
    assert!(warned_paths("apps/v1", "DaemonSet", &set, &set).is_empty());
}

#[test]
fn an_address_for_another_load_balancer_has_no_warning() {
    let mut service = json!({"spec": {"loadBalancerIP": "192.0.2.1"}});
    assert_eq!(
        warned_paths("v1", "Service", &service, &Value::Null),
        ["spec.loadBalancerIP"]
    );
    service["spec"]["loadBalancerClass"] = "example.com/other".into();
    assert!(warned_paths("v1", "Service", &service, &Value::Null).is_empty());
}

#[test]
fn the_number_of_warnings_is_limited() {
    let pod = json!({"spec": {"volumes": vec![json!({"fc": {"lun": 0}}); 1000]}});
    assert_eq!(warned_paths("v1", "Pod", &pod, &Value::Null).len(), WARNINGS_MAX);
}

/// A cluster whose only object is the Service that stores its range of floating addresses.
struct WithRange(&'static str);

impl Snapshot for WithRange {
    fn revision(&self) -> u64 {
        1
    }

    fn get(&self, resource: &GroupResource, _: &str, _: &str) -> Option<Arc<Object>> {
        let service = self.0.parse::<AddressRange>().unwrap().to_service();
        let kind = Registry::with_builtins().by_storage(resource)?;
        Object::from_value(kind, &service, 1).ok().map(Arc::new)
    }

    fn list(&self, _: &GroupResource, _: Option<&str>) -> Vec<Arc<Object>> {
        Vec::new()
    }

    fn by_term(&self, _: &GroupResource, _: Option<&str>, _: &IndexTerm) -> Vec<Arc<Object>> {
        Vec::new()
    }
}

#[test]
fn a_requested_address_has_a_warning_only_without_a_range() {
    let kind = Registry::with_builtins().by_kind("v1", "Service").unwrap();
    let service = json!({"spec": {"loadBalancerIP": "192.0.2.1"}});
    let count = |range| warnings_in(&WithRange(range), &kind, &service, &Value::Null).len();
    assert_eq!([count("none"), count("192.0.2.0/28")], [1, 0]);
}

#[test]
fn annotations_for_an_address_have_a_warning_if_they_have_no_effect() {
    let kind = Registry::with_builtins().by_kind("v1", "Service").unwrap();
    for (name, expected) in [
        ("kube-vip.io/loadbalancerIPs", [1, 0]),
        ("kube-vip.io/loadBalancerIPs", [1, 1]),
        ("metallb.io/allow-shared-ip", [1, 0]),
        ("lbipam.cilium.io/sharing-cross-namespace", [1, 1]),
        ("example.com/other", [0, 0]),
    ] {
        let service = json!({"metadata": {"annotations": {name: "192.0.2.1"}}, "spec": {"type": "LoadBalancer"}});
        let count = |range| warnings_in(&WithRange(range), &kind, &service, &Value::Null).len();
        assert_eq!([count("none"), count("192.0.2.0/28")], expected, "{name}");
        assert!(warnings_in(&WithRange("none"), &kind, &service, &service).is_empty());
    }
}

#[test]
fn a_fixed_address_that_the_controller_refuses_has_a_warning() {
    let kind = Registry::with_builtins().by_kind("v1", "Service").unwrap();
    let check = |service: &Value, old: &Value| warnings_in(&WithRange("192.0.2.0/28"), &kind, service, old);
    for (list, expected) in [
        ("fd00::1, 192.0.2.1", ""),
        ("banana", "exactly one IPv4 address"),
        ("192.0.2.1,192.0.2.2", "exactly one IPv4 address"),
        ("0.0.0.0", "0.0.0.0 is outside"),
        ("192.0.2.99", "192.0.2.99 is outside"),
    ] {
        let name = "lbipam.cilium.io/ips";
        let annotated = json!({"metadata": {"annotations": {name: list}}, "spec": {"type": "LoadBalancer"}});
        let with_field = json!({"spec": {"type": "LoadBalancer", "loadBalancerIP": list}});
        for (mut service, path) in [(annotated, name), (with_field, "spec.loadBalancerIP")] {
            let found = check(&service, &Value::Null);
            assert_eq!(found.len(), usize::from(!expected.is_empty()), "{list}: {found:?}");
            assert!(
                found.iter().all(|text| text.contains(path) && text.contains(expected)),
                "{found:?}"
            );
            assert!(check(&service, &service).is_empty());
            service["spec"]["loadBalancerClass"] = "example.com/other".into();
            assert!(check(&service, &Value::Null).is_empty());
        }
    }
}

#[test]
fn a_need_for_cni_or_another_runtime_has_a_warning_when_it_is_added() {
    let pod = json!({"metadata": {"annotations": {"k8s.v1.cni.cncf.io/networks": "storage"}}});
    let volumes = ["/var/log", "/opt/cni/bin"].map(|path| json!({"hostPath": {"path": path}}));
    let set = json!({"spec": {"template": {"spec": {"volumes": volumes}}}});
    for (version, kind, object, path) in [
        ("v1", "Pod", pod, "metadata.annotations[k8s.v1.cni.cncf.io/networks]"),
        (
            "apps/v1",
            "DaemonSet",
            set,
            "spec.template.spec.volumes[1].hostPath.path",
        ),
        (
            "node.k8s.io/v1",
            "RuntimeClass",
            json!({"handler": "nvidia"}),
            "handler",
        ),
    ] {
        assert_eq!(warned_paths(version, kind, &object, &Value::Null), [path]);
        assert!(warned_paths(version, kind, &object, &object).is_empty());
    }

    let built_in = json!({"handler": "runc"});
    assert!(warned_paths("node.k8s.io/v1", "RuntimeClass", &built_in, &Value::Null).is_empty());
}

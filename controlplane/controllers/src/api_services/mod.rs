//! Keeps an APIService for each group version that the masters serve. Routing does not depend on these objects, but
//! clients read them and wait for them.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::custom::DEFINITIONS;
use trierarch_api::custom::definition::Definition;
use trierarch_api::resources::API_SERVICES;
use trierarch_api::snapshot::Change;
use trierarch_api::{Kind, Object, ObjectKey, Registry, Snapshot};

use crate::action::{Action, Plan};
use crate::keys;
use crate::runner::{Context, Controller};

const MANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";

pub(crate) struct ApiServices(pub(crate) Arc<Registry>);

impl Controller for ApiServices {
    fn name(&self) -> &'static str {
        "autoregister"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        let mut all = BTreeSet::from_iter(keys::all(view, &API_SERVICES, None));
        all.extend(self.0.served().iter().map(|kind| key_of(&kind.group, &kind.version)));
        Vec::from_iter(all)
    }

    fn wake(&self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        keys.extend(keys::changed(change, &API_SERVICES));
        for definition in keys::versions(change, &DEFINITIONS).filter_map(|object| object.view::<Definition>().ok()) {
            let spec = &definition.spec;
            keys.extend(spec.versions.iter().map(|version| key_of(&spec.group, &version.name)));
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let (version, group) = key.name.split_once('.').unwrap_or_default();
        let mut kinds = self.0.of_group(group).into_iter();
        let served = kinds.find(|kind| kind.version == version && kind.is_served() && !kind.is(&API_SERVICES));
        match (served, context.get(key)) {
            (Some(kind), None) => Action::create(API_SERVICES, "", api_service(&key.name, &kind)).into(),
            (None, Some(service)) if is_managed(&service) => Action::delete(&service).into(),
            _ => Plan::nothing(),
        }
    }
}

fn key_of(group: &str, version: &str) -> ObjectKey {
    ObjectKey::new(API_SERVICES, "", &format!("{version}.{group}"))
}

/// Returns whether this controller created an APIService, and no client has pointed it at an extension server since.
fn is_managed(service: &Object) -> bool {
    service
        .labels
        .get(MANAGED_LABEL)
        .is_some_and(|value| value == "true" || value == "onstart")
        && service.value()["spec"]["service"].is_null()
}

fn api_service(name: &str, kind: &Kind) -> Value {
    let (managed, (of_group, of_version)) = match kind.custom {
        Some(_) => ("true", (1000, 100)),
        None => ("onstart", priorities(kind)),
    };
    json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": name, "labels": {MANAGED_LABEL: managed}},
        "spec": {
            "group": kind.group, "version": kind.version,
            "groupPriorityMinimum": of_group, "versionPriority": of_version,
        },
    })
}

/// Returns the priorities that Kubernetes gives to the group and the version of a built-in kind.
fn priorities(kind: &Kind) -> (u32, u32) {
    match kind.group.split('.').next().unwrap_or_default() {
        "" => (18_000, 1),
        "apps" => (17_800, 15),
        "events" => (17_750, 15),
        "authentication" => (17_700, 15),
        "authorization" => (17_600, 15),
        "autoscaling" if kind.version == "v2" => (17_500, 30),
        "autoscaling" => (17_500, 15),
        "batch" => (17_400, 15),
        "certificates" => (17_300, 15),
        "networking" => (17_200, 15),
        "policy" => (17_100, 15),
        "rbac" => (17_000, 15),
        "storage" => (16_800, 15),
        "admissionregistration" | "apiextensions" => (16_700, 15),
        "scheduling" => (16_600, 15),
        "coordination" => (16_500, 15),
        "node" => (16_300, 15),
        "discovery" => (16_200, 15),
        "resource" => (16_200, 21),
        "flowcontrol" => (16_100, 21),
        _ => (15_800, 15),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    #[test]
    fn only_the_objects_of_this_controller_go_with_their_group() {
        let world = World::new(ApiServices(Arc::new(Registry::with_builtins())));
        let managed = json!({"labels": {MANAGED_LABEL: "true"}});
        for (name, object) in [
            ("v1.gone.example", json!({"metadata": managed})),
            ("v1.manual.example", json!({})),
            (
                "v1.moved.example",
                json!({"metadata": managed, "spec": {"service": {"name": "a"}}}),
            ),
        ] {
            world.put(&format!("apiregistration.k8s.io/v1 APIService {name}"), object);
        }
        world.delete(&key_of("apps", "v1"));
        let names = world.names(&API_SERVICES);
        assert!(
            ["v1. ", "v1.apps", "manual", "moved"]
                .iter()
                .all(|name| names.contains(name)),
            "{names}"
        );
        assert!(!names.contains("gone"), "{names}");
    }
}

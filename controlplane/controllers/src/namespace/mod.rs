//! Deletes the content of a terminating namespace, then finalizes the namespace.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use trierarch_api::snapshot::Change;
use trierarch_api::{GroupResource, Object, ObjectKey, Registry, Snapshot, Verb};

use crate::action::{Action, Plan, StatusWrite};
use crate::events::seconds;
use crate::extension_objects::{ExtensionObjects, Listing};
use crate::resources::{NAMESPACES, PODS};
use crate::runner::{Context, Controller};

/// The interval at which remaining content, such as pods in their grace period, is checked again if no change arrives.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time from `deletionTimestamp` until the content is deleted. Kubernetes waits 5 s, and the timestamp is rounded
/// down. Clients rely on this delay: `kubectl delete -f` fails if the objects after a Namespace are already gone.
const DELETION_DELAY_SECONDS: i64 = 6;

/// The controller of terminating namespaces.
pub struct Namespaces {
    registry: Arc<Registry>,
    extensions: Arc<ExtensionObjects>,
}

impl Namespaces {
    /// Creates a controller that deletes the objects of all namespaced resource types in the registry.
    pub fn new(registry: Arc<Registry>) -> Self {
        Self {
            registry,
            extensions: Arc::default(),
        }
    }

    /// Includes the objects of extension API servers.
    pub(crate) fn with_extensions(self, extensions: Arc<ExtensionObjects>) -> Self {
        Self { extensions, ..self }
    }

    /// Returns the plan for a namespace that seems empty, unless the extension servers have confirmed that it is.
    fn wait_for_extensions(&self, namespace: &Object, listing: &Listing, context: &Context<'_>) -> Option<Plan> {
        let mut plan = Plan::nothing();
        if !listing.failures.is_empty() {
            plan.status = StatusWrite::if_changed(namespace, &discovery_failure(namespace, listing, context));
        } else if listing.is_newer_than(namespace, context.view) {
            return None;
        } else {
            self.extensions.request_round();
        }
        plan.requeue_in(RECHECK_INTERVAL);
        Some(plan)
    }

    fn content(&self, namespace: &str, view: &dyn Snapshot) -> BTreeMap<GroupResource, Vec<Arc<Object>>> {
        let mut content = BTreeMap::new();
        for kind in self.registry.all() {
            if kind.namespaced_scope() && kind.stored_as.is_none() && kind.allows(Verb::Delete) {
                let resource = kind.group_resource();
                let objects = view.list(&resource, Some(namespace));
                if !objects.is_empty() {
                    content.insert(resource, objects);
                }
            }
        }
        content
    }
}

impl Controller for Namespaces {
    fn name(&self) -> &'static str {
        "namespace-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&NAMESPACES, None)
            .iter()
            .map(|namespace| namespace.key())
            .collect()
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource == NAMESPACES {
            keys.extend(
                change
                    .new
                    .as_ref()
                    .filter(|namespace| namespace.deletion_timestamp.is_some())
                    .map(|namespace| namespace.key()),
            );
            return;
        }
        let object = change.new.as_ref().or(change.old.as_ref());
        if let Some(object) = object.filter(|object| !object.namespace.is_empty())
            && (change.new.is_none() || change.old.is_none())
            && let Some(namespace) = view.get(&NAMESPACES, "", &object.namespace)
            && namespace.deletion_timestamp.is_some()
        {
            keys.push(namespace.key());
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let Some(namespace) = context.view.get(&NAMESPACES, "", &key.name) else {
            return Plan::nothing();
        };
        if namespace.deletion_timestamp.is_none() {
            return Plan::nothing();
        }
        let mut waiting = Plan::nothing();
        if !waiting.has_passed(namespace.deletion_timestamp, DELETION_DELAY_SECONDS, context.now) {
            return waiting;
        }
        let mut content = self.content(&key.name, context.view);
        if let Some(listing) = self.extensions.listing() {
            content.extend(listing.content(&key.name));
            if content.is_empty()
                && let Some(plan) = self.wait_for_extensions(&namespace, &listing, context)
            {
                return plan;
            }
        }
        plan(&namespace, &content, context)
    }
}

/// Computes the plan for a terminating namespace whose remaining objects are `content`.
fn plan(namespace: &Object, content: &BTreeMap<GroupResource, Vec<Arc<Object>>>, context: &Context<'_>) -> Plan {
    let mut plan = Plan::nothing();
    let value = namespace.value();
    let has_kubernetes_finalizer = value["spec"]["finalizers"]
        .as_array()
        .is_some_and(|finalizers| finalizers.iter().any(|name| name == "kubernetes"));
    if content.is_empty() {
        if has_kubernetes_finalizer || value["spec"]["finalizers"].as_array().is_none_or(Vec::is_empty) {
            let mut after = Value::clone(&value);
            let remaining_finalizers: Vec<Value> = value["spec"]["finalizers"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|name| *name != "kubernetes")
                .cloned()
                .collect();
            after["spec"]["finalizers"] = Value::Array(remaining_finalizers);
            plan.actions.push(Action::Finalize {
                name: namespace.name.clone(),
                object: after,
            });
        }
        return plan;
    }
    // Delete the pods first, because they may use the other objects (`Spec:` KEP-5080, ordered namespace deletion).
    let pods = content.get(&PODS).map(|pods| BTreeMap::from([(PODS, pods.clone())]));
    let content = pods.as_ref().unwrap_or(content);
    for object in content
        .values()
        .flatten()
        .filter(|object| object.deletion_timestamp.is_none())
    {
        plan.actions.push(Action::delete_with_dependents(object));
    }
    let status = status(namespace, content, context);
    plan.status = StatusWrite::if_changed(namespace, &status);
    plan.requeue_in(RECHECK_INTERVAL);
    plan
}

/// Returns the status of a namespace that waits only for extension servers that do not respond.
fn discovery_failure(namespace: &Object, listing: &Listing, context: &Context<'_>) -> Value {
    let failures = Vec::from_iter(
        listing
            .failures
            .iter()
            .map(|(version, why)| format!("{version}: {why}")),
    );
    let message = format!(
        "Discovery failed for some groups, {} failing: {}",
        failures.len(),
        failures.join(", ")
    );
    let mut status = namespace.value()["status"].clone();
    status["phase"] = json!("Terminating");
    for (name, is_true, why) in [
        (
            "NamespaceDeletionDiscoveryFailure",
            true,
            ("DiscoveryFailed", message.as_str()),
        ),
        (
            "NamespaceContentRemaining",
            false,
            ("ContentRemoved", "All content successfully removed"),
        ),
        (
            "NamespaceFinalizersRemaining",
            false,
            ("ContentHasNoFinalizers", "All content-preserving finalizers finished"),
        ),
    ] {
        crate::conditions::set(&mut status, name, is_true, why, context.now);
    }
    status
}

fn status(namespace: &Object, content: &BTreeMap<GroupResource, Vec<Arc<Object>>>, context: &Context<'_>) -> Value {
    let wanted = deletion_conditions(content, context);
    let mut status = namespace.value()["status"].clone();
    let mut conditions = status["conditions"].as_array().cloned().unwrap_or_default();
    for (name, (state, reason, message)) in wanted {
        let existing_index = conditions.iter().position(|condition| condition["type"] == name);
        let same = existing_index.is_some_and(|index| {
            conditions[index]["status"] == state
                && conditions[index]["reason"] == reason
                && conditions[index]["message"] == message
        });
        if same {
            continue;
        }
        let old_transition_time = existing_index
            .filter(|index| conditions[*index]["status"] == state)
            .map(|index| conditions[index]["lastTransitionTime"].clone());
        let condition = json!({
            "type": name, "status": state, "reason": reason, "message": message,
            "lastTransitionTime": old_transition_time.unwrap_or_else(|| json!(seconds(context.now))),
        });
        match existing_index {
            Some(index) => conditions[index] = condition,
            None => conditions.push(condition),
        }
    }
    status["phase"] = json!("Terminating");
    status["conditions"] = Value::Array(conditions);
    status
}

/// Returns the type of each condition of a terminating namespace, with its status, reason and message.
fn deletion_conditions(
    content: &BTreeMap<GroupResource, Vec<Arc<Object>>>,
    context: &Context<'_>,
) -> [(&'static str, (&'static str, &'static str, String)); 5] {
    let kinds: Vec<String> = content
        .iter()
        .map(|(resource, objects)| {
            format!(
                "{}.{} has {} resource instances",
                resource.resource,
                resource.group,
                objects.len()
            )
        })
        .collect();
    let mut finalizers: BTreeMap<&str, usize> = BTreeMap::new();
    for name in content.values().flatten().flat_map(|object| &object.finalizers) {
        *finalizers.entry(name).or_default() += 1;
    }
    let finalizer_counts: Vec<String> = finalizers
        .iter()
        .map(|(name, count)| format!("{name} in {count} resource instances"))
        .collect();
    let condition_fields = |is_true: bool, reason: [&'static str; 2], message: [String; 2]| {
        let index = usize::from(!is_true);
        (
            if is_true { "True" } else { "False" },
            reason[index],
            message[index].clone(),
        )
    };
    [
        (
            "NamespaceDeletionDiscoveryFailure",
            condition_fields(
                false,
                ["", "ResourcesDiscovered"],
                [String::new(), "All resources successfully discovered".to_owned()],
            ),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            condition_fields(
                false,
                ["", "ParsedGroupVersions"],
                [String::new(), "All legacy kube types successfully parsed".to_owned()],
            ),
        ),
        (
            "NamespaceDeletionContentFailure",
            match context.failure {
                Some(failure) => ("True", "ContentDeletionFailed", failure.message.clone()),
                None => (
                    "False",
                    "ContentDeleted",
                    "All content successfully deleted, may be waiting on finalization".to_owned(),
                ),
            },
        ),
        (
            "NamespaceContentRemaining",
            condition_fields(
                true,
                ["SomeResourcesRemain", "ContentRemoved"],
                [
                    format!("Some resources are remaining: {}", kinds.join(", ")),
                    "All content successfully removed".to_owned(),
                ],
            ),
        ),
        (
            "NamespaceFinalizersRemaining",
            condition_fields(
                !finalizer_counts.is_empty(),
                ["SomeFinalizersRemain", "ContentHasNoFinalizers"],
                [
                    format!(
                        "Some content in the namespace has finalizers remaining: {}",
                        finalizer_counts.join(", ")
                    ),
                    "All content-preserving finalizers finished".to_owned(),
                ],
            ),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Cluster, DeleteOptions};
    use crate::fake::FakeCluster;

    #[actix::test]
    async fn a_namespace_is_removed_after_its_content() {
        let cluster = FakeCluster::new();
        let controller = Namespaces::new(cluster.registry());
        let namespace = cluster
            .add(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "n"}, "spec": {"finalizers": ["kubernetes"]}}));
        cluster.add(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c", "namespace": "n"}}));
        let pod = cluster.add(json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "n", "finalizers": ["example.com/wait"]}, "spec": {},
        }));
        cluster
            .delete(&namespace.key(), DeleteOptions::default())
            .await
            .unwrap();
        let reconcile_once = || {
            let view = cluster.view();
            let plan = controller.decide(
                &namespace.key(),
                &Context {
                    view: &view,
                    now: cluster.now(),
                    failure: None,
                },
            );
            let empty = plan.is_empty();
            cluster.apply(plan).unwrap();
            empty
        };
        let maps = || cluster.list(&crate::resources::CONFIG_MAPS).len();
        cluster.advance(Duration::from_secs(5));
        assert!(
            reconcile_once(),
            "clients get five seconds to delete the content themselves"
        );
        cluster.advance(Duration::from_secs(1));
        assert!(!reconcile_once());
        while !reconcile_once() {}
        assert_eq!(maps(), 1, "what a pod may use stays until the pod is gone");
        let status = cluster.get(&NAMESPACES, "", "n").unwrap().value()["status"].clone();
        let message = |kind: &str| {
            let conditions = status["conditions"].as_array().unwrap();
            conditions
                .iter()
                .find(|condition| condition["type"] == kind)
                .map(|condition| condition["message"].as_str().unwrap())
        };
        assert_eq!(
            message("NamespaceContentRemaining"),
            Some("Some resources are remaining: pods. has 1 resource instances")
        );
        let expected_message =
            "Some content in the namespace has finalizers remaining: example.com/wait in 1 resource instances";
        assert_eq!(message("NamespaceFinalizersRemaining"), Some(expected_message));
        cluster.change(&pod.key(), |pod| pod["metadata"]["finalizers"] = json!([]));
        assert!(!reconcile_once());
        assert_eq!(maps(), 0);
        assert!(!reconcile_once());
        assert!(cluster.get(&NAMESPACES, "", "n").is_none());
    }
}

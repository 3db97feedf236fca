//! A test harness that runs one controller on an in-memory cluster. After each change, the controller runs until it has
//! nothing left to write.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use trierarch_api::merge::json::merge;
use trierarch_api::{GroupResource, Object, ObjectKey};

use crate::action::{Action, Plan};
use crate::cached_snapshot::CachedSnapshot;
use crate::events::seconds;
use crate::fake::FakeCluster;
use crate::index::Index;
use crate::pod_facts::is_ready;
use crate::resources::PODS;
use crate::runner::{Context, Controller};

pub(crate) struct World {
    pub(crate) cluster: Arc<FakeCluster>,
    controller: Box<dyn Controller>,
}

pub(crate) fn template(restart: &str) -> Value {
    json!({"metadata": {"labels": {"app": "a"}}, "spec": {"restartPolicy": restart, "containers": [{"name": "c", "image": "i"}]}})
}

/// Returns an object whose `spec` also has the pod template from [`template`] and a matching selector.
pub(crate) fn owner(restart: &str, mut spec: Value) -> Value {
    merge(
        &mut spec,
        &json!({"selector": {"matchLabels": {"app": "a"}}, "template": template(restart)}),
    );
    json!({"spec": spec})
}

/// Returns a patch that changes an owner's pod template by setting the label `version`.
pub(crate) fn version(name: &str) -> Value {
    json!({"spec": {"template": {"metadata": {"labels": {"version": name}}}}})
}

impl World {
    pub(crate) fn new(controller: impl Controller) -> Self {
        Self::with_cluster(FakeCluster::new(), controller)
    }

    pub(crate) fn with_cluster(cluster: Arc<FakeCluster>, controller: impl Controller) -> Self {
        Self {
            cluster,
            controller: Box::new(controller),
        }
    }

    /// Creates an object with its defaults. `title` has the form `API_VERSION KIND NAME`.
    pub(crate) fn put(&self, title: &str, mut object: Value) -> ObjectKey {
        let words: Vec<&str> = title.split(' ').collect();
        merge(
            &mut object,
            &json!({"apiVersion": words[0], "kind": words[1], "metadata": {"name": words[2]}}),
        );
        let kind = crate::Cluster::registry(&*self.cluster)
            .by_kind(words[0], words[1])
            .unwrap();
        kind.fill(&mut object);
        trierarch_api::decode::normalise(&kind, &mut object);
        let key = self.cluster.add(object).key();
        self.settle();
        key
    }

    pub(crate) fn edit(&self, key: &ObjectKey, patch: Value) {
        self.cluster.change(key, |object| merge(object, &patch));
        self.settle();
    }

    pub(crate) fn delete(&self, key: &ObjectKey) {
        self.cluster.apply(Action::delete(&self.object(key)).into()).unwrap();
        self.settle();
    }

    pub(crate) fn remove(&self, key: &ObjectKey) {
        self.cluster.remove(key);
        self.settle();
    }

    pub(crate) fn wait(&self, seconds: u64) {
        self.cluster.advance(Duration::from_secs(seconds));
        self.settle();
    }

    pub(crate) fn object(&self, key: &ObjectKey) -> Arc<Object> {
        self.cluster.get(&key.resource, &key.namespace, &key.name).unwrap()
    }

    pub(crate) fn status(&self, key: &ObjectKey) -> Value {
        self.object(key).value()["status"].clone()
    }

    pub(crate) fn names(&self, resource: &GroupResource) -> String {
        self.cluster
            .list(resource)
            .iter()
            .map(|object| object.name.as_str())
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Returns the Events recorded since the last call, one per line.
    pub(crate) fn take_events(&self) -> String {
        self.cluster
            .take_reports()
            .iter()
            .map(|report| format!("{}: {}\n", report.reason, report.message))
            .collect()
    }

    pub(crate) fn decide(&self, key: &ObjectKey) -> Plan {
        let view = self.cluster.view();
        self.controller.decide(
            key,
            &Context {
                view: &CachedSnapshot::new(&view).with_index(&Index::build(&view)),
                now: self.cluster.now(),
                failure: None,
            },
        )
    }

    pub(crate) fn settle(&self) {
        let is_quiet = |key: &ObjectKey| {
            let plan = self.decide(key);
            let is_quiet =
                plan.status.is_none() && plan.actions.iter().all(|action| matches!(action, Action::Record(_)));
            self.cluster.apply(plan).unwrap();
            is_quiet
        };
        assert!(
            (0..200).any(|_| self.controller.all(&self.cluster.view()).iter().all(is_quiet)),
            "the controller does not converge"
        );
    }

    /// Simulates one step of the scheduler and the agents: a starting pod becomes ready, or a terminating pod is
    /// removed. `choice` selects the pod. Returns whether there was such a pod.
    pub(crate) fn advance_one_pod(&self, choice: usize) -> bool {
        let mut pods = self.cluster.list(&PODS);
        pods.retain(|pod| pod.deletion_timestamp.is_some() || !is_ready(&pod.value()));
        let Some(pod) = pods.get(choice % pods.len().max(1)) else {
            return false;
        };
        let terms = &pod.value()["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
            ["nodeSelectorTerms"];
        let ready = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": seconds(self.cluster.now())}]});
        match pod.deletion_timestamp {
            Some(_) => self.remove(&pod.key()),
            None => self.edit(
                &pod.key(),
                json!({"spec": {"nodeName": terms[0]["matchFields"][0]["values"][0].as_str().unwrap_or("n1")}, "status": ready}),
            ),
        }
        true
    }

    pub(crate) fn run_pods(&self) {
        assert!(
            (0..200).any(|_| !self.advance_one_pod(0)),
            "the set of pods does not converge"
        );
    }

    /// Returns the concatenated `version` labels of the pods that are ready and not terminating.
    pub(crate) fn serving_versions(&self) -> String {
        let pods = self.cluster.list(&PODS);
        pods.iter()
            .filter(|pod| pod.deletion_timestamp.is_none() && is_ready(&pod.value()))
            .map(|pod| pod.labels.get("version").map_or("1", String::as_str))
            .collect()
    }
}

//! Capacity that is reserved on nodes for pods whose victims are terminating, or whose volumes are being provisioned.
//!
//! A nominated pod is always counted on its node, except while the pod itself or a pod of higher priority is being
//! scheduled.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::pod::PodInfo;
use crate::snapshot::Nodes;

#[derive(Default)]
pub(crate) struct Nominations {
    by_uid: HashMap<String, (String, Arc<PodInfo>)>,
    by_priority: BTreeSet<(i32, String)>,
}

impl Nominations {
    pub(crate) fn insert(&mut self, node: String, pod: Arc<PodInfo>, nodes: &mut Nodes) {
        self.remove(&pod.id.uid, nodes);
        nodes.place(&node, Arc::clone(&pod));
        self.by_priority.insert((pod.priority, pod.id.uid.clone()));
        self.by_uid.insert(pod.id.uid.clone(), (node, pod));
    }

    pub(crate) fn contains(&self, uid: &str) -> bool {
        self.by_uid.contains_key(uid)
    }

    pub(crate) fn count(&self) -> usize {
        self.by_uid.len()
    }

    /// Removes a pod's nomination. Returns whether it had one.
    pub(crate) fn remove(&mut self, uid: &str, nodes: &mut Nodes) -> bool {
        let Some((uid, (_, pod))) = self.by_uid.remove_entry(uid) else {
            return false;
        };
        self.by_priority.remove(&(pod.priority, uid));
        nodes.unplace(&pod.id);
        true
    }

    /// Returns the pod's nominated node, unless the pod's status already named that node when the nomination was made.
    pub(crate) fn newly_nominated_node(&self, uid: &str) -> Option<&str> {
        self.by_uid
            .get(uid)
            .filter(|(node, pod)| pod.nominated.as_ref() != Some(node))
            .map(|(node, _)| node.as_str())
    }

    /// Returns the UIDs of the pods that are nominated to a node.
    pub(crate) fn pods_on(&self, node: &str, nodes: &Nodes) -> Vec<String> {
        let row = nodes
            .index(node)
            .filter(|_| !self.by_uid.is_empty())
            .map(|index| &nodes.rows()[index]);
        row.iter()
            .flat_map(|row| &row.pods)
            .filter(|pod| pod.node.is_none())
            .map(|pod| pod.id.uid.clone())
            .collect()
    }

    /// Suspends the reservations that `pod` may use: its own and those of pods with lower priority. Returns their UIDs
    /// for [`Nominations::restore`].
    pub(crate) fn suspend_for(&self, pod: &PodInfo, nodes: &mut Nodes) -> Vec<String> {
        let lower = self
            .by_priority
            .range(..(pod.priority, String::new()))
            .map(|(_, uid)| uid);
        let suspended = lower
            .chain([&pod.id.uid])
            .filter_map(|uid| self.by_uid.get(uid))
            .filter(|(_, other)| nodes.unplace(&other.id));
        suspended.map(|(_, other)| other.id.uid.clone()).collect()
    }

    /// Restores the suspended reservations of the pods that are still nominated.
    pub(crate) fn restore(&self, suspended: &[String], nodes: &mut Nodes) {
        for (node, pod) in suspended.iter().filter_map(|uid| self.by_uid.get(uid)) {
            nodes.place(node, Arc::clone(pod));
        }
    }

    pub(crate) fn into_all(self) -> impl Iterator<Item = (String, Arc<PodInfo>)> {
        let Self {
            mut by_uid,
            by_priority,
        } = self;
        by_priority.into_iter().filter_map(move |(_, uid)| by_uid.remove(&uid))
    }
}

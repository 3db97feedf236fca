//! Reads the labels of placed pods and of namespaces from their objects instead of copying them. A copy takes at least
//! 700 bytes, and would be needed for every pod in the cluster.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use trierarch_api::{LabelSelector, Object};

use crate::pod::PodInfo;

#[derive(Clone, Debug, Default)]
pub(crate) struct PlacedLabels {
    /// The latest object of each placed pod. It provides the labels for a [`PodInfo`] that has no copy of them.
    pods: HashSet<ByUid>,
    namespaces: HashMap<String, Arc<Object>>,
}

impl PlacedLabels {
    pub(crate) fn for_pod<'a>(&'a self, pod: &'a PodInfo) -> &'a BTreeMap<String, String> {
        let object = if pod.labels.is_empty() {
            self.pods.get(pod.id.uid.as_str())
        } else {
            None
        };
        object.map_or(&pod.labels, |object| &object.0.labels)
    }

    pub(crate) fn differ_from(&self, pod: &Object) -> bool {
        self.pods
            .get(pod.uid.0.as_str())
            .is_none_or(|known| known.0.labels != pod.labels)
    }

    pub(crate) fn reserve(&mut self, pods: usize) {
        self.pods.reserve(pods);
    }

    pub(crate) fn set(&mut self, pod: &Arc<Object>) {
        self.pods.replace(ByUid(Arc::clone(pod)));
    }

    /// Adds, updates or removes a namespace. Returns whether its labels have changed.
    pub(crate) fn set_namespace(&mut self, name: &str, namespace: Option<Arc<Object>>) -> bool {
        let old = self.namespaces.remove(name);
        let has_changed = old.as_ref().map(|old| &old.labels) != namespace.as_ref().map(|new| &new.labels);
        self.namespaces
            .extend(namespace.map(|namespace| (name.to_owned(), namespace)));
        has_changed
    }

    /// Returns whether there is a selector and it matches the named namespace.
    pub(crate) fn selects_namespace(&self, selector: Option<&LabelSelector>, name: &str) -> bool {
        selector.is_some_and(|selector| {
            self.namespaces
                .get(name)
                .is_some_and(|namespace| selector.matches(&namespace.labels))
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.pods.len()
    }

    pub(crate) fn remove(&mut self, uid: &str) {
        self.pods.remove(uid);
    }
}

#[derive(Clone, Debug)]
struct ByUid(Arc<Object>);

impl Borrow<str> for ByUid {
    fn borrow(&self) -> &str {
        &self.0.uid.0
    }
}

impl Hash for ByUid {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.uid.0.as_str().hash(state);
    }
}

impl PartialEq for ByUid {
    fn eq(&self, other: &Self) -> bool {
        self.0.uid == other.0.uid
    }
}

impl Eq for ByUid {}

//! A snapshot that caches lists while a batch of changes is dispatched. For each changed pod, a dozen controllers list
//! the objects of their kind in its namespace, and pods tend to change in bursts.

use std::sync::Arc;

use parking_lot::Mutex;
use trierarch_api::{GroupResource, IndexTerm, Object, Registry, Snapshot};

use crate::index::Index;

/// The maximum number of cached lists. The cache is searched linearly.
const LISTS_MAX: usize = 16;

/// A snapshot that caches the lists of the most recently requested namespace.
pub(crate) struct CachedSnapshot<'a> {
    snapshot: &'a dyn Snapshot,
    cache: Mutex<ListCache>,
    index: Option<&'a Index>,
}

#[derive(Default)]
struct ListCache {
    namespace: String,
    lists: Vec<(GroupResource, Vec<Arc<Object>>)>,
}

impl<'a> CachedSnapshot<'a> {
    pub(crate) fn new(snapshot: &'a dyn Snapshot) -> Self {
        Self {
            snapshot,
            cache: Mutex::default(),
            index: None,
        }
    }

    pub(crate) fn with_index(self, index: &'a Index) -> Self {
        Self {
            index: Some(index),
            ..self
        }
    }
}

impl Snapshot for CachedSnapshot<'_> {
    fn revision(&self) -> u64 {
        self.snapshot.revision()
    }

    fn get(&self, resource: &GroupResource, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.snapshot.get(resource, namespace, name)
    }

    fn has_failed_read(&self) -> bool {
        self.snapshot.has_failed_read()
    }

    fn has_unreadable(&self, resource: &GroupResource, namespace: Option<&str>) -> bool {
        self.snapshot.has_unreadable(resource, namespace)
    }

    fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Object>> {
        let Some(name) = namespace else {
            return self.snapshot.list(resource, None);
        };
        let mut cache = self.cache.lock();
        if cache.namespace != name || cache.lists.len() > LISTS_MAX {
            name.clone_into(&mut cache.namespace);
            cache.lists.clear();
        }
        if let Some((_, list)) = cache.lists.iter().find(|(listed, _)| listed == resource) {
            return list.clone();
        }
        let list = self.snapshot.list(resource, namespace);
        cache.lists.push((resource.clone(), list.clone()));
        list
    }

    fn by_term(&self, resource: &GroupResource, namespace: Option<&str>, term: &IndexTerm) -> Vec<Arc<Object>> {
        self.snapshot.by_term(resource, namespace, term)
    }

    fn attached_index(&self) -> Option<&dyn std::any::Any> {
        Some(self.index?)
    }

    fn all_by_term(&self, registry: &Registry, term: &IndexTerm) -> Vec<Arc<Object>> {
        self.snapshot.all_by_term(registry, term)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake::FakeCluster;
    use crate::resources::{CONFIG_MAPS, SERVICE_ACCOUNTS};

    #[test]
    fn cached_lists_match_the_snapshot_in_any_request_order() {
        let cluster = FakeCluster::new();
        for (kind, namespace) in [("ConfigMap", "a"), ("ConfigMap", "b"), ("ServiceAccount", "a")] {
            cluster.add(json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "x", "namespace": namespace}}));
        }
        let snapshot = cluster.view();
        let cached = CachedSnapshot::new(&snapshot);
        for namespace in [Some("a"), Some("a"), None, Some("b"), Some("a")] {
            for resource in [CONFIG_MAPS, SERVICE_ACCOUNTS] {
                let keys = |view: &dyn Snapshot| {
                    Vec::from_iter(view.list(&resource, namespace).iter().map(|object| object.key()))
                };
                assert_eq!(keys(&cached), keys(&snapshot), "{resource} in {namespace:?}");
            }
        }
    }
}

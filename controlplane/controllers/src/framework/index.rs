//! The controllers' own indexes, so that the cost of a reconciliation does not grow with the namespace or the cluster.
//!
//! The dispatcher applies each change to the index before it wakes any controller. A snapshot may be newer than the
//! index. A lookup then lacks the objects whose changes are still to be dispatched, as an informer's cache would. Every
//! lookup returns candidates from the snapshot, which the caller must filter, and lists all objects if the snapshot has
//! no index attached.

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasher as _;
use std::sync::Arc;

use trierarch_api::node_ports::PortRequest;
use trierarch_api::snapshot::Change;
use trierarch_api::{GroupResource, IndexTerm, LabelSelector, Object, Snapshot};

use crate::resources::{DEPLOYMENTS, NODES, PODS, REPLICA_SETS, SERVICES};
use crate::runner::isolate;
use crate::{endpoint_slice, scale_to_zero, service_pods};

const RESOURCES: [GroupResource; 5] = [PODS, REPLICA_SETS, DEPLOYMENTS, SERVICES, NODES];
/// With more candidates than this, a scan is likely to be faster than a lookup of each.
const LOOKUPS_MAX: usize = 1000;

/// A property by which objects are found.
#[derive(Clone, Copy, Hash)]
pub(crate) enum Tag<'a> {
    /// Pods with this label. The fields are the namespace, the key and the value.
    Label(&'a str, &'a str, &'a str),
    /// Services whose selector includes this label. Each Service is indexed under one of its selector's labels.
    Selects(&'a str, &'a str, &'a str),
    /// Pods and ReplicaSets in this namespace that have no controller.
    Orphan(&'a str),
    FinishedPod,
    /// Deployments that scale to zero, in one namespace or in any.
    ScalesToZero(Option<&'a str>),
    /// Services that publish the nodes' addresses, or whose topology hints depend on the nodes.
    DependsOnNodes,
    Node,
}

#[derive(Default)]
pub(crate) struct Index {
    /// The revision of the snapshot from which the index was built.
    built_at: u64,
    /// The revision of the last change that was dispatched.
    applied: u64,
    /// `NAMESPACE/NAME` of the objects, by the hash of their resource and a tag.
    names: HashMap<u64, BTreeSet<Arc<str>>>,
}

impl Index {
    pub(crate) fn build(view: &dyn Snapshot) -> Self {
        let mut index = Self {
            built_at: view.revision(),
            ..Self::default()
        };
        for resource in &RESOURCES {
            for object in view.list(resource, None) {
                index.update(resource, None, Some(&object));
            }
        }
        index
    }

    pub(crate) fn apply(&mut self, change: &Change) {
        self.applied = change.revision;
        if change.revision > self.built_at && RESOURCES.contains(&change.resource) {
            self.update(&change.resource, change.old.as_deref(), change.new.as_deref());
        }
    }

    fn update(&mut self, resource: &GroupResource, old: Option<&Object>, new: Option<&Object>) {
        let [before, after] = [old, new].map(|version| {
            let mut tags = Vec::new();
            if let Some(object) = version {
                isolate("index", version, || tags = self.tags(resource, object));
            }
            tags
        });
        let Some(object) = new.or(old).filter(|_| before != after) else {
            return;
        };
        let name = Arc::<str>::from([&object.namespace, "/", &object.name].concat());
        for tag in before {
            if let Some(names) = self.names.get_mut(&tag)
                && names.remove(&name)
                && names.is_empty()
            {
                self.names.remove(&tag);
            }
        }
        for tag in after {
            self.names.entry(tag).or_default().insert(Arc::clone(&name));
        }
    }

    fn tags(&self, resource: &GroupResource, object: &Object) -> Vec<u64> {
        let (namespace, mut tags) = (object.namespace.as_str(), Vec::new());
        let selector = (*resource == SERVICES).then(|| service_pods::cached_selector(object));
        if let Some(selector) = &selector {
            // The longest value is the most likely to be specific to the Service.
            let label = selector
                .0
                .iter()
                .flat_map(exact_labels)
                .max_by_key(|(_, value)| value.len());
            tags.extend(label.map(|(key, value)| Tag::Selects(namespace, key, value)));
            let depends = PortRequest::of(object).is_active || endpoint_slice::has_automatic_hints(object);
            tags.extend(depends.then_some(Tag::DependsOnNodes));
        } else if *resource == DEPLOYMENTS {
            if scale_to_zero::participates(object) {
                tags.extend([None, Some(namespace)].map(Tag::ScalesToZero));
            }
        } else if *resource == NODES {
            tags.push(Tag::Node);
        } else if object.controller().is_none() {
            tags.push(Tag::Orphan(namespace));
        }
        if *resource == PODS {
            tags.extend(
                object
                    .labels
                    .iter()
                    .map(|(key, value)| Tag::Label(namespace, key, value)),
            );
            tags.extend(object.pod().is_finished().then_some(Tag::FinishedPod));
        }
        tags.into_iter().map(|tag| self.hash(resource, tag)).collect()
    }

    fn hash(&self, resource: &GroupResource, tag: Tag<'_>) -> u64 {
        self.names.hasher().hash_one((resource, tag))
    }
}

fn exact_labels(selector: &LabelSelector) -> impl Iterator<Item = (&str, &str)> {
    let keys = selector.requirements().iter().map(|one| one.key.as_str());
    keys.filter_map(|key| Some((key, selector.exact(key)?)))
}

fn names<'a>(view: &'a dyn Snapshot, resource: &GroupResource, tag: Tag<'_>) -> Option<&'a BTreeSet<Arc<str>>> {
    static NONE: BTreeSet<Arc<str>> = BTreeSet::new();
    let index: &Index = view
        .attached_index()
        .filter(|_| RESOURCES.contains(resource))?
        .downcast_ref()?;
    Some(index.names.get(&index.hash(resource, tag)).unwrap_or(&NONE))
}

fn lookup(view: &dyn Snapshot, resource: &GroupResource, tag: Tag<'_>) -> Option<Vec<Arc<Object>>> {
    let names = names(view, resource, tag).filter(|names| names.len() <= LOOKUPS_MAX)?;
    let keys = names.iter().filter_map(|name| name.split_once('/'));
    Some(
        keys.filter_map(|(namespace, name)| view.get(resource, namespace, name))
            .collect(),
    )
}

/// Returns the number of objects with a tag, or `None` without an index.
pub(crate) fn count(view: &dyn Snapshot, resource: &GroupResource, tag: Tag<'_>) -> Option<usize> {
    names(view, resource, tag).map(BTreeSet::len)
}

/// Returns the objects that may have a tag, in key order.
pub(crate) fn tagged(view: &dyn Snapshot, resource: &GroupResource, tag: Tag<'_>) -> Vec<Arc<Object>> {
    let namespace = match tag {
        Tag::Label(namespace, ..) | Tag::Selects(namespace, ..) | Tag::Orphan(namespace) => Some(namespace),
        Tag::ScalesToZero(namespace) => namespace,
        Tag::FinishedPod | Tag::DependsOnNodes | Tag::Node => None,
    };
    lookup(view, resource, tag).unwrap_or_else(|| view.list(resource, namespace))
}

/// Returns the pods that may match a selector, in key order.
pub(crate) fn pods_matching(view: &dyn Snapshot, namespace: &str, selector: &LabelSelector) -> Vec<Arc<Object>> {
    let tags = exact_labels(selector).map(|(key, value)| Tag::Label(namespace, key, value));
    match tags.min_by_key(|tag| count(view, &PODS, *tag)) {
        Some(rarest) => tagged(view, &PODS, rarest),
        None => view.list(&PODS, Some(namespace)),
    }
}

/// Returns the Services that may select a pod.
pub(crate) fn services_selecting(view: &dyn Snapshot, pod: &Object) -> Vec<Arc<Object>> {
    let tags = pod
        .labels
        .iter()
        .map(|(key, value)| Tag::Selects(&pod.namespace, key, value));
    let found: Option<Vec<_>> = tags.map(|tag| lookup(view, &SERVICES, tag)).collect();
    found.map_or_else(|| view.list(&SERVICES, Some(&pod.namespace)), |lists| lists.concat())
}

/// Returns the objects that `owner` may control or adopt, in key order. Those that it controls come from the store's
/// index, which never lags, so an owner cannot create a child twice.
pub(crate) fn claimable(view: &dyn Snapshot, resource: &GroupResource, owner: &Object) -> Vec<Arc<Object>> {
    let Some(mut found) = lookup(view, resource, Tag::Orphan(&owner.namespace)) else {
        return view.list(resource, Some(&owner.namespace));
    };
    let owned = view.by_term(resource, Some(&owner.namespace), &IndexTerm::Owner(owner.uid.clone()));
    let index = view.attached_index().and_then(|index| index.downcast_ref::<Index>());
    // An owner that was recreated has its predecessor's key, so it can be reconciled before the orphans are indexed.
    if owned.is_empty() && index.is_some_and(|index| owner.resource_version > index.built_at.max(index.applied)) {
        return view.list(resource, Some(&owner.namespace));
    }
    found.extend(owned);
    found.sort_by(|left, right| left.name.cmp(&right.name));
    found.dedup_by(|left, right| left.name == right.name);
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cached_snapshot::CachedSnapshot;
    use crate::fake::FakeCluster;

    #[test]
    fn an_owner_that_is_newer_than_the_index_finds_its_orphans() {
        let cluster = FakeCluster::new();
        let index = Index::build(&cluster.view());
        let [orphan, owner] = ["orphan", "owner"].map(|name| {
            cluster.add(json!({"apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": name, "namespace": "n"},
                "spec": {"containers": [{"name": "c", "image": "i"}]}}))
        });
        let view = cluster.view();
        let found = claimable(&CachedSnapshot::new(&view).with_index(&index), &PODS, &owner);
        assert!(found.iter().any(|pod| pod.uid == orphan.uid));
    }

    #[test]
    fn lookups_follow_changes_and_nothing_remains() {
        let cluster = FakeCluster::new();
        let [first, second] = ["a", "b"].map(|name| {
            cluster.add(json!({"apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": name, "namespace": "n", "labels": {"app": name, "tier": "web"}},
                "spec": {"containers": [{"name": "c", "image": "i"}]}}))
        });
        let mut index = Index::build(&cluster.view());
        let matching = |index: &Index, selector| {
            let view = cluster.view();
            pods_matching(
                &CachedSnapshot::new(&view).with_index(index),
                "n",
                &LabelSelector::parse(selector).unwrap(),
            )
            .len()
        };
        assert_eq!(
            ["app=a,tier=web", "tier=web", "app=c", "app!=c"].map(|one| matching(&index, one)),
            [1, 2, 0, 2]
        );

        let change = |revision, old: &Arc<Object>, new| Change {
            resource: PODS,
            revision,
            old: Some(Arc::clone(old)),
            new,
        };
        index.apply(&change(first.resource_version, &first, None));
        assert_eq!(matching(&index, "app=a"), 1, "the snapshot is newer than that change");
        let relabelled = cluster.change(&second.key(), |pod| pod["metadata"]["labels"]["app"] = json!("a"));
        index.apply(&change(
            relabelled.resource_version,
            &second,
            Some(Arc::clone(&relabelled)),
        ));
        assert_eq!(["app=a", "app=b"].map(|one| matching(&index, one)), [2, 0]);
        for pod in [first, relabelled] {
            index.apply(&change(u64::MAX, &pod, None));
        }
        assert!(index.names.is_empty());
    }
}

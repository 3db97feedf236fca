//! The controllers' own indexes, so that the cost of a reconciliation does not grow with the namespace or the cluster.
//!
//! The dispatcher applies each change to the index before it wakes any controller. A snapshot may be newer than the
//! index. A lookup then lacks the objects whose changes are still to be dispatched, as an informer's cache would. Every
//! lookup returns candidates from the snapshot, which the caller must filter, and lists all objects if the snapshot has
//! no index attached.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasher as _;
use std::sync::Arc;

use trierarch_api::node_ports::PortRequest;
use trierarch_api::scale_to_zero::AFTER;
use trierarch_api::snapshot::Change;
use trierarch_api::volumes::{ATTACHMENTS, CLAIMS, VOLUMES};
use trierarch_api::{GroupResource, IndexTerm, LabelSelector, Object, Snapshot};

use crate::children::OwnerSelector;
use crate::framework::panics::isolate;
use crate::node_totals::NodeTotals;
use crate::resources::{DEPLOYMENTS, ENDPOINT_SLICES, LEASES, NODES, PODS, REPLICA_SETS, SERVICES};
use crate::volumes::{Binding, PodClaims};
use crate::{attachments, endpoint_slice, scale_to_zero, service_pods};

static RESOURCES: [GroupResource; 9] = [
    PODS,
    REPLICA_SETS,
    DEPLOYMENTS,
    SERVICES,
    NODES,
    ENDPOINT_SLICES,
    CLAIMS,
    VOLUMES,
    ATTACHMENTS,
];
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
    /// Pods that use the claim with this namespace and name.
    UsesClaim(&'a str, &'a str),
    /// Deployments that scale to zero, in one namespace or in any, and the EndpointSlices that are marked for them.
    ScalesToZero(Option<&'a str>),
    /// Services that publish the nodes' addresses, or whose topology hints depend on the nodes.
    DependsOnNodes,
    Node,
    /// Nodes with this label. The fields are the key and the value.
    NodeLabel(&'a str, &'a str),
    /// Claims and volumes whose phase is not `Bound`.
    Unbound,
    /// Volumes of this StorageClass that have no `claimRef`.
    Free(&'a str),
    /// Volumes whose `claimRef` has this namespace and name.
    ClaimName(&'a str, &'a str),
    /// Volumes whose `claimRef` has this UID.
    ClaimUid(&'a str),
    /// Volumes with this [disk name](attachments::disk_name).
    Disk(&'a str),
    /// VolumeAttachments of the volume with this name.
    Attaches(&'a str),
    /// VolumeAttachments to the node with this name.
    AttachedTo(&'a str),
}

#[derive(Default)]
pub(crate) struct Index {
    /// The revision of the snapshot from which the index was built.
    built_at: u64,
    /// The revision of the last change that was dispatched.
    applied: u64,
    /// `NAMESPACE/NAME` of the objects, by the hash of their resource and a tag.
    names: HashMap<u64, BTreeSet<Arc<str>>>,
    node_totals: NodeTotals,
    /// Whether an object could not be read when the index was built. Lookups then scan, which reports the failed read.
    is_incomplete: bool,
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
        index.node_totals = NodeTotals::read(view);
        index.is_incomplete = view.has_failed_read();
        index
    }

    /// Turns the index of the snapshot `earlier` into that of `view`.
    pub(super) fn advance(mut self, earlier: &dyn Snapshot, view: &dyn Snapshot) -> Self {
        for resource in RESOURCES.iter().chain(&[LEASES]) {
            let Some(changes) = view.changes_since(earlier, resource) else {
                return Self::build(view);
            };
            changes.iter().for_each(|change| self.record(change));
        }
        self.built_at = view.revision();
        self
    }

    pub(crate) fn apply(&mut self, change: &Change) {
        self.applied = change.revision;
        if change.revision > self.built_at {
            self.record(change);
        }
    }

    fn record(&mut self, change: &Change) {
        self.node_totals.apply(change);
        if RESOURCES.contains(&change.resource) {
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

    /// Returns the hashes of an object's tags.
    fn tags(&self, resource: &GroupResource, object: &Object) -> Vec<u64> {
        let (namespace, mut tags) = (object.namespace.as_str(), Vec::new());
        let mut add = |tag: Tag<'_>| tags.push(self.hash(resource, tag));
        if *resource == PODS || *resource == REPLICA_SETS {
            if object.controller().is_none() {
                add(Tag::Orphan(namespace));
            }
            if object.pod().is_finished() {
                add(Tag::FinishedPod);
            }
            for claim in PodClaims::of(object).iter().flat_map(|claims| &claims.0) {
                add(Tag::UsesClaim(namespace, claim));
            }
            for (key, value) in object.labels.iter().filter(|_| *resource == PODS) {
                add(Tag::Label(namespace, key, value));
            }
        } else if *resource == SERVICES {
            let selector = service_pods::cached_selector(object);
            // The longest value is the most likely to be specific to the Service.
            let labels = selector.0.iter().flat_map(exact_labels);
            if let Some((key, value)) = labels.max_by_key(|(_, value)| value.len()) {
                add(Tag::Selects(namespace, key, value));
            }
            if PortRequest::of(object).is_active || endpoint_slice::has_automatic_hints(object) {
                add(Tag::DependsOnNodes);
            }
        } else if (*resource == DEPLOYMENTS && scale_to_zero::participates(object))
            || (*resource == ENDPOINT_SLICES && object.labels.contains_key(AFTER))
        {
            add(Tag::ScalesToZero(None));
            add(Tag::ScalesToZero(Some(namespace)));
        } else if *resource == NODES {
            add(Tag::Node);
            for (key, value) in &object.labels {
                add(Tag::NodeLabel(key, value));
            }
        } else if *resource == CLAIMS && !Binding::of(object).is_bound {
            add(Tag::Unbound);
        } else if *resource == VOLUMES {
            Binding::of(object).volume_tags().for_each(&mut add);
            if let Some(disk) = attachments::disk_name(object) {
                add(Tag::Disk(&disk));
            }
        } else if *resource == ATTACHMENTS {
            let target = attachments::Target::of(object);
            add(Tag::Attaches(&target.volume));
            add(Tag::AttachedTo(&target.node));
        }
        tags
    }

    /// Checks whether the index has seen the last change of an object, and so every earlier change of any object.
    fn has_seen(&self, object: &Object) -> bool {
        object.resource_version <= self.built_at.max(self.applied)
    }

    fn hash(&self, resource: &GroupResource, tag: Tag<'_>) -> u64 {
        self.names.hasher().hash_one((resource, tag))
    }
}

fn exact_labels(selector: &LabelSelector) -> impl Iterator<Item = (&str, &str)> {
    let keys = selector.requirements().iter().map(|one| one.key.as_str());
    keys.filter_map(|key| Some((key, selector.exact(key)?)))
}

fn attached(view: &dyn Snapshot) -> Option<&Index> {
    view.attached_index()?.downcast_ref()
}

fn names<'a>(view: &'a dyn Snapshot, resource: &GroupResource, tag: Tag<'_>) -> Option<&'a BTreeSet<Arc<str>>> {
    static NONE: BTreeSet<Arc<str>> = BTreeSet::new();
    let index = attached(view).filter(|_| RESOURCES.contains(resource))?;
    Some(index.names.get(&index.hash(resource, tag)).unwrap_or(&NONE))
}

fn lookup(view: &dyn Snapshot, resource: &GroupResource, tag: Tag<'_>) -> Option<Vec<Arc<Object>>> {
    attached(view).filter(|index| !index.is_incomplete)?;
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
        Tag::Label(namespace, ..)
        | Tag::Selects(namespace, ..)
        | Tag::Orphan(namespace)
        | Tag::UsesClaim(namespace, _) => Some(namespace),
        Tag::ScalesToZero(namespace) => namespace,
        _ => None,
    };
    lookup(view, resource, tag).unwrap_or_else(|| view.list(resource, namespace))
}

/// Returns the objects of a cluster-scoped resource that may have one of `tags`, and those named in `also`, in key
/// order.
pub(crate) fn tagged_any<'a>(
    view: &dyn Snapshot,
    resource: &GroupResource,
    tags: &[Tag<'_>],
    also: impl IntoIterator<Item = &'a str>,
) -> Vec<Arc<Object>> {
    let lists: Option<Vec<_>> = tags.iter().map(|tag| lookup(view, resource, *tag)).collect();
    let Some(mut found) = lists.map(|lists| lists.concat()) else {
        return view.list(resource, None);
    };
    found.extend(also.into_iter().filter_map(|name| view.get(resource, "", name)));
    found.sort_by(|left, right| left.name.cmp(&right.name));
    found.dedup_by(|left, right| left.name == right.name);
    found
}

/// Checks whether lookups find everything that was written before the last change of `object`.
pub(crate) fn has_seen(view: &dyn Snapshot, object: &Object) -> bool {
    attached(view).is_some_and(|index| index.has_seen(object))
}

/// Returns the totals over all nodes, or `None` if the caller must read the nodes itself.
pub(crate) fn node_totals(view: &dyn Snapshot) -> Option<&NodeTotals> {
    attached(view)
        .filter(|index| !index.is_incomplete)
        .map(|index| &index.node_totals)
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
    let Some(mut found) = adoptable(view, resource, owner) else {
        return view.list(resource, Some(&owner.namespace));
    };
    let owned = view.by_term(resource, Some(&owner.namespace), &IndexTerm::Owner(owner.uid.clone()));
    // An owner that was recreated has its predecessor's key, so it can be reconciled before the orphans are indexed.
    if owned.is_empty() && !has_seen(view, owner) {
        return view.list(resource, Some(&owner.namespace));
    }
    found.extend(owned);
    found.sort_by(|left, right| left.name.cmp(&right.name));
    found.dedup_by(|left, right| left.name == right.name);
    found
}

/// Returns the orphans in the owner's namespace, or the pods with one label of its selector if those are fewer. A
/// ReplicationController's selector has no `matchLabels`, so it always gets the orphans.
fn adoptable(view: &dyn Snapshot, resource: &GroupResource, owner: &Object) -> Option<Vec<Arc<Object>>> {
    let orphans = Tag::Orphan(&owner.namespace);
    if *resource != PODS || count(view, resource, orphans)? == 0 {
        return lookup(view, resource, orphans);
    }
    let selector = OwnerSelector::of(owner);
    let labels = exact_labels(&selector.0).map(|(key, value)| Tag::Label(&owner.namespace, key, value));
    let rarest = labels.chain([orphans]).min_by_key(|tag| count(view, resource, *tag))?;
    lookup(view, resource, rarest)
}

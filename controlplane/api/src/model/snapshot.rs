//! The view that controllers and the scheduler read: all objects at one revision, looked up by primary key or by
//! secondary index.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::kind::{GroupResource, Registry};
use crate::model::object::{Object, Uid};

/// A secondary index key, for finding objects without a scan. "Term" means a search term here, not a Raft term or an
/// affinity term.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum IndexTerm {
    /// Objects with this uid among their `ownerReferences`.
    Owner(Uid),
    /// Pods with this `spec.nodeName`.
    Node(String),
    /// EndpointSlices with this `kubernetes.io/service-name` label.
    Service(String),
}

impl IndexTerm {
    /// Returns the term's encoding in the store.
    pub fn to_bytes(&self) -> bytes::Bytes {
        bytes::Bytes::from(match self {
            Self::Owner(uid) => format!("o/{}", uid.0),
            Self::Node(name) => format!("n/{name}"),
            Self::Service(name) => format!("s/{name}"),
        })
    }

    /// Returns the encoded index terms of an object.
    pub fn of(object: &serde_json::Value) -> Vec<bytes::Bytes> {
        let mut terms = Vec::new();
        let metadata = &object["metadata"];
        for owner in metadata["ownerReferences"].as_array().into_iter().flatten() {
            if let Some(uid) = owner["uid"].as_str() {
                terms.push(Self::Owner(Uid(uid.to_owned())).to_bytes());
            }
        }
        if object["kind"] == "Pod"
            && let Some(node) = object["spec"]["nodeName"].as_str().filter(|name| !name.is_empty())
        {
            terms.push(Self::Node(node.to_owned()).to_bytes());
        }
        if let Some(service) = metadata["labels"]["kubernetes.io/service-name"].as_str() {
            terms.push(Self::Service(service.to_owned()).to_bytes());
        }
        terms.sort();
        terms.dedup();
        terms
    }
}

/// All objects at one revision.
pub trait Snapshot: Send + Sync {
    /// Returns the revision of the snapshot.
    fn revision(&self) -> u64;
    /// Returns one object. `namespace` is empty for cluster-scoped kinds.
    fn get(&self, resource: &GroupResource, namespace: &str, name: &str) -> Option<Arc<Object>>;
    /// Returns the objects of a resource in key order, from one namespace or from all.
    fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Object>>;
    /// Looks up the objects of a resource by the secondary index key `term`, such as an owner's UID. Returns them in
    /// key order, from one namespace or from all.
    fn by_term(&self, resource: &GroupResource, namespace: Option<&str>, term: &IndexTerm) -> Vec<Arc<Object>>;
    /// Returns further indexes that the reader itself maintains and has attached to the snapshot.
    fn attached_index(&self) -> Option<&dyn std::any::Any> {
        None
    }
    /// Returns whether a lookup in this snapshot has omitted an object that exists but cannot be read. A decision that
    /// is based on such a lookup would take the object for deleted, and must be discarded.
    fn has_failed_read(&self) -> bool {
        false
    }
    /// Returns whether [`Self::list`] omits an object that exists but cannot be read. Check this before a destructive
    /// step that relies on the absence of other objects. This method is internal to Trierarch.
    #[doc(hidden)]
    fn has_unreadable(&self, _resource: &GroupResource, _namespace: Option<&str>) -> bool {
        false
    }
    /// Returns the objects of all resources that are indexed under `term`.
    fn all_by_term(&self, registry: &Registry, term: &IndexTerm) -> Vec<Arc<Object>> {
        registry
            .all()
            .iter()
            .filter(|kind| kind.stored_as.is_none())
            .flat_map(|kind| self.by_term(&kind.storage(), None, term))
            .collect()
    }
    /// Returns one change for each object of a resource that differs from its version in `earlier`. An object that was
    /// deleted and created again counts as changed. The result is `None` if the snapshots cannot be compared, for
    /// example after a [failed read](Self::has_failed_read).
    fn changes_since(&self, earlier: &dyn Snapshot, resource: &GroupResource) -> Option<Vec<Change>> {
        let mut versions = BTreeMap::<_, [Option<Arc<Object>>; 2]>::new();
        for (side, objects) in [(0, earlier.list(resource, None)), (1, self.list(resource, None))] {
            for object in objects {
                let slots = versions.entry(object.key()).or_default();
                slots[side] = Some(object);
            }
        }
        let changes = versions
            .into_values()
            .filter(|[old, new]| old.as_ref().map(Arc::as_ptr) != new.as_ref().map(Arc::as_ptr))
            .map(|[old, new]| Change {
                resource: resource.clone(),
                revision: self.revision(),
                old,
                new,
            });
        (!earlier.has_failed_read() && !self.has_failed_read()).then(|| changes.collect())
    }
    /// Returns the snapshot itself if [`Self::changes_since`] needs its concrete type.
    fn as_any(&self) -> Option<&dyn std::any::Any> {
        None
    }
}

/// A notification to control plane components that an object changed. Treat it as a trigger to reconcile, and use `old`
/// and `new` only for filtering.
#[derive(Clone)]
pub struct Change {
    pub resource: GroupResource,
    /// The revision of the change.
    pub revision: u64,
    /// The previous version, or `None` if the object was created.
    pub old: Option<Arc<Object>>,
    /// The new version, or `None` if the object was deleted.
    pub new: Option<Arc<Object>>,
}

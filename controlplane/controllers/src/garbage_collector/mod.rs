//! Deletes objects whose owners are all gone, and completes the foreground and orphan deletion of owners (`Spec:`
//! "Garbage Collection").

mod plan;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

pub use plan::{Dependent, Owned, OwnerState, plan};
use trierarch_api::object::OwnerReference;
use trierarch_api::snapshot::Change;
use trierarch_api::{GroupResource, IndexTerm, Kind, Object, ObjectKey, Registry, Snapshot, Uid, Verb};

pub use crate::deprecated::garbage_collector::*;
use crate::extension_objects::{ExtensionObjects, Listing};
use crate::framework::decision::Decision;
use crate::framework::reconciler::Reconciler;
use crate::resources::EVENTS;
use crate::runner::Context;

const DELETED_OWNERS_MAX: usize = 5000;
pub(crate) const FOREGROUND: &str = "foregroundDeletion";
pub(crate) const ORPHAN: &str = "orphan";

/// The garbage collector. Its keys are objects of any kind.
pub(crate) struct Collector {
    registry: Arc<Registry>,
    extensions: Arc<ExtensionObjects>,
    /// The UIDs of the most recently deleted owners that still had dependents.
    deleted_owners: VecDeque<Uid>,
}

impl Collector {
    /// Creates a garbage collector for all resource types in the registry, and for those of extension API servers.
    pub(crate) fn new(registry: Arc<Registry>, extensions: Arc<ExtensionObjects>) -> Self {
        Self {
            registry,
            extensions,
            deleted_owners: VecDeque::new(),
        }
    }

    /// Returns the resource types whose objects can be collected.
    fn resources(&self) -> Vec<GroupResource> {
        let mut resources: Vec<GroupResource> = self
            .registry
            .all()
            .iter()
            .filter(|kind| kind.stored_as.is_none() && kind.allows(Verb::Delete) && !kind.is(&EVENTS))
            .map(|kind| kind.group_resource())
            .collect();
        resources.sort();
        resources.dedup();
        resources
    }

    /// Returns the resource type of an owner. The version in the reference is ignored.
    fn owner_kind(&self, owner: &OwnerReference) -> Option<Arc<Kind>> {
        let group = owner.api_version.rsplit_once('/').map_or("", |(group, _)| group);
        self.registry
            .of_group(group)
            .into_iter()
            .find(|candidate| candidate.stored_as.is_none() && candidate.kind == owner.kind)
    }

    fn owner_key(&self, owner: &OwnerReference, namespace: &str) -> Option<ObjectKey> {
        let kind = self
            .owner_kind(owner)
            .or_else(|| self.extensions.listing()?.owner_kind(owner).cloned())?;
        let namespace = if kind.namespaced_scope() { namespace } else { "" };
        Some(ObjectKey::new(kind.storage(), namespace, &owner.name))
    }

    fn dependents(&self, uid: &Uid, view: &dyn Snapshot) -> Vec<Arc<Object>> {
        view.all_by_term(&self.registry, &IndexTerm::Owner(uid.clone()))
            .into_iter()
            .filter(|object| !object.kind.is(&EVENTS))
            .chain(
                self.extensions
                    .listing()
                    .iter()
                    .flat_map(|listing| listing.dependents(uid))
                    .cloned(),
            )
            .collect()
    }

    fn owner_state(
        &self,
        object: &Object,
        owner: &OwnerReference,
        view: &dyn Snapshot,
        listing: Option<&Listing>,
    ) -> OwnerState {
        let listed_kind = || {
            listing
                .and_then(|all| all.owner_kind(owner).filter(|kind| all.is_current(kind)))
                .cloned()
        };
        let Some(kind) = self.owner_kind(owner).or_else(listed_kind) else {
            // The owner's kind is unknown, so assume that the owner exists, unless its deletion was observed before its
            // CRD was removed.
            return if self.deleted_owners.contains(&owner.uid) {
                OwnerState::Absent
            } else {
                OwnerState::Solid
            };
        };
        if kind.namespaced_scope() && object.namespace.is_empty() {
            return OwnerState::Solid;
        }
        let namespace = if kind.namespaced_scope() {
            object.namespace.as_str()
        } else {
            ""
        };
        match view
            .get(&kind.storage(), namespace, &owner.name)
            .or_else(|| listing?.get(&ObjectKey::new(kind.storage(), namespace, &owner.name)))
            .filter(|found| found.uid == owner.uid)
        {
            None => OwnerState::Absent,
            Some(found)
                if found.deletion_timestamp.is_some()
                    && has_finalizer(&found, FOREGROUND)
                    && owner.block_owner_deletion == Some(true) =>
            {
                OwnerState::Waiting
            }
            Some(_) => OwnerState::Solid,
        }
    }
}

pub(crate) fn has_finalizer(object: &Object, finalizer: &str) -> bool {
    object.finalizers.iter().any(|name| name == finalizer)
}

fn waits_for_dependents(object: &Object) -> bool {
    object.deletion_timestamp.is_some() && (has_finalizer(object, FOREGROUND) || has_finalizer(object, ORPHAN))
}

pub(crate) fn may_need_collection(object: &Object) -> bool {
    !object.owner_references.is_empty() || waits_for_dependents(object)
}

/// Returns whether the objects of extension servers can affect the plan for `object`.
fn depends_on(listing: &Listing, object: &Object) -> bool {
    waits_for_dependents(object)
        || listing.kinds.contains_key(&object.kind.storage())
        || object
            .owner_references
            .iter()
            .any(|owner| listing.owner_kind(owner).is_some())
}

impl Reconciler for Collector {
    fn name(&self) -> &'static str {
        "garbage-collector-controller"
    }

    fn scans_for_keys(&self) -> bool {
        true
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        let objects = self
            .resources()
            .into_iter()
            .flat_map(|resource| view.list(&resource, None));
        objects
            .filter(|object| may_need_collection(object))
            .map(|object| object.key())
            .collect()
    }

    fn wake(&mut self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        let (old, new) = (change.old.as_ref(), change.new.as_ref());
        if let Some(new) = new {
            let owners_changed = old.is_none_or(|old| old.owner_references != new.owner_references);
            if (owners_changed && !new.owner_references.is_empty()) || waits_for_dependents(new) {
                keys.push(new.key());
            }
            if waits_for_dependents(new) && old.is_none_or(|old| !waits_for_dependents(old)) {
                keys.extend(self.dependents(&new.uid, view).iter().map(|dependent| dependent.key()));
            }
        }
        // An owner may be waiting for this object to be deleted, to be replaced by another with the same name, or to
        // lose its owner reference.
        if let Some(old) = old {
            let was_deleted = new.is_none_or(|new| new.uid != old.uid);
            if was_deleted {
                let dependents = self.dependents(&old.uid, view);
                if !dependents.is_empty() {
                    let deleted_owners = &mut self.deleted_owners;
                    deleted_owners.push_front(old.uid.clone());
                    deleted_owners.truncate(DELETED_OWNERS_MAX);
                }
                keys.extend(dependents.iter().map(|dependent| dependent.key()));
            }
            if was_deleted || new.is_some_and(|new| new.owner_references != old.owner_references) {
                keys.extend(
                    old.owner_references
                        .iter()
                        .filter_map(|owner| self.owner_key(owner, &old.namespace)),
                );
            }
        }
    }

    fn alarms(&self) -> Option<tokio::sync::mpsc::UnboundedReceiver<ObjectKey>> {
        Some(self.extensions.alarms())
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let listing = self.extensions.listing().filter(|listing| listing.may_have_objects());
        // The objects of a failing server are outdated. Each round queues them again.
        let listed = || {
            let listing = listing.as_ref()?;
            listing.get(key).filter(|object| listing.is_current(&object.kind))
        };
        let Some(object) = context.get(key).or_else(listed) else {
            return Decision::default();
        };
        let owners: Vec<_> = object
            .owner_references
            .iter()
            .map(|owner| {
                (
                    owner.clone(),
                    self.owner_state(&object, owner, context.view, listing.as_deref()),
                )
            })
            .collect();
        // Each deleted pod queues its owner, which may have thousands of others.
        let needs_dependents =
            waits_for_dependents(&object) || owners.iter().any(|(_, state)| *state == OwnerState::Waiting);
        let dependents = needs_dependents
            .then(|| self.dependents(&object.uid, context.view))
            .into_iter()
            .flatten()
            .map(|dependent| {
                let blocks = dependent
                    .owner_references
                    .iter()
                    .any(|owner| owner.uid == object.uid && owner.block_owner_deletion == Some(true));
                Dependent {
                    object: dependent,
                    blocks,
                }
            })
            .collect();
        let owned = Owned {
            object,
            owners,
            dependents,
        };
        let plan = plan(&owned);
        if let Some(listing) = listing.filter(|listing| depends_on(listing, &owned.object)) {
            self.extensions.wake_after(&listing, key.clone());
            if !plan.is_empty() && !listing.is_newer_than(&owned.object, context.view) {
                self.extensions.request_round();
                return Decision::default();
            }
        }
        plan.into()
    }
}

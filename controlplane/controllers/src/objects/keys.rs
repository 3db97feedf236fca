//! Helpers that map a change to the keys to reconcile, shared by many controllers.

use std::sync::Arc;

use trierarch_api::snapshot::Change;
use trierarch_api::{GroupResource, Object, ObjectKey, Snapshot};

use crate::children::OwnerSelector;

pub(crate) fn all(view: &dyn Snapshot, resource: &GroupResource, namespace: Option<&str>) -> Vec<ObjectKey> {
    view.list(resource, namespace)
        .iter()
        .map(|object| object.key())
        .collect()
}

/// Returns the old and new versions of the changed object, if it is of type `resource`.
pub(crate) fn versions<'a>(
    change: &'a Change,
    resource: &GroupResource,
) -> impl Iterator<Item = &'a Arc<Object>> + use<'a> {
    let is_same_resource = change.resource == *resource;
    change.old.iter().chain(&change.new).filter(move |_| is_same_resource)
}

/// Returns the key of the changed object, if it is of type `resource`.
pub(crate) fn changed(change: &Change, resource: &GroupResource) -> Option<ObjectKey> {
    versions(change, resource).next().map(|object| object.key())
}

/// Returns the keys of the owners of type `resource` and `kind` that a change affects: an owner that changed itself,
/// that controls the changed child, or that may now adopt it.
pub(crate) fn owners(
    change: &Change,
    view: &dyn Snapshot,
    (resource, kind): (&GroupResource, &str),
    children: &[GroupResource],
) -> Vec<ObjectKey> {
    let mut keys = Vec::from_iter(changed(change, resource));
    let may_be_adopted = change.new.as_ref().is_some_and(|new| {
        change
            .old
            .as_ref()
            .is_none_or(|old| old.labels != new.labels || old.controller().is_some())
    });
    for child in children.iter().flat_map(|children| versions(change, children)) {
        match child.controller() {
            Some(owner) if owner.kind == kind => {
                keys.push(ObjectKey::new(resource.clone(), &child.namespace, &owner.name))
            }
            None if may_be_adopted => {
                let mut owners = view.list(resource, Some(&child.namespace));
                owners.retain(|owner| OwnerSelector::of(owner).0.matches(&child.labels));
                keys.extend(owners.iter().map(|owner| owner.key()));
            }
            _ => {}
        }
    }
    keys
}

//! Finds volumes and claims by their binding, through the controllers' index.

use std::sync::Arc;

use trierarch_api::json::{at, has, str_field};
use trierarch_api::volumes::{VOLUMES, class_name};
use trierarch_api::{GroupResource, Object, ObjectKey, Snapshot};

use super::built_in;
use crate::index::{self, Tag};

/// The indexed fields of a volume or a claim, kept with the object.
pub(crate) struct Binding {
    pub(crate) is_bound: bool,
    class: String,
    /// The namespace, name and UID in a volume's `claimRef`.
    claim: Option<[String; 3]>,
}

impl Binding {
    pub(crate) fn of(object: &Object) -> Arc<Self> {
        object.derived(|| {
            let value = object.value_without_caching();
            let spec = &value["spec"];
            let field = |name| str_field(&spec["claimRef"], name).to_owned();
            Self {
                is_bound: at(&value, "/status/phase") == "Bound",
                class: class_name(&value).to_owned(),
                claim: has(spec, "claimRef").then(|| ["namespace", "name", "uid"].map(field)),
            }
        })
    }

    pub(crate) fn volume_tags(&self) -> impl Iterator<Item = Tag<'_>> {
        let tags = match &self.claim {
            Some([namespace, name, uid]) => [
                Some(Tag::ClaimName(namespace, name)),
                (!uid.is_empty()).then_some(Tag::ClaimUid(uid)),
            ],
            None => [Some(Tag::Free(&self.class)), None],
        };
        tags.into_iter()
            .flatten()
            .chain((!self.is_bound).then_some(Tag::Unbound))
    }
}

/// Returns the volumes that may be reserved for a claim, in key order. `with_free` adds the free volumes of its class.
pub(super) fn candidates(claim: &Object, with_free: bool, view: &dyn Snapshot) -> Vec<Arc<Object>> {
    // A volume that was created for the claim just before it must be found.
    if !index::has_seen(view, claim) {
        return view.list(&VOLUMES, None);
    }
    let binding = Binding::of(claim);
    // The index moves a volume from `Free` to `ClaimName` in one step, so a binding that has begun is always found.
    let mut tags = vec![
        Tag::ClaimName(&claim.namespace, &claim.name),
        Tag::ClaimUid(&claim.uid.0),
    ];
    tags.extend(with_free.then_some(Tag::Free(&binding.class)));
    // The previous plan may have provisioned this volume, which the index may not have yet.
    index::tagged_any(view, &VOLUMES, &tags, [built_in::volume_name(claim).as_str()])
}

/// Returns the keys of the volumes whose `claimRef` has this UID.
pub(super) fn volumes_of_claim(uid: &str, view: &dyn Snapshot) -> Vec<ObjectKey> {
    let mut volumes = index::tagged(view, &VOLUMES, Tag::ClaimUid(uid));
    volumes.retain(|volume| Binding::of(volume).claim.as_ref().is_some_and(|[.., own]| own == uid));
    volumes.iter().map(|volume| volume.key()).collect()
}

/// Returns the keys of the claims or the volumes that are not bound.
pub(super) fn unbound(resource: &GroupResource, view: &dyn Snapshot) -> Vec<ObjectKey> {
    let mut objects = index::tagged(view, resource, Tag::Unbound);
    objects.retain(|object| !Binding::of(object).is_bound);
    objects.iter().map(|object| object.key()).collect()
}

//! Finds the pods that use a claim.

use std::sync::Arc;

use trierarch_api::volumes::claim_names;
use trierarch_api::{Object, Snapshot};

use crate::index::{self, Tag};
use crate::resources::PODS;

/// The names of a pod's claims, kept with the pod.
pub(crate) struct PodClaims(pub(crate) Vec<String>);

impl PodClaims {
    /// Returns `None` for a pod without claims, which therefore keeps nothing.
    pub(crate) fn of(pod: &Object) -> Option<Arc<Self>> {
        let read = || Self(claim_names(&pod.spec_and_status()).collect());
        pod.pod().has_claims.then(|| pod.derived(read))
    }
}

/// Returns the pods that name a claim, through the index. It may lack a new pod, which then queues the claim again.
pub(super) fn indexed(claim: &Object, view: &dyn Snapshot) -> Vec<Arc<Object>> {
    let tag = Tag::UsesClaim(&claim.namespace, &claim.name);
    naming(claim, index::tagged(view, &PODS, tag))
}

/// Returns all pods that name a claim, for decisions that cannot be corrected later. It visits the whole namespace.
pub(super) fn scanned(claim: &Object, view: &dyn Snapshot) -> Vec<Arc<Object>> {
    naming(claim, view.list(&PODS, Some(&claim.namespace)))
}

/// Returns the scheduled pods among the [`indexed`] ones.
pub(crate) fn pods_using_claim(claim: &Object, view: &dyn Snapshot) -> Vec<Arc<Object>> {
    let mut pods = indexed(claim, view);
    pods.retain(|pod| !pod.pod().node.is_empty());
    pods
}

fn naming(claim: &Object, mut pods: Vec<Arc<Object>>) -> Vec<Arc<Object>> {
    pods.retain(|pod| PodClaims::of(pod).is_some_and(|claims| claims.0.contains(&claim.name)));
    pods
}

//! Reads the objects that are needed to reconcile one ReplicaSet or ReplicationController.

use std::collections::HashMap;
use std::sync::Arc;

use trierarch_api::selector::LabelSelector;
use trierarch_api::{IndexTerm, Object, ObjectKey, Snapshot};

use super::Flavour;
use crate::pod_facts;
use crate::resources::{PODS, REPLICA_SETS};

/// A ReplicaSet or ReplicationController and its pods.
pub struct Replicated {
    /// The kind of `owner`.
    pub flavour: Flavour,
    /// The ReplicaSet or ReplicationController.
    pub owner: Arc<Object>,
    pub selector: LabelSelector,
    /// The pods that `owner` controls, and those that it selects and that have no controller, in key order.
    pub pods: Vec<Arc<Object>>,
    /// The number of active pods per node that belong to `owner` or to another ReplicaSet of the same Deployment.
    pub related_on_node: HashMap<String, usize>,
    /// The snapshot revision, which is hashed into the names of new pods.
    pub revision: u64,
}

/// Reads an owner and its pods. Returns `None` if the owner does not exist.
pub fn snapshot(flavour: Flavour, key: &ObjectKey, view: &dyn Snapshot) -> Option<Replicated> {
    let owner = view.get(&flavour.resource(), &key.namespace, &key.name)?;
    let selector = flavour.selector(&owner);
    let pods: Vec<Arc<Object>> = crate::index::claimable(view, &PODS, &owner)
        .into_iter()
        .filter(|pod| match pod.controller() {
            Some(controller) => controller.uid == owner.uid,
            None => selector.matches(&pod.labels),
        })
        .collect();
    let related_on_node = related_on_node(flavour, &owner, view);
    Some(Replicated {
        flavour,
        owner,
        selector,
        pods,
        related_on_node,
        revision: view.revision(),
    })
}

fn related_on_node(flavour: Flavour, owner: &Object, view: &dyn Snapshot) -> HashMap<String, usize> {
    let mut siblings = vec![owner.uid.clone()];
    if let (Flavour::ReplicaSet, Some(controller)) = (flavour, owner.controller()) {
        let sibling_sets = view.by_term(
            &REPLICA_SETS,
            Some(&owner.namespace),
            &IndexTerm::Owner(controller.uid.clone()),
        );
        siblings = sibling_sets.iter().map(|sibling| sibling.uid.clone()).collect();
    }
    let mut on_node = HashMap::new();
    for uid in siblings {
        for pod in view.by_term(&PODS, Some(&owner.namespace), &IndexTerm::Owner(uid)) {
            if pod_facts::is_active(&pod) {
                *on_node.entry(pod.pod().node.clone()).or_default() += 1;
            }
        }
    }
    on_node
}

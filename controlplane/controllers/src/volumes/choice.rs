//! Chooses a volume for a claim without taking the only one that another claim of the same pod could use.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use serde_json::Value;
use trierarch_api::json::has;
use trierarch_api::volumes::{CLAIMS, mismatch, size};
use trierarch_api::{Object, Snapshot, matching};

use super::users::{self, PodClaims};
use crate::index::{self, Tag};

/// With more unbound claims than this, they spread over equally suitable volumes. If all chose the first by name, only
/// one of their concurrent writes would succeed.
const IN_ORDER_MAX: usize = 8;

/// Returns the volume for `claim`. `reachable` holds the volumes that the claim's node can use, in the order of
/// preference.
pub(super) fn choose<'a>(claim: &Object, reachable: &'a [Arc<Object>], view: &dyn Snapshot) -> Option<&'a Arc<Object>> {
    let matching_volumes = |claim: &Value| -> Vec<usize> {
        (0..reachable.len())
            .filter(|index| mismatch(&reachable[*index].value(), claim).is_none())
            .collect()
    };
    let claim_candidates = matching_volumes(&claim.value());
    let preferred = *claim_candidates.first()?;
    if claim_candidates.len() == 1 || has(&reachable[preferred].value()["spec"], "claimRef") {
        return reachable.get(preferred);
    }
    let mut candidates: Vec<_> = siblings(claim, view)
        .iter()
        .map(|sibling| matching_volumes(sibling))
        .collect();
    if candidates.is_empty() && index::count(view, &CLAIMS, Tag::Unbound).is_some_and(|count| count > IN_ORDER_MAX) {
        let capacity = |index: usize| size(&reachable[index].value()["spec"]["capacity"]);
        let smallest = claim_candidates.partition_point(|index| capacity(*index) <= capacity(preferred));
        let hash = |volume: &Object| BuildHasherDefault::<DefaultHasher>::new().hash_one((&claim.uid.0, &volume.name));
        let equals = claim_candidates[..smallest].iter().map(|index| &reachable[*index]);
        return equals.min_by_key(|volume| hash(volume));
    }
    candidates.push(claim_candidates);
    reachable.get(matching::assign(&candidates).pop().flatten().unwrap_or(preferred))
}

/// Returns the other unbound claims of the unscheduled pods that use `claim`.
fn siblings(claim: &Object, view: &dyn Snapshot) -> Vec<Arc<Value>> {
    // The pod for which the scheduler has just selected the claim's node must be found.
    let pods = if index::has_seen(view, claim) {
        users::indexed(claim, view)
    } else {
        users::scanned(claim, view)
    };
    let waiting = pods.iter().filter(|pod| pod.pod().node.is_empty());
    let names: BTreeSet<String> = waiting
        .filter_map(|pod| PodClaims::of(pod))
        .flat_map(|claims| claims.0.clone())
        .collect();
    let others = names
        .iter()
        .filter(|name| **name != claim.name)
        .filter_map(|name| view.get(&CLAIMS, &claim.namespace, name));
    others
        .map(|other| other.value())
        .filter(|other| !has(&other["spec"], "volumeName"))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use trierarch_api::json::at;
    use trierarch_api::volumes::{NO_PROVISIONER, SELECTED_NODE};

    use crate::volumes::Volumes;
    use crate::world::{World, template};

    #[test]
    fn a_claim_does_not_take_the_volume_that_its_sibling_needs() {
        let world = World::new(Volumes);
        world.put("v1 Node n1", json!({}));
        world.put(
            "storage.k8s.io/v1 StorageClass c",
            json!({"provisioner": NO_PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer"}),
        );
        for (name, size) in [("fast", "1Gi"), ("slow", "9Gi")] {
            let spec = json!({
                "storageClassName": "c", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": size},
                "hostPath": {"path": "/a"},
            });
            world.put(
                &format!("v1 PersistentVolume {name}"),
                json!({"metadata": {"labels": {"disk": name}}, "spec": spec}),
            );
        }
        let claims = [
            ("any", json!(null)),
            ("picky", json!({"matchLabels": {"disk": "fast"}})),
        ]
        .map(|(name, selector)| {
            world.put(
                &format!("v1 PersistentVolumeClaim {name}"),
                json!({"spec": {
                    "storageClassName": "c", "accessModes": ["ReadWriteOnce"], "selector": selector,
                    "resources": {"requests": {"storage": "1Gi"}},
                }}),
            )
        });
        let mut pod = template("Always");
        pod["spec"]["volumes"] = ["any", "picky"]
            .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
            .to_vec()
            .into();
        world.put("v1 Pod p", pod);
        claims
            .iter()
            .for_each(|claim| world.edit(claim, json!({"metadata": {"annotations": {SELECTED_NODE: "n1"}}})));
        assert_eq!(
            claims.map(|claim| at(&world.object(&claim).value(), "/spec/volumeName").to_owned()),
            ["slow", "fast"]
        );
    }
}

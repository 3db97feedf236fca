//! The constraints that a pod's claims put on its node (VolumeBinding, VolumeRestrictions).
//!
//! For a claim with `WaitForFirstConsumer`, the scheduler only selects the node. A controller then binds or provisions
//! a volume there, and the pod is retried.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::failures::VOLUME_HELD;
use trierarch_api::json::{at, flag, has, items, str_field, texts};
use trierarch_api::volumes::{
    ATTACHMENTS, BUILT_IN, CAPACITIES, CLAIMS, CLASSES, CSI_NODES, DRIVERS, NO_PROVISIONER, SELECTED_NODE, VOLUMES,
    class_name, mismatch, size,
};
use trierarch_api::{GroupResource, Object, ObjectKey, Quantity, matching, transfer};

use crate::filters::{Refusal, matches_term};
use crate::pod::{NodeTerm, PodInfo, node_term};
use crate::snapshot::{NodeRow, Nodes};
use crate::volume_limits::{CsiVolume, VolumeLimits};

/// A cache of the storage objects in [`Volumes::RESOURCES`].
#[derive(Default)]
pub(crate) struct Volumes {
    objects: BTreeMap<ObjectKey, Arc<Object>>,
    limits: VolumeLimits,
}

#[derive(Default)]
pub(crate) struct ClaimConstraints {
    /// The node must match one term of each entry.
    pub(crate) terms: Vec<(Refusal, Vec<NodeTerm>)>,
    /// Claims that are not bound yet.
    pub(crate) unbound: Vec<Arc<Object>>,
}

impl ClaimConstraints {
    fn exclude(&mut self, refusal: Refusal, nodes: &[&str]) {
        if !nodes.is_empty() {
            let others = json!({"matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": nodes}]});
            self.terms.push((refusal, vec![node_term(&others)]));
        }
    }
}

/// Returns the terms of a volume's node affinity, or `None` if every node can access the volume.
fn node_affinity_terms(volume: &Value) -> Option<Vec<NodeTerm>> {
    Some(
        items(volume["spec"]["nodeAffinity"].get("required")?, "nodeSelectorTerms")
            .map(node_term)
            .collect(),
    )
}

/// Returns the claim of a volume if a transfer has ended its hold or changed its node.
pub(crate) fn transferred_claim(old: &Object, new: &Object) -> Option<ObjectKey> {
    let (old, new) = (old.value(), new.value());
    let has_ended = transfer::holds_pods(&old) && !transfer::holds_pods(&new);
    let claim = &new["spec"]["claimRef"];
    (has_ended || old["spec"]["nodeAffinity"] != new["spec"]["nodeAffinity"])
        .then(|| ObjectKey::new(CLAIMS, str_field(claim, "namespace"), str_field(claim, "name")))
}

/// Returns whether a node meets one of the terms; `None` admits every node.
fn admits(terms: Option<&[NodeTerm]>, row: &NodeRow) -> bool {
    terms.is_none_or(|terms| terms.iter().any(|term| matches_term(term, row)))
}

fn selected_node(claim: &Value) -> Option<&str> {
    claim["metadata"]["annotations"][SELECTED_NODE].as_str()
}

fn is_bound(claim: &Value) -> bool {
    has(&claim["spec"], "volumeName")
}

impl Volumes {
    pub(crate) const RESOURCES: [GroupResource; 7] =
        [CLAIMS, VOLUMES, CLASSES, DRIVERS, CAPACITIES, CSI_NODES, ATTACHMENTS];

    pub(crate) fn set(&mut self, key: ObjectKey, object: Option<Arc<Object>>) {
        self.limits
            .update(self.objects.get(&key).map(Arc::as_ref), object.as_deref());
        match object {
            Some(object) => self.objects.insert(key, object),
            None => self.objects.remove(&key),
        };
    }

    pub(crate) fn count(&self) -> usize {
        self.objects.len()
    }

    /// Returns a cluster-scoped object, or null if it does not exist.
    fn get(&self, resource: GroupResource, name: &str) -> Arc<Value> {
        self.objects
            .get(&ObjectKey::new(resource, "", name))
            .map(|object| object.value())
            .unwrap_or_default()
    }

    fn all(&self, resource: GroupResource) -> impl Iterator<Item = Arc<Value>> {
        self.objects
            .range(ObjectKey::new(resource.clone(), "", "")..)
            .take_while(move |(key, _)| key.resource == resource)
            .map(|(_, object)| object.value())
    }

    /// Returns the node constraints and the unbound claims of a pod.
    ///
    /// # Errors
    /// Returns a message worded as in Kubernetes if the state of a claim rules out every node.
    pub(crate) fn claim_constraints(&self, pod: &PodInfo, nodes: &Nodes) -> Result<ClaimConstraints, String> {
        let mut constraints = ClaimConstraints::default();
        for name in &pod.claims {
            let claim = self
                .objects
                .get(&ObjectKey::new(CLAIMS, &pod.id.namespace, name))
                .ok_or_else(|| format!("persistentvolumeclaim {name:?} not found"))?;
            let value = claim.value();
            let class = self.get(CLASSES, class_name(&value));
            let is_used = || nodes.is_claim_used(&pod.id.namespace, name);
            if claim.deletion_timestamp.is_some() {
                return Err(format!("persistentvolumeclaim {name:?} is being deleted"));
            } else if texts(&value["spec"], "accessModes").any(|mode| mode == "ReadWriteOncePod") && is_used() {
                return Err(format!(
                    "persistentvolumeclaim {name:?} with ReadWriteOncePod access mode is in use by another pod"
                ));
            } else if value["status"]["phase"] == "Lost" {
                return Err(format!(
                    "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {}",
                    value["spec"]["volumeName"]
                ));
            } else if has(&value["metadata"]["annotations"], "pv.kubernetes.io/bind-completed") {
                let volume = self.get(VOLUMES, at(&value, "/spec/volumeName"));
                if transfer::holds_pods(&volume) {
                    return Err(format!("persistentvolumeclaim {name:?} {VOLUME_HELD}"));
                }
                constraints
                    .terms
                    .extend(node_affinity_terms(&volume).map(|terms| (Refusal::VolumeAffinity, terms)));
            } else if has(&value["spec"], "volumeName")
                || (class["volumeBindingMode"] != "WaitForFirstConsumer" && class["provisioner"] != BUILT_IN)
            {
                return Err("pod has unbound immediate PersistentVolumeClaims".to_owned());
            } else {
                constraints.terms.extend(
                    self.eligible_nodes(&value, &class)
                        .map(|terms| (Refusal::NoVolume, terms)),
                );
                constraints.unbound.push(Arc::clone(claim));
            }
        }
        let excluded_nodes = self.nodes_short_of_volumes(&constraints.unbound, nodes);
        constraints.exclude(Refusal::NoVolume, &excluded_nodes);
        self.apply_driver_limits(pod, nodes, &mut constraints);
        Ok(constraints)
    }

    /// Excludes the nodes that lack a driver of the pod's volumes, or on which a driver can attach no more of them.
    fn apply_driver_limits(&self, pod: &PodInfo, nodes: &Nodes, constraints: &mut ClaimConstraints) {
        let wanted = self.csi_volumes(pod);
        for driver in BTreeSet::from_iter(wanted.iter().map(|volume| volume.driver.as_str())) {
            if flag(&self.get(DRIVERS, driver)["spec"], "preventPodSchedulingIfMissing") {
                constraints.exclude(Refusal::NoDriver, &self.limits.nodes_without(driver, nodes));
            }
            let full = self
                .limits
                .full_nodes(driver, &wanted, nodes, &|other| self.csi_volumes(other));
            constraints.exclude(Refusal::VolumeLimit, &full);
        }
    }

    /// Returns the CSI volumes that the pod's claims have, or will get from their provisioners.
    fn csi_volumes(&self, pod: &PodInfo) -> Vec<CsiVolume> {
        let of_claim = |name: &String| {
            let claim = self
                .objects
                .get(&ObjectKey::new(CLAIMS, &pod.id.namespace, name))?
                .value();
            Some(match at(&claim, "/spec/volumeName") {
                "" => CsiVolume {
                    driver: self.get(CLASSES, class_name(&claim))["provisioner"]
                        .as_str()?
                        .to_owned(),
                    name: format!("{}/{name}", pod.id.namespace),
                },
                volume => CsiVolume {
                    driver: self.get(VOLUMES, volume)["spec"]["csi"]["driver"].as_str()?.to_owned(),
                    name: volume.to_owned(),
                },
            })
        };
        pod.claims.iter().filter_map(of_claim).collect()
    }

    /// Returns the nodes that have a volume for one of the `unbound` claims, but not a separate one for each of them
    /// and for the claims that already wait for that node.
    fn nodes_short_of_volumes<'a>(&self, unbound: &[Arc<Object>], nodes: &'a Nodes) -> Vec<&'a str> {
        let unassigned_claims: BTreeMap<ObjectKey, Arc<Value>> = unbound
            .iter()
            .map(|claim| (claim.key(), claim.value()))
            .filter(|(_, claim)| selected_node(claim).is_none())
            .collect();
        if unassigned_claims.is_empty()
            || !self.all(VOLUMES).any(|volume| {
                unassigned_claims
                    .values()
                    .any(|claim| mismatch(&volume, claim).is_none())
            })
        {
            return Vec::new();
        }
        let volumes: Vec<_> = self
            .all(VOLUMES)
            .map(|volume| (node_affinity_terms(&volume), volume))
            .collect();
        let selected: Vec<_> = self
            .all(CLAIMS)
            .filter(|claim| selected_node(claim).is_some() && !is_bound(claim))
            .collect();
        // A claim needs no existing volume on nodes where its class can provision one.
        let provisioned_on: Vec<_> = unassigned_claims
            .values()
            .map(|claim| self.provisioned_on(claim, &self.get(CLASSES, class_name(claim))))
            .collect();
        let is_short = |row: &&NodeRow| {
            let reachable: Vec<_> = volumes
                .iter()
                .filter(|(terms, _)| admits(terms.as_deref(), row))
                .map(|(_, volume)| volume)
                .collect();
            if reachable.is_empty() {
                return false;
            }
            let matching_volumes = |claim: &Arc<Value>| -> Vec<usize> {
                let all = (0..reachable.len()).filter(|index| mismatch(reachable[*index], claim).is_none());
                let (reserved, free): (Vec<_>, Vec<_>) =
                    all.partition(|index| has(&reachable[*index]["spec"], "claimRef"));
                if reserved.is_empty() { free } else { reserved }
            };
            let nominated = self
                .claims_of_nominated_pods(row)
                .filter(|(key, _)| !unassigned_claims.contains_key(key))
                .map(|(_, claim)| claim);
            let waiting = selected
                .iter()
                .filter(|claim| selected_node(claim) == Some(&row.name))
                .cloned()
                .chain(nominated);
            let mut candidates: Vec<_> = waiting.map(|claim| matching_volumes(&claim)).collect();
            let first_unassigned = candidates.len();
            let needing_existing_volume = unassigned_claims
                .values()
                .zip(&provisioned_on)
                .filter(|(_, terms)| !admits(terms.as_deref(), row));
            candidates.extend(needing_existing_volume.map(|(claim, _)| matching_volumes(claim)));
            matching::assign(&candidates)[first_unassigned..].contains(&None)
        };
        nodes
            .rows()
            .iter()
            .filter(is_short)
            .map(|row| row.name.as_str())
            .collect()
    }

    /// Returns the unbound claims whose node was selected so recently that they do not have the annotation yet.
    fn claims_of_nominated_pods(&self, row: &NodeRow) -> impl Iterator<Item = (ObjectKey, Arc<Value>)> {
        let nominated = row.pods.iter().filter(|pod| pod.node.is_none());
        let keys: BTreeSet<_> = nominated
            .flat_map(|pod| {
                pod.claims
                    .iter()
                    .map(|name| ObjectKey::new(CLAIMS, &pod.id.namespace, name))
            })
            .collect();
        let claims = keys
            .into_iter()
            .filter_map(|key| self.objects.get(&key).map(|claim| (key, claim.value())));
        claims.filter(|(_, claim)| selected_node(claim).is_none() && !is_bound(claim))
    }

    /// Returns the nodes on which a volume for the claim can be provisioned, or `None` for all nodes.
    fn provisioned_on(&self, claim: &Value, class: &Value) -> Option<Vec<NodeTerm>> {
        if class["provisioner"] == NO_PROVISIONER {
            Some(Vec::new())
        } else {
            self.provisionable(claim, class)
        }
    }

    /// Returns the nodes on which a volume for the claim exists or can be provisioned, or `None` for all nodes.
    fn eligible_nodes(&self, claim: &Value, class: &Value) -> Option<Vec<NodeTerm>> {
        if let Some(node) = claim["metadata"]["annotations"].get(SELECTED_NODE) {
            return Some(vec![node_term(
                &json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}),
            )]);
        }
        let mut terms = self.provisioned_on(claim, class)?;
        for volume in self.all(VOLUMES).filter(|volume| mismatch(volume, claim).is_none()) {
            terms.extend(node_affinity_terms(&volume)?);
        }
        Some(terms)
    }

    /// Returns the nodes that the class's `allowedTopologies` admits and on which the driver, if it reports capacity,
    /// has enough. Returns `None` for all nodes.
    fn provisionable(&self, claim: &Value, class: &Value) -> Option<Vec<NodeTerm>> {
        let one_of = |key: &str, values: &Value| json!({"key": key, "operator": "In", "values": values});
        let mut allowed: Vec<Vec<Value>> = items(class, "allowedTopologies")
            .map(|term| {
                items(term, "matchLabelExpressions")
                    .map(|expression| one_of(str_field(expression, "key"), &expression["values"]))
                    .collect()
            })
            .collect();
        allowed.resize(allowed.len().max(1), Vec::new());
        if flag(
            &self.get(DRIVERS, str_field(class, "provisioner"))["spec"],
            "storageCapacity",
        ) {
            let capacity = |storage_capacity: &Value| {
                storage_capacity["maximumVolumeSize"]
                    .as_str()
                    .or(storage_capacity["capacity"].as_str())?
                    .parse::<Quantity>()
                    .ok()
            };
            let fits = |storage_capacity: &Value| {
                storage_capacity["storageClassName"] == class["metadata"]["name"]
                    && capacity(storage_capacity) >= Some(size(&claim["spec"]["resources"]["requests"]))
            };
            let mut intersection = Vec::new();
            for storage_capacity in self
                .all(CAPACITIES)
                .filter(|offer| has(offer, "nodeTopology") && fits(offer))
            {
                let labels = trierarch_api::json::members(&storage_capacity["nodeTopology"], "matchLabels")
                    .map(|(key, value)| one_of(key, &json!([value])));
                let topology_requirements: Vec<Value> = labels
                    .chain(items(&storage_capacity["nodeTopology"], "matchExpressions").cloned())
                    .collect();
                intersection.extend(allowed.iter().map(|term| [&term[..], &topology_requirements].concat()));
            }
            allowed = intersection;
        }
        allowed
            .iter()
            .map(|term| (!term.is_empty()).then(|| node_term(&json!({"matchExpressions": term}))))
            .collect()
    }
}

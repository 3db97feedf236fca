//! Chooses the node for the new directories of claims.

use std::cmp::Reverse;

use serde_json::Value;
use trierarch_api::conditions::HasConditions;
use trierarch_api::json::{at, flag, has, items, str_field};
use trierarch_api::pod_resources::{Side, quantity, total};
use trierarch_api::volumes::{CLAIMS, SELECTED_NODE};
use trierarch_api::{IndexTerm, LabelSelector, Object, Quantity, Snapshot, placement};
use trierarch_controllers::resources::{NODES, PODS};

use super::users::{self, User};

pub(super) const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// The maximum number of nodes whose reasons an error lists.
const REASONS_MAX: usize = 5;

pub(crate) fn is_ready(node: &Object) -> bool {
    node.value().is_ready()
}

/// Returns whether an administrator has declared that a node runs nothing.
pub(super) fn is_gone(view: &dyn Snapshot, name: &str) -> bool {
    view.get(&NODES, "", name).is_none_or(|node| {
        !is_ready(&node) && items(&node.value()["spec"], "taints").any(|taint| taint["key"] == OUT_OF_SERVICE)
    })
}

/// The needs of the pods of some claims.
struct Needs<'a> {
    view: &'a dyn Snapshot,
    namespace: &'a str,
    claims: &'a [String],
    users: Vec<User>,
}

/// Chooses a ready, schedulable node that suits the pods of the claims. It takes `preferred` if that suits, and never
/// `excluded`. Either may be empty.
pub(in crate::volume_data) fn choose_node(
    snapshot: &dyn Snapshot,
    namespace: &str,
    claims: &[String],
    preferred: &str,
    excluded: &str,
) -> Result<String, String> {
    let needs = Needs::of(snapshot, namespace, claims);
    let (mut suitable, mut reasons) = (Vec::new(), Vec::new());
    for node in snapshot
        .list(&NODES, None)
        .into_iter()
        .filter(|node| node.name != excluded)
    {
        match needs.check(&node) {
            Ok(()) if node.name == preferred => return Ok(node.name.clone()),
            Ok(()) => suitable.push(node),
            Err(why) => reasons.push(format!("node {} {why}", node.name)),
        }
    }
    let best = suitable.iter().min_by_key(|node| {
        let [cpu, memory] = ["cpu", "memory"].map(|resource| needs.left_on(node, resource));
        (cpu.is_negative() || memory.is_negative(), Reverse(memory.units()))
    });
    reasons.truncate(REASONS_MAX);
    match best {
        Some(node) => Ok(node.name.clone()),
        None if reasons.is_empty() => Err("the cluster has no other node".to_owned()),
        None => Err(format!("no node is suitable: {}", reasons.join("; "))),
    }
}

/// Checks that a node is ready and schedulable, and suits the pods of the claims.
pub(super) fn check(view: &dyn Snapshot, namespace: &str, claims: &[String], name: &str) -> Result<(), String> {
    let node = view
        .get(&NODES, "", name)
        .ok_or_else(|| format!("node {name} does not exist"))?;
    let needs = Needs::of(view, namespace, claims);
    needs.check(&node).map_err(|why| format!("node {name} {why}"))
}

impl<'a> Needs<'a> {
    fn of(view: &'a dyn Snapshot, namespace: &'a str, claims: &'a [String]) -> Self {
        let mut users = users::of(view, namespace, claims);
        users.retain(|user| !user.is_finished());
        Self {
            view,
            namespace,
            claims,
            users,
        }
    }

    /// Returns the reason why a node is unsuitable, as words that follow its name.
    fn check(&self, node: &Object) -> Result<(), String> {
        let value = node.value();
        if !is_ready(node) || node.deletion_timestamp.is_some() {
            return Err("is not ready".to_owned());
        }
        if flag(&value["spec"], "unschedulable") {
            return Err("is cordoned".to_owned());
        }
        for taint in items(&value["spec"], "taints").filter(|taint| taint["effect"] != "PreferNoSchedule") {
            let tolerates = |user: &User| items(&user.spec, "tolerations").any(|own| placement::tolerates(own, taint));
            if self.users.is_empty() || !self.users.iter().all(tolerates) {
                return Err(format!("has the untolerated taint {}", str_field(taint, "key")));
            }
        }
        for user in &self.users {
            if !placement::admits(&user.spec, node) {
                return Err(format!(
                    "does not match the node selector or affinity of {}",
                    user.title()
                ));
            }
            if self.violates_anti_affinity(&user.spec, node) {
                return Err(format!("does not match the pod anti-affinity of {}", user.title()));
            }
            let mut others = user.claims.iter().filter(|claim| !self.claims.contains(claim));
            if let Some(claim) = others.find(|claim| !self.can_use(node, claim)) {
                return Err(format!("cannot use the claim {claim} of {}", user.title()));
            }
        }
        Ok(())
    }

    fn can_use(&self, node: &Object, claim: &str) -> bool {
        if let Some(volume) = users::bound_volume(self.view, self.namespace, claim) {
            return placement::selects(&volume.value()["spec"]["nodeAffinity"]["required"], node);
        }
        self.view.get(&CLAIMS, self.namespace, claim).is_none_or(|claim| {
            let value = claim.value();
            let selected = str_field(&value["metadata"]["annotations"], SELECTED_NODE);
            selected.is_empty() || selected == node.name
        })
    }

    /// Returns whether a pod is neither finished nor one of those that will be replaced.
    fn stays(&self, pod: &Object) -> bool {
        !pod.pod().is_finished() && !self.users.iter().any(|user| user.object.uid == pod.uid)
    }

    /// Considers only the terms about the pod's own namespace, which keep the replicas of a workload apart.
    fn violates_anti_affinity(&self, spec: &Value, node: &Object) -> bool {
        let terms = items(
            &spec["affinity"]["podAntiAffinity"],
            "requiredDuringSchedulingIgnoredDuringExecution",
        );
        let mut own = terms
            .filter(|term| has(term, "labelSelector") && !has(term, "namespaces") && !has(term, "namespaceSelector"));
        own.any(|term| {
            let key = at(term, "/topologyKey");
            let (Some(domain), Ok(selector)) = (node.labels.get(key), LabelSelector::from_json(&term["labelSelector"]))
            else {
                return false;
            };
            let is_in_domain = |name: &str| {
                let other = self.view.get(&NODES, "", name);
                other.is_some_and(|other| other.labels.get(key) == Some(domain))
            };
            let pods = self.view.list(&PODS, Some(self.namespace));
            pods.iter()
                .any(|pod| selector.matches(&pod.labels) && self.stays(pod) && is_in_domain(&pod.pod().node))
        })
    }

    /// Returns how much of a resource a node would have left with the pods. Without pods, their workloads count.
    fn left_on(&self, node: &Object, resource: &str) -> Quantity {
        let has_pods = self.users.iter().any(User::is_pod);
        let coming = self.users.iter().filter(|user| user.is_pod() == has_pods);
        let present = self.view.by_term(&PODS, None, &IndexTerm::Node(node.name.clone()));
        let staying = present.iter().filter(|pod| self.stays(pod));
        let allocatable = quantity(&node.value()["status"]["allocatable"][resource]).unwrap_or(Quantity::ZERO);
        coming
            .map(|user| total(&user.spec, Side::Requests, resource))
            .chain(staying.map(|pod| total(&pod.spec_and_status()["spec"], Side::Requests, resource)))
            .fold(allocatable, Quantity::minus)
    }
}

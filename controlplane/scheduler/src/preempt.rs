//! Selects the lower-priority pods to preempt so that a pod can be scheduled (`Spec:` "Pod Priority and Preemption").

use std::cmp::Reverse;
use std::sync::Arc;

use jiff::Timestamp;

use crate::budgets::Candidate;
use crate::filters::{Prepared, Refusal, fits, refuse};
use crate::pod::PodInfo;
use crate::resources::Resources;
use crate::snapshot::{NodeRow, Nodes};
use crate::topology::PodGroup;

/// The maximum number of candidate nodes to compare, unless preemption on each of them violates a disruption budget.
const CANDIDATES_MAX: usize = 100;

/// A node and the pods to preempt on it.
#[derive(Clone, Debug)]
pub struct Preemption {
    /// The name of the node.
    pub node: String,
    /// The pods to preempt, highest priority first.
    pub victims: Vec<Arc<PodInfo>>,
}

/// The cost of a set of victims. The fields are compared in order, and lower is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    budget_violations: usize,
    highest_priority: i32,
    priority_sum: i64,
    victims: usize,
    /// The creation time of the oldest victim with the highest priority. A younger one costs less.
    oldest: Reverse<Option<Timestamp>>,
}

/// Returns the node on which preemption costs least, with its victims.
///
/// # Errors
/// Returns a message worded as in Kubernetes if preemption is not possible on any node.
pub fn preempt(pod: &PodInfo, nodes: &mut Nodes) -> Result<Preemption, String> {
    let total = nodes.count();
    let refuse_all = |reason: &str| Err(format!("preemption: 0/{total} nodes are available: {total} {reason}."));
    if !pod.may_preempt {
        return Err("preemption: not eligible due to preemptionPolicy=Never.".to_owned());
    }
    if let Some(name) = &pod.nominated
        && let Some(row) = nodes.index(name).map(|index| &nodes.rows()[index])
        && row
            .pods
            .iter()
            .any(|other| other.deleting && other.priority < pod.priority)
    {
        return Err("preemption: not eligible due to a terminating pod on the nominated node.".to_owned());
    }
    nodes.prepare(pod);
    let (mut unhelpful, mut without_victims, mut tried) = (0, 0, 0);
    let mut best: Option<(Cost, usize, Vec<Arc<PodInfo>>)> = None;
    let rows = nodes.rows().len();
    // If not all nodes are tried, each pod starts at a different one. Otherwise the first nodes would soon have no
    // victims left.
    let start = if rows > CANDIDATES_MAX {
        pod.id
            .uid
            .bytes()
            .fold(0, |sum, byte| (sum * 257 + usize::from(byte)) % rows)
    } else {
        0
    };
    let order = (start..rows).chain(0..start);
    let prepared = Prepared::of(pod, nodes);
    // If only resources matter, the victims can be computed without removing pods from their nodes.
    let refusals: Option<Vec<Option<Refusal>>> =
        (prepared.domains.is_some() || prepared.neighbours.is_some() || !pod.ports.is_empty()).then(|| {
            let rows = nodes.rows().iter().enumerate();
            rows.map(|(index, row)| refuse(pod, row, index, &prepared)).collect()
        });
    let mut obstacles = None;
    for index in order {
        let row = &nodes.rows()[index];
        if !row.present {
            continue;
        }
        let refusal = match &refusals {
            Some(refusals) => refusals[index],
            None => refuse(pod, row, index, &Prepared::default()),
        };
        let Some(refusal) = refusal.filter(|refusal| refusal.preemption_may_help()) else {
            unhelpful += 1;
            continue;
        };
        // An unschedulable pod is retried often, so most nodes must be ruled out without a visit of their pods.
        let found = match used_after_preemption(pod, index, nodes) {
            Some(used) if refusals.is_none() => Some(victims_for_resources(pod, used, row, nodes)),
            Some(_)
                if may_remove_cause(
                    refusal,
                    obstacles.get_or_insert_with(|| rows_with_obstacles(pod, nodes))[index],
                ) =>
            {
                victims(pod, index, nodes)
            }
            _ => None,
        };
        let Some(victims) = found else {
            without_victims += 1;
            continue;
        };
        let cost = cost(&victims);
        if best.as_ref().is_none_or(|(lowest_cost, ..)| cost < *lowest_cost) {
            let mut pods: Vec<_> = victims.into_iter().map(|victim| victim.pod).collect();
            pods.sort_by_key(|victim| Reverse(victim.priority));
            best = Some((cost, index, pods));
        }
        tried += 1;
        if tried >= CANDIDATES_MAX && best.as_ref().is_some_and(|(cost, ..)| cost.budget_violations == 0) {
            break;
        }
    }
    match best {
        Some((_, index, victims)) => Ok(Preemption {
            node: nodes.rows()[index].name.clone(),
            victims,
        }),
        None if total == 0 => Err(String::new()),
        None if unhelpful == total => refuse_all("Preemption is not helpful for scheduling"),
        None if unhelpful == 0 => refuse_all("No preemption victims found for incoming pod"),
        None => Err(format!(
            "preemption: 0/{total} nodes are available: {without_victims} No preemption victims found for incoming pod, \
             {unhelpful} Preemption is not helpful for scheduling."
        )),
    }
}

/// Returns the requests that stay on a node if all pods of lower priority are preempted. Returns `None` if there are no
/// such pods, or if `pod` still does not fit.
pub(crate) fn used_after_preemption(pod: &PodInfo, index: usize, nodes: &Nodes) -> Option<Resources> {
    let row = &nodes.rows()[index];
    let used = nodes.totals(index).without_pods_below(pod.priority, &row.requested);
    used.filter(|used| fits(&pod.request, &row.allocatable, used))
}

/// Returns for each row whether it may have pods that the anti-affinity or the spread constraints of `pod` count.
fn rows_with_obstacles(pod: &PodInfo, nodes: &Nodes) -> Vec<bool> {
    let mut has_obstacles = vec![false; nodes.rows().len()];
    let spreads = pod.spread.iter().map(|spread| PodGroup::spread(spread, pod));
    for group in spreads.chain(pod.away.iter().map(PodGroup::term)) {
        for index in nodes.rows_with(&group) {
            has_obstacles[index] = true;
        }
    }
    has_obstacles
}

/// Returns `false` if a node was refused because of pods on other nodes of its domain, which are not preempted.
fn may_remove_cause(refusal: Refusal, has_obstacles: bool) -> bool {
    has_obstacles || !matches!(refusal, Refusal::AntiAffinity | Refusal::Spread)
}

/// Returns the pods on a node that have a lower priority than `pod`, in the order in which they are reprieved: those
/// that a disruption budget protects first, then by highest priority, then oldest first.
fn lower_priority_pods(pod: &PodInfo, row: &NodeRow, nodes: &Nodes) -> Vec<Candidate> {
    let mut lower: Vec<_> = row.visit_pods().filter(|other| other.priority < pod.priority).collect();
    lower.sort_by(|left, right| {
        right
            .priority
            .cmp(&left.priority)
            .then(left.created.cmp(&right.created))
            .then_with(|| left.id.cmp(&right.id))
    });
    let mut candidates = nodes.budgets.mark_violations(&lower, nodes.labels());
    candidates.sort_by_key(|candidate| !candidate.violates_budget);
    candidates
}

/// A faster version of [`victims`] for a pod that lacks only resources. `used` is from [`used_after_preemption`].
fn victims_for_resources(pod: &PodInfo, mut used: Resources, row: &NodeRow, nodes: &Nodes) -> Vec<Candidate> {
    let is_victim = |Candidate { pod: other, .. }: &Candidate| {
        used.add(&other.request);
        let must_evict = !fits(&pod.request, &row.allocatable, &used);
        if must_evict {
            used.remove(&other.request);
        }
        must_evict
    };
    lower_priority_pods(pod, row, nodes)
        .into_iter()
        .filter(is_victim)
        .collect()
}

/// Returns a minimal set of lowest-priority pods whose removal lets `pod` fit on the node. `nodes` is restored before
/// returning.
pub(crate) fn victims(pod: &PodInfo, index: usize, nodes: &mut Nodes) -> Option<Vec<Candidate>> {
    let name = nodes.rows()[index].name.clone();
    let lower = lower_priority_pods(pod, &nodes.rows()[index], nodes);
    if lower.is_empty() {
        return None;
    }
    for victim in &lower {
        nodes.unplace(&victim.pod.id);
    }
    let pod_fits = |nodes: &Nodes| refuse(pod, &nodes.rows()[index], index, &Prepared::of(pod, nodes)).is_none();
    let mut victims = Vec::new();
    let possible = pod_fits(nodes);
    for candidate in lower {
        nodes.place(&name, Arc::clone(&candidate.pod));
        if possible && !pod_fits(nodes) {
            nodes.unplace(&candidate.pod.id);
            victims.push(candidate);
        }
    }
    for victim in &victims {
        nodes.place(&name, Arc::clone(&victim.pod));
    }
    (possible && !victims.is_empty()).then_some(victims)
}

fn cost(victims: &[Candidate]) -> Cost {
    let pods = || victims.iter().map(|victim| &victim.pod);
    let highest_priority = pods().map(|pod| pod.priority).max().unwrap_or(0);
    let most_important = pods().filter(|pod| pod.priority == highest_priority);
    Cost {
        budget_violations: victims.iter().filter(|victim| victim.violates_budget).count(),
        highest_priority,
        // The offset keeps a further victim with a negative priority from lowering the sum.
        priority_sum: pods().map(|pod| i64::from(pod.priority) - i64::from(i32::MIN)).sum(),
        victims: victims.len(),
        oldest: Reverse(most_important.filter_map(|pod| pod.created).min()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use trierarch_api::{Kind, Object};

    use super::*;

    fn object(value: &Value) -> Object {
        Object::from_value(Arc::new(Kind::namespaced("", "v1", "Pod", "pods", "pod")), value, 1).unwrap()
    }

    fn pod(number: usize, (priority, cpu): (i32, u32)) -> PodInfo {
        let spec = json!({"priority": priority, "containers": [{"resources": {"requests": {"cpu": cpu.to_string()}}}]});
        PodInfo::of(&object(
            &json!({"metadata": {"name": number.to_string(), "uid": number.to_string()}, "spec": spec}),
        ))
    }

    proptest! {
        #[test]
        fn the_resource_fast_path_finds_the_same_victims(existing_pods in prop::collection::vec((0..4, 0..4_u32), 1..8), new in (0..5, 1..9_u32)) {
            let (mut nodes, new) = (Nodes::default(), pod(99, new));
            nodes.set_node(&object(&json!({"metadata": {"name": "n"}, "status": {"allocatable": {"cpu": "8", "pods": "6"}}})));
            existing_pods.into_iter().enumerate().for_each(|(number, each)| nodes.place("n", Arc::new(pod(number, each))));
            let row = &nodes.rows()[0];
            if !fits(&new.request, &row.allocatable, &row.requested) {
                let ids = |victims: Vec<Candidate>| victims.iter().map(|victim| victim.pod.id.clone()).collect::<Vec<_>>();
                let fast = used_after_preemption(&new, 0, &nodes).map(|used| victims_for_resources(&new, used, row, &nodes));
                prop_assert_eq!(fast.map(ids), victims(&new, 0, &mut nodes).map(ids));
            }
        }
    }
}

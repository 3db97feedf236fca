//! Selects the node for a pod, or counts how many nodes rejected the pod for each reason.

use std::collections::BTreeMap;

use crate::filters::{Prepared, Refusal, Shortages, refuse};
use crate::pod::PodInfo;
use crate::scores::{Scratch, score};
use crate::shortfall;
use crate::snapshot::{NodeRow, Nodes};

/// The minimum number of feasible nodes to score. In larger clusters, the search may stop before it has found all
/// feasible nodes.
const SCORED_MIN: usize = 100;

/// The result of searching for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The index of the selected node in [`Nodes::rows`].
    On(usize),
    Nowhere(Refused),
}

/// The reasons why no node can run a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refused {
    /// The number of nodes that were checked.
    pub nodes: usize,
    /// The number of nodes for each reason, worded as in Kubernetes.
    pub reasons: BTreeMap<String, usize>,
    /// The distinct reasons, which determine the cluster events that cause a retry.
    pub kinds: Vec<Refusal>,
}

/// The state that is kept between searches: buffers, and the node at which the last search stopped.
#[derive(Default)]
pub struct Search {
    next: usize,
    candidates: Vec<usize>,
    scratch: Scratch,
    /// The nodes that lacked resources in the last search, up to the first node that had room.
    too_full: Vec<usize>,
}

impl Search {
    /// Selects a node for a pod. The same nodes, pod, seed and earlier searches give the same result.
    pub fn place(&mut self, pod: &PodInfo, nodes: &mut Nodes, seed: u64) -> Placement {
        nodes.prepare(pod);
        let nodes = &*nodes;
        let prepared = Prepared::of(pod, nodes);
        let rows = nodes.rows();
        let fits = |index: usize| rows[index].present && refuse(pod, &rows[index], index, &prepared).is_none();
        if let Some(index) = only_node(pod)
            .or(pod.nominated.as_ref())
            .and_then(|name| nodes.index(name))
            .filter(|index| fits(*index))
        {
            return Placement::On(index);
        }
        let candidates_needed = nodes_to_score(rows.len());
        self.candidates.clear();
        self.too_full.clear();
        let start = if rows.is_empty() { 0 } else { self.next % rows.len() };
        let (mut nodes_checked, mut tally) = (0, Tally::default());
        for index in (start..rows.len()).chain(0..start) {
            nodes_checked += 1;
            let Some(row) = rows.get(index).filter(|row| row.present) else {
                continue;
            };
            match refuse(pod, row, index, &prepared) {
                None => self.candidates.push(index),
                Some(refusal) if self.candidates.is_empty() => {
                    tally.count(refusal, pod, row);
                    if refusal == Refusal::Resources {
                        self.too_full.push(index);
                    }
                }
                Some(_) => {}
            }
            if self.candidates.len() >= candidates_needed {
                break;
            }
        }
        if nodes_checked < rows.len() {
            self.next = start + nodes_checked;
        }
        match self.candidates.as_slice() {
            [] => Placement::Nowhere(tally.into_refused(nodes.count())),
            [only] => Placement::On(*only),
            several => {
                score(pod, nodes, several, &mut self.scratch);
                Placement::On(best(several, &self.scratch.totals, seed))
            }
        }
    }

    /// Describes what the closest node lacks, after a search for `pod` that has found no node. The nodes are compared
    /// only here, so that a successful search does not pay for it.
    pub(crate) fn shortfall(&self, pod: &PodInfo, nodes: &Nodes) -> Option<String> {
        shortfall::on_closest(&pod.request, self.too_full.iter().map(|index| &nodes.rows()[*index]))
    }
}

/// Returns the name of the only node that the pod's affinity allows, as it does for the pod of a DaemonSet.
fn only_node(pod: &PodInfo) -> Option<&String> {
    let [term] = pod.node_required.as_deref()? else {
        return None;
    };
    let mut requirements = term.names.iter();
    let exact = requirements.find(|requirement| requirement.operator == "In" && requirement.values.len() == 1)?;
    exact.values.first()
}

/// Returns how many feasible nodes to score: all nodes of a small cluster, and a decreasing percentage of a large one.
fn nodes_to_score(nodes: usize) -> usize {
    if nodes <= SCORED_MIN {
        return nodes.max(1);
    }
    let percent = 50_usize.saturating_sub(nodes / 125).max(5);
    (nodes * percent / 100).max(SCORED_MIN)
}

/// Returns the candidate with the highest score. The seed breaks ties.
fn best(candidates: &[usize], totals: &[i64], seed: u64) -> usize {
    let top = totals.iter().copied().max().unwrap_or(0);
    let top_candidates = || {
        candidates
            .iter()
            .zip(totals)
            .filter(|(_, total)| **total == top)
            .map(|(index, _)| *index)
    };
    let count = top_candidates().count();
    let pick = usize::try_from(mix(seed) % u64::try_from(count.max(1)).unwrap_or(1)).unwrap_or(0);
    top_candidates().nth(pick).unwrap_or(candidates[0])
}

/// SplitMix64.
fn mix(seed: u64) -> u64 {
    let mut mixed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Counts the reasons for which nodes rejected a pod. The counts are formatted only if all nodes reject it.
#[derive(Default)]
struct Tally<'a> {
    refusals: Vec<(Refusal, usize)>,
    shortages: Shortages<'a>,
}

impl<'a> Tally<'a> {
    fn count(&mut self, refusal: Refusal, pod: &'a PodInfo, row: &NodeRow) {
        match self.refusals.iter_mut().find(|(known, _)| *known == refusal) {
            Some((_, count)) => *count += 1,
            None => self.refusals.push((refusal, 1)),
        }
        if refusal == Refusal::Resources {
            self.shortages.count(pod, row);
        }
    }

    fn into_refused(mut self, nodes: usize) -> Refused {
        self.refusals.sort_unstable();
        let others = self
            .refusals
            .iter()
            .filter(|(refusal, _)| *refusal != Refusal::Resources);
        let reasons = others
            .map(|(refusal, count)| (refusal.text().into_owned(), *count))
            .chain(self.shortages.into_reasons())
            .collect();
        Refused {
            nodes,
            reasons,
            kinds: self.refusals.iter().map(|(refusal, _)| *refusal).collect(),
        }
    }
}

impl Refused {
    /// Returns the message that Kubernetes would give, followed by the result of preemption.
    pub fn message(&self, preemption: &str) -> String {
        if self.nodes == 0 {
            return "no nodes available to schedule pods".to_owned();
        }
        let mut counted: Vec<String> = self
            .reasons
            .iter()
            .map(|(reason, count)| format!("{count} {reason}"))
            .collect();
        counted.sort();
        let mut message = format!("0/{} nodes are available:", self.nodes);
        if !counted.is_empty() {
            message.push_str(&format!(" {}.", counted.join(", ")));
        }
        if !preemption.is_empty() {
            message.push_str(&format!(" {preemption}"));
        }
        message
    }
}

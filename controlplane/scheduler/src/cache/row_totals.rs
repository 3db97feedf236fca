//! Sums over the pods of one node, which show without a visit of the pods that a node is of no interest.

use crate::pod::PodInfo;
use crate::resources::Resources;

#[derive(Clone, Debug, Default)]
pub(crate) struct RowTotals {
    /// Has an entry for each priority that a pod on the node has. Most nodes have one to three.
    by_priority: Vec<PriorityTotal>,
    /// The sum of the pods' numbers of claims.
    pub(crate) claims: usize,
}

#[derive(Clone, Debug, Default)]
struct PriorityTotal {
    priority: i32,
    pods: usize,
    requested: Resources,
}

impl RowTotals {
    pub(super) fn add(&mut self, pod: &PodInfo) {
        self.claims += pod.claims.len();
        let index = self.position(pod).unwrap_or_else(|| {
            self.by_priority.push(PriorityTotal {
                priority: pod.priority,
                ..PriorityTotal::default()
            });
            self.by_priority.len() - 1
        });
        self.by_priority[index].pods += 1;
        self.by_priority[index].requested.add(&pod.request);
    }

    pub(super) fn remove(&mut self, pod: &PodInfo) {
        self.claims -= pod.claims.len();
        let Some(index) = self.position(pod) else { return };
        self.by_priority[index].pods -= 1;
        self.by_priority[index].requested.remove(&pod.request);
        if self.by_priority[index].pods == 0 {
            self.by_priority.swap_remove(index);
        }
    }

    /// Returns what is left of the node's `requested` resources without the pods below `priority`, or `None` if there
    /// are no such pods.
    pub(crate) fn without_pods_below(&self, priority: i32, requested: &Resources) -> Option<Resources> {
        let mut left = None;
        for total in self.by_priority.iter().filter(|total| total.priority < priority) {
            left.get_or_insert_with(|| requested.clone()).remove(&total.requested);
        }
        left
    }

    fn position(&self, pod: &PodInfo) -> Option<usize> {
        self.by_priority.iter().position(|total| total.priority == pod.priority)
    }
}

//! The scheduling queue. A pod is active (to be tried now), in backoff, or unschedulable and waiting for a cluster
//! event.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use trierarch_primitives::backoff;

pub use crate::deprecated::queue::*;
use crate::filters::Refusal;
use crate::metrics::Attempts;
use crate::pod::PodInfo;

const BACKOFF_FIRST: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The time after which an unschedulable pod is retried even without a relevant event.
const UNSCHEDULABLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Up to this many pods that lack resources are retried whenever a pod leaves, which keeps their Events up to date.
pub(crate) const ALWAYS_RETRIED_MAX: usize = 64;

/// A change in the cluster that may make a waiting pod schedulable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    /// A node was added, or its labels, spec or allocatable resources changed.
    Node,
    /// A pod was removed from a node.
    PodLeft,
    /// A pod was placed on a node, or the labels of a placed pod changed.
    PodCame,
    /// A PersistentVolume, StorageClass, CSIDriver, CSINode, VolumeAttachment or CSIStorageCapacity changed.
    Storage,
}

impl ClusterEvent {
    const ALL: [Self; 4] = [Self::Node, Self::PodLeft, Self::PodCame, Self::Storage];

    fn may_help(self, kinds: &[Refusal]) -> bool {
        // Without a recorded reason (after an error, or with no nodes at all), any event may help.
        kinds.is_empty()
            || kinds.iter().any(|kind| match self {
                Self::Node => true,
                Self::Storage => matches!(
                    kind,
                    Refusal::VolumeAffinity | Refusal::NoVolume | Refusal::VolumeLimit | Refusal::NoDriver
                ),
                Self::PodLeft => kind.preemption_may_help() || *kind == Refusal::VolumeLimit,
                Self::PodCame => matches!(kind, Refusal::Affinity | Refusal::Spread),
            })
    }
}

/// The sort key of active pods: highest priority first, then in order of arrival or of the last refusal.
type Order = (Reverse<i32>, u64, String);

#[derive(Clone, Debug, PartialEq)]
enum PodState {
    Active(Order),
    Backoff(Timestamp),
    Waiting {
        kinds: Vec<Refusal>,
        since: Timestamp,
    },
    Gated,
    /// The pod is being scheduled. The event counts at the start, and `has_changed`, detect changes during the attempt,
    /// which cause a retry.
    Trying {
        event_counts: [u64; 4],
        has_changed: bool,
    },
}

struct Entry {
    pod: Arc<PodInfo>,
    arrival: u64,
    attempts: u32,
    first_tried_at: Option<Timestamp>,
    tried_at: Timestamp,
    state: PodState,
}

#[derive(Default)]
pub struct Queue {
    entries: HashMap<String, Entry>,
    active: BTreeSet<Order>,
    backoff: BTreeSet<(Timestamp, String)>,
    /// The unschedulable pods, grouped by their reasons, of which there are few combinations. Each group is ordered by
    /// the time since which the pods have waited.
    waiting: BTreeMap<Vec<Refusal>, BTreeSet<(Timestamp, String)>>,
    /// The number of occurrences of each [`ClusterEvent`].
    event_counts: [u64; 4],
    arrivals: u64,
}

impl Queue {
    /// Adds or updates an unscheduled pod.
    pub fn upsert(&mut self, pod: Arc<PodInfo>, now: Timestamp) {
        let uid = pod.id.uid.clone();
        let Some(entry) = self.entries.get_mut(&uid) else {
            self.arrivals += 1;
            let initial_state = PodState::Gated;
            self.entries.insert(
                uid.clone(),
                Entry {
                    pod,
                    arrival: self.arrivals,
                    attempts: 0,
                    first_tried_at: None,
                    tried_at: now,
                    state: initial_state,
                },
            );
            self.activate(&uid);
            return;
        };
        let should_retry = may_become_schedulable(&entry.pod, &pod);
        entry.pod = pod;
        match &mut entry.state {
            // Reinsert the pod, because its priority is part of the sort key.
            PodState::Active(_) | PodState::Gated => self.activate(&uid),
            PodState::Waiting { .. } if should_retry => self.retry(&uid, now),
            PodState::Trying { has_changed, .. } => *has_changed |= should_retry,
            _ => {}
        }
    }

    /// Removes a pod that was bound or deleted.
    pub fn remove(&mut self, uid: &str) {
        self.remove_from_subqueue(uid);
        self.entries.remove(uid);
    }

    /// Returns the next pod to schedule and its number of earlier attempts. The caller must then call
    /// [`Queue::refused`], [`Queue::failed`] or [`Queue::remove`].
    pub fn pop(&mut self, now: Timestamp) -> Option<(Arc<PodInfo>, u32)> {
        self.wake_due(now);
        let (_, _, uid) = self.active.pop_first()?;
        let entry = self.entries.get_mut(&uid)?;
        entry.state = PodState::Trying {
            event_counts: self.event_counts,
            has_changed: false,
        };
        entry.attempts += 1;
        entry.first_tried_at.get_or_insert(now);
        entry.tried_at = now;
        Some((Arc::clone(&entry.pod), entry.attempts - 1))
    }

    /// Marks a pod as unschedulable, so that it waits for a relevant event. If one occurred during the attempt, the pod
    /// is retried after its backoff.
    pub fn refused(&mut self, uid: &str, kinds: Vec<Refusal>, now: Timestamp) {
        let Some(entry) = self.entries.get_mut(uid) else { return };
        let PodState::Trying {
            event_counts: counts_at_start,
            has_changed,
        } = entry.state
        else {
            return;
        };
        // Thousands of unschedulable pods would otherwise always be retried before a new pod gets its first attempt.
        self.arrivals += 1;
        entry.arrival = self.arrivals;
        if has_changed
            || ClusterEvent::ALL.iter().any(|event| {
                counts_at_start[*event as usize] != self.event_counts[*event as usize] && event.may_help(&kinds)
            })
        {
            return self.retry(uid, now);
        }
        self.waiting
            .entry(kinds.clone())
            .or_default()
            .insert((now, uid.to_owned()));
        entry.state = PodState::Waiting { kinds, since: now };
    }

    /// Retries a pod after its backoff, because its attempt failed with an error.
    pub fn failed(&mut self, uid: &str, now: Timestamp) {
        if self
            .entries
            .get(uid)
            .is_some_and(|entry| matches!(entry.state, PodState::Trying { .. }))
        {
            self.retry(uid, now);
        }
    }

    /// Retries every waiting pod that the event may make schedulable.
    pub fn on_event(&mut self, event: ClusterEvent, now: Timestamp) {
        self.retry_waiting(event, now, None);
    }

    /// Like [`ClusterEvent::PodLeft`], for a known node. If many pods wait only for resources, retries those for which
    /// that node `has_room`. A retry visits all nodes, so in a full cluster the others would keep the scheduler busy.
    pub(crate) fn on_room_freed(&mut self, has_room: &dyn Fn(&PodInfo) -> bool, now: Timestamp) {
        self.retry_waiting(ClusterEvent::PodLeft, now, Some(has_room));
    }

    fn retry_waiting(&mut self, event: ClusterEvent, now: Timestamp, has_room: Option<&dyn Fn(&PodInfo) -> bool>) {
        self.event_counts[event as usize] += 1;
        self.waiting.retain(|_, pods| !pods.is_empty());
        let mut pods_to_retry = Vec::new();
        for (kinds, pods) in self.waiting.iter_mut().filter(|(kinds, _)| event.may_help(kinds)) {
            let awaits_only_room = kinds
                .iter()
                .filter(|kind| event.may_help(&[**kind]))
                .eq(&[Refusal::Resources]);
            let has_room = has_room.filter(|_| awaits_only_room && pods.len() > ALWAYS_RETRIED_MAX);
            pods_to_retry.extend(pods.extract_if(.., |(_, uid)| {
                has_room.is_none_or(|has_room| self.entries.get(uid).is_none_or(|entry| has_room(&entry.pod)))
            }));
        }
        for (_, uid) in pods_to_retry {
            self.retry(&uid, now);
        }
    }

    /// Returns the next time at which a backoff or the timeout of an unschedulable pod expires.
    pub fn next_due(&self) -> Option<Timestamp> {
        let timeouts = self
            .waiting
            .values()
            .filter_map(|pods| pods.first()?.0.saturating_add(UNSCHEDULABLE_TIMEOUT).ok());
        self.backoff
            .first()
            .map(|(at, _)| *at)
            .into_iter()
            .chain(timeouts)
            .min()
    }

    /// Returns whether a pod can be tried now.
    pub fn is_ready(&self) -> bool {
        !self.active.is_empty()
    }

    pub(crate) fn ready_len(&self) -> usize {
        self.active.len()
    }

    /// Returns the number of pods in the queue, including gated ones.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn attempts(&self, uid: &str) -> Option<Attempts> {
        let entry = self.entries.get(uid)?;
        Some(Attempts {
            count: entry.attempts,
            first_at: entry.first_tried_at?,
        })
    }

    pub(crate) fn contains(&self, uid: &str) -> bool {
        self.entries.contains_key(uid)
    }

    /// Returns the pod if it is in backoff.
    pub(crate) fn backing_off(&self, uid: &str) -> Option<&PodInfo> {
        self.entries
            .get(uid)
            .filter(|entry| matches!(entry.state, PodState::Backoff(_)))
            .map(|entry| &*entry.pod)
    }

    /// Returns whether the queue has no pods.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Activates the pods whose backoff has expired. If no pod is active then, also activates the unschedulable pods
    /// whose timeout has expired.
    pub fn wake_due(&mut self, now: Timestamp) {
        while let Some((at, _)) = self.backoff.first()
            && *at <= now
            && let Some((_, uid)) = self.backoff.pop_first()
        {
            self.activate(&uid);
        }
        let is_timed_out =
            |(since, _): &&(Timestamp, String)| since.saturating_add(UNSCHEDULABLE_TIMEOUT).is_ok_and(|at| at <= now);
        if self.active.is_empty() {
            let timed_out: Vec<_> = self
                .waiting
                .values()
                .flat_map(|pods| pods.iter().take_while(is_timed_out))
                .cloned()
                .collect();
            for (_, uid) in timed_out {
                self.activate(&uid);
            }
        }
    }

    fn remove_from_subqueue(&mut self, uid: &str) {
        let Some(entry) = self.entries.get(uid) else { return };
        match &entry.state {
            PodState::Active(order) => {
                self.active.remove(order);
            }
            PodState::Backoff(at) => {
                self.backoff.remove(&(*at, uid.to_owned()));
            }
            PodState::Waiting { kinds, since } => {
                if let Some(pods) = self.waiting.get_mut(kinds) {
                    pods.remove(&(*since, uid.to_owned()));
                }
            }
            PodState::Gated | PodState::Trying { .. } => {}
        }
    }

    /// Moves a pod to the active queue, unless it has scheduling gates.
    pub(crate) fn activate(&mut self, uid: &str) {
        self.remove_from_subqueue(uid);
        let Some(entry) = self.entries.get_mut(uid) else { return };
        if entry.pod.gated {
            entry.state = PodState::Gated;
            return;
        }
        let order = (Reverse(entry.pod.priority), entry.arrival, uid.to_owned());
        entry.state = PodState::Active(order.clone());
        self.active.insert(order);
    }

    /// Moves a pod to the backoff queue, or to the active queue if its backoff has already expired.
    fn retry(&mut self, uid: &str, now: Timestamp) {
        self.remove_from_subqueue(uid);
        let Some(entry) = self.entries.get_mut(uid) else { return };
        let delay = backoff::exponential(BACKOFF_FIRST, entry.attempts.saturating_sub(1), BACKOFF_MAX);
        let at = entry.tried_at.saturating_add(delay).unwrap_or(now);
        if at <= now {
            self.activate(uid);
        } else {
            entry.state = PodState::Backoff(at);
            self.backoff.insert((at, uid.to_owned()));
        }
    }
}

/// Returns whether a change of the pod itself may make it schedulable.
fn may_become_schedulable(old: &PodInfo, new: &PodInfo) -> bool {
    old.gated != new.gated
        || old.labels != new.labels
        || old.request != new.request
        || old.tolerations != new.tolerations
        || old.node_selector != new.node_selector
        || old.node_required != new.node_required
}

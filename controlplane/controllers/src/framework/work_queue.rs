//! A work queue of keys with deduplication, delays and exponential backoff. It reads no clock: callers pass the time.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::time::Duration;

use jiff::Timestamp;
use trierarch_api::ObjectKey;
use trierarch_metrics::{Buckets, Scrape};
use trierarch_primitives::backoff;

const BACKOFF_FIRST: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// A plan that repeatedly requests a shorter delay than this is assumed to have a deadline in the past.
const SHORT_DELAY: Duration = Duration::from_millis(50);
/// The upper limit for the doubling delay of plans that repeatedly request less than `SHORT_DELAY`.
const THROTTLED_MAX: Duration = Duration::from_secs(1);
/// The capacity to which an empty queue shrinks. A resync may have added a key for every pod.
const IDLE_CAPACITY: usize = 64;

/// A queue that holds each key at most once, and never hands out a key that is still being processed.
#[derive(Default)]
pub struct WorkQueue {
    ready: VecDeque<ObjectKey>,
    /// The keys of the [full pass](super::full_pass). Few of them need any write, so they do not delay `ready`.
    backlog: VecDeque<ObjectKey>,
    /// The keys that wait in `ready`, or that were added again while being processed, and since when if that is known.
    dirty: HashMap<ObjectKey, Option<Timestamp>>,
    processing: HashSet<ObjectKey>,
    delayed: BTreeSet<(Timestamp, ObjectKey)>,
    due: HashMap<ObjectKey, Timestamp>,
    failures: HashMap<ObjectKey, u32>,
    /// The number of consecutive plans that requested a short delay, by key.
    short_delays: HashMap<ObjectKey, u32>,
    /// How often a key has become dirty.
    adds: u64,
    /// How long keys were dirty, in seconds.
    waits: Buckets,
}

impl WorkQueue {
    /// Queues a key to be processed as soon as possible.
    pub fn add(&mut self, key: ObjectKey) {
        self.add_since(key, None);
    }

    /// Like [`WorkQueue::add`], and measures the key's wait from `since`.
    pub(crate) fn add_since(&mut self, key: ObjectKey, since: Option<Timestamp>) {
        if self.dirty.contains_key(&key) {
            return;
        }
        self.dirty.insert(key.clone(), since);
        self.adds += 1;
        if !self.processing.contains(&key) {
            self.ready.push_back(key);
        }
    }

    /// Queues the keys of a resync. Those that still wait from an earlier resync keep their place.
    pub(crate) fn add_to_backlog(&mut self, mut keys: Vec<ObjectKey>) {
        let waiting: HashSet<&ObjectKey> = self.backlog.iter().collect();
        keys.retain(|key| !waiting.contains(key));
        self.backlog.extend(keys);
    }

    /// Queues a key to be processed at `at`, unless it is already scheduled for an earlier time.
    pub fn add_at(&mut self, key: ObjectKey, at: Timestamp) {
        match self.due.get(&key) {
            Some(before) if *before <= at => return,
            Some(before) => {
                self.delayed.remove(&(*before, key.clone()));
            }
            None => {}
        }
        self.due.insert(key.clone(), at);
        self.delayed.insert((at, key));
    }

    /// Queues a key after a delay that doubles with each consecutive failure.
    pub fn add_backed_off(&mut self, key: ObjectKey, now: Timestamp) {
        let failures = self.failures.entry(key.clone()).or_default();
        let delay = backoff::exponential(BACKOFF_FIRST, *failures, BACKOFF_MAX);
        *failures = failures.saturating_add(1);
        self.add_at(key, now.saturating_add(delay).unwrap_or(now));
    }

    /// Schedules a key as its plan asks. The delay is never zero, and repeated short delays grow, so that no plan
    /// causes a busy loop.
    pub(crate) fn requeue(&mut self, key: &ObjectKey, delay: Option<Duration>, now: Timestamp) {
        let min_delay = if delay.is_some_and(|delay| delay < SHORT_DELAY) {
            let count = self.short_delays.entry(key.clone()).or_default();
            *count = count.saturating_add(1);
            backoff::exponential(Duration::from_millis(1), *count - 1, THROTTLED_MAX)
        } else {
            self.short_delays.remove(key);
            Duration::ZERO
        };
        if let Some(delay) = delay {
            self.add_at(
                key.clone(),
                now.saturating_add(delay.max(min_delay)).unwrap_or(Timestamp::MAX),
            );
        }
    }

    /// Checks whether a key has a timer.
    pub(crate) fn is_delayed(&self, key: &ObjectKey) -> bool {
        self.due.contains_key(key)
    }

    /// Checks whether a key has a timer, or is being worked on and may get one.
    pub(crate) fn may_have_timer(&self, key: &ObjectKey) -> bool {
        self.is_delayed(key) || self.processing.contains(key)
    }

    /// Returns the keys that have a timer or may get one.
    pub(crate) fn keys_with_timers(&self) -> Vec<ObjectKey> {
        self.due.keys().chain(&self.processing).cloned().collect()
    }

    /// Removes a key's timer.
    pub(crate) fn cancel(&mut self, key: &ObjectKey) {
        if let Some((key, at)) = self.due.remove_entry(key) {
            self.delayed.remove(&(at, key));
        }
    }

    /// Returns the number of keys that can be taken now.
    pub(crate) fn ready_len(&self) -> usize {
        self.ready.len() + self.backlog.len()
    }

    /// Returns the number of timers.
    pub(crate) fn timers(&self) -> usize {
        self.due.len()
    }

    /// Returns the number of entries other than timers.
    pub(crate) fn entries(&self) -> usize {
        self.dirty.len() + self.backlog.len() + self.processing.len() + self.failures.len() + self.short_delays.len()
    }

    /// Adds the queue's metrics, with client-go's names.
    pub(crate) fn collect(&self, name: &str, scrape: &mut Scrape) {
        let labels = [("name", name)];
        scrape
            .counter("workqueue_adds_total", "Keys added to a controller's queue.")
            .series(&labels, self.adds);
        scrape
            .gauge("workqueue_depth", "Keys that wait in a controller's queue.")
            .series(&labels, self.dirty.len() + self.backlog.len());
        scrape
            .histogram(
                "workqueue_queue_duration_seconds",
                "Time that a key waited in the queue.",
            )
            .series(&labels, self.waits.clone());
    }

    /// Returns the number of consecutive failures of a key.
    pub fn failures(&self, key: &ObjectKey) -> u32 {
        self.failures.get(key).copied().unwrap_or(0)
    }

    /// Resets the failure count of a key.
    pub fn succeeded(&mut self, key: &ObjectKey) {
        self.failures.remove(key);
    }

    /// Takes the next key to process. The caller must call [`WorkQueue::done`] afterwards.
    pub fn take(&mut self, now: Timestamp) -> Option<ObjectKey> {
        while let Some((at, _)) = self.delayed.first()
            && *at <= now
            && let Some((at, key)) = self.delayed.pop_first()
        {
            self.due.remove(&key);
            self.add_since(key, Some(at));
        }
        let key = self.ready.pop_front()?;
        if let Some(since) = self.dirty.remove(&key).flatten() {
            self.waits.observe(now.duration_since(since).as_secs_f64().max(0.0));
        }
        self.processing.insert(key.clone());
        Some(key)
    }

    /// Takes the next key of a resync. The caller must call [`WorkQueue::done`] afterwards.
    pub(crate) fn take_from_backlog(&mut self, now: Timestamp) -> Option<ObjectKey> {
        while let Some(key) = self.backlog.pop_front() {
            // The plan in flight may be older than the resync, so that key must be reconciled again.
            if self.processing.contains(&key) || self.dirty.contains_key(&key) {
                self.add_since(key, Some(now));
                continue;
            }
            self.adds += 1;
            self.processing.insert(key.clone());
            return Some(key);
        }
        self.backlog.shrink_to_fit();
        None
    }

    /// Checks whether any key of a resync still waits.
    pub(crate) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Marks a key as processed. If it was added again in the meantime, it is requeued.
    pub fn done(&mut self, key: &ObjectKey) {
        self.processing.remove(key);
        if self.dirty.contains_key(key) {
            self.ready.push_back(key.clone());
        }
        if self.dirty.is_empty() && self.backlog.is_empty() {
            self.backlog.shrink_to_fit();
            self.ready.shrink_to(IDLE_CAPACITY);
            self.dirty.shrink_to(IDLE_CAPACITY);
            if self.due.is_empty() {
                self.due.shrink_to(IDLE_CAPACITY);
                self.failures.shrink_to(IDLE_CAPACITY);
            }
        }
    }

    /// Returns the time at which the next delayed key is due.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.delayed.first().map(|(at, _)| *at)
    }

    /// Returns whether no key is queued, delayed or being processed.
    pub fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.backlog.is_empty() && self.processing.is_empty() && self.delayed.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use trierarch_api::GroupResource;

    use super::*;

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new(GroupResource::new("", "pods"), "default", name)
    }

    fn at(millis: i64) -> Timestamp {
        Timestamp::from_millisecond(millis).unwrap()
    }

    #[test]
    fn a_change_overtakes_a_resync() {
        let key = |name| ObjectKey::new(crate::resources::PODS, "n", name);
        let mut queue = WorkQueue::default();
        queue.add_to_backlog(["a", "b"].map(key).into());
        queue.add_to_backlog(["c", "b"].map(key).into());
        queue.add(key("new"));
        assert_eq!([queue.take(at(0)), queue.take(at(0))], [Some(key("new")), None]);
        let taken = std::iter::from_fn(|| queue.take_from_backlog(at(0)));
        assert_eq!(Vec::from_iter(taken), ["a", "b", "c"].map(key));
    }

    #[test]
    fn a_resync_neither_loses_nor_duplicates_a_key_that_is_queued_or_in_flight() {
        let mut queue = WorkQueue::default();
        queue.add(key("in-flight"));
        queue.add(key("queued"));
        assert_eq!(queue.take(at(0)), Some(key("in-flight")));
        queue.add_to_backlog(["in-flight", "queued"].map(key).into());
        assert_eq!(queue.take_from_backlog(at(0)), None);
        assert_eq!([queue.take(at(0)), queue.take(at(0))], [Some(key("queued")), None]);
        queue.done(&key("in-flight"));
        assert_eq!([queue.take(at(0)), queue.take(at(0))], [Some(key("in-flight")), None]);
    }

    #[test]
    fn a_key_is_deduplicated_and_never_processed_concurrently() {
        let mut queue = WorkQueue::default();
        queue.add(key("a"));
        queue.add(key("a"));
        assert_eq!(queue.take(at(0)), Some(key("a")));
        queue.add(key("a"));
        assert_eq!(queue.take(at(0)), None, "it is being worked on");
        queue.done(&key("a"));
        assert_eq!(queue.take(at(0)), Some(key("a")), "it became dirty meanwhile");
        queue.done(&key("a"));
        assert_eq!(queue.take(at(0)), None);
        assert!(queue.is_idle());
    }

    #[test]
    fn the_earliest_delay_wins() {
        let mut queue = WorkQueue::default();
        queue.add_at(key("a"), at(100));
        queue.add_at(key("a"), at(50));
        queue.add_at(key("a"), at(200));
        assert_eq!(queue.next_due(), Some(at(50)));
        assert_eq!(queue.take(at(49)), None);
        assert_eq!(queue.take(at(50)), Some(key("a")));
        queue.done(&key("a"));
        assert!(queue.is_idle());
    }

    #[test]
    fn delays_double_until_success() {
        let mut queue = WorkQueue::default();
        for expected in [5, 10, 20, 40] {
            queue.add_backed_off(key("a"), at(0));
            assert_eq!(queue.next_due(), Some(at(expected)));
            queue.take(at(expected));
            queue.done(&key("a"));
        }
        queue.succeeded(&key("a"));
        queue.add_backed_off(key("a"), at(0));
        assert_eq!(queue.next_due(), Some(at(5)));
    }

    #[test]
    fn repeated_short_delays_are_throttled_until_the_series_ends() {
        let (mut queue, mut now, mut delays) = (WorkQueue::default(), at(0), Vec::new());
        for _ in 0..12 {
            queue.requeue(&key("a"), Some(Duration::ZERO), now);
            let due = queue.next_due().unwrap();
            delays.push(due.duration_since(now).as_millis());
            now = due;
            queue.take(now);
            queue.done(&key("a"));
        }
        assert_eq!(delays, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1000, 1000]);
        queue.requeue(&key("a"), None, now);
        assert_eq!((queue.entries(), queue.timers()), (0, 0));
        queue.requeue(&key("a"), Some(Duration::from_millis(7)), at(0));
        assert_eq!(queue.next_due(), Some(at(7)));
    }
}

//! The cache for the parsed JSON of objects. A parsed value takes ten times as much memory as the stored bytes, so it
//! is not kept for the object's whole lifetime.
//!
//! A newly parsed value stays cached while it is among the most recent ones, so that a write and its watchers share it.
//! A value that is requested again soon after its eviction joins the working set, and stays until
//! [`evict_unused_values`] finds it unused or newer members displace it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use serde_json::Value;

/// The capacity of the queue of recently parsed values, measured in the stored bytes of their objects.
const LATEST_BYTES_MAX: usize = 1 << 20;
/// The capacity of the working set, measured in the same way.
const WORKING_SET_BYTES_MAX: usize = 40 << 20;
/// The number of recent values that are kept regardless of their size: the old and the new state of a write.
const LATEST_MIN: usize = 2;

pub(super) static VALUE_CACHE: ValueCache = ValueCache::new();

/// Evicts the parsed JSON of objects that have not been accessed since the previous call. A server should call this
/// about twice a minute.
pub fn evict_unused_values() {
    VALUE_CACHE.end_period();
}

/// The cache slot for one object's parsed JSON.
#[derive(Default)]
pub(super) struct CachedValue(OnceLock<Arc<Slot>>);

type Slot = Mutex<State>;

#[derive(Default)]
struct State {
    value: Option<Arc<Value>>,
    /// The period in which the value was last accessed.
    last_used_period: Option<u64>,
    in_working_set: bool,
}

/// Tracks all cached values for eviction.
pub(super) struct ValueCache {
    period: AtomicU64,
    latest: Mutex<RecentValues>,
    working_set: Mutex<RecentValues>,
}

struct RecentValues {
    slots: VecDeque<(Weak<Slot>, usize)>,
    bytes: usize,
}

impl RecentValues {
    const fn new() -> Self {
        Self {
            slots: VecDeque::new(),
            bytes: 0,
        }
    }
}

impl CachedValue {
    /// Returns the cached value, calling `parse` if there is none. `bytes` is the object's stored size.
    pub(super) fn get(&self, cache: &ValueCache, bytes: usize, parse: impl FnOnce() -> Arc<Value>) -> Arc<Value> {
        let (slot, period) = (self.0.get_or_init(Arc::default), cache.period.load(Ordering::Relaxed));
        let mut state = slot.lock();
        let used_before = state.last_used_period.replace(period);
        if let Some(value) = &state.value {
            return Arc::clone(value);
        }
        let (value, joins_working_set) = (parse(), used_before.is_some_and(|before| before + 1 >= period));
        (state.value, state.in_working_set) = (Some(Arc::clone(&value)), joins_working_set);
        drop(state);
        cache.add(slot, bytes, joins_working_set);
        value
    }

    /// Returns the value if it is cached. This does not count as an access.
    pub(super) fn peek(&self) -> Option<Arc<Value>> {
        self.0.get()?.lock().value.clone()
    }

    pub(super) fn evict(&self) {
        drop(self.0.get().map(|slot| std::mem::take(&mut *slot.lock())));
    }
}

impl ValueCache {
    const fn new() -> Self {
        Self {
            period: AtomicU64::new(0),
            latest: Mutex::new(RecentValues::new()),
            working_set: Mutex::new(RecentValues::new()),
        }
    }

    fn add(&self, slot: &Arc<Slot>, bytes: usize, to_working_set: bool) {
        let (mut queue, bytes_max) = if to_working_set {
            (self.working_set.lock(), WORKING_SET_BYTES_MAX)
        } else {
            (self.latest.lock(), LATEST_BYTES_MAX)
        };
        queue.slots.push_back((Arc::downgrade(slot), bytes));
        queue.bytes += bytes;
        let mut evicted = Vec::new();
        while queue.bytes > bytes_max
            && queue.slots.len() > LATEST_MIN
            && let Some((oldest, bytes)) = queue.slots.pop_front()
        {
            queue.bytes -= bytes;
            evicted.extend(oldest.upgrade());
        }
        // Release the lock first: dropping a value takes microseconds and must not block other threads.
        drop(queue);
        for slot in evicted {
            let mut state = slot.lock();
            let value = if state.in_working_set == to_working_set {
                state.value.take()
            } else {
                None
            };
            drop((state, value));
        }
    }

    fn end_period(&self) {
        let ended = self.period.fetch_add(1, Ordering::Relaxed);
        let evict_if_unused = |slot: &Weak<Slot>| {
            let Some(slot) = slot.upgrade() else { return false };
            let mut state = slot.lock();
            if state.last_used_period < Some(ended) {
                *state = State::default();
            }
            state.value.is_some()
        };
        let latest: Vec<Weak<Slot>> = self
            .latest
            .lock()
            .slots
            .iter()
            .map(|(slot, _)| Weak::clone(slot))
            .collect();
        for slot in &latest {
            evict_if_unused(slot);
        }
        let mut slots = std::mem::replace(&mut *self.working_set.lock(), RecentValues::new()).slots;
        slots.retain(|(slot, _)| evict_if_unused(slot));
        let mut working_set = self.working_set.lock();
        working_set.bytes += slots.iter().map(|(_, bytes)| bytes).sum::<usize>();
        working_set.slots.append(&mut slots);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accesses each value and returns how many had to be parsed.
    fn scan(cache: &ValueCache, trees: &[CachedValue]) -> usize {
        let mut parsed = 0;
        for tree in trees {
            tree.get(cache, LATEST_BYTES_MAX / 10, || {
                parsed += 1;
                Arc::default()
            });
        }
        parsed
    }

    fn cached_count(trees: &[CachedValue]) -> usize {
        trees.iter().filter_map(CachedValue::peek).count()
    }

    #[test]
    fn a_single_scan_caches_few_values_and_the_working_set_stays_while_used() {
        let (cache, trees) = (
            ValueCache::new(),
            Vec::from_iter(std::iter::repeat_with(CachedValue::default).take(100)),
        );
        assert_eq!((scan(&cache, &trees), cached_count(&trees)), (100, 10));
        assert_eq!((scan(&cache, &trees), cached_count(&trees)), (90, 100));
        for _ in 0..3 {
            cache.end_period();
            assert_eq!(scan(&cache, &trees[..50]), 0);
        }
        assert_eq!(cached_count(&trees), 50);
        cache.end_period();
        cache.end_period();
        assert_eq!(cached_count(&trees), 0);
        assert_eq!(
            (scan(&cache, &trees), cached_count(&trees)),
            (100, 10),
            "a much later scan counts as a first access"
        );
    }

    #[test]
    fn a_replaced_object_does_not_join_the_working_set_on_its_next_access() {
        let (cache, trees) = (
            ValueCache::new(),
            Vec::from_iter(std::iter::repeat_with(CachedValue::default).take(100)),
        );
        scan(&cache, &trees);
        trees.iter().for_each(CachedValue::evict);
        assert_eq!((scan(&cache, &trees), cached_count(&trees)), (100, 10));
    }
}

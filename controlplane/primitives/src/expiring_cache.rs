//! A cache whose entries expire and whose size is bounded.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Instant;

/// Keeps two generations of entries, and drops the older one when the newer one is full. No operation has to search for
/// an entry to evict.
///
/// Each entry has a weight, such as 1 or its size in bytes. The total stays within the capacity, provided that no single
/// weight exceeds half of it. The most recent insertions that together weigh half of the capacity are always kept.
#[derive(Debug)]
pub struct ExpiringCache<K, V> {
    newer: HashMap<K, Entry<V>>,
    older: HashMap<K, Entry<V>>,
    /// The weight of all insertions into `newer`, including entries that have since been replaced or removed.
    newer_weight: usize,
    capacity: usize,
}

#[derive(Debug)]
struct Entry<V> {
    value: V,
    expires_at: Instant,
}

impl<K: Eq + Hash, V> ExpiringCache<K, V> {
    /// Creates an empty cache. `capacity` has the same unit as the weights.
    pub fn new(capacity: usize) -> Self {
        Self {
            newer: HashMap::new(),
            older: HashMap::new(),
            newer_weight: 0,
            capacity,
        }
    }

    /// Returns the value unless it has expired.
    pub fn get(&self, key: &K, now: Instant) -> Option<&V> {
        let entry = self.newer.get(key).or_else(|| self.older.get(key))?;
        (now < entry.expires_at).then_some(&entry.value)
    }

    /// Returns whether there is an entry, even an expired one.
    pub fn contains(&self, key: &K) -> bool {
        self.newer.contains_key(key) || self.older.contains_key(key)
    }

    /// Adds or replaces an entry with the weight 1.
    pub fn insert(&mut self, key: K, value: V, expires_at: Instant) {
        self.insert_weighted(key, value, 1, expires_at);
    }

    /// Adds or replaces an entry.
    pub fn insert_weighted(&mut self, key: K, value: V, weight: usize, expires_at: Instant) {
        if self.newer_weight + weight > self.capacity / 2 {
            self.older = std::mem::take(&mut self.newer);
            self.newer_weight = 0;
        }
        self.newer_weight += weight;
        self.newer.insert(key, Entry { value, expires_at });
    }

    /// Removes an entry, if there is one.
    pub fn remove(&mut self, key: &K) {
        self.newer.remove(key);
        self.older.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[expect(clippy::disallowed_methods, reason = "only the clock can create an Instant")]
    fn any_instant() -> Instant {
        Instant::now()
    }

    #[test]
    fn an_expired_entry_is_known_but_not_returned() {
        let now = any_instant();
        let mut cache = ExpiringCache::new(10);
        cache.insert("key", 1, now + SECOND);
        assert_eq!(cache.get(&"key", now), Some(&1));
        assert_eq!(cache.get(&"key", now + SECOND), None);
        assert!(cache.contains(&"key") && !cache.contains(&"other"));
    }

    #[test]
    fn a_full_cache_drops_its_older_half() {
        let now = any_instant();
        let mut cache = ExpiringCache::new(4);
        (0..5).for_each(|key| cache.insert(key, (), now + SECOND));
        assert_eq!(Vec::from_iter((0..5).filter(|key| cache.contains(key))), [2, 3, 4]);
    }

    #[test]
    fn a_replaced_value_does_not_reappear() {
        let now = any_instant();
        let mut cache = ExpiringCache::new(2);
        cache.insert("key", "allowed", now + SECOND * 60);
        cache.insert("key", "denied", now + SECOND);
        assert_eq!(cache.get(&"key", now + SECOND), None);
        cache.remove(&"key");
        assert!(!cache.contains(&"key"));
    }

    proptest! {
        #[test]
        fn the_cache_is_bounded_and_keeps_the_latest_values(
            insertions in prop::collection::vec((0_u8..30, 1_usize..=10), 0..100),
        ) {
            const CAPACITY: usize = 40;
            let now = any_instant();
            let mut cache = ExpiringCache::new(CAPACITY);
            let mut latest = HashMap::new();
            for (index, &(key, weight)) in insertions.iter().enumerate() {
                cache.insert_weighted(key, index, weight, now + SECOND);
                latest.insert(key, index);
                let entries = cache.newer.values().chain(cache.older.values());
                prop_assert!(entries.map(|entry| insertions[entry.value].1).sum::<usize>() <= CAPACITY);
            }
            let mut recent_weight = 0;
            for (key, weight) in insertions.iter().rev() {
                recent_weight += weight;
                match cache.get(key, now) {
                    Some(index) => prop_assert_eq!(*index, latest[key]),
                    None => prop_assert!(recent_weight > CAPACITY / 2),
                }
            }
        }
    }
}

//! Carries costly values over from one table to the next.

use std::collections::HashMap;
use std::hash::Hash;

/// The values that the current table has used, and the remaining ones of the previous table.
pub(crate) struct Cache<K, V>(HashMap<K, V>, HashMap<K, V>);

impl<K, V> Default for Cache<K, V> {
    fn default() -> Self {
        Self(HashMap::new(), HashMap::new())
    }
}

impl<K: Clone + Eq + Hash, V: Clone> Cache<K, V> {
    pub(crate) fn get(&mut self, key: &K, create: impl FnOnce() -> V) -> V {
        let reuse = || self.1.remove(key).unwrap_or_else(create);
        self.0.entry(key.clone()).or_insert_with(reuse).clone()
    }

    pub(crate) fn forget_unused(&mut self) {
        self.1 = std::mem::take(&mut self.0);
    }
}

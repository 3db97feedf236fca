//! Assigns the endpoints of each chain a range of keys in one of a fixed number of maps.
//!
//! In a small table, each rule has its own anonymous map, which is easier to read. But the kernel searches all maps of
//! a table whenever it adds one. A single map would be as slow, because each new rule checks all elements of its map.

use std::collections::HashMap;
use std::ops::Range;

use super::rules::hash;

/// The number of Services from which a table uses shared maps.
pub(super) const SERVICES_MIN: usize = 500;

#[derive(Default)]
pub(crate) struct SharedMaps {
    /// Keys are not reused.
    next_key: u32,
    slots: HashMap<String, Slot>,
    /// The slots that the last transaction gave up. The next one deletes them, because a packet may still have been
    /// passing the old rule.
    pub(super) retired: Vec<Slot>,
}

#[derive(Clone)]
pub(super) struct Slot {
    pub(super) map: u8,
    pub(super) keys: Range<u32>,
}

pub(super) fn map_name(map: u8) -> String {
    format!("endpoints-{map}")
}

impl SharedMaps {
    pub(super) fn assign(&mut self, chain: &str, count: usize) -> Slot {
        let start = self.next_key;
        self.next_key += u32::try_from(count).expect("a Service has fewer endpoints than 2^32");
        let slot = Slot {
            map: hash(chain.as_bytes()).to_le_bytes()[0],
            keys: start..self.next_key,
        };
        self.slots.insert(chain.to_owned(), slot.clone());
        slot
    }

    pub(super) fn retire(&mut self, chain: &str) {
        self.retired.extend(self.slots.remove(chain));
    }

    /// Returns whether the table must be replaced, so that the keys start from zero again.
    pub(super) fn is_exhausted(&self) -> bool {
        self.next_key > u32::MAX / 2
    }
}

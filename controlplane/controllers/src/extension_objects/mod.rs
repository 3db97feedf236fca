//! What the garbage collector and the namespace controller know about the objects of extension API servers.
//!
//! These objects are not in the store. The master lists them in rounds and publishes the results here. A controller
//! that needs to be sure that an object does not exist requests another round and waits for it.

mod listing;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use trierarch_api::ObjectKey;

pub(crate) use self::listing::Listing;
pub use self::listing::{Entry, Found};
use crate::cluster::Cluster;
use crate::framework::reconciler::Reconciler as _;
use crate::garbage_collector::{Collector, may_need_collection};

/// The latest listing. The default stands for a cluster without extension servers.
#[derive(Default)]
pub struct ExtensionObjects(Mutex<State>);

#[derive(Default)]
struct State {
    listing: Option<Arc<Listing>>,
    is_round_requested: bool,
    /// The objects that the garbage collector must look at again after the next round.
    interested: BTreeSet<ObjectKey>,
    collector: Option<mpsc::UnboundedSender<ObjectKey>>,
}

impl ExtensionObjects {
    /// Records whether any extension server is registered.
    pub fn set_has_servers(&self, has_servers: bool) {
        let mut state = self.0.lock();
        if has_servers {
            state.listing.get_or_insert_default();
        } else {
            state.replace(None, Vec::new());
        }
    }

    /// Publishes a round's results by API version. `revision` is that of a linearizable read before the round.
    pub fn publish(&self, cluster: &dyn Cluster, revision: u64, found: Vec<(String, Found)>) {
        let last = self.listing().unwrap_or_default();
        let next = last.next(revision, found);
        let collectable = next
            .entries
            .iter()
            .filter(|(_, entry)| may_need_collection(&entry.object));
        let mut keys = Vec::from_iter(collectable.map(|(key, _)| key.clone()));
        let has_new_kinds = next.kinds.keys().any(|resource| !last.kinds.contains_key(resource));
        let next = Some(Arc::new(next));
        if has_new_kinds {
            // Any stored object may have an owner of such a kind. Those stored after this line see the new listing.
            self.0.lock().listing.clone_from(&next);
            keys.extend(Collector::new(cluster.registry(), Arc::default()).all(&*cluster.snapshot()));
        }
        self.0.lock().replace(next, keys);
    }

    /// Returns the object with this key, if it belongs to an extension server.
    pub fn entry(&self, key: &ObjectKey) -> Option<Entry> {
        self.listing()?.entries.get(key).cloned()
    }

    /// Asks for the next round to begin soon.
    pub fn request_round(&self) {
        self.0.lock().is_round_requested = true;
    }

    /// Returns whether a round was requested since the last call.
    pub fn take_request(&self) -> bool {
        std::mem::take(&mut self.0.lock().is_round_requested)
    }

    pub(crate) fn listing(&self) -> Option<Arc<Listing>> {
        self.0.lock().listing.clone()
    }

    /// Returns the channel of the keys that the garbage collector must reconcile because of a round.
    pub(crate) fn alarms(&self) -> mpsc::UnboundedReceiver<ObjectKey> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().collector = Some(sender);
        receiver
    }

    /// Makes the garbage collector reconcile `key` when `seen` is no longer the latest listing.
    pub(crate) fn wake_after(&self, seen: &Arc<Listing>, key: ObjectKey) {
        let mut state = self.0.lock();
        if state.listing.as_ref().is_some_and(|latest| Arc::ptr_eq(latest, seen)) {
            state.interested.insert(key);
        } else {
            state.wake(key);
        }
    }
}

impl State {
    fn replace(&mut self, listing: Option<Arc<Listing>>, affected: Vec<ObjectKey>) {
        self.listing = listing;
        for key in std::mem::take(&mut self.interested).into_iter().chain(affected) {
            self.wake(key);
        }
    }

    fn wake(&self, key: ObjectKey) {
        if let Some(collector) = &self.collector {
            let _the_collector_may_have_stopped = collector.send(key);
        }
    }
}

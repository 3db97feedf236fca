//! Distributes changes from the apply task to watchers.
//!
//! The apply task passes every change to [`Hub::publish`], which adds it to the ring buffers of the watched routes and
//! wakes only their watchers. A route is the first two or three segments of a key (`GROUP/PLURAL/`,
//! `GROUP/PLURAL/NAMESPACE/`), or empty for all keys. A watcher that has fallen behind its ring reads the history from
//! disk until it has caught up, and finds its changes there through `change_index.rs`. A watcher of one index term has
//! a ring of its own (`terms.rs`).
//!
//! Events in a ring are shared by all its watchers. Events read from disk belong to one watcher, so all potentially
//! slow watchers share a memory budget for them, and thousands cost no more than a few dozen. Watchers that consume
//! events immediately, such as those in this process, never wait for the slow ones.

mod change_index;
mod terms;

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use self::change_index::ChangeIndex;
pub(super) use self::change_index::Segment;
use crate::command::Revision;
use crate::state::view::Record;

/// The maximum number of changes, and bytes of values, that a ring holds for watchers that lag slightly.
const RING_EVENTS_MAX: usize = 4096;
const RING_BYTES_MAX: usize = 8 << 20;
/// The memory budget shared by all rings. Each ring keeps at least its last transaction.
const RINGS_BYTES_MAX: usize = 128 << 20;
/// The approximate maximum number of changes, and bytes of values, that one call to [`super::watch::Watcher::next`]
/// returns.
pub(super) const BATCH_EVENTS: usize = 512;
pub(crate) const BATCH_BYTES: usize = 1 << 20;
/// The maximum number of watchers that read the history concurrently.
const HISTORY_READERS_MAX: usize = 4;
/// The memory budget for history held by potentially slow watchers, and the share that a watcher must reserve for each
/// read.
const READ_BYTES_MAX: usize = 64 << 20;
const READ_BYTES: u32 = 4 << 20;

/// The kind of change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key was created or updated.
    Put,
    /// The key was deleted.
    Delete,
}

/// One change of one key. Shared by all watchers.
#[derive(Debug)]
pub struct Event {
    /// The kind of change.
    pub kind: EventKind,
    /// The revision of the transaction that made the change.
    pub revision: Revision,
    /// The new version, or the last version if the key was deleted.
    pub record: Arc<Record>,
    /// The previous version, if there was one.
    pub previous: Option<Arc<Record>>,
    /// A cache of this event's encodings, keyed by encoding, so that each is computed at most once per process.
    pub encoded: Mutex<Vec<(u32, bytes::Bytes)>>,
}

/// The reason why a watch ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The history no longer holds the changes after the requested revision. The client must list again.
    #[error("revision {asked} is compacted; the oldest one kept is {oldest}")]
    Compacted {
        /// The requested revision.
        asked: Revision,
        /// The oldest revision that is still available.
        oldest: Revision,
    },
    /// The store is closing.
    #[error("the store is shutting down")]
    Closed,
}

/// The fan-out point from the apply task to the watchers.
#[derive(Default)]
pub(crate) struct Hub {
    routes: RwLock<HashMap<Vec<u8>, Weak<Route>>>,
    terms: Mutex<terms::TermRoutes>,
    changes: Mutex<ChangeIndex>,
    published: AtomicU64,
    closed: std::sync::atomic::AtomicBool,
    pub(super) history: HistoryReaders,
}

/// The limits for watchers that have fallen behind their rings and read from disk.
pub(super) struct HistoryReaders {
    read_slots: Semaphore,
    budget: Arc<Semaphore>,
    /// Held by the one watcher that extends the index.
    pub(super) backfilling: Arc<tokio::sync::Mutex<()>>,
}

impl Default for HistoryReaders {
    fn default() -> Self {
        Self {
            read_slots: Semaphore::new(HISTORY_READERS_MAX),
            budget: Arc::new(Semaphore::new(READ_BYTES_MAX)),
            backfilling: Arc::default(),
        }
    }
}

impl HistoryReaders {
    pub(super) async fn acquire_read_slot(&self) -> Result<tokio::sync::SemaphorePermit<'_>, WatchError> {
        self.read_slots.acquire().await.map_err(|_closed| WatchError::Closed)
    }

    /// Waits until enough of the memory budget is free for one read, and reserves it.
    pub(super) async fn reserve_budget(&self) -> Result<OwnedSemaphorePermit, WatchError> {
        Arc::clone(&self.budget)
            .acquire_many_owned(READ_BYTES)
            .await
            .map_err(|_closed| WatchError::Closed)
    }

    fn close(&self) {
        self.read_slots.close();
        self.budget.close();
    }
}

/// Shrinks a memory budget permit to the size of `events`, and releases the rest.
pub(super) fn shrink_permit(mut permit: OwnedSemaphorePermit, events: &[Arc<Event>]) -> OwnedSemaphorePermit {
    let event_bytes =
        |event: &Arc<Event>| event.record.value.len() + event.previous.as_ref().map_or(0, |record| record.value.len());
    let bytes = events.iter().map(event_bytes).sum();
    drop(permit.split(permit.num_permits().saturating_sub(bytes)));
    permit
}

/// The recent changes of one route.
pub(super) struct Route {
    ring: Mutex<Ring>,
    pub(super) notify: Notify,
}

#[derive(Default)]
struct Ring {
    events: VecDeque<Arc<Event>>,
    bytes: usize,
    /// Changes at or below this revision are not in the ring.
    floor: Revision,
}

pub(super) enum RingRead {
    Events(Vec<Arc<Event>>),
    Nothing,
    Behind { floor: Revision },
}

impl Hub {
    /// Creates the hub for a store at `revision`.
    pub(crate) fn new(revision: Revision) -> Self {
        Self {
            published: AtomicU64::new(revision),
            changes: Mutex::new(ChangeIndex::new(revision)),
            ..Self::default()
        }
    }

    /// Returns the revision up to which all changes have been published to the routes.
    pub(crate) fn published(&self) -> Revision {
        self.published.load(Ordering::Acquire)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Returns whether the memory budget is exhausted, so that a potentially slow watcher that is behind its ring has
    /// to wait.
    pub(crate) fn is_history_budget_exhausted(&self) -> bool {
        self.history.budget.available_permits() < READ_BYTES as usize
    }

    /// Closes all watches.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.history.close();
        self.wake_all();
    }

    /// Publishes the changes of the revisions up to `revision`.
    pub(crate) fn publish(&self, events: &[Arc<Event>], revision: Revision) {
        let changes = events.iter().flat_map(|event| {
            let terms = event.record.terms.iter().map(AsRef::as_ref);
            indexed_names(&event.record.key, terms).map(|name| (name, event.revision))
        });
        self.changes.lock().record(changes, revision);
        let mut woken: Vec<Arc<Route>> = Vec::new();
        {
            // held until `published` is set, so that a route created meanwhile gets a floor that covers these events
            let routes = self.routes.read();
            if !routes.is_empty() {
                let bytes_max = (RINGS_BYTES_MAX / routes.len()).min(RING_BYTES_MAX);
                for event in events {
                    #[cfg(feature = "planted")]
                    if event.revision % 16 == 7 && crate::planted::is_planted(crate::planted::Bug::LoseWatchEvent) {
                        continue;
                    }
                    for name in routes_of_key(&event.record.key) {
                        let Some(route) = routes.get(name).and_then(Weak::upgrade) else {
                            continue;
                        };
                        route.ring.lock().push(Arc::clone(event), bytes_max);
                        if !woken.iter().any(|known| Arc::ptr_eq(known, &route)) {
                            woken.push(route);
                        }
                    }
                }
            }
            let mut terms = self.terms.lock();
            terms.publish(events, &mut woken);
            self.published.store(revision, Ordering::Release);
        }
        woken.iter().for_each(|route| route.notify.notify_waiters());
    }

    /// Advances to the revision of an installed snapshot. Watchers read the changes that they missed from its history.
    pub(crate) fn skip_to(&self, revision: Revision) {
        let routes = self.routes.write();
        let terms = self.terms.lock();
        *self.changes.lock() = ChangeIndex::new(revision);
        let live_routes = Vec::from_iter(routes.values().filter_map(Weak::upgrade).chain(terms.routes()));
        for route in &live_routes {
            *route.ring.lock() = Ring {
                floor: revision,
                ..Ring::default()
            };
        }
        self.published.store(revision, Ordering::Release);
        drop((routes, terms));
        live_routes.iter().for_each(|route| route.notify.notify_waiters());
    }

    /// Records that the history up to and including `compacted` is gone.
    pub(crate) fn follow_compaction(&self, compacted: Revision) {
        self.changes.lock().follow_compaction(compacted);
    }

    /// Returns the latest revision up to which a watcher at `after` is known to have missed nothing.
    pub(crate) fn unchanged_upto(&self, prefix: &[u8], term: Option<&[u8]>, after: Revision) -> Revision {
        indexed_name(prefix, term).map_or(after, |name| self.changes.lock().unchanged_upto(name, after))
    }

    /// Returns the first [`BATCH_EVENTS`] revisions in `(after, upto]` that may concern a watcher, or `None` if they
    /// are not known.
    pub(crate) fn missed_revisions(
        &self,
        prefix: &[u8],
        term: Option<&[u8]>,
        after: Revision,
        upto: Revision,
    ) -> Option<Vec<Revision>> {
        let changes = self.changes.lock();
        let revisions = changes.changes_after(indexed_name(prefix, term)?, after)?;
        Some(revisions.take_while(|one| *one <= upto).take(BATCH_EVENTS).collect())
    }

    /// Returns the revision up to which the index lacks changes that a watcher at `after` needs, if it can take them.
    pub(super) fn unindexed_upto(&self, prefix: &[u8], term: Option<&[u8]>, after: Revision) -> Option<Revision> {
        indexed_name(prefix, term).and_then(|_| self.changes.lock().missing_upto(after))
    }

    /// Adds changes from the history to the index. `upto` is the result of [`Hub::unindexed_upto`].
    pub(super) fn backfill(&self, changes: Segment, upto: Revision) {
        self.changes.lock().backfill(changes, upto);
    }

    /// Evicts the changes up to and including `revision` from the rings.
    pub(crate) fn evict_upto(&self, revision: Revision) {
        self.terms.lock().remove_unused();
        self.live_routes().iter().for_each(|route| route.evict_upto(revision));
    }

    /// Wakes all watchers so that they recheck their position.
    pub(crate) fn wake_all(&self) {
        self.live_routes()
            .iter()
            .for_each(|route| route.notify.notify_waiters());
    }

    fn live_routes(&self) -> Vec<Arc<Route>> {
        let mut routes = Vec::from_iter(self.routes.read().values().filter_map(Weak::upgrade));
        routes.extend(self.terms.lock().routes());
        routes
    }

    /// Creates a route for one watcher of the records that have an index term.
    pub(super) fn create_term_route(&self, term: &[u8]) -> Arc<Route> {
        // `published` changes only under this lock.
        let mut terms = self.terms.lock();
        terms.create(term, self.published())
    }

    pub(super) fn get_or_create_route(&self, name: &[u8]) -> Arc<Route> {
        if let Some(route) = self.routes.read().get(name).and_then(Weak::upgrade) {
            return route;
        }
        let mut routes = self.routes.write();
        if let Some(route) = routes.get(name).and_then(Weak::upgrade) {
            return route;
        }
        routes.retain(|_, route| route.strong_count() > 0);
        let route = Route::new(self.published());
        routes.insert(name.to_vec(), Arc::downgrade(&route));
        route
    }
}

impl Route {
    fn new(floor: Revision) -> Arc<Self> {
        Arc::new(Self {
            ring: Mutex::new(Ring {
                floor,
                ..Ring::default()
            }),
            notify: Notify::new(),
        })
    }

    /// Evicts the changes up to and including `revision`.
    pub(super) fn evict_upto(&self, revision: Revision) {
        let evicted = self.ring.lock().take_upto(revision);
        drop(evicted);
    }

    /// Returns the changes under `prefix` in `(after, published]`. Later changes are excluded because their transaction
    /// may be only partly in the ring.
    pub(super) fn read(&self, prefix: &[u8], after: Revision, published: Revision) -> RingRead {
        let ring = self.ring.lock();
        if after < ring.floor {
            return RingRead::Behind { floor: ring.floor };
        }
        let start = ring.events.partition_point(|event| event.revision <= after);
        let mut events: Vec<Arc<Event>> = Vec::new();
        let mut bytes = 0;
        let published_events = ring
            .events
            .range(start..)
            .take_while(|event| event.revision <= published);
        for event in published_events.filter(|event| event.record.key.starts_with(prefix)) {
            let is_batch_full = events.len() >= BATCH_EVENTS || bytes >= BATCH_BYTES;
            if events
                .last()
                .is_some_and(|last| is_batch_full && last.revision != event.revision)
            {
                break;
            }
            bytes += event.record.value.len();
            events.push(Arc::clone(event));
        }
        if events.is_empty() {
            RingRead::Nothing
        } else {
            RingRead::Events(events)
        }
    }
}

impl Ring {
    fn take_upto(&mut self, revision: Revision) -> Vec<Arc<Event>> {
        let count = self.events.partition_point(|event| event.revision <= revision);
        let taken: Vec<Arc<Event>> = self.events.drain(..count).collect();
        self.bytes -= taken.iter().map(|event| event.record.value.len()).sum::<usize>();
        self.floor = taken.last().map_or(self.floor, |last| last.revision);
        self.events.shrink_to(2 * self.events.len());
        taken
    }

    fn push(&mut self, event: Arc<Event>, bytes_max: usize) {
        self.bytes += event.record.value.len();
        let last = event.revision;
        self.events.push_back(event);
        let has_others = |events: &VecDeque<Arc<Event>>| events.front().is_some_and(|first| first.revision != last);
        while self.events.len() > RING_EVENTS_MAX || (self.bytes > bytes_max && has_others(&self.events)) {
            let Some(event) = self.events.pop_front() else { break };
            self.bytes -= event.record.value.len();
            // once a transaction's first event is evicted, the whole transaction must be read from the history
            self.floor = event.revision;
            while self.events.front().is_some_and(|next| next.revision == self.floor) {
                let Some(next) = self.events.pop_front() else { break };
                self.bytes -= next.record.value.len();
            }
        }
    }
}

/// Returns the bytes up to and including the `count`th slash, or `None` if there are fewer slashes.
fn segments(bytes: &[u8], count: usize) -> Option<&[u8]> {
    let (end, _) = bytes
        .iter()
        .enumerate()
        .filter(|(_, byte)| **byte == b'/')
        .nth(count.checked_sub(1)?)?;
    bytes.get(..=end)
}

/// Returns the route on which all changes under `prefix` are published.
pub(super) fn route_of_prefix(prefix: &[u8]) -> &[u8] {
    segments(prefix, 3).or_else(|| segments(prefix, 2)).unwrap_or_default()
}

/// Returns the routes on which a change to `key` is published.
fn routes_of_key(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    [Some(&[] as &[u8]), segments(key, 2), segments(key, 3)]
        .into_iter()
        .flatten()
}

/// Returns the names under which a change of a record is indexed. The empty route has every change, and needs no index.
fn indexed_names<'a>(key: &'a [u8], terms: impl Iterator<Item = &'a [u8]>) -> impl Iterator<Item = &'a [u8]> {
    routes_of_key(key).chain(terms).filter(|name| !name.is_empty())
}

/// Returns a name under which all changes for a watcher are indexed.
fn indexed_name<'a>(prefix: &'a [u8], term: Option<&'a [u8]>) -> Option<&'a [u8]> {
    Some(term.unwrap_or_else(|| route_of_prefix(prefix))).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests;

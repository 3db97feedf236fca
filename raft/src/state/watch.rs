//! Watches: streams of changes in revision order from a given revision, without gaps or duplicates.
//!
//! [`super::hub`] describes how changes reach a watcher.

use std::io;
use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use super::db::EventQuery;
pub use super::hub::{Event, EventKind, WatchError};
use super::hub::{RingRead, Route, route_of_prefix, shrink_permit};
use crate::command::Revision;
use crate::state::shared::Shared;

/// The number of revisions that are added to the index with one read.
const BACKFILL_REVISIONS: u64 = 1 << 14;

/// A position in the stream of changes below a key prefix.
pub struct Watcher {
    shared: Arc<Shared>,
    runtime: tokio::runtime::Handle,
    route: Arc<Route>,
    prefix: Vec<u8>,
    term: Option<bytes::Bytes>,
    /// All changes up to and including this revision have been returned.
    after: Revision,
    may_be_slow: bool,
    /// The memory budget held for events read from disk. The next call of [`Watcher::next`] releases it.
    budget: Option<OwnedSemaphorePermit>,
}

impl Watcher {
    /// Creates a watcher for the changes under `prefix` after revision `after`.
    ///
    /// # Errors
    /// Returns [`WatchError::Compacted`] if the history does not reach back that far, and [`WatchError::Closed`] if the
    /// store is closed.
    pub(crate) fn new(
        shared: Arc<Shared>,
        runtime: tokio::runtime::Handle,
        prefix: &[u8],
        after: Revision,
    ) -> Result<Self, WatchError> {
        let route = shared.hub().get_or_create_route(route_of_prefix(prefix));
        let watcher = Self {
            shared,
            runtime,
            route,
            prefix: prefix.to_vec(),
            term: None,
            after,
            may_be_slow: false,
            budget: None,
        };
        watcher.check_not_compacted()?;
        watcher.check_not_lost()?;
        if watcher.shared.hub().is_closed() {
            return Err(WatchError::Closed);
        }
        Ok(watcher)
    }

    /// Restricts the watch to the records that have an index term. A change that removes the term from a record without
    /// deleting the record is not reported.
    #[must_use]
    pub fn with_term(self, term: bytes::Bytes) -> Self {
        Self {
            route: self.shared.hub().create_term_route(&term),
            term: Some(term),
            ..self
        }
    }

    /// Marks the consumer as possibly slow, such as a client that stops reading. Events that the watcher reads from
    /// disk then count against a shared memory budget.
    #[must_use]
    pub fn that_may_be_slow(self) -> Self {
        Self {
            may_be_slow: true,
            ..self
        }
    }

    /// Returns whether this watcher holds part of the shared memory budget. Other watchers may then have to wait until
    /// [`Watcher::next`] is called again.
    pub fn holds_budget(&self) -> bool {
        self.budget.as_ref().is_some_and(|permit| permit.num_permits() > 0)
    }

    /// Waits for the next changes under the prefix and returns them in order: all events of at least one transaction.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Returns [`WatchError::Compacted`] if the watcher has fallen behind the retained history.
    pub async fn next(&mut self) -> Result<Vec<Arc<Event>>, WatchError> {
        self.budget = None;
        loop {
            let route = Arc::clone(&self.route);
            let woken = route.notify.notified();
            tokio::pin!(woken);
            // From here on, no notification is missed.
            woken.as_mut().enable();
            if self.shared.hub().is_closed() {
                return Err(WatchError::Closed);
            }
            self.check_not_lost()?;
            let published = self.shared.hub().published();
            match self.route.read(&self.prefix, self.after, published) {
                RingRead::Events(events) => {
                    self.after = events.last().map_or(self.after, |event| event.revision);
                    if self.term.is_some() {
                        // No other watcher reads this ring.
                        self.route.evict_upto(self.after);
                    }
                    return Ok(events);
                }
                RingRead::Nothing => {
                    self.after = self.after.max(published);
                    woken.await;
                }
                RingRead::Behind { floor } => {
                    let events = self.read_history(floor).await?;
                    if !events.is_empty() {
                        return Ok(events);
                    }
                }
            }
        }
    }

    /// Returns the revision up to and including which [`Watcher::next`] has returned every change. A bookmark may
    /// report this revision. It also advances when other prefixes change.
    pub fn progress(&self) -> Revision {
        let published = self.shared.hub().published();
        match self.route.read(&self.prefix, self.after, published) {
            RingRead::Nothing if self.check_not_lost().is_ok() => self.after.max(published),
            RingRead::Nothing | RingRead::Events(_) | RingRead::Behind { .. } => self.after,
        }
    }

    async fn read_history(&mut self, floor: Revision) -> Result<Vec<Arc<Event>>, WatchError> {
        self.backfill_index().await?;
        let hub = self.shared.hub();
        let missed = hub.missed_revisions(&self.prefix, self.term.as_deref(), self.after, floor);
        if missed.as_ref().is_some_and(Vec::is_empty) {
            self.after = floor;
            return Ok(Vec::new());
        }
        let upto = missed.as_deref().and_then(<[_]>::last).map_or(floor, |last| *last);
        let history = &hub.history;
        // Reserve the budget before taking a read slot, so that waiting for it does not block other readers.
        let permit = if self.may_be_slow {
            Some(history.reserve_budget().await?)
        } else {
            None
        };
        let _read_slot = history.acquire_read_slot().await?;
        self.check_not_compacted()?;
        let (shared, prefix, after) = (Arc::clone(&self.shared), self.prefix.clone(), self.after);
        let term = self.term.clone();
        let reading = move || {
            shared.db()?.events(&EventQuery {
                prefix: &prefix,
                term: term.as_ref(),
                after,
                upto,
                only_at: missed.as_deref(),
            })
        };
        let slice = self.read_disk(reading).await?;
        // A compaction may have removed entries during the read.
        self.check_not_compacted()?;
        self.budget = permit.map(|room| shrink_permit(room, &slice.events));
        self.after = slice.upto.max(self.after);
        Ok(slice.events)
    }

    /// Extends the index of changes back to this watcher's position. After a restart, each of thousands of watchers
    /// would otherwise scan the same part of the history.
    async fn backfill_index(&self) -> Result<(), WatchError> {
        let hub = self.shared.hub();
        let unindexed_upto = || hub.unindexed_upto(&self.prefix, self.term.as_deref(), self.after);
        while unindexed_upto().is_some() {
            let turn = Arc::clone(&hub.history.backfilling).lock_owned().await;
            self.check_not_compacted()?;
            let Some(upto) = unindexed_upto() else { break };
            let (shared, after) = (
                Arc::clone(&self.shared),
                self.after.max(upto.saturating_sub(BACKFILL_REVISIONS)),
            );
            // The result is kept even if this watcher is cancelled.
            let reading = move || {
                let changes = shared.db()?.index_changes(after, upto)?;
                // A compaction may have removed entries during the read.
                if shared.compacted() <= after {
                    shared.hub().backfill(changes, upto);
                }
                drop(turn);
                Ok(())
            };
            self.read_disk(reading).await?;
        }
        Ok(())
    }

    async fn read_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, WatchError> {
        match self.shared.environment.blocking_on(&self.runtime, read).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(error)) => {
                if !self.shared.hub().is_closed() {
                    tracing::error!(%error, "Could not read the history");
                }
                Err(WatchError::Closed)
            }
            Err(_runtime_gone) => Err(WatchError::Closed),
        }
    }

    /// Fails if this watcher has seen changes that were lost. Volatile changes are lost when a majority of the members
    /// loses power.
    fn check_not_lost(&self) -> Result<(), WatchError> {
        let oldest = self.shared.end_of_gap(self.after);
        oldest.map_or(Ok(()), |oldest| {
            Err(WatchError::Compacted {
                asked: self.after,
                oldest,
            })
        })
    }

    fn check_not_compacted(&self) -> Result<(), WatchError> {
        let oldest = self.shared.compacted();
        if self.after < oldest {
            Err(WatchError::Compacted {
                asked: self.after,
                oldest,
            })
        } else {
            Ok(())
        }
    }
}

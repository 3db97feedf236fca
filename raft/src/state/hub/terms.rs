//! The routes of watchers that follow one index term, such as the pods of one node. A change wakes only the watchers
//! of its own terms, however many others watch the same prefix.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::{Arc, Weak};

use super::{Event, RING_BYTES_MAX, Revision, Route};

/// The memory budget of all terms. Only watchers that lag use their share, because the others empty their rings.
const TERMS_BYTES_MAX: usize = 512 << 20;
const SLOTS: u16 = 1 << 14;

#[derive(Default)]
pub(super) struct TermRoutes {
    routes: HashMap<Vec<u8>, Vec<Weak<Route>>>,
    /// The revision of the last change of any term that hashes to each slot. When a member fails, thousands of watchers
    /// resume on another one. This shows that most of them have missed nothing, and need not scan the history.
    changed_at: HashMap<u16, Revision>,
    /// `changed_at` does not cover the changes up to this revision.
    known_after: Revision,
}

impl TermRoutes {
    pub(super) fn new(revision: Revision) -> Self {
        Self {
            known_after: revision,
            ..Self::default()
        }
    }

    pub(super) fn skip_to(&mut self, revision: Revision) {
        self.known_after = revision;
        self.changed_at.clear();
    }

    /// Adds the events to the routes of their terms, and appends those routes to `woken`.
    pub(super) fn publish(&mut self, events: &[Arc<Event>], woken: &mut Vec<Arc<Route>>) {
        let bytes_max = (TERMS_BYTES_MAX / self.routes.len().max(1)).min(RING_BYTES_MAX);
        for event in events {
            for term in &event.record.terms {
                self.changed_at.extend(slots(term).map(|slot| (slot, event.revision)));
                let routes = self.routes.get(term.as_ref()).into_iter().flatten();
                for route in routes.filter_map(Weak::upgrade) {
                    route.ring.lock().push(Arc::clone(event), bytes_max);
                    woken.push(route);
                }
            }
        }
    }

    pub(super) fn create(&mut self, term: &[u8]) -> Arc<Route> {
        if self.routes.len() == self.routes.capacity() {
            self.remove_unused();
            self.routes.reserve(self.routes.len());
        }
        let [first, second] = slots(term).map(|slot| self.changed_at.get(&slot).copied());
        let route = Route::new(first.min(second).unwrap_or(self.known_after));
        let routes = self.routes.entry(term.to_vec()).or_default();
        routes.retain(|route| route.strong_count() > 0);
        routes.push(Arc::downgrade(&route));
        route
    }

    pub(super) fn remove_unused(&mut self) {
        self.routes.retain(|_, routes| {
            routes.retain(|route| route.strong_count() > 0);
            !routes.is_empty()
        });
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = Arc<Route>> {
        self.routes.values().flatten().filter_map(Weak::upgrade)
    }
}

/// Returns two slots for a term. Other terms rarely overwrite both.
fn slots(term: &[u8]) -> [u16; 2] {
    let mut hasher = DefaultHasher::new();
    hasher.write(term);
    let [a, b, c, d, ..] = hasher.finish().to_le_bytes();
    [[a, b], [c, d]].map(|bytes| u16::from_le_bytes(bytes) % SLOTS)
}

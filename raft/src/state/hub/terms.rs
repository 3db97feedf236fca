//! The routes of watchers that follow one index term, such as the pods of one node. A change wakes only the watchers
//! of its own terms, however many others watch the same prefix.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use super::{Event, RING_BYTES_MAX, Revision, Route};

/// The memory budget of all terms. Only watchers that lag use their share, because the others empty their rings.
const TERMS_BYTES_MAX: usize = 512 << 20;

#[derive(Default)]
pub(super) struct TermRoutes {
    routes: HashMap<Vec<u8>, Vec<Weak<Route>>>,
}

impl TermRoutes {
    /// Adds the events to the routes of their terms, and appends those routes to `woken`.
    pub(super) fn publish(&mut self, events: &[Arc<Event>], woken: &mut Vec<Arc<Route>>) {
        let bytes_max = (TERMS_BYTES_MAX / self.routes.len().max(1)).min(RING_BYTES_MAX);
        for event in events {
            for term in &event.record.terms {
                let routes = self.routes.get(term.as_ref()).into_iter().flatten();
                for route in routes.filter_map(Weak::upgrade) {
                    route.ring.lock().push(Arc::clone(event), bytes_max);
                    woken.push(route);
                }
            }
        }
    }

    pub(super) fn create(&mut self, term: &[u8], floor: Revision) -> Arc<Route> {
        if self.routes.len() == self.routes.capacity() {
            self.remove_unused();
            self.routes.reserve(self.routes.len());
        }
        let route = Route::new(floor);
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

//! Keeps the store views of the lists that clients are reading page by page. Without its view, each page has to rebuild
//! the whole collection from the history.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use trierarch_raft::{Revision, View};

const VIEWS_MAX: usize = 16;
/// A view keeps replaced objects in memory, and many clients never request the second page.
const UNUSED_MAX: Duration = Duration::from_secs(5);

/// Views and the times of their last pages, least recently used first.
#[derive(Default)]
pub(crate) struct PagedViews(Mutex<VecDeque<(View, Instant)>>);

impl PagedViews {
    /// Keeps the view of a page that is not the last one.
    pub(crate) fn keep(&self, view: &View, now: Instant) {
        let mut views = self.0.lock();
        views.retain(|(kept, _)| kept.revision() != view.revision());
        views.push_back((view.clone(), now));
        let evicted = (views.len() > VIEWS_MAX).then(|| views.pop_front());
        // Freeing the replaced objects takes time, so release the lock first.
        drop((views, evicted));
    }

    pub(crate) fn get(&self, revision: Revision) -> Option<View> {
        let views = self.0.lock();
        Some(views.iter().find(|(view, _)| view.revision() == revision)?.0.clone())
    }

    pub(crate) fn evict_unused(&self, now: Instant) {
        let mut views = self.0.lock();
        let unused = views.partition_point(|(_, used_at)| *used_at + UNUSED_MAX <= now);
        let evicted = Vec::from_iter(views.drain(..unused));
        drop((views, evicted));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_is_kept_only_while_its_pages_are_read() {
        let (views, start) = (PagedViews::default(), crate::clock::monotonic());
        views.keep(&View::default(), start);
        views.keep(&View::default(), start + UNUSED_MAX);
        views.evict_unused(start + UNUSED_MAX);
        assert!(views.get(0).is_some() && views.get(1).is_none());
        views.evict_unused(start + 2 * UNUSED_MAX);
        assert!(views.get(0).is_none());
    }
}

//! Tracks which of a client's reflectors are out of date, and which objects they had to skip.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;
use tokio::time::Instant;
use trierarch_api::Reason;

/// The problems of all reflectors of a client. It is empty while they are all current.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The collections that have no working watch.
    pub stale: Vec<Stale>,
    /// The objects whose current version is missing from a cache.
    pub undecodable: Vec<Undecodable>,
}

/// A collection whose cache may be out of date.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stale {
    /// The collection's path, with its selectors.
    pub path: String,
    /// The time of the first of the consecutive failures.
    pub since: Instant,
    /// The most recent failure.
    pub error: String,
    /// The reason of that failure, if a server rejected the request. This field is internal to Trierarch.
    #[doc(hidden)]
    pub reason: Option<Reason>,
    reflector: u64,
}

/// An object that a reflector could not decode. The cache keeps the object's previous version, if it had one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Undecodable {
    /// The collection's path, with its selectors.
    pub path: String,
    /// The object's namespace, which is empty for a cluster-scoped object.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// The decoder's error.
    pub error: String,
    reflector: u64,
}

/// Publishes the [`Report`] of a client. Clones share the report.
#[derive(Clone, Debug, Default)]
pub struct Freshness(Arc<watch::Sender<Report>>);

impl Freshness {
    /// Returns a receiver that is notified whenever the report changes.
    pub fn subscribe(&self) -> watch::Receiver<Report> {
        self.0.subscribe()
    }

    /// Adds a reflector. Its problems leave the report when the result is dropped.
    pub(crate) fn track(&self, path: &str) -> Tracked {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Tracked {
            report: Arc::clone(&self.0),
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            path: path.to_owned(),
        }
    }
}

/// The handle through which one reflector reports.
pub(crate) struct Tracked {
    report: Arc<watch::Sender<Report>>,
    id: u64,
    path: String,
}

impl Tracked {
    /// Records that a list or a watch has failed.
    pub(crate) fn failed(&self, error: String, reason: Option<Reason>) {
        self.report.send_if_modified(|report| {
            match report.stale.iter_mut().find(|stale| stale.reflector == self.id) {
                Some(known) if known.error == error && known.reason == reason => return false,
                Some(known) => {
                    known.error = error;
                    known.reason = reason;
                }
                None => report.stale.push(Stale {
                    path: self.path.clone(),
                    since: Instant::now(),
                    error,
                    reason,
                    reflector: self.id,
                }),
            }
            true
        });
    }

    /// Records that the cache is current.
    pub(crate) fn caught_up(&self) {
        self.report
            .send_if_modified(|report| remove(&mut report.stale, |stale| stale.reflector == self.id));
    }

    /// Records that the object with this `(namespace, name)` cannot be decoded.
    pub(crate) fn skipped(&self, key: &(String, String), error: String) {
        self.forget_skipped(|known| known == (&key.0, &key.1));
        self.report.send_modify(|report| {
            report.undecodable.push(Undecodable {
                path: self.path.clone(),
                namespace: key.0.clone(),
                name: key.1.clone(),
                error,
                reflector: self.id,
            });
        });
    }

    /// Removes the skipped objects whose `(namespace, name)` matches, because they were decoded or deleted.
    pub(crate) fn forget_skipped(&self, matches: impl Fn((&String, &String)) -> bool) {
        self.report.send_if_modified(|report| {
            remove(&mut report.undecodable, |object| {
                object.reflector == self.id && matches((&object.namespace, &object.name))
            })
        });
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.caught_up();
        self.forget_skipped(|_| true);
    }
}

/// Removes the matching entries, and returns whether there were any.
fn remove<T>(entries: &mut Vec<T>, matches: impl Fn(&T) -> bool) -> bool {
    let before = entries.len();
    entries.retain(|entry| !matches(entry));
    entries.len() < before
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn problems_end_with_their_cause_or_their_reflector() {
        let freshness = Freshness::default();
        let report = freshness.subscribe();
        let (first, second) = (freshness.track("/pods"), freshness.track("/pods"));
        first.failed("refused".to_owned(), None);
        let since = report.borrow().stale[0].since;
        first.failed("timeout".to_owned(), None);
        second.caught_up();
        let stale = report.borrow().stale.clone();
        assert_eq!((stale.len(), stale[0].since, &*stale[0].error), (1, since, "timeout"));
        let key = ("default".to_owned(), "odd".to_owned());
        (0..2).for_each(|_| second.skipped(&key, "not a pod".to_owned()));
        assert_eq!(report.borrow().undecodable.len(), 1);
        first.caught_up();
        drop(second);
        assert_eq!(*report.borrow(), Report::default());
    }
}

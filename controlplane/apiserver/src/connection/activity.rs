//! Whether a connection is in use, so that one that only stays open ends.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::clock;

/// How long a connection may be open before its first request has come, head and all.
pub(super) const FIRST_REQUEST: Duration = Duration::from_secs(30);
/// How long it may be open between requests.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(120);
/// How long a client has to answer that it has heard of the end.
const WIND_DOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// What becomes of a connection that the server looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// It goes on; look again after this time.
    Look(Duration),
    /// Its client is told that it ends; look again after this time.
    WindDown(Duration),
    /// It ends.
    End,
}

/// Decides it. `quiet` is how long it has been without a request, `None` while there is one.
fn next(has_begun: bool, quiet: Option<Duration>, winding_down: bool) -> Next {
    match quiet {
        _ if !has_begun => Next::End,
        None => Next::Look(KEEP_ALIVE),
        Some(_) if winding_down => Next::End,
        Some(quiet) if quiet >= KEEP_ALIVE => Next::WindDown(WIND_DOWN_TIMEOUT),
        Some(quiet) => Next::Look(KEEP_ALIVE - quiet),
    }
}

/// What a connection has done so far.
pub(super) struct Activity {
    requests: Cell<u64>,
    open: Cell<usize>,
    quiet_since: Cell<Instant>,
}

impl Activity {
    /// A connection that has just been made.
    pub(super) fn new() -> Rc<Self> {
        Rc::new(Self { requests: Cell::new(0), open: Cell::new(0), quiet_since: Cell::new(clock::monotonic()) })
    }

    /// A request begins; it lasts until its answer is handed over.
    pub(super) fn begin(self: &Rc<Self>) -> Busy {
        self.requests.set(self.requests.get() + 1);
        self.open.set(self.open.get() + 1);
        Busy(Rc::clone(self))
    }

    /// What becomes of it now.
    pub(super) fn next(&self, winding_down: bool) -> Next {
        next(self.requests.get() > 0, self.quiet(), winding_down)
    }

    fn quiet(&self) -> Option<Duration> {
        (self.open.get() == 0).then(|| clock::monotonic().duration_since(self.quiet_since.get()))
    }
}

/// A request that is being answered.
pub(super) struct Busy(Rc<Activity>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.open.set(self.0.open.get().saturating_sub(1));
        self.0.quiet_since.set(clock::monotonic());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_quiet_between_requests() {
        let activity = Activity::new();
        let (first, second) = (activity.begin(), activity.begin());
        drop(first);
        assert_eq!(activity.quiet(), None);
        activity.quiet_since.set(clock::monotonic() - KEEP_ALIVE);
        drop(second);
        assert!(activity.quiet().is_some_and(|quiet| quiet < KEEP_ALIVE), "quiet begins when the last one ends");
    }

    #[test]
    fn connections_that_only_stay_open_end() {
        let second = Duration::from_secs(1);
        for (has_begun, quiet, winding_down, expected) in [
            (false, Some(FIRST_REQUEST), false, Next::End),
            (true, None, false, Next::Look(KEEP_ALIVE)),
            (true, None, true, Next::Look(KEEP_ALIVE)),
            (true, Some(second), false, Next::Look(KEEP_ALIVE - second)),
            (true, Some(KEEP_ALIVE), false, Next::WindDown(WIND_DOWN_TIMEOUT)),
            (true, Some(KEEP_ALIVE), true, Next::End),
        ] {
            assert_eq!(next(has_begun, quiet, winding_down), expected, "{has_begun} {quiet:?} {winding_down}");
        }
    }
}

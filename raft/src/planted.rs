//! Deliberate bugs that verify that the simulation can detect them. They are compiled only with the `planted` feature,
//! which only `./test --full` enables. None is active unless the simulator selects one at run time.

use std::sync::atomic::{AtomicU8, Ordering};

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Bug {
    /// The log is written to the page cache but never synced.
    AcknowledgeBeforeSync = 1,
    /// A linearizable read returns the local state without getting a read index.
    SkipReadIndex,
    /// A transaction that only deletes gets no revision of its own.
    ReuseRevision,
    /// Some changes never reach the watchers' ring buffer.
    LoseWatchEvent,
    /// A write from a component of a deposed leader is applied.
    IgnoreFence,
    /// A member forgets its vote when it stops.
    VoteTwice,
    /// A retried transaction is not deduplicated.
    ApplyTwice,
    /// A new term reuses the revisions that were lost in a power failure.
    LeaveNoGap,
    /// A leader serves reads without confirming that it is still the leader.
    TrustReign,
}

impl Bug {
    /// All bugs.
    pub const ALL: [Self; 9] = [
        Self::AcknowledgeBeforeSync,
        Self::SkipReadIndex,
        Self::ReuseRevision,
        Self::LoseWatchEvent,
        Self::IgnoreFence,
        Self::VoteTwice,
        Self::ApplyTwice,
        Self::LeaveNoGap,
        Self::TrustReign,
    ];
}

static PLANTED: AtomicU8 = AtomicU8::new(0);

/// Activates the bug for every member in this process.
pub fn plant(bug: Bug) {
    PLANTED.store(bug as u8, Ordering::Relaxed);
}

/// Returns whether the bug is active.
pub(crate) fn is_planted(bug: Bug) -> bool {
    PLANTED.load(Ordering::Relaxed) == bug as u8
}

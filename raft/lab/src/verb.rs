//! The actions that a step of an experiment can take.

use serde::{Deserialize, Serialize};

/// The action of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verb {
    /// Kills the process.
    Kill,
    /// Restarts a killed process.
    Restart,
    /// Suspends the process.
    Stop,
    /// Resumes a suspended process.
    Continue,
    /// Transfers leadership.
    Transfer,
    /// Makes a member start an election.
    Campaign,
    /// Injects a network or disk fault.
    Fault,
    /// Clears a member's faults.
    Clear,
    /// Partitions the targets from all other members, in both directions.
    Partition,
    /// Clears the faults of all members.
    Heal,
    /// Overrides a member's timers.
    Timers,
    /// Does nothing except give this point in time a name.
    Mark,
}

//! How a StatefulSet's pod moves off a lost node without ever running twice: see `docs/decisions/fencing.md`.

use std::time::Duration;

/// The condition by which an agent promises for a pod that it ends when the node's Lease does.
pub const CONDITION: &str = "trierarch.io/Fenced";
/// Such pods are killed so long after the node began its last successful renewal: two may be missed.
pub const KILLED_AFTER: Duration = Duration::from_secs(22);
/// The leader takes them for dead so long after it saw that renewal.
pub const DEAD_AFTER: Duration = Duration::from_secs(26);

//! The fencing protocol of earlier releases, which [`crate::contracts::failover`] replaces. An agent only uses it to
//! withdraw the condition after an upgrade.

use std::time::Duration;

/// The condition by which an earlier agent promised to kill a pod when the node's Lease expired. The leader ignores it.
pub const CONDITION: &str = crate::annotations::FENCED_CONDITION;
/// An agent of an earlier release killed pods with [`CONDITION`] this long after it began its last successful Lease
/// renewal.
pub const KILLED_AFTER: Duration = Duration::from_secs(22);
/// A leader of an earlier release deleted pods with [`CONDITION`] this long after it saw the node's last Lease renewal.
pub const DEAD_AFTER: Duration = Duration::from_secs(26);

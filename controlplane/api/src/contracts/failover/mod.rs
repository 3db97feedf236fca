//! The protocol of automatic failover, which the leader and the agents must agree on. `docs/decisions/fencing.md`
//! explains it.
//!
//! A node runs a pod that has opted in only while it holds a [`Permit`]. When the permit expires, the node's
//! [`Watchdog`] stops the pod and unmounts its volumes, or resets the node. The leader replaces the pod only after that
//! must have happened.

mod permit;
mod watchdog;

use std::time::Duration;

pub use permit::{Peer, Permit};
pub use watchdog::{Observed, Step, Watchdog};

/// The pod annotation that opts in, with the value [`AUTOMATIC`].
pub const ANNOTATION: &str = crate::annotations::FAILOVER;
pub const AUTOMATIC: &str = "automatic";
/// The pod condition by which the agent reports whether its watchdog guards the pod.
pub const CONDITION: &str = crate::annotations::FAILOVER_ARMED_CONDITION;
/// The annotation of a node's Lease that lists, separated by commas, the peers that the node queries when it loses
/// contact with the masters.
pub const PEERS: &str = crate::annotations::FAILOVER_PEERS;
/// The maximum number of peers in [`PEERS`], which limits a node's requests in a large cluster.
pub const PEERS_MAX: usize = 6;

/// How often a node with guarded pods renews its Lease.
pub const RENEW_EVERY: Duration = Duration::from_secs(3);
/// A node queries its peers when its last successful renewal is this old.
pub const ASK_PEERS_AFTER: Duration = Duration::from_secs(5);
/// How long a renewal, or the peers' confirmation of an outage, extends the permit.
pub const PERMIT_LENGTH: Duration = Duration::from_secs(20);
/// The timeout of the reset timer, and so the time that the watchdog has to stop pods and unmount volumes.
pub const RESET_AFTER: Duration = Duration::from_secs(10);
/// How long the leader waits after the last renewal that it saw: the permit, the reset timer, and a margin for clock
/// rates.
pub const TAKE_OVER_AFTER: Duration = Duration::from_secs(33);
/// The leader counts a peer as reachable while the peer's responses to pings are at most this far apart.
pub const PING_GAP_MAX: Duration = Duration::from_secs(2);
/// A peer reports that it has lost contact with the masters after this long without echoing a ping. Two pings that the
/// peer receives can be up to twice [`PING_GAP_MAX`] apart, so a peer that the leader counts as reachable never reports
/// an outage.
pub const MASTERS_LOST_AFTER: Duration = Duration::from_secs(5);

const _: () = assert!(TAKE_OVER_AFTER.as_secs() > PERMIT_LENGTH.as_secs() + RESET_AFTER.as_secs());
const _: () = assert!(MASTERS_LOST_AFTER.as_secs() > 2 * PING_GAP_MAX.as_secs());

/// Returns whether `reachable` of an unresponsive node's `peers` form a majority of the node and its peers together.
pub fn is_majority(reachable: usize, peers: usize) -> bool {
    2 * reachable > peers + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_needs_at_least_three_nodes() {
        let needed = |peers| (0..=peers).find(|reachable| is_majority(*reachable, peers));
        assert_eq!(
            [0, 1, 2, 3, 4, 6].map(needed),
            [None, None, Some(2), Some(3), Some(3), Some(4)]
        );
    }
}

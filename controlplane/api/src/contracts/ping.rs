//! The ping protocol, with which the leader checks that a node is alive without a store write. The leader upgrades a
//! connection to the agent and sends single bytes, which the agent echoes. See `docs/decisions/lost-nodes.md` for the
//! reasons.

use std::time::Duration;

/// The value of the `Upgrade` header in `GET /ping`.
pub const PROTOCOL: &str = "trierarch-ping.v1";
/// The interval between pings. The next ping is not sent until the previous one has been echoed.
pub const INTERVAL: Duration = Duration::from_secs(1);
/// A ping that only requests an echo.
pub const PING: u8 = b'.';
/// A ping that also tells the agent to renew its Lease, unless it has done so within [`QUIET_RENEWAL`].
pub const RENEW: u8 = b'r';
/// The byte that an agent sends instead of the echo while its Lease renewals fail. A leader of an earlier release
/// closes the connection when it receives this byte.
pub const CANNOT_RENEW: u8 = b'!';
/// One in this many pings is [`RENEW`], which matches the kubelet's renewal interval.
pub const PER_RENEWAL: u32 = 10;
/// The renewal interval of a node without [guarded pods](crate::contracts::failover). Its Lease then only shows that
/// the agent can reach the API.
pub const QUIET_RENEWAL: Duration = Duration::from_secs(30);

/// Returns the shortest interval at which a node that is not pinged renews its Lease, in a cluster of this size. All
/// nodes lose their pings when the leader changes, and together they then write 500 times per second at most.
pub fn fallback_interval(nodes: usize) -> Duration {
    const INTERVAL_MAX: Duration = Duration::from_secs(20);
    Duration::from_millis(2 * nodes as u64).min(INTERVAL_MAX)
}

//! Leader election: heartbeats and timeouts, votes, leadership transfer, and members whose log may have lost entries.

pub(crate) mod check_quorum;
pub(crate) mod former_leader;
pub(crate) mod idle_heartbeat;
pub(crate) mod leader_exit;
pub(crate) mod leadership;
pub(crate) mod lease;
pub(crate) mod log_recovery;
pub(crate) mod log_trust;
pub(crate) mod majority;
pub(crate) mod quorum;
pub(crate) mod repeats;
pub(crate) mod successor;
pub(crate) mod tick;
pub(crate) mod transfer;
pub(crate) mod vote_refusal;

//! The setting that all loops which accept connections share.

use std::time::Duration;

/// The pause after `accept` has failed.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

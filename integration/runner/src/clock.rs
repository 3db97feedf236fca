//! Reads the clock.

use std::time::Instant;

#[expect(clippy::disallowed_methods, reason = "this is the runner's only clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

//! Polls for conditions, so that tests never sleep for a fixed time.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The polling interval. Other processes do not notify the test when their state changes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the current time, for measuring durations.
#[expect(clippy::disallowed_methods, reason = "end-to-end tests measure real time")]
pub fn now() -> Instant {
    Instant::now()
}

/// Calls `check` until it succeeds, and returns its value and the elapsed time.
///
/// # Errors
/// After `timeout`, returns an error with `what` and the last error from `check`.
pub fn until<T>(what: &str, timeout: Duration, check: impl FnMut() -> Result<T>) -> Result<(T, Duration)> {
    until_every(what, POLL_INTERVAL, timeout, check)
}

/// Like [`until`], with a pause of `interval` between calls, for checks that are expensive.
///
/// # Errors
/// Returns the same error as [`until`].
pub fn until_every<T>(
    what: &str,
    interval: Duration,
    timeout: Duration,
    mut check: impl FnMut() -> Result<T>,
) -> Result<(T, Duration)> {
    let start = now();
    loop {
        let seen = match check() {
            Ok(value) => return Ok((value, start.elapsed())),
            Err(error) => error,
        };
        if start.elapsed() > timeout {
            bail!("waited {} s for {what}; last seen: {seen:#}", timeout.as_secs());
        }
        #[expect(clippy::disallowed_methods, reason = "polls another process, bounded by `timeout`")]
        std::thread::sleep(interval);
    }
}

//! The clock that is passed to controllers. No other file of this crate reads the system time.

use std::sync::Arc;

use jiff::Timestamp;

/// A function that returns the current time.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// Returns the system clock.
pub fn system() -> Clock {
    Arc::new(Timestamp::now)
}

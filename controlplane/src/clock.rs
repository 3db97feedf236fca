//! The only file of the master process that reads the time.

use jiff::Timestamp;

pub fn now() -> Timestamp {
    Timestamp::now()
}

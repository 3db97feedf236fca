//! Waits while a member installs a snapshot that it has received.
//!
//! The member loads the whole state before it responds, so the time limit grows with the snapshot. A leader that gives
//! up too early purges the entries that the member needs next. It must then send another snapshot, which takes as long.

use std::time::Duration;

use bytes::Bytes;

use super::link::Link;
use super::messages::{Request, Response};

/// The time limit for a small snapshot, and the interval at which the connection is tested.
const PERIOD: Duration = Duration::from_secs(60);
/// This many bytes add one period. A member whose CPU is overloaded is about ten times as fast.
const BYTES_PER_PERIOD: u64 = 64 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum InstallError {
    Closed,
    TimedOut(Duration),
}

/// Tells the member to install the snapshot that was sent over `link`, and returns its response.
pub(super) async fn request(link: &Link, snapshot_bytes: u64) -> Result<Response, InstallError> {
    let (mut response, mut waited) = (link.start(&Request::SnapshotEnd), Duration::ZERO);
    for period in 0..=snapshot_bytes / BYTES_PER_PERIOD {
        if period > 0 {
            // A machine that has lost power resets the connection only when it receives data. A working member rejects
            // this request after the installation, without any effect.
            drop(link.start(&Request::SnapshotBytes(Bytes::new())));
        }
        if let Ok(result) = tokio::time::timeout(PERIOD, &mut response).await {
            return result.map_err(|_closed| InstallError::Closed);
        }
        waited += PERIOD;
    }
    Err(InstallError::TimedOut(waited))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncWriteExt as _, DuplexStream};
    use tokio::time::Instant;

    use super::*;
    use crate::network::frame::{self, FRAME_BYTES_MAX};
    use crate::network::tests::hello;
    use crate::runtime::environment::Environment;

    const LARGE: u64 = 700 << 20;

    fn connect() -> (Arc<Link>, DuplexStream) {
        let ((ours, theirs), hello) = (tokio::io::duplex(4096), hello("ours", 1));
        (
            Link::from_stream(Box::new(ours), hello.introduction, &Environment::default(), &hello),
            theirs,
        )
    }

    async fn next_request_id(member: &mut DuplexStream) -> u64 {
        frame::read::<Request>(member, FRAME_BYTES_MAX)
            .await
            .unwrap()
            .unwrap()
            .0
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_large_snapshot_may_take_minutes() {
        for (bytes, expected) in [(LARGE, None), (1 << 20, Some(InstallError::TimedOut(PERIOD)))] {
            let (link, mut member) = connect();
            let installing = async {
                let id = next_request_id(&mut member).await;
                tokio::time::sleep(Duration::from_secs(200)).await;
                member
                    .write_all(&frame::encode(id, &Response::SnapshotContinue))
                    .await
                    .unwrap();
            };
            assert_eq!(tokio::join!(request(&link, bytes), installing).0.err(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_has_rebooted_is_noticed_before_the_time_limit() {
        let ((link, mut member), began) = (connect(), Instant::now());
        let resetting_on_further_data = async move {
            next_request_id(&mut member).await;
            next_request_id(&mut member).await;
        };
        let (result, ()) = tokio::join!(request(&link, LARGE), resetting_on_further_data);
        assert_eq!(result.err(), Some(InstallError::Closed));
        assert!(began.elapsed() < 2 * PERIOD);
    }
}

//! Keeps a container from writing faster than this process shows its log, whose rotation would delete unread output.
//!
//! The shim stops reading a container's output while an attached client is behind. The output itself is taken from the
//! log, which has the order of the two streams and also what was written before attaching.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use trierarch_runtime::Runtime;

/// How much of each stream the container may write for one call of [`Throttle::advance`].
const STEP_BYTES: usize = 64 * 1024;

/// The attached streams that are still open.
pub struct Throttle(Vec<OwnedFd>);

impl Throttle {
    /// Attaches to a container, unless it has already exited.
    pub fn attach(runtime: &Runtime, id: &str) -> Self {
        let attached = runtime.attach(id, false, true, true).into_iter();
        Self(
            attached
                .flat_map(|streams| [streams.stdout, streams.stderr])
                .flatten()
                .collect(),
        )
    }

    /// Waits up to `timeout` for output, and lets the container write more. Returns `false` at once if its streams have
    /// ended.
    pub fn advance(&mut self, timeout: Duration) -> io::Result<bool> {
        if self.0.is_empty() {
            return Ok(false);
        }

        let mut polled = Vec::from_iter(self.0.iter().map(|fd| PollFd::new(fd.as_fd(), PollFlags::POLLIN)));
        match poll(&mut polled, PollTimeout::try_from(timeout).map_err(io::Error::other)?) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }

        let mut readable = Vec::from_iter(polled.iter().map(|fd| fd.any() == Some(true))).into_iter();
        let mut discarded = vec![0; STEP_BYTES];
        self.0
            .retain(|fd| readable.next() != Some(true) || matches!(nix::unistd::read(fd, &mut discarded), Ok(1..)));
        Ok(true)
    }
}

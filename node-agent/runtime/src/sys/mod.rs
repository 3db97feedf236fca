//! The interface between this crate and the kernel, which lets tests make each call fail.

#[cfg(test)]
pub(crate) mod fake;
mod linux;

use std::fs::File;
use std::io::Result;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub use linux::{
    attach_file_to_loop_device, file_of_loop_device, free_loop_device, reset_machine, set_watchdog_timeout,
    trim_c_heap, trim_mimalloc, unmap_program,
};
pub(crate) use linux::{project_of, project_quota, set_project};

pub use crate::deprecated::sys::*;

/// The system calls that this crate needs, other than plain file access.
pub trait Sys: Send + Sync {
    /// Returns the wall clock time.
    fn now(&self) -> SystemTime;
    /// Stores the shim executable in a sealed in-memory file.
    fn shim_program(&self, bytes: &[u8]) -> Result<File>;
    /// Listens on the Unix socket `shim.sock` in `dir`, regardless of the length of that path.
    fn listen(&self, dir: &Path) -> Result<OwnedFd>;
    /// Connects to the shim that listens in `dir`.
    fn connect(&self, dir: &Path) -> Result<OwnedFd>;
    /// Starts the shim with the listener as standard input, without copying this process' memory.
    fn spawn_shim(&self, program: &File, id: &str, listener: OwnedFd, log: File) -> Result<std::process::Child>;
    /// Sends all bytes. The descriptors are sent with the first chunk.
    fn send(&self, socket: BorrowedFd<'_>, bytes: &[u8], fds: &[BorrowedFd<'_>]) -> Result<()>;
    /// Receives bytes into `buffer`, along with any descriptors. Returns `WouldBlock` after `timeout`.
    fn receive(
        &self,
        socket: BorrowedFd<'_>,
        buffer: &mut [u8],
        fds: &mut Vec<OwnedFd>,
        timeout: Option<Duration>,
    ) -> Result<usize>;
    /// Creates a pipe and returns (read end, write end), both close-on-exec.
    fn pipe(&self) -> Result<(OwnedFd, OwnedFd)>;
    /// Changes the size of a terminal.
    fn resize_terminal(&self, terminal: BorrowedFd<'_>, columns: u16, rows: u16) -> Result<()>;
    /// Waits until a descriptor is readable or closed, and returns the indices of those that are. Returns an empty list
    /// after `timeout`.
    fn readable(&self, fds: &[BorrowedFd<'_>], timeout: Option<Duration>) -> Result<Vec<usize>>;
    /// Creates a directory that must not exist, with parents.
    fn create_dir(&self, path: &Path) -> Result<()>;
    /// Attaches a BPF device filter to a v2 cgroup, in addition to any existing filters.
    fn attach_device_filter(&self, cgroup: &Path, program: &[u64]) -> Result<()>;
    /// Writes a file of a cgroup. The limits that cgroups-rs sets do not pass through this method.
    fn write_cgroup(&self, path: &Path, value: &str) -> Result<()>;
}

/// Returns the implementation that uses the real kernel.
pub fn linux() -> Arc<dyn Sys> {
    Arc::new(linux::Linux)
}

//! Starts helper processes that outlive the agent, and connects to the Unix sockets of other processes.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};

use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use tokio::net::UnixStream;

/// Runs a hidden subcommand of this executable with `directory` as its argument. The process logs to the agent's
/// standard error.
pub(crate) fn start(subcommand: &str, directory: &Path) -> io::Result<ChildStdout> {
    start_with_input(subcommand, directory, Stdio::null())
}

/// Like [`start`], with the given standard input.
pub(crate) fn start_with_input(subcommand: &str, directory: &Path, input: Stdio) -> io::Result<ChildStdout> {
    let mut command = Command::new("/proc/self/exe");
    let mut child = command
        .arg0("trierarch")
        .arg(subcommand)
        .arg(std::path::absolute(directory)?)
        // With the join token, a compromised helper could register a node.
        .env_remove("TRIERARCH_TOKEN")
        .process_group(0)
        .stdin(input)
        .stdout(Stdio::piped())
        .spawn()?;
    let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    crate::threads::detach(move || drop(child.wait()));
    Ok(output)
}

/// Connects to a Unix socket with a path of any length. A socket address itself holds only 107 bytes.
pub(crate) async fn connect(socket: &Path) -> io::Result<UnixStream> {
    let (_file, path) = short_path(socket)?;
    UnixStream::connect(path).await
}

/// Like [`connect`], without a Tokio runtime.
pub(crate) fn connect_blocking(socket: &Path) -> io::Result<std::os::unix::net::UnixStream> {
    let (_file, path) = short_path(socket)?;
    std::os::unix::net::UnixStream::connect(path)
}

/// Returns a short path to a file, which is valid while the returned descriptor is open.
fn short_path(path: &Path) -> io::Result<(OwnedFd, String)> {
    let file = open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok((file, path))
}

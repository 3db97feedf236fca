//! The Unix socket through which root tells a running agent to stop its pods.
//!
//! The client sends one line of JSON, a [`Request`]. The agent responds with a line of [`Progress`] at each change and
//! at least every second, until it is done. The shutdown continues if the client disconnects, and a later client
//! receives the progress of the running shutdown.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::data_dir::SOCKET;
use crate::helper_process;

const REQUEST_BYTES_MAX: u64 = 1024;
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A peer that sends or accepts nothing for this long counts as hung.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// An agent that has just been restarted needs a moment to listen.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);
const CONNECT_RETRIES: u32 = 50;

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) grace_seconds_max: Option<u64>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The pods that have not stopped yet, as `NAMESPACE/NAME`.
    pub(super) pods: Vec<String>,
    pub(super) is_done: bool,
}

/// Tells the agent of `data_dir` to stop its pods, with grace periods capped at `limit`, and waits until it is done.
/// `progress` receives the pods that have not stopped yet. The agent starts no more containers until it is restarted.
///
/// # Errors
/// Returns an error if the agent is not running, hangs, or is a version without the socket. Pods may still be running
/// then.
pub async fn request(
    data_dir: &Path,
    limit: Option<Duration>,
    mut progress: impl FnMut(Vec<String>),
) -> io::Result<()> {
    let mut retries = 0;
    loop {
        let Err(error) = request_once(&data_dir.join(SOCKET), limit, &mut progress).await else {
            return Ok(());
        };
        let has_pods = fs::read_dir(data_dir.join("pods")).is_ok_and(|mut pods| pods.next().is_some());
        if retries == CONNECT_RETRIES || !has_pods || error.kind() == io::ErrorKind::TimedOut {
            return Err(error);
        }
        retries += 1;
        tokio::time::sleep(CONNECT_PAUSE).await;
    }
}

async fn request_once(
    socket: &Path,
    limit: Option<Duration>,
    progress: &mut impl FnMut(Vec<String>),
) -> io::Result<()> {
    let mut stream = helper_process::connect(socket).await?;
    send(
        &mut stream,
        &Request {
            grace_seconds_max: limit.map(|limit| limit.as_secs()),
        },
    )
    .await?;
    let mut lines = BufReader::new(stream).lines();
    loop {
        let line = timeout(IO_TIMEOUT, lines.next_line())
            .await??
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        let Progress { pods, is_done } = serde_json::from_str(&line)?;
        progress(pods);
        if is_done {
            return Ok(());
        }
    }
}

async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    timeout(IO_TIMEOUT, stream.write_all(line.as_bytes())).await?
}

/// Binds through the directory's descriptor, because a socket path is limited to 107 bytes.
pub(super) fn listen(data_dir: &Path) -> io::Result<UnixListener> {
    let directory = File::open(data_dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd());
    let _of_an_earlier_agent = fs::remove_file(&path);
    let listener = UnixListener::bind(&path)?;
    fs::set_permissions(&path, Permissions::from_mode(0o600)).map(|()| listener)
}

pub(super) async fn accept(listener: &UnixListener) -> io::Result<(UnixStream, Request)> {
    let (mut stream, mut line) = (listener.accept().await?.0, String::new());
    timeout(
        IO_TIMEOUT,
        BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).read_line(&mut line),
    )
    .await??;
    Ok((stream, serde_json::from_str(&line)?))
}

pub(super) async fn report(mut stream: UnixStream, mut progress: watch::Receiver<Progress>) {
    loop {
        let current = progress.borrow_and_update().clone();
        if send(&mut stream, &current).await.is_err()
            || current.is_done
            || matches!(timeout(HEARTBEAT, progress.changed()).await, Ok(Err(_)))
        {
            return;
        }
    }
}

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
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use trierarch_client::Reflector;

use super::stopper::Stopper;
use crate::data_dir::SOCKET;
use crate::helper_process;
use crate::kubelet::context::Context;
use crate::kubelet::effects::hooks::HookRunner;
use crate::task::Task;

const REQUEST_BYTES_MAX: u64 = 1024;
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A peer that sends or accepts nothing for this long counts as hung.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// An agent that has just been restarted needs a moment to listen.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);
const CONNECT_RETRIES: u32 = 50;
/// How long the shutdown waits for containers that are just starting.
const STARTS_WAIT: Duration = Duration::from_secs(10);
/// How long the shutdown waits for the pods to leave their Services, which they cannot do while the masters are
/// unreachable.
const ENDPOINTS_WAIT: Duration = Duration::from_secs(1);
/// The time allowed for other nodes to apply the endpoint change, and for requests in flight to finish.
const ENDPOINTS_SETTLE: Duration = Duration::from_millis(200);

#[derive(Serialize, Deserialize)]
struct Request {
    grace_seconds_max: Option<u64>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Progress {
    /// The pods that have not stopped yet, as `NAMESPACE/NAME`.
    pods: Vec<String>,
    is_done: bool,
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

/// Serves the socket for as long as the agent runs.
pub(crate) async fn serve(context: Arc<Context>, pods: Reflector<Pod>) {
    let listener = match listen(&context.config.data_dir) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "Could not open the socket for shutdown requests"),
    };
    let (progress, mut clients, mut shutdown) = (watch::Sender::new(Progress::default()), JoinSet::new(), None);
    loop {
        match accept(&listener).await {
            Ok((stream, request)) => {
                let limit = request.grace_seconds_max.map(Duration::from_secs);
                shutdown.get_or_insert_with(|| {
                    Task::spawn(shut_down(Arc::clone(&context), pods.clone(), limit, progress.clone()))
                });
                while clients.try_join_next().is_some() {}
                clients.spawn(report(stream, progress.subscribe()));
            }
            Err(error) => {
                tracing::warn!(%error, "Ignored a connection to the socket for shutdown requests");
                // Without a pause, this loop would spin while all file descriptors are in use.
                tokio::time::sleep(CONNECT_PAUSE).await;
            }
        }
    }
}

/// Binds through the directory's descriptor, because a socket path is limited to 107 bytes.
fn listen(data_dir: &Path) -> io::Result<UnixListener> {
    let directory = File::open(data_dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd());
    let _of_an_earlier_agent = fs::remove_file(&path);
    let listener = UnixListener::bind(&path)?;
    fs::set_permissions(&path, Permissions::from_mode(0o600)).map(|()| listener)
}

async fn accept(listener: &UnixListener) -> io::Result<(UnixStream, Request)> {
    let (mut stream, mut line) = (listener.accept().await?.0, String::new());
    timeout(
        IO_TIMEOUT,
        BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).read_line(&mut line),
    )
    .await??;
    Ok((stream, serde_json::from_str(&line)?))
}

async fn report(mut stream: UnixStream, mut progress: watch::Receiver<Progress>) {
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

async fn shut_down(
    context: Arc<Context>,
    pods: Reflector<Pod>,
    limit: Option<Duration>,
    progress: watch::Sender<Progress>,
) {
    tracing::info!(node = context.config.node_name, "Began to stop the node's pods");
    context.events.node(
        &context.config.node_name,
        false,
        "Shutdown",
        "The node is shutting down and stopping its pods.",
    );
    let mut slices = context.slices.changes();
    let has_clients = || pods.objects().values().any(|pod| context.serves(pod));
    let had_clients = has_clients();
    // The workers report their pods as not ready when the gate closes.
    if timeout(STARTS_WAIT, context.shutdown.close()).await.is_err() {
        tracing::warn!("Timed out waiting for a container to finish starting; continuing the shutdown");
    }
    if had_clients
        && timeout(ENDPOINTS_WAIT, slices.wait_for(|_| !has_clients()))
            .await
            .is_ok()
    {
        tokio::time::sleep(ENDPOINTS_SETTLE).await;
    }
    let stopper = Stopper {
        hooks: HookRunner::from_context(&context),
        data_dir: &context.config.data_dir,
        limit,
    };
    stopper
        .run(|pods| progress.send_modify(|progress| progress.pods = pods))
        .await;
    tracing::info!(node = context.config.node_name, "Stopped the node's pods");
    progress.send_modify(|progress| progress.is_done = true);
}

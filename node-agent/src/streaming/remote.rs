//! Exec and attach sessions: connects a process's file descriptors to a client's channels, independently of the
//! transport.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use serde_json::Value;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use trierarch_runtime::spec::TerminalSize;
use trierarch_runtime::{ExecControl, ExecSpec, Runtime};

use super::channels::{self, STDERR, STDOUT};
use super::process_io::{Reader, Writer};
pub use crate::deprecated::streaming_remote::*;
use crate::task;
use crate::task::Task;
use crate::{live, threads};

/// The capacity of the input and output queues, in messages.
const QUEUE_CAPACITY: usize = 8;
/// The size of one read from a stream, and the maximum size of a message for standard input.
pub const CHUNK: usize = 32 * 1024;
/// When one side of a session has closed, its last data has this long to reach the other side.
pub(super) const LINGER: Duration = Duration::from_secs(2);
/// After [`LINGER`], a stream ends once this much has been read since the process exited. A pipe holds at most 1 MiB by
/// default (pipe(7)), so further output comes from a background process.
const LATE_BYTES_MAX: usize = 4 << 20;
/// How long a finished session waits for a silent client to close the connection. The output may still be in socket
/// buffers, and the kernel discards it if the client sends anything, such as a ping, to a socket that is closed.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// A message from the client.
#[derive(Debug)]
pub enum In {
    /// Data for standard input.
    Stdin(Bytes),
    /// The end of standard input.
    CloseStdin,
    /// The terminal's new size.
    Resize(u16, u16),
}

/// A message to the client.
#[derive(Debug)]
pub enum Out {
    /// A channel number and output for that channel.
    Data(u8, Bytes),
    /// The final status, which ends the session.
    Status(Value),
}

/// The options of an exec or attach request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SessionOptions {
    /// Program and arguments; empty for attach.
    pub command: Vec<String>,
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    /// Whether the process has a terminal.
    pub tty: bool,
    /// Attach only: output begins with what the container has written so far.
    pub from_start: bool,
}

impl SessionOptions {
    /// Parses the options from query parameters. Accepts both the kubelet's and the API's parameter names.
    pub fn parse(query: &[(String, String)]) -> Self {
        let flag = |names: [&str; 2]| {
            query
                .iter()
                .any(|(n, v)| names.contains(&n.as_str()) && (v == "1" || v == "true"))
        };
        Self {
            command: query
                .iter()
                .filter(|(n, _)| n == "command")
                .map(|(_, v)| v.clone())
                .collect(),
            stdin: flag(["input", "stdin"]),
            stdout: flag(["output", "stdout"]),
            stderr: flag(["error", "stderr"]),
            tty: flag(["tty", "tty"]),
            from_start: false,
        }
    }
}

/// The channels through which a transport (WebSocket or SPDY) exchanges messages with a session.
pub struct SessionChannels {
    /// Takes the messages from the client.
    pub input: mpsc::Sender<In>,
    /// Yields the messages for the client, and closes after the status.
    pub output: mpsc::Receiver<Out>,
}

/// Starts the process, or attaches to the container, and returns the channels for the transport.
pub fn start(runtime: Arc<Runtime>, container_id: String, options: SessionOptions) -> SessionChannels {
    let (input, inputs) = mpsc::channel(QUEUE_CAPACITY);
    let (outputs, output) = mpsc::channel(QUEUE_CAPACITY);
    let client = outputs.clone();
    let session = match options.command.is_empty() {
        true => attach(runtime, container_id, options, inputs, outputs).boxed(),
        false => exec(runtime, container_id, options, inputs, outputs).boxed(),
    };
    task::spawn(async move {
        let _counted = live::EXEC_SESSIONS.count();
        while_connected(session, client.closed()).await;
    });
    SessionChannels { input, output }
}

/// Runs `work` until it ends, or until [`LINGER`] after `disconnected` completes. Dropping a session closes the
/// process's streams, which hangs up its terminal; the process is not killed.
pub(super) async fn while_connected(work: impl Future<Output = ()>, disconnected: impl Future<Output = ()>) {
    tokio::select! {
        () = work => {}
        () = disconnected.then(|()| tokio::time::sleep(LINGER)) => {}
    }
}

async fn exec(
    runtime: Arc<Runtime>,
    id: String,
    options: SessionOptions,
    inputs: mpsc::Receiver<In>,
    outputs: mpsc::Sender<Out>,
) {
    let spec = ExecSpec {
        args: options.command.clone(),
        tty: options.tty,
        stdin: options.stdin,
        stdout: options.stdout,
        stderr: options.stderr && !options.tty,
        ..ExecSpec::default()
    };
    // Starting can block on the program's file system, which may be arbitrarily slow.
    let started = threads::run(move || runtime.exec(&id, spec)).await;
    let mut handle = match started {
        Ok(Ok(handle)) => handle,
        Ok(Err(error)) => {
            let text = error
                .start_error()
                .map_or_else(|| error.to_string(), |s| s.message.clone());
            let status = match error.start_error() {
                // A command that cannot be executed gets the exit code and the error output that a shell would produce.
                // The reason goes to the output because kubectl prints only the code of a status that has an exit code.
                Some(start) if start.exit_code() != 128 => {
                    let channel = if options.stderr && !options.tty {
                        channels::STDERR
                    } else {
                        channels::STDOUT
                    };
                    let _ = outputs.send(Out::Data(channel, Bytes::from(format!("{text}\n")))).await;
                    let mut status = channels::exit_status(start.exit_code());
                    status["message"] = Value::String(format!(
                        "command terminated with exit code {}: {text}",
                        start.exit_code()
                    ));
                    status
                }
                _ => channels::failure(&format!("error executing command in container: {text}")),
            };
            let _ = outputs.send(Out::Status(status)).await;
            return;
        }
        Err(error) => {
            let _ = outputs.send(Out::Status(channels::failure(&error.to_string()))).await;
            return;
        }
    };
    let control = handle.control();
    let terminal = handle.terminal.take();
    let (stdin, stdout) = match terminal {
        Some(master) => (master.try_clone().ok(), Some(master)),
        None => (handle.stdin.take(), handle.stdout.take()),
    };
    let resizer = Arc::clone(&control);
    let input_task = Task::spawn(forward_input(inputs, stdin, options.tty, None, move |width, height| {
        if let Err(error) = resizer.resize(TerminalSize { width, height }) {
            tracing::debug!(%error, "Could not resize a terminal");
        }
    }));
    let exited = CancellationToken::new();
    let (status, ()) = tokio::join!(
        exit_status(&control).inspect(|_| exited.cancel()),
        read_all(stdout, handle.stderr.take(), &outputs, &exited)
    );
    drop(input_task);
    let _ = outputs.send(Out::Status(status)).await;
}

/// Waits for a process to exit, and returns the status for the client.
async fn exit_status(control: &ExecControl) -> Value {
    let wait = async {
        // Used only to learn when the descriptor is readable.
        let shim = pipe::Receiver::from_owned_fd_unchecked(control.as_fd().try_clone_to_owned()?)?;
        loop {
            shim.readable().await?;
            let poll = || {
                control
                    .wait(Some(Duration::ZERO))
                    .map_err(io::Error::other)?
                    .ok_or_else(|| io::ErrorKind::WouldBlock.into())
            };
            match shim.try_io(poll) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                exit => return exit,
            }
        }
    };
    wait.await.map_or_else(
        |error| channels::failure(&error.to_string()),
        |exit| channels::exit_status(exit.code),
    )
}

async fn attach(
    runtime: Arc<Runtime>,
    id: String,
    options: SessionOptions,
    inputs: mpsc::Receiver<In>,
    outputs: mpsc::Sender<Out>,
) {
    let (task_runtime, target) = (Arc::clone(&runtime), id.clone());
    let attach = if options.from_start {
        Runtime::attach_from_start
    } else {
        Runtime::attach
    };
    let attached = task::spawn_blocking(move || {
        attach(
            &task_runtime,
            &target,
            options.stdin,
            options.stdout,
            options.stderr && !options.tty,
        )
    })
    .await;
    let mut handle = match attached {
        Ok(Ok(handle)) => handle,
        Ok(Err(error)) => {
            let _ = outputs.send(Out::Status(channels::failure(&error.to_string()))).await;
            return;
        }
        Err(error) => {
            let _ = outputs.send(Out::Status(channels::failure(&error.to_string()))).await;
            return;
        }
    };
    // Without `stdinOnce`, the process never sees the end of the input, so that end detaches the client.
    let stays_open = runtime
        .container(&id)
        .is_ok_and(|run| run.spec.stdin && !run.spec.stdin_once);
    let detached = CancellationToken::new();
    let input_task = Task::spawn(forward_input(
        inputs,
        handle.stdin.take(),
        false,
        (options.stdin && stays_open).then(|| detached.clone().drop_guard()),
        move |width, height| {
            if let Err(error) = runtime.resize_tty(&id, TerminalSize { width, height }) {
                tracing::debug!(%error, "Could not resize a terminal");
            }
        },
    ));
    read_all(handle.stdout.take(), handle.stderr.take(), &outputs, &detached).await;
    drop(input_task);
    let _ = outputs.send(Out::Status(channels::exit_status(0))).await;
}

fn open<T>(fd: Option<OwnedFd>, register: fn(OwnedFd) -> io::Result<T>) -> Option<T> {
    register(fd?)
        .inspect_err(|error| tracing::warn!(%error, "Could not use a stream of a process"))
        .ok()
}

/// Copies both streams to the client until they end.
///
/// A background process may keep a stream open, so once `ending` is cancelled, further output is awaited for [`LINGER`]
/// in total. The time that the client takes does not count, so a slow client gets all that the process wrote.
/// [`LATE_BYTES_MAX`] ends a stream that never pauses.
async fn read_all(
    stdout: Option<OwnedFd>,
    stderr: Option<OwnedFd>,
    outputs: &mpsc::Sender<Out>,
    ending: &CancellationToken,
) {
    tokio::join!(
        read(STDOUT, stdout, outputs, ending),
        read(STDERR, stderr, outputs, ending)
    );
}

async fn read(channel: u8, fd: Option<OwnedFd>, outputs: &mpsc::Sender<Out>, ending: &CancellationToken) {
    let Some(stream) = open(fd, Reader::new) else { return };
    let mut buffer = vec![0; CHUNK];
    let mut wait_left = LINGER;
    let mut ended_at = None;
    let mut late_bytes = 0;
    loop {
        let read = tokio::select! {
            biased;
            () = ending.cancelled() => {
                let began = tokio::time::Instant::now();
                if began - *ended_at.get_or_insert(began) >= LINGER && late_bytes >= LATE_BYTES_MAX {
                    return;
                }

                let read = tokio::time::timeout(wait_left, stream.read(&mut buffer)).await;
                wait_left = wait_left.saturating_sub(began.elapsed());
                read.unwrap_or(Ok(0)).inspect(|count| late_bytes += count)
            }
            read = stream.read(&mut buffer) => read,
        };

        // Reading a terminal whose processes have exited returns an error, which also means end of stream.
        let Ok(count @ 1..) = read else { return };
        if outputs
            .send(Out::Data(channel, Bytes::copy_from_slice(&buffer[..count])))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Passes the client's messages to the process, and drops `input_open` at the end of standard input.
async fn forward_input(
    mut inputs: mpsc::Receiver<In>,
    stdin: Option<OwnedFd>,
    tty: bool,
    mut input_open: Option<DropGuard>,
    resize: impl Fn(u16, u16) + Send + Sync + 'static,
) {
    let resize = Arc::new(resize);
    let mut stdin = open(stdin, Writer::new);
    while let Some(input) = inputs.recv().await {
        match input {
            In::Stdin(bytes) => {
                if let Some(stream) = &stdin
                    && stream.write_all(&bytes).await.is_err()
                {
                    stdin = None;
                }
            }
            In::CloseStdin => {
                drop(input_open.take());
                if let Some(terminal) = stdin.take().filter(|_| tty) {
                    // A terminal cannot be half-closed, so send the EOF control character (Ctrl-D).
                    let _ = terminal.write_all(&[4]).await;
                }
            }
            In::Resize(width, height) => {
                let resize = Arc::clone(&resize);
                let _ = task::spawn_blocking(move || resize(width, height)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_of_a_query_are_read() {
        let pairs = |list: &[(&str, &str)]| {
            list.iter()
                .map(|(a, b)| ((*a).to_owned(), (*b).to_owned()))
                .collect::<Vec<_>>()
        };
        let expected = SessionOptions {
            command: vec!["ls".into(), "-l".into()],
            stdin: true,
            stdout: true,
            tty: true,
            ..SessionOptions::default()
        };
        assert_eq!(
            SessionOptions::parse(&pairs(&[
                ("command", "ls"),
                ("command", "-l"),
                ("input", "1"),
                ("output", "1"),
                ("tty", "1")
            ])),
            expected
        );
        assert_eq!(
            SessionOptions::parse(&pairs(&[
                ("command", "ls"),
                ("command", "-l"),
                ("stdin", "true"),
                ("stdout", "true"),
                ("tty", "true")
            ])),
            expected
        );
    }

    #[tokio::test]
    async fn a_client_that_pauses_gets_the_output_of_a_process_that_has_exited() {
        // The write end stays open, as if a background process had it.
        let (read_end, write_end) = nix::unistd::pipe().unwrap();
        let written = nix::unistd::write(&write_end, &[7; 4096]).unwrap();
        let (outputs, mut output) = mpsc::channel(1);
        outputs.send(Out::Data(STDOUT, Bytes::new())).await.unwrap();
        let exited = CancellationToken::new();
        exited.cancel();

        let session = async move { read_all(Some(read_end), None, &outputs, &exited).await };
        let client = async {
            tokio::time::sleep(LINGER + LINGER / 10).await;
            nix::unistd::write(&write_end, b"end").unwrap();
            let mut received = 0;
            while let Some(Out::Data(_, data)) = output.recv().await {
                received += data.len();
            }
            received
        };
        assert_eq!(tokio::join!(session, client).1, written + 3);
    }

    #[tokio::test]
    async fn a_background_process_that_never_pauses_does_not_keep_the_session_open() {
        let (read_end, mut write_end) = io::pipe().unwrap();
        let background = std::thread::spawn(move || io::copy(&mut io::repeat(7), &mut write_end));
        let (outputs, mut output) = mpsc::channel(1);
        let exited = CancellationToken::new();
        exited.cancel();

        let session = async move { read_all(Some(read_end.into()), None, &outputs, &exited).await };
        let slow_client = async {
            let mut pace = tokio::time::interval(LINGER / 100);
            let mut received = 0;
            while let Some(Out::Data(_, data)) = output.recv().await {
                received += data.len();
                assert!(received < 2 * LATE_BYTES_MAX);
                pace.tick().await;
            }
        };
        tokio::join!(session, slow_client);
        assert_eq!(
            background.join().unwrap().unwrap_err().kind(),
            io::ErrorKind::BrokenPipe
        );
    }
}

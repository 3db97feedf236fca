//! `cp`: copies files to and from a container by running `tar` in it.

mod pack;
mod paths;
#[cfg(test)]
mod tests;
mod unpack;

use std::io::{PipeWriter, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};
use trierarch_console::exit::Exit;
use trierarch_console::output::{line, note};
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::{Session, escape};

use self::paths::FileSpec;
use self::unpack::{Incomplete, Source};
use crate::remote::{self, RemoteRequest, Sink};
use crate::{errors, pods};

/// The timeout for checking in the container whether the target is a directory.
const DIRECTORY_CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before reconnecting after a lost connection.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The length above which an unfinished line of standard error is printed without waiting for its end.
const STDERR_LINE_BYTES_MAX: usize = 8 << 10;
/// A shell reports this value plus the signal number as the exit code of a process that a signal killed.
const SIGNAL_EXIT_CODE_BASE: i32 = 128;

/// Arguments of `cp`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl cp ./site web-1:/srv/site              copy a directory into a pod
  kubectl cp shop/web-1:/var/log/app.log app.log   copy a file from a pod in another namespace
  kubectl cp web-1:/srv/site backup              copy the directory's contents into backup
  kubectl cp -c proxy ./conf web-1:/etc/conf

Copying from a pod overwrites local files of the same name, keeps all other local files, and skips symbolic links.")]
pub struct Args {
    /// Source and destination, each as FILE or [NAMESPACE/]POD:FILE
    #[arg(value_name = "SOURCE TARGET")]
    pub ends: Vec<String>,
    /// Name of the container [default: the pod's default container]
    #[arg(short, long)]
    pub container: Option<String>,
    /// Do not preserve file ownership and permissions in the container
    #[arg(long, bool_flag(false))]
    pub no_preserve: bool,
    /// Number of times to resume a copy from a pod after a lost connection; -1 means no limit
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub retries: i64,
}

/// Runs `kubectl cp`.
///
/// # Errors
/// Returns an error if the arguments are invalid, the connection is lost, or a local or remote file cannot be read or
/// written.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let [from, to] = args.ends.as_slice() else {
        bail!("source and destination are required")
    };
    let (from, to) = (FileSpec::parse(from)?, FileSpec::parse(to)?);
    if matches!((&from, &to), (FileSpec::Remote { .. }, FileSpec::Remote { .. })) {
        bail!("one of src or dest must be a local file specification");
    }
    let is_empty =
        |end: &FileSpec| matches!(end, FileSpec::Local(path) | FileSpec::Remote { path, .. } if path.is_empty());
    if is_empty(&from) || is_empty(&to) {
        bail!("filepath can not be empty");
    }
    match (from, to) {
        (FileSpec::Local(from), FileSpec::Remote { namespace, pod, path }) => {
            if !Path::new(&from).exists() {
                bail!("{from} doesn't exist in local filesystem");
            }
            let request = build_exec_request(session, &args, namespace, &pod).await?;
            upload(session, request, &from, &path, args.no_preserve).await
        }
        (FileSpec::Remote { namespace, pod, path }, FileSpec::Local(to)) => {
            let request = build_exec_request(session, &args, namespace, &pod).await?;
            download(session, request, &path, &to, args.retries).await
        }
        _ => bail!("one of src or dest must be a remote file specification"),
    }
}

async fn build_exec_request(
    session: &Session,
    args: &Args,
    namespace: Option<String>,
    pod: &str,
) -> anyhow::Result<RemoteRequest> {
    let namespace = namespace.unwrap_or_else(|| session.namespace.clone());
    let object = session
        .get(&format!(
            "/api/v1/namespaces/{}/pods/{}",
            escape(&namespace),
            escape(pod)
        ))
        .await?;
    pods::refuse_completed(&object, "exec into")?;
    let container = pods::container(&object, args.container.as_deref(), false)?;
    Ok(RemoteRequest {
        verb: "exec",
        pod: pod.to_owned(),
        namespace,
        container,
        command: Vec::new(),
        stdin: false,
        tty: false,
    })
}

fn words(text: &[&str]) -> Vec<String> {
    text.iter().map(|word| (*word).to_owned()).collect()
}

/// Prints the standard error of a remote process line by line.
#[derive(Default)]
struct StderrPrinter {
    line: Vec<u8>,
}

impl StderrPrinter {
    fn add(&mut self, bytes: &[u8]) {
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(chunk);
            if chunk.ends_with(b"\n") || self.line.len() > STDERR_LINE_BYTES_MAX {
                self.flush_line();
            }
        }
    }

    fn flush_line(&mut self) {
        if !self.line.is_empty() {
            note(String::from_utf8_lossy(&self.line).trim_end());
            self.line.clear();
        }
    }
}

impl Drop for StderrPrinter {
    fn drop(&mut self) {
        self.flush_line();
    }
}

/// A sink that discards all output, for a process that is run only for its exit code.
struct DiscardOutput;

impl Sink for DiscardOutput {
    fn stdout(&mut self, _: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }

    fn stderr(&mut self, _: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
}

impl Sink for StderrPrinter {
    fn stdout(&mut self, _: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }

    fn stderr(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.add(bytes);
        Ok(())
    }
}

async fn upload(
    session: &Session,
    request: RemoteRequest,
    from: &str,
    to: &str,
    no_preserve: bool,
) -> anyhow::Result<()> {
    let test = RemoteRequest {
        command: words(&["test", "-d", to]),
        ..request.clone()
    };
    let check_result = tokio::time::timeout(
        DIRECTORY_CHECK_TIMEOUT,
        remote::run_to_completion(session, &test, tokio::io::empty(), &mut DiscardOutput),
    )
    .await;
    let check_result = check_result.context("timed out checking whether the target in the container is a directory")?;
    let is_directory = check_result.is_ok_and(|end| end == remote::RemoteOutcome::Code(0));
    let destination = paths::upload_destination(from, to, is_directory);
    let (archive, archive_writer) = std::io::pipe()?;
    let archive = Receiver::from_owned_fd(OwnedFd::from(archive))?;
    let source = PathBuf::from(from);
    let packing = tokio::task::spawn_blocking(move || {
        pack::pack(&source, &destination.name, archive_writer, &mut |warning| note(warning))
    });
    let mut command = words(&["tar"]);
    if no_preserve {
        command.extend(words(&["--no-same-permissions", "--no-same-owner"]));
    }
    command.extend(words(&["-xmf", "-", "-C", &destination.folder]));
    let unpack = RemoteRequest {
        command,
        stdin: true,
        ..request
    };
    let outcome = remote::run_to_completion(session, &unpack, archive, &mut StderrPrinter::default())
        .await
        .and_then(check_exit);
    match packing.await? {
        // A broken pipe means that the remote side stopped reading, so report the remote error instead.
        Err(error) if !is_broken_pipe(&error) => Err(error),
        _ => outcome,
    }
}

/// Checks that the remote process reported success. A connection that closes without an exit code is an error.
fn check_exit(outcome: remote::RemoteOutcome) -> anyhow::Result<()> {
    match outcome {
        remote::RemoteOutcome::Code(code) => remote::report(code),
        remote::RemoteOutcome::Closed => bail!("the connection was lost"),
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<std::io::Error>()
        .is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

/// A sink that passes the archive from the container to the unpacking thread.
struct DownloadSink {
    archive: PipeWriter,
    bytes: u64,
    /// Whether the unpacking thread has stopped reading. That thread returns the cause.
    unpacker_stopped: bool,
    stderr_printer: StderrPrinter,
}

impl Sink for DownloadSink {
    fn stdout(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        // Blocks if the disk is slower than the network.
        if let Err(error) = self.archive.write_all(bytes) {
            self.unpacker_stopped = true;
            return Err(error.into());
        }
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    fn stderr(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.stderr_printer.add(bytes);
        Ok(())
    }
}

async fn download(session: &Session, request: RemoteRequest, from: &str, to: &str, retries: i64) -> anyhow::Result<()> {
    let with_links = format!(
        "kubectl exec -n {:?} {:?} -- tar cf - {from:?} | tar xf -",
        request.namespace, request.pod
    );
    let invocation = paths::tar_invocation(from);
    let pack = [words(&["tar", "cf", "-"]), invocation.arguments].concat();
    let source = Source {
        prefix: invocation.prefix,
        with_links,
    };
    let (archive, archive_writer) = std::io::pipe()?;
    let target = PathBuf::from(to);
    let unpacking =
        tokio::task::spawn_blocking(move || unpack::unpack(archive, &source, &target, &mut |warning| note(warning)));
    let mut sink = DownloadSink {
        archive: archive_writer,
        bytes: 0,
        unpacker_stopped: false,
        stderr_printer: StderrPrinter::default(),
    };
    let received = tokio::select! {
        received = receive(session, &request, &pack, retries, &mut sink) => received,
        // Handle signals so that a partially written file is removed before exiting.
        ended = termination_signal() => ended,
    };
    let unpacker_failed = sink.unpacker_stopped;
    // Closing the pipe signals the end of the archive.
    drop(sink);
    let unpacked = unpacking.await?;
    match (received, unpacked) {
        (Err(_), unpacked) if unpacker_failed => unpacked,
        // If the archive is truncated, report the error that interrupted the transfer.
        (Err(error), Err(incomplete)) if incomplete.downcast_ref::<Incomplete>().is_some() => Err(error),
        (received, unpacked) => unpacked.and(received),
    }
}

/// Waits for SIGINT, SIGTERM or SIGHUP.
///
/// # Errors
/// Returns [`Exit`] with the conventional exit code for the signal: 128 plus its number.
async fn termination_signal() -> anyhow::Result<()> {
    let (mut interrupt, mut terminate, mut hangup) = (
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
        signal(SignalKind::hangup())?,
    );
    let kind = tokio::select! {
        _ = interrupt.recv() => SignalKind::interrupt(),
        _ = terminate.recv() => SignalKind::terminate(),
        _ = hangup.recv() => SignalKind::hangup(),
    };
    Err(Exit(u8::try_from(SIGNAL_EXIT_CODE_BASE + kind.as_raw_value())?).into())
}

/// Receives the archive that the command `pack` writes. If the connection is lost, resumes at the current offset, up to
/// `retries` times.
async fn receive(
    session: &Session,
    request: &RemoteRequest,
    pack: &[String],
    retries: i64,
    sink: &mut DownloadSink,
) -> anyhow::Result<()> {
    let mut command = pack.to_vec();
    let mut tries = 0;
    loop {
        let outcome = remote::run_to_completion(
            session,
            &RemoteRequest {
                command,
                ..request.clone()
            },
            tokio::io::empty(),
            sink,
        )
        .await;
        let error = match outcome.and_then(check_exit) {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        // Do not retry errors from the server, the remote process or the unpacking thread.
        if sink.unpacker_stopped || errors::as_api_error(&error).is_some() || error.is::<Exit>() || tries == retries {
            return Err(error);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        tries += 1;
        line(format!(
            "Resuming copy at {} bytes, retry {tries}/{retries}",
            sink.bytes
        ))?;
        let quoted: Vec<String> = pack
            .iter()
            .map(|word| format!("'{}'", word.replace('\'', r"'\''")))
            .collect();
        command = words(&[
            "sh",
            "-c",
            &format!("{} | tail -c+{}", quoted.join(" "), sink.bytes + 1),
        ]);
    }
}

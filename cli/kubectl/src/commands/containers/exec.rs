//! `exec` and `attach`: run an additional process in a container, or attach to its main process.

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use trierarch_api::json::at;
use trierarch_client::Request;
use trierarch_console::exit::Exit;
use trierarch_console::output::note;
use trierarch_console::{duration, terminal};
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;
use trierarch_session::{Session, escape};

pub(crate) use super::detach::{DEFAULT_KEYS, DetachKeys};
use crate::remote::{self, RemoteRequest, Sink, StdioSink};
use crate::{errors, named, pods};

const NO_TERMINAL: &str = "Unable to use a TTY - input is not a terminal or the right kind of file";
const PROMPT_HINT: &str = "Whatever this session shows, including passwords, is also written to the container's log.\n\
                           If you don't see a command prompt, try pressing enter.";

/// Arguments of `exec`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl exec web-1 -- date                 run a command and exit with its exit code
  kubectl exec -it web-1 -c proxy -- sh      a shell in one of several containers
  kubectl exec deploy/web -- ls /data        in a pod of a deployment
  tar cf - . | kubectl exec -i web-1 -- tar xf - -C /data")]
pub struct Args {
    /// Pod to run the command in: POD or TYPE/NAME
    #[arg(value_name = "POD")]
    pub pod: Vec<String>,
    /// Manifest of the pod or workload, instead of its name
    #[arg(short, long, value_name = "FILE")]
    pub filename: Vec<String>,
    #[command(flatten)]
    pub stream: StreamArgs,
    /// Command to run, with its arguments
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// Flags of `exec` and `attach`.
#[derive(clap::Args, Clone, Debug)]
pub struct StreamArgs {
    /// Name of the container [default: the pod's default container]
    #[arg(short, long)]
    pub container: Option<String>,
    /// Pass standard input to the container
    #[arg(short = 'i', long, bool_flag(false))]
    pub stdin: bool,
    /// Use a terminal (TTY); requires -i
    #[arg(short, long, bool_flag(false))]
    pub tty: bool,
    /// Print only the output of the remote process
    #[arg(short, long, bool_flag(false))]
    pub quiet: bool,
    /// Maximum time to wait for a pod, such as 30s or 5m
    #[arg(long, default_value = "1m")]
    pub pod_running_timeout: String,
}

/// Arguments of `attach`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl attach web-1                  stream the container's new output
  kubectl attach -it shell-1            attach to the container's terminal")]
pub struct AttachArgs {
    /// Pod to attach to: POD, TYPE/NAME or TYPE NAME
    #[arg(value_name = "POD")]
    pub pod: Vec<String>,
    /// Comma-separated keys that end a terminal session and leave the process running
    #[arg(long, value_name = "KEYS", default_value = DEFAULT_KEYS)]
    pub detach_keys: String,
    #[command(flatten)]
    pub stream: StreamArgs,
}

/// Runs a command in a container.
///
/// # Errors
/// Returns [`trierarch_console::exit::Exit`] with the command's exit code if the command fails. Other errors are worded
/// as in kubectl.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    ensure!(
        !args.pod.is_empty() || !args.filename.is_empty(),
        "pod, type/name or --filename must be specified"
    );
    if args.command.is_empty() {
        if args.pod.len() > 1 {
            bail!(
                "exec [POD] [COMMAND] is not supported anymore. Use exec [POD] -- [COMMAND] instead\nSee 'kubectl exec -h' for help and examples"
            );
        }
        bail!("you must specify at least one command for the container");
    }

    let pod = Box::pin(find_pod(session, &args)).await?;
    let request = build_request(&pod, &args.stream, "exec")?;
    remote::interactive(
        session,
        &RemoteRequest {
            command: args.command,
            ..request
        },
    )
    .await
}

async fn find_pod(session: &Session, args: &Args) -> anyhow::Result<Value> {
    let timeout = duration::parse(&args.stream.pod_running_timeout)?;
    if let Some(word) = args.pod.first().filter(|_| args.filename.is_empty()) {
        return pods::resolve_pod(session, word, timeout).await;
    }

    let files = FileArgs {
        filename: args.filename.clone(),
        ..FileArgs::default()
    };
    let (mut found, failures) = named::find(session, "pods", &args.pod, &files).await?;
    ensure!(
        found.len() + failures.len() <= 1,
        "cannot exec into multiple objects at a time"
    );
    errors::aggregate(failures)?;

    pods::pod_of(session, found.pop().context("the file contains no object")?, timeout).await
}

/// Attaches to the main process of a container.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the pod or container is not available or the connection fails.
pub async fn attach(session: &Session, args: AttachArgs) -> anyhow::Result<()> {
    ensure!(!args.pod.is_empty(), "at least 1 argument is required for attach");
    ensure!(args.pod.len() <= 2, "expected POD, TYPE/NAME, or TYPE NAME");
    let keys = DetachKeys::parse(&args.detach_keys)?;
    let timeout = duration::parse(&args.stream.pod_running_timeout)?;

    let pod = pods::resolve_pod(session, &args.pod.join("/"), timeout).await?;
    let request = build_request(&pod, &args.stream, "attach")?;
    if !args.stream.quiet && args.stream.stdin && args.stream.tty {
        note(PROMPT_HINT);
    }
    keys.attach(session, &request, &mut StdioSink).await
}

/// A sink that writes a container's output to the user's standard streams, including the output from before attaching.
struct FromStartSink {
    /// The container's log from before attaching.
    early_output: Vec<u8>,
    /// The number of bytes printed so far, which is the log offset to resume from if attaching fails.
    shown_bytes: usize,
}

impl Sink for FromStartSink {
    fn stdout(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.shown_bytes += bytes.len();
        StdioSink.stdout(bytes)
    }

    fn stderr(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.shown_bytes += bytes.len();
        StdioSink.stderr(bytes)
    }

    fn earlier(&self) -> Option<Vec<u8>> {
        Some(self.early_output.clone())
    }
}

/// Attaches to a new container without losing its first output. Prints its log instead if it has already exited.
///
/// # Errors
/// Returns [`Exit`] if the server reports an exit code, or an error if the log is needed and cannot be read.
pub(crate) async fn attach_from_start(
    session: &Session,
    request: &RemoteRequest,
    is_running: bool,
    quiet: bool,
    keys: DetachKeys,
) -> anyhow::Result<()> {
    let log = Request::get(format!(
        "/api/v1/namespaces/{}/pods/{}/log?container={}",
        escape(&request.namespace),
        escape(&request.pod),
        escape(&request.container)
    ));
    // A user who may attach does not necessarily have permission to read logs.
    let early_output = match session.send(log.clone()).await {
        Err(error) if is_running => {
            note(format!("warning: couldn't fetch pre-attach logs: {error:#}"));
            Vec::new()
        }
        response => response?.body.to_vec(),
    };
    if !is_running {
        return StdioSink.stdout(&early_output);
    }

    if request.tty && request.stdin && !quiet {
        note(if terminal::is_terminal() {
            PROMPT_HINT
        } else {
            NO_TERMINAL
        });
    }
    let mut output = FromStartSink {
        early_output,
        shown_bytes: 0,
    };
    let error = match keys.attach(session, request, &mut output).await {
        Err(error) if !error.is::<Exit>() => error,
        outcome => return outcome,
    };

    note(format!(
        "warning: couldn't attach to pod/{}, falling back to streaming logs: {error:#}",
        request.pod
    ));
    let full_log = session.send(log).await?.body;
    StdioSink.stdout(full_log.get(output.shown_bytes..).unwrap_or_default())
}

fn build_request(pod: &Value, args: &StreamArgs, verb: &'static str) -> anyhow::Result<RemoteRequest> {
    let name = pod["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    pods::refuse_completed(pod, if verb == "exec" { "exec into" } else { "attach" })?;
    let mut tty = args.tty;
    if tty && !args.stdin {
        tty = false;
    }
    if tty && !terminal::is_terminal() {
        if !args.quiet {
            note(NO_TERMINAL);
        }
        tty = false;
    }
    let container = pods::container(pod, args.container.as_deref(), args.quiet)?;
    let mut request = RemoteRequest {
        verb,
        pod: name,
        namespace: at(pod, "/metadata/namespace").to_owned(),
        container: container.clone(),
        command: Vec::new(),
        stdin: args.stdin,
        tty,
    };
    if verb == "attach" {
        // A process that was started without a terminal cannot get one later.
        let spec = ["containers", "initContainers", "ephemeralContainers"]
            .iter()
            .flat_map(|part| pod["spec"][part].as_array().into_iter().flatten())
            .find(|entry| entry["name"] == container.as_str());
        let has_tty = spec.is_some_and(|entry| entry["tty"] == true);
        if request.tty && !has_tty {
            if !args.quiet {
                note(format!(
                    "error: Unable to use a TTY - container {container} did not allocate one"
                ));
            }
            request.tty = false;
        } else if !request.tty && has_tty {
            request.tty = true;
        }
    }
    Ok(request)
}

//! `exec` and `attach`: run an additional process in a container, or attach to its main process.

use anyhow::bail;
use trierarch_console::output::note;
use trierarch_console::{duration, terminal};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;

use crate::pods;
use crate::remote::{self, RemoteRequest};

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
    /// Pod to attach to: POD or TYPE/NAME
    #[arg(value_name = "POD")]
    pub pod: Option<String>,
    #[command(flatten)]
    pub stream: StreamArgs,
}

/// Runs a command in a container.
///
/// # Errors
/// Returns [`trierarch_console::exit::Exit`] with the command's exit code if the command fails. Other errors are worded
/// as in kubectl.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let Some(word) = args.pod.first() else {
        bail!("pod, type/name or --filename must be specified")
    };
    if args.command.is_empty() {
        if args.pod.len() > 1 {
            bail!(
                "exec [POD] [COMMAND] is not supported anymore. Use exec [POD] -- [COMMAND] instead\nSee 'kubectl exec -h' for help and examples"
            );
        }
        bail!("you must specify at least one command for the container");
    }
    let request = build_request(session, word, &args.stream, "exec").await?;
    remote::interactive(
        session,
        &RemoteRequest {
            command: args.command,
            ..request
        },
    )
    .await
}

/// Attaches to the main process of a container.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the pod or container is not available or the connection fails.
pub async fn attach(session: &Session, args: AttachArgs) -> anyhow::Result<()> {
    let Some(word) = &args.pod else {
        bail!("at least 1 argument is required for attach")
    };
    let request = build_request(session, word, &args.stream, "attach").await?;
    if !args.stream.quiet && args.stream.stdin && args.stream.tty {
        note("If you don't see a command prompt, try pressing enter.");
    }
    remote::interactive(session, &request).await
}

async fn build_request(
    session: &Session,
    pod_argument: &str,
    args: &StreamArgs,
    verb: &'static str,
) -> anyhow::Result<RemoteRequest> {
    let pod = pods::resolve_pod(session, pod_argument, duration::parse(&args.pod_running_timeout)?).await?;
    let name = pod["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    pods::refuse_completed(&pod, if verb == "exec" { "exec into" } else { "attach" })?;
    let mut tty = args.tty;
    if tty && !args.stdin {
        tty = false;
    }
    if tty && !terminal::is_terminal() {
        if !args.quiet {
            note("Unable to use a TTY - input is not a terminal or the right kind of file");
        }
        tty = false;
    }
    let container = pods::container_for_command(&pod, args.container.as_deref(), args.quiet)?;
    let mut request = RemoteRequest {
        verb,
        pod: name,
        namespace: session.namespace.clone(),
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

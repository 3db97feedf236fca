//! `trierarch why`: prints the root causes of problems. The crate `trierarch_why` finds them.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use anyhow::bail;
use trierarch_console::{clock, output};
use trierarch_images::{Reference, Store};
use trierarch_kubectl::{Globals, Session};
use trierarch_why::{Caller, ObjectRef, Report, Scope, Style};

use crate::invocation::{self, Exit};

const FINDINGS_EXIT_CODE: i32 = 1;
const ERROR_EXIT_CODE: u8 = 2;
const IN_PROGRESS_EXIT_CODE: i32 = 3;

/// The arguments of `why`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch why                    list what is wrong in the namespace
  trierarch why -A                 list what is wrong in the cluster
  trierarch why deployment/shop    show the root cause, the evidence and a fix
  trierarch why ingress/shop       follow an Ingress to its Services and pods

Exit codes:
  0  no problem was found
  1  a problem was found
  2  the diagnosis was not possible, or a request for it failed
  3  the named object has no problem, but is not ready yet")]
pub struct Args {
    /// Object to explain, as KIND/NAME or KIND NAME [default: everything in the namespace]
    #[arg(value_name = "KIND/NAME", num_args = 0..=2)]
    object: Vec<String>,
    /// Check all namespaces, the nodes and the masters
    #[arg(short = 'A', long, conflicts_with = "object")]
    all_namespaces: bool,
    /// Output format; wide adds the evidence and the fix to each problem of a list
    #[arg(short, long, value_name = "FORMAT", value_parser = ["text", "wide", "json"], default_value = "text")]
    output: String,
    /// Data directory in which to look for a local cluster and for images that have not been pushed
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    globals: Globals,
}

/// Runs `why`.
///
/// # Errors
/// Returns an [`Exit`] with one of the codes that the help lists.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let code = invocation::block_on(explain(args)).map_err(|error| Exit::from_error(ERROR_EXIT_CODE, &error))?;
    Exit::propagate(code)
}

async fn explain(args: &Args) -> anyhow::Result<i32> {
    let session = Session::open(&args.globals)?;
    let scope = scope(args, &session).await?;
    let mut snapshot = trierarch_why::gather(&session.client, &scope).await?;
    snapshot.caller = caller(&args.globals, &args.data_dir);
    let report = trierarch_why::diagnose(&snapshot, &scope, clock::now());
    print(&report, &scope, &args.output)?;
    Ok(match scope {
        _ if !report.findings.is_empty() => FINDINGS_EXIT_CODE,
        Scope::Object(_) if !report.progress.is_empty() => IN_PROGRESS_EXIT_CODE,
        _ if snapshot.has_failed_reads() => ERROR_EXIT_CODE.into(),
        _ => 0,
    })
}

async fn scope(args: &Args, session: &Session) -> anyhow::Result<Scope> {
    let object = args.object.join("/");
    let (kind, name) = match object.split('/').collect::<Vec<_>>()[..] {
        _ if args.all_namespaces => return Ok(Scope::Cluster),
        _ if args.object.is_empty() => return Ok(Scope::Namespace(session.namespace.clone())),
        [kind, name] if !kind.is_empty() && !name.is_empty() => (kind, name),
        _ => bail!(
            "{:?} does not name one object: use KIND/NAME, such as deployment/shop",
            args.object.join(" ")
        ),
    };
    let resource = session.discovery().await?.resource(kind)?;
    // A custom kind can have the name of a built-in one, as Knative's Service does.
    if resource.group.contains('.') && resource.group != "networking.k8s.io" {
        return Err(trierarch_why::Error::UnsupportedKind(resource.kind_name()).into());
    }
    let namespace = if resource.namespaced {
        session.namespace.as_str()
    } else {
        ""
    };
    Ok(Scope::Object(ObjectRef::new(&resource.kind, namespace, name)))
}

fn print(report: &Report, scope: &Scope, format: &str) -> anyhow::Result<()> {
    if format == "json" {
        return output::line(serde_json::to_string_pretty(report)?);
    }
    let style = Style {
        details: format == "wide" || matches!(scope, Scope::Object(_)),
        colour: std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()),
    };
    output::emit(&trierarch_why::render(report, scope, style))?;
    if !style.details && !report.findings.is_empty() {
        output::note("\nAdd -o wide to see the evidence and a fix for each problem.");
    }
    Ok(())
}

/// Collects what a diagnosis can use about this machine. What the user may not read is left out.
pub fn caller(globals: &Globals, data_dir: &Path) -> Caller {
    // Credentials are not repeated, because people paste reports into chats and tickets.
    let flags = [
        (
            "kubeconfig",
            globals.kubeconfig.as_ref().map(|path| path.display().to_string()),
        ),
        ("context", globals.context.clone()),
        ("cluster", globals.cluster.clone()),
        ("user", globals.user.last().cloned()),
        ("server", globals.server.clone()),
    ];
    let implied_dir = std::env::var_os("TRIERARCH_DATA_DIR").unwrap_or_else(|| crate::DEFAULT_DATA_DIR.into());
    let topology = crate::cluster::load(data_dir).ok().flatten();
    let hosts = topology
        .iter()
        .flat_map(|topology| topology.masters.iter().chain(&topology.nodes));
    Caller {
        program: Some(invocation::program()),
        kubectl_flags: flags
            .into_iter()
            .filter_map(|(flag, value)| Some(format!("--{flag}={}", value?)))
            .collect(),
        data_dir: (data_dir != implied_dir).then(|| data_dir.display().to_string()),
        images: local_images(&data_dir.join("images")).unwrap_or_default(),
        has_experiments: topology.as_ref().is_some_and(|topology| topology.experiments),
        local_addresses: hosts.map(|host| host.address.to_string()).collect(),
    }
}

fn local_images(directory: &Path) -> Option<Vec<String>> {
    // Opening a store that does not exist would create it.
    let images = directory.is_dir().then(|| Store::open(directory))?.ok()?.list().ok()?;
    Some(
        images
            .iter()
            .flat_map(|image| &image.names)
            .map(Reference::familiar)
            .collect(),
    )
}

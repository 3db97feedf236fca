//! `trierarch why`: prints the root causes of problems. The crate `trierarch_why` finds them.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use anyhow::bail;
use trierarch_client::kubeconfig;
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
  trierarch why httproute/shop     follow a route to its Gateways, Services and pods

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
    super::cluster::kubeconfig::use_by_default(Some(args.data_dir.clone()));
    crate::rootless::relay_masters(&args.data_dir);
    let code = invocation::block_on(explain(args))
        .map_err(|error| Exit::from_error(ERROR_EXIT_CODE, &mention_stopped_cluster(error, &args.data_dir)))?;
    Exit::propagate(code)
}

fn mention_stopped_cluster(error: anyhow::Error, data_dir: &Path) -> anyhow::Error {
    match crate::cluster::load(data_dir) {
        Ok(Some(topology)) if crate::cluster::saved::supervisor(&topology).is_none() => anyhow::anyhow!(
            "{error:#}\nThe local cluster is not running. If you meant that cluster, run: trierarch up{}",
            crate::cluster::data_dir_option(data_dir)
        ),
        _ => error,
    }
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
    let kind = trierarch_why::scope_kind(&resource.api_version(), &resource.kind);
    let namespace = if resource.namespaced {
        session.namespace.as_str()
    } else {
        ""
    };
    Ok(Scope::Object(ObjectRef::new(&kind, namespace, name)))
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
    let (file, context) = without_defaults(globals, &kubeconfig::default_paths());
    let is_implied = is_same_path(data_dir, &super::cluster::kubeconfig::implied_data_dir());
    let file = file.or_else(|| trierarch_kubectl::local_kubeconfig(globals).filter(|_| !is_implied));
    // Credentials are not repeated, because people paste reports into chats and tickets.
    let flags = [
        ("kubeconfig", file.map(|path| path.display().to_string())),
        ("context", context),
        ("cluster", globals.cluster.clone()),
        ("user", globals.user.last().cloned()),
        ("server", globals.server.clone()),
    ];
    let topology = crate::cluster::load(data_dir).ok().flatten();
    let hosts = topology.iter().flat_map(|topology| {
        topology
            .masters
            .iter()
            .chain(&topology.nodes)
            .map(|host| topology.addresses(host))
    });
    Caller {
        program: Some(invocation::program()),
        kubectl_flags: flags
            .into_iter()
            .filter_map(|(flag, value)| Some(format!("--{flag}={}", value?)))
            .collect(),
        data_dir: (!is_implied).then(|| data_dir.display().to_string()),
        images: local_images(&data_dir.join("images")).unwrap_or_default(),
        has_experiments: topology.as_ref().is_some_and(|topology| topology.accepts_experiments()),
        local_addresses: hosts.flatten().collect(),
    }
}

/// Returns the values of `--kubeconfig` and `--context`, each only if a command would use another one without it.
fn without_defaults(globals: &Globals, default_files: &[PathBuf]) -> (Option<PathBuf>, Option<String>) {
    let is_default = |file: &Path| matches!(default_files, [default] if is_same_path(default, file));
    let file = globals.kubeconfig.clone().filter(|file| !is_default(file));
    let files = file.as_ref().map_or(default_files, std::slice::from_ref);
    let context = globals.context.clone().filter(|name| {
        // A kubeconfig that is a pipe has already been read.
        !files.iter().all(|file| file.is_file() || !file.exists())
            || !kubeconfig::load_by(files, |path| trierarch_console::text_file::read(path))
                .is_ok_and(|config| config.current_context == *name)
    });
    (file, context)
}

fn is_same_path(left: &Path, right: &Path) -> bool {
    left == right || matches!((left.canonicalize(), right.canonicalize()), (Ok(left), Ok(right)) if left == right)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_flags_that_change_the_cluster_are_repeated() {
        let directory = tempfile::tempdir().unwrap();
        let [usual, other] = ["usual", "other"].map(|name| {
            let path = directory.path().join(name);
            std::fs::write(&path, format!("current-context: {name}")).unwrap();
            path
        });
        let repeated = |file: &Path, context: &str| {
            let globals = Globals {
                kubeconfig: Some(file.to_owned()),
                context: Some(context.to_owned()),
                ..Globals::default()
            };
            let (file, context) = without_defaults(&globals, std::slice::from_ref(&usual));
            (file.is_some(), context.is_some())
        };
        assert_eq!(repeated(&usual, "usual"), (false, false));
        assert_eq!(repeated(&usual, "other"), (false, true));
        assert_eq!(repeated(&other, "other"), (true, false));
        assert_eq!(repeated(&other, "usual"), (true, true));
    }
}

//! `trierarch dev`: builds and deploys an application, and does so again whenever one of its files changes.
//!
//! `project` finds the files, `watcher` reports their changes, `builder` builds the images, `plan` decides what to
//! apply, and `rollout` judges the pods. `updater` is the loop that connects them.

mod addresses;
mod builder;
mod manifest;
mod plan;
mod pods;
mod project;
mod rejection;
mod retention;
mod rollout;
mod sources;
mod target;
mod unread;
mod updater;
mod watcher;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use trierarch_kubectl::Globals;

use self::project::Layout;
use self::target::Target;
use self::updater::Updater;
use crate::invocation;

/// The arguments of `dev`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch dev                          use the Containerfiles and manifests in this directory
  trierarch dev shop -n test             use the directory shop and the namespace test
  trierarch dev --image shop=backend     build the image shop from the directory backend

An image is built from the directory that has its name. If there is only one image and one Containerfile, the names do not matter.
Ctrl+C leaves the application running.")]
pub struct Args {
    /// Directory of the application
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// Manifest, or directory of manifests (can be repeated) [default: the manifests in DIRECTORY and in its
    /// subdirectories k8s, deploy and manifests]
    #[arg(short, long, value_name = "FILE")]
    filename: Vec<PathBuf>,
    /// Build the image NAME of the manifests from DIR, which is relative to DIRECTORY (can be repeated)
    #[arg(long, value_name = "NAME=DIR", value_parser = parse_image)]
    image: Vec<(String, PathBuf)>,
    /// Time after which a rollout that is not ready has failed, such as 30s or 5m
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = trierarch_console::duration::parse)]
    timeout: Duration,
    /// Namespace for objects that do not name one [default: the context's namespace, else default]
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Name of the kubeconfig context to use; required for a cluster that is not on this machine
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// Path to the kubeconfig file [default: the files in KUBECONFIG, else ~/.kube/config, else the local cluster's]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Data directory for the local cluster and the images
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    data_dir: PathBuf,
}

fn parse_image(text: &str) -> Result<(String, PathBuf), String> {
    let (name, directory) = text.split_once('=').ok_or("expected NAME=DIR")?;
    if directory.is_empty() {
        return Err("DIR is empty: write . for the application's directory".to_owned());
    }
    let repository = sources::repository(name).ok_or_else(|| format!("{name:?} is not a valid image name"))?;
    Ok((repository, directory.into()))
}

/// Runs `dev` until it is interrupted.
///
/// # Errors
/// Fails if the application or the cluster is unusable at the start. Later failures are printed, and the next change
/// is awaited.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let tasks = tokio::task::LocalSet::new();
    invocation::block_on(tasks.run_until(Box::pin(develop(args))))
}

async fn develop(args: &Args) -> anyhow::Result<()> {
    let layout = Layout::new(&args.directory, &args.filename, &args.image)?;
    let globals = Globals {
        kubeconfig: args.kubeconfig.clone(),
        context: args.context.clone(),
        namespace: args.namespace.clone(),
        ..Globals::default()
    };
    let data_dir = std::path::absolute(&args.data_dir).context("invalid data directory")?;
    let target = Box::pin(Target::connect(globals, data_dir)).await?;
    let mut updater = Updater::new(layout, target, args.timeout)?;
    let outcome = tokio::select! {
        biased;
        () = invocation::interrupted() => Ok(()),
        outcome = Box::pin(updater.run()) => outcome,
    };
    updater.print_how_to_delete();
    outcome
}

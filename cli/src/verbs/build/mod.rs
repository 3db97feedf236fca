//! `trierarch build`: an image from a Containerfile.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use trierarch_images::build::BuildOptions;
use trierarch_images::{Reference, Store};

use super::Exit;
use super::image::progress;
use crate::local::builder::Builder;
use crate::registries;

/// How long a step of an interrupted build may take to end.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// What a process says that a signal has ended.
const INTERRUPTED: u8 = 130;

/// Shown below the help of `build`.
pub const EXAMPLES: &str = "\
Examples:
  trierarch build -t shop:1 .
  trierarch build -t shop:2 --build-arg VERSION=2 --target web .

FROM scratch, an image that is here, a stage, or an image to be pulled. What .containerignore or .dockerignore names stays out. RUN has this
machine's network. Unchanged steps are taken from the cache; --no-cache does every step again.";

/// Arguments of `build`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Name of the result (may be given several times)
    #[arg(short, long = "tag", required = true)]
    pub tags: Vec<String>,
    /// The Containerfile [default: Containerfile or Dockerfile in the context]
    #[arg(short, long)]
    pub file: Option<PathBuf>,
    /// A value of ARG, as NAME=VALUE
    #[arg(long = "build-arg", value_parser = pair)]
    pub build_args: Vec<(String, String)>,
    /// A label, as NAME=VALUE
    #[arg(long = "label", value_parser = pair)]
    pub labels: Vec<(String, String)>,
    /// Stop after this stage
    #[arg(long)]
    pub target: Option<String>,
    /// Do every step again
    #[arg(long)]
    pub no_cache: bool,
    /// The directory that COPY and ADD read
    pub context: PathBuf,
}

fn pair(text: &str) -> Result<(String, String), String> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or_else(|| format!("{text:?}: write NAME=VALUE"))
}

/// Builds the image and names it.
///
/// # Errors
/// What went wrong, with the line of the Containerfile.
pub fn run(runtime: tokio::runtime::Runtime, store: &Store, data_dir: &Path, args: Args) -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("building needs root: layers hold owners, and RUN makes namespaces. Try: sudo trierarch build");
    }
    if !args.context.is_dir() {
        bail!("{} is no directory: the context is the directory that COPY reads", args.context.display());
    }
    let tags: Vec<Reference> = args
        .tags
        .iter()
        .map(|tag| Reference::parse(tag).with_context(|| format!("{tag:?} is no image name")))
        .collect::<anyhow::Result<_>>()?;
    let builder = Builder::open(data_dir)?;
    let options = BuildOptions {
        context: args.context,
        file: args.file,
        tags,
        args: args.build_args.into_iter().collect(),
        labels: args.labels.into_iter().collect(),
        target: args.target,
        no_cache: args.no_cache,
        source_date_epoch: std::env::var("SOURCE_DATE_EPOCH").ok().and_then(|seconds| seconds.parse().ok()),
        registry: runtime.block_on(registries::for_pulls(data_dir)),
        runner: Some(builder.runner()),
    };
    let outcome = runtime.block_on(async {
        tokio::select! {
            built = trierarch_images::build::build(store, &options, progress()) => built.map(drop).map_err(anyhow::Error::from),
            () = super::interrupted() => Err(Exit::saying(INTERRUPTED, &anyhow::anyhow!("interrupted; finished steps stay in the cache"))),
        }
    });
    // ends what still runs; a step that loses its container ends by itself
    drop(builder);
    runtime.shutdown_timeout(END_TIMEOUT);
    outcome
}

//! `trierarch build`: builds an image from a Containerfile.

mod quiet;
mod secret;
mod ssh;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use trierarch_images::build::{BuildOptions, Network, TargetPlatform};
use trierarch_images::{Reference, Store};

use self::quiet::QuietLog;
use self::secret::SecretOption;
use self::ssh::SshOption;
use super::progress;
use crate::invocation::Exit;
use crate::registries;
use crate::standalone::builder::BuildRuntime;

/// How long a step of an interrupted build may take to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// The exit code of a build that was interrupted by a signal.
const INTERRUPTED_EXIT_CODE: u8 = 130;
/// The environment variable or build argument that makes a build reproducible.
const SOURCE_DATE_EPOCH: &str = "SOURCE_DATE_EPOCH";

/// Shown below the help of `build`.
pub const EXAMPLES: &str = "\
Examples:
  trierarch build -t shop:1 .
  trierarch build -t shop:1 --push .
  trierarch build -t shop:2 --build-arg VERSION=2 --target web .
  trierarch build -t shop:3 --secret id=npm,src=.npmrc --ssh default .

FROM accepts scratch, a local image, a stage, or an image to pull. Files listed in .containerignore or .dockerignore are excluded. RUN uses the
host's network. Unchanged steps are taken from the cache; --no-cache runs every step again.";

/// Arguments of `build`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Name of the built image (can be repeated)
    #[arg(short, long = "tag", required = true)]
    pub tags: Vec<String>,
    /// Path of the Containerfile, or - for standard input [default: Containerfile or Dockerfile in the context]
    #[arg(short, long)]
    pub file: Option<PathBuf>,
    /// Value for an ARG instruction, as NAME=VALUE, or as NAME to use the environment variable of that name
    #[arg(long = "build-arg", value_parser = parse_build_arg)]
    pub build_args: Vec<(String, Option<String>)>,
    /// Label to set on the image, as NAME=VALUE
    #[arg(long = "label", value_parser = parse_label)]
    pub labels: Vec<(String, String)>,
    /// Name of the last stage to build
    #[arg(long)]
    pub target: Option<String>,
    /// Run every step instead of using the build cache
    #[arg(long)]
    pub no_cache: bool,
    /// Secret for RUN --mount=type=secret, as id=ID,src=FILE or id=ID,env=VARIABLE
    #[arg(long = "secret", value_name = "SECRET", value_parser = SecretOption::parse)]
    pub secrets: Vec<SecretOption>,
    /// SSH agent or keys for RUN --mount=type=ssh and for ADD of a repository: default (uses $SSH_AUTH_SOCK), ID=SOCKET
    /// or ID=KEY[,KEY]
    #[arg(long, value_parser = SshOption::parse)]
    pub ssh: Vec<SshOption>,
    /// Target platform, such as linux/arm64 [default: this machine's platform]
    #[arg(long)]
    pub platform: Option<TargetPlatform>,
    /// Network mode for RUN instructions that do not specify one; default means host
    #[arg(long, value_parser = ["default", "host", "none"], default_value = "default")]
    pub network: String,
    /// Extra privileges that RUN instructions may request; the host network is always allowed
    #[arg(long, value_delimiter = ',', value_parser = ["security.insecure", "network.host"])]
    pub allow: Vec<String>,
    /// Push the image under each of its names: to the registry in the name, or to the cluster if the name has no host
    #[arg(long)]
    pub push: bool,
    /// Print only the image's ID, and the output of a step that fails
    #[arg(short, long)]
    pub quiet: bool,
    /// Build context: the directory that COPY and ADD read from
    pub context: PathBuf,
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or_else(|| format!("{text:?}: expected NAME=VALUE"))
}

fn parse_build_arg(text: &str) -> Result<(String, Option<String>), String> {
    match text
        .split_once('=')
        .map_or((text, None), |(name, value)| (name, Some(value.to_owned())))
    {
        ("", _) => Err("expected NAME=VALUE".to_owned()),
        (name, value) => Ok((name.to_owned(), value)),
    }
}

/// Builds and tags the image, and pushes it if `args` say so.
///
/// # Errors
/// Fails if an argument is invalid or a step fails. A step's error names its line in the Containerfile.
pub fn run(runtime: tokio::runtime::Runtime, store: &Store, data_dir: &Path, args: Args) -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("building needs root: layers record file owners, and RUN creates namespaces. Try: sudo trierarch build");
    }
    if !args.context.is_dir() {
        bail!(
            "{} is not a directory: the build context must be the directory that COPY reads from",
            args.context.display()
        );
    }
    let tags: Vec<Reference> = args
        .tags
        .iter()
        .map(|tag| Reference::parse(tag).with_context(|| format!("{tag:?} is not a valid image name")))
        .collect::<anyhow::Result<_>>()?;
    let secrets = args
        .secrets
        .iter()
        .map(|secret| Ok((secret.id.clone(), secret.read()?)))
        .collect::<anyhow::Result<_>>()?;
    let agents: Vec<_> = args.ssh.iter().map(SshOption::open).collect::<anyhow::Result<_>>()?;
    let raw_args = [(SOURCE_DATE_EPOCH.to_owned(), None)]
        .into_iter()
        .chain(args.build_args);
    let resolved_args: BTreeMap<String, String> = raw_args
        .filter_map(|(name, value)| value.or_else(|| std::env::var(&name).ok()).map(|value| (name, value)))
        .collect();
    let builder = if trierarch_images::is_root_without_mounts() {
        None
    } else {
        Some(BuildRuntime::open(data_dir)?)
    };
    let options = BuildOptions {
        context: args.context,
        file: args.file.map(|file| {
            if file == Path::new("-") {
                "/dev/stdin".into()
            } else {
                file
            }
        }),
        tags,
        labels: args.labels.into_iter().collect(),
        target: args.target,
        no_cache: args.no_cache,
        source_date_epoch: resolved_args
            .get(SOURCE_DATE_EPOCH)
            .and_then(|seconds| seconds.parse().ok()),
        args: resolved_args,
        registry: crate::invocation::block_on_runtime(&runtime, registries::for_pulls(data_dir)),
        runner: builder.as_ref().map(BuildRuntime::runner),
        platform: args.platform,
        network: if args.network == "none" {
            Network::None
        } else {
            Network::Host
        },
        allow_insecure: args.allow.iter().any(|entitlement| entitlement == "security.insecure"),
        secrets,
        ssh_agents: args
            .ssh
            .iter()
            .zip(&agents)
            .map(|(option, agent)| (option.id.clone(), agent.socket.clone()))
            .collect(),
    };
    let pushed_names = if args.push { args.tags } else { Vec::new() };
    let outcome = crate::invocation::block_on_runtime(&runtime, async {
        tokio::select! {
            outcome = build_and_push(store, data_dir, &options, &pushed_names, args.quiet) => outcome,
            () = crate::invocation::interrupted() => Err(Exit::from_error(INTERRUPTED_EXIT_CODE, &anyhow::anyhow!("interrupted; finished steps stay in the cache"))),
        }
    });
    // Dropping the builder kills the containers that are still running, which makes their steps return.
    drop(builder);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    outcome
}

async fn build_and_push(
    store: &Store,
    data_dir: &Path,
    options: &BuildOptions,
    pushed_names: &[String],
    quiet: bool,
) -> anyhow::Result<()> {
    let log = QuietLog::default();
    let reporter = if quiet { log.progress() } else { progress() };
    let image = Box::pin(trierarch_images::build::build(store, options, reporter))
        .await
        .inspect_err(|_| log.print())?;
    for name in pushed_names {
        Box::pin(super::push(store, data_dir, name, quiet))
            .await
            .context("the image was built, but not pushed")?;
    }
    if quiet {
        println!("{}", image.id);
    }
    Ok(())
}

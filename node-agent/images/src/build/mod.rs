//! Building images from a Containerfile.
//!
//! `parse` and `plan` determine the steps, `state` tracks the image under construction, and this file drives them. A
//! step that changes files runs in an overlay of the layers so far, and its upper directory becomes the new layer. A
//! step's cache key covers all its inputs, so an unchanged build repeats no step and gives the same image.

mod agent;
mod bases;
pub(crate) mod cache;
mod cache_mount;
mod chmod;
mod context_filter;
mod copy;
mod execute;
mod expand;
mod flat;
pub(crate) mod glob;
mod ignore;
mod instruction;
mod layer;
mod mount;
mod overlay;
mod parse;
mod plan;
mod platform;
mod remote;
mod run;
mod secret;
mod sources;
mod state;
mod substring;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trierarch_primitives::text;

use self::bases::{BaseError, BaseImage, Bases};
pub use self::context_filter::ContextFilter;
pub use self::instruction::Network;
pub use self::parse::fields;
use self::plan::{ImageName, OnbuildTriggers, Plan, PlanOptions};
pub use self::platform::{PlatformError, TargetPlatform};
pub use self::run::{RunRequest, RunStep, RuntimeRunner};
pub use self::secret::Secret;
use crate::error::{StoreError, chain};
use crate::image::Image;
use crate::lease::Lease;
use crate::progress::Progress;
use crate::pull::PullError;
use crate::reference::Reference;
use crate::remote::RegistryOptions;
use crate::store::Store;

/// The size limit of a Containerfile or ignore file. It is large because a Containerfile may contain whole files as
/// heredocs.
const TEXT_BYTES_MAX: u64 = 16 << 20;

/// The options of a build.
#[derive(Clone, Default)]
pub struct BuildOptions {
    /// The build context: the directory that COPY and ADD read from.
    pub context: PathBuf,
    /// The Containerfile; `Containerfile` or `Dockerfile` in the context if `None`.
    pub file: Option<PathBuf>,
    /// The names to give the built image.
    pub tags: Vec<Reference>,
    /// Values for ARG instructions.
    pub args: BTreeMap<String, String>,
    /// Labels to add to the built image.
    pub labels: BTreeMap<String, String>,
    /// Stop after this stage (its name or number).
    pub target: Option<String>,
    /// Ignore the build cache and run every step.
    pub no_cache: bool,
    /// Clamps file times and sets the image's creation time, in seconds since the Unix epoch, so that equal inputs give
    /// equal digests on every host.
    pub source_date_epoch: Option<i64>,
    /// Options for pulling base images that are not in the store.
    pub registry: RegistryOptions,
    /// The executor for RUN instructions. If `None`, RUN is an error.
    pub runner: Option<Arc<dyn RunStep>>,
    /// The target platform, or this host's if `None`. RUN for another platform works only if the kernel has an emulator
    /// registered for it.
    pub platform: Option<TargetPlatform>,
    /// The network mode for RUN instructions that do not specify one.
    pub network: Network,
    /// Whether `RUN --security=insecure` is allowed.
    pub allow_insecure: bool,
    /// Secrets by ID, for `RUN --mount=type=secret` and for the credentials of ADD.
    pub secrets: BTreeMap<String, Secret>,
    /// SSH agent sockets by ID, for `RUN --mount=type=ssh`. ADD of a Git repository uses `default`.
    pub ssh_agents: BTreeMap<String, PathBuf>,
}

/// An error from [`build`].
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// An instruction is invalid or failed.
    #[error("{file}:{line}: {problem}")]
    Line {
        /// The path of the Containerfile.
        file: String,
        /// The line number, starting at 1.
        line: usize,
        problem: String,
    },
    /// A base image is not in the store and cannot be pulled.
    #[error("{file}:{line}: cannot pull base image {image}")]
    Base {
        /// The path of the Containerfile.
        file: String,
        /// The line of the FROM or COPY that names the image.
        line: usize,
        image: String,
        source: Box<PullError>,
    },
    /// There is no Containerfile, or it cannot be read.
    #[error("cannot read {path}")]
    Read { path: PathBuf, source: io::Error },
    /// A store operation failed, for example because the disk is full.
    #[error("the build failed")]
    Store(#[from] StoreError),
    /// The build thread panicked or was cancelled, which indicates a bug.
    #[error("the build thread stopped unexpectedly")]
    Ended(#[from] tokio::task::JoinError),
}

/// The plan and the other inputs that the steps need.
pub(crate) struct Inputs {
    pub(crate) file: String,
    pub(crate) escape: char,
    pub(crate) plan: Plan,
    /// All images that the plan refers to.
    pub(crate) images: BTreeMap<ImageName, BaseImage>,
    pub(crate) lease: Lease,
    pub(crate) ignore: ignore::Ignore,
}

/// Builds an image and tags it. Requires root, because layers contain file owners and device nodes. Only RUN
/// needs the permission to mount.
///
/// # Errors
/// Returns a [`BuildError`] if the Containerfile is invalid, a base image is unavailable, or a step fails. No tags are
/// set in that case, but finished steps stay in the cache.
pub async fn build(store: &Store, options: &BuildOptions, progress: Progress) -> Result<Image, BuildError> {
    let path = containerfile(options);
    let text = read_text(&path)?;
    let file = path
        .strip_prefix(&options.context)
        .unwrap_or(&path)
        .display()
        .to_string();
    let error_at_line = |line, problem| BuildError::Line {
        file: file.clone(),
        line,
        problem,
    };
    let parsed = parse::parse(&text).map_err(|error| error_at_line(error.line, chain(&error.problem)))?;
    let ignore = read_ignore(&path, &options.context)?;
    let plan_options = PlanOptions {
        args: options.args.clone(),
        target: options.target.clone(),
        platform: options.platform.clone().unwrap_or_default(),
    };
    let lease = store.lease()?;
    let bases = Bases {
        store,
        lease: &lease,
        registry: &options.registry,
        progress: &progress,
    };
    let (mut images, mut onbuild_triggers) = (BTreeMap::new(), OnbuildTriggers::new());
    let plan = loop {
        let plan = plan::plan(&parsed, &plan_options, &onbuild_triggers)
            .map_err(|error| error_at_line(error.line, chain(&error.problem)))?;
        let unresolved = plan
            .images
            .iter()
            .filter(|(name, _)| !images.contains_key(*name))
            .min_by_key(|(_, line)| **line);
        let Some((name, &line)) = unresolved else { break plan };
        let image = bases.get(name).await.map_err(|error| match error {
            BaseError::Pull(source) => BuildError::Base {
                file: file.clone(),
                line,
                image: name.name.clone(),
                source,
            },
            BaseError::Store(source) => BuildError::Store(source),
            error => error_at_line(line, format!("{}: {error}", name.name)),
        })?;
        onbuild_triggers.insert(name.clone(), image.onbuild_triggers());
        images.insert(name.clone(), image);
    };
    let inputs = Inputs {
        file,
        escape: parsed.escape,
        plan,
        images,
        lease,
        ignore,
    };
    let (store, options) = (store.clone(), options.clone());
    tokio::task::spawn_blocking(move || execute::execute(&store, &options, &inputs, &progress)).await?
}

fn containerfile(options: &BuildOptions) -> PathBuf {
    let find_default_file = || {
        ["Containerfile", "Dockerfile", "dockerfile"]
            .iter()
            .map(|name| options.context.join(name))
            .find(|path| path.exists())
    };
    options
        .file
        .clone()
        .or_else(find_default_file)
        .unwrap_or_else(|| options.context.join("Dockerfile"))
}

/// Reads a text file with a size limit. The context may belong to another user, so the file could be a link to
/// anything.
fn read_text(path: &Path) -> Result<String, BuildError> {
    let read = || {
        let mut bytes = Vec::new();
        File::open(path)?.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        match bytes.len() as u64 > TEXT_BYTES_MAX {
            true => Err(io::Error::other(format!(
                "the file is larger than {} MiB",
                TEXT_BYTES_MAX >> 20
            ))),
            false => text::decode(&bytes).map_err(io::Error::other),
        }
    };
    read().map_err(|source| BuildError::Read {
        path: path.to_owned(),
        source,
    })
}

/// Reads the first of these that exists: `<Containerfile>.containerignore`, `<Containerfile>.dockerignore`,
/// `.containerignore`, `.dockerignore`.
fn read_ignore(file: &Path, context: &Path) -> Result<ignore::Ignore, BuildError> {
    let file_with_suffix = |suffix: &str| PathBuf::from(format!("{}.{suffix}", file.display()));
    for path in [
        file_with_suffix("containerignore"),
        file_with_suffix("dockerignore"),
        context.join(".containerignore"),
        context.join(".dockerignore"),
    ] {
        match read_text(&path) {
            Ok(text) => {
                let read_error = |parse_error: ignore::IgnoreError| BuildError::Read {
                    path,
                    source: io::Error::other(chain(&parse_error)),
                };
                return ignore::Ignore::parse(&text).map_err(read_error);
            }
            Err(BuildError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(ignore::Ignore::default())
}

#[cfg(test)]
mod tests;

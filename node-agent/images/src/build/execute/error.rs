//! Errors of build steps.

use std::io;

use crate::build::chmod::ChmodError;
use crate::build::copy::CopyError;
use crate::build::expand::ExpandError;
use crate::build::ignore::IgnoreError;
use crate::build::mount::MountError;
use crate::build::remote::address::AddressError;
use crate::build::remote::git::GitError;
use crate::build::remote::http::HttpError;
use crate::build::sources::SourceError;
use crate::build::state::StateError;
use crate::error::StoreError;

/// An error from a build step. All variants except `Store` are reported with the instruction's line number.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Expand(#[from] ExpandError),
    #[error(transparent)]
    Configure(#[from] StateError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Copy(#[from] CopyError),
    #[error(transparent)]
    Chmod(#[from] ChmodError),
    #[error("invalid --exclude")]
    Exclude(#[from] IgnoreError),
    #[error(transparent)]
    ResolveOwner(trierarch_runtime::Error),
    #[error("invalid from flag value {from}: no such stage or image")]
    UnknownSource { from: String },
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("source can't be a URL or a git repository for COPY: use ADD")]
    RemoteCopy,
    #[error("--checksum needs exactly one source, which must be a URL or a git repository")]
    ChecksumSource,
    #[error("{address}")]
    Download { address: String, source: HttpError },
    #[error("{address}")]
    Git { address: String, source: GitError },
    #[error("cannot mount the layers")]
    Overlay(#[source] io::Error),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error("invalid mount target \"/\"")]
    RootTarget,
    #[error("cannot prepare the mount at {target}")]
    Prepare { target: String, source: io::Error },
    #[error("secret {id} is required and was not given: add --secret id={id},src=FILE")]
    NoSecret { id: String },
    #[error("secret {id} cannot be used as an environment variable: it must be UTF-8 text without NUL bytes")]
    BinarySecret { id: String },
    #[error("the SSH agent {id} is required and was not given: add --ssh {id}")]
    NoAgent { id: String },
    #[error(
        "security.insecure is not allowed: the command would have root access to this host. Add --allow security.insecure"
    )]
    Insecure,
    #[error("RUN needs a container runtime, and none was given")]
    NoRunner,
    #[error("RUN needs mounts, and therefore CAP_SYS_ADMIN: if this is a container, start it with --privileged")]
    NoMounts,
    /// [`crate::build::RunStep`] reports its failure as text.
    #[error("{message}")]
    Runner { message: String },
    #[error("the command '{command}' returned a non-zero code: {code}")]
    Exit { command: String, code: i32 },
    #[error(transparent)]
    Store(#[from] StoreError),
}

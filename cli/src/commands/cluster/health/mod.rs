//! `trierarch health`: checks this host and its cluster, and suggests a fix for each check that fails.

mod advice;
mod backups;
mod checks;
pub mod gather;
mod kernel;
mod peers;
pub mod pod_paths;
mod remote;

use std::path::PathBuf;

use self::checks::Outcome;
pub use self::kernel::memory_controller;

/// Arguments of `health`.
#[derive(clap::Args, Debug)]
#[command(after_help = "The exit code is 1 when a check fails. Warnings do not affect the exit code.")]
pub struct Args {
    /// Data directory of this machine's master, node or local cluster
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
}

/// Prints a warning for each limit that is nearly reached. Called before a server or agent starts.
pub fn warn(instance: &crate::machine::Instance) {
    crate::build_kind::warn_if_quick();
    for check in gather::limits(instance)
        .iter()
        .filter(|check| check.outcome != Outcome::Good)
    {
        eprintln!("{check}");
    }
}

/// Runs the checks and prints their results.
///
/// # Errors
/// Returns exit code 1 if any check fails.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let checks = crate::invocation::block_on(async { Ok(gather::all(&std::path::absolute(&args.data_dir)?).await) })?;
    for check in &checks {
        println!("{check}");
    }
    crate::invocation::Exit::propagate(
        checks
            .iter()
            .any(|check| matches!(check.outcome, Outcome::Failure { .. }))
            .into(),
    )
}

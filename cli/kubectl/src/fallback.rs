//! Passes a command line with an unknown flag or subcommand to a real kubectl on the PATH, which may be newer.
//!
//! The decision depends only on the command line. It is made before any input is read or any request is sent, so
//! nothing happens twice.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;

use anyhow::Context as _;
use clap::error::ErrorKind;
use trierarch_client::kubeconfig;
use trierarch_session::programs::real_kubectl;

/// The environment variable whose value `off` disables the fallback.
const SWITCH_VARIABLE: &str = "TRIERARCH_KUBECTL_FALLBACK";

/// Returns whether the real kubectl may accept a line for the command at `path`, which this one refused with `error`.
pub fn is_needed(path: &[String], error: &clap::Error) -> bool {
    // The real kubectl lacks `history`, and an unknown top-level command is a plugin or a mistake.
    matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand)
        && path.first().is_some_and(|name| name != "history")
}

/// Replaces this process with the next `kubectl` on the PATH. Returns `Ok` if there is none.
///
/// # Errors
/// Returns an error if that program cannot be executed.
pub fn exec_real_kubectl(arguments: &[OsString]) -> anyhow::Result<()> {
    if env::var_os(SWITCH_VARIABLE).is_some_and(|value| value == "off") {
        return Ok(());
    }
    let Some(mut command) = real_kubectl()? else {
        return Ok(());
    };

    let kubeconfigs =
        crate::local_cluster::for_other_program(arguments).map_or_else(kubeconfig::default_paths, |path| vec![path]);
    let error = command
        .args(arguments)
        .env("KUBECONFIG", kubeconfig_variable(&kubeconfigs)?)
        .exec();
    Err(error).with_context(|| format!("cannot run {}", command.get_program().display()))
}

/// Returns a `KUBECONFIG` that names exactly these files. Without it, some programs named `kubectl`, such as that of
/// k3s, would use their own cluster.
fn kubeconfig_variable(paths: &[PathBuf]) -> Result<OsString, env::JoinPathsError> {
    if paths.is_empty() {
        return Ok("/dev/null".into());
    }
    env::join_paths(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_real_kubectl_never_chooses_its_own_kubeconfig() {
        assert_eq!(kubeconfig_variable(&["/a".into(), "b".into()]).unwrap(), "/a:b");
        assert_eq!(kubeconfig_variable(&[]).unwrap(), "/dev/null");
    }
}

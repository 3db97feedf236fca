//! Runs Kustomize, which is not built in: the program `kustomize`, or else the copy inside a real kubectl.

use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};

use crate::programs::{next_untried, real_kubectl};

const NOT_INSTALLED: &str = "this command needs Kustomize: install kustomize \
(https://kubectl.docs.kubernetes.io/installation/kustomize/) or install the real kubectl on the PATH";

/// Builds the kustomization in a directory or repository, and returns what Kustomize prints.
///
/// # Errors
/// Returns an error if Kustomize is not installed or fails. Its own messages go to standard error.
pub fn build(target: &str, flags: &[String]) -> anyhow::Result<String> {
    let mut command = find(&["build"], &["kustomize"])?;
    command.args(flags).args(["--", target]).stderr(Stdio::inherit());

    let output = command
        .output()
        .with_context(|| format!("cannot run {}", command.get_program().display()))?;
    ensure!(
        output.status.success(),
        "cannot build the kustomization {target:?} ({})",
        output.status
    );
    String::from_utf8(output.stdout).context("the output of Kustomize is not UTF-8")
}

/// Returns the version of the Kustomize that [`build`] would run, if there is one that reports it.
pub fn version() -> Option<String> {
    let output = find(&["version"], &["version", "--client"]).ok()?.output().ok()?;
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(|line| line.trim_start_matches("Kustomize Version: "))
        .find(|line| line.starts_with('v'))
        .map(str::to_owned)
}

fn find(kustomize_words: &[&str], kubectl_words: &[&str]) -> anyhow::Result<Command> {
    let (mut command, words) = match next_untried("kustomize")? {
        Some(command) => (command, kustomize_words),
        None => (real_kubectl()?.context(NOT_INSTALLED)?, kubectl_words),
    };
    command.args(words);
    Ok(command)
}

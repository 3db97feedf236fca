//! Controls the test's machines through the script `machine`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use trierarch_integration::cluster::{fail, succeed};
use trierarch_integration::panics;
use trierarch_integration::wait::until;

use crate::TIMEOUT;

const WORK_DIR: &str = "/var/tmp/trierarch-test/real-machines";

/// Returns the directory that every machine sees as `/media`.
pub(crate) fn media() -> PathBuf {
    Path::new(WORK_DIR).join("media")
}

pub(crate) fn machine(words: &[&str]) -> Command {
    let mut command = Command::new(crate::package_dir().join("tests/real_machines/machine"));
    command.args(words).env("place", WORK_DIR);
    command
}

/// Runs a script on a machine and returns its output.
pub(crate) fn run_on(number: u8, script: &str) -> Result<String> {
    succeed(&mut machine(&["on", &number.to_string(), script])).with_context(|| {
        let log = succeed(&mut machine(&[
            "on",
            &number.to_string(),
            "journalctl -u 'trierarch-*' -n 15 -o cat",
        ]));
        format!("the journal of m{number} ends with\n{}", log.unwrap_or_default())
    })
}

/// Retries a script on a machine until it succeeds.
pub(crate) fn retry_on(number: u8, script: &str) -> Result<String> {
    Ok(until(script, TIMEOUT, || run_on(number, script))?.0)
}

/// Checks that a script fails on a machine, with an error that contains `reason`, and returns the error.
pub(crate) fn fails_on(number: u8, script: &str, reason: &str) -> Result<String> {
    let stderr = fail(&mut machine(&["on", &number.to_string(), script]))?;
    ensure!(
        stderr.contains(reason),
        "the error of {script} does not contain {reason:?}: {stderr}"
    );
    Ok(stderr)
}

/// Checks the journal of a running machine for panics, including those of earlier boots and their shutdowns.
fn check_journal(number: u8) -> Result<()> {
    let mut journal = run_on(number, "journalctl -o cat")?;
    if std::env::var_os("TRIERARCH_OLDER").is_some() {
        // An agent of release 0.3 can panic here while it exits.
        journal = journal.replace("panicked at node-agent/src/kubelet/worker/mod.rs:364:9:", "");
    }
    panics::check(&format!("the journal of m{number}"), &journal)
}

/// The running machines, by number.
#[derive(Default)]
pub(crate) struct Lan(BTreeMap<u8, Child>);

impl Lan {
    pub(crate) fn boot(&mut self, number: u8) -> Result<()> {
        self.0.insert(
            number,
            machine(&["boot", &number.to_string()]).stdin(Stdio::null()).spawn()?,
        );
        retry_on(number, "systemctl is-active multi-user.target").map(drop)
    }

    pub(crate) fn cut_all_power(&mut self) -> Result<()> {
        Vec::from_iter(self.0.keys().copied())
            .into_iter()
            .try_for_each(|number| self.cut_power(number))
    }

    pub(crate) fn check_journals(&mut self) -> Result<()> {
        self.0.keys().copied().try_for_each(check_journal)
    }

    /// Shuts the machine down through systemd, and waits until it is off.
    pub(crate) fn power_off(&mut self, number: u8) -> Result<()> {
        // The shutdown may kill the command before it returns.
        let _ignored = succeed(&mut machine(&["on", &number.to_string(), "systemctl poweroff"]));
        let mut running = self.0.remove(&number).context("the machine is already off")?;
        until("the machine's shutdown", TIMEOUT, || {
            running.try_wait()?.context("the machine is still running")
        })?;
        succeed(&mut machine(&["unplug", &number.to_string()])).map(drop)
    }

    pub(crate) fn cut_power(&mut self, number: u8) -> Result<()> {
        check_journal(number)?;
        succeed(&mut machine(&["off", &number.to_string()]))?;
        self.0.remove(&number).context("the machine is already off")?.wait()?;
        Ok(())
    }
}

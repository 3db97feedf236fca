//! Runs a schedule in network, PID and mount namespaces of its own, so that several runs do not disturb each other and
//! nothing outlives a run.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};

use crate::schedule::Schedule;

/// The option with which this program calls itself inside the namespaces. Its value is the work directory.
pub(crate) const OPTION: &str = "inside";
/// The files in the work directory through which a run receives its schedule and reports a [`Failure`].
pub(crate) const SCHEDULE_FILE: &str = "schedule.txt";
pub(crate) const FAILURE_FILE: &str = "failure";

pub(crate) struct Failure {
    pub(crate) steps_started: usize,
    /// The name of the first test that failed.
    pub(crate) test: String,
}

/// A work directory. Its name is also the name of the run's cgroup.
pub(crate) struct Sandbox {
    directory: PathBuf,
    /// Removes the cgroups and the directory when its standard input is closed, which also happens if the test is
    /// killed.
    cleaner: Child,
}

impl Sandbox {
    pub(crate) fn create() -> Result<Self> {
        let parent = Path::new("/var/tmp/trierarch-test");
        std::fs::create_dir_all(parent)?;
        let directory = tempfile::Builder::new()
            .prefix("cluster-faults-")
            .tempdir_in(parent)?
            .keep();
        let cleaner = Command::new("setsid")
            .arg(crate::suite_dir().join("world/machine"))
            .arg("clean")
            .arg(&directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .context("cannot run setsid")?;
        Ok(Self { directory, cleaner })
    }

    /// Runs a schedule, and returns its failure if there is one.
    pub(crate) fn run(&self, schedule: &Schedule, shows_output: bool) -> Result<Option<Failure>> {
        std::fs::write(self.directory.join(SCHEDULE_FILE), schedule.to_string())?;
        let status = Command::new("setpriv")
            .args([
                "--pdeathsig",
                "KILL",
                "unshare",
                "--net",
                "--pid",
                "--kill-child",
                "--mount-proc",
            ])
            // The shell is PID 1, so that it reaps orphans. A PID namespace cannot end while it has an unreaped
            // process.
            .args(["bash", "-c", r#""$@"; exit"#, "bash"])
            .arg(std::env::current_exe()?)
            .args(std::env::args_os().skip(1))
            .arg(format!("--{OPTION}"))
            .arg(&self.directory)
            .stdin(Stdio::null())
            .stdout(if shows_output { Stdio::inherit() } else { Stdio::null() })
            .status()
            .context("cannot run setpriv")?;
        if status.success() {
            return Ok(None);
        }
        let report = std::fs::read_to_string(self.directory.join(FAILURE_FILE)).unwrap_or_default();
        let (steps_started, test) = report.split_once(' ').unwrap_or(("0", "its setup"));
        Ok(Some(Failure {
            steps_started: steps_started.parse()?,
            test: test.to_owned(),
        }))
    }

    /// Exempts the work directory from the cleanup, and returns it.
    pub(crate) fn keep(&self) -> Result<&Path> {
        std::fs::write(self.directory.join("keep"), "")?;
        Ok(&self.directory)
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Waiting closes the standard input first.
        let _best_effort = self.cleaner.wait();
    }
}

//! Finds panics in logs. A task or thread that panics often leaves its process running, so a test can pass although a
//! component has failed.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use crate::cluster::text;

/// Open log files. They stay readable after `trierarch down` has deleted them, including what was written meanwhile.
#[derive(Debug)]
pub struct Logs(Vec<(PathBuf, File)>);

impl Logs {
    /// Opens the files in a directory. A directory that does not exist has no logs.
    pub fn open(directory: &Path) -> Self {
        let paths = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let files = paths.map(|entry| entry.path()).filter(|path| path.is_file());
        Self(
            files
                .filter_map(|path| File::open(&path).ok().map(|file| (path, file)))
                .collect(),
        )
    }

    /// Reads the logs and checks them with [`check`].
    ///
    /// # Errors
    /// Returns an error if a log contains a panic or cannot be read.
    pub fn check(self) -> Result<()> {
        self.0.into_iter().try_for_each(|(path, mut file)| {
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)
                .with_context(|| format!("cannot read {}", path.display()))?;
            check(&path.display().to_string(), &text(&bytes))
        })
    }
}

/// Checks that the log with this name contains no panic.
///
/// # Errors
/// Returns an error with the location and the message of the first panics.
pub fn check(name: &str, log: &str) -> Result<()> {
    let lines: Vec<&str> = log.lines().collect();
    let is_panic = |line: &str| {
        line.contains("thread '") && (line.contains(" panicked at ") || line.contains(" has overflowed its stack"))
    };
    // The message is on the line after the location.
    let panics: Vec<String> = (0..lines.len())
        .filter(|number| is_panic(lines[*number]))
        .map(|number| lines[number..lines.len().min(number + 2)].join("\n"))
        .take(3)
        .collect();
    ensure!(panics.is_empty(), "{name} contains a panic:\n{}", panics.join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PANIC: &str = "thread 'main' (7) panicked at src/worker.rs:3:9:\nthere is no reactor running";

    #[test]
    fn a_panic_is_reported_with_its_message() {
        let error = check("n1.log", &format!("INFO Started\n{PANIC}\nINFO Stopped\n")).unwrap_err();
        assert_eq!(error.to_string(), format!("n1.log contains a panic:\n{PANIC}"));
        assert!(check("n1.log", "thread 'raft' (9) has overflowed its stack").is_err());
        assert!(check("n1.log", "INFO Set kernel.panic\nWARN The pod panicked at noon").is_ok());
    }

    #[test]
    fn a_log_is_checked_after_its_deletion() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("n1.log"), "").unwrap();
        let logs = Logs::open(directory.path());
        std::fs::write(directory.path().join("n1.log"), PANIC).unwrap();
        directory.close().unwrap();
        assert!(logs.check().is_err());
    }
}

//! Finds the program, and builds its command line and environment.

use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::Command;

use super::process::STALL_MAX;
use super::{Cause, Error, Restic, cache};

const VERSION_MIN: (u32, u32) = (0, 14);
const INSTALLATION: &str = "install restic 0.14 or newer on every master and node, from your distribution or from \
    https://restic.net (the package of Ubuntu 22.04 is too old)";
const UPGRADE: &str = "download restic 0.14 or newer from https://restic.net to /usr/local/bin on every master and \
    node (the package of Ubuntu 22.04 is too old)";
/// The directories that are searched after those in `PATH`.
const STANDARD_PATH: &str = "/usr/local/bin:/usr/bin:/bin";
const THREADS_MAX: usize = 4;
const S3_VARIABLES: [&str; 4] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
];
const PROXY_VARIABLES: [&str; 6] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];

/// One run of restic.
pub(super) struct Call<'a> {
    pub(super) arguments: Vec<OsString>,
    pub(super) directory: &'a Path,
    pub(super) is_writing: bool,
    pub(super) ignores_missing_snapshots: bool,
}

impl Call<'_> {
    /// Returns a call that takes no lock.
    pub(super) fn reading(arguments: &[&str]) -> Self {
        Self {
            is_writing: false,
            ..Self::writing(arguments)
        }
    }

    pub(super) fn writing(arguments: &[&str]) -> Self {
        Self {
            arguments: arguments.iter().map(OsString::from).collect(),
            directory: Path::new("/"),
            is_writing: true,
            ignores_missing_snapshots: false,
        }
    }

    pub(super) fn add_tags(&mut self, tags: &[String]) -> Result<(), Error> {
        if let Some(tag) = tags
            .iter()
            .find(|tag| tag.is_empty() || tag.contains(',') || tag.trim() != *tag)
        {
            return Err(Error::other(format!("restic cannot store the tag {tag:?}")));
        }
        if !tags.is_empty() {
            self.arguments.push(format!("--tag={}", tags.join(",")).into());
        }
        Ok(())
    }
}

impl Restic {
    /// Returns the program's version, and fails if that is too old.
    pub(super) async fn version(&self) -> Result<(u32, u32), Error> {
        let read = || async {
            let mut command = Command::new(&self.program);
            command
                .arg("version")
                .env_clear()
                .stdin(Stdio::null())
                .kill_on_drop(true);
            let text = match tokio::time::timeout(STALL_MAX, command.output()).await {
                Ok(Ok(output)) => String::from_utf8_lossy(&output.stdout).into_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            supported_version(&text).ok_or_else(|| Error::new(Cause::NotInstalled, unsupported(&self.program, &text)))
        };
        self.version.get_or_try_init(read).await.copied()
    }

    pub(super) fn command(&self, call: &Call<'_>) -> Result<Command, Error> {
        let repository = &self.repository;
        let ca_file =
            cache::prepare(&self.cache, &repository.ca_pem).map_err(|error| cache::error(&self.cache, &error))?;
        let mut command = Command::new(self.wrapper.as_ref().map_or(&self.program, |(wrapper, _)| wrapper));
        if let Some((_, arguments)) = &self.wrapper {
            command.args(arguments).arg(&self.program);
        }
        // `--cleanup-cache` would remove the cache that is in use if its times look old. `cache::trim` bounds the size.
        command.arg("--cache-dir").arg(self.cache.join(cache::REPOSITORIES));
        if let Some(file) = ca_file {
            command.arg("--cacert").arg(file);
        }
        if !call.is_writing {
            command.arg("--no-lock");
        }
        // Each thread needs its own buffers for compression.
        let threads = std::thread::available_parallelism()
            .map_or(1, usize::from)
            .min(THREADS_MAX);
        command
            .args(&call.arguments)
            .current_dir(call.directory)
            .env_clear()
            .envs(
                PROXY_VARIABLES
                    .iter()
                    .filter_map(|name| Some((name, std::env::var_os(name)?))),
            )
            .envs(
                S3_VARIABLES
                    .iter()
                    .filter_map(|name| repository.environment.get_key_value(*name)),
            )
            .env("RESTIC_REPOSITORY", &repository.location)
            .env("RESTIC_PASSWORD", &repository.password)
            .env("RESTIC_PROGRESS_FPS", "1")
            .env("GOMAXPROCS", threads.to_string())
            .env("TMPDIR", self.cache.join(cache::TEMPORARY));
        Ok(command)
    }
}

pub(super) fn find_program() -> Result<PathBuf, Error> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(std::env::split_paths(STANDARD_PATH))
        .filter(|directory| directory.is_absolute())
        .map(|directory| directory.join("restic"))
        .find(|file| {
            file.metadata()
                .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
        })
        .ok_or_else(|| Error::new(Cause::NotInstalled, format!("restic is not installed; {INSTALLATION}")))
}

/// Returns the message for a program whose `version` command has printed `output`.
fn unsupported(program: &Path, output: &str) -> String {
    format!(
        "{} is too old or does not work ({:.100}); {UPGRADE}",
        program.display(),
        output.trim()
    )
}

fn supported_version(output: &str) -> Option<(u32, u32)> {
    let mut numbers = output
        .strip_prefix("restic ")?
        .split('.')
        .map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??)).filter(|version| *version >= VERSION_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_and_other_programs_are_refused() {
        assert_eq!(supported_version("restic 0.14.0 compiled with go1.19.8"), Some((0, 14)));
        assert_eq!(supported_version("restic 1.0.0-dev (compiled manually)"), Some((1, 0)));
        assert_eq!(supported_version("restic 0.9.6 compiled with go1.12"), None);
        assert_eq!(supported_version(""), None);
    }

    #[test]
    fn an_old_version_is_not_answered_with_the_same_package() {
        let message = unsupported(Path::new("/usr/bin/restic"), "restic 0.12.1\n");

        assert!(
            message.contains("(restic 0.12.1); download") && message.contains("Ubuntu 22.04"),
            "{message}"
        );
        assert!(!message.contains("apt"), "{message}");
    }
}

//! A temporary container runtime for one image build. The next build removes anything that a killed build left behind.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use trierarch_images::build::{RunRequest, RunStep, RuntimeRunner};
use trierarch_runtime::{Runtime, RuntimeConfig};

use crate::cluster::cgroup;
use crate::cluster::process::ProcessId;
use crate::cluster::shared_folders::is_build_dir;

/// A build's private runtime. Dropping it stops its containers and removes everything that it created.
pub struct BuildRuntime {
    runtime: Arc<Runtime>,
    dir: PathBuf,
}

/// Fails every `RUN` instruction with the reason why this machine cannot run it.
struct RefusingRunner(&'static str);

impl RunStep for RefusingRunner {
    fn run(&self, _request: &RunRequest, _output: &mut dyn FnMut(&[u8])) -> Result<i32, String> {
        Err(self.0.to_owned())
    }
}

/// Returns the path of the PID file in a build's directory. Other builds use the file to check whether this build is
/// still running.
fn pid_file_path(dir: &Path) -> PathBuf {
    dir.join("owner")
}

fn runtime(dir: &Path) -> anyhow::Result<Runtime> {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let config = RuntimeConfig {
        root_dir: dir.join("runtime"),
        cgroup_parent: format!("trierarch/{name}"),
        sys: trierarch_runtime::sys::linux(),
    };
    Runtime::new(config).context("cannot start the container runtime")
}

/// Stops the containers of the runtime in `dir`, and removes the directory.
fn remove(runtime: &Runtime, dir: &Path) -> anyhow::Result<()> {
    runtime
        .purge()
        .with_context(|| format!("cannot stop the containers in {}", dir.display()))?;
    std::fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    cgroup::remove_parent_if_unused();
    Ok(())
}

/// Returns the directories of builds whose process has exited.
fn abandoned_build_dirs(base: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(base)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    entries
        .filter(|path| is_build_dir(path))
        .filter(|path| !ProcessId::load(&pid_file_path(path)).is_some_and(|process| process.is_alive()))
        .collect()
}

/// Without this lock, a new directory would look abandoned until its PID file is written.
fn lock(base: &Path) -> anyhow::Result<File> {
    let locked = File::create(base.join("lock")).and_then(|file| file.lock().map(|()| file));
    locked.with_context(|| format!("cannot lock {}", base.display()))
}

/// Removes the files of killed builds, and the directory of all builds if nothing else is in it.
///
/// # Errors
/// Fails if a file cannot be removed.
pub fn remove_abandoned(data_dir: &Path) -> anyhow::Result<()> {
    let base = data_dir.join("builds");
    if !base.is_dir() {
        return Ok(());
    }
    let _guard = lock(&base)?;
    for dir in abandoned_build_dirs(&base) {
        crate::cluster::supervisor::unmount_below(&dir);
        crate::cluster::teardown::remove_directory(&dir)?;
    }
    if std::fs::read_dir(&base)?.count() == 1 {
        std::fs::remove_file(base.join("lock"))?;
        let _may_be_a_mount_point = std::fs::remove_dir(&base);
    }
    Ok(())
}

impl BuildRuntime {
    /// Creates a new runtime below `data_dir`.
    ///
    /// # Errors
    /// Fails if its directory or cgroups cannot be created.
    pub fn open(data_dir: &Path) -> anyhow::Result<Self> {
        let base = data_dir.join("builds");
        trierarch_runtime::private::create_dir(&base).with_context(|| format!("cannot create {}", base.display()))?;
        let _guard = lock(&base)?;
        for dir in abandoned_build_dirs(&base) {
            let removed = runtime(&dir).and_then(|runtime| remove(&runtime, &dir));
            if let Err(error) = removed {
                tracing::warn!(error = format!("{error:#}"), "Could not clean up after a killed build");
            }
        }
        let pid = std::process::id();
        let dir = base.join(format!("build-{pid}"));
        std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        // The directory may have existed, and is removed after the build.
        anyhow::ensure!(
            is_build_dir(&dir),
            "cannot build in {}, which has other files: move it, or use another --data-dir",
            dir.display()
        );

        ProcessId::from_pid(pid)
            .context("cannot read /proc")?
            .save(&pid_file_path(&dir))?;
        Ok(Self {
            runtime: Arc::new(runtime(&dir)?),
            dir,
        })
    }

    /// Returns the executor for `RUN` instructions.
    pub fn runner(&self) -> Arc<dyn RunStep> {
        if crate::rootless::is_inside()
            && let Some(problem) = crate::rootless::proc_problem()
        {
            return Arc::new(RefusingRunner(problem));
        }

        Arc::new(RuntimeRunner::new(Arc::clone(&self.runtime), self.dir.join("output")))
    }
}

impl Drop for BuildRuntime {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.runtime, &self.dir) {
            tracing::warn!(error = format!("{error:#}"), "Could not remove a build's runtime");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_builds_of_dead_processes_are_abandoned() {
        let base = tempfile::tempdir().expect("a temporary directory");
        let me = ProcessId::from_pid(std::process::id()).expect("this process lives");
        for (name, process) in [
            ("build-1", Some(me)),
            (
                "build-2",
                Some(ProcessId {
                    started: me.started + 1,
                    ..me
                }),
            ),
            ("build-3", None),
        ] {
            let dir = base.path().join(name);
            std::fs::create_dir(&dir).expect("created");
            if let Some(process) = process {
                process.save(&pid_file_path(&dir)).expect("written");
            }
        }
        std::fs::create_dir(base.path().join("other")).expect("created");
        let mut found = abandoned_build_dirs(base.path());
        found.sort();
        assert_eq!(found, [base.path().join("build-2"), base.path().join("build-3")]);
    }

    #[test]
    fn the_directory_of_builds_is_removed_only_if_nothing_else_is_in_it() {
        let data_dir = tempfile::tempdir().expect("a temporary directory");
        let base = data_dir.path().join("builds");
        for name in ["build-1", "other"] {
            std::fs::create_dir_all(base.join(name)).expect("created");
        }
        remove_abandoned(data_dir.path()).expect("removed");
        assert!(!base.join("build-1").exists());
        std::fs::remove_dir(base.join("other")).expect("kept");
        remove_abandoned(data_dir.path()).expect("removed");
        assert!(!base.exists());
    }

    #[test]
    fn a_build_neither_removes_nor_uses_a_users_directory_of_its_name() {
        let data_dir = tempfile::tempdir().unwrap();
        let app = data_dir.path().join(format!("builds/build-{}/app", std::process::id()));
        std::fs::create_dir_all(&app).unwrap();

        remove_abandoned(data_dir.path()).unwrap();
        let error = BuildRuntime::open(data_dir.path()).err().unwrap();
        assert!(error.to_string().contains("has other files"), "{error}");
        assert!(app.exists());
    }
}

//! Mounts that only one thread can see. They are in that thread's own mount namespace, so they always disappear when
//! the thread exits.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::fcntl::{OFlag, open};
use nix::mount::{MsFlags, mount, umount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::Mode;

use crate::layers::RootfsLayers;

/// An overlay: the lower layers, plus the upper, work and merged directories, which are siblings on one file system.
#[derive(Clone, Debug)]
pub(crate) struct Workspace {
    pub(crate) lower: RootfsLayers,
    pub(crate) upper: PathBuf,
    pub(crate) work: PathBuf,
    merged: PathBuf,
}

impl Workspace {
    pub(crate) fn create(base: &Path, lower: &RootfsLayers) -> io::Result<Self> {
        let workspace = Self {
            lower: lower.clone(),
            upper: base.join("upper"),
            work: base.join("work"),
            merged: base.join("merged"),
        };
        for directory in [&workspace.upper, &workspace.work, &workspace.merged] {
            fs::create_dir_all(directory)?;
        }
        // The root of an overlay has the owner and mode of the upper directory, so copy them from the top layer.
        if let Some(top) = lower.lowerdirs().first() {
            let meta = fs::metadata(top)?;
            std::os::unix::fs::chown(&workspace.upper, Some(meta.uid()), Some(meta.gid()))?;
            fs::set_permissions(&workspace.upper, meta.permissions())?;
        }
        Ok(workspace)
    }

    /// Runs `work` in the mounted tree.
    #[cfg(test)]
    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce(&Path) -> T + Send) -> io::Result<T> {
        in_mount_namespace(|namespace| Ok(work(namespace.mount(self)?)))?
    }
}

/// A token that proves that this thread has its own mount namespace, working directory and umask.
pub(crate) struct Namespace(std::marker::PhantomData<*const ()>);

/// Runs `work` on a thread with a mount namespace of its own.
pub(crate) fn in_mount_namespace<T: Send>(work: impl FnOnce(&Namespace) -> T + Send) -> io::Result<T> {
    on_unshared_thread(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FS, || {
        mount(
            None::<&str>,
            "/",
            None::<&str>,
            MsFlags::MS_REC | MsFlags::MS_PRIVATE,
            None::<&str>,
        )?;
        Ok(work(&Namespace(std::marker::PhantomData)))
    })
}

fn on_unshared_thread<T: Send>(flags: CloneFlags, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let body = || {
        unshare(flags)?;
        work()
    };
    std::thread::scope(|scope| match scope.spawn(body).join() {
        Ok(outcome) => outcome,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

impl Namespace {
    /// Mounts a workspace and returns the merged directory. A workspace can be mounted only once.
    pub(crate) fn mount<'a>(&self, workspace: &'a Workspace) -> io::Result<&'a Path> {
        let Workspace {
            lower,
            upper,
            work,
            merged,
        } = workspace;
        let plain_diff_options = trierarch_runtime::privileges::overlay_options();
        // Name these directories by descriptor, because commas and backslashes have a meaning in mount options.
        let (upper, work) = (fs::File::open(upper)?, fs::File::open(work)?);
        // The upper directory is only read and then removed, so it need not be synced (`volatile`).
        let options = format!(
            "lowerdir={},upperdir=/proc/thread-self/fd/{},workdir=/proc/thread-self/fd/{},{plain_diff_options},volatile",
            lower.ids.join(":"),
            upper.as_raw_fd(),
            work.as_raw_fd()
        );
        // Use layer paths relative to their parent directory, because the kernel reads only one page of mount options.
        let original_cwd = open(".", OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?;
        nix::unistd::chdir(&lower.base)?;
        mount(
            Some("overlay"),
            merged,
            Some("overlay"),
            MsFlags::empty(),
            Some(options.as_str()),
        )?;
        nix::unistd::fchdir(original_cwd)?;
        Ok(merged)
    }

    /// Runs `work` in the mounted tree and unmounts it, so that its upper directory may be a layer of another overlay.
    ///
    /// A child process started by any thread holds copies of all descriptors until its `exec`, which would keep the
    /// mount busy. `work` therefore runs with its own descriptor table. It must not pass a descriptor out, or close one
    /// that it did not open.
    pub(crate) fn with_mounted(
        &self,
        workspace: &Workspace,
        work: impl FnOnce(&Path) -> io::Result<()> + Send,
    ) -> io::Result<()> {
        let tree = self.mount(workspace)?;
        on_unshared_thread(CloneFlags::CLONE_FILES, || work(tree))?;
        Ok(umount(tree)?)
    }

    /// Creates a directory and mounts a tmpfs on it.
    pub(crate) fn mount_tmpfs(&self, path: &Path) -> io::Result<()> {
        fs::create_dir(path)?;
        Ok(mount(
            Some("tmpfs"),
            path,
            Some("tmpfs"),
            MsFlags::MS_NOSUID | MsFlags::MS_NODEV,
            Some("mode=0700"),
        )?)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;
    use crate::testing::StartingProcess;

    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs root")]
    fn a_concurrently_started_process_does_not_keep_the_mount_busy_as_root() {
        assert!(
            nix::unistd::geteuid().is_root(),
            "this test needs root: it mounts an overlay"
        );
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("layer")).unwrap();
        let lower = RootfsLayers {
            base: directory.path().to_owned(),
            ids: vec!["layer".to_owned()],
        };
        let workspace = Workspace::create(directory.path(), &lower).unwrap();
        let [opened, copied] = [(); 2].map(|()| Barrier::new(2));
        let work = |tree: &Path| {
            let _open = fs::File::create(tree.join("new"));
            opened.wait();
            copied.wait();
            Ok(())
        };
        std::thread::scope(|scope| {
            let changed =
                scope.spawn(|| in_mount_namespace(|namespace| namespace.with_mounted(&workspace, work)).flatten());
            opened.wait();
            let _starting = StartingProcess::new();
            copied.wait();
            changed.join().unwrap().unwrap();
        });
        assert!(workspace.upper.join("new").exists());
    }
}

//! Creates and removes the directory of one cgroup through cgroups-rs.
//!
//! The library's own hierarchies are not used for this. Its `V2` is fixed to `/sys/fs/cgroup`, and both it and `V1`
//! build all controllers for each cgroup, which compiles a regular expression for each size of huge pages.

use std::error::Error as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use cgroups_rs::cpu::CpuController;
use cgroups_rs::cpuacct::CpuAcctController;
use cgroups_rs::cpuset::CpuSetController;
use cgroups_rs::devices::DevicesController;
use cgroups_rs::memory::MemController;
use cgroups_rs::pid::PidController;
use cgroups_rs::{Cgroup, Hierarchy, Subsystem};

/// A hierarchy that limits what the library can reach.
#[derive(Clone, Debug)]
struct Subtree {
    root: PathBuf,
    /// The only controller of a v1 hierarchy, or `None` on v2.
    v1_controller: Option<Subsystem>,
}

impl Hierarchy for Subtree {
    fn subsystems(&self) -> Vec<Subsystem> {
        Vec::from_iter(self.v1_controller.clone())
    }

    fn root(&self) -> PathBuf {
        self.root.clone()
    }

    fn root_control_group(&self) -> Cgroup {
        Cgroup::load(Box::new(self.clone()), "")
    }

    fn parent_control_group(&self, path: &str) -> Cgroup {
        Cgroup::load(Box::new(self.clone()), path.rsplit_once('/').unwrap_or_default().0)
    }

    fn v2(&self) -> bool {
        self.v1_controller.is_none()
    }
}

/// Creates a v1 cgroup and its missing ancestors in the hierarchy of `controller`, unless it exists. A cpuset inherits
/// its parent's CPUs, without which it accepts no process.
pub(crate) fn create_v1(controller: &str, mount: &Path, path: &str) -> io::Result<()> {
    // The library panics on an absolute path.
    let path = path.trim_start_matches('/');
    let dir = mount.join(path);

    let root = mount.to_owned();
    let controller = match controller {
        "cpu" => Subsystem::Cpu(CpuController::new(root, false)),
        "cpuacct" => Subsystem::CpuAcct(CpuAcctController::new(root)),
        "cpuset" => Subsystem::CpuSet(CpuSetController::new(root, false)),
        "devices" => Subsystem::Devices(DevicesController::new(root)),
        "memory" => Subsystem::Mem(MemController::new(root, false)),
        "pids" => Subsystem::Pid(PidController::new(root, false)),
        // The controller for huge pages would compile its regular expressions only to create this directory.
        _ => return fs::create_dir_all(dir),
    };
    let hierarchy = Subtree {
        root: mount.to_owned(),
        v1_controller: Some(controller),
    };
    Cgroup::new(Box::new(hierarchy), path).map_err(kernel_error)?;

    // On v1 the library only logs a failure, so a second attempt gets the error.
    if dir.is_dir() { Ok(()) } else { fs::create_dir_all(dir) }
}

/// Creates the v2 cgroup `name` in `parent`, unless it exists. It enables no controller.
pub(crate) fn create_v2(parent: &Path, name: &str) -> io::Result<()> {
    if parent.join(name).exists() {
        return Ok(());
    }

    match child(parent, name).create().map_err(kernel_error) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

/// Removes a cgroup of either version that has no children and no processes.
///
/// The library's removal for v2 is a single `rmdir`, and serves v1 too. Its removal for v1 sleeps for up to 150 ms
/// before it reports a busy cgroup, which would delay killing the processes in it.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    match dir.parent().zip(dir.file_name().and_then(|name| name.to_str())) {
        Some((parent, name)) => child(parent, name).delete().map_err(kernel_error),
        // The library panics on a name that is not UTF-8, which a container with writable cgroups can create.
        None => fs::remove_dir(dir),
    }
}

/// Returns the kernel's error behind an error of the library, whose own message has it in its `Debug` form.
pub(crate) fn kernel_error(error: cgroups_rs::error::Error) -> io::Error {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    let number = cause.and_then(io::Error::raw_os_error);
    number.map_or_else(|| io::Error::other(error), io::Error::from_raw_os_error)
}

/// Returns a cgroup in a v2 hierarchy that begins at its parent, so that the library cannot write above that.
fn child(parent: &Path, name: &str) -> Cgroup {
    let hierarchy = Subtree {
        root: parent.to_owned(),
        v1_controller: None,
    };
    Cgroup::load_with_specified_controllers(Box::new(hierarchy), name, Vec::new())
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;

    use super::*;

    #[test]
    fn creating_a_cgroup_writes_nothing_to_its_parent() {
        let parent = tempfile::tempdir().unwrap();
        create_v2(parent.path(), "pod").unwrap();
        create_v2(parent.path(), "pod").unwrap();

        remove(&parent.path().join("pod/")).unwrap();
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_new_cpuset_inherits_from_its_ancestors() {
        let mount = tempfile::tempdir().unwrap();
        let file = mount.path().join("pod/cpuset.cpus");
        fs::create_dir(mount.path().join("pod")).unwrap();
        fs::write(mount.path().join("cpuset.cpus"), "0-3").unwrap();
        fs::write(&file, "").unwrap();

        create_v1("cpuset", mount.path(), "pod").unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), "0-3");
    }

    #[test]
    fn failures_have_the_error_of_the_kernel() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let file = file.path();

        for outcome in [create_v1("cpu", file, "pod"), create_v2(file, "pod"), remove(file)] {
            assert_eq!(outcome.unwrap_err().raw_os_error(), Some(libc::ENOTDIR));
        }
    }

    #[test]
    fn a_cgroup_whose_name_is_not_utf8_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join(OsStr::from_bytes(b"\xff"));
        fs::create_dir(&dir).unwrap();

        remove(&dir).unwrap();
        assert!(!dir.exists());
    }
}

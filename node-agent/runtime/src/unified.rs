//! The cgroup v2 unified hierarchy: creates cgroups and enables controllers for their children.
//!
//! Only the host's root cgroup may both contain processes and enable controllers for its children (`Spec:` cgroup-v2,
//! "No Internal Process Constraint"). Inside a container, the visible root is the container's own cgroup, which
//! contains its processes. They must first move into a child cgroup, as for Docker in Docker, and they move back when
//! the runtime's last cgroup is removed.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::cgroup_dir;
pub use crate::deprecated::unified::*;

/// The child cgroup that holds the processes moved out of the root.
pub const EVACUATION_CGROUP: &str = "trierarch-aside";
/// The maximum number of attempts to move the processes. `docker exec` can add a new one at any time.
const MOVES_MAX: u32 = 20;
/// The order in which controllers are enabled. Threaded controllers come last: they can be enabled in a cgroup that
/// still has processes, which then cannot enable any others.
const ORDER: [&str; 6] = ["memory", "io", "hugetlb", "cpuset", "cpu", "pids"];

fn read_words(path: &Path) -> Vec<String> {
    fs::read_to_string(path)
        .unwrap_or_default()
        .split_whitespace()
        .map(str::to_owned)
        .collect()
}

/// Returns the controllers that are available but not yet enabled for children.
fn missing_controllers(available: &[String], enabled: &[String]) -> Vec<&'static str> {
    let has = |list: &[String], name: &str| list.iter().any(|other| other == name);
    ORDER
        .into_iter()
        .filter(|name| has(available, name) && !has(enabled, name))
        .collect()
}

/// Creates a cgroup and its missing ancestors with all available controllers enabled, and returns its directory. A
/// failure to enable controllers only logs a warning.
///
/// # Errors
/// Returns an error if a directory cannot be created, because the hierarchy is read-only or not writable by this
/// process.
pub fn make(top: &Path, path: &str) -> io::Result<PathBuf> {
    // The host's root cgroup has no `cgroup.type` file.
    let is_container = top.join("cgroup.type").exists();
    let mut dir = top.to_owned();
    for part in path.split('/').filter(|part| !part.is_empty()) {
        if let Err(error) = enable_controllers(&dir, is_container && dir == top) {
            tracing::warn!(cgroup = %dir.display(), %error, "Limits are not enforced: cannot enable controllers for the children of a cgroup");
        }
        cgroup_dir::create_v2(&dir, part)?;
        dir.push(part);
    }
    Ok(dir)
}

/// Enables all of a cgroup's controllers for its children. With `can_move`, first moves the cgroup's own processes into
/// a child.
///
/// cgroups-rs would ignore every error and the required order, and write to each ancestor even if it needs no change.
fn enable_controllers(dir: &Path, can_move: bool) -> io::Result<()> {
    let control = dir.join("cgroup.subtree_control");
    let mut moves = 0;
    for controller in missing_controllers(&read_words(&dir.join("cgroup.controllers")), &read_words(&control)) {
        loop {
            if can_move {
                move_all(dir, &dir.join(EVACUATION_CGROUP))?;
            }
            match fs::write(&control, format!("+{controller}")) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    moves += 1;
                    if !can_move || moves == MOVES_MAX {
                        return Err(error);
                    }
                }
                // The kernel may reject a single controller, such as `cpu` while there are real-time processes.
                _ => break,
            }
        }
    }
    Ok(())
}

/// Moves the evacuated processes back to the root cgroup, once it has no other child cgroup.
pub fn restore_root_processes(top: &Path) {
    let evacuation_dir = top.join(EVACUATION_CGROUP);
    if !evacuation_dir.is_dir() || children(top).iter().any(|child| *child != evacuation_dir) {
        return;
    }
    let control = top.join("cgroup.subtree_control");
    for controller in read_words(&control) {
        let _best_effort = fs::write(&control, format!("-{controller}"));
    }
    // A leftover cgroup is harmless; the next run reuses it.
    let _ignored = move_all(&evacuation_dir, top).and_then(|()| fs::remove_dir(&evacuation_dir));
}

fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

/// Moves all processes that are visible in this PID namespace.
fn move_all(from: &Path, to: &Path) -> io::Result<()> {
    // PID 0 is listed for processes outside this PID namespace, and writing it would move this process.
    let processes: Vec<String> = read_words(&from.join("cgroup.procs"))
        .into_iter()
        .filter(|pid| pid != "0")
        .collect();
    if processes.is_empty() {
        return Ok(());
    }
    if !to.is_dir() {
        fs::create_dir(to)?;
    }
    for pid in processes {
        match fs::write(to.join("cgroup.procs"), pid) {
            // The process has exited in the meantime.
            Err(error) if error.raw_os_error() == Some(nix::libc::ESRCH) => {}
            moved => moved?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn threaded_controllers_are_enabled_last() {
        assert_eq!(
            missing_controllers(&list("cpuset cpu io memory hugetlb pids rdma"), &[]),
            ["memory", "io", "hugetlb", "cpuset", "cpu", "pids"]
        );
        assert_eq!(
            missing_controllers(&list("cpu memory pids"), &list("memory")),
            ["cpu", "pids"]
        );
        assert!(missing_controllers(&list("rdma"), &[]).is_empty());
    }

    #[test]
    fn processes_are_restored_once_no_other_cgroup_exists() {
        let top = tempfile::tempdir().expect("a temporary directory");
        let evacuation_dir = top.path().join(EVACUATION_CGROUP);
        restore_root_processes(top.path());
        for folder in [&evacuation_dir, &top.path().join("another")] {
            fs::create_dir(folder).expect("made");
        }
        restore_root_processes(top.path());
        assert!(evacuation_dir.is_dir(), "another cgroup is still there");
        fs::remove_dir(top.path().join("another")).expect("removed");
        restore_root_processes(top.path());
        assert!(!evacuation_dir.exists());
    }
}

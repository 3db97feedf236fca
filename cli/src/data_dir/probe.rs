//! Probes whether a directory can store containers by trying the operations that they need, because no list of file
//! system types is complete.
//!
//! Containers need whiteouts, and an overlay with its upper layer in the directory. The overlay is mounted in a mount
//! namespace private to one thread. A successful probe takes half a millisecond.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, SFlag, mknod};
use nix::unistd::chdir;

/// The name prefix of the probe's temporary directory, which a killed command leaves behind.
pub(super) const PREFIX: &str = ".trial-";

/// The result of a probe.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The directory can store containers.
    Supported,
    /// Containers need a different file system.
    NeedsOtherFileSystem,
    /// Containers cannot run on any file system here. The message gives the cause and a fix.
    Impossible(String),
}

/// The free disk space that a probe needs. With less, it would fail for that reason alone.
const FREE_SPACE_MIN_BYTES: usize = 64 << 10;

/// Probes `directory`, leaving nothing behind.
///
/// # Errors
/// Fails if the disk is full or read-only, which does not show whether it supports containers.
pub(super) fn run(directory: &Path) -> io::Result<Verdict> {
    let probe_dir = tempfile::Builder::new().prefix(PREFIX).tempdir_in(directory)?;
    for name in ["lower", "upper", "work", "merged"] {
        fs::create_dir(probe_dir.path().join(name))?;
    }
    let mut file = File::create(probe_dir.path().join("lower/file"))?;
    file.write_all(&vec![0; FREE_SPACE_MIN_BYTES])?;
    file.set_len(0)?;
    let joined = std::thread::scope(|scope| scope.spawn(|| attempt(probe_dir.path())).join());
    joined.map_err(|_panic| io::Error::other("the file system probe thread panicked"))
}

/// Runs the probe. It must run on its own thread, whose mount namespace and working directory it changes.
fn attempt(probe_dir: &Path) -> Verdict {
    let none: Option<&str> = None;
    let unshared = unshare(CloneFlags::CLONE_NEWNS)
        .and_then(|()| mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none));
    if let Err(errno @ (Errno::EPERM | Errno::EACCES)) = unshared {
        let advice = "it needs CAP_SYS_ADMIN; if this is a container, start it with docker run --privileged";
        return Verdict::Impossible(format!(
            "containers need mounts, but mounting is not permitted here ({errno}): {advice}"
        ));
    }
    let whiteout = || mknod("whiteout", SFlag::S_IFCHR, Mode::empty(), 0);
    if chdir(probe_dir).and_then(|()| whiteout()).is_err() {
        return Verdict::NeedsOtherFileSystem;
    }
    // in a user namespace, overlays store their metadata in attributes that NFS and older versions of tmpfs lack
    let is_rootless = crate::rootless::is_inside();
    if is_rootless && rustix::fs::setxattr("lower/file", "user.probe", b"y", rustix::fs::XattrFlags::empty()).is_err() {
        return Verdict::NeedsOtherFileSystem;
    }
    let attributes = trierarch_runtime::privileges::overlay_attribute_option();
    let overlay = |extra_options: &str| {
        let options = format!("lowerdir=lower,upperdir=upper,workdir=work{attributes}{extra_options}");
        mount(
            Some("overlay"),
            "merged",
            Some("overlay"),
            MsFlags::empty(),
            Some(options.as_str()),
        )
    };
    // without `volatile`, unmounting would sync the whole disk
    match overlay(",volatile").or_else(|_unknown| overlay("")) {
        Ok(()) => {}
        Err(Errno::ENODEV) => {
            return Verdict::Impossible(
                "containers need the kernel's overlay file system: try modprobe overlay".to_owned(),
            );
        }
        Err(_) => return Verdict::NeedsOtherFileSystem,
    }
    let removed = fs::remove_file("merged/file");
    // if "/" is not a mount point, the overlay may have propagated to other namespaces
    let _best_effort = umount2("merged", MntFlags::MNT_DETACH);
    if removed.is_ok() {
        Verdict::Supported
    } else {
        Verdict::NeedsOtherFileSystem
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs root")]
    fn an_ordinary_directory_is_supported_and_left_clean_as_root() {
        assert!(
            nix::unistd::geteuid().is_root(),
            "this test needs root: it mounts an overlay"
        );
        let dir = tempfile::tempdir().expect("a temporary directory");
        // characters that are special in mount options
        let odd = dir.path().join("a:b,c\\d");
        fs::create_dir(&odd).expect("made");
        assert_eq!(run(&odd).expect("writable"), Verdict::Supported);
        assert_eq!(fs::read_dir(&odd).expect("there").count(), 0);
        let mounts = fs::read_to_string("/proc/self/mounts").expect("readable");
        assert!(!mounts.contains(PREFIX), "{mounts}");
    }

    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs root")]
    fn an_overlay_needs_another_file_system_as_root() {
        crate::data_dir::test_support::in_a_container(|data_dir| {
            assert_eq!(run(data_dir).expect("writable"), Verdict::NeedsOtherFileSystem);
            assert_eq!(fs::read_dir(data_dir).expect("there").count(), 0);
        });
    }
}

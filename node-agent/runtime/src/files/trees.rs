//! Operations on directory trees that a container created, which may have any depth and any names.
//!
//! Nothing here uses recursion or descriptors in proportion to the depth of the tree, builds paths that are too long
//! for the kernel, or follows a symlink out of the tree.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag, OpenHow, ResolveFlag, openat, renameat};
use nix::libc::dev_t;
use nix::sys::stat::{Mode, SFlag, fstat, fstatat};
use nix::unistd::{UnlinkatFlags, unlinkat};

/// The maximum recursion depth. Deeper directories are moved to the top before they are removed.
const DEPTH_MAX: u32 = 32;
/// The maximum number of times that a directory is reread because it is still not empty.
const ATTEMPTS_MAX: u32 = 10;
/// The length at which a relative path restarts from a newly opened directory. The kernel's limit is 4096 bytes.
const PATH_BYTES_MAX: usize = 3000;

/// Removes a directory and its contents. Succeeds if it does not exist. Symlinks are removed, not followed.
///
/// # Errors
/// Returns an error if an entry cannot be removed, for example because it is a mount point or a process is still adding
/// files. A retry may succeed.
pub fn remove(path: &Path) -> io::Result<()> {
    let top = match openat(AT_FDCWD, path, DIRECTORY_FLAGS, Mode::empty()) {
        Err(Errno::ENOENT) => return Ok(()),
        other => other?,
    };
    match fs::remove_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::ResourceBusy => {}
        empty_or_mounted => return empty_or_mounted,
    }

    let mut removal = Removal {
        device: fstat(&top)?.st_dev,
        top,
        moved: 0,
    };
    let mut attempts = 0;
    loop {
        let before = removal.moved;
        let top = removal.top.try_clone()?;
        removal.clear(top.as_fd(), 0)?;
        match fs::remove_dir(path) {
            // The next pass removes the directories that were moved to the top.
            Err(error)
                if error.kind() == io::ErrorKind::DirectoryNotEmpty
                    && (removal.moved > before || attempts < ATTEMPTS_MAX) =>
            {
                attempts += u32::from(removal.moved == before);
            }
            outcome => return outcome,
        }
    }
}

const DIRECTORY_FLAGS: OFlag = OFlag::O_RDONLY
    .union(OFlag::O_DIRECTORY)
    .union(OFlag::O_NOFOLLOW)
    .union(OFlag::O_CLOEXEC);

struct Removal {
    top: OwnedFd,
    /// The device of the tree's file system. Other file systems are left alone.
    device: dev_t,
    /// How many directories were moved to the top.
    moved: u64,
}

impl Removal {
    /// Removes a directory's entries, or moves them to the top if they are nested too deeply.
    fn clear(&mut self, directory: BorrowedFd<'_>, level: u32) -> io::Result<()> {
        for entry in fs::read_dir(descriptor_path(directory))? {
            let name = entry?.file_name();
            match unlinkat(directory, name.as_os_str(), UnlinkatFlags::NoRemoveDir) {
                Ok(()) | Err(Errno::ENOENT) => continue,
                Err(Errno::EISDIR) => {}
                Err(errno) => return Err(errno.into()),
            }
            // A bind mount may be on the tree's own device. Only `rmdir` reveals it, before its files are lost.
            match unlinkat(directory, name.as_os_str(), UnlinkatFlags::RemoveDir) {
                Ok(()) | Err(Errno::ENOENT) => continue,
                Err(Errno::EBUSY) => return Err(Errno::EBUSY.into()),
                Err(_not_empty) => {}
            }
            if level >= DEPTH_MAX {
                self.move_up(directory, &name)?;
                continue;
            }
            let child = openat(directory, name.as_os_str(), DIRECTORY_FLAGS, Mode::empty())?;
            if fstat(&child)?.st_dev != self.device {
                return Err(Errno::EBUSY.into());
            }
            let mut attempts = 0;
            loop {
                self.clear(child.as_fd(), level + 1)?;
                match unlinkat(directory, name.as_os_str(), UnlinkatFlags::RemoveDir) {
                    Ok(()) | Err(Errno::ENOENT) => break,
                    Err(Errno::ENOTEMPTY | Errno::EEXIST) if attempts < ATTEMPTS_MAX => attempts += 1,
                    Err(errno) => return Err(errno.into()),
                }
            }
        }
        Ok(())
    }

    /// Moves a directory to the top under an unused name.
    fn move_up(&mut self, directory: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
        loop {
            self.moved += 1;
            match renameat(directory, name, &self.top, format!(".removed-{}", self.moved).as_str()) {
                // The name is taken, so try the next. An empty directory of this name is simply replaced.
                Err(Errno::EEXIST | Errno::ENOTEMPTY | Errno::ENOTDIR) => {}
                outcome => return Ok(outcome?),
            }
        }
    }
}

/// Returns the disk space used by a directory's contents. Skips other file systems mounted inside it and entries that
/// disappear during the scan.
pub fn used_bytes(path: &Path) -> u64 {
    let Ok(top) = openat(AT_FDCWD, path, DIRECTORY_FLAGS, Mode::empty()) else {
        return 0;
    };
    let Ok(device) = fstat(&top).map(|stat| stat.st_dev) else {
        return 0;
    };
    let mut total: u64 = 0;
    let mut pending = vec![(
        Rc::new(RelativeDir {
            base: Rc::new(top),
            path: PathBuf::new(),
        }),
        OsString::from("."),
    )];
    while let Some((parent, name)) = pending.pop() {
        let below = parent.path.join(name);
        let Ok(directory) = openat(parent.base.as_fd(), &below, DIRECTORY_FLAGS, Mode::empty()).map(Rc::new) else {
            continue;
        };
        let current_dir = Rc::new(match below.as_os_str().len() > PATH_BYTES_MAX {
            true => RelativeDir {
                base: Rc::clone(&directory),
                path: PathBuf::new(),
            },
            false => RelativeDir {
                base: Rc::clone(&parent.base),
                path: below,
            },
        });
        for entry in fs::read_dir(descriptor_path(directory.as_fd()))
            .into_iter()
            .flatten()
            .flatten()
        {
            let name = entry.file_name();
            let Ok(stat) = fstatat(directory.as_fd(), name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW) else {
                continue;
            };
            if stat.st_dev != device {
                continue;
            }
            total = total.saturating_add(u64::try_from(stat.st_blocks).unwrap_or(0).saturating_mul(512));
            if stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits() {
                pending.push((Rc::clone(&current_dir), name));
            }
        }
    }
    total
}

/// A directory, identified by an open base directory and a relative path within the kernel's length limit.
struct RelativeDir {
    base: Rc<OwnedFd>,
    path: PathBuf,
}

/// Reads at most `bytes_max` bytes of a regular file below a directory. Symlinks are followed only within the
/// directory, and the call never blocks on a FIFO or a device.
///
/// # Errors
/// Returns an error if the file does not exist or is not a regular file.
pub fn read_file(directory: &Path, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let root = File::open(directory)?;
    let how = OpenHow::new()
        .flags(OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK | OFlag::O_NOCTTY)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let file = File::from(crate::resolve::open_below(&root, path, how)?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    let mut bytes = Vec::new();
    file.take(u64::try_from(bytes_max).unwrap_or(u64::MAX))
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn descriptor_path(descriptor: BorrowedFd<'_>) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", descriptor.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::mkdirat;

    use super::*;

    /// Creates nested directories deeper than a path can express, with a file in the innermost one.
    fn create_deep_tree(top: &Path, levels: usize) {
        let mut dir_fd = openat(AT_FDCWD, top, DIRECTORY_FLAGS, Mode::empty()).unwrap();
        for _ in 0..levels {
            mkdirat(&dir_fd, "deep", Mode::S_IRWXU).unwrap();
            dir_fd = openat(&dir_fd, "deep", DIRECTORY_FLAGS, Mode::empty()).unwrap();
        }
        fs::write(descriptor_path(dir_fd.as_fd()).join("file"), vec![1; 1 << 16]).unwrap();
    }

    #[test]
    fn very_deep_trees_are_measured_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().join("top");
        fs::create_dir_all(top.join("a/b")).unwrap();
        fs::write(top.join("a/b/c"), "x").unwrap();
        fs::write(top.join(".removed-1"), "the name is taken").unwrap();
        let before = used_bytes(&top);
        create_deep_tree(&top, 3000);
        assert!(
            used_bytes(&top) >= before + (1 << 16),
            "deeply nested files are counted"
        );
        remove(&top).unwrap();
        assert!(!top.exists());
        remove(&top).unwrap();
    }

    #[test]
    fn links_are_removed_and_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("kept")).unwrap();
        fs::write(dir.path().join("kept/file"), "x").unwrap();
        fs::create_dir_all(dir.path().join("top/sub")).unwrap();
        std::os::unix::fs::symlink("../../kept", dir.path().join("top/sub/link")).unwrap();
        remove(&dir.path().join("top")).unwrap();
        assert!(dir.path().join("kept/file").exists());
        std::os::unix::fs::symlink("kept", dir.path().join("link")).unwrap();
        assert!(remove(&dir.path().join("link")).is_err());
        assert!(dir.path().join("kept/file").exists());
    }

    #[test]
    fn only_files_inside_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let inside = dir.path().join("volume");
        fs::create_dir(&inside).unwrap();
        fs::write(dir.path().join("secret"), "hush").unwrap();
        fs::write(inside.join("env"), "A='1'").unwrap();
        std::os::unix::fs::symlink("../secret", inside.join("out")).unwrap();
        std::os::unix::fs::symlink("env", inside.join("alias")).unwrap();
        nix::unistd::mkfifo(&inside.join("pipe"), Mode::S_IRWXU).unwrap();
        let read = |name: &str, bytes_max| read_file(&inside, Path::new(name), bytes_max).ok();
        assert_eq!(read("env", 100), Some(b"A='1'".to_vec()));
        assert_eq!(read("alias", 2), Some(b"A=".to_vec()));
        for name in ["out", "../secret", "pipe", ".", "none"] {
            assert_eq!(read(name, 100), None, "{name}");
        }
    }

    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs root")]
    fn a_bind_mount_from_the_same_file_system_is_not_emptied_as_root() {
        use nix::mount::{MsFlags, mount};

        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir_all(path("top/mounted")).unwrap();
        fs::create_dir(path("data")).unwrap();
        fs::write(path("data/file"), "x").unwrap();

        let mount_and_remove = || {
            let none: Option<&str> = None;
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
            mount(Some(&path("data")), &path("top/mounted"), none, MsFlags::MS_BIND, none).unwrap();
            remove(&path("top/mounted")).unwrap_err();
            remove(&path("top"))
        };
        let outcome = std::thread::scope(|scope| scope.spawn(mount_and_remove).join().unwrap());

        assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        assert!(path("data/file").exists());
    }
}

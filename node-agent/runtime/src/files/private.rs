//! Owner-only directories and files, for Secrets, layers with setuid programs, and logs.
//!
//! A mode 0700 directory protects everything below it, whatever the modes there. Containers reach their files through
//! mounts, which root creates. No function here depends on the umask.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown};
use std::path::Path;

use nix::unistd::geteuid;
use trierarch_primitives::atomic_file::{self, Durability, Mode};

pub use crate::deprecated::private::*;

const DIRECTORY_MODE: u32 = 0o700;
/// The mode of missing parent directories: readable but not writable by other users.
const PARENT_MODE: u32 = 0o755;
const FILE_MODE: u32 = 0o600;
/// Sticky and world-writable, like `/tmp`: all users may write, but may remove only their own files.
const SHARED_MODE_BITS: u32 = 0o1002;

/// Creates an owner-only directory and its missing parents. An existing directory is restricted to its owner.
///
/// # Errors
/// Returns the errors of `std::fs::create_dir_all`, or an error if the mode cannot be changed.
pub fn create_dir(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        DirBuilder::new().recursive(true).mode(PARENT_MODE).create(parent)?;
    }
    match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        // The umask may also have removed permissions of the owner.
        _ => restrict_to_owner(path),
    }
}

/// Like [`create_dir`], but leaves the directory unchanged if it also contains foreign entries, as on a disk with other
/// data. The caller must then restrict its own entries. `is_ours` recognizes their names.
///
/// # Errors
/// Returns the errors of [`create_dir`], or an error if the directory cannot be read.
pub fn create_dir_among_others(path: &Path, is_ours: impl Fn(&str) -> bool) -> io::Result<()> {
    if is_shared(path, is_ours)? {
        Ok(())
    } else {
        create_dir(path)
    }
}

/// Returns whether the directory contains a foreign entry and is writable only by its owner.
fn is_shared(path: &Path, is_ours: impl Fn(&str) -> bool) -> io::Result<bool> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    if fs::metadata(path)?.mode() & 0o022 != 0 {
        return Ok(false);
    }
    for entry in entries {
        // `lost+found` is created by the file system, so it does not count as foreign.
        let name = entry?.file_name();
        if name != "lost+found" && !is_ours(&name.to_string_lossy()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Restricts a directory to the current user, which also protects everything below it. A sticky, world-writable
/// directory such as `/tmp` keeps its mode; only the entries created in it are restricted.
///
/// # Errors
/// Returns an error if the path is not a directory, or if its owner or mode cannot be changed.
pub fn restrict_to_owner(path: &Path) -> io::Result<()> {
    let meta = fs::metadata(path)?;
    if !meta.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    let (mode, is_ours) = (meta.mode() & 0o7777, meta.uid() == geteuid().as_raw());
    if !is_ours {
        chown(path, Some(geteuid().as_raw()), None)?;
    }
    if mode == DIRECTORY_MODE || (is_ours && mode & SHARED_MODE_BITS == SHARED_MODE_BITS) {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(DIRECTORY_MODE))
}

/// Opens an owner-only file for writing. The file is emptied if `truncate` is set, and appended to otherwise.
///
/// # Errors
/// Returns the errors of `OpenOptions::open`.
pub fn open(path: &Path, truncate: bool) -> io::Result<File> {
    let file = OpenOptions::new()
        .create(true)
        .write(true)
        .append(!truncate)
        .truncate(truncate)
        .mode(FILE_MODE)
        .open(path)?;
    // An existing file may have wider permissions.
    if file.metadata()?.permissions().mode() & 0o7777 != FILE_MODE {
        file.set_permissions(Permissions::from_mode(FILE_MODE))?;
    }
    Ok(file)
}

/// Atomically replaces a file with an owner-only one. Does not sync.
///
/// # Errors
/// Returns an error if the temporary `.new` file cannot be written or renamed.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    atomic_file::write_via(&temporary, path, bytes, Mode::OwnerOnly, Durability::Unsynced)
}

/// Writes a world-readable file that is mounted into containers from below an owner-only directory. The file is changed
/// in place, because a bind mount refers to the inode and not to the name.
///
/// # Errors
/// Returns the errors of `std::fs::write`.
pub fn write_for_containers(path: &Path, bytes: &[u8]) -> io::Result<()> {
    fs::write(path, bytes)?;
    fs::set_permissions(path, Permissions::from_mode(0o644))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn new_and_existing_directories_become_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        let new = dir.path().join("a/b/c");
        create_dir(&new).unwrap();
        assert_eq!(mode(&new), 0o700);
        for initial_mode in [0o755, 0o777, 0o2775, 0o500] {
            fs::set_permissions(&new, Permissions::from_mode(initial_mode)).unwrap();
            create_dir(&new).unwrap();
            assert_eq!(mode(&new), 0o700, "was {initial_mode:o}");
        }
    }

    /// The umask is per process, so the test runs itself once for each umask.
    #[test]
    fn the_callers_umask_does_not_matter() {
        const CHILD_ENV: &str = "TRITEST_UMASK";
        if std::env::var_os(CHILD_ENV).is_none() {
            for umask in ["000", "002", "077"] {
                let mut child = std::process::Command::new("sh");
                child
                    .args(["-c", "umask $0 && exec \"$@\"", umask])
                    .arg(std::env::current_exe().unwrap())
                    .env(CHILD_ENV, umask);
                let output = child
                    .args(["--exact", "files::private::tests::the_callers_umask_does_not_matter"])
                    .output()
                    .unwrap();
                assert!(
                    output.status.success(),
                    "{umask}: {}",
                    String::from_utf8_lossy(&output.stdout)
                );
            }
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        create_dir(&dir.path().join("above/closed")).unwrap();
        assert_eq!(
            (
                mode(&dir.path().join("above")) & 0o022,
                mode(&dir.path().join("above/closed"))
            ),
            (0, 0o700)
        );
        let file = dir.path().join("file");
        write(&file, b"x").unwrap();
        assert_eq!(mode(&file), 0o600);
        write_for_containers(&file, b"y").unwrap();
        assert_eq!(mode(&file), 0o644);
    }

    #[test]
    fn a_sticky_shared_directory_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o1777)).unwrap();
        create_dir(dir.path()).unwrap();
        assert_eq!(mode(dir.path()), 0o1777);
    }

    #[test]
    fn create_dir_fails_on_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "x").unwrap();
        assert_eq!(
            create_dir(&file).map_err(|error| error.kind()),
            Err(io::ErrorKind::NotADirectory)
        );
        assert!(create_dir(&file.join("below")).is_err());
    }

    #[test]
    fn written_files_are_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state.json");
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o666)).unwrap();
        write(&file, b"new").unwrap();
        assert_eq!((fs::read(&file).unwrap().as_slice(), mode(&file)), (&b"new"[..], 0o600));
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        open(&file, false).unwrap().write_all(b"er").unwrap();
        assert_eq!(
            (fs::read(&file).unwrap().as_slice(), mode(&file)),
            (&b"newer"[..], 0o600)
        );
        open(&file, true).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"");
    }
}

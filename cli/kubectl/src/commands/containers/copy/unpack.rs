//! Extracts the archive from a container's `tar` locally. The archive is untrusted, because the container's owner
//! controls it. Extraction only creates directories and regular files in the target and overwrites existing files. It
//! deletes nothing.
//!
//! `Spec:` kubectl's `cp` skips symlinks and entries that escape the target with a warning, and creates files with the
//! default mode. Symlinks that already exist in the target belong to the user and are followed.

use std::cell::Cell;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::bail;
use nix::errno::Errno;
use tar::{Archive, Entry, EntryType};
use trierarch_console::whole_file;

use super::paths::{EntryLocation, clean, locate_entry};

/// The maximum size of the headers (names and attributes) before an entry's content. The tar library of upstream
/// kubectl also has a limit, of 1 MiB for each.
const HEADER_BYTES_MAX: u64 = 4 << 20;
/// The maximum number of bytes read after the end of the archive, where `tar` pads its last record.
const PADDING_BYTES_MAX: u64 = 1 << 20;

/// Describes the remote path that is being copied.
#[derive(Clone, Debug, Default)]
pub struct Source {
    /// The path components that every entry name starts with.
    pub prefix: Vec<String>,
    /// A command that also copies symlinks. As in upstream kubectl, the warning about a skipped symlink suggests it.
    pub with_links: String,
}

/// The error returned when an archive is truncated.
#[derive(Debug, thiserror::Error)]
#[error("the archive ended early")]
pub struct Incomplete;

/// Extracts an archive into the file or directory `target`. Calls `warn` for each skipped entry.
///
/// # Errors
/// Returns [`Incomplete`] if the archive is truncated, or another error if it is invalid or a file cannot be written.
/// Files that were already extracted are kept.
pub fn unpack(archive: impl Read, source: &Source, target: &Path, warn: &mut dyn FnMut(String)) -> anyhow::Result<()> {
    let read_state = ReadState {
        header_left: Cell::new(None),
        at_eof: Cell::new(false),
    };
    let mut archive = Archive::new(HeaderLimitReader {
        archive,
        state: &read_state,
    });
    let mut unpacker = Unpacker {
        source,
        target,
        written: HashSet::new(),
        symlink_hint_shown: false,
        warn,
    };
    let mut entries = archive.entries()?;
    loop {
        read_state.header_left.set(Some(HEADER_BYTES_MAX));
        let Some(entry) = entries.next() else { break };
        read_state.header_left.set(None);
        let mut entry = entry.map_err(|error| {
            if read_state.at_eof.get() {
                Incomplete.into()
            } else {
                anyhow::Error::from(error)
            }
        })?;
        unpacker.extract_entry(&mut entry)?;
        // Discard unread content now, so that it does not count toward the next header's size limit.
        io::copy(&mut entry, &mut io::sink())?;
    }
    if read_state.at_eof.get() {
        return Err(Incomplete.into());
    }
    read_state.header_left.set(None);
    // Read the padding, so that the remote `tar` can finish and report its exit code.
    io::copy(&mut archive.into_inner().take(PADDING_BYTES_MAX), &mut io::sink())?;
    Ok(())
}

/// The read state that [`unpack`] shares with [`HeaderLimitReader`].
struct ReadState {
    /// The number of bytes that the current header may still use. `None` while reading content, which has no limit.
    header_left: Cell<Option<u64>>,
    at_eof: Cell<bool>,
}

/// A reader that limits the header size, so that a huge entry name cannot exhaust memory.
struct HeaderLimitReader<'a, R> {
    archive: R,
    state: &'a ReadState,
}

impl<R: Read> Read for HeaderLimitReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.archive.read(buffer)?;
        self.state.at_eof.set(count == 0 && !buffer.is_empty());
        if let Some(left) = self.state.header_left.get() {
            let left = left
                .checked_sub(count as u64)
                .ok_or_else(|| io::Error::other("a name in the archive is too long"))?;
            self.state.header_left.set(Some(left));
        }
        Ok(count)
    }
}

struct Unpacker<'a> {
    source: &'a Source,
    target: &'a Path,
    /// The files extracted from this archive. Only these are valid targets for its hard links.
    written: HashSet<PathBuf>,
    symlink_hint_shown: bool,
    warn: &'a mut dyn FnMut(String),
}

impl Unpacker<'_> {
    fn extract_entry(&mut self, entry: &mut Entry<'_, impl Read>) -> anyhow::Result<()> {
        let kind = entry.header().entry_type();
        if kind == EntryType::XGlobalHeader {
            return Ok(());
        }
        let name = entry.path_bytes().into_owned();
        let relative_path = match locate_entry(&self.source.prefix, &name) {
            EntryLocation::Inside(inner_path) => inner_path,
            EntryLocation::Outside(path) => {
                self.warn_skipped(format!(
                    "warning: file {:?} is outside target destination, skipping",
                    self.local_path(&path)
                ));
                return Ok(());
            }
            EntryLocation::Unrequested => bail!("tar contents corrupted"),
        };
        if let Some(folder) = self
            .local_path(&relative_path)
            .parent()
            .filter(|folder| !folder.as_os_str().is_empty())
        {
            make_directory(folder)?;
        }
        match kind {
            // Old `tar` implementations mark a directory only by a trailing slash.
            _ if kind == EntryType::Directory || kind == EntryType::Regular && name.ends_with(b"/") => {
                make_directory(&self.local_path(&relative_path))
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let size = entry.size();
                self.extract_file(relative_path, entry, size)
            }
            EntryType::Link => self.extract_hard_link(relative_path, &entry.link_name_bytes().unwrap_or_default()),
            EntryType::Symlink => {
                let link = String::from_utf8_lossy(&entry.link_name_bytes().unwrap_or_default()).into_owned();
                let hint = if self.symlink_hint_shown {
                    String::new()
                } else {
                    format!(" (consider using \"{}\")", self.source.with_links)
                };
                self.symlink_hint_shown = true;
                self.warn_skipped(format!(
                    "warning: skipping symlink: {:?} -> {link:?}{hint}",
                    self.local_path(&relative_path)
                ));
                Ok(())
            }
            _ => {
                self.warn_skipped(format!(
                    "warning: skipping {:?}: it is not a regular file",
                    self.local_path(&relative_path)
                ));
                Ok(())
            }
        }
    }

    fn warn_skipped(&mut self, warning: String) {
        (self.warn)(warning);
    }

    /// Returns the local path for a path relative to the target.
    fn local_path(&self, relative_path: &Path) -> PathBuf {
        let path = clean(&self.target.join(relative_path));
        if path.as_os_str().is_empty() {
            PathBuf::from(".")
        } else {
            path
        }
    }

    fn extract_file(&mut self, mut relative_path: PathBuf, content: &mut dyn Read, size: u64) -> anyhow::Result<()> {
        // Copy a single file into an existing target directory. Upstream kubectl rejects this case.
        if relative_path.as_os_str().is_empty()
            && let Some(name) = self.source.prefix.last()
            && self.local_path(&relative_path).is_dir()
        {
            relative_path.push(name);
        }
        let path = self.local_path(&relative_path);
        // Writing to a pipe that has no reader would block forever.
        if !relative_path.as_os_str().is_empty()
            && fs::metadata(&path).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
        {
            self.warn_skipped(format!(
                "warning: skipping {path:?}: the destination is a device, a pipe or a socket"
            ));
            return Ok(());
        }
        let fill = |new: &mut File| {
            if io::copy(content, new)? == size {
                Ok(())
            } else {
                Err(Incomplete.into())
            }
        };
        whole_file::write(&path, 0o666, fill).map_err(|error| path_error("open", &path, error))?;
        self.written.insert(relative_path);
        Ok(())
    }

    /// Extracts a hard link as a copy of its target, if the target was extracted from this archive.
    fn extract_hard_link(&mut self, relative_path: PathBuf, link_target: &[u8]) -> anyhow::Result<()> {
        match locate_entry(&self.source.prefix, link_target) {
            EntryLocation::Inside(target_path) if self.written.contains(&target_path) => {
                let path = self.local_path(&target_path);
                let mut content = File::open(&path).map_err(|error| path_error("open", &path, error.into()))?;
                let size = content.metadata()?.len();
                self.extract_file(relative_path, &mut content, size)
            }
            _ => {
                self.warn_skipped(format!(
                    "warning: skipping {:?}: it is a hard link to {:?}, which was not copied",
                    self.local_path(&relative_path),
                    OsStr::from_bytes(link_target)
                ));
                Ok(())
            }
        }
    }
}

fn make_directory(path: &Path) -> anyhow::Result<()> {
    let Err(error) = DirBuilder::new().mode(0o755).recursive(true).create(path) else {
        return Ok(());
    };
    match path
        .ancestors()
        .find(|ancestor| fs::metadata(ancestor).is_ok_and(|metadata| !metadata.is_dir()))
    {
        Some(file) => Err(path_error("mkdir", file, io::Error::from(Errno::ENOTDIR).into())),
        None => Err(path_error("mkdir", path, error.into())),
    }
}

/// Formats an OS error as upstream kubectl does: `open here/a: is a directory`.
fn path_error(operation: &str, path: &Path, error: anyhow::Error) -> anyhow::Error {
    let code = error.downcast_ref::<io::Error>().and_then(io::Error::raw_os_error);
    match code {
        Some(code) => anyhow::anyhow!(
            "{operation} {}: {}",
            path.display(),
            Errno::from_raw(code).desc().to_lowercase()
        ),
        None => error.context(format!("{operation} {}", path.display())),
    }
}

//! Extracting a layer's archive into a directory that becomes a lower directory of an overlay.
//!
//! Spec: OCI image-spec, layer.md. Whiteouts are converted to the overlayfs format: `.wh.NAME` becomes a character
//! device 0:0, and `.wh..wh..opq` becomes an extended attribute of the directory.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::SFlag;
use tar::{Archive, Entry, EntryType};

use crate::bounds::{DEPTH_MAX, ENTRIES_MAX, Meter, display_name};
use crate::disk_space::SpaceChecker;
use crate::error::ExtractError;
use crate::sparse::{self, Sparse};
use crate::tree::{Attributes, Tree, TreePath, finish_file, is_overlay_attribute};

pub(crate) const WHITEOUT_PREFIX: &[u8] = b".wh.";
pub(crate) const OPAQUE_MARKER: &[u8] = b".wh..wh..opq";
const AUFS_PREFIX: &[u8] = b".wh..wh.";
const XATTR_PREFIX: &[u8] = b"SCHILY.xattr.";
/// The memory limit for deferred directory times, enough for about 500,000 directories.
const TIMES_BYTES_MAX: usize = 128 << 20;

/// A function that extracts a layer: [`unpack`] or [`unpack_literally`].
pub(crate) type Unpacker = fn(&mut dyn Read, u64, &Path, &[PathBuf]) -> Result<u64, ExtractError>;

/// How whiteout entries in an archive are handled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Whiteouts {
    /// Converts them to overlayfs whiteouts, because the archive is a layer on top of other layers.
    Overlay,
    /// Skips them, because there are no lower layers.
    Skip,
    /// Extracts them as ordinary files, as for an archive that is not a layer (`ADD file.tar`).
    Literal,
}

/// Extracts a layer of at most `bytes_max` bytes into an empty directory. `lower` lists the layers below it, top first.
/// Returns the total size of the extracted files.
pub(crate) fn unpack(
    archive: &mut dyn Read,
    bytes_max: u64,
    root: &Path,
    lower: &[PathBuf],
) -> Result<u64, ExtractError> {
    let whiteouts = if lower.is_empty() {
        Whiteouts::Skip
    } else {
        Whiteouts::Overlay
    };
    extract_archive(archive, bytes_max, root, lower, &TreePath::default(), whiteouts, None)
}

/// Like [`unpack`], but extracts whiteouts as ordinary files, for the caller to apply.
pub(crate) fn unpack_literally(
    archive: &mut dyn Read,
    bytes_max: u64,
    root: &Path,
    lower: &[PathBuf],
) -> Result<u64, ExtractError> {
    extract_archive(
        archive,
        bytes_max,
        root,
        lower,
        &TreePath::default(),
        Whiteouts::Literal,
        None,
    )
}

/// Extracts an archive under `prefix`. If `owner` is set, it overrides the owners in the archive.
pub(crate) fn extract_archive(
    archive: &mut dyn Read,
    bytes_max: u64,
    root: &Path,
    lower: &[PathBuf],
    prefix: &TreePath,
    whiteouts: Whiteouts,
    owner: Option<(u32, u32)>,
) -> Result<u64, ExtractError> {
    let tree = Tree::open(root, lower).map_err(|source| ExtractError::Io {
        action: "open",
        name: root.display().to_string(),
        source,
    })?;
    let mut extraction = Extraction {
        tree,
        prefix,
        whiteouts,
        owner,
        directory_times: BTreeMap::new(),
        times_bytes: 0,
        bytes: 0,
        bytes_max,
        space_checker: SpaceChecker::new(root),
        buffer: vec![0; 1 << 17],
    };
    let meter = Meter::new(bytes_max);
    let mut archive = Archive::new(meter.wrap(archive));
    let mut entries = archive.entries().map_err(ExtractError::Archive)?;
    let mut count = 0;
    while let Some(entry) = meter.next(&mut entries) {
        count += 1;
        if count > ENTRIES_MAX {
            return Err(ExtractError::Entries(ENTRIES_MAX));
        }
        extraction.extract_entry(&mut entry.map_err(ExtractError::Archive)?)?;
    }
    extraction.finish()
}

struct Extraction<'a> {
    tree: Tree,
    prefix: &'a TreePath,
    whiteouts: Whiteouts,
    owner: Option<(u32, u32)>,
    /// Directory times, which are applied at the end because every new entry changes its directory's modification time.
    directory_times: BTreeMap<TreePath, (i64, i64)>,
    /// The memory usage of `directory_times`.
    times_bytes: usize,
    bytes: u64,
    bytes_max: u64,
    space_checker: SpaceChecker,
    buffer: Vec<u8>,
}

impl Extraction<'_> {
    fn extract_entry(&mut self, entry: &mut Entry<'_, impl Read>) -> Result<(), ExtractError> {
        let kind = entry.header().entry_type();
        if kind == EntryType::XGlobalHeader {
            return Ok(());
        }
        let sparse = Sparse::from_entry(entry).map_err(ExtractError::Archive)?;
        let name = sparse
            .as_ref()
            .and_then(|sparse| sparse.name.clone())
            .unwrap_or_else(|| entry.path_bytes().into_owned());
        let shown_name = || display_name(&name);
        let io_error = |action: &'static str| {
            let name = shown_name();
            move |source| ExtractError::Io { action, name, source }
        };
        let path = self.destination_path(&name)?;
        self.space_checker.record_new_file().map_err(io_error("create"))?;
        if self.handle_whiteout(&path).map_err(io_error("create a whiteout for"))? {
            return Ok(());
        }
        let mut attributes = attributes(entry).map_err(ExtractError::Archive)?;
        if let Some((uid, gid)) = self.owner {
            (attributes.uid, attributes.gid) = (uid, gid);
        }
        match kind {
            EntryType::Directory => {
                self.tree
                    .create_directory(&path, &attributes)
                    .map_err(io_error("create"))?;
                self.defer_directory_time(path, attributes.mtime)?;
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.extract_file(entry, sparse, &path, &attributes)?
            }
            EntryType::Link => {
                let target = entry.link_name_bytes().unwrap_or_default().into_owned();
                let target_text = display_name(&target);
                let target = self.destination_path(&target)?;
                let linked = self.tree.hard_link(&path, &target).map_err(io_error("link"))?;
                if !linked {
                    return Err(ExtractError::LinkTarget {
                        name: shown_name(),
                        target: target_text,
                    });
                }
            }
            EntryType::Symlink => {
                let target = entry.link_name_bytes().unwrap_or_default().into_owned();
                self.tree
                    .symlink(&path, &target, &attributes)
                    .map_err(io_error("link"))?;
            }
            EntryType::Char | EntryType::Block | EntryType::Fifo => {
                // Some tools leave the device numbers of a FIFO blank.
                let device = |number: io::Result<Option<u32>>| match number {
                    _ if kind == EntryType::Fifo => Ok(0),
                    number => number
                        .map(|number| u64::from(number.unwrap_or(0)))
                        .map_err(ExtractError::Archive),
                };
                let numbers = (
                    device(entry.header().device_major())?,
                    device(entry.header().device_minor())?,
                );
                let flag = match kind {
                    EntryType::Char => SFlag::S_IFCHR,
                    EntryType::Block => SFlag::S_IFBLK,
                    _ => SFlag::S_IFIFO,
                };
                self.tree
                    .create_special_file(&path, flag, numbers, &attributes)
                    .map_err(io_error("create"))?;
            }
            other => {
                return Err(ExtractError::Kind {
                    name: shown_name(),
                    kind: char::from(other.as_byte()),
                });
            }
        }
        Ok(())
    }

    fn extract_file(
        &mut self,
        entry: &mut impl Read,
        sparse: Option<Sparse>,
        path: &TreePath,
        attributes: &Attributes,
    ) -> Result<(), ExtractError> {
        let name = display_name(path.to_path().as_os_str().as_bytes());
        let io_error = |action: &'static str| {
            let name = name.clone();
            move |source| ExtractError::Io { action, name, source }
        };
        let mut file = self.tree.create_file(path).map_err(io_error("create"))?;
        match sparse {
            None => self.copy(entry, &mut file, &name).map(drop)?,
            Some(sparse) => {
                let mut hole_bytes = sparse.size;
                for (offset, length) in sparse.segments(entry).map_err(ExtractError::Archive)? {
                    file.seek(SeekFrom::Start(offset)).map_err(io_error("write"))?;
                    if self.copy(&mut entry.by_ref().take(length), &mut file, &name)? != length {
                        return Err(ExtractError::Archive(sparse::invalid(
                            "has less data than its sparse map declares",
                        )));
                    }
                    hole_bytes -= length;
                }
                self.count_bytes(hole_bytes)?;
                file.set_len(sparse.size).map_err(io_error("write"))?;
            }
        }
        finish_file(&file, attributes).map_err(io_error("set attributes of"))
    }

    /// Copies `content` to `file` and returns the number of bytes copied.
    fn copy(&mut self, content: &mut impl Read, file: &mut File, name: &str) -> Result<u64, ExtractError> {
        let write_error = |source| ExtractError::Io {
            action: "write",
            name: name.to_owned(),
            source,
        };
        let before = self.bytes;
        loop {
            let count = match content.read(&mut self.buffer) {
                Ok(0) => return Ok(self.bytes - before),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(ExtractError::Archive(error)),
            };
            file.write_all(&self.buffer[..count]).map_err(write_error)?;
            self.count_bytes(count as u64)?;
            self.space_checker.record_write(count as u64).map_err(write_error)?;
        }
    }

    /// Counts bytes against the size limit. Holes of sparse files count too: they take no space in the archive, but
    /// fill the disk when the file is copied.
    fn count_bytes(&mut self, bytes: u64) -> Result<(), ExtractError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.bytes_max {
            let problem = format!("the files in the archive total more than {} GiB", self.bytes_max >> 30);
            return Err(ExtractError::Archive(io::Error::new(
                io::ErrorKind::InvalidData,
                problem,
            )));
        }
        Ok(())
    }

    /// Handles the entry if it is a whiteout, and returns whether it was.
    fn handle_whiteout(&mut self, path: &TreePath) -> io::Result<bool> {
        let Some(name) = path
            .name()
            .map(OsStrExt::as_bytes)
            .filter(|_| self.whiteouts != Whiteouts::Literal)
        else {
            return Ok(false);
        };
        if !name.starts_with(WHITEOUT_PREFIX) {
            return Ok(false);
        }
        let hidden_name = name[WHITEOUT_PREFIX.len()..].to_vec();
        if self.whiteouts == Whiteouts::Overlay {
            if name == OPAQUE_MARKER {
                self.tree.mark_opaque(&path.parent())?;
            } else if !name.starts_with(AUFS_PREFIX) && !matches!(hidden_name.as_slice(), b"" | b"." | b"..") {
                self.tree
                    .create_whiteout(&path.parent().join(&OsString::from_vec(hidden_name)))?;
            }
        }
        Ok(true)
    }

    /// Maps an entry name to its path in the tree.
    fn destination_path(&self, name: &[u8]) -> Result<TreePath, ExtractError> {
        let path = TreePath::clean(name).ok_or_else(|| ExtractError::Escape(display_name(name)))?;
        if path.depth() > DEPTH_MAX {
            return Err(ExtractError::Depth {
                name: display_name(name),
                depth_max: DEPTH_MAX,
            });
        }
        if self.prefix.is_root() {
            return Ok(path);
        }
        let mut text = self.prefix.to_path().into_os_string().into_vec();
        text.push(b'/');
        text.extend_from_slice(path.to_path().as_os_str().as_bytes());
        Ok(TreePath::clamp(&text))
    }

    /// Defers setting a directory's time. Beyond [`TIMES_BYTES_MAX`], which no real image reaches, the pending times
    /// are applied early, so later entries may change them.
    fn defer_directory_time(&mut self, path: TreePath, mtime: (i64, i64)) -> Result<(), ExtractError> {
        self.times_bytes += path.memory_bytes();
        self.directory_times.insert(path, mtime);
        if self.times_bytes > TIMES_BYTES_MAX {
            self.set_times()
        } else {
            Ok(())
        }
    }

    fn set_times(&mut self) -> Result<(), ExtractError> {
        for (path, mtime) in std::mem::take(&mut self.directory_times).iter().rev() {
            self.tree
                .set_directory_time(path, *mtime)
                .map_err(|source| ExtractError::Io {
                    action: "set the time of",
                    name: display_name(path.to_path().as_os_str().as_bytes()),
                    source,
                })?;
        }
        self.times_bytes = 0;
        Ok(())
    }

    fn finish(mut self) -> Result<u64, ExtractError> {
        self.set_times()?;
        Ok(self.bytes)
    }
}

/// Returns the attributes from the entry's header, with additions and overrides from its PAX records.
fn attributes(entry: &mut Entry<'_, impl Read>) -> io::Result<Attributes> {
    let header = entry.header();
    let fields = header.as_old();
    let id = |number: u64| u32::try_from(number).unwrap_or(u32::MAX - 1);
    let mut attributes = Attributes {
        mode: u32::try_from(blank_is_zero(&fields.mode, header.mode().map(u64::from))? & 0o7777).unwrap_or(0),
        uid: id(blank_is_zero(&fields.uid, header.uid())?),
        gid: id(blank_is_zero(&fields.gid, header.gid())?),
        mtime: (
            i64::try_from(blank_is_zero(&fields.mtime, header.mtime())?).unwrap_or(0),
            0,
        ),
        xattrs: Vec::new(),
    };
    let Some(records) = entry.pax_extensions()? else {
        return Ok(attributes);
    };
    for record in records {
        let record = record?;
        let value = record.value_bytes();
        match record.key_bytes() {
            b"uid" => attributes.uid = number(value).unwrap_or(attributes.uid),
            b"gid" => attributes.gid = number(value).unwrap_or(attributes.gid),
            b"mtime" => attributes.mtime = pax_time(value).unwrap_or(attributes.mtime),
            key if key.starts_with(XATTR_PREFIX) => {
                let name = &key[XATTR_PREFIX.len()..];
                if !is_overlay_attribute(name) {
                    attributes
                        .xattrs
                        .push((OsString::from_vec(name.to_vec()), value.to_vec()));
                }
            }
            _ => {}
        }
    }
    Ok(attributes)
}

/// Treats a blank header field as 0, which is how some tools write it.
fn blank_is_zero(field: &[u8], parsed: io::Result<u64>) -> io::Result<u64> {
    if field.iter().all(|byte| matches!(byte, 0 | b' ')) {
        Ok(0)
    } else {
        parsed
    }
}

fn number(text: &[u8]) -> Option<u32> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses a PAX timestamp: seconds with an optional fraction, possibly negative.
fn pax_time(text: &[u8]) -> Option<(i64, i64)> {
    let text = std::str::from_utf8(text).ok()?;
    let (integer_part, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = integer_part.parse().ok()?;
    let digits: String = fraction.chars().chain(std::iter::repeat('0')).take(9).collect();
    let nanoseconds: i64 = digits.parse().ok()?;
    match (text.starts_with('-'), nanoseconds) {
        (true, 1..) => Some((seconds - 1, 1_000_000_000 - nanoseconds)),
        _ => Some((seconds, nanoseconds)),
    }
}

#[cfg(test)]
mod tests;

//! Packs local files into an archive for a container's `tar` to extract.
//!
//! As in upstream kubectl, only empty directories get an entry. `tar` creates the others as needed and leaves the
//! owners and modes of existing directories unchanged.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use nix::unistd::{Gid, Group, Uid, User};

/// Writes an archive of the file or directory `source`, stored under `name`. If `name` is empty, the archive holds the
/// directory's contents. Calls `warn` for each skipped file.
///
/// # Errors
/// Returns an error if a file cannot be read or the archive cannot be written.
pub fn pack(source: &Path, name: &str, to: impl Write, warn: &mut dyn FnMut(String)) -> anyhow::Result<()> {
    let mut packer = Packer {
        archive: tar::Builder::new(to),
        users: HashMap::new(),
        groups: HashMap::new(),
        warn,
    };
    packer.add(source, Path::new(name))?;
    packer.archive.into_inner()?.flush()?;
    Ok(())
}

struct Packer<'a, W: Write> {
    archive: tar::Builder<W>,
    users: HashMap<u32, Option<String>>,
    groups: HashMap<u32, Option<String>>,
    warn: &'a mut dyn FnMut(String),
}

impl<W: Write> Packer<'_, W> {
    fn add(&mut self, source: &Path, name: &Path) -> anyhow::Result<()> {
        // Iterate instead of recursing, so that a deep tree cannot overflow the stack.
        let mut pending: Vec<(PathBuf, PathBuf)> = vec![(source.to_owned(), name.to_owned())];
        while let Some((path, name)) = pending.pop() {
            let read_context = || format!("cannot read {}", path.display());
            let metadata = fs::symlink_metadata(&path).with_context(read_context)?;
            let kind = metadata.file_type();
            if kind.is_dir() {
                let mut names: Vec<OsString> = fs::read_dir(&path)
                    .and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect())
                    .with_context(read_context)?;
                names.sort_unstable_by(|left, right| right.cmp(left));
                if names.is_empty() && name != Path::new("") {
                    let mut header = self.header(&metadata);
                    self.archive.append_data(&mut header, &name, io::empty())?;
                }
                pending.extend(names.into_iter().map(|child| (path.join(&child), name.join(&child))));
            } else if kind.is_symlink() {
                let target = fs::read_link(&path).with_context(read_context)?;
                let mut header = self.header(&metadata);
                self.archive.append_link(&mut header, &name, target)?;
            } else if kind.is_file() {
                self.add_file(&path, &name).with_context(read_context)?;
            } else {
                (self.warn)(format!(
                    "warning: skipping {path:?}: it is a device, a pipe or a socket"
                ));
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path, name: &Path) -> anyhow::Result<()> {
        let mut file = File::open(path)?;
        // Use the metadata of the open file, because the path may refer to another file by now.
        let metadata = file.metadata()?;
        let mut header = self.header(&metadata);
        // Truncate or pad to the size in the header: a mismatch would corrupt the rest of the archive.
        let content = (&mut file)
            .take(metadata.len())
            .chain(io::repeat(0))
            .take(metadata.len());
        self.archive.append_data(&mut header, name, content)?;
        if file.stream_position()? < metadata.len() {
            bail!("the file shrank while it was being copied");
        }
        Ok(())
    }

    fn header(&mut self, metadata: &Metadata) -> tar::Header {
        let mut header = tar::Header::new_gnu();
        header.set_metadata(metadata);
        header.set_mode(metadata.mode() & 0o7777);
        let user = self
            .users
            .entry(metadata.uid())
            .or_insert_with_key(|uid| Some(User::from_uid(Uid::from_raw(*uid)).ok()??.name));
        let group = self
            .groups
            .entry(metadata.gid())
            .or_insert_with_key(|gid| Some(Group::from_gid(Gid::from_raw(*gid)).ok()??.name));
        // A name that is too long is omitted; the numeric ID still identifies the owner.
        if let Some(user) = user {
            let _too_long = header.set_username(user);
        }
        if let Some(group) = group {
            let _too_long = header.set_groupname(group);
        }
        header
    }
}

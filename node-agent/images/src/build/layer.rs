//! Writes an overlay's upper directory as a layer, with sorted entries and whiteouts in the OCI format. Spec: OCI
//! image-spec, layer.md.

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsString;
use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use tar::{EntryType, Header};
use trierarch_runtime::privileges::opaque_attribute;

use crate::bounds::{DEPTH_MAX, display_name};
use crate::compression::{Compression, Compressor};
use crate::digest::Hashing;
use crate::error::{IoContext, StoreError};
use crate::image::Layer;
use crate::lease::Lease;
use crate::store::Store;
use crate::tree::is_overlay_attribute;

/// Options for writing a layer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LayerOptions {
    pub(crate) compression: Compression,
    /// Later modification times are clamped to this time, in seconds since the Unix epoch.
    pub(crate) mtime_max: Option<i64>,
}

/// Stores the changes in `upper` as a layer. Returns `None` if there are no changes. `lower` lists the lower layers,
/// top first.
pub(crate) fn commit_upper(
    store: &Store,
    upper: &Path,
    lower: &[PathBuf],
    options: LayerOptions,
    lease: &Lease,
) -> Result<Option<Layer>, StoreError> {
    commit_with_opaque(store, upper, lower, &BTreeSet::new(), options, lease)
}

/// Like [`commit_upper`], and also treats the directories with the relative paths in `opaque` as opaque.
pub(crate) fn commit_with_opaque(
    store: &Store,
    upper: &Path,
    lower: &[PathBuf],
    opaque: &BTreeSet<PathBuf>,
    options: LayerOptions,
    lease: &Lease,
) -> Result<Option<Layer>, StoreError> {
    if fs::read_dir(upper).during("list", upper)?.next().is_none() {
        return Ok(None);
    }
    let compressor = Compressor::new(store.ingest()?, options.compression).during("start compression for", upper)?;
    let mut writer = Writer {
        archive: tar::Builder::new(Hashing::new(compressor)),
        lower,
        opaque,
        links: HashMap::new(),
        options,
    };
    writer
        .write_directory(upper, Path::new(""))
        .during("read the changes in", upper)?;
    let (diff_id, _, inner_compressor) = writer.archive.into_inner().during("write a layer of", upper)?.finish();
    let (digest, size) = inner_compressor
        .finish()
        .during("write a layer of", upper)?
        .commit(None, lease)?;
    Ok(Some(Layer {
        digest,
        media_type: options.compression.oci_media_type().to_owned(),
        size,
        diff_id,
    }))
}

struct Writer<'a, W: Write> {
    archive: tar::Builder<W>,
    lower: &'a [PathBuf],
    opaque: &'a BTreeSet<PathBuf>,
    /// The first path written for each file with hard links, by device and inode.
    links: HashMap<(u64, u64), PathBuf>,
    options: LayerOptions,
}

impl<W: Write> Writer<'_, W> {
    fn write_directory(&mut self, path: &Path, name: &Path) -> io::Result<()> {
        if name.components().count() > DEPTH_MAX {
            return Err(io::Error::other(format!(
                "/{} is nested more than {DEPTH_MAX} directories deep",
                display_name(name.as_os_str().as_bytes())
            )));
        }
        let mut children: Vec<OsString> = fs::read_dir(path)?
            .map(|entry| entry.map(|entry| entry.file_name()))
            .collect::<Result<_, _>>()?;
        children.sort();
        for child in children {
            self.write_entry(&path.join(&child), &name.join(&child))?;
        }
        Ok(())
    }

    fn write_entry(&mut self, path: &Path, name: &Path) -> io::Result<()> {
        let meta = fs::symlink_metadata(path)?;
        let kind = meta.file_type();
        let mut header = self.header(&meta);
        if kind.is_char_device() && meta.rdev() == 0 {
            return self.write_whiteout(name);
        }
        if name
            .file_name()
            .is_some_and(|name| name.as_bytes().starts_with(b".wh."))
        {
            return Err(io::Error::other(format!(
                "/{}: file names that begin with .wh. are reserved for whiteouts and not allowed in an image",
                name.display()
            )));
        }
        if kind.is_dir() {
            let attributes = xattr_pax_records(path)?;
            header.set_entry_type(EntryType::Directory);
            self.restore_time(name, &meta, &mut header);
            self.append(&mut header, name, &attributes, io::empty())?;
            if self.opaque.contains(name) || xattr::get(path, opaque_attribute())?.as_deref() == Some(b"y") {
                self.write_empty_file(&name.join(".wh..wh..opq"))?;
            }
            return self.write_directory(path, name);
        }
        if kind.is_socket() {
            return Ok(());
        }
        if meta.nlink() > 1 {
            if let Some(first) = self.links.get(&(meta.dev(), meta.ino())) {
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                return self.archive.append_link(&mut header, name, first.clone());
            }
            self.links.insert((meta.dev(), meta.ino()), name.to_owned());
        }
        if kind.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            return self.archive.append_link(&mut header, name, fs::read_link(path)?);
        }
        if kind.is_file() {
            let attributes = xattr_pax_records(path)?;
            header.set_size(meta.len());
            let file = fs::File::open(path)?;
            return self.append(
                &mut header,
                name,
                &attributes,
                io::BufReader::with_capacity(1 << 17, file),
            );
        }
        header.set_entry_type(match kind {
            kind if kind.is_fifo() => EntryType::Fifo,
            kind if kind.is_block_device() => EntryType::Block,
            _ => EntryType::Char,
        });
        header.set_device_major(u32::try_from(nix::sys::stat::major(meta.rdev())).unwrap_or(0))?;
        header.set_device_minor(u32::try_from(nix::sys::stat::minor(meta.rdev())).unwrap_or(0))?;
        self.append(&mut header, name, &[], io::empty())
    }

    fn append(
        &mut self,
        header: &mut Header,
        name: &Path,
        attributes: &[(String, Vec<u8>)],
        data: impl io::Read,
    ) -> io::Result<()> {
        if !attributes.is_empty() {
            self.archive
                .append_pax_extensions(attributes.iter().map(|(name, value)| (name.as_str(), value.as_slice())))?;
        }
        self.archive.append_data(header, name, data)
    }

    fn header(&self, meta: &fs::Metadata) -> Header {
        let mut header = Header::new_gnu();
        header.set_mode(meta.mode() & 0o7777);
        header.set_uid(u64::from(meta.uid()));
        header.set_gid(u64::from(meta.gid()));
        header.set_size(0);
        self.set_time(&mut header, meta.mtime());
        header
    }

    fn set_time(&self, header: &mut Header, mtime: i64) {
        let mtime = self.options.mtime_max.map_or(mtime, |limit| mtime.min(limit));
        header.set_mtime(u64::try_from(mtime).unwrap_or(0));
    }

    /// Uses the lower layer's time for a directory that is in the layer only because its content changed, so that equal
    /// changes give equal layers.
    fn restore_time(&self, name: &Path, meta: &fs::Metadata, header: &mut Header) {
        let lower_entry = self
            .lower
            .iter()
            .find_map(|layer| fs::symlink_metadata(layer.join(name)).ok());
        if let Some(lower_directory) = lower_entry.filter(fs::Metadata::is_dir)
            && (lower_directory.mode(), lower_directory.uid(), lower_directory.gid())
                == (meta.mode(), meta.uid(), meta.gid())
        {
            self.set_time(header, lower_directory.mtime());
        }
    }

    fn write_whiteout(&mut self, name: &Path) -> io::Result<()> {
        let mut whiteout_name = OsString::from(".wh.");
        whiteout_name.push(name.file_name().unwrap_or_default());
        self.write_empty_file(&name.with_file_name(whiteout_name))
    }

    fn write_empty_file(&mut self, name: &Path) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(0);
        header.set_mtime(0);
        self.archive.append_data(&mut header, name, io::empty())
    }
}

/// Returns a file's extended attributes as PAX records.
fn xattr_pax_records(path: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    let is_redirect_or_metacopy =
        |name: OsString| [&b"trusted.overlay.redirect"[..], b"trusted.overlay.metacopy"].contains(&name.as_bytes());
    if xattr::list(path)?.any(is_redirect_or_metacopy) {
        return Err(io::Error::other(format!(
            "{} has no content in the upper directory: overlayfs stored it as a redirect or a metadata-only copy",
            path.display()
        )));
    }
    let records = image_attributes(path)?
        .into_iter()
        .filter_map(|(name, value)| Some((format!("SCHILY.xattr.{}", name.to_str()?), value)));
    Ok(records.collect())
}

/// Returns the sorted extended attributes that belong in an image: file capabilities and `user.*`. Those of overlayfs
/// and the host's security labels are omitted.
pub(crate) fn image_attributes(path: &Path) -> io::Result<Vec<(OsString, Vec<u8>)>> {
    let names = match xattr::list(path) {
        // The build context may be on a file system without extended attributes.
        Err(error) if error.raw_os_error() == Some(nix::errno::Errno::ENOTSUP as i32) => return Ok(Vec::new()),
        names => names?,
    };
    let mut found = Vec::new();
    let is_of_user = |name: &[u8]| name.starts_with(b"user.") && !is_overlay_attribute(name);
    for name in names.filter(|name| name == "security.capability" || is_of_user(name.as_bytes())) {
        found.extend(xattr::get(path, &name)?.map(|value| (name, value)));
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::build::overlay::Workspace;
    use crate::image::Image;
    use crate::progress::Progress;
    use crate::testing::{archive, dir, file, store_with};

    #[test]
    fn attributes_of_overlayfs_stay_out_of_images() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for name in ["user.note", "user.overlay.origin", "user.overlay.overlay.opaque"] {
            xattr::set(file.path(), name, b"y").unwrap();
        }
        let expected = [(OsString::from("user.note"), b"y".to_vec())];
        assert_eq!(image_attributes(file.path()).unwrap(), expected);
    }

    /// Changes made through a real overlay are unchanged after they are committed and extracted again.
    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs root")]
    fn changes_survive_a_round_trip_through_a_layer_as_root() {
        assert!(
            nix::unistd::geteuid().is_root(),
            "this test needs root: it mounts an overlay"
        );
        let base = archive(&[
            dir("d/"),
            file("d/gone", b"1"),
            file("d/kept", b"2"),
            dir("o/"),
            file("o/hidden", b"3"),
            file("f", b"4"),
        ]);
        let (directory, store) = store_with("base:1", &[&base]);
        let lease = store.lease().unwrap();
        let image = store.find("base:1").unwrap().unwrap();
        let lower = store.prepare(&image).unwrap();
        let workspace = Workspace::create(&directory.path().join("layers/tritest"), &lower).unwrap();
        workspace
            .enter(|root| {
                let at = |name: &str| root.join(name);
                fs::remove_file(at("d/gone")).unwrap();
                fs::remove_dir_all(at("o")).unwrap();
                fs::create_dir(at("o")).unwrap();
                fs::write(at("o/new"), b"5").unwrap();
                fs::write(at("f"), b"changed").unwrap();
                fs::hard_link(at("f"), at("g")).unwrap();
                std::os::unix::fs::symlink("d/kept", at("link")).unwrap();
                std::os::unix::fs::chown(at("o/new"), Some(3_000_000), Some(7)).unwrap();
                fs::set_permissions(at("o/new"), fs::Permissions::from_mode(0o4711)).unwrap();
                xattr::set(at("o/new"), "user.note", b"hello").unwrap();
                fs::write(at(&"long".repeat(40)), b"6").unwrap();
            })
            .unwrap();
        let options = LayerOptions {
            mtime_max: Some(1_000_000),
            ..LayerOptions::default()
        };
        let layer = commit_upper(&store, &workspace.upper, &lower.lowerdirs(), options, &lease)
            .unwrap()
            .unwrap();
        let second_commit = commit_upper(&store, &workspace.upper, &lower.lowerdirs(), options, &lease)
            .unwrap()
            .unwrap();
        assert_eq!(layer, second_commit, "equal changes, equal layers");
        let image = Image {
            layers: vec![image.layers[0].clone(), layer],
            ..image
        };
        let both_layers = store.unpack(&image, &Progress::none()).unwrap();
        let check_directory = directory.path().join("layers/tritest2");
        Workspace::create(&check_directory, &both_layers)
            .unwrap()
            .enter(|root| {
                let at = |name: &str| root.join(name);
                let names = |name: &str| crate::lease::file_names(&at(name)).unwrap();
                assert_eq!(
                    (names("d"), names("o")),
                    (vec!["kept".to_owned()], vec!["new".to_owned()])
                );
                assert_eq!(
                    (fs::read(at("f")).unwrap(), fs::read(at("g")).unwrap()),
                    (b"changed".to_vec(), b"changed".to_vec())
                );
                assert_eq!(fs::metadata(at("f")).unwrap().nlink(), 2);
                let new = fs::metadata(at("o/new")).unwrap();
                assert_eq!(
                    (new.mode() & 0o7777, new.uid(), new.gid(), new.mtime()),
                    (0o4711, 3_000_000, 7, 1_000_000)
                );
                assert_eq!(xattr::get(at("o/new"), "user.note").unwrap().unwrap(), b"hello");
                assert_eq!(fs::read_link(at("link")).unwrap(), Path::new("d/kept"));
                assert_eq!(fs::read(at(&"long".repeat(40))).unwrap(), b"6");
            })
            .unwrap();
        let untouched = commit_upper(
            &store,
            &check_directory.join("upper"),
            &both_layers.lowerdirs(),
            options,
            &lease,
        )
        .unwrap();
        assert_eq!(untouched, None, "reading changes nothing");
    }
}

//! Replaces the overlay of a COPY, ADD or WORKDIR step where mounting is not permitted.
//!
//! [`extract`] merges the layers into one directory. [`link_tree`] fills the upper directory with hard links to its
//! files, and the step works there. That is safe because these steps replace a file and never write to an existing one.
//! [`keep_changes`] then leaves what the upper directory of an overlay would contain.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use trierarch_runtime::trees;

use super::layer::image_attributes;
use crate::error::{IoContext, StoreError};
use crate::image::Layer;
use crate::layers::{RootfsLayers, make_world_readable};
use crate::store::Store;
use crate::tree::{Attributes, finish_file};
use crate::unpack::{OPAQUE_MARKER, WHITEOUT_PREFIX, unpack_literally};

/// The arbitrary fraction of a modification time that marks a directory as unchanged. Every change sets another time.
const UNCHANGED_NANOSECONDS: i64 = 738_164_900;

/// Extracts the layers into a single directory below the empty directory `base`.
pub(super) fn extract(store: &Store, layers: &[Layer], base: &Path) -> Result<RootfsLayers, StoreError> {
    let create = |number: usize| {
        let path = base.join(number.to_string());
        fs::create_dir(&path).during("create", &path)?;
        make_world_readable(&path)?;
        Ok::<_, StoreError>(path)
    };

    let mut lower = create(0)?;
    for (index, layer) in layers.iter().enumerate() {
        let upper = create(index + 1)?;
        store.extract_checked(layer, &upper, std::slice::from_ref(&lower), unpack_literally)?;
        merge(&lower, &upper).during("merge the lower layers into", &upper)?;
        lower = upper;
    }

    Ok(RootfsLayers {
        base: base.to_owned(),
        ids: vec![layers.len().to_string()],
    })
}

/// Moves the entries that a layer does not hide from the tree below it into the layer, and removes its whiteouts.
/// Symbolic links are never followed.
fn merge(lower_root: &Path, upper_root: &Path) -> io::Result<()> {
    let mut pending = vec![(PathBuf::new(), true)];
    while let Some((directory, has_lower)) = pending.pop() {
        let lower = lower_root.join(&directory);
        let upper = upper_root.join(&directory);
        let modified = fs::metadata(&upper)?.modified()?;
        let own = entries(&upper)?;

        // As in an overlay, the root is never opaque.
        let is_opaque = directory.parent().is_some() && own.contains_key(OsStr::from_bytes(OPAQUE_MARKER));
        let mut inherited = if has_lower && !is_opaque {
            entries(&lower)?
        } else {
            BTreeMap::new()
        };
        for hidden in own
            .keys()
            .filter_map(|name| name.as_bytes().strip_prefix(WHITEOUT_PREFIX))
        {
            inherited.remove(OsStr::from_bytes(hidden));
        }

        for (name, meta) in own {
            let replaced = inherited.remove(&name);
            let is_whiteout =
                name.as_bytes().starts_with(WHITEOUT_PREFIX) || (meta.file_type().is_char_device() && meta.rdev() == 0);
            match (is_whiteout, meta.is_dir()) {
                (true, true) => trees::remove(&upper.join(name))?,
                (true, false) => fs::remove_file(upper.join(name))?,
                (false, true) => pending.push((directory.join(name), replaced.is_some_and(|old| old.is_dir()))),
                (false, false) => {}
            }
        }

        for name in inherited.keys() {
            fs::rename(lower.join(name), upper.join(name))?;
        }
        File::open(&upper)?.set_modified(modified)?;
    }
    Ok(())
}

/// Recreates the directories of `lower_root` in the empty directory `upper_root`, with hard links to all other entries.
pub(super) fn link_tree(lower_root: &Path, upper_root: &Path) -> io::Result<()> {
    let mut pending = vec![(lower_root.to_owned(), upper_root.to_owned())];
    while let Some((lower, upper)) = pending.pop() {
        for (name, meta) in entries(&lower)? {
            if meta.is_dir() {
                fs::create_dir(upper.join(&name))?;
                pending.push((lower.join(&name), upper.join(&name)));
            } else {
                fs::hard_link(lower.join(&name), upper.join(&name))?;
            }
        }

        let meta = fs::metadata(&lower)?;
        let attributes = Attributes {
            mode: meta.mode(),
            uid: meta.uid(),
            gid: meta.gid(),
            mtime: (meta.mtime(), UNCHANGED_NANOSECONDS),
            xattrs: image_attributes(&lower)?,
        };
        finish_file(&File::open(&upper)?, &attributes)?;
    }
    Ok(())
}

/// Removes the entries of `upper_root` that have not changed since [`link_tree`]. Returns the relative paths of the
/// directories that have replaced another entry, and that an overlay would therefore mark as opaque.
pub(super) fn keep_changes(lower_root: &Path, upper_root: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut opaque = BTreeSet::new();
    let mut visited = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(directory) = pending.pop() {
        let upper = upper_root.join(&directory);
        let before = entries(&lower_root.join(&directory))?;
        let after = entries(&upper)?;
        // A step can remove an entry only by replacing a directory above it.
        if before.keys().any(|name| !after.contains_key(name)) {
            opaque.insert(directory);
            continue;
        }

        let upper_meta = fs::metadata(&upper)?;
        for (name, old) in &before {
            let new = &after[name];
            if new.is_dir() && old.is_dir() {
                pending.push(directory.join(name));
            } else if new.is_dir() {
                opaque.insert(directory.join(name));
            } else if (new.dev(), new.ino()) == (old.dev(), old.ino()) {
                fs::remove_file(upper.join(name))?;
            }
        }
        visited.push((upper, upper_meta));
    }

    // Children come before their parents, and the root stays.
    for (path, meta) in visited.iter().skip(1).rev() {
        if meta.mtime_nsec() == UNCHANGED_NANOSECONDS && fs::read_dir(path)?.next().is_none() {
            fs::remove_dir(path)?;
        } else {
            File::open(path)?.set_modified(meta.modified()?)?;
        }
    }
    Ok(opaque)
}

/// Lists a directory, without following symbolic links in it.
fn entries(directory: &Path) -> io::Result<BTreeMap<OsString, Metadata>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        found.insert(entry.file_name(), entry.metadata()?);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use tar::EntryType::{Link, Symlink};

    use super::*;
    use crate::build::layer::{LayerOptions, commit_upper, commit_with_opaque};
    use crate::build::overlay::Workspace;
    use crate::testing::{TarEntry, archive, dir, file, link, store_with};

    #[test]
    fn merging_applies_whiteouts_and_follows_no_links() {
        let top = tempfile::tempdir().unwrap();
        let at = |name: &str| top.path().join(name);
        let files = "lower/d/gone lower/d/kept upper/d/.wh.gone lower/o/old upper/o/.wh..wh..opq upper/o/new \
                     outside/secret upper/from/own lower/to/file";
        for path in files.split(' ').map(at) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        for name in ["lower/from", "upper/to"] {
            std::os::unix::fs::symlink(at("outside"), at(name)).unwrap();
        }

        merge(&at("lower"), &at("upper")).unwrap();

        for (directory, only) in [
            ("upper/d", "kept"),
            ("upper/o", "new"),
            ("upper/from", "own"),
            ("outside", "secret"),
        ] {
            assert_eq!(Vec::from_iter(entries(&at(directory)).unwrap().into_keys()), [only]);
        }
    }

    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs root")]
    fn a_step_gives_the_same_layer_as_in_an_overlay_as_root() {
        let base = archive(&[
            TarEntry { uid: 7, ..dir("usr/") },
            dir("usr/lib/"),
            file("usr/lib/one", b"1"),
            link(Link, "usr/lib/two", "usr/lib/one"),
            link(Symlink, "lib", "usr/lib"),
            dir("empty/"),
            file("gone", b"2"),
        ]);
        let (directory, store) = store_with("base:1", &[&base, &archive(&[file(".wh.gone", b"")])]);
        let image = store.find("base:1").unwrap().unwrap();
        let lease = store.lease().unwrap();
        let options = LayerOptions {
            mtime_max: Some(1_700_000_001),
            ..LayerOptions::default()
        };

        for (case, changes) in [
            ("nothing", archive(&[])),
            ("a linked file", archive(&[file("lib/one", b"1")])),
            ("an equal directory", archive(&[dir("empty/")])),
            (
                "another mode",
                archive(&[TarEntry {
                    mode: 0o700,
                    ..dir("usr/")
                }]),
            ),
            ("a removed name", archive(&[file("gone/new", b"3")])),
            ("other types", archive(&[dir("lib/"), file("empty", b"4")])),
            ("a recreated directory", archive(&[file("usr", b""), dir("usr/")])),
        ] {
            let scratch = tempfile::tempdir_in(directory.path()).unwrap();
            let change = |root: &Path| unpack_literally(&mut changes.as_slice(), 1 << 20, root, &[]).unwrap();

            let overlay = Workspace::create(&scratch.path().join("overlay"), &store.prepare(&image).unwrap()).unwrap();
            overlay.enter(change).unwrap();
            let expected = commit_upper(&store, &overlay.upper, &overlay.lower.lowerdirs(), options, &lease).unwrap();

            let lower = extract(&store, &image.layers, scratch.path()).unwrap().lowerdirs();
            let upper = scratch.path().join("upper");
            fs::create_dir(&upper).unwrap();
            link_tree(&lower[0], &upper).unwrap();
            change(&upper);
            let opaque = keep_changes(&lower[0], &upper).unwrap();

            let found = commit_with_opaque(&store, &upper, &lower, &opaque, options, &lease).unwrap();
            assert_eq!(found, expected, "{case}");
        }
    }
}

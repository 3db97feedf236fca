//! Finds the files beside the manifests that `dev` does not read, although they may define the application.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

/// `Spec:` the file names that Kustomize recognises.
const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

/// Fails if `path` is a kustomization or a directory that has one, because it may change or leave out any manifest.
pub fn refuse_kustomization(path: &Path) -> anyhow::Result<()> {
    for name in KUSTOMIZATIONS {
        let directory = path.parent().filter(|_| path.ends_with(name)).unwrap_or(path);
        if directory.join(name).symlink_metadata().is_ok() {
            bail!(
                "{0} has a {name}, and dev does not run Kustomize: write the output of `kustomize build {0}` to a \
                 file, and name that file with -f",
                directory.display()
            );
        }
    }
    Ok(())
}

/// Returns the entries of a directory in order, except the hidden ones.
pub fn visible_entries(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let context = || format!("cannot read {}", directory.display());
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(context)? {
        let entry = entry.with_context(context)?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            paths.push(entry.path());
        }
    }

    paths.sort();
    Ok(paths)
}

/// Returns whether there may be a manifest at or below `path` that `is_read` rejects. What cannot be read counts as one,
/// and so does a link to a directory, which is not followed.
pub fn may_have_manifests(path: &Path, is_read: &impl Fn(&Path) -> bool) -> bool {
    if path.is_dir() {
        let has_none = |entries: Vec<PathBuf>| !entries.iter().any(|entry| may_have_manifests(entry, is_read));
        return path.is_symlink() || !visible_entries(path).is_ok_and(has_none);
    }

    has_manifest_extension(path)
        && path.is_file()
        && !is_read(path)
        && trierarch_console::text_file::read(path).map_or(true, |text| text.contains("apiVersion"))
}

pub fn has_manifest_extension(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| ["yaml", "yml", "json"].iter().any(|known| extension == *known))
}

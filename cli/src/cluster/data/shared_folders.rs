//! Removes Trierarch's files from the folders of the data directory that have common names. In a data directory such
//! as `/var` or a project's folder, `log`, `builds` and `images` may also hold other files, which must stay.

use std::path::Path;

use trierarch_primitives::stored;

use super::teardown::remove;

/// Removes the logs of the supervisor and of all current and former masters and nodes.
pub fn remove_logs(data_dir: &Path) -> anyhow::Result<()> {
    let is_component = |name: &str| name == "supervisor" || is_numbered(name, "m") || is_numbered(name, "n");
    remove_matching(&data_dir.join("log"), |name| {
        let component = name.strip_suffix(".log").or_else(|| name.strip_suffix(".log.1"));
        component.is_some_and(is_component)
    })
}

/// Removes the files of all builds.
pub fn remove_builds(data_dir: &Path) -> anyhow::Result<()> {
    let folder = data_dir.join("builds");
    for path in stored::entries(&folder)? {
        if has_name(&path, is_build) {
            // A killed build may have left the mounts of its steps behind.
            crate::cluster::supervisor::unmount_below(&path);
        }
    }

    remove_matching(&folder, |name| name == "lock" || is_build(name))
}

/// Removes the image store.
pub fn remove_images(data_dir: &Path) -> anyhow::Result<()> {
    remove_matching(&data_dir.join("images"), trierarch_images::Store::owns_entry)
}

/// Returns whether `name` is that of a build's directory, which ends with a process ID.
pub fn is_build(name: &str) -> bool {
    is_numbered(name, "build-")
}

fn is_numbered(name: &str, prefix: &str) -> bool {
    name.strip_prefix(prefix)
        .is_some_and(|rest| rest.parse::<u32>().is_ok())
}

fn has_name(path: &Path, matches: impl Fn(&str) -> bool) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(matches)
}

/// Removes the matching entries, and the folder itself if it has no others.
fn remove_matching(folder: &Path, is_ours: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    let entries = stored::entries(folder)?;
    if entries.iter().all(|path| has_name(path, &is_ours)) {
        return remove(folder);
    }

    entries
        .iter()
        .filter(|path| has_name(path, &is_ours))
        .try_for_each(|path| remove(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: [&str; 5] = [
        "log/m1.log",
        "log/n12.log.1",
        "log/supervisor.log",
        "builds/lock",
        "builds/build-17/owner",
    ];

    fn remove_all_beside(others: &[&str]) -> tempfile::TempDir {
        let data_dir = tempfile::tempdir().unwrap();
        trierarch_images::Store::open(data_dir.path().join("images")).unwrap();
        for name in OURS.iter().chain(others) {
            let path = data_dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }

        for remove_folder in [remove_logs, remove_builds, remove_images] {
            remove_folder(data_dir.path()).unwrap();
        }
        data_dir
    }

    #[test]
    fn folders_with_only_our_files_are_removed() {
        assert!(stored::entries(remove_all_beside(&[]).path()).unwrap().is_empty());
    }

    #[test]
    fn other_files_stay() {
        let others = ["log/mail.log", "builds/build-release/app", "images/logo.png"];
        let data_dir = remove_all_beside(&others);
        let exists = |name: &str| data_dir.path().join(name).exists();

        assert!(others.into_iter().all(exists));
        assert!(!OURS.into_iter().chain(["images/blobs"]).any(exists));
    }
}

//! Removes Trierarch's files from the folders of the data directory that have common names. In a data directory such
//! as `/var` or a project's folder, `log`, `builds` and `images` may also hold other files, which must stay.

use std::path::Path;

use trierarch_primitives::stored;

use super::teardown::remove;

/// Removes the logs of the supervisor and of all current and former masters and nodes.
pub fn remove_logs(data_dir: &Path) -> anyhow::Result<()> {
    let is_component = |name: &str| name == "supervisor" || is_numbered(name, "m") || is_numbered(name, "n");
    let is_log = |name: &str| {
        let component = name.strip_suffix(".log").or_else(|| name.strip_suffix(".log.1"));
        component.is_some_and(is_component)
    };

    remove_matching(&data_dir.join("log"), |path| has_name(path, is_log))
}

/// Removes the files of all builds.
pub fn remove_builds(data_dir: &Path) -> anyhow::Result<()> {
    let folder = data_dir.join("builds");
    for path in stored::entries(&folder)? {
        if is_build_dir(&path) {
            // A killed build may have left the mounts of its steps behind.
            crate::cluster::supervisor::unmount_below(&path);
        }
    }

    remove_matching(&folder, |path| path.ends_with("lock") || is_build_dir(path))
}

/// Removes the image store.
pub fn remove_images(data_dir: &Path) -> anyhow::Result<()> {
    remove_matching(&data_dir.join("images"), |path| {
        has_name(path, trierarch_images::Store::owns_entry)
    })
}

/// Returns whether `name` is that of a build's directory, which ends with a process ID.
pub fn is_build(name: &str) -> bool {
    is_numbered(name, "build-")
}

/// Returns whether a directory has both the name and the content of a build's. One that cannot be read does not.
pub fn is_build_dir(path: &Path) -> bool {
    has_name(path, is_build) && !path.is_symlink() && matches!(has_build_content(path), Ok(true))
}

fn has_build_content(directory: &Path) -> std::io::Result<bool> {
    let entries = stored::entries(directory)?;
    let is_known = |name: &str| matches!(name, "owner" | "runtime" | "output");
    if !entries.iter().all(|path| has_name(path, is_known)) {
        return Ok(false);
    }

    let Some(owner) = stored::read(&directory.join("owner"), |bytes| String::from_utf8(bytes.to_vec()))? else {
        // A build that was killed while it created or removed its directory leaves only empty directories.
        return Ok(entries
            .iter()
            .all(|path| stored::entries(path).is_ok_and(|inner| inner.is_empty())));
    };

    // The file begins with a process ID and a start time, unless a kill or a power failure has left it blank.
    let numbers = owner.split_whitespace().take_while(|word| word.parse::<u64>().is_ok());
    Ok(numbers.count() == 2 || owner.bytes().all(|byte| byte == 0))
}

fn is_numbered(name: &str, prefix: &str) -> bool {
    name.strip_prefix(prefix)
        .is_some_and(|rest| rest.parse::<u32>().is_ok())
}

fn has_name(path: &Path, matches: impl Fn(&str) -> bool) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(matches)
}

/// Removes the matching entries, and the folder itself if it has no others.
fn remove_matching(folder: &Path, is_ours: impl Fn(&Path) -> bool) -> anyhow::Result<()> {
    let entries = stored::entries(folder)?;
    if entries.iter().all(|path| is_ours(path)) {
        return remove(folder);
    }

    entries
        .iter()
        .filter(|path| is_ours(path))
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
        let others = [
            "log/mail.log",
            "builds/build-release/app",
            "builds/build-42/app",
            "builds/build-43/output/app",
            "builds/build-44",
            "images/logo.png",
        ];
        let data_dir = remove_all_beside(&others);
        let exists = |name: &str| data_dir.path().join(name).exists();

        assert!(others.into_iter().all(exists));
        assert!(!OURS.into_iter().chain(["images/blobs"]).any(exists));
    }

    #[test]
    fn a_build_is_recognised_by_its_content() {
        for (owner, subdirectory, is_removed) in [
            (Some("42 7 an-earlier-boot\n"), "runtime/step", true),
            (Some("42 7\n"), "output/step", true),
            (Some("\0\0"), "runtime/step", true),
            (None, "runtime", true),
            (None, "runtime/java", false),
            (Some("alice\n"), "output", false),
            (Some("42 7\n"), "src", false),
        ] {
            let data_dir = tempfile::tempdir().unwrap();
            let build = data_dir.path().join("builds/build-42");
            std::fs::create_dir_all(build.join(subdirectory)).unwrap();
            if let Some(text) = owner {
                std::fs::write(build.join("owner"), text).unwrap();
            }

            remove_builds(data_dir.path()).unwrap();
            assert_eq!(!build.exists(), is_removed, "{owner:?} {subdirectory}");
        }
    }

    #[test]
    fn what_cannot_be_read_stays() {
        let data_dir = remove_all_beside(&["builds/build-42/owner/file"]);
        assert!(data_dir.path().join("builds/build-42/owner/file").exists());

        let logs = data_dir.path().join("log");
        std::os::unix::fs::symlink(&logs, &logs).unwrap();
        remove_logs(data_dir.path()).unwrap_err();
        assert!(logs.is_symlink());
    }
}

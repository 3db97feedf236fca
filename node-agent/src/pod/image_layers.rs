//! Records the layers of a pod's `image` volumes. The runtime needs them to mount such a volume in a user namespace.

use std::path::{Path, PathBuf};
use std::{fs, io};

use trierarch_primitives::atomic_file::{self, Durability, Mode};
use trierarch_primitives::stored;

const DIRECTORY: &str = "image-volumes";

pub(crate) fn save(pod_dir: &Path, volume: &str, mount_point: &Path, layers: &[PathBuf]) -> io::Result<()> {
    let directory = pod_dir.join(DIRECTORY);
    fs::create_dir_all(&directory)?;

    // The name of a volume has no dot, so the temporary file is not the record of another one.
    let bytes = serde_json::to_vec(&(mount_point, layers))?;
    atomic_file::write(&directory.join(volume), &bytes, Mode::Umask, Durability::Unsynced)
}

/// Returns the mount point and the layers of each recorded volume.
pub(crate) fn load(pod_dir: &Path) -> io::Result<Vec<(PathBuf, Vec<PathBuf>)>> {
    let files = stored::entries(&pod_dir.join(DIRECTORY))?;
    files
        .iter()
        .filter(|file| **file != atomic_file::temporary_path(file))
        .filter_map(|file| stored::read(file, |bytes| serde_json::from_slice(bytes)).transpose())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_record_is_an_error_but_an_interrupted_write_is_not() {
        let pod = tempfile::tempdir().unwrap();
        save(pod.path(), "a", Path::new("/a"), &["/layer".into()]).unwrap();
        fs::write(pod.path().join("image-volumes/b.new"), "[").unwrap();
        assert_eq!(load(pod.path()).unwrap(), [("/a".into(), vec!["/layer".into()])]);

        fs::write(pod.path().join("image-volumes/b"), "[").unwrap();
        assert!(load(pod.path()).unwrap_err().to_string().contains("image-volumes/b"));
    }
}

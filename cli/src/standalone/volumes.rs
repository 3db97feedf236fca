//! Volumes: directories that outlive the containers that mount them. Callers hold the engine's lock while changing
//! volumes.
//!
//! ```text
//! local/volumes/NAME/volume.json   creation time and labels; missing if the volume is partially created or removed
//! local/volumes/NAME/_data/        the directory that containers mount
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};
use trierarch_console::clock;
use trierarch_runtime::{private, trees};

use super::copy::{self, Ownership};

const FILE: &str = "volume.json";
const DATA: &str = "_data";

/// A volume's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    pub name: String,
    /// The creation time in RFC 3339 format.
    pub created_at: String,
    pub labels: BTreeMap<String, String>,
    /// Whether the name was generated.
    pub anonymous: bool,
    /// The directory that holds the volume's files.
    #[serde(skip)]
    pub path: PathBuf,
}

impl Volume {
    pub fn is_empty(&self) -> bool {
        fs::read_dir(&self.path).is_ok_and(|mut entries| entries.next().is_none())
    }

    /// Populates the volume from the image's directory at `image_path`, if there is one. The owner and mode are copied
    /// too, so that the image's user keeps its write access.
    ///
    /// # Errors
    /// Fails if a file cannot be copied. The volume is then emptied again.
    pub fn populate(&self, root: BorrowedFd<'_>, image_path: &Path) -> anyhow::Result<()> {
        let Ok(source) = copy::directory_in(root, image_path) else {
            return Ok(());
        };
        let volume = File::open(&self.path)?;
        copy::contents(source.as_fd(), volume.as_fd(), Ownership::Preserved)
            .and_then(|()| copy::attributes(&source, &volume))
            .inspect_err(|_error| {
                // The next run would mistake a partial copy for a complete one.
                for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
                    let _best_effort = fs::remove_file(entry.path()).or_else(|_directory| trees::remove(&entry.path()));
                }
            })
    }
}

/// All volumes of a data directory.
pub struct Volumes {
    base: PathBuf,
}

impl Volumes {
    pub fn new(base: PathBuf) -> Self {
        Self { base }
    }

    pub fn get(&self, name: &str) -> Option<Volume> {
        let dir = is_valid_name(name).then(|| self.base.join(name))?;
        // A volume whose metadata cannot be read still has its data. It counts as named, and has no labels.
        let stored = match fs::read(dir.join(FILE)) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return None,
            bytes => serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default(),
        };
        Some(Volume {
            name: name.to_owned(),
            path: dir.join(DATA),
            ..stored
        })
    }

    /// Returns all volumes, sorted by name.
    pub fn list(&self) -> Vec<Volume> {
        let entries = fs::read_dir(&self.base).into_iter().flatten().flatten();
        let mut all: Vec<Volume> = entries
            .filter_map(|entry| self.get(entry.file_name().to_str()?))
            .collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all
    }

    /// Returns the volume with this name, creating it with `labels` if it does not exist. Without a name, creates an
    /// anonymous volume.
    ///
    /// # Errors
    /// Fails if the name is invalid or the volume cannot be created.
    pub fn ensure(&self, name: Option<&str>, labels: BTreeMap<String, String>) -> anyhow::Result<Volume> {
        let generate_name = || [(); 2].map(|()| uuid::Uuid::new_v4().simple().to_string()).concat();
        let (anonymous, name) = (name.is_none(), name.map_or_else(generate_name, str::to_owned));
        if !is_valid_name(&name) {
            bail!(
                "invalid volume name {name:?}: use letters, digits, _ . and -, beginning with a letter or digit; a path needs a /"
            );
        }
        if let Some(volume) = self.get(&name) {
            return Ok(volume);
        }
        let dir = self.base.join(&name);
        let volume = Volume {
            name,
            created_at: format!("{:.0}", clock::now()),
            labels,
            anonymous,
            path: dir.join(DATA),
        };
        let make = || -> std::io::Result<()> {
            if !volume.path.try_exists()? {
                fs::create_dir_all(&volume.path)?;
                fs::set_permissions(&volume.path, Permissions::from_mode(0o755))?;
            }
            private::write(&dir.join(FILE), &serde_json::to_vec(&volume)?)?;
            // If a power failure lost the metadata, the volume would not be listed.
            [&dir.join(FILE), &dir, &self.base]
                .into_iter()
                .try_for_each(|path| File::open(path)?.sync_all())
        };
        make().with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(volume)
    }

    /// Removes an existing volume and its contents.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn remove(&self, name: &str) -> anyhow::Result<()> {
        let dir = self.base.join(name);
        trees::remove(&dir.join(DATA))
            .and_then(|()| trees::remove(&dir))
            .with_context(|| format!("cannot remove {}", dir.display()))
    }
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= 255
        && name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_created_once_and_path_traversal_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().join("volumes"));
        let first = volumes
            .ensure(Some("db"), [("a".to_owned(), "b".to_owned())].into())
            .unwrap();
        fs::write(first.path.join("kept"), "").unwrap();
        assert_eq!(volumes.ensure(Some("db"), BTreeMap::new()).unwrap(), first);
        assert!(!first.is_empty() && !first.anonymous && volumes.ensure(None, BTreeMap::new()).unwrap().anonymous);
        for bad in ["", "..", "db/../db", "-a"] {
            assert!(
                volumes.get(bad).is_none() && volumes.ensure(Some(bad), BTreeMap::new()).is_err(),
                "{bad}"
            );
        }
        volumes.remove("db").unwrap();
        assert_eq!((volumes.list().len(), first.path.exists()), (1, false));
    }

    #[test]
    fn data_survives_lost_and_unreadable_metadata() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().to_owned());
        let open = || volumes.ensure(Some("db"), BTreeMap::new()).unwrap();
        let metadata = dir.path().join("db").join(FILE);
        fs::write(open().path.join("rows"), "").unwrap();

        fs::remove_file(&metadata).unwrap();
        assert!(open().path.join("rows").exists());

        fs::remove_file(&metadata).unwrap();
        fs::create_dir(&metadata).unwrap();
        assert!(open().path.join("rows").exists() && !open().anonymous);
    }
}

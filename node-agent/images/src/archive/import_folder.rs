//! Loads a folder of image archives. Each archive has a record in the store's `archives/`, by which an unchanged
//! archive is skipped, and its images are pinned for as long as the file exists.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::compression::decompress_added;
use crate::digest::Digest;
use crate::error::{IoContext, StoreError, if_exists};
use crate::import::{ImportError, ImportOptions, import};
use crate::lease::{Pin, file_names};
use crate::progress::Progress;
use crate::reference::Reference;
use crate::store::{Store, read_record};

/// The owner of the pins. No node can have this name.
const OWNER: &str = "import_folder";
const EXTENSIONS: [&str; 10] = ["tar", "gz", "tgz", "zst", "tzst", "bz2", "tbz", "tbz2", "xz", "txz"];

/// An archive, and the names that were imported from it. An unchanged archive has no names.
pub type LoadedArchive = (PathBuf, Result<Vec<Reference>, ImportError>);

#[derive(Serialize, Deserialize)]
struct Record {
    path: PathBuf,
    /// The file's size, and the seconds and nanoseconds of its last status change, which no copy tool preserves.
    stamp: (u64, i64, i64),
    names: Vec<Reference>,
    manifests: Vec<Digest>,
}

impl Store {
    /// Imports the new and changed archives in a folder, in the order of their names. The folder need not exist.
    ///
    /// # Errors
    /// Fails if the folder or the store is unusable. Errors of single archives are part of the result.
    pub fn import_folder(&self, folder: &Path) -> Result<Vec<LoadedArchive>, StoreError> {
        let folder = std::path::absolute(folder).during("find", folder)?;
        let mut loaded = Vec::new();
        if let Some(names) = if_exists(file_names(&folder))? {
            let records = self.path("archives");
            fs::create_dir_all(&records).during("create", &records)?;
            // Nodes that share the store take turns, so only the first one reads the archives.
            let lock = File::open(&records).during("open", &records)?;
            lock.lock().during("lock", &records)?;
            for path in names
                .iter()
                .filter(|name| !name.starts_with('.'))
                .map(|name| folder.join(name))
            {
                loaded.push((path.clone(), self.load_archive(path)));
            }
            lock.unlock().during("unlock", &records)?;
        }
        self.release_archives()?;
        Ok(loaded)
    }

    fn load_archive(&self, path: PathBuf) -> Result<Vec<Reference>, ImportError> {
        let metadata = path.metadata().map_err(ImportError::Archive)?;
        if !metadata.is_file()
            || !path
                .extension()
                .is_some_and(|found| EXTENSIONS.iter().any(|known| found == *known))
        {
            let problem = "expected a .tar, .tar.gz, .tar.zst, .tar.bz2 or .tar.xz file";
            return Err(ImportError::Archive(io::Error::other(problem)));
        }
        let stamp = (metadata.len(), metadata.ctime(), metadata.ctime_nsec());
        let record_path = self
            .path("archives")
            .join(Digest::of(path.as_os_str().as_encoded_bytes()).hex());
        if let Some(known) = read_record::<Record>(&record_path)? {
            // Pins do not survive a power failure.
            self.pin_archive(&known)?;
            if known.stamp == stamp
                && known.names.iter().all(|name| matches!(self.get(name), Ok(Some(_))))
                && known.manifests.iter().all(|manifest| self.is_complete(manifest))
            {
                return Ok(Vec::new());
            }
        }
        let archive = File::open(&path)
            .and_then(decompress_added)
            .map_err(ImportError::Archive)?;
        let mut record = Record {
            path,
            stamp,
            names: Vec::new(),
            manifests: Vec::new(),
        };
        for image in import(self, archive, &ImportOptions::default(), &Progress::none())? {
            record.manifests.push(self.parse(&image.target)?.manifest.clone());
            record.names.extend(image.names);
        }
        self.pin_archive(&record)?;
        let json = serde_json::to_vec(&record).map_err(|error| ImportError::Archive(error.into()))?;
        self.write_file(&record_path, &json)?;
        Ok(record.names)
    }

    fn pin_archive(&self, record: &Record) -> Result<(), StoreError> {
        let existing = self.pins()?;
        let pins = record.manifests.iter().map(|manifest| Pin {
            owner: OWNER.to_owned(),
            id: format!("{OWNER}-{}", manifest.hex()),
            manifest: manifest.clone(),
        });
        pins.filter(|pin| !existing.contains(pin))
            .try_for_each(|pin| self.pin(&pin))
    }

    /// Unpins the images whose archives were deleted or replaced. Does nothing while a folder is being imported.
    pub(crate) fn release_archives(&self) -> Result<(), StoreError> {
        let records = self.path("archives");
        let lock = if_exists(File::open(&records).during("open", &records))?;
        let Some(lock) = lock.filter(|lock| lock.try_lock().is_ok()) else {
            return Ok(());
        };
        let mut kept = Vec::new();
        for path in file_names(&records)?.iter().map(|name| records.join(name)) {
            match read_record::<Record>(&path)? {
                Some(record) if record.path.try_exists().unwrap_or(true) => kept.extend(record.manifests),
                _ => fs::remove_file(&path).during("remove", &path)?,
            }
        }
        for pin in self
            .pins()?
            .iter()
            .filter(|pin| pin.owner == OWNER && !kept.contains(&pin.manifest))
        {
            self.unpin(OWNER, &pin.id)?;
        }
        lock.unlock().during("unlock", &records)
    }
}

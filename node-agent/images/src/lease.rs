//! Leases and pins, which protect content from garbage collection.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io::{Read, Write};
use std::path::PathBuf;

use parking_lot::Mutex;

use crate::digest::Digest;
use crate::error::{IoContext, StoreError, if_exists};
use crate::file_lock;
use crate::store::{Store, read_if_exists};

/// Protects the blobs and layers that a running operation needs. The lease file is locked for the lifetime of this
/// value. If the process dies, the kernel releases the lock and the lease expires.
pub struct Lease {
    store: Store,
    path: PathBuf,
    file: Mutex<File>,
    /// The blobs that this operation added to the store.
    written: Mutex<Vec<Digest>>,
}

/// Records that a container uses an image. The image's blobs and layers are kept until the owner removes the pin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pin {
    /// The creator of the pin, such as a node name.
    pub owner: String,
    /// The container ID.
    pub id: String,
    /// The image's manifest.
    pub manifest: Digest,
}

/// A guard that holds the store's lock.
pub(crate) struct Guard {
    _file: File,
}

impl Lease {
    pub(crate) fn acquire(store: &Store) -> Result<Self, StoreError> {
        let _guard = store.lock_shared()?;
        let directory = store.path("leases");
        let file = tempfile::Builder::new()
            .prefix("lease-")
            .tempfile_in(&directory)
            .during("create a file in", &directory)?;
        file.as_file().lock().during("lock", file.path())?;
        let (file, path) = file
            .keep()
            .map_err(|error| error.error)
            .during("keep a file in", &directory)?;
        Ok(Self {
            store: store.clone(),
            path,
            file: Mutex::new(file),
            written: Mutex::default(),
        })
    }

    /// Protects a blob from garbage collection. The blob need not exist yet.
    ///
    /// # Errors
    /// Fails if the lease file cannot be written.
    pub fn protect(&self, digest: &Digest) -> Result<(), StoreError> {
        self.add(digest.as_str())
    }

    /// Protects a directory in `layers/` from garbage collection.
    pub(crate) fn protect_layer(&self, id: &str) -> Result<(), StoreError> {
        self.add(&format!("layer:{id}"))
    }

    /// Records that the operation added a blob to the store.
    pub(crate) fn record_written(&self, digest: &Digest) {
        self.written.lock().push(digest.clone());
    }

    /// Returns the blobs that the operation added, for cleanup after a permanent failure.
    pub(crate) fn written(&self) -> Vec<Digest> {
        self.written.lock().clone()
    }

    fn add(&self, text: &str) -> Result<(), StoreError> {
        let _guard = self.store.lock_shared()?;
        self.file
            .lock()
            .write_all(format!("{text}\n").as_bytes())
            .during("write", &self.path)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(%error, "Could not remove a lease");
        }
    }
}

impl Store {
    /// Records that a container uses an image. Idempotent.
    ///
    /// # Errors
    /// Fails if the owner or the ID is not a valid file name, or if a file system operation fails.
    pub fn pin(&self, pin: &Pin) -> Result<(), StoreError> {
        let path = self.pin_path(&pin.owner, &pin.id)?;
        let directory = self.path("pins").join(&pin.owner);
        fs::create_dir_all(&directory).during("create", &directory)?;
        let _guard = self.lock_shared()?;
        // No fsync is needed: the containers that need the pin do not survive a host crash either.
        self.write_file_unsynced(&path, pin.manifest.as_str().as_bytes())
    }

    /// Removes a pin. A missing pin is not an error.
    ///
    /// # Errors
    /// Fails if the owner or the ID is not a valid file name, or if the pin's file cannot be removed.
    pub fn unpin(&self, owner: &str, id: &str) -> Result<(), StoreError> {
        let path = self.pin_path(owner, id)?;
        match fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error).during("remove", &path),
            _ => Ok(()),
        }
    }

    /// Returns the pins of all owners on this host, sorted.
    ///
    /// # Errors
    /// Fails if the pins cannot be read.
    pub fn pins(&self) -> Result<Vec<Pin>, StoreError> {
        let directory = self.path("pins");
        let mut pins = BTreeMap::new();
        for owner in file_names(&directory)? {
            let directory = directory.join(&owner);
            for id in file_names(&directory)? {
                let Some(text) = read_if_exists(&directory.join(&id))? else {
                    continue;
                };
                // A power failure may have left the file empty. No container survives that, so skip the pin.
                if let Ok(manifest) = String::from_utf8_lossy(&text).trim().parse() {
                    pins.insert(
                        (owner.clone(), id.clone()),
                        Pin {
                            owner: owner.clone(),
                            id,
                            manifest,
                        },
                    );
                }
            }
        }
        Ok(pins.into_values().collect())
    }

    /// Returns everything that active leases protect, and removes the leases of dead processes. Requires the exclusive
    /// lock.
    pub(crate) fn leased(&self, _exclusive: &Guard) -> Result<BTreeSet<String>, StoreError> {
        let mut names = BTreeSet::new();
        let directory = self.path("leases");
        for name in file_names(&directory)? {
            let path = directory.join(name);
            let Some(mut file) = if_exists(File::open(&path).during("open", &path))? else {
                continue;
            };
            match file.try_lock() {
                // The lease's owner may be removing the file concurrently.
                Ok(()) => match fs::remove_file(&path) {
                    Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                        return Err(error).during("remove", &path);
                    }
                    _ => {}
                },
                Err(TryLockError::WouldBlock) => {
                    let mut text = String::new();
                    file.read_to_string(&mut text).during("read", &path)?;
                    names.extend(text.lines().map(str::to_owned));
                }
                Err(TryLockError::Error(error)) => return Err(error).during("lock", &path),
            }
        }
        Ok(names)
    }

    /// Takes the store's lock in shared mode, to add a reference.
    pub(crate) fn lock_shared(&self) -> Result<Guard, StoreError> {
        let (file, path) = self.open_lock()?;
        file_lock::acquire(&file, File::try_lock_shared, file_lock::STORE_LIMIT).during("lock", &path)?;
        Ok(Guard { _file: file })
    }

    /// Takes the store's lock in exclusive mode, to collect garbage.
    pub(crate) fn lock_exclusive(&self) -> Result<Guard, StoreError> {
        let (file, path) = self.open_lock()?;
        file_lock::acquire(&file, File::try_lock, file_lock::STORE_LIMIT).during("lock", &path)?;
        Ok(Guard { _file: file })
    }

    fn open_lock(&self) -> Result<(File, PathBuf), StoreError> {
        let path = self.path("lock");
        let file = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .during("open", &path)?;
        Ok((file, path))
    }

    fn pin_path(&self, owner: &str, id: &str) -> Result<PathBuf, StoreError> {
        for text in [owner, id] {
            let valid = !text.is_empty() && text.len() <= 255 && !text.starts_with('.') && !text.contains(['/', '\0']);
            if !valid {
                return Err(StoreError::PinName { text: text.to_owned() });
            }
        }
        Ok(self.path("pins").join(owner).join(id))
    }
}

/// Returns the sorted file names in a directory. Names that are not UTF-8 were not created by the store and are
/// skipped.
pub(crate) fn file_names(directory: &std::path::Path) -> Result<Vec<String>, StoreError> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).during("list", directory)? {
        if let Ok(name) = entry.during("list", directory)?.file_name().into_string() {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

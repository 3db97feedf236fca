//! The content store: a directory that any number of processes on one host share without a daemon.
//!
//! ```text
//! blobs/sha256/HEX     a complete, synced blob, written in ingest/ and then renamed; likewise blobs/sha512/HEX
//! ingest/              blobs that are being written; HEX.partial is a resumable download
//! names/HEX            one record per image name; HEX is the sha256 of the name
//! chains/HEX           one record per extracted layer chain, with its directory; HEX is the chain ID
//! layers/ID            extracted layers, used as overlay lower directories; IDs are short to fit into mount options
//! pins/OWNER/ID        the manifest that a container uses; survives restarts
//! leases/              the content that running operations use; each file is locked by its owner
//! used/HEX             its modification time is the last use of the manifest
//! uploads/             the registry's unfinished uploads
//! build/               the build cache
//! build-mounts/        directories that persist between builds (`RUN --mount=type=cache`)
//! claims/              local name changes that the cluster has not processed; only if masters serve this store
//! agreed               the cluster, and the latest of its agreed changes that this store has applied
//! lock                 locked briefly in shared mode to add a reference, and exclusively to collect garbage
//! ```
//!
//! Every file is created atomically, by a rename after its bytes are synced. A caller that needs content first takes a
//! lease, adds the content to it, and only then checks that the content exists. Garbage collection, which holds `lock`
//! exclusively, therefore cannot remove it in between.

mod claims;
mod cleanup;
mod completeness;
mod records;

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tempfile::NamedTempFile;

pub use self::claims::Claim;
pub(crate) use self::completeness::{blobs, descriptors};
pub(crate) use self::records::{Records, read_if_exists, read_record, read_records};
use crate::digest::{Algorithm, Digest, Hashing};
use crate::disk_space::SpaceChecker;
use crate::error::{IoContext, StoreError};
use crate::image::Image;
use crate::layers::make_world_readable;
use crate::lease::{Lease, file_names};
use crate::{CONFIG_BYTES_MAX, private};

/// A handle on a content store. Cheap to clone; every method blocks on the file system, so async callers use
/// `spawn_blocking`.
#[derive(Clone)]
pub struct Store {
    pub(crate) inner: Arc<Inner>,
    /// Whether lookups also return images that are kept only for the cluster's registry.
    pub(crate) for_cluster: bool,
}

pub(crate) struct Inner {
    root: PathBuf,
    /// A cache of parsed images by target digest. Content is immutable, so entries never become stale. Each lookup
    /// fills in the names and times.
    pub(crate) parsed: Mutex<HashMap<Digest, Arc<Image>>>,
}

/// A blob that is being written. Write to it, then call `commit`. Dropping it without a commit discards the data.
pub struct Ingest {
    store: Store,
    file: Hashing<NamedTempFile>,
    space_checker: SpaceChecker,
}

const DIRECTORIES: &[&str] = &[
    "blobs/sha256",
    "blobs/sha512",
    "ingest",
    "names",
    "chains",
    "layers",
    "pins",
    "leases",
    "used",
    "uploads",
    "build",
    "referrers",
];
/// The entries of the root that are not in [`DIRECTORIES`].
const OTHER_ENTRIES: [&str; 6] = ["agreed", "archives", "build-mounts", "claims", "lock", "names.lock"];

impl Store {
    /// Opens the store in `root`, creating the directory if necessary.
    ///
    /// # Errors
    /// Fails if a directory cannot be created.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self, StoreError> {
        let root: PathBuf = root.into();
        // Layers can contain set-user-ID root programs, so the host's other users must not have access.
        private::create_dir(&root).during("create", &root)?;
        for name in DIRECTORIES {
            let path = root.join(name);
            fs::create_dir_all(&path).during("create", &path)?;
        }
        let root = fs::canonicalize(&root).during("resolve", &root)?;
        let empty = root.join("layers/empty");
        fs::create_dir_all(&empty).during("create", &empty)?;
        make_world_readable(&empty)?;
        let lock = root.join("lock");
        File::options()
            .create(true)
            .append(true)
            .open(&lock)
            .during("create", &lock)?;
        Ok(Self {
            inner: Arc::new(Inner {
                root,
                parsed: Mutex::new(HashMap::new()),
            }),
            for_cluster: false,
        })
    }

    /// Returns whether a store creates an entry with this name in its root. This function is internal to Trierarch.
    #[doc(hidden)]
    pub fn owns_entry(name: &str) -> bool {
        let mut paths = DIRECTORIES.iter().chain(&OTHER_ENTRIES);
        paths.any(|path| path.split('/').next() == Some(name))
    }

    /// Returns the store's root directory.
    pub fn root(&self) -> &Path {
        &self.inner.root
    }

    /// Creates a lease, which protects content from garbage collection until it is dropped.
    ///
    /// # Errors
    /// Fails if the lease file cannot be created.
    pub fn lease(&self) -> Result<Lease, StoreError> {
        Lease::acquire(self)
    }

    /// Whether the blob is stored. If `size` is given, a file of a different size counts as missing.
    pub fn has_blob(&self, digest: &Digest, size: Option<u64>) -> bool {
        fs::metadata(self.blob_path(digest))
            .is_ok_and(|meta| meta.is_file() && size.is_none_or(|size| meta.len() == size))
    }

    /// Opens a blob for reading. The content is not verified, so callers that rely on it must hash it while reading.
    ///
    /// # Errors
    /// Returns [`StoreError::MissingBlob`] if the blob is not stored, or [`StoreError::Io`] if it cannot be opened.
    pub fn open_blob(&self, digest: &Digest) -> Result<File, StoreError> {
        let path = self.blob_path(digest);
        match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(StoreError::MissingBlob { digest: digest.clone() })
            }
            outcome => outcome.during("open", &path),
        }
    }

    /// Reads a small blob, such as a manifest or configuration, and verifies its digest.
    ///
    /// # Errors
    /// Fails if the blob is missing, corrupt, too large or unreadable.
    pub fn read_blob(&self, digest: &Digest) -> Result<Vec<u8>, StoreError> {
        let mut bytes = Vec::new();
        let blob = self.open_blob(digest)?;
        blob.take(CONFIG_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
            .during("read", &self.blob_path(digest))?;
        if bytes.len() as u64 > CONFIG_BYTES_MAX {
            let problem = format!("it is larger than {} MiB", CONFIG_BYTES_MAX >> 20);
            return Err(StoreError::Unusable {
                what: "image manifest or configuration",
                digest: digest.clone(),
                problem,
            });
        }
        let found = digest.algorithm().digest(&bytes);
        if found != *digest {
            self.discard_corrupt(digest);
            return Err(StoreError::Corrupt {
                expected: digest.clone(),
                found,
            });
        }
        Ok(bytes)
    }

    /// Stores bytes and returns their digest.
    ///
    /// # Errors
    /// Fails if a file system operation fails.
    pub fn write_blob(&self, bytes: &[u8], lease: &Lease) -> Result<Digest, StoreError> {
        self.write_blob_with_algorithm(Algorithm::Sha256, bytes, lease)
    }

    pub(crate) fn write_blob_with_algorithm(
        &self,
        algorithm: Algorithm,
        bytes: &[u8],
        lease: &Lease,
    ) -> Result<Digest, StoreError> {
        let digest = algorithm.digest(bytes);
        lease.protect(&digest)?;
        if self.has_blob(&digest, Some(bytes.len() as u64)) {
            return Ok(digest);
        }
        let mut ingest = self.ingest_with_algorithm(algorithm)?;
        ingest
            .write_all(bytes)
            .during("write", &self.inner.root.join("ingest"))?;
        ingest.commit(Some(&digest), lease).map(|(digest, _)| digest)
    }

    /// Starts writing a new blob.
    ///
    /// # Errors
    /// Fails if the temporary file cannot be created.
    pub fn ingest(&self) -> Result<Ingest, StoreError> {
        self.ingest_with_algorithm(Algorithm::Sha256)
    }

    pub(crate) fn ingest_with_algorithm(&self, algorithm: Algorithm) -> Result<Ingest, StoreError> {
        let directory = self.inner.root.join("ingest");
        let file = tempfile::Builder::new()
            .prefix("blob-")
            .tempfile_in(&directory)
            .during("create a file in", &directory)?;
        Ok(Ingest {
            store: self.clone(),
            file: Hashing::with_algorithm(algorithm, file),
            space_checker: SpaceChecker::new(&directory),
        })
    }

    /// Verifies a stored blob against its digest and returns its size. A corrupt blob is removed.
    ///
    /// # Errors
    /// Fails if the blob is missing, corrupt or unreadable.
    pub fn verify_blob(&self, digest: &Digest) -> Result<u64, StoreError> {
        let mut reader = Hashing::with_algorithm(digest.algorithm(), self.open_blob(digest)?);
        io::copy(&mut reader, &mut io::sink()).during("read", &self.blob_path(digest))?;
        let (found, bytes, _) = reader.finish();
        if found != *digest {
            self.discard_corrupt(digest);
            return Err(StoreError::Corrupt {
                expected: digest.clone(),
                found,
            });
        }
        Ok(bytes)
    }

    /// Removes a corrupt blob, so that it is downloaded again.
    pub(crate) fn discard_corrupt(&self, digest: &Digest) {
        tracing::warn!(image = %digest, "Removed a corrupt blob");
        let path = self.blob_path(digest);
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(image = %digest, %error, "Could not remove a corrupt blob");
        }
    }

    pub(crate) fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.inner.root.join(digest.layout_path())
    }

    /// Returns the hexadecimal digest and the path of every blob.
    pub(crate) fn blob_files(&self) -> Result<Vec<(String, PathBuf)>, StoreError> {
        let mut files = Vec::new();
        for algorithm in Algorithm::ALL {
            let directory = self.path("blobs").join(algorithm.name());
            files.extend(
                file_names(&directory)?
                    .into_iter()
                    .map(|name| (name.clone(), directory.join(name))),
            );
        }
        Ok(files)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.inner.root.join(name)
    }

    /// Writes a small file atomically and durably: writes a temporary file, syncs it, renames it, and syncs the
    /// directory.
    pub(crate) fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        let directory = self.inner.root.join("ingest");
        let mut file = tempfile::Builder::new()
            .prefix("file-")
            .tempfile_in(&directory)
            .during("create a file in", &directory)?;
        file.write_all(bytes).during("write", path)?;
        file.as_file().sync_all().during("sync", path)?;
        file.persist(path)
            .map_err(|error| error.error)
            .during("rename to", path)?;
        sync_parent(path)
    }

    /// Writes a small file atomically but without syncing, for data that need not survive a host restart.
    pub(crate) fn write_file_unsynced(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        let directory = self.inner.root.join("ingest");
        let mut file = tempfile::Builder::new()
            .prefix("file-")
            .tempfile_in(&directory)
            .during("create a file in", &directory)?;
        file.write_all(bytes).during("write", path)?;
        file.persist(path)
            .map_err(|error| error.error)
            .during("rename to", path)?;
        Ok(())
    }

    /// Moves a complete, synced file into the store as a blob.
    pub(crate) fn adopt(&self, file: &Path, digest: &Digest, lease: &Lease) -> Result<(), StoreError> {
        lease.protect(digest)?;
        let path = self.blob_path(digest);
        fs::rename(file, &path).during("rename to", &path)?;
        lease.record_written(digest);
        sync_parent(&path)
    }
}

impl Ingest {
    /// Discards everything written so far, so that writing starts over.
    pub fn rewind(&mut self) -> io::Result<()> {
        let file = self.file.get_mut().as_file_mut();
        file.set_len(0)?;
        file.seek(SeekFrom::Start(0))?;
        self.file.reset();
        Ok(())
    }

    /// Makes the blob durable and visible; returns its digest and size.
    ///
    /// # Errors
    /// Returns [`StoreError::Corrupt`] if the content does not match `expected`. Nothing is stored in that case.
    pub fn commit(self, expected: Option<&Digest>, lease: &Lease) -> Result<(Digest, u64), StoreError> {
        let (found, bytes, file) = self.file.finish();
        if let Some(expected) = expected.filter(|expected| **expected != found) {
            return Err(StoreError::Corrupt {
                expected: expected.clone(),
                found,
            });
        }
        lease.protect(&found)?;
        let path = self.store.blob_path(&found);
        if self.store.has_blob(&found, Some(bytes)) {
            return Ok((found, bytes));
        }
        file.as_file().sync_all().during("sync", &path)?;
        file.persist(&path)
            .map_err(|error| error.error)
            .during("rename to", &path)?;
        lease.record_written(&found);
        sync_parent(&path)?;
        Ok((found, bytes))
    }
}

impl Write for Ingest {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let count = self.file.write(buffer)?;
        self.space_checker.record_write(count as u64)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Makes a rename durable.
pub(crate) fn sync_parent(path: &Path) -> Result<(), StoreError> {
    let parent = path.parent().unwrap_or(Path::new("/"));
    File::open(parent)
        .and_then(|directory| directory.sync_all())
        .during("sync", parent)
}

#[cfg(test)]
mod tests;

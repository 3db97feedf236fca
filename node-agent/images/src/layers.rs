//! Extracted layers: one directory per layer chain, shared by all images that begin with the same layers.
//!
//! A chain ID covers a layer and all layers below it (Spec: OCI image-spec, config.md, "Layer ChainID"). Directories
//! are per chain because extraction may read the lower layers. Each directory has a short random name, stored in the
//! chain's record, which is written once all files are on disk. A directory without a record is a leftover of an
//! interrupted extraction.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use trierarch_runtime::trees;

use crate::digest::{Digest, Hashing};
use crate::error::{IoContext, StoreError};
use crate::file_lock;
use crate::image::{Image, Layer};
use crate::lease::Lease;
use crate::progress::{Event, Progress};
use crate::store::{Store, read_record, sync_parent};
use crate::{bounds, compression, unpack};

/// The lower directories of an overlay, ready to be mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootfsLayers {
    /// The parent directory of all layers. With this as the working directory, a mount can use the relative `ids`. That
    /// keeps the options within the one page that `mount(2)` reads: 127 layers need 1.2 kB.
    pub base: PathBuf,
    /// The directory names in `base`, top layer first. Never empty.
    pub ids: Vec<String>,
}

/// The record of an extracted chain.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ChainRecord {
    /// The directory below `layers/`.
    pub(crate) id: String,
    /// The total size of the directory's files, in bytes.
    pub(crate) size: u64,
}

impl RootfsLayers {
    /// Returns the absolute paths, top layer first, as the `lowerdir` mount option requires.
    pub fn lowerdirs(&self) -> Vec<PathBuf> {
        self.ids.iter().map(|id| self.base.join(id)).collect()
    }
}

impl Store {
    /// Returns the directories of the image's layers, first extracting any that are missing. This is fast if all are
    /// already extracted. Take a pin or a lease on the image's manifest first, so that garbage collection keeps them.
    ///
    /// # Errors
    /// Fails if a blob is missing or corrupt (pulling the image again repairs that), or if a file system operation
    /// fails.
    pub fn prepare(&self, image: &Image) -> Result<RootfsLayers, StoreError> {
        self.unpack(image, &Progress::none())
    }

    /// Like [`Store::prepare`], but reports progress.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::prepare`].
    pub fn unpack(&self, image: &Image, progress: &Progress) -> Result<RootfsLayers, StoreError> {
        self.unpack_layers(&image.layers, progress)
    }

    pub(crate) fn unpack_layers(&self, layers: &[Layer], progress: &Progress) -> Result<RootfsLayers, StoreError> {
        let base = self.path("layers");
        let mut ids: Vec<String> = Vec::with_capacity(layers.len());
        let mut lease = None;
        let mut parent: Option<Digest> = None;
        for layer in layers {
            let chain = chain_id(parent.as_ref(), &layer.diff_id);
            let id = match self.chain(&chain)? {
                Some(record) => record.id,
                None => {
                    let lease = match &lease {
                        Some(lease) => lease,
                        None => lease.insert(self.lease()?),
                    };
                    self.extract(layer, &chain, &ids, lease, progress)?.id
                }
            };
            ids.push(id);
            parent = Some(chain);
        }
        if ids.is_empty() {
            ids.push("empty".to_owned());
        }
        ids.reverse();
        Ok(RootfsLayers { base, ids })
    }

    /// Returns the record of a chain, if the chain is extracted.
    pub(crate) fn chain(&self, chain: &Digest) -> Result<Option<ChainRecord>, StoreError> {
        let found: Option<ChainRecord> = read_record(&self.chain_path(chain))?;
        Ok(found.filter(|record| self.path("layers").join(&record.id).is_dir()))
    }

    /// Creates a directory in `layers/` and protects it with the lease.
    pub(crate) fn new_layer_directory(&self, lease: &Lease) -> Result<(String, PathBuf), StoreError> {
        let base = self.path("layers");
        loop {
            let id = short_id();
            let path = base.join(&id);
            lease.protect_layer(&id)?;
            match fs::create_dir(&path) {
                Ok(()) => {
                    make_world_readable(&path)?;
                    return Ok((id, path));
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error).during("create", &path),
            }
        }
    }

    /// Syncs a fully extracted directory to disk, then records it as the chain's directory.
    pub(crate) fn publish_chain(&self, chain: &Digest, record: &ChainRecord) -> Result<(), StoreError> {
        let directory = self.path("layers").join(&record.id);
        let handle = File::open(&directory).during("open", &directory)?;
        nix::unistd::syncfs(&handle).during("sync", &directory)?;
        sync_parent(&directory)?;
        self.write_file(
            &self.chain_path(chain),
            &serde_json::to_vec(record).expect("serialization cannot fail: all map keys are strings"),
        )
    }

    /// Takes the lock for extracting a chain. Other callers wait for it and then find the chain extracted.
    pub(crate) fn lock_chain(&self, chain: &Digest) -> Result<File, StoreError> {
        let path = self.path("chains").join(format!("{}.lock", chain.hex()));
        loop {
            let file = File::options()
                .create(true)
                .append(true)
                .open(&path)
                .during("create", &path)?;
            file_lock::acquire(&file, File::try_lock, file_lock::EXTRACTION_LIMIT).during("lock", &path)?;
            // The previous holder may have removed the file. A lock on a removed file excludes no other process.
            if same_file(&file, &path) {
                return Ok(file);
            }
        }
    }

    pub(crate) fn unlock_chain(&self, chain: &Digest, lock: File) {
        let path = self.path("chains").join(format!("{}.lock", chain.hex()));
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(%error, "Could not remove the lock file of a layer chain");
        }
        drop(lock);
    }

    fn extract(
        &self,
        layer: &Layer,
        chain: &Digest,
        lower_ids: &[String],
        lease: &Lease,
        progress: &Progress,
    ) -> Result<ChainRecord, StoreError> {
        let lock = self.lock_chain(chain)?;
        let outcome = match self.chain(chain)? {
            Some(record) => Ok(record),
            None => self.extract_locked(layer, chain, lower_ids, lease, progress),
        };
        self.unlock_chain(chain, lock);
        outcome
    }

    fn extract_locked(
        &self,
        layer: &Layer,
        chain: &Digest,
        lower_ids: &[String],
        lease: &Lease,
        progress: &Progress,
    ) -> Result<ChainRecord, StoreError> {
        progress.report(Event::Unpacking {
            digest: layer.digest.clone(),
        });
        lease.protect(&layer.digest)?;
        let (id, path) = self.new_layer_directory(lease)?;
        let lower: Vec<PathBuf> = lower_ids.iter().rev().map(|id| self.path("layers").join(id)).collect();
        match self.extract_checked(layer, &path, &lower, unpack::unpack) {
            Ok(size) => {
                let record = ChainRecord { id, size };
                self.publish_chain(chain, &record)?;
                Ok(record)
            }
            Err(error) => {
                if let Err(cleanup_error) = trees::remove(&path) {
                    tracing::warn!(image = %layer.digest, error = %cleanup_error, "Could not remove a partially extracted layer");
                }
                Err(error)
            }
        }
    }

    /// Extracts a layer and verifies both the blob's digest and the digest of the uncompressed archive.
    pub(crate) fn extract_checked(
        &self,
        layer: &Layer,
        path: &Path,
        lower: &[PathBuf],
        unpacker: unpack::Unpacker,
    ) -> Result<u64, StoreError> {
        let blob = self.open_blob(&layer.digest)?;
        let extract_error = |source| StoreError::Extract {
            layer: layer.digest.to_string(),
            source,
        };
        let bytes_max = bounds::unpacked_bytes_max(blob.metadata().map_or(layer.size, |meta| meta.len()));
        let mut compressed =
            Hashing::with_algorithm(layer.digest.algorithm(), io::BufReader::with_capacity(1 << 18, blob));
        let mut outcome = Ok(0);
        let mut diff_id = None;
        match compression::decompress(&mut compressed) {
            Ok(decoder) => {
                let mut uncompressed = Hashing::with_algorithm(layer.diff_id.algorithm(), decoder);
                outcome = unpacker(&mut uncompressed, bytes_max, path, lower).map_err(extract_error);
                if outcome.is_ok() {
                    // The digest also covers the padding after the end of the archive.
                    if let Err(error) = bounds::read_padding(&mut uncompressed) {
                        outcome = Err(extract_error(crate::error::ExtractError::Archive(error)));
                    }
                }
                diff_id = Some(uncompressed.finish().0);
            }
            Err(error) => outcome = outcome.and(Err(extract_error(crate::error::ExtractError::Archive(error)))),
        }
        io::copy(&mut compressed, &mut io::sink()).during("read", &self.blob_path(&layer.digest))?;
        let (found, _, _) = compressed.finish();
        // If the blob is corrupt, report that instead of the extraction error that it caused.
        if found != layer.digest {
            self.discard_corrupt(&layer.digest);
            return Err(StoreError::Corrupt {
                expected: layer.digest.clone(),
                found,
            });
        }
        let size = outcome?;
        match diff_id {
            Some(found) if found != layer.diff_id => Err(StoreError::WrongDiffId {
                layer: layer.digest.clone(),
                expected: layer.diff_id.clone(),
                found,
            }),
            _ => Ok(size),
        }
    }

    fn chain_path(&self, chain: &Digest) -> PathBuf {
        self.path("chains").join(chain.hex())
    }
}

/// Computes a chain ID. For the bottom layer it is the diff ID. For other layers it is the digest of the parent's chain
/// ID, a space and the diff ID.
pub(crate) fn chain_id(parent: Option<&Digest>, diff_id: &Digest) -> Digest {
    match parent {
        None => diff_id.clone(),
        Some(parent) => Digest::of(format!("{parent} {diff_id}").as_bytes()),
    }
}

/// Returns the chain IDs of an image, bottom first.
pub(crate) fn chain_ids(layers: &[Layer]) -> Vec<Digest> {
    let mut chains: Vec<Digest> = Vec::with_capacity(layers.len());
    for layer in layers {
        chains.push(chain_id(chains.last(), &layer.diff_id));
    }
    chains
}

/// Returns eight random letters and digits. 40 bits are enough, because the caller retries on a collision.
fn short_id() -> String {
    use std::hash::{BuildHasher, Hasher};
    const DIGITS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    // A new RandomState is keyed with fresh randomness.
    let mut bits = std::collections::hash_map::RandomState::new().build_hasher().finish();
    let mut id = String::with_capacity(8);
    for _ in 0..8 {
        id.push(char::from(DIGITS[usize::try_from(bits & 31).unwrap_or(0)]));
        bits >>= 5;
    }
    id
}

/// Sets mode 0755 regardless of the umask. If a layer has no entry for `/`, this directory becomes the container's
/// root, which non-root users must be able to enter.
pub(crate) fn make_world_readable(path: &Path) -> Result<(), StoreError> {
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).during("chmod", path)
}

fn same_file(file: &File, path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    match (file.metadata(), fs::metadata(path)) {
        (Ok(open), Ok(named)) => (open.dev(), open.ino()) == (named.dev(), named.ino()),
        _ => false,
    }
}

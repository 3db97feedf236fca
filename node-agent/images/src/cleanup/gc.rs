//! Garbage collection: removes everything that is not reachable from a name, pin or lease. A master's registry also
//! keeps unnamed manifests, because a client that pushed one may request it by digest.
//!
//! A read error (too many open files, a failing disk) aborts the collection, because the unreadable file may refer to
//! content that is in use.

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::time::{Duration, SystemTime};

use trierarch_runtime::trees;

use crate::digest::Digest;
use crate::error::{IoContext, StoreError, if_exists};
use crate::image::{chain_digests, is_index, media_type_of};
use crate::lease::{Guard, file_names};
use crate::store::Store;

/// The amounts freed by a garbage collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collected {
    /// Blobs removed.
    pub blobs: usize,
    /// Layer directories removed.
    pub layers: usize,
    /// Bytes freed: blobs, and the files of layers.
    pub freed_bytes: u64,
}

/// How long an uploaded blob is kept without a manifest that refers to it, and how long an upload or download may be
/// idle before it is removed.
pub const UPLOAD_GRACE: Duration = Duration::from_secs(3600);

/// The blobs and layer chains that are reachable.
#[derive(Default)]
pub(crate) struct Live {
    pub(crate) blobs: HashSet<String>,
    chains: HashSet<String>,
    /// Whether a container uses an image whose layers cannot be determined.
    has_unknown_layers: bool,
}

impl Store {
    /// Removes all unreferenced content.
    ///
    /// # Errors
    /// Fails if a file system operation fails. Content that was already removed stays removed, and the store remains
    /// consistent.
    pub fn gc(&self, now: SystemTime) -> Result<Collected, StoreError> {
        self.collect(now, false)
    }

    /// Removes the leftovers of uploads and downloads that never became an image, and the content of discarded images.
    /// Unnamed manifests are kept.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::gc`].
    pub fn gc_orphans(&self, now: SystemTime) -> Result<Collected, StoreError> {
        self.collect(now, true)
    }

    /// Removes a manifest unless it is still reachable. The next collection removes the content that only this manifest
    /// needed.
    ///
    /// # Errors
    /// Fails if a file system operation fails.
    pub fn discard(&self, manifest: &Digest, now: SystemTime) -> Result<(), StoreError> {
        let guard = self.lock_exclusive()?;
        let leased = self.leased(&guard)?;
        let path = self.blob_path(manifest);
        if !path.exists()
            || self
                .compute_live(&guard, &leased, Vec::new(), now)?
                .blobs
                .contains(manifest.hex())
        {
            return Ok(());
        }
        fs::remove_file(&path).during("remove", &path)
    }

    fn collect(&self, now: SystemTime, keep_manifests: bool) -> Result<Collected, StoreError> {
        let base = self.path("ingest/trash");
        fs::create_dir_all(&base).during("create", &base)?;
        let mut collected = Collected::default();
        let trash = {
            let guard = self.lock_exclusive()?;
            self.collect_leftovers(now)?;
            let trash = tempfile::Builder::new()
                .prefix("gc-")
                .tempdir_in(&base)
                .during("create a directory in", &base)?;
            let leased = self.leased(&guard)?;
            let kept = if keep_manifests { self.manifests()? } else { Vec::new() };
            let live = self.compute_live(&guard, &leased, kept, now)?;
            self.collect_blobs(&live, &mut collected)?;
            if !live.has_unknown_layers {
                self.collect_layers(&live, &leased, trash.path(), &mut collected)?;
            }
            self.inner
                .parsed
                .lock()
                .retain(|target, _| live.blobs.contains(target.hex()));
            trash
        };
        // Delete outside the lock, because a layer can have many thousands of files.
        trees::remove(&trash.keep()).during("remove", &base)?;
        Ok(collected)
    }

    /// Returns the digests of all stored manifests and indexes.
    pub(crate) fn manifests(&self) -> Result<Vec<Digest>, StoreError> {
        let mut manifests = Vec::new();
        for digest in self
            .blob_files()?
            .iter()
            .filter_map(|(name, _)| Digest::from_hex(name).ok())
        {
            if self
                .read_json_blob(&digest, crate::MANIFEST_BYTES_MAX)?
                .is_some_and(|bytes| is_manifest(&bytes))
            {
                manifests.push(digest);
            }
        }
        Ok(manifests)
    }

    /// Reads a blob if it looks like JSON and has at most `bytes_max` bytes. Returns `None` for missing blobs and for
    /// other blobs, such as layers.
    fn read_json_blob(&self, digest: &Digest, bytes_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
        let path = self.blob_path(digest);
        let Some(mut file) = if_exists(File::open(&path).during("open", &path))? else {
            return Ok(None);
        };
        let mut bytes = vec![0];
        let is_small = file.metadata().during("read", &path)?.len() <= bytes_max;
        let looks_like_json = is_small
            && file.read(&mut bytes).during("read", &path)? > 0
            && matches!(bytes[0], b'{' | b' ' | b'\t' | b'\r' | b'\n');
        if !looks_like_json {
            return Ok(None);
        }
        file.read_to_end(&mut bytes).during("read", &path)?;
        Ok(Some(bytes))
    }

    /// Computes the reachable content, treating `roots` as additional roots.
    pub(crate) fn compute_live(
        &self,
        _exclusive: &Guard,
        leased: &BTreeSet<String>,
        mut roots: Vec<Digest>,
        now: SystemTime,
    ) -> Result<Live, StoreError> {
        let mut live = Live::default();
        let (names, claims) = (self.name_records()?, self.claim_records()?);
        if names.damaged || claims.damaged {
            // A damaged record could have pointed to any manifest, so keep them all.
            roots.extend(self.manifests()?);
        }
        roots.extend(names.readable.into_iter().map(|record| record.digest));
        roots.extend(claims.readable.into_iter().filter_map(|claim| claim.digest));
        for manifest in HashSet::<Digest>::from_iter(self.pins()?.into_iter().map(|pin| pin.manifest)) {
            if !self.has_readable_layer_list(&manifest)? {
                tracing::warn!(%manifest, "Kept all unpacked layers, because a container uses a damaged image");
                live.has_unknown_layers = true;
            }
            roots.push(manifest);
        }
        roots.extend(leased.iter().filter_map(|name| name.parse().ok()));
        roots.extend(self.fresh_uploads(now)?);
        let (cached_blobs, cached_chains) = self.cached_steps(now)?;
        roots.extend(cached_blobs);
        live.chains.extend(cached_chains);
        while let Some(root) = roots.pop() {
            if live.blobs.insert(root.hex().to_owned()) {
                roots.extend(self.children(&root, &mut live)?);
                roots.extend(self.referrers(&root)?);
            }
        }
        Ok(live)
    }

    /// Returns whether a manifest and its configuration exist and match their digests.
    fn has_readable_layer_list(&self, manifest: &Digest) -> Result<bool, StoreError> {
        let read_intact = |digest: &Digest| -> Result<Option<serde_json::Value>, StoreError> {
            let bytes = self.read_json_blob(digest, crate::CONFIG_BYTES_MAX)?;
            let intact = bytes.filter(|bytes| digest.algorithm().digest(bytes) == *digest);
            Ok(intact.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
        };

        let Some(manifest) = read_intact(manifest)? else {
            return Ok(false);
        };
        match manifest["config"]["digest"].as_str().map(str::parse) {
            Some(Ok(config)) => Ok(read_intact(&config)?.is_some()),
            _ => Ok(true),
        }
    }

    /// Returns the digests that a manifest or index refers to, and marks a manifest's layer chains as live.
    fn children(&self, digest: &Digest, live: &mut Live) -> Result<Vec<Digest>, StoreError> {
        let Some(bytes) = self.read_json_blob(digest, crate::MANIFEST_BYTES_MAX)? else {
            return Ok(Vec::new());
        };
        let Ok(value) = serde_json::from_slice::<serde_json::Value>(&bytes) else {
            return Ok(Vec::new());
        };
        if media_type_of(&bytes, digest).is_ok_and(|media_type| !is_index(&media_type))
            && let Some(config) = value
                .pointer("/config/digest")
                .and_then(|text| text.as_str())
                .and_then(|text| text.parse::<Digest>().ok())
            && let Some(config) = self.read_json_blob(&config, crate::CONFIG_BYTES_MAX)?
        {
            live.chains
                .extend(chain_digests(&config).iter().map(|chain| chain.hex().to_owned()));
        }
        Ok(child_digests(&value))
    }

    fn collect_blobs(&self, live: &Live, collected: &mut Collected) -> Result<(), StoreError> {
        for (name, path) in self.blob_files()? {
            if live.blobs.contains(&name) {
                continue;
            }
            let size = fs::metadata(&path).map_or(0, |meta| meta.len());
            fs::remove_file(&path).during("remove", &path)?;
            collected.blobs += 1;
            collected.freed_bytes += size;
        }
        Ok(())
    }

    fn collect_layers(
        &self,
        live: &Live,
        leased: &BTreeSet<String>,
        trash: &Path,
        collected: &mut Collected,
    ) -> Result<(), StoreError> {
        let chains = self.path("chains");
        let mut keep: HashSet<String> = HashSet::from(["empty".to_owned()]);
        keep.extend(
            leased
                .iter()
                .filter_map(|name| name.strip_prefix("layer:"))
                .map(str::to_owned),
        );
        let mut unused = HashSet::new();
        let mut is_record_lost = false;
        for name in file_names(&chains)? {
            let Ok(chain) = Digest::from_hex(&name) else { continue };
            let Some(record) = self.chain(&chain)? else {
                is_record_lost |= live.chains.contains(&name);
                continue;
            };
            if live.chains.contains(&name) || keep.contains(&record.id) {
                keep.insert(record.id);
            } else {
                let path = chains.join(&name);
                fs::remove_file(&path).during("remove", &path)?;
                collected.freed_bytes += record.size;
                unused.insert(record.id);
            }
        }
        let layers = self.path("layers");
        for name in file_names(&layers)? {
            // Any directory without a record could be the one that the lost record named.
            if !keep.contains(&name) && (!is_record_lost || unused.contains(&name)) {
                let path = layers.join(&name);
                fs::rename(&path, trash.join(&name)).during("rename", &path)?;
                collected.layers += 1;
            }
        }
        Ok(())
    }

    /// Removes the leftovers of interrupted operations. Files of running operations are kept, because they were
    /// modified recently.
    fn collect_leftovers(&self, now: SystemTime) -> Result<(), StoreError> {
        for directory in [self.path("ingest"), self.path("ingest/trash"), self.path("uploads")] {
            for name in file_names(&directory)? {
                let path = directory.join(&name);
                let Ok(meta) = fs::metadata(&path) else { continue };
                let idle = meta
                    .modified()
                    .ok()
                    .and_then(|modified| now.duration_since(modified).ok())
                    .unwrap_or_default();
                if idle <= UPLOAD_GRACE {
                    continue;
                }
                if meta.is_file() {
                    fs::remove_file(&path).during("remove", &path)?;
                } else if name.starts_with("gc-") {
                    trees::remove(&path).during("remove", &path)?;
                }
            }
        }
        let used = self.path("used");
        for name in file_names(&used)? {
            if !Digest::from_hex(&name).is_ok_and(|manifest| self.blob_path(&manifest).exists()) {
                let path = used.join(&name);
                fs::remove_file(&path).during("remove", &path)?;
            }
        }
        Ok(())
    }

    /// Returns the recently uploaded blobs, whose manifest may not have been pushed yet.
    fn fresh_uploads(&self, now: SystemTime) -> Result<Vec<Digest>, StoreError> {
        let directory = self.path("uploads/fresh");
        fs::create_dir_all(&directory).during("create", &directory)?;
        let mut fresh = Vec::new();
        for name in file_names(&directory)? {
            let path = directory.join(&name);
            let age = fs::metadata(&path)
                .and_then(|meta| meta.modified())
                .ok()
                .and_then(|modified| now.duration_since(modified).ok());
            if age.unwrap_or_default() > UPLOAD_GRACE {
                fs::remove_file(&path).during("remove", &path)?;
            } else if let Ok(digest) = Digest::from_hex(&name) {
                fresh.push(digest);
            }
        }
        Ok(fresh)
    }
}

/// Distinguishes manifests from configurations: only manifests have a `schemaVersion`.
fn is_manifest(bytes: &[u8]) -> bool {
    serde_json::from_slice::<serde_json::Value>(bytes).is_ok_and(|value| value.get("schemaVersion").is_some())
}

/// Returns the digests that a manifest or index refers to: its configuration, layers, manifests and blobs.
fn child_digests(value: &serde_json::Value) -> Vec<Digest> {
    let mut children = Vec::new();
    let mut add = |descriptor: &serde_json::Value| {
        if let Some(digest) = descriptor
            .get("digest")
            .and_then(|text| text.as_str())
            .and_then(|text| text.parse().ok())
        {
            children.push(digest);
        }
    };
    if let Some(config) = value.get("config") {
        add(config);
    }
    for list in ["layers", "manifests", "blobs"] {
        value
            .get(list)
            .and_then(|list| list.as_array())
            .into_iter()
            .flatten()
            .for_each(&mut add);
    }
    children
}

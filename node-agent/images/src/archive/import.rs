//! Imports images from archives written by `docker save`, skopeo, buildah, ctr or this crate's `export`.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read, Write};

use oci_spec::image::ImageIndex;
use serde::Deserialize;
use tar::EntryType;

use crate::bounds::{Meter, read_padding};
use crate::clock;
use crate::compression::{Compression, decompress};
use crate::digest::{Algorithm, Digest};
use crate::error::{StoreError, chain};
use crate::image::descriptor_digest;
use crate::lease::Lease;
use crate::mount_permission::is_root_without_mounts;
use crate::platform::Platform;
use crate::progress::{Event, Progress};
use crate::reference::Reference;
use crate::store::Store;
use crate::tree::TreePath;

#[derive(Clone, Debug, Default)]
pub struct ImportOptions {
    /// The name to use if the archive contains no name, or only a tag.
    pub name: Option<Reference>,
    /// The archive's size for progress reports, or 0 if unknown.
    pub bytes_total: u64,
    /// Skips layer extraction, leaving it to the first `prepare`.
    pub no_unpack: bool,
}

/// An imported image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The digest of the manifest or index.
    pub target: Digest,
    /// The names that the image was given.
    pub names: Vec<Reference>,
}

/// An error from [`import`]. A failed import sets no names, and the next garbage collection removes any content that it
/// left.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The input is truncated or is not an archive.
    #[error("read archive")]
    Archive(#[source] io::Error),
    /// The archive has neither `index.json` nor `manifest.json`.
    #[error("archive holds no image: neither index.json nor manifest.json is in it")]
    NoImage,
    /// Layers that the image lists are not in the archive.
    #[error("image {image} is incomplete: the archive lacks {}", .missing.join(", "))]
    Missing {
        /// The image's name or digest.
        image: String,
        /// The missing files, as the archive refers to them.
        missing: Vec<String>,
    },
    /// The archive contains no name for the image, and the caller passed none.
    #[error("the archive contains no name for image {0}; specify one")]
    NoName(Digest),
    /// A name in the archive is not valid.
    #[error("the archive contains the invalid image name {name:?}")]
    Name {
        name: String,
        source: crate::reference::ReferenceError,
    },
    /// JSON in the archive is not valid.
    #[error("read {file} in the archive")]
    Json { file: String, source: serde_json::Error },
    /// A store operation failed.
    #[error("import")]
    Store(#[from] StoreError),
}

/// Reads a whole archive (uncompressed, gzip or zstd) and stores every image that can run on this host, under all names
/// that the archive gives it.
///
/// # Errors
/// Returns an [`ImportError`] if the archive is malformed or incomplete, if an image has no name, or if a store
/// operation fails.
pub fn import(
    store: &Store,
    archive: impl Read,
    options: &ImportOptions,
    progress: &Progress,
) -> Result<Vec<Imported>, ImportError> {
    let lease = store.lease()?;
    let outcome = import_leased(store, &lease, archive, options, progress);
    if outcome.is_err() {
        let written = lease.written();
        drop(lease);
        if let Err(error) = store.roll_back(&written, clock::now()) {
            tracing::warn!(error = chain(&error), "Could not remove the content of a failed import");
        }
    }
    outcome
}

fn import_leased(
    store: &Store,
    lease: &Lease,
    archive: impl Read,
    options: &ImportOptions,
    progress: &Progress,
) -> Result<Vec<Imported>, ImportError> {
    let reader = ProgressReader {
        inner: archive,
        bytes: 0,
        reported: 0,
        total: options.bytes_total,
        progress,
    };
    let mut contents = Contents {
        store,
        lease,
        files: BTreeMap::new(),
        links: BTreeMap::new(),
        in_memory_bytes: 0,
        names_bytes: 0,
    };
    contents.read(decompress(reader).map_err(ImportError::Archive)?)?;
    let found = contents.import_images(options)?;
    if found.is_empty() {
        return Err(ImportError::NoImage);
    }
    for image in &found {
        if !options.no_unpack && !is_root_without_mounts() {
            store.unpack(&*store.parse(&image.target)?, progress)?;
        }
    }
    for image in &found {
        for name in &image.names {
            store.set_and_claim(name, &image.target, lease)?;
        }
        let names = image.names.iter().map(Reference::to_string).collect();
        progress.report(Event::Done {
            digest: image.target.clone(),
            names,
        });
    }
    Ok(found)
}

/// Files up to this size stay in memory until a manifest refers to them, because old archives contain many unreferenced
/// small files.
const IN_MEMORY_FILE_BYTES_MAX: u64 = 1 << 20;
const IN_MEMORY_BYTES_MAX: u64 = 64 << 20;
/// The memory limit for file names, enough for about 250,000 files. Each file counts as its name plus [`ENTRY_BYTES`].
const NAMES_BYTES_MAX: usize = 64 << 20;
const ENTRY_BYTES: usize = 128;
const REPORT_EVERY_BYTES: u64 = 4 << 20;

/// The files of an archive, by path.
struct Contents<'a> {
    store: &'a Store,
    lease: &'a Lease,
    files: BTreeMap<String, Content>,
    /// Links, which older tools write for layers that several images share.
    links: BTreeMap<String, String>,
    in_memory_bytes: u64,
    names_bytes: usize,
}

#[derive(Clone)]
enum Content {
    InMemory(Vec<u8>),
    Blob {
        digest: Digest,
        size: u64,
        compression: Compression,
    },
}

/// `manifest.json` of a docker archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerEntry {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

impl Contents<'_> {
    fn read(&mut self, stream: impl Read) -> Result<(), ImportError> {
        // The total size is limited only by the free disk space.
        let meter = Meter::new(u64::MAX);
        let mut archive = tar::Archive::new(meter.wrap(stream));
        let mut entries = archive.entries().map_err(ImportError::Archive)?;
        while let Some(entry) = meter.next(&mut entries) {
            let mut entry = entry.map_err(ImportError::Archive)?;
            self.read_entry(&mut entry)?;
            // Skip the content of a blob that was not read because the store already has it.
            io::copy(&mut entry, &mut io::sink()).map_err(ImportError::Archive)?;
        }
        // The checksum of a compressed archive is in its trailer. Reading to the end makes the decoder verify it.
        read_padding(archive.into_inner()).map_err(ImportError::Archive)
    }

    fn read_entry(&mut self, entry: &mut tar::Entry<'_, impl Read>) -> Result<(), ImportError> {
        let Some(path) = normalize_path(&entry.path_bytes()) else {
            return Ok(());
        };
        let target = entry.link_name_bytes().unwrap_or_default().into_owned();
        self.names_bytes += path.len() + target.len() + ENTRY_BYTES;
        if self.names_bytes > NAMES_BYTES_MAX {
            let problem = "too many files for an image archive: is it an archive of a root file system instead?";
            return Err(ImportError::Archive(io::Error::new(
                io::ErrorKind::InvalidData,
                problem,
            )));
        }
        match entry.header().entry_type() {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let size = entry.size();
                let content = self.read_file(&path, size, entry)?;
                self.files.insert(path, content);
            }
            EntryType::Symlink => {
                let parent_directory = path.rsplit_once('/').map_or("", |(above, _)| above);
                if let Some(target) = normalize_path(&[parent_directory.as_bytes(), b"/", &target].concat()) {
                    self.links.insert(path, target);
                }
            }
            EntryType::Link => {
                if let Some(target) = normalize_path(&target) {
                    self.links.insert(path, target);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn read_file(&mut self, path: &str, size: u64, entry: &mut impl Read) -> Result<Content, ImportError> {
        if size <= IN_MEMORY_FILE_BYTES_MAX && self.in_memory_bytes + size <= IN_MEMORY_BYTES_MAX {
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes).map_err(ImportError::Archive)?;
            self.in_memory_bytes += size;
            return Ok(Content::InMemory(bytes));
        }
        let mut head = Vec::with_capacity(4);
        entry
            .by_ref()
            .take(4)
            .read_to_end(&mut head)
            .map_err(ImportError::Archive)?;
        let compression = Compression::sniff(&head);
        // All current layouts name files by digest, so a blob that is already stored need not be written again. It is
        // verified when it is read.
        if let Some(digest) = digest_in_name(path) {
            self.lease.protect(&digest)?;
            if self.store.has_blob(&digest, Some(size)) {
                return Ok(Content::Blob {
                    digest,
                    size,
                    compression,
                });
            }
        }
        let mut ingest = self
            .store
            .ingest_with_algorithm(Algorithm::for_expected(digest_in_name(path).as_ref()))?;
        let write_error = |source| StoreError::Io {
            action: "write",
            path: self.store.path("ingest"),
            source,
        };
        ingest.write_all(&head).map_err(write_error)?;
        let mut buffer = vec![0; 1 << 17];
        loop {
            let count = entry.read(&mut buffer).map_err(ImportError::Archive)?;
            if count == 0 {
                break;
            }
            ingest.write_all(&buffer[..count]).map_err(write_error)?;
        }
        let (digest, size) = ingest.commit(None, self.lease)?;
        Ok(Content::Blob {
            digest,
            size,
            compression,
        })
    }

    fn import_images(&self, options: &ImportOptions) -> Result<Vec<Imported>, ImportError> {
        let docker: Vec<DockerEntry> = match self.file_bytes("manifest.json")? {
            Some(bytes) => parse("manifest.json", &bytes)?,
            None => Vec::new(),
        };
        match self.file_bytes("index.json")? {
            Some(bytes) => self.import_oci_images(&parse("index.json", &bytes)?, &docker, options),
            None => docker
                .iter()
                .map(|entry| self.import_docker_image(entry, options))
                .collect(),
        }
    }

    /// Imports an OCI layout. Current versions of `docker save` also write a `manifest.json`, whose entries (`docker`)
    /// supply names.
    fn import_oci_images(
        &self,
        index: &ImageIndex,
        docker: &[DockerEntry],
        options: &ImportOptions,
    ) -> Result<Vec<Imported>, ImportError> {
        let platform = Platform::of_this_machine();
        let mut found: Vec<Imported> = Vec::new();
        for descriptor in index.manifests() {
            let target = descriptor_digest(descriptor)?;
            let is_other_platform = descriptor.platform().as_ref().is_some_and(|entry_platform| {
                entry_platform.os().to_string() != platform.os
                    || entry_platform.architecture().to_string() != platform.architecture
            });
            if is_other_platform && index.manifests().len() > 1 {
                continue;
            }
            let Some(config) = self.store_image(&target)? else {
                continue;
            };
            let mut names = names_in(descriptor.annotations().as_ref(), options)?;
            for entry in docker
                .iter()
                .filter(|entry| digest_in_name(&entry.config).as_ref() == Some(&config))
            {
                for name in entry.repo_tags.iter().flatten() {
                    names.push(parse_name(name)?);
                }
            }
            names.sort();
            names.dedup();
            match found.iter_mut().find(|image| image.target == target) {
                Some(known) => known.names.extend(names),
                None => found.push(Imported { target, names }),
            }
        }
        let unnamed = found.iter().filter(|image| image.names.is_empty()).count();
        for image in found.iter_mut().filter(|image| image.names.is_empty()) {
            match &options.name {
                Some(name) if unnamed == 1 => image.names.push(name.clone()),
                _ => return Err(ImportError::NoName(image.target.clone())),
            }
        }
        Ok(found)
    }

    /// Stores a manifest or index and everything that it needs on this platform. Returns the configuration's digest, or
    /// `None` if the target is not an image.
    fn store_image(&self, target: &Digest) -> Result<Option<Digest>, ImportError> {
        let mut missing = Vec::new();
        if !self.store_blob(target, &mut missing)? {
            return Err(ImportError::Missing {
                image: target.to_string(),
                missing,
            });
        }
        if let Ok(index) = serde_json::from_slice::<ImageIndex>(&self.store.read_blob(target)?) {
            // Manifests for other platforms are optional, and are stored if present.
            for descriptor in index.manifests() {
                self.store_blob(&descriptor_digest(descriptor)?, &mut Vec::new())?;
            }
        }
        let manifest_digest = self.store.platform_manifest(target)?;
        if !self.store_blob(&manifest_digest, &mut missing)? {
            return Err(ImportError::Missing {
                image: target.to_string(),
                missing,
            });
        }
        let Ok((manifest, _)) = self.store.manifest(&manifest_digest) else {
            return Ok(None);
        };
        let config = descriptor_digest(manifest.config())?;
        self.store_blob(&config, &mut missing)?;
        for layer in manifest.layers() {
            self.store_blob(&descriptor_digest(layer)?, &mut missing)?;
        }
        if missing.is_empty() {
            Ok(Some(config))
        } else {
            Err(ImportError::Missing {
                image: target.to_string(),
                missing,
            })
        }
    }

    /// Stores a blob from the archive's `blobs/` directory. If neither the archive nor the store has the blob, adds it
    /// to `missing` and returns `false`.
    fn store_blob(&self, digest: &Digest, missing: &mut Vec<String>) -> Result<bool, ImportError> {
        let path = digest.layout_path();
        match self.resolve(&path) {
            Some(Content::InMemory(bytes)) => {
                let found = self
                    .store
                    .write_blob_with_algorithm(digest.algorithm(), bytes, self.lease)?;
                if found != *digest {
                    return Err(StoreError::Corrupt {
                        expected: digest.clone(),
                        found,
                    }
                    .into());
                }
            }
            Some(Content::Blob { digest: found, .. }) => {
                if found != digest {
                    return Err(StoreError::Corrupt {
                        expected: digest.clone(),
                        found: found.clone(),
                    }
                    .into());
                }
            }
            None => {
                self.lease.protect(digest)?;
                if !self.store.has_blob(digest, None) {
                    missing.push(digest.to_string());
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Imports one image of a Docker archive. That format lists layers by path and has no registry manifest, so this
    /// generates one. Equal content gives an equal manifest.
    fn import_docker_image(&self, entry: &DockerEntry, options: &ImportOptions) -> Result<Imported, ImportError> {
        let mut names = Vec::new();
        for name in entry.repo_tags.iter().flatten() {
            names.push(parse_name(name)?);
        }
        let image = names.first().map_or_else(|| entry.config.clone(), Reference::to_string);
        let mut missing = Vec::new();
        let mut descriptors = Vec::new();
        for (number, path) in std::iter::once(&entry.config)
            .chain(entry.layers.iter().flatten())
            .enumerate()
        {
            let Some(content) = normalize_path(path.as_bytes()).and_then(|path| self.resolve(&path)) else {
                missing.push(path.clone());
                continue;
            };
            let (digest, size, compression) = match content {
                Content::InMemory(bytes) => (
                    self.store.write_blob(bytes, self.lease)?,
                    bytes.len() as u64,
                    Compression::sniff(bytes),
                ),
                Content::Blob {
                    digest,
                    size,
                    compression,
                } => (digest.clone(), *size, *compression),
            };
            let media_type = if number == 0 {
                "application/vnd.oci.image.config.v1+json"
            } else {
                compression.oci_media_type()
            };
            descriptors.push(serde_json::json!({ "mediaType": media_type, "digest": digest, "size": size }));
        }
        if !missing.is_empty() {
            return Err(ImportError::Missing { image, missing });
        }
        let config = descriptors.remove(0);
        let manifest = serde_json::json!({
            "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json", "config": config, "layers": descriptors,
        });
        let bytes = serde_json::to_vec(&manifest).expect("serialization cannot fail: all map keys are strings");
        let target = self.store.write_blob(&bytes, self.lease)?;
        if names.is_empty() {
            names.push(
                options
                    .name
                    .clone()
                    .ok_or_else(|| ImportError::NoName(target.clone()))?,
            );
        }
        Ok(Imported { target, names })
    }

    fn file_bytes(&self, path: &str) -> Result<Option<Vec<u8>>, ImportError> {
        match self.resolve(path) {
            Some(Content::InMemory(bytes)) => Ok(Some(bytes.clone())),
            Some(Content::Blob { digest, .. }) => Ok(Some(self.store.read_blob(digest)?)),
            None => Ok(None),
        }
    }

    /// Returns the content at a path, following a limited number of links.
    fn resolve(&self, path: &str) -> Option<&Content> {
        let mut path = path;
        for _ in 0..16 {
            if let Some(content) = self.files.get(path) {
                return Some(content);
            }
            path = self.links.get(path)?;
        }
        None
    }
}

/// A reader that reports its progress.
struct ProgressReader<'a, R> {
    inner: R,
    bytes: u64,
    reported: u64,
    total: u64,
    progress: &'a Progress,
}

impl<R: Read> Read for ProgressReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.bytes += count as u64;
        if self.bytes - self.reported >= REPORT_EVERY_BYTES || (count == 0 && self.bytes > self.reported) {
            self.reported = self.bytes;
            self.progress.report(Event::Archive {
                bytes_done: self.bytes,
                bytes_total: self.total,
            });
        }
        Ok(count)
    }
}

fn parse<T: serde::de::DeserializeOwned>(file: &str, bytes: &[u8]) -> Result<T, ImportError> {
    serde_json::from_slice(bytes).map_err(|source| ImportError::Json {
        file: file.to_owned(),
        source,
    })
}

fn parse_name(name: &str) -> Result<Reference, ImportError> {
    Reference::parse(name).map_err(|source| ImportError::Name {
        name: name.to_owned(),
        source,
    })
}

/// Normalizes an archive path by removing `./` and leading slashes. Returns `None` if the path escapes the root.
fn normalize_path(path: &[u8]) -> Option<String> {
    let path = TreePath::clean(path)?.to_path();
    path.to_str().map(str::to_owned)
}

/// Extracts the digest from `blobs/sha256/HEX`, `HEX.tar`, `HEX.json` or `sha256:HEX`.
fn digest_in_name(path: &str) -> Option<Digest> {
    let name = path.rsplit_once('/').map_or(path, |(_, name)| name);
    let name = name.strip_prefix("sha256:").unwrap_or(name);
    Digest::from_hex(name.split_once('.').map_or(name, |(stem, _)| stem)).ok()
}

/// Returns the names in the annotations of an `index.json` entry. `org.opencontainers.image.ref.name` may be a full
/// name or only a tag.
fn names_in(
    annotations: Option<&HashMap<String, String>>,
    options: &ImportOptions,
) -> Result<Vec<Reference>, ImportError> {
    let Some(annotations) = annotations else {
        return Ok(Vec::new());
    };
    if let Some(name) = annotations.get("io.containerd.image.name") {
        return Ok(vec![parse_name(name)?]);
    }
    let Some(name) = annotations.get("org.opencontainers.image.ref.name") else {
        return Ok(Vec::new());
    };
    let tag_only = !name.contains(['/', ':']);
    match &options.name {
        Some(base) if tag_only => Ok(vec![base.with_tag(name).map_err(|source| ImportError::Name {
            name: name.clone(),
            source,
        })?]),
        _ if tag_only && is_version(name) => Ok(Vec::new()),
        _ => Ok(vec![parse_name(name)?]),
    }
}

/// Whether the text looks like a tag (`latest`, `1.36`, `v2`) rather than an image name.
fn is_version(name: &str) -> bool {
    name == "latest"
        || name
            .strip_prefix('v')
            .unwrap_or(name)
            .starts_with(|first: char| first.is_ascii_digit())
}

#[cfg(test)]
mod tests;

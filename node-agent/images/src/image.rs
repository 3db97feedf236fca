//! Images and their names.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, FileTimes};
use std::sync::Arc;
use std::time::SystemTime;

use oci_spec::image::{Descriptor, ImageConfiguration, ImageIndex, ImageManifest};
use serde::{Deserialize, Serialize};

use crate::LAYERS_MAX;
use crate::digest::Digest;
use crate::error::{IoContext, StoreError};
use crate::lease::Lease;
use crate::platform::Platform;
use crate::reference::Reference;
use crate::store::{Records, Store, descriptors, read_record, read_records};

/// Media types of an image's configuration.
const CONFIG_TYPES: [&str; 2] = [
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.docker.container.image.v1+json",
];

/// How many indexes may lead to a manifest.
const INDEX_DEPTH_MAX: usize = 4;

/// A stored image that can run on this host.
#[derive(Clone, Debug)]
pub struct Image {
    /// The configuration's digest: the "image ID" of the container runtime interface and of `docker images`.
    pub id: Digest,
    /// The digest that the names point to: an index, or the manifest itself.
    pub target: Digest,
    /// The manifest for this platform.
    pub manifest: Digest,
    /// Names with a tag, sorted: `docker.io/library/busybox:1.36`.
    pub names: Vec<Reference>,
    /// Names with a digest, sorted: `docker.io/library/busybox@sha256:...`.
    pub digests: Vec<Reference>,
    /// The stored size of the manifest, the configuration and the layers.
    pub size_bytes: u64,
    /// The layers, bottom first.
    pub layers: Vec<Layer>,
    /// Entry point, environment, user and so on.
    pub config: Arc<ImageConfiguration>,
    /// The last time a name was set to this image.
    pub tagged: Option<SystemTime>,
    /// The last time a container started from this image.
    pub last_used: Option<SystemTime>,
}

/// One layer of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Layer {
    /// The digest of the blob.
    pub digest: Digest,
    /// The blob's media type, which indicates the compression.
    pub media_type: String,
    /// The blob's size in bytes.
    pub size: u64,
    /// The digest of the uncompressed archive.
    pub diff_id: Digest,
}

/// An image name and its target. The target need not be runnable on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NameRecord {
    /// A name with either a tag or a digest.
    pub name: Reference,
    /// The digest of the manifest or index.
    pub digest: Digest,
    /// The media type of the manifest or index.
    pub media_type: String,
    pub size: u64,
    /// Whether the image is in the registry of the cluster whose masters serve this store, as every pushed image is.
    /// Only set for names with a digest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pushed: bool,
    /// Whether the name was removed on this host but remains in the cluster's registry. Such a name resolves to no
    /// [`Image`] until it is set again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster_only: bool,
}

impl Image {
    /// Returns the API's `imageID`: a name with a digest if there is one, otherwise the image ID.
    pub fn image_id(&self) -> String {
        self.digests
            .first()
            .map_or_else(|| self.id.to_string(), Reference::to_string)
    }

    /// Returns all names in the order of `node.status.images`: names with digests first, then names with tags.
    pub fn all_names(&self) -> Vec<String> {
        self.digests
            .iter()
            .chain(&self.names)
            .map(Reference::to_string)
            .collect()
    }

    /// Returns the configured user, or an empty string if there is none.
    pub fn user(&self) -> &str {
        self.config
            .config()
            .as_ref()
            .and_then(|config| config.user().as_deref())
            .unwrap_or("")
    }
}

impl Store {
    /// Returns all images that can run on this host, sorted by name. Broken images are logged and skipped.
    ///
    /// Artifacts that are not images are skipped silently. So are untagged manifests that belong to an index: clients
    /// push those one by one, and they are not dangling images.
    ///
    /// # Errors
    /// Fails if the names cannot be read.
    pub fn list(&self) -> Result<Vec<Image>, StoreError> {
        let mut by_target: BTreeMap<Digest, Vec<NameRecord>> = BTreeMap::new();
        let mut indexed_manifests = BTreeSet::new();
        for record in self.names()? {
            if is_index(&record.media_type) {
                let index = self
                    .read_blob(&record.digest)
                    .ok()
                    .and_then(|bytes| serde_json::from_slice(&bytes).ok())
                    .unwrap_or_default();
                indexed_manifests.extend(descriptors(&index, "manifests").map(|(part, _)| part));
            }
            if self.is_visible(&record) {
                by_target.entry(record.digest.clone()).or_default().push(record);
            }
        }
        by_target.retain(|target, records| {
            !indexed_manifests.contains(target) || records.iter().any(|record| record.name.tag().is_some())
        });
        let mut images = Vec::new();
        for (target, records) in by_target {
            match self.image_with_names(&target, &records) {
                Ok(image) => images.push(image),
                Err(StoreError::NoPlatform { .. } | StoreError::Unusable { .. }) => {}
                Err(error) => {
                    tracing::warn!(image = %target, error = crate::error::chain(&error), "Skipped a broken image")
                }
            }
        }
        images.sort_by_cached_key(|image| (image.all_names().pop(), image.target.clone()));
        Ok(images)
    }

    /// Returns the image with this name, if it is stored. A name with a digest matches any image of the same repository
    /// whose index or platform manifest has that digest.
    ///
    /// # Errors
    /// Fails if the stored image is broken. Pulling it again repairs it.
    pub fn get(&self, reference: &Reference) -> Result<Option<Image>, StoreError> {
        let Some(digest) = reference.digest() else {
            return match self.name(reference)?.filter(|record| self.is_visible(record)) {
                Some(record) => self.with_all_names(&record.digest).map(Some),
                None => Ok(None),
            };
        };
        let repository = reference.repository();
        for record in self
            .image_names()?
            .iter()
            .filter(|record| record.name.repository() == repository)
        {
            let has_digest =
                record.digest == *digest || self.parse(&record.digest).is_ok_and(|image| image.manifest == *digest);
            if has_digest {
                return self.with_all_names(&record.digest).map(Some);
            }
        }
        Ok(None)
    }

    /// Looks up an image as a user or the kubelet specifies it: by name, by image ID (with or without `sha256:`), by at
    /// least 4 leading digits of an ID, or by manifest digest. A name such as `cafe` takes precedence over an ID.
    ///
    /// # Errors
    /// Fails if the text is not a valid reference, if a prefix matches several images, or if the stored image is
    /// broken.
    pub fn find(&self, text: &str) -> Result<Option<Image>, StoreError> {
        let digits = text
            .strip_prefix("sha256:")
            .or_else(|| text.strip_prefix("sha512:"))
            .unwrap_or(text);
        if digits.len() >= 4
            && digits.len() <= 128
            && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        {
            if digits == text
                && let Ok(name) = Reference::parse(text)
                && let Some(image) = self.get(&name)?
            {
                return Ok(Some(image));
            }

            let mut candidates = self.list()?;
            candidates.retain(|image| {
                [&image.id, &image.target, &image.manifest]
                    .iter()
                    .any(|digest| digest.hex().starts_with(digits))
            });
            match candidates.len() {
                0 if Digest::from_hex(digits).is_ok() => return Ok(None),
                0 => {}
                1 => return Ok(candidates.pop()),
                count if candidates.iter().any(|image| image.id != candidates[0].id) => {
                    return Err(StoreError::AmbiguousId {
                        prefix: digits.to_owned(),
                        count,
                    });
                }
                _ => return Ok(candidates.pop()),
            }
        }
        match Reference::parse(text) {
            Ok(reference) => self.get(&reference),
            Err(source) => Err(StoreError::Reference {
                name: text.to_owned(),
                source,
            }),
        }
    }

    /// Returns all names with their targets, sorted by name.
    ///
    /// # Errors
    /// Fails if the names cannot be read.
    pub fn names(&self) -> Result<Vec<NameRecord>, StoreError> {
        let mut names = self.name_records()?.readable;
        names.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(names)
    }

    fn image_names(&self) -> Result<Vec<NameRecord>, StoreError> {
        Ok(self
            .names()?
            .into_iter()
            .filter(|record| self.is_visible(record))
            .collect())
    }

    pub(crate) fn is_visible(&self, record: &NameRecord) -> bool {
        self.for_cluster || !record.cluster_only
    }

    pub(crate) fn name_records(&self) -> Result<Records<NameRecord>, StoreError> {
        read_records(&self.path("names"))
    }

    /// Returns the record of exactly this name.
    ///
    /// # Errors
    /// Fails if the record cannot be read.
    pub fn name(&self, name: &Reference) -> Result<Option<NameRecord>, StoreError> {
        read_record(&self.name_path(name))
    }

    /// Points a name at a stored manifest or index. A name with both a tag and a digest is stored as two names.
    ///
    /// # Errors
    /// Fails if the target is not stored or a file system operation fails.
    pub fn set_name(&self, name: &Reference, target: &Digest, lease: &Lease) -> Result<NameRecord, StoreError> {
        lease.protect(target)?;
        let bytes = self.read_blob(target)?;
        let media_type = media_type_of(&bytes, target)?;
        let mut record = NameRecord {
            name: name.clone(),
            digest: target.clone(),
            media_type,
            size: bytes.len() as u64,
            pushed: false,
            cluster_only: false,
        };
        for single_name in single_names(name) {
            record.pushed = self.is_pushed(&single_name)?;
            record.name = single_name;
            self.write_name(&record)?;
        }
        Ok(record)
    }

    pub(crate) fn is_pushed(&self, name: &Reference) -> Result<bool, StoreError> {
        Ok(name.digest().is_some() && self.name(name)?.is_some_and(|record| record.pushed))
    }

    fn write_name(&self, record: &NameRecord) -> Result<(), StoreError> {
        self.write_file(
            &self.name_path(&record.name),
            &serde_json::to_vec(record).expect("serialization cannot fail: all map keys are strings"),
        )
    }

    /// Updates a name's record but keeps the file's modification time, which records when the name was set to its
    /// target.
    pub(crate) fn amend_name(&self, record: &NameRecord) -> Result<(), StoreError> {
        let path = self.name_path(&record.name);
        let modified_at = fs::metadata(&path)
            .and_then(|meta| meta.modified())
            .during("stat", &path)?;
        self.write_name(record)?;
        File::open(&path)
            .and_then(|file| file.set_times(FileTimes::new().set_modified(modified_at)))
            .during("set the time of", &path)
    }

    /// Adds a name to an image, and records a claim for the name.
    ///
    /// # Errors
    /// Fails if a file system operation fails.
    pub fn tag(&self, image: &Image, name: &Reference) -> Result<(), StoreError> {
        let lease = self.lease()?;
        self.set_and_claim(name, &image.target, &lease).map(drop)
    }

    /// Removes one name and returns whether it existed. Once an image has no names, the next `gc` removes its content.
    ///
    /// # Errors
    /// Fails if the name's file cannot be removed.
    pub fn untag(&self, name: &Reference) -> Result<bool, StoreError> {
        let mut found = false;
        for single_name in single_names(name) {
            let path = self.name_path(&single_name);
            match fs::remove_file(&path) {
                Ok(()) => found = true,
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(error).during("remove", &path),
            }
        }
        Ok(found)
    }

    /// Records that a container started from the image at `now`.
    ///
    /// # Errors
    /// Fails if a file system operation fails.
    pub fn mark_used(&self, image: &Image, now: SystemTime) -> Result<(), StoreError> {
        let path = self.path("used").join(image.manifest.hex());
        let file = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .during("create", &path)?;
        file.set_times(FileTimes::new().set_modified(now))
            .during("set the time of", &path)
    }

    /// Reads a target's manifest and configuration. The names and times of the result are left empty.
    pub(crate) fn parse(&self, target: &Digest) -> Result<Arc<Image>, StoreError> {
        if let Some(image) = self.inner.parsed.lock().get(target)
            && self.has_blob(&image.manifest, None)
        {
            return Ok(Arc::clone(image));
        }
        let image = Arc::new(self.parse_uncached(target)?);
        let mut parsed = self.inner.parsed.lock();
        parsed.insert(target.clone(), Arc::clone(&image));
        Ok(image)
    }

    fn parse_uncached(&self, target: &Digest) -> Result<Image, StoreError> {
        let manifest_digest = self.platform_manifest(target)?;
        let (manifest, manifest_bytes) = self.manifest(&manifest_digest)?;
        let id = descriptor_digest(manifest.config())?;
        let config_bytes = self.read_blob(&id)?;
        let config_media_type = manifest.config().media_type().to_string();
        let config: ImageConfiguration = crate::oci_json::read(&config_bytes).map_err(|source| {
            match CONFIG_TYPES.contains(&config_media_type.as_str()) {
                true => StoreError::Invalid {
                    what: "image configuration",
                    digest: id.clone(),
                    source,
                },
                // For example a Helm chart, a signature or a build cache.
                false => StoreError::Unusable {
                    what: "artifact",
                    digest: manifest_digest.clone(),
                    problem: format!("not a container image: its configuration has media type {config_media_type}"),
                },
            }
        })?;
        let diff_ids = config.rootfs().diff_ids();
        if diff_ids.len() != manifest.layers().len() {
            let problem = format!(
                "it has {} layers, but its configuration lists {}",
                manifest.layers().len(),
                diff_ids.len()
            );
            return Err(StoreError::Unusable {
                what: "image manifest",
                digest: manifest_digest,
                problem,
            });
        }
        if diff_ids.len() > LAYERS_MAX {
            let problem = format!(
                "it has {} layers, but overlayfs supports at most {LAYERS_MAX}",
                diff_ids.len()
            );
            return Err(StoreError::Unusable {
                what: "image manifest",
                digest: manifest_digest,
                problem,
            });
        }
        let mut layers = Vec::with_capacity(diff_ids.len());
        for (descriptor, diff_id) in manifest.layers().iter().zip(diff_ids) {
            let diff_id = parse_digest(diff_id)?;
            let media_type = descriptor.media_type().to_string();
            layers.push(Layer {
                digest: descriptor_digest(descriptor)?,
                media_type,
                size: descriptor.size(),
                diff_id,
            });
        }
        // The layer sizes come from the manifest and are not verified here.
        let size_bytes = layers
            .iter()
            .map(|layer| layer.size)
            .fold(manifest_bytes + config_bytes.len() as u64, u64::saturating_add);
        Ok(Image {
            id,
            target: target.clone(),
            manifest: manifest_digest,
            names: Vec::new(),
            digests: Vec::new(),
            size_bytes,
            layers,
            config: Arc::new(config),
            tagged: None,
            last_used: None,
        })
    }

    /// Resolves a target to the manifest for this platform, which need not be stored.
    pub(crate) fn platform_manifest(&self, target: &Digest) -> Result<Digest, StoreError> {
        let (mut digest, mut bytes, mut depth) = (target.clone(), self.read_blob(target)?, 0);
        while let Some(entry) = entry_for_this_machine(&bytes, &digest, depth)? {
            if !self.has_blob(&entry, None) {
                return Ok(entry);
            }
            (bytes, digest, depth) = (self.read_blob(&entry)?, entry, depth + 1);
        }
        Ok(digest)
    }

    pub(crate) fn manifest(&self, digest: &Digest) -> Result<(ImageManifest, u64), StoreError> {
        let bytes = self.read_blob(digest)?;
        let manifest = crate::oci_json::read(&bytes).map_err(|source| StoreError::Invalid {
            what: "image manifest",
            digest: digest.clone(),
            source,
        })?;
        Ok((manifest, bytes.len() as u64))
    }

    fn with_all_names(&self, target: &Digest) -> Result<Image, StoreError> {
        let records: Vec<NameRecord> = self
            .image_names()?
            .into_iter()
            .filter(|record| record.digest == *target)
            .collect();
        self.image_with_names(target, &records)
    }

    fn image_with_names(&self, target: &Digest, records: &[NameRecord]) -> Result<Image, StoreError> {
        let mut image = Image::clone(&*self.parse(target)?);
        let mut digests = BTreeSet::new();
        for record in records {
            digests.insert(record.name.with_digest(target.clone()));
            if record.name.tag().is_some() {
                image.names.push(record.name.clone());
            }
            let tagged_at = fs::metadata(self.name_path(&record.name))
                .and_then(|meta| meta.modified())
                .ok();
            image.tagged = image.tagged.max(tagged_at);
        }
        image.digests = digests.into_iter().collect();
        image.last_used = fs::metadata(self.path("used").join(image.manifest.hex()))
            .and_then(|meta| meta.modified())
            .ok();
        Ok(image)
    }

    pub(crate) fn name_path(&self, name: &Reference) -> std::path::PathBuf {
        self.path("names").join(Digest::of(name.to_string().as_bytes()).hex())
    }
}

/// Returns the media type that a manifest or index declares, or infers it from the fields that are present.
pub(crate) fn media_type_of(bytes: &[u8], digest: &Digest) -> Result<String, StoreError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct ManifestFields {
        media_type: Option<String>,
        manifests: Option<serde::de::IgnoredAny>,
        config: Option<serde::de::IgnoredAny>,
    }
    let fields: ManifestFields = serde_json::from_slice(bytes).map_err(|source| StoreError::Invalid {
        what: "image manifest",
        digest: digest.clone(),
        source,
    })?;
    let media_type = match fields.media_type.filter(|text| !text.is_empty()) {
        Some(media_type) => media_type,
        None if fields.manifests.is_some() => "application/vnd.oci.image.index.v1+json".to_owned(),
        None if fields.config.is_some() => "application/vnd.oci.image.manifest.v1+json".to_owned(),
        None => {
            let problem = "it is neither a manifest nor an index".to_owned();
            return Err(StoreError::Unusable {
                what: "image manifest",
                digest: digest.clone(),
                problem,
            });
        }
    };
    Ok(media_type)
}

/// Returns the entry for this platform if the document is an index. `depth` is the number of indexes above it.
pub(crate) fn entry_for_this_machine(
    bytes: &[u8],
    digest: &Digest,
    depth: usize,
) -> Result<Option<Digest>, StoreError> {
    if !is_index(&media_type_of(bytes, digest)?) {
        return Ok(None);
    }
    if depth >= INDEX_DEPTH_MAX {
        return Err(StoreError::Unusable {
            what: "image index",
            digest: digest.clone(),
            problem: format!("more than {INDEX_DEPTH_MAX} indexes are nested"),
        });
    }
    let index: ImageIndex = serde_json::from_slice(bytes).map_err(|source| StoreError::Invalid {
        what: "image index",
        digest: digest.clone(),
        source,
    })?;
    let entry = Platform::of_this_machine().choose(digest, index.manifests())?;
    descriptor_digest(entry).map(Some)
}

/// Whether the media type is that of a list of manifests.
pub(crate) fn is_index(media_type: &str) -> bool {
    media_type == "application/vnd.oci.image.index.v1+json"
        || media_type == "application/vnd.docker.distribution.manifest.list.v2+json"
}

pub(crate) fn descriptor_digest(descriptor: &Descriptor) -> Result<Digest, StoreError> {
    parse_digest(descriptor.digest().as_ref())
}

pub(crate) fn parse_digest(text: &str) -> Result<Digest, StoreError> {
    text.parse().map_err(|source| StoreError::Digest {
        text: text.to_owned(),
        source,
    })
}

/// Splits a name with both a tag and a digest into two names. Any other name is returned unchanged.
pub(crate) fn single_names(name: &Reference) -> Vec<Reference> {
    match (name.tag(), name.digest()) {
        (Some(tag), Some(digest)) => {
            let tagged = name.with_tag(tag).expect("a parsed reference has a valid tag");
            vec![tagged, name.with_digest(digest.clone())]
        }
        _ => vec![name.clone()],
    }
}

/// Returns the chain IDs of a configuration's layers, bottom first. The result is empty if `config` is not an image
/// configuration.
pub(crate) fn chain_digests(config: &[u8]) -> Vec<Digest> {
    let value: serde_json::Value = serde_json::from_slice(config).unwrap_or_default();
    let diff_ids = value
        .pointer("/rootfs/diff_ids")
        .and_then(|list| list.as_array())
        .cloned()
        .unwrap_or_default();
    let mut chains: Vec<Digest> = Vec::with_capacity(diff_ids.len());
    for diff_id in diff_ids
        .iter()
        .filter_map(|text| text.as_str())
        .filter_map(|text| text.parse().ok())
    {
        chains.push(crate::layers::chain_id(chains.last(), &diff_id));
    }
    chains
}

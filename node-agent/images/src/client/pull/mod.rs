//! Pulling an image from a registry.

mod blobs;
mod content;
mod manifests;
mod resolve;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{TryStreamExt, stream};
use oci_spec::image::ImageManifest;
use parking_lot::Mutex;

use self::blobs::external_urls;
pub use self::content::fetch_content;
use self::resolve::Candidates;
use super::retry::Retries;
use crate::digest::Digest;
use crate::download::PartialDownloads;
use crate::error::{StoreError, chain};
use crate::fetch::Remote;
use crate::image::{Image, descriptor_digest};
use crate::lease::Lease;
use crate::mount_permission::is_root_without_mounts;
use crate::progress::{Event, Progress};
use crate::reference::Reference;
use crate::registry::mark_fresh;
use crate::remote::RegistryOptions;
use crate::store::Store;
use crate::{CONFIG_BYTES_MAX, LAYERS_MAX, clock};

/// An error from a pull. The messages match containerd's, which Kubernetes users know.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// No registry has the image.
    #[error("failed to pull and unpack image \"{name}\": failed to resolve reference \"{name}\": {name}: not found")]
    NotFound {
        /// The full image name.
        name: String,
    },
    /// The registry denied access with the available credentials.
    #[error(
        "failed to pull and unpack image \"{name}\": failed to resolve reference \"{name}\": pull access denied, repository does not exist or \
         may require authorization: server message: {reason}"
    )]
    Denied {
        /// The full image name.
        name: String,
        /// The registry's error message.
        reason: String,
    },
    /// No registry could be reached, or none returned a usable response.
    #[error("failed to pull and unpack image \"{name}\": failed to resolve reference \"{name}\": {reason}")]
    Resolve {
        /// The full image name.
        name: String,
        /// The cause, including the address.
        reason: String,
    },
    /// A blob could not be fetched.
    #[error("failed to pull and unpack image \"{name}\": failed to copy {blob}: {reason}")]
    Copy {
        /// The full image name.
        name: String,
        blob: Digest,
        reason: String,
    },
    /// The image cannot be stored or used: it is for another platform, it is broken, or the disk is full.
    #[error("failed to pull and unpack image \"{name}\"")]
    Store {
        /// The full image name.
        name: String,
        source: StoreError,
    },
}

/// The number of blobs that are downloaded concurrently.
const PARALLEL_BLOBS: usize = 3;
const RETRIES: Retries = Retries {
    attempts_max: 5,
    only_on_request: false,
};

/// Pulls an image and extracts it. Blobs that are already stored are skipped, and an interrupted pull is resumed.
///
/// # Errors
/// Returns a [`PullError`] if the image cannot be resolved, downloaded or stored. Lost connections have already been
/// retried, and the caller decides about further retries.
pub fn pull<'a>(
    store: &'a Store,
    reference: &'a Reference,
    options: &'a RegistryOptions,
    progress: Progress,
) -> BoxFuture<'a, Result<Image, PullError>> {
    Box::pin(async move {
        let lease = Arc::new(blocking(store, reference, |store| store.lease()).await?);
        let partial_downloads = PartialDownloads::default();
        let outcome = Pull {
            store,
            reference,
            progress,
            lease: Arc::clone(&lease),
            partial_downloads: partial_downloads.clone(),
            manifests: Mutex::default(),
        }
        .run(options)
        .await;
        if let Err(error) = &outcome {
            let written = lease.written();
            drop(lease);
            // If the image is unusable, free its disk space. If the pull was only interrupted, keep the content,
            // including partial blobs, so that the next attempt can resume.
            let is_permanent = matches!(error, PullError::Store { .. });
            let cleanup = blocking(store, reference, move |store| match is_permanent {
                true => partial_downloads.abandon().and(store.roll_back(&written, clock::now())),
                false => written.iter().try_for_each(|digest| mark_fresh(store, digest)),
            });
            if let Err(error) = cleanup.await {
                tracing::warn!(image = %reference, error = chain(&error), "Could not clean up after a failed pull");
            }
        }
        outcome
    })
}

struct Pull<'a> {
    store: &'a Store,
    reference: &'a Reference,
    progress: Progress,
    lease: Arc<Lease>,
    partial_downloads: PartialDownloads,
    /// The manifests and indexes that have been fetched, so that the next source need not send them again.
    manifests: Mutex<HashMap<Digest, Vec<u8>>>,
}

impl Pull<'_> {
    async fn run(self, options: &RegistryOptions) -> Result<Image, PullError> {
        let mut candidates = Candidates::new(self.reference, options);
        loop {
            let (source, target, bytes) = self.resolve(&mut candidates).await?;
            match self.copy_from(source, target, bytes).await {
                // A mirror may have only a part of the image, or respond with a web page.
                Err(
                    error @ (PullError::Copy { .. }
                    | PullError::Store {
                        source: StoreError::Invalid { .. } | StoreError::Corrupt { .. },
                        ..
                    }),
                ) if candidates.has_fallback() => {
                    tracing::warn!(error = chain(&error), "Could not use a mirror");
                    candidates.record_failure(&chain(&error));
                    self.partial_downloads.release_all();
                }
                outcome => return outcome,
            }
        }
    }

    async fn copy_from(&self, source: Remote, target: Digest, bytes: Vec<u8>) -> Result<Image, PullError> {
        let (manifest, documents) = self.manifest_for_platform(&source, &target, bytes).await?;
        self.fetch_blobs(&source, &manifest).await?;
        // Store the manifests last. A manifest protects the blobs that it refers to, and the blobs of an abandoned pull
        // must not stay protected.
        for (digest, bytes) in documents {
            self.store_manifest(&digest, bytes).await?;
        }
        if let Err(error) = self.unpack(&target).await {
            // If a stored blob was corrupt, it has now been removed. Download it again, once.
            if !matches!(
                error,
                PullError::Store {
                    source: StoreError::Corrupt { .. } | StoreError::MissingBlob { .. },
                    ..
                }
            ) {
                return Err(error);
            }
            self.fetch_blobs(&source, &manifest).await?;
            self.unpack(&target).await?;
        }
        let (name, lease) = (self.reference.clone(), Arc::clone(&self.lease));
        let image = blocking(self.store, self.reference, move |store| {
            store.set_name(&name, &target, &lease)?;
            store.get(&name)?.ok_or(StoreError::MissingBlob { digest: target })
        })
        .await?;
        self.progress.report(Event::Done {
            digest: image.target.clone(),
            names: vec![self.reference.to_string()],
        });
        Ok(image)
    }

    async fn fetch_blobs(&self, source: &Remote, manifest: &ImageManifest) -> Result<(), PullError> {
        let unusable = |problem: String| {
            let digest = descriptor_digest(manifest.config())?;
            Err(StoreError::Unusable {
                what: "image with configuration",
                digest,
                problem,
            })
        };
        let checked = match (manifest.config().size(), manifest.layers().len()) {
            (bytes, _) if bytes > CONFIG_BYTES_MAX => unusable(format!(
                "the image's config blob is larger than {} MiB",
                CONFIG_BYTES_MAX >> 20
            )),
            (_, layers) if layers > LAYERS_MAX => unusable(format!(
                "it has {layers} layers, but overlayfs supports at most {LAYERS_MAX}"
            )),
            _ => Ok(()),
        };
        checked.map_err(|source| self.store_error(source))?;
        let mut missing_blobs = Vec::new();
        let mut seen = HashSet::new();
        for descriptor in std::iter::once(manifest.config()).chain(manifest.layers()) {
            let digest = descriptor_digest(descriptor).map_err(|source| self.store_error(source))?;
            if !seen.insert(digest.clone()) {
                continue;
            }
            self.lease.protect(&digest).map_err(|source| self.store_error(source))?;
            if self.store.has_blob(&digest, Some(descriptor.size())) {
                self.progress.report(Event::BlobPresent {
                    digest,
                    bytes: descriptor.size(),
                });
            } else {
                missing_blobs.push((digest, descriptor.size(), external_urls(descriptor)));
            }
        }
        let bytes_total = missing_blobs
            .iter()
            .map(|(_, size, _)| *size)
            .fold(0, u64::saturating_add);
        self.progress.report(Event::Started {
            layers: manifest.layers().len(),
            bytes_total,
        });
        stream::iter(missing_blobs.into_iter().map(Ok))
            .try_for_each_concurrent(PARALLEL_BLOBS, |(digest, size, urls)| {
                self.fetch_blob(source, digest, size, urls)
            })
            .await
    }

    async fn unpack(&self, target: &Digest) -> Result<(), PullError> {
        let (target, progress) = (target.clone(), self.progress.clone());
        blocking(self.store, self.reference, move |store| {
            if is_root_without_mounts() {
                return Ok(());
            }
            store.unpack(&*store.parse(&target)?, &progress).map(drop)
        })
        .await
    }

    async fn store_manifest(&self, digest: &Digest, bytes: Vec<u8>) -> Result<(), PullError> {
        let (lease, algorithm) = (Arc::clone(&self.lease), digest.algorithm());
        blocking(self.store, self.reference, move |store| {
            store.write_blob_with_algorithm(algorithm, &bytes, &lease).map(drop)
        })
        .await
    }

    fn store_error(&self, source: StoreError) -> PullError {
        PullError::Store {
            name: self.reference.to_string(),
            source,
        }
    }

    fn copy_error(&self, blob: &Digest, reason: String) -> PullError {
        PullError::Copy {
            name: self.reference.to_string(),
            blob: blob.clone(),
            reason,
        }
    }
}

/// Runs a store operation on a blocking thread.
async fn blocking<T: Send + 'static>(
    store: &Store,
    reference: &Reference,
    work: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, PullError> {
    let store = store.clone();
    let outcome = tokio::task::spawn_blocking(move || work(&store)).await;
    match outcome {
        Ok(outcome) => outcome.map_err(|source| PullError::Store {
            name: reference.to_string(),
            source,
        }),
        Err(error) => Err(PullError::Resolve {
            name: reference.to_string(),
            reason: error.to_string(),
        }),
    }
}

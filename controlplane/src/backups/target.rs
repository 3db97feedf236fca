//! Backup storage: a directory or an S3 bucket. Backups are written atomically.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use object_store::aws::AmazonS3Builder;
use object_store::path::Path as Key;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt as _};
use trierarch_primitives::atomic_file::{self, Durability};
use trierarch_primitives::stored;
use trierarch_raft::backup::Backup;
use trierarch_supervision::spawn_blocking;

use super::plan;

/// `Spec:` S3 allows 10,000 parts of at least 5 MiB. Some providers require all parts except the last to have the same
/// size.
const PART_BYTES: usize = 5 << 20;
/// One of these variables must select the credentials. Otherwise `object_store` would wait for an instance metadata
/// service, which most hosts do not have.
const CREDENTIAL_VARIABLES: [&str; 3] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_METADATA_ENDPOINT",
];

#[derive(Clone, Debug)]
pub enum Target {
    Directory(PathBuf),
    Bucket { store: Arc<dyn ObjectStore>, prefix: Key },
}

impl Target {
    /// Opens a target given as a path or as `s3://BUCKET/PREFIX`. S3 settings come from the `AWS_*` environment
    /// variables.
    ///
    /// # Errors
    /// Fails if the URL has another scheme or the S3 settings are missing.
    pub fn open(text: &str) -> anyhow::Result<Self> {
        let Some((scheme, location)) = text.split_once("://") else {
            return Ok(Self::Directory(text.into()));
        };
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        ensure!(
            scheme.eq_ignore_ascii_case("s3") && !bucket.is_empty(),
            "{text} is neither a path nor s3://BUCKET/PREFIX"
        );
        ensure!(
            CREDENTIAL_VARIABLES.iter().any(|name| std::env::var_os(name).is_some()),
            "{text} needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment, and AWS_REGION or AWS_ENDPOINT_URL"
        );
        // An endpoint uses plain HTTP only if the user configured it so. Not every provider supports bulk deletion.
        let store = AmazonS3Builder::from_env()
            .with_bucket_name(bucket)
            .with_allow_http(true)
            .with_disable_bulk_delete(true)
            .build()?;
        Ok(Self::Bucket {
            store: Arc::new(store),
            prefix: Key::parse(prefix)?,
        })
    }

    /// Lists the names of the files in the target.
    ///
    /// # Errors
    /// Fails if the target cannot be reached or read.
    pub async fn list(&self) -> anyhow::Result<Vec<String>> {
        match self.clone() {
            Self::Directory(path) => {
                let files = spawn_blocking(move || stored::entries(&path)).await??;
                Ok(files
                    .iter()
                    .filter_map(|file| Some(file.file_name()?.to_str()?.to_owned()))
                    .collect())
            }
            Self::Bucket { store, prefix } => {
                let objects = store.list_with_delimiter(Some(&prefix)).await?.objects;
                Ok(objects
                    .iter()
                    .filter_map(|object| object.location.filename())
                    .map(str::to_owned)
                    .collect())
            }
        }
    }

    /// Returns a local file with the backup that the target names, or with the newest backup in it. A backup in a
    /// bucket is downloaded to `scratch`.
    ///
    /// # Errors
    /// Fails if there is no backup or it cannot be read.
    pub async fn fetch(&self, scratch: &Path) -> anyhow::Result<PathBuf> {
        let newest = async || {
            let names = self.list().await?;
            let chosen = plan::newest(&names, crate::clock::now());
            let skipped = plan::newest(&names, jiff::Timestamp::MAX);
            if chosen != skipped {
                tracing::warn!(
                    chosen,
                    skipped,
                    "Skipped a backup that is dated in the future: check this machine's clock"
                );
            }
            anyhow::Ok(chosen.map(str::to_owned))
        };
        match self {
            Self::Directory(path) if path.is_dir() => Ok(path.join(
                newest()
                    .await?
                    .context("the directory contains no scheduled backup: specify a backup file")?,
            )),
            Self::Directory(file) => Ok(file.clone()),
            Self::Bucket { store, prefix } => {
                let key = newest()
                    .await?
                    .map_or_else(|| prefix.clone(), |name| prefix.clone().join(name));
                let (mut chunks, mut file) = (store.get(&key).await?.into_stream(), create(scratch)?);
                while let Some(chunk) = chunks.try_next().await? {
                    file.write_all(&chunk)?;
                }
                Ok(scratch.to_owned())
            }
        }
    }

    pub(super) async fn put(&self, name: &str, backup: Backup) -> anyhow::Result<()> {
        match self.clone() {
            Self::Directory(directory) => {
                let name = name.to_owned();
                Ok(spawn_blocking(move || write(&directory, &name, backup)).await??)
            }
            Self::Bucket { store, prefix } => {
                let mut upload = store.put_multipart(&prefix.join(name)).await?;
                let sent = send(&mut *upload, backup).await;
                if sent.is_err() {
                    let _the_first_error_counts = upload.abort().await;
                }
                sent
            }
        }
    }

    pub(super) async fn delete(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Self::Directory(directory) => Ok(tokio::fs::remove_file(directory.join(name)).await?),
            Self::Bucket { store, prefix } => Ok(store.delete(&prefix.clone().join(name)).await?),
        }
    }
}

/// Creates a file that only its owner can read, because a backup contains every Secret.
fn create(path: &Path) -> io::Result<fs::File> {
    let _left_by_a_killed_process = fs::remove_file(path);
    fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

fn write(directory: &Path, name: &str, mut backup: Backup) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let partial = directory.join(format!(
        ".partial-{}-{}",
        backup.header().cluster_id,
        backup.header().node_id
    ));
    let file = create(&partial)?;
    atomic_file::fill_and_rename(file, &partial, &directory.join(name), Durability::Synced, &mut |file| {
        backup.try_for_each(|chunk| file.write_all(&chunk?))
    })
}

async fn send(upload: &mut dyn MultipartUpload, backup: Backup) -> anyhow::Result<()> {
    let (sender, mut chunks) = tokio::sync::mpsc::channel(1);
    let reading = spawn_blocking(move || backup.into_iter().all(|chunk| sender.blocking_send(chunk).is_ok()));
    let mut buffer = bytes::BytesMut::new();
    while let Some(chunk) = chunks.recv().await {
        buffer.extend_from_slice(&chunk?);
        while buffer.len() > PART_BYTES {
            upload.put_part(buffer.split_to(PART_BYTES).freeze().into()).await?;
        }
    }
    reading.await?;
    upload.put_part(buffer.freeze().into()).await?;
    upload.complete().await?;
    Ok(())
}

//! Busybox images that a test builds in memory and pushes to the masters' registry.

use anyhow::{Context as _, Result};
use hyper::Method;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trierarch_client::{Client, Error, Request, Response};

/// The media type of an image's manifest.
pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const BLOB: &str = "application/octet-stream";
const COMMANDS: [&str; 11] = [
    "sh", "cat", "sleep", "httpd", "wget", "nslookup", "yes", "head", "true", "sync", "timeout",
];
/// The registry host in image names. A node that does not find an image on the masters falls back to this registry,
/// which is its own loopback address.
const HOST: &str = "localhost";

/// An image with the tag `1` and two layers: busybox, and the file `/own`.
pub struct Image {
    repository: String,
    /// The configuration and the layers, with their digests.
    blobs: [(String, Vec<u8>); 3],
    manifest: Vec<u8>,
}

/// Returns the name by which pods refer to the image of a repository.
pub fn name(repository: &str) -> String {
    format!("{HOST}/{repository}:1")
}

fn digest(bytes: &[u8]) -> String {
    format!("sha256:{:x}", Sha256::digest(bytes))
}

fn with_digest(bytes: Vec<u8>) -> (String, Vec<u8>) {
    (digest(&bytes), bytes)
}

fn layer(path: &str, content: &[u8], links: &[&str]) -> Result<Vec<u8>> {
    let header = |kind: tar::EntryType, size: usize| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(size as u64);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header
    };
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header(tar::EntryType::Regular, content.len()), path, content)?;
    for link in links {
        archive.append_link(
            &mut header(tar::EntryType::Symlink, 0),
            format!("bin/{link}"),
            format!("/{path}"),
        )?;
    }
    Ok(archive.into_inner()?)
}

impl Image {
    /// Builds an image whose file `/own` has this content.
    ///
    /// # Errors
    /// Returns an error if busybox is not installed.
    pub fn new(repository: &str, content: &[u8]) -> Result<Self> {
        Self::build(repository, &[], content)
    }

    /// Like [`Image::new`], but the content is also appended to busybox, so that a node has neither layer yet.
    ///
    /// # Errors
    /// Returns an error if busybox is not installed.
    pub fn without_shared_layers(repository: &str, content: &[u8]) -> Result<Self> {
        Self::build(repository, content, content)
    }

    fn build(repository: &str, busybox_suffix: &[u8], content: &[u8]) -> Result<Self> {
        let mut busybox = std::fs::read("/bin/busybox").context("this test needs the package busybox-static")?;
        busybox.extend_from_slice(busybox_suffix);
        let base = with_digest(layer("bin/busybox", &busybox, &COMMANDS)?);
        let unique = with_digest(layer("own", content, &[])?);
        let architecture = if cfg!(target_arch = "aarch64") {
            "arm64"
        } else {
            "amd64"
        };
        let config = json!({
            "architecture": architecture, "os": "linux", "config": {"Env": ["PATH=/bin"]},
            "rootfs": {"type": "layers", "diff_ids": [base.0, unique.0]},
        });
        let config = with_digest(config.to_string().into_bytes());
        let descriptor =
            |media: &str, blob: &(String, Vec<u8>)| json!({"mediaType": media, "digest": blob.0, "size": blob.1.len()});
        let layers: Value = [&base, &unique]
            .iter()
            .map(|layer| descriptor("application/vnd.oci.image.layer.v1.tar", layer))
            .collect();
        let manifest = json!({
            "schemaVersion": 2, "mediaType": MANIFEST, "layers": layers,
            "config": descriptor("application/vnd.oci.image.config.v1+json", &config),
        });
        Ok(Self {
            repository: repository.to_owned(),
            blobs: [config, base, unique],
            manifest: manifest.to_string().into_bytes(),
        })
    }

    /// Returns the manifest.
    pub fn manifest(&self) -> &[u8] {
        &self.manifest
    }

    /// Returns the digest and the content of the configuration, and then of each layer.
    pub fn blobs(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.blobs
            .iter()
            .map(|(digest, content)| (digest.as_str(), content.as_slice()))
    }

    /// Returns the path of the layer with `/own`, relative to the content store.
    pub fn unique_layer_path(&self) -> String {
        format!("blobs/{}", self.blobs[2].0.replace(':', "/"))
    }

    async fn send(
        &self,
        client: &Client,
        method: Method,
        tail: &str,
        media: &str,
        body: &[u8],
    ) -> Result<Response, Error> {
        let separator = if tail.contains('?') { '&' } else { '?' };
        let path = format!("/v2/{}/{tail}{separator}ns={HOST}", self.repository);
        client
            .request(Request {
                method,
                content_type: Some(media.to_owned()),
                body: Some(body.to_vec().into()),
                ..Request::get(path)
            })
            .await
    }

    async fn upload(&self, client: &Client, query: &str, body: &[u8]) -> Result<Response, Error> {
        self.send(client, Method::POST, &format!("blobs/uploads/{query}"), BLOB, body)
            .await
    }

    /// Starts an upload that is never finished.
    ///
    /// # Errors
    /// Returns the error of the request.
    pub async fn abandon_upload(&self, client: &Client) -> Result<(), Error> {
        self.upload(client, "", &[]).await.map(drop)
    }

    /// Pushes the image. It can be repeated after an error.
    ///
    /// # Errors
    /// Returns the error of the first request that fails.
    pub async fn push(&self, client: &Client) -> Result<(), Error> {
        for (digest, blob) in &self.blobs {
            if self.upload(client, &format!("?mount={digest}"), &[]).await?.status != 201 {
                self.upload(client, &format!("?digest={digest}"), blob).await?;
            }
        }
        self.send(client, Method::PUT, "manifests/1", MANIFEST, &self.manifest)
            .await
            .map(drop)
    }

    /// Deletes the image from the registry, if it is there.
    ///
    /// # Errors
    /// Returns the error of the request.
    pub async fn delete(&self, client: &Client) -> Result<(), Error> {
        let tail = format!("manifests/{}", digest(&self.manifest));
        match self.send(client, Method::DELETE, &tail, MANIFEST, &[]).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }
}

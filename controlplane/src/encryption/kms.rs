//! The client of a KMS v2 plugin: gRPC on a Unix socket. Each call has its own connection, so the plugin may restart
//! between any two calls.
//!
//! `Spec:` Kubernetes, `k8s.io/kms/apis/v2/api.proto`, and "gRPC over HTTP2".

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use prost::Message;
use trierarch_transport::grpc;

/// The size limit of a response. Kubernetes allows 32 KiB of annotations, and 1 KiB each for a key and its ID.
const RESPONSE_BYTES_MAX: usize = 40 << 10;

/// A configured plugin. Its methods block.
#[derive(Clone)]
pub(super) struct Plugin {
    pub(super) name: String,
    pub(super) socket: PathBuf,
    pub(super) timeout: Duration,
}

#[derive(Message)]
pub(super) struct StatusResponse {
    #[prost(string, tag = "1")]
    pub(super) version: String,
    #[prost(string, tag = "2")]
    pub(super) healthz: String,
    #[prost(string, tag = "3")]
    pub(super) key_id: String,
}

#[derive(Message)]
pub(super) struct EncryptRequest {
    #[prost(bytes, tag = "1")]
    pub(super) plaintext: Vec<u8>,
    #[prost(string, tag = "2")]
    pub(super) uid: String,
}

#[derive(Message)]
pub(super) struct EncryptResponse {
    #[prost(bytes, tag = "1")]
    pub(super) ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    pub(super) key_id: String,
    #[prost(btree_map = "string, bytes", tag = "3")]
    pub(super) annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Message)]
pub(super) struct DecryptRequest {
    #[prost(bytes, tag = "1")]
    pub(super) ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    pub(super) uid: String,
    #[prost(string, tag = "3")]
    pub(super) key_id: String,
    #[prost(btree_map = "string, bytes", tag = "4")]
    pub(super) annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Message)]
pub(super) struct DecryptResponse {
    #[prost(bytes, tag = "1")]
    pub(super) plaintext: Vec<u8>,
}

impl Plugin {
    /// Checks that the plugin is healthy, and returns the ID of the key with which it currently encrypts.
    pub(super) fn key_id(&self) -> anyhow::Result<String> {
        let status: StatusResponse = self.call("Status", Vec::new())?;
        let name = &self.name;
        ensure!(
            ["v2", "v2beta1"].contains(&status.version.as_str()),
            "the KMS plugin {name:?} has the API version {:?} instead of v2",
            status.version
        );
        ensure!(
            status.healthz == "ok",
            "the KMS plugin {name:?} is not healthy: {:?}",
            status.healthz
        );
        ensure!(!status.key_id.is_empty(), "the KMS plugin {name:?} reports no key ID");
        Ok(status.key_id)
    }

    pub(super) fn encrypt(&self, plaintext: &[u8]) -> anyhow::Result<EncryptResponse> {
        let key_id = self.key_id()?;
        let request = EncryptRequest {
            plaintext: plaintext.to_vec(),
            uid: uuid::Uuid::new_v4().to_string(),
        };
        let response: EncryptResponse = self.call("Encrypt", request.encode_to_vec())?;
        ensure!(
            response.key_id == key_id,
            "the KMS plugin {:?} reports the key {key_id:?} but encrypted with {:?}",
            self.name,
            response.key_id
        );
        Ok(response)
    }

    pub(super) fn decrypt(&self, encrypted: EncryptResponse) -> anyhow::Result<Vec<u8>> {
        let request = DecryptRequest {
            ciphertext: encrypted.ciphertext,
            uid: uuid::Uuid::new_v4().to_string(),
            key_id: encrypted.key_id,
            annotations: encrypted.annotations,
        };
        let response: DecryptResponse = self.call("Decrypt", request.encode_to_vec())?;
        Ok(response.plaintext)
    }

    /// Makes a call on a temporary thread, because the caller's thread may already run a tokio runtime.
    fn call<R: Message + Default>(&self, method: &str, request: Vec<u8>) -> anyhow::Result<R> {
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async { tokio::time::timeout(self.timeout, self.exchange(method, request)).await? })
        };
        let response = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, run)?;
            thread.join().map_err(|_panic| anyhow!("the thread panicked"))?
        });
        response.and_then(|bytes| Ok(R::decode(bytes)?)).with_context(|| {
            format!(
                "cannot call {method} of the KMS plugin {:?} at {:?}",
                self.name, self.socket
            )
        })
    }

    async fn exchange(&self, method: &str, message: Vec<u8>) -> anyhow::Result<Bytes> {
        let stream = Box::new(tokio::net::UnixStream::connect(&self.socket).await?);
        let method = format!("v2.KeyManagementService/{method}");
        Ok(grpc::call(stream, "localhost", &method, &message, RESPONSE_BYTES_MAX).await?)
    }
}

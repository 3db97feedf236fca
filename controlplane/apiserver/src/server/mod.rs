//! Serves the API on sockets. A master declares the server's components in its own tree, and [`serve`] runs them alone.

pub(crate) mod connection;
pub(crate) mod housekeeping;
pub(crate) mod http;
pub(crate) mod prepared;
pub mod routes;

use std::mem::ManuallyDrop;
use std::net::SocketAddr;
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use trierarch_api::Registry;
use trierarch_raft::Store;
use trierarch_supervision::Tree;

pub use self::prepared::{Prepared, raise_file_limit};
use crate::apiserver::{ApiServer, SetupError};
use crate::authenticate::x509;
use crate::components;
use crate::config::{Config, Extra};
pub use crate::deprecated::server::*;

/// A running server.
pub struct ServerHandle {
    api: Arc<ApiServer>,
    addresses: Vec<SocketAddr>,
    /// The server continues if its handle is dropped.
    tree: ManuallyDrop<Tree>,
}

impl ServerHandle {
    /// Runs the server's components on their own thread, so that the caller needs no actix system.
    pub(crate) fn start(server: Prepared) -> Self {
        let api = Arc::clone(server.api());
        let addresses = server.addresses.clone();
        let tree = api
            .components
            .start_thread("api", move || components::children(&server));
        Self {
            api,
            addresses,
            tree: ManuallyDrop::new(tree),
        }
    }

    /// Returns the shared server state.
    pub fn api(&self) -> &Arc<ApiServer> {
        &self.api
    }

    /// Returns the addresses that the server listens on.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Shuts down gracefully: closes watches and streams, gives requests a few seconds to finish, and then closes the
    /// connections.
    pub async fn stop(self) {
        self.api.stopping.cancel();
        ManuallyDrop::into_inner(self.tree).stop().await;
    }
}

/// Starts the server.
///
/// # Errors
/// Returns [`SetupError`] if a key, certificate or socket is unusable.
pub fn serve(config: Config, store: Store, registry: Arc<Registry>) -> Result<ServerHandle, SetupError> {
    Prepared::new(config, None, store, registry).map(ServerHandle::start)
}

/// Starts to serve connections for a server that the caller has already used in process.
///
/// # Errors
/// Returns [`SetupError`] if a socket is unusable.
pub fn serve_existing(
    api: Arc<ApiServer>,
    listeners: &[Arc<std::net::TcpListener>],
    handover: Option<UnixListener>,
    tls: Arc<ArcSwap<rustls::ServerConfig>>,
    extra: Option<Extra>,
) -> Result<ServerHandle, SetupError> {
    Prepared::for_server(api, listeners, handover, tls, extra).map(ServerHandle::start)
}

/// Builds a TLS configuration that requests, but does not require, a client certificate from one of these CAs.
///
/// # Errors
/// Returns [`TlsError`] if a certificate or the key is invalid, or if they do not match.
pub fn tls_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    ca_certificates: &[CertificateDer<'static>],
) -> Result<rustls::ServerConfig, TlsError> {
    let provider = Arc::new(trierarch_tls::provider());
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut config = match x509::deferred_verifier(ca_certificates)? {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    }
    .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// An error in building a TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The server certificate or its key is invalid.
    #[error("the server certificate or its key is invalid, or they do not match")]
    Certificate(#[from] rustls::Error),
    /// The client CA certificates are invalid.
    #[error(transparent)]
    Authority(#[from] x509::AuthorityError),
}

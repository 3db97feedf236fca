//! The TLS handshake with clients. It requests a certificate only for hosts that check one, because a browser then
//! shows a dialog.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{Acceptor, NoClientAuth};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use trierarch_tls::KeyPossession;

use super::socket::Lent;
use crate::certificates::{Certificates, HTTP_PROTOCOLS};
use crate::filters::PeerCertificates;
use crate::forward::Proxy;

/// The configurations without and with a request for a client certificate. Each has its own session cache.
#[derive(Clone)]
pub(crate) struct Tls([Arc<ServerConfig>; 2]);

impl Tls {
    pub(crate) fn new(certificates: &Arc<Certificates>) -> io::Result<Self> {
        let config = |verifier: Arc<dyn ClientCertVerifier>| {
            let mut config = ServerConfig::builder_with_provider(trierarch_tls::provider().into())
                .with_safe_default_protocol_versions()
                .map_err(io::Error::other)?
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(certificates.clone());
            config.alpn_protocols = HTTP_PROTOCOLS.map(Vec::from).into();
            io::Result::Ok(Arc::new(config))
        };
        // Each route verifies the chain against its own CAs.
        let requesting = KeyPossession::default();
        Ok(Self([config(Arc::new(NoClientAuth))?, config(Arc::new(requesting))?]))
    }

    pub(super) async fn accept(
        &self,
        socket: Lent,
        proxy: &Proxy,
    ) -> io::Result<(Box<TlsStream<Lent>>, Option<PeerCertificates>)> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let is_requested = proxy
            .routes
            .load()
            .wants_client_certificate(start.client_hello().server_name().unwrap_or_default());
        let stream = start
            .into_stream(Arc::clone(&self.0[usize::from(is_requested)]))
            .await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let certificates = is_requested.then(|| PeerCertificates::new(chain.to_vec()));
        Ok((Box::new(stream), certificates))
    }
}

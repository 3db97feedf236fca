//! TLS for connections to another node's agent. The peer is identified by the node name in its certificate, because a
//! node that runs on the same host as a master has no IP address in its certificate.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use trierarch_api::Subject;

/// Returns a copy of this node's TLS configuration that accepts only the certificate of node `peer`.
pub(super) fn client_config(node_config: &ClientConfig, ca_pem: &[u8], peer: &str) -> ClientConfig {
    let (mut config, mut roots) = (node_config.clone(), RootCertStore::empty());
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca_pem).flatten());
    // Disable resumption: a resumed session would skip the check of the peer's node name.
    config.resumption = Resumption::disabled();
    let algorithms = node_config.crypto_provider().signature_verification_algorithms;
    config.dangerous().set_certificate_verifier(Arc::new(PeerVerifier {
        peer: peer.to_owned(),
        roots,
        algorithms,
    }));
    config
}

#[derive(Debug)]
struct PeerVerifier {
    peer: String,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(leaf)?,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        let is_peer = Subject::of_certificate(leaf).is_ok_and(|subject| subject.node() == Some(self.peer.as_str()));
        is_peer
            .then(ServerCertVerified::assertion)
            .ok_or(Error::InvalidCertificate(CertificateError::NotValidForName))
    }

    trierarch_tls::signature_methods!();
}

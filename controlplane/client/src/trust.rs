//! The cluster's CA certificates, which can be replaced while the TLS configurations that trust them are in use.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::tls::{NonNodeVerifier, TlsError, roots};

/// A replaceable set of CA certificates. As a [`ServerCertVerifier`], it rejects node certificates, like
/// [`crate::tls::config`].
#[derive(Debug)]
pub struct Trust(ArcSwap<Verifiers>);

/// Whether a client must present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    Required,
    Optional,
}

#[derive(Debug)]
struct Verifiers {
    pem: String,
    servers: NonNodeVerifier,
    clients: trierarch_tls::Verifier,
}

#[derive(Debug)]
struct ClientVerifier(Arc<Trust>, ClientAuth);

impl Verifiers {
    fn new(pem: &str) -> Result<Self, TlsError> {
        Ok(Self {
            pem: pem.to_owned(),
            servers: NonNodeVerifier(roots(pem)?),
            clients: roots(pem)?,
        })
    }
}

impl Trust {
    /// Trusts the CA certificates in `pem`.
    ///
    /// # Errors
    /// Returns [`TlsError`] if there is no valid certificate.
    pub fn new(pem: &str) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(Self(ArcSwap::from_pointee(Verifiers::new(pem)?))))
    }

    /// Replaces the CA certificates for new handshakes.
    ///
    /// # Errors
    /// Returns the same errors as [`Trust::new`]. The old certificates then stay in use.
    pub fn replace(&self, pem: &str) -> Result<(), TlsError> {
        self.0.store(Arc::new(Verifiers::new(pem)?));
        Ok(())
    }

    /// Returns the CA certificates as PEM.
    pub fn pem(&self) -> String {
        self.0.load().pem.clone()
    }

    /// Returns a verifier of client certificates. The server must disable session resumption, because a resumed session
    /// is not verified again.
    pub fn client_verifier(self: &Arc<Self>, auth: ClientAuth) -> Arc<dyn ClientCertVerifier> {
        Arc::new(ClientVerifier(Arc::clone(self), auth))
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let servers = &self.0.load().servers;
        servers.verify_server_cert(leaf, intermediates, name, ocsp_response, now)
    }

    trierarch_tls::signature_methods!();
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.1 == ClientAuth::Required
    }

    /// An empty list lets the client present any certificate (`Spec:` RFC 8446, 4.2.4).
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.0.load().clients.verify_client_cert(leaf, intermediates, now)
    }

    trierarch_tls::signature_methods!();
}

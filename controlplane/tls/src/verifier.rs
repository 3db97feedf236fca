//! Verifies the certificates of servers and clients.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore, SignatureScheme,
};
use x509_parser::time::ASN1Time;

use crate::algorithms;
use crate::leaf::Leaf;

/// Accepts a certificate that one of the trusted certificates signed. A server may also present a trusted certificate
/// itself. A client may present no certificate, and is then not authenticated.
#[derive(Debug)]
pub struct Verifier {
    listed: Vec<CertificateDer<'static>>,
    subjects: Vec<DistinguishedName>,
    roots: RootCertStore,
}

/// Accepts every server, for probes and `insecure-skip-tls-verify`. It does not check the signature of the handshake
/// either, because that proves nothing about a certificate that anyone could have made.
#[derive(Debug)]
pub struct AnyServer;

/// Requests a certificate from the named CAs, or from any CA if none is named, and verifies only that the client holds
/// its key. The server must verify the chain after the handshake, when it can explain a refusal to the client.
#[derive(Debug, Default)]
pub struct KeyPossession(pub Vec<DistinguishedName>);

impl Verifier {
    /// Trusts the certificates in `listed`, and skips those that cannot be parsed.
    pub fn new(listed: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());
        Self {
            listed,
            subjects: roots.subjects(),
            roots,
        }
    }

    /// Also trusts the host's CA certificates, which it reads from disk.
    #[must_use]
    pub fn with_host_roots(mut self) -> Self {
        self.roots
            .add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        self
    }

    /// Returns the number of trusted certificates. With none, every peer is refused.
    pub fn root_count(&self) -> usize {
        self.roots.len()
    }

    fn is_listed_and_current(&self, leaf: &CertificateDer<'_>, now: UnixTime) -> bool {
        let is_current = || {
            let now = ASN1Time::from_timestamp(now.as_secs().try_into().ok()?).ok()?;
            Some(
                x509_parser::parse_x509_certificate(leaf)
                    .ok()?
                    .1
                    .validity()
                    .is_valid_at(now),
            )
        };
        self.listed.contains(leaf) && is_current() == Some(true)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let adapted = Leaf::new(leaf);
        let parsed = ParsedCertificate::try_from(&adapted.der)?;
        if !self.is_listed_and_current(leaf, now) {
            adapted.with_algorithms(|all| {
                verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, all)
            })?;
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    crate::signature_methods!();
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let adapted = Leaf::new(leaf);
        let parsed = webpki::EndEntityCert::try_from(&adapted.der).map_err(certificate_error)?;
        let usage = webpki::KeyUsage::client_auth();
        adapted
            .with_algorithms(|all| {
                parsed.verify_for_usage(all, &self.roots.roots, intermediates, now, usage, None, None)
            })
            .map_err(certificate_error)?;
        Ok(ClientCertVerified::assertion())
    }

    crate::signature_methods!();
}

impl ClientCertVerifier for KeyPossession {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.0
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    crate::signature_methods!();
}

/// Converts the errors that have a TLS alert of their own.
fn certificate_error(error: webpki::Error) -> CertificateError {
    match error {
        webpki::Error::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms::supported().supported_schemes()
    }
}

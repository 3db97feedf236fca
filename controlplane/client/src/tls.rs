//! Client TLS configuration: trusts a single CA, and supports rotating the client certificate while connections are
//! open.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use trierarch_api::Subject;
use trierarch_api::subject::SubjectError;
use trierarch_tls::{AnyServer, KeyPairError, Verifier};

/// An invalid certificate or key.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The input is not PEM or does not have the expected content.
    #[error("cannot read {what}: {reason}")]
    Read {
        /// The input that could not be read, such as "private key".
        what: &'static str,
        /// The cause of the failure.
        reason: String,
    },
    /// rustls rejected the certificate or key.
    #[error("invalid TLS certificate or key")]
    Rustls(#[from] rustls::Error),
}

/// A client certificate that can be replaced while it is in use.
pub struct ClientIdentity(ArcSwap<CertifiedKey>);

impl ClientIdentity {
    /// Creates an identity from a PEM certificate chain (leaf first) and a PEM private key.
    ///
    /// # Errors
    /// Returns [`TlsError`] unless the inputs are a certificate chain and its private key.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(Self(ArcSwap::from_pointee(parse_certified_key(
            certificate,
            key,
        )?))))
    }

    /// Replaces the certificate and key. Only new connections use them.
    ///
    /// # Errors
    /// Returns the same errors as [`ClientIdentity::from_pem`]. The old certificate then stays in use.
    pub fn replace(&self, certificate: &str, key: &str) -> Result<(), TlsError> {
        self.0.store(Arc::new(parse_certified_key(certificate, key)?));
        Ok(())
    }
}

impl std::fmt::Debug for ClientIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientIdentity")
    }
}

impl ResolvesClientCert for ClientIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn parse_certified_key(certificate: &str, key: &str) -> Result<CertifiedKey, TlsError> {
    trierarch_tls::certified_key(certificate.as_bytes(), key.as_bytes()).map_err(|error| {
        let what = match error {
            KeyPairError::NoCertificate => "certificates",
            KeyPairError::NoKey => "private key",
            KeyPairError::Unusable(error) => return error.into(),
        };
        TlsError::Read {
            what,
            reason: error.to_string(),
        }
    })
}

/// Parses all certificates in a PEM string.
///
/// # Errors
/// Returns [`TlsError::Read`] if the PEM contains no well-formed certificate.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = trierarch_tls::pem::certificates(pem.as_bytes());
    if found.is_empty() {
        return Err(TlsError::Read {
            what: "certificates",
            reason: "no PEM certificate found".to_owned(),
        });
    }
    Ok(found)
}

/// Creates a configuration for connecting to masters. It trusts only the CA `ca_pem` and presents `identity`. The same
/// CA signs node certificates, but a node certificate is never accepted as a master's, whatever names it contains.
///
/// # Errors
/// Returns [`TlsError`] if the CA certificate cannot be parsed.
pub fn config(ca_pem: &str, identity: Option<Arc<ClientIdentity>>) -> Result<ClientConfig, TlsError> {
    config_with_roots(roots(ca_pem)?, identity)
}

/// Like [`config`], but trusts the host's CA certificates and the additional CA `extra_ca_pem`.
///
/// # Errors
/// Returns [`TlsError`] if `extra_ca_pem` is invalid or there is no CA certificate at all.
pub fn public(extra_ca_pem: Option<&str>, identity: Option<Arc<ClientIdentity>>) -> Result<ClientConfig, TlsError> {
    let extra = extra_ca_pem.map_or_else(|| Ok(Verifier::new(Vec::new())), roots)?;
    let roots = extra.with_host_roots();
    if roots.root_count() == 0 {
        return Err(TlsError::Read {
            what: "the system's CA certificates",
            reason: "none found (install ca-certificates)".to_owned(),
        });
    }
    config_with_roots(roots, identity)
}

pub(crate) fn roots(ca_pem: &str) -> Result<Verifier, TlsError> {
    let roots = Verifier::new(certificates(ca_pem)?);
    if roots.root_count() == 0 {
        return Err(rustls::Error::from(CertificateError::BadEncoding).into());
    }
    Ok(roots)
}

fn config_with_roots(roots: Verifier, identity: Option<Arc<ClientIdentity>>) -> Result<ClientConfig, TlsError> {
    config_with_verifier(Arc::new(NonNodeVerifier(roots)), identity)
}

/// Like [`config`], but with any verifier, such as a [`crate::Trust`].
///
/// # Errors
/// Returns [`TlsError`] if rustls rejects the crypto provider.
pub fn config_with_verifier(
    verifier: Arc<dyn ServerCertVerifier>,
    identity: Option<Arc<ClientIdentity>>,
) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(Arc::new(trierarch_tls::provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(match identity {
        Some(identity) => builder.with_client_cert_resolver(identity),
        None => builder.with_no_client_auth(),
    })
}

/// Like [`config`], but takes the client identity from `base`.
///
/// # Errors
/// Returns [`TlsError`] if the CA certificate cannot be parsed.
pub fn with_identity_of(base: &ClientConfig, ca_pem: &str) -> Result<ClientConfig, TlsError> {
    let mut config = base.clone();
    config
        .dangerous()
        .set_certificate_verifier(Arc::new(NonNodeVerifier(roots(ca_pem)?)));
    Ok(config)
}

/// Performs the standard verification, then rejects node certificates.
#[derive(Debug)]
pub(crate) struct NonNodeVerifier(pub Verifier);

impl ServerCertVerifier for NonNodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self
            .0
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)?;
        match Subject::of_certificate(end_entity) {
            // Servers of other clusters do not need a readable subject. A certificate with an ambiguous subject is
            // rejected too.
            Ok(Subject { common_name, .. }) if common_name.starts_with("system:node:") => Err(NOT_A_MASTER),
            Err(SubjectError::Ambiguous) => Err(NOT_A_MASTER),
            _ => Ok(verified),
        }
    }

    trierarch_tls::signature_methods!();
}

const NOT_A_MASTER: rustls::Error = rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure);

/// Creates a configuration that trusts any server, for `insecure-skip-tls-verify`.
///
/// # Errors
/// Returns [`TlsError`] if rustls rejects the crypto provider.
pub fn insecure(identity: Option<Arc<ClientIdentity>>) -> Result<ClientConfig, TlsError> {
    config_with_verifier(Arc::new(AnyServer), identity)
}

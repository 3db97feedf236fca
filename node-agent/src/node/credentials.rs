//! What the agent knows about the cluster's CAs and service account key, which a rotation changes while it runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt as _;
use jiff::Timestamp;
use rustls::CertificateError;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::sync::{Notify, watch};
use trierarch_client::rotation::{PublicCredentials, is_signed_by_another_key};
use trierarch_client::{Trust, tls};
use x509_parser::parse_x509_certificate;

use super::bootstrap::{self, BootstrapError};

/// The file with the trusted CA certificates, in the directory of the node's certificates.
pub(super) const AUTHORITIES_FILE: &str = "authority.pem";

/// The CAs that the node trusts, and the key that should have signed its pods' tokens.
pub struct Credentials {
    pub(crate) trust: Arc<Trust>,
    pki_dir: PathBuf,
    /// The last response of a master, or `None` if there has been none since the agent started.
    published: watch::Sender<Option<PublicCredentials>>,
    /// Tells the kubelet that some pod has a token from another key.
    pub(crate) outdated_tokens: watch::Sender<()>,
    /// Signals that the published credentials must be read again, because a master uses another CA than expected. The
    /// Node's annotations do not show that to an agent whose certificate the masters refuse.
    pub(crate) unexpected_authority: Notify,
    /// Signals that a master has presented a certificate from a CA that the node does not trust.
    pub(super) unknown_authority: Notify,
}

/// Verifies the certificates of masters, and signals those that the node's newest CA has not issued.
pub(super) struct MasterVerifier(pub(super) Arc<Credentials>);

impl std::fmt::Debug for MasterVerifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MasterVerifier")
    }
}

impl ServerCertVerifier for MasterVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let trust = &self.0.trust;
        let outcome = trust.verify_server_cert(leaf, intermediates, name, ocsp_response, now);
        match &outcome {
            Ok(_) if issuer_position(leaf, &trust.pem()) != Some(0) => self.0.unexpected_authority.notify_one(),
            // The first CAs of all clusters have the same name, so another cluster's causes a bad signature.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => self.0.unknown_authority.notify_one(),
            _ => {}
        }
        outcome
    }

    trierarch_tls::signature_methods!();
}

impl Credentials {
    pub(super) fn new(ca_pem: &str, pki_dir: &Path) -> Result<Arc<Self>, BootstrapError> {
        Ok(Arc::new(Self {
            trust: Trust::new(ca_pem).map_err(|e| BootstrapError::Unusable(e.to_string()))?,
            pki_dir: pki_dir.to_owned(),
            published: watch::Sender::new(None),
            outdated_tokens: watch::Sender::new(()),
            unexpected_authority: Notify::new(),
            unknown_authority: Notify::new(),
        }))
    }

    /// Trusts and saves the CAs that a master has published.
    pub(crate) fn adopt(&self, public: &PublicCredentials) -> Result<(), BootstrapError> {
        self.replace(&public.authorities_pem, Some(public.clone()))
    }

    /// Trusts and saves only the CA that a join token pins, until its masters have published their CAs.
    pub(super) fn adopt_pinned(&self, pem: &str) -> Result<(), BootstrapError> {
        let outcome = self.replace(pem, None);
        let _refused_before_this_change = self.unknown_authority.notified().now_or_never();
        self.unexpected_authority.notify_one();
        outcome
    }

    /// Uses the CAs before it saves them, because a node with a full disk must keep working.
    fn replace(&self, pem: &str, published: Option<PublicCredentials>) -> Result<(), BootstrapError> {
        self.trust
            .replace(pem)
            .map_err(|e| BootstrapError::Unusable(e.to_string()))?;
        self.published.send_replace(published);
        let path = self.pki_dir.join(AUTHORITIES_FILE);
        if !std::fs::read_to_string(&path).is_ok_and(|saved| saved == pem) {
            bootstrap::write(&path, pem)?;
            tracing::info!("Updated the cluster's CA certificates");
        }
        Ok(())
    }

    /// Returns when the saved CAs last changed, or the end of time if that is unknown.
    pub(super) fn changed_at(&self) -> Timestamp {
        let modified = std::fs::metadata(self.pki_dir.join(AUTHORITIES_FILE)).and_then(|file| file.modified());
        modified.map_or(Timestamp::MAX, crate::clock::timestamp)
    }

    /// Returns whether a service account token is known to be from another key than the one that signs now.
    pub(crate) fn is_outdated_token(&self, token: &str) -> bool {
        let published = self.published.borrow();
        published
            .as_ref()
            .is_some_and(|public| is_signed_by_another_key(token, &public.token_key_id))
    }

    /// Returns when the saved certificate `name` expires.
    pub(crate) fn expires_at(&self, name: &str) -> Option<Timestamp> {
        bootstrap::saved_validity(&self.pki_dir, name).map(|(_, not_after)| not_after)
    }

    /// Returns the position of the CA that issued the saved certificate `name` among the trusted CAs.
    fn issuer(&self, name: &str) -> Option<usize> {
        let (certificate, _) = bootstrap::load(&self.pki_dir, name).ok()??;
        issuer_position(tls::certificates(&certificate).ok()?.first()?, &self.trust.pem())
    }

    /// Returns whether the CA that signs new certificates has issued the saved certificate `name`.
    pub(crate) fn is_current(&self, name: &str) -> bool {
        self.issuer(name) == Some(0)
    }

    /// Waits until a master has published another CA than the one that issued the saved certificate `name`.
    pub(super) async fn outdated(&self, name: &str) {
        let mut changes = self.published.subscribe();
        while changes.borrow_and_update().is_none() || self.is_current(name) {
            let _the_sender_outlives_this = changes.changed().await;
        }
    }
}

/// Returns the position of the CA whose key has signed a certificate.
fn issuer_position(certificate_der: &[u8], authorities_pem: &str) -> Option<usize> {
    let (_, leaf) = parse_x509_certificate(certificate_der).ok()?;
    let algorithms = trierarch_tls::provider().signature_verification_algorithms.all;
    let (signed, signature) = (leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
    let has_signed = |key: &[u8]| {
        algorithms
            .iter()
            .any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok())
    };
    tls::certificates(authorities_pem).ok()?.iter().position(|ca| {
        parse_x509_certificate(ca)
            .is_ok_and(|(_, ca)| ca.subject() == leaf.issuer() && has_signed(&ca.public_key().subject_public_key.data))
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    /// Returns a self-signed certificate, which serves as a CA and as a certificate that this CA has issued.
    fn certificate(name: &str) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
    }

    #[test]
    fn a_certificate_is_outdated_once_another_ca_signs() {
        let (dir, old, new) = (tempfile::tempdir().unwrap(), certificate("old"), certificate("new"));
        std::fs::write(dir.path().join("client.pem"), &old).unwrap();
        std::fs::write(dir.path().join("client.key"), "key").unwrap();
        let credentials = Credentials::new(&old, dir.path()).unwrap();
        let publish = |authorities_pem: &str| {
            credentials.adopt(&PublicCredentials {
                authorities_pem: authorities_pem.to_owned(),
                token_key_id: String::new(),
            })
        };
        let state = || credentials.outdated("client").now_or_never().is_some();
        assert!(!state());
        for (pem, expected) in [
            (old.clone(), false),
            // The CA of another cluster has the same name, but another key.
            (certificate("old"), true),
            (format!("{new}{old}"), true),
            (new.clone(), true),
        ] {
            publish(&pem).unwrap();
            assert_eq!(state(), expected);
        }
        publish("not a certificate").unwrap_err();
        assert_eq!(std::fs::read_to_string(dir.path().join(AUTHORITIES_FILE)).unwrap(), new);
        assert_eq!(credentials.trust.pem(), new);
    }

    #[test]
    fn a_handshake_reveals_that_the_masters_have_another_ca() {
        let create = |name: &str| {
            let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            rcgen::CertifiedIssuer::self_signed(params, key).unwrap()
        };
        let (new, old, namesake, other) = (create("new"), create("old"), create("new"), create("other"));
        let credentials = Credentials::new(&(new.pem() + old.pem().as_str()), Path::new("")).unwrap();
        let verifier = MasterVerifier(Arc::clone(&credentials));
        for (ca, expected) in [
            (new, [true, false, false]),
            (old, [true, true, false]),
            (namesake, [false, false, true]),
            (other, [false, false, true]),
        ] {
            let params = CertificateParams::new(["master".to_owned()]).unwrap();
            let leaf = params.signed_by(&KeyPair::generate().unwrap(), &ca).unwrap();
            let name = ServerName::try_from("master").unwrap();
            let outcome = verifier.verify_server_cert(leaf.der(), &[], &name, &[], UnixTime::now());
            let [unexpected, unknown] = [&credentials.unexpected_authority, &credentials.unknown_authority]
                .map(|signal| signal.notified().now_or_never().is_some());
            assert_eq!([outcome.is_ok(), unexpected, unknown], expected, "{outcome:?}");
        }
    }
}

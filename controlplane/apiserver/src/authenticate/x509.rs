//! Client certificates: determines which CA signed a certificate and which user it names.

use std::sync::Arc;

use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;
use trierarch_api::Subject;
use trierarch_api::subject::SubjectError;
use trierarch_tls::KeyPossession;

use crate::authenticate::identity::{Peer, User};
pub use crate::deprecated::authenticate_x509::*;

/// The CAs that sign client and front proxy certificates.
pub struct Authorities(watch::Sender<Arc<Verifiers>>);

struct Verifiers {
    client_certificates: Vec<CertificateDer<'static>>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
    front_proxies: Option<Arc<dyn ClientCertVerifier>>,
}

/// An invalid CA certificate.
#[derive(Debug, thiserror::Error)]
#[error("invalid CA certificate: {0}")]
pub struct AuthorityError(String);

/// Returns a verifier that trusts any of the CAs, or `None` if the list is empty.
///
/// # Errors
/// Returns [`AuthorityError`] if a CA certificate is invalid.
pub fn verifier(
    ca_certificates: &[CertificateDer<'static>],
) -> Result<Option<Arc<dyn ClientCertVerifier>>, AuthorityError> {
    if ca_certificates.is_empty() {
        return Ok(None);
    }
    let verifier = trierarch_tls::Verifier::new(ca_certificates.to_vec());
    if verifier.root_count() < ca_certificates.len() {
        return Err(AuthorityError("it is not an X.509 certificate".to_owned()));
    }
    Ok(Some(Arc::new(verifier)))
}

/// Returns a verifier that requests a certificate signed by these CAs but accepts any certificate whose key the client
/// holds.
///
/// A failed handshake gives the client no explanation. So [`Authorities::peer`] verifies the certificate afterwards,
/// and an invalid one gets a 401 response.
///
/// # Errors
/// Returns [`AuthorityError`] if a CA certificate is invalid.
pub fn deferred_verifier(
    ca_certificates: &[CertificateDer<'static>],
) -> Result<Option<Arc<dyn ClientCertVerifier>>, AuthorityError> {
    Ok(verifier(ca_certificates)?.map(|strict| Arc::new(KeyPossession(strict.root_hint_subjects().to_vec())) as _))
}

impl Verifiers {
    fn new(
        clients: &[CertificateDer<'static>],
        front_proxies: &[CertificateDer<'static>],
    ) -> Result<Arc<Self>, AuthorityError> {
        Ok(Arc::new(Self {
            client_certificates: clients.to_vec(),
            clients: verifier(clients)?,
            front_proxies: verifier(front_proxies)?,
        }))
    }
}

impl Authorities {
    /// Creates the verifiers from the client CAs and the front proxy CAs.
    ///
    /// # Errors
    /// Returns [`AuthorityError`] if a CA certificate is invalid.
    pub fn new(
        clients: &[CertificateDer<'static>],
        front_proxies: &[CertificateDer<'static>],
    ) -> Result<Self, AuthorityError> {
        Ok(Self(watch::Sender::new(Verifiers::new(clients, front_proxies)?)))
    }

    /// Replaces the CAs.
    ///
    /// # Errors
    /// Returns [`AuthorityError`] if a CA certificate is invalid. The old CAs then stay in use.
    pub fn replace(
        &self,
        clients: &[CertificateDer<'static>],
        front_proxies: &[CertificateDer<'static>],
    ) -> Result<(), AuthorityError> {
        self.0.send_replace(Verifiers::new(clients, front_proxies)?);
        Ok(())
    }

    /// Returns the CAs of client certificates, which also sign the agents' serving certificates.
    pub fn client_certificates(&self) -> Vec<CertificateDer<'static>> {
        self.0.borrow().client_certificates.clone()
    }

    /// Returns a future that completes when the CAs are replaced by a set that refuses `chain`. Call this before
    /// [`Authorities::peer`], so that no replacement is missed.
    pub(crate) fn withdrawal(&self, chain: &[CertificateDer<'_>]) -> impl Future<Output = ()> + use<'_> {
        let chain: Vec<_> = chain.iter().map(|der| der.clone().into_owned()).collect();
        let mut changes = self.0.subscribe();
        async move { while changes.changed().await.is_ok() && !self.peer(&chain, crate::clock::now()).refused {} }
    }

    /// Returns the identity that a certificate chain proves. The handshake must already have verified that the client
    /// holds the key of the leaf certificate.
    pub fn peer(&self, chain: &[CertificateDer<'_>], now: jiff::Timestamp) -> Peer {
        let mut peer = Peer::default();
        let Some((leaf, intermediates)) = chain.split_first() else {
            return peer;
        };
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(
            u64::try_from(now.as_second()).unwrap_or(0),
        ));
        let verify = |ca_verifier: &Option<Arc<dyn ClientCertVerifier>>| match ca_verifier {
            Some(verifier) => verifier
                .verify_client_cert(leaf, intermediates, now)
                .map(|_verified| ())
                .map_err(|error| error.to_string()),
            None => Err("no CA is configured".to_owned()),
        };
        let verifiers = Arc::clone(&self.0.borrow());
        match (verify(&verifiers.clients), subject(leaf)) {
            (Ok(()), Ok(user)) => peer.user = Some(user),
            (Err(error), Ok(user)) => match verify(&verifiers.front_proxies) {
                Ok(()) => peer.front_proxy = Some(user.name),
                Err(_ignored) => {
                    tracing::debug!(name = user.name, error, "Refused a client certificate");
                    peer.refused = true;
                }
            },
            (_, Err(error)) => {
                tracing::debug!(%error, "Refused a client certificate that does not name one user");
                peer.refused = true;
            }
        }
        peer
    }
}

/// Converts the certificate's subject to a user: the CN is the name, and each O is a group.
///
/// # Errors
/// Returns an error if the subject does not name exactly one user.
pub fn subject(certificate: &CertificateDer<'_>) -> Result<User, SubjectError> {
    let Subject {
        common_name,
        organizations,
        ..
    } = Subject::of_certificate(certificate)?;
    Ok(User {
        name: common_name,
        groups: organizations,
        ..User::default()
    })
}

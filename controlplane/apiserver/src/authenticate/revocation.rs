//! Ends the access of a client certificate that expires or is revoked while its connection is open.
//!
//! A certificate is verified only once, after the TLS handshake, but a client can keep its connection for days. See
//! [`trierarch_api::users`] for the revocation records.

use std::time::Duration;

use jiff::Timestamp;
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;
use trierarch_api::resources::CONFIG_MAPS;
use trierarch_api::{ObjectKey, users};

use crate::apiserver::ApiServer;
use crate::authenticate::identity::{Peer, User};
use crate::clock;
use crate::storage::view::object_in;

/// How long a connection stays open after its certificate has lost access, so that requests in progress get their
/// responses. One of them may be the request that revoked the certificate.
const CLOSE_DELAY: Duration = Duration::from_secs(1);
/// The longest wait before expiry is checked again. Timers do not follow changes of the wall clock.
const EXPIRY_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// Tells open connections that there is a new revocation.
pub(crate) struct Revocations {
    newest_revision: watch::Sender<u64>,
}

impl Default for Revocations {
    fn default() -> Self {
        Self {
            newest_revision: watch::Sender::new(0),
        }
    }
}

impl Revocations {
    /// Wakes the waiting connections if a revocation was added since the previous call.
    pub(crate) fn announce_new(&self, server: &ApiServer) {
        let (view, prefix) = (server.store.view(), key_prefix(users::REVOCATION_PREFIX));
        let newest = view.range(&prefix, None).map(|record| record.revision).max();
        self.newest_revision
            .send_if_modified(|known| newest.is_some_and(|newest| std::mem::replace(known, newest) != newest));
    }
}

/// The verified client certificate of a user whose access can be revoked.
pub(crate) struct UserCertificate {
    /// The start of the store keys of the user's revocations.
    revocation_keys: Vec<u8>,
    not_before: Timestamp,
    not_after: Timestamp,
}

impl UserCertificate {
    /// Returns the certificate that authenticated `peer`, or `None` if there is none or it cannot be revoked.
    pub(crate) fn of_peer(peer: &Peer, chain: &[CertificateDer<'_>]) -> Option<Self> {
        let user = peer.user.as_ref().filter(|user| can_be_revoked(&user.name))?;
        let (_, certificate) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        let validity = certificate.validity();
        Some(Self {
            revocation_keys: key_prefix(&users::revocation_prefix(&user.name)),
            not_before: Timestamp::from_second(validity.not_before.timestamp()).unwrap_or(Timestamp::MIN),
            not_after: Timestamp::from_second(validity.not_after.timestamp())
                .ok()
                // A node keeps its connections when it renews its certificate.
                .filter(|_| !users::is_node(&user.name))
                .unwrap_or(Timestamp::MAX),
        })
    }

    /// Returns the certificate that an agent describes in a SubjectAccessReview. The agent has checked its expiry.
    pub(crate) fn of_reviewed(user: &User) -> Option<Self> {
        let seconds = user.extra.get(users::NOT_BEFORE_KEY)?.first()?.parse().ok();
        let not_before = seconds.and_then(|seconds| Timestamp::from_second(seconds).ok());
        can_be_revoked(&user.name).then(|| Self {
            revocation_keys: key_prefix(&users::revocation_prefix(&user.name)),
            not_before: not_before.unwrap_or(Timestamp::MIN),
            not_after: Timestamp::MAX,
        })
    }

    /// Returns whether the certificate has neither expired nor been revoked. An unreadable revocation revokes it.
    pub(crate) fn has_access(&self, server: &ApiServer) -> bool {
        let view = server.store.view();
        let is_revoked = view.range(&self.revocation_keys, None).any(|record| {
            object_in(&server.registry, record)
                .and_then(|revocation| revocation.creation_timestamp)
                .is_none_or(|revoked_at| users::revokes(revoked_at, self.not_before))
        });
        !is_revoked && clock::now() <= self.not_after
    }

    /// Completes when the certificate has lost access and its connection must be closed. That ends its watches and
    /// streams, which are authenticated only when they start.
    pub(crate) async fn wait_until_closing(&self, server: &ApiServer) {
        let mut revocations = server.revocations.newest_revision.subscribe();
        while self.has_access(server) {
            let remaining = self.not_after.duration_since(clock::now()).unsigned_abs();
            let _changed_or_elapsed = tokio::time::timeout(
                remaining.clamp(CLOSE_DELAY, EXPIRY_CHECK_INTERVAL_MAX),
                revocations.changed(),
            )
            .await;
        }
        tokio::time::sleep(CLOSE_DELAY).await;
    }
}

/// Returns whether the serving certificate with which the agent of `node` has authenticated is revoked.
pub(crate) fn is_agent_revoked(server: &ApiServer, node: &str, chain: &[CertificateDer<'_>]) -> bool {
    let revocation_keys = key_prefix(&users::revocation_prefix(&users::of_node(node)));
    let has_revocation = server.store.view().range(&revocation_keys, None).next().is_some();
    let not_before = || {
        let (_, certificate) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        Timestamp::from_second(certificate.validity().not_before.timestamp()).ok()
    };
    has_revocation
        && !UserCertificate {
            revocation_keys,
            not_before: not_before().unwrap_or(Timestamp::MIN),
            not_after: Timestamp::MAX,
        }
        .has_access(server)
}

fn can_be_revoked(user: &str) -> bool {
    users::is_revocable(user) || users::is_node(user)
}

fn key_prefix(name_prefix: &str) -> Vec<u8> {
    ObjectKey::bytes_of(&CONFIG_MAPS, users::NAMESPACE, name_prefix).to_vec()
}

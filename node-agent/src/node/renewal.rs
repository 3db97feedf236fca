//! The components that renew the node's two certificates. A request waits while the masters are unreachable, so
//! it has no time limit.

use std::sync::Arc;
use std::time::Duration;

use trierarch_client::Trust;
use trierarch_primitives::backoff;
use trierarch_supervision::{self as supervision, Component, Job, StartError};

use super::bootstrap::{BootstrapError, Identity};

/// The first and the longest pause after a certificate could not be obtained.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(16);
/// How long to try to join masters with another CA before all masters are checked again.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(60);

type Outcome = Result<(), BootstrapError>;

/// Renews the client certificate whenever it is due or the masters have another CA.
pub(crate) struct ClientCertificate {
    identity: Arc<Identity>,
    retries: Retries,
    /// The renewal and the search for another CA. The one that ends first cancels the other.
    jobs: Vec<Job>,
}

pub(crate) enum ClientMessage {
    /// The certificate is old, or its CA has been replaced.
    Due,
    /// The request for a certificate has ended.
    Renewed(Outcome),
    /// The masters have this CA, which the join token pins.
    AuthorityFound(Arc<Trust>),
    /// The attempt to join those masters has ended.
    Rejoined(Outcome),
    /// The pause after a failure has passed, or the attempt to join has timed out.
    Retry,
}

/// Requests the serving certificate, and renews it whenever it is due. Masters approve the request once the node has
/// registered its addresses.
///
/// On a host that also runs a master, the node's addresses belong to the master. The certificate then holds only the
/// node's identity, which is all that masters check.
pub(crate) struct ServingCertificate {
    identity: Arc<Identity>,
    retries: Retries,
    include_names: bool,
}

pub(crate) enum ServingMessage {
    /// The certificate is missing, incomplete or old, or its CA has been replaced.
    Due,
    /// The request for a certificate has ended.
    Renewed(Outcome),
    /// The pause after a failure has passed.
    Retry,
}

/// The backoff of the requests for one certificate.
struct Retries {
    certificate: &'static str,
    pause: Duration,
}

impl Component for ClientCertificate {
    type Input = Arc<Identity>;
    type Message = ClientMessage;

    async fn start(identity: Arc<Identity>, actor: &supervision::Context<ClientMessage>) -> Result<Self, StartError> {
        let mut renewal = Self {
            identity,
            retries: Retries::new("client"),
            jobs: Vec::new(),
        };
        renewal.wait(false, actor);
        actor.succeeded();
        Ok(renewal)
    }

    async fn handle(&mut self, message: ClientMessage, actor: &supervision::Context<ClientMessage>) {
        let identity = Arc::clone(&self.identity);
        match message {
            ClientMessage::Due => {
                let renewal =
                    async move { ClientMessage::Renewed(Box::pin(identity.renew_client_certificate()).await) };
                self.jobs.push(actor.wait_for(renewal));
            }
            ClientMessage::Renewed(outcome) => {
                self.cancel_jobs();
                actor.record(&outcome);
                self.continue_after(&outcome, actor);
            }
            ClientMessage::AuthorityFound(trust) => {
                self.cancel_jobs();
                actor.start(async move {
                    let outcome = tokio::time::timeout(REJOIN_TIMEOUT, Box::pin(identity.rejoin(&trust))).await;
                    outcome.map_or(ClientMessage::Retry, ClientMessage::Rejoined)
                });
            }
            ClientMessage::Rejoined(outcome) => {
                match &outcome {
                    Ok(()) => actor.succeeded(),
                    Err(error) => actor.note_error(error),
                }
                self.continue_after(&outcome, actor);
            }
            ClientMessage::Retry => self.wait(false, actor),
        }
    }
}

impl ClientCertificate {
    fn wait(&mut self, is_new: bool, actor: &supervision::Context<ClientMessage>) {
        let identity = Arc::clone(&self.identity);
        self.jobs.push(actor.wait_for(async move {
            identity.wait_until_due("client", is_new).await;
            ClientMessage::Due
        }));

        let identity = Arc::clone(&self.identity);
        let search = async move { ClientMessage::AuthorityFound(identity.other_authority().await) };
        self.jobs.push(actor.wait_for(search));
    }

    fn cancel_jobs(&mut self) {
        for job in self.jobs.drain(..) {
            job.cancel();
        }
    }

    fn continue_after(&mut self, outcome: &Outcome, actor: &supervision::Context<ClientMessage>) {
        match self.retries.record(outcome) {
            Some(pause) => actor.after(pause, ClientMessage::Retry),
            None => self.wait(true, actor),
        }
    }
}

impl Component for ServingCertificate {
    type Input = Arc<Identity>;
    type Message = ServingMessage;

    async fn start(identity: Arc<Identity>, actor: &supervision::Context<ServingMessage>) -> Result<Self, StartError> {
        if !identity.lacks_serving_certificate() {
            actor.succeeded();
        }

        let renewal = Self {
            identity,
            retries: Retries::new("serving"),
            include_names: true,
        };
        renewal.wait(false, actor);
        Ok(renewal)
    }

    async fn handle(&mut self, message: ServingMessage, actor: &supervision::Context<ServingMessage>) {
        match message {
            ServingMessage::Due => {
                let identity = Arc::clone(&self.identity);
                let include_names = self.include_names;
                actor.wait_for(async move {
                    ServingMessage::Renewed(Box::pin(identity.renew_serving_certificate(include_names)).await)
                });
            }
            ServingMessage::Renewed(outcome) => {
                self.include_names = should_request_names(self.include_names, &outcome);
                actor.record(&outcome);
                match self.retries.record(&outcome) {
                    Some(pause) => actor.after(pause, ServingMessage::Retry),
                    None => self.wait(true, actor),
                }
            }
            ServingMessage::Retry => self.wait(false, actor),
        }
    }
}

impl ServingCertificate {
    fn wait(&self, is_new: bool, actor: &supervision::Context<ServingMessage>) {
        if !is_new && self.identity.lacks_serving_certificate() {
            return actor.notify(ServingMessage::Due);
        }

        let identity = Arc::clone(&self.identity);
        actor.wait_for(async move {
            identity.wait_until_due("serving", is_new).await;
            ServingMessage::Due
        });
    }
}

impl Retries {
    fn new(certificate: &'static str) -> Self {
        Self {
            certificate,
            pause: RETRY_PAUSE_MIN,
        }
    }

    /// Logs the outcome of a request. Returns the pause before the next one if it has failed.
    fn record(&mut self, outcome: &Outcome) -> Option<Duration> {
        let Err(error) = outcome else {
            tracing::info!(certificate = self.certificate, "Obtained a certificate");
            self.pause = RETRY_PAUSE_MIN;
            return None;
        };

        crate::metrics::masters::renewal_failed(self.certificate);
        tracing::warn!(
            certificate = self.certificate,
            error = error as &dyn std::error::Error,
            "Could not obtain a certificate, trying again"
        );

        let pause = self.pause;
        self.pause = backoff::doubled(pause, RETRY_PAUSE_MAX);
        Some(pause)
    }
}

/// Returns whether the next serving certificate request includes the node's name and addresses. After a denial, one
/// certificate is requested without them. The next renewal includes them again, because their owner may have changed.
fn should_request_names(before: bool, outcome: &Outcome) -> bool {
    match outcome {
        Ok(()) => true,
        Err(BootstrapError::Denied(_)) => false,
        Err(_) => before,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_omitted_from_one_certificate_after_a_denial() {
        let denied = || Err(BootstrapError::Denied("the address 10.0.0.11 is a master's".to_owned()));
        let timed_out = || Err(BootstrapError::NotApproved("node-csr-1".to_owned()));
        let mut names = true;
        for (outcome, next) in [
            (timed_out(), true),
            (denied(), false),
            (timed_out(), false),
            (denied(), false),
            (Ok(()), true),
            (Ok(()), true),
        ] {
            names = should_request_names(names, &outcome);
            assert_eq!(names, next, "{outcome:?}");
        }
    }
}

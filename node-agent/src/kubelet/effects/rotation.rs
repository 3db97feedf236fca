//! Follows rotations of the cluster's CA and service account key, and reports when the node and its pods have caught
//! up. [`trierarch_client::rotation`] describes the protocol.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::time::Instant;
use trierarch_client::rotation::{self, APPLIED_ANNOTATION, PublicCredentials, WANTED_ANNOTATION};
use trierarch_client::{Error, PatchKind, Reflector};
use trierarch_supervision::{self as supervision, Component, StartError};

use crate::context::NodeContext;
use crate::node::bootstrap::BootstrapError;
use crate::node::credentials::Credentials;

/// The first and the longest pause between two attempts to catch up.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Reads the cluster's credentials at the start, and again whenever the Node's annotations or a master's certificate
/// call for it.
pub(crate) struct CredentialRotation {
    context: Arc<NodeContext>,
    pods: Reflector<Pod>,
    /// The Node's [`WANTED_ANNOTATION`] when the current round of attempts began.
    wanted: Option<String>,
    phase: Phase,
    /// The pause after the next attempt that leaves something to do.
    pause: Duration,
    /// Whether a master's certificate has called for an attempt that is not yet scheduled.
    has_unexpected_authority: bool,
}

#[derive(Clone, Copy)]
enum Phase {
    Attempting,
    Pausing { since: Instant },
    CaughtUp,
}

pub(crate) enum Message {
    /// The Node's annotations may have changed.
    NodesChanged,
    /// A master has presented a certificate from another authority than the expected one.
    AuthorityUnexpected,
    /// An attempt has ended, with whether nothing is left to do.
    Attempted(Box<Result<bool, BootstrapError>>),
    /// The next attempt is due.
    PauseEnded,
}

impl Component for CredentialRotation {
    type Input = (Arc<NodeContext>, Reflector<Pod>);
    type Message = Message;

    async fn start((context, pods): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        if let Some(credentials) = context.config.credentials.clone() {
            actor.on_change(context.nodes.changes(), || Message::NodesChanged);
            actor.subscribe(futures::stream::unfold(credentials, |credentials| async move {
                credentials.unexpected_authority.notified().await;
                Some((Message::AuthorityUnexpected, credentials))
            }));
        }

        let wanted = annotation(&context, WANTED_ANNOTATION);
        let mut component = Self {
            context,
            pods,
            wanted,
            phase: Phase::CaughtUp,
            pause: PAUSE_MIN,
            has_unexpected_authority: false,
        };
        component.attempt(actor);
        Ok(component)
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::NodesChanged => {}
            Message::AuthorityUnexpected => self.has_unexpected_authority = true,
            Message::Attempted(outcome) => self.on_attempted(*outcome, actor),
            Message::PauseEnded => self.attempt(actor),
        }

        match self.phase {
            Phase::Pausing { since } if self.has_unexpected_authority => {
                self.has_unexpected_authority = false;
                actor.at(since + PAUSE_MIN, Message::PauseEnded);
            }
            Phase::CaughtUp => {
                let wanted = annotation(&self.context, WANTED_ANNOTATION);
                if std::mem::take(&mut self.has_unexpected_authority) || wanted != self.wanted {
                    self.wanted = wanted;
                    self.pause = PAUSE_MIN;
                    self.attempt(actor);
                }
            }
            Phase::Pausing { .. } | Phase::Attempting => {}
        }
    }
}

impl CredentialRotation {
    fn attempt(&mut self, actor: &supervision::Context<Message>) {
        let Some(credentials) = self.context.config.credentials.clone() else {
            return;
        };

        let context = Arc::clone(&self.context);
        let pods = self.pods.clone();
        let should_report = self.wanted.is_some();
        self.phase = Phase::Attempting;
        // This has no time limit, because it waits for the first list of pods.
        actor.wait_for(async move {
            let outcome = catch_up(&context, &credentials, &pods, should_report).await;
            Message::Attempted(Box::new(outcome))
        });
    }

    fn on_attempted(&mut self, outcome: Result<bool, BootstrapError>, actor: &supervision::Context<Message>) {
        let has_caught_up = match outcome {
            Ok(has_caught_up) => has_caught_up,
            // Masters of an older release do not serve the path.
            Err(BootstrapError::Client(Error::Api(error)))
                if self.wanted.is_none() && matches!(error.reason.code(), 401 | 403 | 404) =>
            {
                true
            }
            Err(BootstrapError::Client(error)) if self.wanted.is_none() => {
                tracing::debug!(%error, "Could not read the cluster's credentials");
                actor.note_error(&error);
                false
            }
            Err(error) => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "Could not follow a rotation of credentials, trying again"
                );
                actor.note_error(&error);
                false
            }
        };

        if has_caught_up {
            self.phase = Phase::CaughtUp;
            actor.succeeded();
        } else {
            self.phase = Phase::Pausing { since: Instant::now() };
            actor.after(self.pause, Message::PauseEnded);
            self.pause = (self.pause * 3 / 2).min(PAUSE_MAX);
        }
    }
}

fn annotation(context: &NodeContext, name: &str) -> Option<String> {
    let node = context.nodes.get("", &context.config.node_name)?;
    node.metadata.annotations.as_ref()?.get(name).cloned()
}

/// Makes one attempt, and returns whether nothing is left to do.
async fn catch_up(
    context: &NodeContext,
    credentials: &Credentials,
    pods: &Reflector<Pod>,
    should_report: bool,
) -> Result<bool, BootstrapError> {
    let public: PublicCredentials = context.client().get(rotation::PATH).await?;
    // This makes the tasks that renew the node's certificates replace outdated ones.
    credentials.adopt(&public)?;
    // The tokens are checked even without an annotation, because a restore can bring back a key from before any rotation.
    pods.ready().await;
    if pods
        .objects()
        .values()
        .any(|pod| has_outdated_token(context, credentials, pod))
    {
        credentials.outdated_tokens.send_replace(());
        return Ok(false);
    }
    if !should_report {
        return Ok(true);
    }
    if !credentials.is_current("client") || !credentials.is_current("serving") {
        return Ok(false);
    }
    let digest = public.digest();
    if annotation(context, APPLIED_ANNOTATION).as_ref() != Some(&digest) {
        let path = format!("/api/v1/nodes/{}", context.config.node_name);
        let patch = json!({"metadata": {"annotations": {APPLIED_ANNOTATION: digest}}});
        context.client().patch::<Value>(&path, PatchKind::Merge, &patch).await?;
        tracing::info!("Caught up with a rotation of credentials");
    }
    Ok(true)
}

/// Checks the token files of a pod that has not finished. They are in memory, so reading them does not block.
fn has_outdated_token(context: &NodeContext, credentials: &Credentials, pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    if matches!(phase, Some("Succeeded" | "Failed")) {
        return false;
    }
    let dirs = context.volume_dirs(&super::uid(pod));
    pod.spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten())
        .any(|volume| {
            let sources = volume
                .projected
                .iter()
                .flat_map(|projected| projected.sources.iter().flatten());
            sources
                .filter_map(|source| source.service_account_token.as_ref())
                .filter_map(|token| std::fs::read_to_string(dirs.path(volume).join(&token.path)).ok())
                .any(|token| credentials.is_outdated_token(&token))
        })
}

//! Follows rotations of the cluster's CA and service account key, and reports when the node and its pods have caught
//! up. [`trierarch_client::rotation`] describes the protocol.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use trierarch_client::rotation::{self, APPLIED_ANNOTATION, PublicCredentials, WANTED_ANNOTATION};
use trierarch_client::{Error, PatchKind, Reflector};

use crate::context::NodeContext;
use crate::node::bootstrap::BootstrapError;
use crate::node::credentials::Credentials;

/// The first and the longest pause between two attempts to catch up.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Reads the cluster's credentials at the start, and again whenever the Node's annotations or a master's certificate
/// call for it.
pub(crate) async fn follow(context: Arc<NodeContext>, pods: Reflector<Pod>) {
    let Some(credentials) = &context.config.credentials else {
        return;
    };
    let mut changes = context.nodes.changes();
    loop {
        let wanted = annotation(&context, WANTED_ANNOTATION);
        let mut pause = PAUSE_MIN;
        loop {
            match catch_up(&context, credentials, &pods, wanted.is_some()).await {
                Ok(true) => break,
                Ok(false) => {}
                // Masters of an older release do not serve the path.
                Err(BootstrapError::Client(Error::Api(error)))
                    if wanted.is_none() && matches!(error.reason.code(), 401 | 403 | 404) =>
                {
                    break;
                }
                Err(BootstrapError::Client(error)) if wanted.is_none() => {
                    tracing::debug!(%error, "Could not read the cluster's credentials")
                }
                Err(error) => tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "Could not follow a rotation of credentials, trying again"
                ),
            }
            tokio::time::sleep(PAUSE_MIN).await;
            let _elapsed = tokio::time::timeout(pause - PAUSE_MIN, credentials.unexpected_authority.notified()).await;
            pause = (pause * 3 / 2).min(PAUSE_MAX);
        }
        while annotation(&context, WANTED_ANNOTATION) == wanted {
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = credentials.unexpected_authority.notified() => break,
            }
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

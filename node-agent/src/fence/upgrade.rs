//! Disables the fencing of an earlier release after an upgrade. That release's watchdog exits if it finds no pods, and
//! its leader does not take over a pod whose condition is false.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use trierarch_api::failover::ANNOTATION;
use trierarch_api::fencing::CONDITION;
use trierarch_client::Reflector;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::admission::{has_condition, set_condition};
use crate::kubelet::context::Context;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Clears the earlier release's condition from the node's pods, and then idles.
pub(crate) struct FencingUpgrade {
    context: Arc<Context>,
    pods: Reflector<Pod>,
}

pub(crate) enum Message {
    /// Some pods may still have the condition.
    Check,
}

impl Component for FencingUpgrade {
    type Input = (Arc<Context>, Reflector<Pod>);
    type Message = Message;

    /// Without masters, the requests for all pods may time out one after the other.
    const TIME_LIMIT: Duration = Duration::from_secs(3600);

    async fn start((context, pods): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let _best_effort = std::fs::remove_dir_all(context.config.data_dir.join("memory/fence"));
        pods.ready().await;

        actor.notify(Message::Check);
        Ok(Self { context, pods })
    }

    async fn handle(&mut self, _check: Message, actor: &supervision::Context<Message>) {
        let pods = self.pods.objects();
        let fenced = Vec::from_iter(pods.values().filter(|pod| has_condition(pod, CONDITION)));
        if fenced.is_empty() {
            return actor.succeeded();
        }

        actor.after(RETRY_INTERVAL, Message::Check);
        let message = format!("Failover is now opt-in, by the annotation {ANNOTATION}");
        for pod in fenced {
            let cleared = set_condition(&self.context, pod, CONDITION, ("False", "AgentUpgraded", &message)).await;
            if let Err(error) = cleared {
                tracing::debug!(pod = pod.metadata.name, %error, "Could not clear a pod's fencing condition");
                actor.note_error(&error);
            }
        }
    }
}

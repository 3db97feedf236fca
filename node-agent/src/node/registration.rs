//! Creates the Node object.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use trierarch_client::Error;
use trierarch_primitives::backoff;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::status::node_object;
use crate::config::AgentConfig;
use crate::context::NodeContext;
use crate::network::support;

/// Registers the node once in each process. Its start ends when the Node exists, so others can start after it.
pub(crate) struct Registration;

#[derive(Clone)]
pub(crate) struct Input {
    context: Arc<NodeContext>,
    is_done: Arc<AtomicBool>,
}

impl Input {
    pub(crate) fn new(context: Arc<NodeContext>) -> Self {
        Self {
            context,
            is_done: Arc::default(),
        }
    }
}

impl Component for Registration {
    type Input = Input;
    type Message = Infallible;

    async fn start(input: Input, actor: &supervision::Context<Infallible>) -> Result<Self, StartError> {
        let Input { context, is_done } = input;
        if !is_done.load(Ordering::Relaxed) {
            let observe = |failure: Option<&Error>| {
                context.pings.record_response(failure);
                if let Some(error) = failure {
                    actor.note_error(error);
                }
            };
            register(&context.config, support::annotations(&context).await, observe).await;

            is_done.store(true, Ordering::Relaxed);
            context
                .events
                .node(&context.config.node_name, false, "Starting", "Starting kubelet.");
        }

        actor.succeeded();
        Ok(Self)
    }

    async fn handle(&mut self, _message: Infallible, _actor: &supervision::Context<Infallible>) {}
}

/// Registers the node and returns the stored object. Only a new Node gets the `annotations`. Retries until a master
/// responds, and calls `observe` after each attempt, with its error if it failed.
pub(crate) async fn register(config: &AgentConfig, annotations: Value, observe: impl Fn(Option<&Error>)) -> Value {
    let mut object = node_object(config);
    object["metadata"]["annotations"] = annotations;
    let mut pause = Duration::from_millis(100);
    loop {
        let created: Result<Value, Error> =
            match config.client.get(&format!("/api/v1/nodes/{}", config.node_name)).await {
                Err(error) if error.is_not_found() => config.client.create("/api/v1/nodes", &object).await,
                other => other,
            };
        observe(created.as_ref().err());
        match created {
            Ok(node) => {
                let keys = unapplied_keys(config, &node).join(",");
                if !keys.is_empty() {
                    tracing::warn!(
                        keys,
                        "Ignored labels or taints because the Node exists; set them with kubectl"
                    );
                }
                return node;
            }
            Err(error) => tracing::warn!(node = config.node_name, %error, "Could not register the node yet"),
        }
        // Nothing signals that a master is reachable again, so this has to poll.
        tokio::time::sleep(pause).await;
        pause = backoff::doubled(pause, Duration::from_secs(2));
    }
}

/// Returns the keys of the configured labels and taints that the stored Node lacks.
fn unapplied_keys<'a>(config: &'a AgentConfig, node: &Value) -> Vec<&'a str> {
    let labels = &node["metadata"]["labels"];
    let taints = node["spec"]["taints"].as_array();

    let labels = config.labels.iter().filter(|(key, value)| labels[*key] != **value);
    let taints = config.taints.iter().filter(|taint| {
        !taints
            .into_iter()
            .flatten()
            .any(|stored| stored["key"] == taint.key && stored["effect"] == taint.effect)
    });
    labels
        .map(|(key, _)| key.as_str())
        .chain(taints.map(|taint| taint.key.as_str()))
        .collect()
}

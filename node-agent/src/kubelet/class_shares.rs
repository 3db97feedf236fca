//! Keeps the CPU shares of the QoS classes in line with the requests of their pods.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;
use trierarch_client::Reflector;
use trierarch_runtime::spec::Resources;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::effects::resource_watch::is_terminal;
use super::spec::resources;
use crate::context::NodeContext;
use crate::task;

/// The minimum interval between two updates, however many pods change.
const PERIOD: Duration = Duration::from_secs(1);

/// The cgroups of the classes with their shares.
type Shares = [(&'static str, u64); 2];

pub(crate) struct ClassShares {
    context: Arc<NodeContext>,
    pods: Reflector<Pod>,
    applied: Option<Shares>,
    not_before: Instant,
}

pub(crate) enum Message {
    /// The node's pods have changed since the last update.
    PodsChanged,
}

impl Component for ClassShares {
    type Input = (Arc<NodeContext>, Reflector<Pod>);
    type Message = Message;

    async fn start((context, pods): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        pods.ready().await;
        actor.on_change(pods.changes(), || Message::PodsChanged);
        actor.notify(Message::PodsChanged);
        Ok(Self {
            context,
            pods,
            applied: None,
            not_before: Instant::now(),
        })
    }

    async fn handle(&mut self, Message::PodsChanged: Message, actor: &supervision::Context<Message>) {
        if Instant::now() < self.not_before {
            return actor.at(self.not_before, Message::PodsChanged);
        }
        self.not_before = Instant::now() + PERIOD;

        match self.update().await {
            Ok(()) => actor.succeeded(),
            Err(error) => {
                tracing::warn!(%error, "Could not set the CPU shares of the QoS classes");
                actor.note_error(&error);
            }
        }
    }
}

impl ClassShares {
    async fn update(&mut self) -> anyhow::Result<()> {
        let wanted = resources::class_shares(
            self.pods
                .objects()
                .values()
                .map(|pod| &**pod)
                .filter(|pod| !is_terminal(pod)),
        );
        if self.applied == Some(wanted) {
            return Ok(());
        }

        let runtime = Arc::clone(&self.context.runtime);
        let set = move |(cgroup, shares)| {
            let resources = Resources {
                cpu_shares: Some(shares),
                ..Resources::default()
            };
            runtime.set_group_resources(cgroup, &resources)
        };
        task::spawn_blocking(move || wanted.into_iter().try_for_each(set)).await??;
        self.applied = Some(wanted);
        Ok(())
    }
}

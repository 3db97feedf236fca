//! Enforces the reserved resources on the cgroup that contains all pods.

use std::sync::Arc;
use std::time::Duration;

use trierarch_runtime::spec::Resources;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::spec::resources::shares;
use crate::context::NodeContext;
use crate::node::status::{self, Machine};
use crate::task;

const RETRY_PERIOD: Duration = Duration::from_secs(10);

/// Sets the limits, or lifts those of an earlier agent. Retries, because cgroup v1 refuses a memory limit below the
/// usage until pods have been evicted.
pub(crate) struct PodsCgroup {
    context: Arc<NodeContext>,
    limits: Resources,
    has_reserves: bool,
}

pub(crate) enum Message {
    /// The first attempt or a retry is due.
    Enforce,
}

impl Component for PodsCgroup {
    type Input = (Arc<NodeContext>, Machine);
    type Message = Message;

    async fn start((context, machine): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let config = &context.config;
        let remainder = |resource, capacity: i64| {
            let reserved = config.reserves.reserved(resource);
            (reserved > 0).then(|| capacity.saturating_sub(reserved).max(0))
        };
        let cpu = remainder("cpu", config.cpu_millis.unwrap_or(machine.cpu_millis));
        let memory = remainder("memory", status::ordinary_memory_bytes(config.memory_bytes, &machine));
        let pids = remainder("pid", status::pids_max());
        let limits = Resources {
            cpu_shares: cpu.map(shares),
            memory_limit_bytes: memory.or(Some(-1)),
            swap_limit_bytes: Some(-1),
            pids_limit: pids.or(Some(-1)),
            ..Resources::default()
        };

        actor.notify(Message::Enforce);
        Ok(Self {
            context,
            limits,
            has_reserves: cpu.or(memory).or(pids).is_some(),
        })
    }

    async fn handle(&mut self, Message::Enforce: Message, actor: &supervision::Context<Message>) {
        let runtime = Arc::clone(&self.context.runtime);
        let limits = self.limits.clone();
        match task::spawn_blocking(move || runtime.set_group_resources("kubepods", &limits)).await {
            Ok(Err(error)) if self.has_reserves => {
                tracing::warn!(%error, "Could not enforce the reserved resources yet");
                actor.note_error(&error);
                actor.after(RETRY_PERIOD, Message::Enforce);
            }
            Ok(_) => actor.succeeded(),
            Err(panic) => actor.exit(&panic),
        }
    }
}

//! Enforces the reserved resources on the cgroup that contains all pods.

use std::sync::Arc;
use std::time::Duration;

use trierarch_runtime::spec::Resources;

use super::spec::resources::shares;
use crate::context::NodeContext;
use crate::node::status::{self, Machine};
use crate::task;

const RETRY_PERIOD: Duration = Duration::from_secs(10);

/// Sets the limits, or lifts those of an earlier agent. Retries, because cgroup v1 refuses a memory limit below the
/// usage until pods have been evicted.
pub(crate) async fn enforce(context: Arc<NodeContext>, machine: Machine) {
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
    loop {
        let (runtime, limits) = (Arc::clone(&context.runtime), limits.clone());
        match task::spawn_blocking(move || runtime.set_group_resources("kubepods", &limits)).await {
            Ok(Err(error)) if cpu.or(memory).or(pids).is_some() => {
                tracing::warn!(%error, "Could not enforce the reserved resources yet");
            }
            _ => return,
        }
        tokio::time::sleep(RETRY_PERIOD).await;
    }
}

//! Keeps the reasons for which the agent stopped a pod's containers, in the pod's directory.
//!
//! A container's status has only its exit code. The reason is also in an event, but events may arrive late or not at all.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tokio::task::spawn_blocking;
use trierarch_api::diagnostics::StopReason;
use trierarch_primitives::atomic_file::{self, Durability, Mode};

use crate::events::MESSAGE_BYTES_MAX;

/// A file's name is this prefix and the container's name.
const PREFIX: &str = "stop-reasons.";
/// How long a write may delay a stop. A disk that hangs must not keep a container running.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Stores the reason for which one run of a container is being stopped.
pub(crate) async fn write(pod_dir: &Path, container: &str, id: &str, message: &str) {
    update(pod_dir, container, id, |reason| reason.message = message.to_owned()).await;
}

/// Stores how a probe failed. That is reported only once the run is stopped, because it may end by itself first.
pub(crate) async fn write_probe_failure(pod_dir: &Path, container: &str, id: &str, failure: &str) {
    let failure = failure[..failure.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned();
    update(pod_dir, container, id, |reason| reason.probe_failure = Some(failure)).await;
}

/// Changes the entry of one run. That of the run before it is kept, because the pod's status shows that run until this
/// one has ended.
async fn update(pod_dir: &Path, container: &str, id: &str, change: impl FnOnce(&mut StopReason)) {
    let path = pod_dir.join(format!("{PREFIX}{container}"));
    let storing = async {
        let mut stored = parse(&tokio::fs::read(&path).await.unwrap_or_default());
        let own = stored.pop_if(|last| last.container_id == id);
        let mut own = own.unwrap_or_else(|| StopReason::new(id, ""));
        change(&mut own);
        let reasons = Vec::from_iter(stored.pop().into_iter().chain([own]));
        // A reader must not see an empty file, because the previous run would then look like a crash.
        let (temporary, path) = (pod_dir.join(format!("new-{PREFIX}{container}")), path.clone());
        let bytes = serde_json::to_vec(&reasons)?;
        spawn_blocking(move || atomic_file::write_via(&temporary, &path, &bytes, Mode::Umask, Durability::Unsynced))
            .await?
    };
    let result = tokio::time::timeout(WRITE_TIMEOUT, storing).await;
    if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        tracing::debug!(path = %path.display(), %error, "Could not store the reason for stopping a container");
    }
}

/// Returns the stored reasons of all containers of a pod.
pub(crate) fn read(pod_dir: &Path) -> Vec<StopReason> {
    let entries = fs::read_dir(pod_dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .flat_map(|entry| parse(&fs::read(entry.path()).unwrap_or_default()))
        .filter(|reason| !reason.message.is_empty())
        .collect()
}

/// A file that a power failure or a full disk has damaged counts as empty.
fn parse(bytes: &[u8]) -> Vec<StopReason> {
    serde_json::from_slice(bytes).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_two_runs_are_kept_and_a_damaged_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("stop-reasons.web"), "[{").unwrap();
        assert_eq!(read(dir.path()), []);
        for (id, message) in [("1", "a"), ("2", "b"), ("3", "c"), ("3", "d")] {
            write(dir.path(), "web", id, message).await;
        }
        assert_eq!(read(dir.path()), [StopReason::new("2", "b"), StopReason::new("3", "d")]);
    }

    #[tokio::test]
    async fn a_probe_failure_is_reported_only_with_the_stop_of_its_own_run() {
        let dir = tempfile::tempdir().unwrap();
        write_probe_failure(dir.path(), "web", "1", &"€".repeat(2000)).await;
        assert_eq!(read(dir.path()), []);
        write(dir.path(), "web", "1", "failed liveness probe").await;
        write(dir.path(), "web", "2", "resized").await;
        let failures = Vec::from_iter(read(dir.path()).into_iter().map(|reason| reason.probe_failure));
        assert_eq!(failures, [Some("€".repeat(1365)), None]);
    }
}

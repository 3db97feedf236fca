//! Keeps the reasons for which the agent stopped a pod's containers, in the pod's directory.
//!
//! A container's status has only its exit code. The reason is also in an event, but events may arrive late or not at all.

use std::fs;
use std::path::Path;

use trierarch_api::diagnostics::StopReason;

/// A file's name is this prefix and the container's name.
const PREFIX: &str = "stop-reasons.";

/// Stores the reason for one run of a container. The reason for the run before it is kept, because the pod's status
/// shows that run until this one has ended.
pub(crate) async fn write(pod_dir: &Path, container: &str, reason: StopReason) {
    let path = pod_dir.join(format!("{PREFIX}{container}"));
    let earlier = parse(&tokio::fs::read(&path).await.unwrap_or_default());
    let previous = earlier.into_iter().rfind(|one| one.container_id != reason.container_id);
    let reasons = Vec::from_iter(previous.into_iter().chain([reason]));
    if let Err(error) = tokio::fs::write(&path, serde_json::json!(reasons).to_string()).await {
        tracing::debug!(path = %path.display(), %error, "Could not store the reason for stopping a container");
    }
}

/// Returns the stored reasons of all containers of a pod.
pub(crate) fn read(pod_dir: &Path) -> Vec<StopReason> {
    let entries = fs::read_dir(pod_dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .flat_map(|entry| parse(&fs::read(entry.path()).unwrap_or_default()))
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
            write(dir.path(), "web", StopReason::new(id, message)).await;
        }
        assert_eq!(read(dir.path()), [StopReason::new("2", "b"), StopReason::new("3", "d")]);
    }
}

//! Cleans up what an agent left on the node when it was killed in the middle of an operation.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use trierarch_images::Store;
use trierarch_runtime::{ContainerState, ContainerStatus, trees};

pub use crate::deprecated::kubelet_sweep::*;
use crate::pod::observed::PodRecord;
use crate::pod::runs;

/// Removes the writable layers and image pins of containers that were never created. `known` holds the IDs of the
/// runtime's containers.
pub fn sweep(containers: &Path, store: &Store, owner: &str, known: &BTreeSet<String>) {
    for entry in fs::read_dir(containers).into_iter().flatten().flatten() {
        let id = entry.file_name().to_string_lossy().into_owned();
        if known.contains(&id) {
            continue;
        }
        if let Err(error) = trees::remove(&entry.path()) {
            tracing::warn!(container = id, %error, "Could not remove a leftover container directory");
        }
    }
    let pins = store.pins().unwrap_or_default();
    for pin in pins
        .iter()
        .filter(|pin| pin.owner == owner && !known.contains(&pin.id) && !pin.id.starts_with(crate::storage::PIN_PREFIX))
    {
        if let Err(error) = store.unpin(owner, &pin.id) {
            tracing::warn!(
                container = pin.id,
                error = trierarch_images::chain(&error),
                "Could not unpin a container's image"
            );
        }
    }
}

/// Returns the pod's runs that may have a process but are missing from its record, because the agent died while
/// starting them.
pub fn unrecorded_runs<'r>(all: &'r [ContainerStatus], pod_uid: &str, record: &PodRecord) -> Vec<&'r ContainerStatus> {
    let known: BTreeSet<&str> = record
        .containers
        .values()
        .filter_map(|c| c.current.as_ref())
        .map(|a| a.id.as_str())
        .collect();
    let pod_runs = all
        .iter()
        .filter(|run| run.spec.labels.get(runs::POD_UID).is_some_and(|uid| uid == pod_uid));
    pod_runs
        .filter(|run| run.state != ContainerState::Exited && !known.contains(run.id.as_str()))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::SystemTime;

    use trierarch_images::Pin;
    use trierarch_runtime::ContainerSpec;

    use super::*;
    use crate::pod::observed::{Attempt, ContainerRecord};

    #[test]
    fn unused_layers_and_pins_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("images")).unwrap();
        let containers = dir.path().join("containers");
        for id in ["lives", "lost"] {
            fs::create_dir_all(containers.join(id).join("upper")).unwrap();
            for owner in ["n1", "n2"] {
                let manifest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
                store
                    .pin(&Pin {
                        owner: owner.into(),
                        id: id.into(),
                        manifest,
                    })
                    .unwrap();
            }
        }
        sweep(&containers, &store, "n1", &BTreeSet::from(["lives".to_owned()]));
        assert!(containers.join("lives").exists() && !containers.join("lost").exists());
        let left: Vec<(String, String)> = store
            .pins()
            .unwrap()
            .into_iter()
            .map(|pin| (pin.owner, pin.id))
            .collect();
        let pair = |owner: &str, id: &str| (owner.to_owned(), id.to_owned());
        assert_eq!(left, [pair("n1", "lives"), pair("n2", "lives"), pair("n2", "lost")]);
    }

    #[test]
    fn a_running_container_missing_from_the_record_is_found() {
        let run = |id: &str, state| ContainerStatus {
            id: id.to_owned(),
            sandbox_id: "u.0".to_owned(),
            state,
            created_at: SystemTime::UNIX_EPOCH,
            started_at: None,
            pid: None,
            exit: None,
            log_path: None,
            spec: Arc::new(ContainerSpec {
                labels: BTreeMap::from([(runs::POD_UID.to_owned(), "u".to_owned())]),
                ..ContainerSpec::default()
            }),
        };
        let all = [
            run("known", ContainerState::Running),
            run("stray", ContainerState::Running),
            run("old", ContainerState::Exited),
        ];
        let current = Attempt {
            id: "known".to_owned(),
            ..Attempt::default()
        };
        let containers = BTreeMap::from([(
            "c".to_owned(),
            ContainerRecord {
                current: Some(current),
                ..ContainerRecord::default()
            },
        )]);
        let record = PodRecord {
            containers,
            ..PodRecord::default()
        };
        assert_eq!(
            unrecorded_runs(&all, "u", &record)
                .iter()
                .map(|r| r.id.as_str())
                .collect::<Vec<_>>(),
            ["stray"]
        );
        assert!(unrecorded_runs(&all, "other", &record).is_empty());
    }

    #[test]
    fn an_unreadable_sandbox_is_not_taken_for_a_leftover() {
        let dir = tempfile::tempdir().unwrap();
        let record = dir.path().join("s/sandbox.json");
        fs::create_dir_all(&record).unwrap();

        // The sweep needs the runtime's list of containers.
        let runtime = trierarch_runtime::Runtime::new(trierarch_runtime::RuntimeConfig {
            root_dir: dir.path().to_owned(),
            cgroup_parent: "unused".into(),
            sys: trierarch_runtime::sys::linux(),
        });
        assert!(runtime.is_err() && record.exists());
    }
}

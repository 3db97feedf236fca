//! Volumes of the default storage class that outlive their cluster. `down --keep-volumes` leaves their directories in
//! place and saves a PersistentVolume for each in `volumes.json`. The next `up` creates these objects, each reserved
//! for a claim of the old name.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context as _;
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_api::json::{at, items};
use trierarch_api::transfer::{Transfer, is_restoring};
use trierarch_api::volumes::{built_in_node, remover};
use trierarch_client::kubeconfig;
use trierarch_primitives::atomic_file::{self, Durability, Mode};
use trierarch_primitives::stored;

use crate::cluster::topology::Topology;

/// The name of the file of saved volumes in the data directory. While it exists, only `down` removes the nodes'
/// volumes.
pub const VOLUMES_FILE: &str = "volumes.json";
const VOLUMES_API_PATH: &str = "/api/v1/persistentvolumes";

/// Returns whether volumes have been saved for the next cluster.
pub fn are_kept(data_dir: &Path) -> bool {
    data_dir.join(VOLUMES_FILE).exists()
}

/// Lists the running cluster's volumes and saves them to disk. Returns their number, including the directories that
/// have no PersistentVolume, as after the restore of an older store.
///
/// # Errors
/// Fails if the cluster is unreachable, a volume is about to get another directory, or the file cannot be written.
pub async fn save(topology: &Topology) -> anyhow::Result<usize> {
    let (client, _) = kubeconfig::client(&[topology.kubeconfig()], None, "trierarch-down")?;
    let list: Value = client
        .get(VOLUMES_API_PATH)
        .await
        .context("cannot list the volumes to keep, which needs a running cluster: run trierarch up, then try again")?;
    if let Some((_, name)) = trierarch_api::unreadable::listed(&list["metadata"])?.first() {
        anyhow::bail!("cannot keep the volume {name}, which the master cannot decode: see its log");
    }
    if let Some(problem) = items(&list, "items").find_map(trierarch_api::transfer::unreadable) {
        anyhow::bail!("cannot keep the volumes, because {problem}");
    }
    if let Some(volume) = items(&list, "items").find(|volume| changes_directory(volume)) {
        anyhow::bail!(
            "cannot keep the volume {} while it is being moved or restored: try again when that has ended",
            name(volume)
        );
    }
    let mut volumes: Vec<Value> = list["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|volume| pending_purge(volume).or_else(|| for_next_cluster(volume)))
        .collect();
    // keep saved volumes that an earlier `up` failed to create
    let earlier: Vec<Value> = read(&topology.data_dir)?
        .into_iter()
        .filter(|old| volumes.iter().all(|new| name(new) != name(old)))
        .collect();
    volumes.extend(earlier);
    let path = topology.data_dir.join(VOLUMES_FILE);
    let bytes = serde_json::to_vec_pretty(&volumes)?;
    atomic_file::write_via(
        &path.with_added_extension("new"),
        &path,
        &bytes,
        Mode::OwnerOnly,
        Durability::Synced,
    )
    .with_context(|| format!("cannot write {VOLUMES_FILE} in {}", topology.data_dir.display()))?;
    // If only purges remain, the caller removes all directories, which finishes them.
    let saved = volumes.iter().filter(|volume| !is_purged(volume)).count();
    Ok(saved + count_orphans(&topology.data_dir, items(&list, "items").chain(&volumes))?)
}

/// Counts the nodes' volume directories that belong to none of these PersistentVolumes.
fn count_orphans<'a>(data_dir: &Path, volumes: impl Iterator<Item = &'a Value>) -> std::io::Result<usize> {
    let handles: HashSet<&str> = volumes.map(|volume| at(volume, "/spec/csi/volumeHandle")).collect();

    let mut count = 0;
    for node in stored::entries(&data_dir.join("nodes"))?
        .iter()
        .filter(|node| node.is_dir())
    {
        for path in stored::entries(&node.join("volumes"))? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            // The agent's own folders begin with a dot.
            count += usize::from(!path.is_file() && !name.starts_with('.') && !handles.contains(&*name));
        }
    }
    Ok(count)
}

/// Creates the saved volumes in a cluster that has just started, and returns a line of output for each.
///
/// # Errors
/// Fails if the file is damaged or the cluster rejects a volume. The file is kept in that case.
pub async fn restore(topology: &Topology) -> anyhow::Result<Vec<String>> {
    if !are_kept(&topology.data_dir) {
        return Ok(Vec::new());
    }
    let (client, _) = kubeconfig::client(&[topology.kubeconfig()], None, "trierarch-up")?;
    let volumes = read(&topology.data_dir)?;
    for volume in &volumes {
        match client.create::<Value>(VOLUMES_API_PATH, volume).await {
            Err(error) if error.reason() != Some(Reason::AlreadyExists) => {
                return Err(error).with_context(|| format!("cannot create the kept volume {}", name(volume)));
            }
            _ => {}
        }
    }
    std::fs::remove_file(topology.data_dir.join(VOLUMES_FILE))?;
    let nodes: Vec<&str> = topology.nodes.iter().map(|node| node.name.as_str()).collect();
    Ok(volumes.iter().map(|volume| summary_line(volume, &nodes)).collect())
}

fn read(data_dir: &Path) -> anyhow::Result<Vec<Value>> {
    let path = data_dir.join(VOLUMES_FILE);
    match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        text => serde_json::from_slice(&text?).with_context(|| format!("{} is damaged", path.display())),
    }
}

fn name(volume: &Value) -> &str {
    at(volume, "/metadata/name")
}

/// Returns whether a transfer is under way, so that a saved copy of the volume could name an outdated directory.
fn changes_directory(volume: &Value) -> bool {
    volume["status"]["phase"] == "Bound" && !is_restoring(volume) && Transfer::active(volume).is_some()
}

/// Returns the PersistentVolume to create in the next cluster, or `None` if the volume belongs to another driver, still
/// waits for its data from a backup, or its data is due to be deleted.
fn for_next_cluster(volume: &Value) -> Option<Value> {
    built_in_node(volume).filter(|_| remover(volume).is_none() && !is_restoring(volume))?;
    let mut spec = volume["spec"].clone();
    // The claim will have a different UID in the next cluster. A released volume keeps the old UID, so that no new
    // claim gets its retained data.
    if let Some(claim) = spec["claimRef"]
        .as_object_mut()
        .filter(|_| volume["status"]["phase"] != "Released" && !trierarch_api::kept::is_kept(volume))
    {
        claim.retain(|field, _| field != "uid" && field != "resourceVersion");
    }
    let [name, labels, annotations] = ["name", "labels", "annotations"].map(|field| &volume["metadata"][field]);
    let metadata = json!({"name": name, "labels": labels, "annotations": annotations});
    Some(json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}))
}

/// Returns the PersistentVolume by which the next cluster finishes the removal of a volume's data, if that is pending.
fn pending_purge(volume: &Value) -> Option<Value> {
    let is_requested = trierarch_api::kept::is_kept(volume) && !trierarch_api::kept::is_intact(volume);
    let mut released = (is_requested || remover(volume).is_some()).then(|| volume.clone())?;
    released["status"] = json!({"phase": "Released"});
    released["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
    let mut next = for_next_cluster(&released)?;
    next["spec"]["persistentVolumeReclaimPolicy"] = "Delete".into();
    Some(next)
}

/// Returns whether the next cluster deletes the data of a saved volume.
fn is_purged(saved: &Value) -> bool {
    saved["spec"]["persistentVolumeReclaimPolicy"] == "Delete" && !at(saved, "/spec/claimRef/uid").is_empty()
}

fn summary_line(volume: &Value, nodes: &[&str]) -> String {
    let (node, claim) = (built_in_node(volume).unwrap_or_default(), &volume["spec"]["claimRef"]);
    let purpose = match (claim["namespace"].as_str(), claim["name"].as_str(), claim.get("uid")) {
        (Some(namespace), Some(name), None) => format!("for the claim {namespace}/{name}"),
        _ if is_purged(volume) => "whose data is being deleted".to_owned(),
        _ => "without a claim".to_owned(),
    };
    let missing_node_note = if nodes.contains(&node) {
        ""
    } else {
        ", which this cluster lacks: see --nodes"
    };
    format!(
        "Kept volume {} {purpose} is on {node}{missing_node_note}.",
        name(volume)
    )
}

#[cfg(test)]
mod tests {
    use trierarch_api::transfer::DIRECTORY_RESTORING;
    use trierarch_api::volumes::{BUILT_IN, DIRECTORY_STATE};

    use super::*;

    fn volume(driver: &str, phase: &str, policy: &str) -> Value {
        json!({
            "metadata": {"name": "pvc-1", "uid": "7", "resourceVersion": "8"},
            "spec": {
                "csi": {"driver": driver, "volumeAttributes": {"node": "n2"}}, "persistentVolumeReclaimPolicy": policy,
                "claimRef": {"namespace": "shop", "name": "data", "uid": "1", "resourceVersion": "2"},
            },
            "status": {"phase": phase},
        })
    }

    #[test]
    fn a_bound_volume_waits_for_a_claim_of_the_same_name() {
        let next = for_next_cluster(&volume(BUILT_IN, "Bound", "Delete")).unwrap();
        assert_eq!(next["spec"]["claimRef"], json!({"namespace": "shop", "name": "data"}));
        assert_eq!(
            summary_line(&next, &["n1", "n2"]),
            "Kept volume pvc-1 for the claim shop/data is on n2."
        );
        assert!(summary_line(&next, &["n1"]).ends_with("which this cluster lacks: see --nodes."));
    }

    #[test]
    fn the_next_cluster_finishes_a_purge() {
        let bound = volume(BUILT_IN, "Bound", "Delete");
        let mut kept = trierarch_api::kept::successor(&bound, jiff::Timestamp::UNIX_EPOCH);
        assert_eq!((pending_purge(&bound), pending_purge(&kept)), (None, None));
        assert!(!is_purged(&for_next_cluster(&bound).unwrap()));
        kept["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        for pending in [kept, volume(BUILT_IN, "Released", "Delete")] {
            assert!(is_purged(&pending_purge(&pending).unwrap()));
        }
    }

    #[test]
    fn a_released_volume_is_not_offered_to_a_new_claim() {
        let next = for_next_cluster(&volume(BUILT_IN, "Released", "Retain")).unwrap();
        assert_eq!(
            summary_line(&next, &["n2"]),
            "Kept volume pvc-1 without a claim is on n2."
        );
    }

    #[test]
    fn the_data_of_a_deleted_claim_is_not_offered_even_before_it_has_a_phase() {
        let kept = trierarch_api::kept::successor(&volume(BUILT_IN, "Bound", "Delete"), jiff::Timestamp::UNIX_EPOCH);
        assert!(trierarch_api::kept::is_intact(&for_next_cluster(&kept).unwrap()));
    }

    #[test]
    fn a_volume_is_not_saved_during_a_transfer() {
        let with = |phase: &str, state: &str| {
            let (mut volume, transfer) = (volume(BUILT_IN, "Bound", "Delete"), json!({"phase": phase}).to_string());
            volume["metadata"]["annotations"] =
                json!({trierarch_api::transfer::ANNOTATION: transfer, DIRECTORY_STATE: state});
            (changes_directory(&volume), for_next_cluster(&volume).is_some())
        };
        assert!(with("Switched", "Created").0);
        assert_eq!(with("Failed", "Created"), (false, true));
        assert_eq!(with("Copying", DIRECTORY_RESTORING), (false, false));
    }

    #[test]
    fn volumes_being_deleted_or_of_other_drivers_are_not_kept() {
        assert_eq!(for_next_cluster(&volume(BUILT_IN, "Released", "Delete")), None);
        assert_eq!(for_next_cluster(&volume("other.example", "Bound", "Retain")), None);
    }

    #[test]
    fn a_directory_that_a_restored_store_does_not_know_is_counted() {
        let dir = tempfile::tempdir().unwrap();
        let known = [json!({"spec": {"csi": {"volumeHandle": "known"}}})];

        for (added, expected) in [("known", 0), (".incoming", 0), ("newer", 1)] {
            std::fs::create_dir_all(dir.path().join("nodes/n1/volumes").join(added)).unwrap();
            assert_eq!(count_orphans(dir.path(), known.iter()).unwrap(), expected, "{added}");
        }
    }
}

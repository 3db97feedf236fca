//! Volumes of the default storage class that outlive their cluster. `down --keep-volumes` leaves their directories in
//! place and saves a PersistentVolume for each in `volumes.json`. The next `up` creates these objects, each reserved
//! for a claim of the old name.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context as _;
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_api::json::at;
use trierarch_api::volumes::{built_in_node, remover};
use trierarch_client::kubeconfig;
use trierarch_primitives::atomic_file::{self, Durability, Mode};

use crate::cluster::topology::Topology;

/// The name of the file of saved volumes in the data directory. While it exists, only `down` removes the nodes'
/// volumes.
pub const VOLUMES_FILE: &str = "volumes.json";
const VOLUMES_API_PATH: &str = "/api/v1/persistentvolumes";

/// Returns whether volumes have been saved for the next cluster.
pub fn are_kept(data_dir: &Path) -> bool {
    data_dir.join(VOLUMES_FILE).exists()
}

/// Lists the running cluster's volumes and saves them to disk. Returns their number.
///
/// # Errors
/// Fails if the cluster is unreachable or the file cannot be written.
pub async fn save(topology: &Topology) -> anyhow::Result<usize> {
    let (client, _) = kubeconfig::client(&[topology.kubeconfig()], None, "trierarch-down")?;
    let list: Value = client
        .get(VOLUMES_API_PATH)
        .await
        .context("cannot list the volumes to keep, which needs a running cluster: run trierarch up, then try again")?;
    let mut volumes: Vec<Value> = list["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(for_next_cluster)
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
    Ok(volumes.len())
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

/// Returns the PersistentVolume to create in the next cluster, or `None` if the volume belongs to another driver or its
/// data is due to be deleted.
fn for_next_cluster(volume: &Value) -> Option<Value> {
    built_in_node(volume).filter(|_| remover(volume).is_none())?;
    let mut spec = volume["spec"].clone();
    // The claim will have a different UID in the next cluster. A released volume keeps the old UID, so that no new
    // claim gets its retained data.
    if let Some(claim) = spec["claimRef"]
        .as_object_mut()
        .filter(|_| volume["status"]["phase"] != "Released")
    {
        claim.retain(|field, _| field != "uid" && field != "resourceVersion");
    }
    let [name, labels, annotations] = ["name", "labels", "annotations"].map(|field| &volume["metadata"][field]);
    let metadata = json!({"name": name, "labels": labels, "annotations": annotations});
    Some(json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}))
}

fn summary_line(volume: &Value, nodes: &[&str]) -> String {
    let (node, claim) = (built_in_node(volume).unwrap_or_default(), &volume["spec"]["claimRef"]);
    let purpose = match (claim["namespace"].as_str(), claim["name"].as_str(), claim.get("uid")) {
        (Some(namespace), Some(name), None) => format!("for the claim {namespace}/{name}"),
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
    use trierarch_api::volumes::BUILT_IN;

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
    fn a_released_volume_is_not_offered_to_a_new_claim() {
        let next = for_next_cluster(&volume(BUILT_IN, "Released", "Retain")).unwrap();
        assert_eq!(
            summary_line(&next, &["n2"]),
            "Kept volume pvc-1 without a claim is on n2."
        );
    }

    #[test]
    fn volumes_being_deleted_or_of_other_drivers_are_not_kept() {
        assert_eq!(for_next_cluster(&volume(BUILT_IN, "Released", "Delete")), None);
        assert_eq!(for_next_cluster(&volume("other.example", "Bound", "Retain")), None);
    }
}

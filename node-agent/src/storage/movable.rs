//! What failover needs to know about volumes: whether a pod's volumes can move to another node, and where they are
//! mounted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use trierarch_api::json::{has, items, str_field, texts};
use trierarch_api::volumes::{built_in_node, claim_name};

use super::claim;
use super::notes::{MountState, read_records, remap_kubelet_path};
use crate::storage::context::StorageContext;

/// Returns why the pod could not run on another node, if one of its volumes is tied to this one.
///
/// # Errors
/// Returns an error if a claim is not bound, or if the masters do not respond.
pub(crate) async fn failover_obstacle(context: &StorageContext, pod: &Pod) -> anyhow::Result<Option<String>> {
    let pod = json!(pod);
    for volume in items(&pod["spec"], "volumes") {
        let Some(name) = claim_name(&pod, volume) else { continue };
        let (_, persistent) = claim::resolve(context, &pod, &name, has(volume, "ephemeral")).await?;
        if is_tied_to_node(&persistent, &context.config.node_name) {
            return Ok(Some(format!("the volume of its claim {name} is only on this node")));
        }
    }
    Ok(None)
}

/// Returns whether the volume is usable only on this node. The agent does not know other nodes' labels, so it relies on
/// drivers for local disks naming the node in the affinity, each under its own key.
fn is_tied_to_node(volume: &Value, node: &str) -> bool {
    let spec = &volume["spec"];
    let names_one_node = |requirement: &Value| {
        let is_name = ["kubernetes.io/hostname", "metadata.name"].contains(&str_field(requirement, "key"));
        let values: Vec<&str> = texts(requirement, "values").collect();
        requirement["operator"] == "In" && values.len() == 1 && (is_name || values[0] == node)
    };
    let terms: Vec<&Value> = items(&spec["nodeAffinity"]["required"], "nodeSelectorTerms").collect();
    let mut requirements = terms
        .iter()
        .flat_map(|term| items(term, "matchExpressions").chain(items(term, "matchFields")));
    has(spec, "local")
        || has(spec, "hostPath")
        || built_in_node(volume).is_some()
        || (terms.len() == 1 && requirements.any(names_one_node))
}

/// Returns, by the uid of each pod, the paths at which the agent or a driver may have mounted its volumes. A read that
/// fails is an error.
pub(crate) fn mount_points(data_dir: &Path) -> io::Result<BTreeMap<String, Vec<PathBuf>>> {
    let (kubelet, mut all) = (data_dir.join("kubelet").canonicalize()?, BTreeMap::new());
    for entry in fs::read_dir(data_dir.join("pods"))? {
        let entry = entry?;
        let records = read_records(&entry.path())?;
        if records.is_empty() {
            continue;
        }
        let driver_paths = records.values().filter_map(|record| match &record.held {
            MountState::Csi(published) => Some([&published.staging, &published.target]),
            _ => None,
        });
        let paths = driver_paths
            .flatten()
            .filter_map(|path| Some(kubelet.join(remap_kubelet_path(path)?.strip_prefix("kubelet").ok()?)))
            .chain([kubelet.join("pods").join(entry.file_name())])
            .collect();
        all.insert(entry.file_name().to_string_lossy().into_owned(), paths);
    }
    Ok(all)
}

/// Writes out the cached pages of a pod's block volumes. While any other process has such a device open, the kernel
/// would otherwise write them later, when another node may own the volume.
pub(crate) fn flush_devices(data_dir: &Path, uid: &str) -> io::Result<()> {
    read_records(&data_dir.join("pods").join(uid))?
        .values()
        .filter(|record| record.block.is_some() && super::device::is_device(&record.path))
        .try_for_each(|record| fs::File::open(&record.path)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_tied_to_a_node_that_its_affinity_names() {
        let is_tied_by = |key: &str, values: &[&str]| {
            let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": values}]});
            is_tied_to_node(
                &json!({"spec": {"csi": {"driver": "lvm"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}}),
                "n1",
            )
        };
        assert!(
            is_tied_by("kubernetes.io/hostname", &["n1.example.org"])
                && is_tied_by("topology.example.org/node", &["n1"])
        );
        assert!(
            !is_tied_by("kubernetes.io/hostname", &["n1", "n2"])
                && !is_tied_by("topology.kubernetes.io/zone", &["west"])
        );
        assert!(
            is_tied_to_node(&json!({"spec": {"local": {"path": "/disk"}}}), "n1")
                && !is_tied_to_node(&json!({"spec": {"csi": {"driver": "san"}}}), "n1")
        );
    }

    #[test]
    fn the_target_of_a_block_volume_is_a_mount_point_of_its_pod() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["kubelet", "pods/a"] {
            fs::create_dir_all(directory.path().join(name)).unwrap();
        }
        let target = crate::storage::notes::block_target_path("a", "disk");
        let held = json!({"Csi": {"source": {}, "target": target, "staging": "", "claim": "/c"}});
        let records = json!({"data": {"path": "", "held": held, "is_local": false, "block": "ReadWrite"}});
        fs::write(directory.path().join("pods/a/mounts.json"), records.to_string()).unwrap();
        assert!(mount_points(directory.path()).unwrap()["a"][0].ends_with("volumeDevices/publish/disk/a"));
    }

    #[test]
    fn unreadable_mount_records_are_an_error() {
        let directory = tempfile::tempdir().unwrap();
        ["kubelet", "pods/a", "pods/b"]
            .iter()
            .for_each(|name| fs::create_dir_all(directory.path().join(name)).unwrap());
        assert_eq!(mount_points(directory.path()).unwrap(), BTreeMap::new());
        fs::write(directory.path().join("pods/b/mounts.json"), "{").unwrap();
        assert!(mount_points(directory.path()).is_err());
    }
}

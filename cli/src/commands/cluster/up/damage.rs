//! Recognises a cluster that is too damaged to resume, and tells the user how to go on.

use std::path::Path;

use trierarch_controlplane::identity::pki::bundle_path;
use trierarch_controlplane::join::membership_path;
use trierarch_primitives::stored;

use super::ready::QuorumLost;
use crate::cluster::data_dir_option;
use crate::cluster::files::SecretsLost;
use crate::cluster::topology::Topology;
use crate::invocation::{Exit, STORE_CORRUPT_EXIT_CODE};

/// Damage that `up` finds before it starts anything.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    /// Neither `cluster.json` nor its copy is usable.
    #[error("{0:#}")]
    Description(anyhow::Error),
    /// The first master would create an empty cluster.
    #[error("the masters' data is missing from {0}; if it is on another disk, mount that disk")]
    MastersMissing(String),
}

/// Returns whether `error` means that the cluster cannot be resumed without the user's decision.
pub fn is_damage(error: &anyhow::Error) -> bool {
    error.is::<Damage>() || error.is::<QuorumLost>() || error.is::<SecretsLost>()
}

/// Checks that an existing cluster's masters still have their data. Only a first start that was interrupted has neither
/// members nor nodes that have joined.
pub fn check_masters(topology: &Topology) -> Result<(), Damage> {
    let any_master = |has: fn(&Path) -> bool| topology.masters.iter().any(|host| has(&topology.master_dir(host)));
    let has_keys = any_master(|directory| bundle_path(directory).exists());
    let has_members =
        any_master(|directory| membership_path(directory).exists() || directory.join("store/log").exists());
    let has_joined = |host| topology.node_dir(host).join("pki/client.pem").exists();
    let is_unused = !has_members && !topology.nodes.iter().any(has_joined);
    if is_unused || (has_keys && has_members) {
        return Ok(());
    }
    Err(Damage::MastersMissing(
        topology.data_dir.join("masters").display().to_string(),
    ))
}

/// Returns whether a directory without a description holds a store or volumes, which a failed start must not remove.
///
/// # Errors
/// Fails if the directory cannot be examined.
pub fn has_earlier_data(data_dir: &Path) -> std::io::Result<bool> {
    let hosts =
        |role: &str| stored::entries(&data_dir.join(role)).map(|all| all.into_iter().filter(|path| !path.is_file()));
    for master in hosts("masters")? {
        if stored::exists(&membership_path(&master))? || stored::exists(&master.join("store/log"))? {
            return Ok(true);
        }
    }

    // The removal of a cluster spares the volumes that `down --keep-volumes` has recorded.
    if crate::cluster::kept_volumes::are_kept(data_dir) {
        return Ok(false);
    }
    for node in hosts("nodes")? {
        if !stored::entries(&node.join("volumes"))?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Adds the ways forward to an error for which [`is_damage`] is true.
pub fn explain(data_dir: &Path, error: &anyhow::Error) -> anyhow::Error {
    let (directory, option) = (data_dir.display(), data_dir_option(data_dir));
    let repairs = match error.downcast_ref() {
        Some(Damage::Description(_)) => format!(
            "To keep the cluster, delete cluster.json and masters/cluster.json in {directory}, and run trierarch up with \
             the options that the cluster had."
        ),
        _ => format!(
            "To continue with the data of an intact master, or of a backup, run one of these and then trierarch up:\n  \
             trierarch raft recover{option}\n  trierarch raft restore FILE{option}"
        ),
    };
    let text = format!(
        "cannot resume the cluster in {directory}: {error:#}\nNothing was deleted. {repairs}\n\
         To move the cluster aside and start an empty one instead, run:\n  trierarch up --empty-if-damaged{option}"
    );
    Exit {
        code: STORE_CORRUPT_EXIT_CODE,
        text,
    }
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::resume::ClusterOverrides;
    use crate::cluster::topology::Machine;

    fn can_resume(files: &[&str]) -> bool {
        let dir = tempfile::tempdir().unwrap();
        for file in files {
            trierarch_controlplane::identity::pki::write_private(&dir.path().join(file), b"").unwrap();
        }
        let machine = Machine {
            cpu_millis: 1000,
            memory_bytes: 1 << 30,
        };
        check_masters(&ClusterOverrides::default().new_cluster(dir.path(), machine).unwrap()).is_ok()
    }

    #[test]
    fn a_cluster_whose_masters_have_lost_their_data_is_not_started_empty() {
        let (keys, member, node) = (
            "masters/m2/pki/bundle.json",
            "masters/m2/member.json",
            "nodes/n2/pki/client.pem",
        );
        assert!(can_resume(&[]) && can_resume(&[keys]), "an interrupted first start");
        assert!(can_resume(&[keys, member, node]));
        assert!(!can_resume(&[node]) && !can_resume(&[member, node]) && !can_resume(&[keys, node]));
    }

    #[test]
    fn a_directory_with_a_store_or_volumes_is_not_new() {
        let with_file = |file: &str| {
            let dir = tempfile::tempdir().unwrap();
            trierarch_controlplane::identity::pki::write_private(&dir.path().join(file), b"").unwrap();
            has_earlier_data(dir.path())
        };

        for file in [
            "masters/m1/member.json",
            "masters/m1/store/log/CURRENT",
            "nodes/n1/volumes/pvc-1/file",
        ] {
            assert!(with_file(file).unwrap(), "{file}");
        }
        assert!(!with_file("masters/notes").unwrap());
        assert!(with_file("masters").is_err());
    }
}

//! Reads what a local cluster has saved in its data directory: its topology, and the identity of its supervisor.

use std::path::Path;

use anyhow::Context as _;

use crate::cluster::process::{ProcessId, pid_file};
use crate::cluster::topology::Topology;

/// The path of the backup copy of `cluster.json`. Without the topology, the other directories cannot be attributed to a
/// cluster.
pub(crate) const TOPOLOGY_BACKUP: &str = "masters/cluster.json";

/// Loads the topology of the cluster in a data directory, whether or not it is running. Returns `None` if there is no
/// cluster.
///
/// # Errors
/// Fails if `cluster.json` or its backup copy exists, but neither can be read and parsed.
pub fn load(data_dir: &Path) -> anyhow::Result<Option<Topology>> {
    let data_dir = std::path::absolute(data_dir)?;
    let read = |name: &str| {
        let path = data_dir.join(name);
        match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text)
                .map(Some)
                .with_context(|| format!("{} is damaged", path.display())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    };
    let found: Option<Topology> = match read("cluster.json") {
        Ok(Some(topology)) => Some(topology),
        first => match read(TOPOLOGY_BACKUP) {
            Ok(Some(topology)) => Some(topology),
            second => first.and(second)?,
        },
    };
    // the directory may have been moved since the file was written
    Ok(found.map(|topology| Topology { data_dir, ..topology }))
}

/// Returns the cluster's supervisor process if it is running.
pub fn supervisor(topology: &Topology) -> Option<ProcessId> {
    ProcessId::load(&pid_file(&topology.run_dir(), "supervisor")).filter(ProcessId::is_alive)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{files, resume, topology};

    #[test]
    fn a_damaged_topology_file_falls_back_to_its_backup() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(load(dir.path()).expect("nothing there"), None);
        let machine = topology::Machine {
            cpu_millis: 1000,
            memory_bytes: 1 << 30,
        };
        let topology = resume::ClusterOverrides::default()
            .new_cluster(dir.path(), machine)
            .expect("possible");
        files::save_topology(&topology).expect("written");
        assert_eq!(load(dir.path()).expect("readable"), Some(topology.clone()));
        std::fs::write(dir.path().join("cluster.json"), "").expect("torn");
        assert_eq!(load(dir.path()).expect("the copy is whole"), Some(topology.clone()));
        std::fs::remove_file(dir.path().join("cluster.json")).expect("removed");
        assert_eq!(load(dir.path()).expect("the copy is whole"), Some(topology));
        std::fs::write(dir.path().join(TOPOLOGY_BACKUP), "{").expect("torn");
        let error = load(dir.path()).expect_err("neither is of use");
        assert!(error.to_string().contains("masters/cluster.json is damaged"), "{error}");
    }
}

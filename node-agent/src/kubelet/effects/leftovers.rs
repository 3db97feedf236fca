//! Finds the pods that an earlier agent left on the node, so that each is either adopted or cleaned up.

use std::collections::HashMap;
use std::path::Path;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use trierarch_primitives::stored;

use crate::pod::observed::PodRecord;
use crate::pod::saved;

/// A pod that has a directory on the node.
pub(crate) struct Leftover {
    /// The pod as it was saved. If that file is lost, this holds only the pod's identity, which is enough to clean up
    /// after it.
    pub(crate) pod: Pod,
    /// `None` if a power cut or a full disk has left no readable record.
    pub(crate) record: Option<PodRecord>,
}

/// Reads the pods below the agent's data directory, by uid.
pub(crate) fn read(data_dir: &Path) -> HashMap<String, Leftover> {
    let mut found = HashMap::new();
    for uid in entry_names(&data_dir.join("pods")) {
        let dir = data_dir.join("pods").join(&uid);
        let pod = saved::read(&dir);
        let record = stored::read(&dir.join("record.json"), |bytes| serde_json::from_slice(bytes));
        if pod.is_none() || !matches!(record, Ok(Some(_))) {
            let error = record.as_ref().err().map(tracing::field::display);
            tracing::warn!(uid, path = %dir.display(), error, "Found an unreadable pod record");
        }
        // Records are not synced, so a power cut can tear one. The pod then starts again, with its volumes.
        let record = record.unwrap_or_default();
        let pod = pod.unwrap_or_else(|| placeholder_pod(data_dir, &uid));
        found.insert(uid, Leftover { pod, record });
    }
    found
}

/// Reads only the pods that are readable, without their records.
pub(crate) fn saved_pods(data_dir: &Path) -> Vec<Pod> {
    let pods = data_dir.join("pods");
    let read = |uid: String| saved::read(&pods.join(uid));
    entry_names(&pods).filter_map(read).collect()
}

/// Returns a pod without containers. Its namespace and name come from its log directory, `NAMESPACE_NAME_UID`.
pub(crate) fn placeholder_pod(data_dir: &Path, uid: &str) -> Pod {
    let (namespace, name) = entry_names(&data_dir.join("logs"))
        .find_map(|logs| {
            let (namespace, name) = logs.strip_suffix(uid)?.strip_suffix('_')?.split_once('_')?;
            Some((namespace.to_owned(), name.to_owned()))
        })
        .unzip();
    let metadata = ObjectMeta {
        namespace,
        name,
        uid: Some(uid.to_owned()),
        ..ObjectMeta::default()
    };
    Pod {
        metadata,
        spec: Some(PodSpec::default()),
        status: None,
    }
}

fn entry_names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_whose_files_cannot_be_read_keeps_its_identity() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read(dir.path()).is_empty());

        for path in ["pods/u/record.json", "pods/u/pod.json", "logs/n_p_u"] {
            std::fs::create_dir_all(dir.path().join(path)).unwrap();
        }
        let found = read(dir.path());
        assert_eq!(found["u"].pod.metadata.name.as_deref(), Some("p"));
        assert!(found["u"].record.is_none());
    }
}

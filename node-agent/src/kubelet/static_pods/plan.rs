//! Decides which static pods run, and merges them with the pods from the API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use trierarch_client::Reflected;

use super::manifest::{DIGEST, Manifest};
use crate::pod::origin::{HASH, annotation, is_mirror};

/// The annotation with the path of a static pod's file.
const FILE: &str = trierarch_api::annotations::MANIFEST;

/// The result of reading each file, by path.
pub(super) type Files = BTreeMap<String, anyhow::Result<Manifest>>;

#[derive(Default)]
pub(super) struct Plan {
    pub(super) pods: Reflected<Pod>,
    pub(super) problems: BTreeSet<String>,
}

pub(super) fn key(pod: &Pod) -> (String, String) {
    (
        pod.metadata.namespace.clone().unwrap_or_default(),
        pod.metadata.name.clone().unwrap_or_default(),
    )
}

/// A pod keeps its UID, and so keeps running, while its definition is unchanged or its file cannot be used.
pub(super) fn plan(current: &Reflected<Pod>, files: Files, mut new_uid: impl FnMut() -> String) -> Plan {
    let mut plan = Plan::default();
    for (file, manifest) in files {
        let Manifest { pods, mut warnings } = manifest.unwrap_or_else(|error| {
            let earlier = current.values().filter(|pod| annotation(pod, FILE) == Some(&file));
            Manifest {
                pods: earlier.map(|pod| Pod::clone(pod)).collect(),
                warnings: vec![format!("{error:#}")],
            }
        });
        for pod in pods {
            let key = key(&pod);
            if let Some(first) = plan.pods.get(&key).and_then(|first| annotation(first, FILE)) {
                warnings.push(format!("pod {}/{} is already defined in {first}", key.0, key.1));
                continue;
            }
            let unchanged = current
                .get(&key)
                .filter(|old| annotation(old, DIGEST) == annotation(&pod, DIGEST));
            let mut pod = unchanged.map_or(pod, |old| Pod::clone(old));
            let uid = pod.metadata.uid.get_or_insert_with(&mut new_uid).clone();
            let annotations = pod.metadata.annotations.get_or_insert_default();
            annotations.extend([(HASH.to_owned(), uid), (FILE.to_owned(), file.clone())]);
            plan.pods.insert(key, Arc::new(pod));
        }
        plan.problems
            .extend(warnings.iter().map(|warning| format!("{file}: {warning}")));
    }
    plan
}

/// Returns the pods that the node runs. If an ordinary pod has the name of a static pod, both run, and a request for
/// that name reaches the ordinary pod, because that is the one that the API server has authorized.
pub(super) fn merge(bound: &Reflected<Pod>, static_pods: &Reflected<Pod>) -> Reflected<Pod> {
    let mut all = bound.clone();
    all.retain(|_, pod| !is_mirror(pod));
    for (key, pod) in static_pods {
        let suffix = if all.contains_key(key) { " (static)" } else { "" };
        all.insert((key.0.clone(), key.1.clone() + suffix), Arc::clone(pod));
    }
    all
}

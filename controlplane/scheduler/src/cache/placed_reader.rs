//! Reads the pods that occupy a node. A new leader reads all of them before it can schedule, in the order of their
//! names. Replicas then follow each other, and only the first one is parsed.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use trierarch_api::Object;
use trierarch_api::json_text::for_each_member;

use crate::cluster::PodId;
use crate::pod::PodInfo;

/// The start of the mount of the service account's token, whose name has a random suffix in each pod.
const TOKEN_MOUNT: &str = r#""name":"kube-api-access-"#;

#[derive(Default)]
pub(crate) struct PlacedReader {
    /// The last pod that was parsed.
    template: Option<Arc<PodInfo>>,
    /// The labels of that pod, if it has affinity terms.
    template_labels: Option<BTreeMap<String, String>>,
    /// The result of [`write_shared_spec`] for that pod.
    template_spec: String,
    buffer: String,
}

impl PlacedReader {
    /// Returns what [`PodInfo::into_placed`] keeps of a pod, without its status.
    pub(crate) fn read(&mut self, pod: &Object, copies_labels: bool) -> Arc<PodInfo> {
        let labels = if copies_labels {
            pod.labels.clone()
        } else {
            BTreeMap::new()
        };
        write_shared_spec(pod, &mut self.buffer);
        if let Some(info) = &self.template
            && self.buffer == self.template_spec
            && self.has_same_context(pod, info)
        {
            return Arc::new(replica(info, pod, labels));
        }
        crate::visits::count(1);
        let mut value = serde_json::json!({"metadata": {"name": pod.name}});
        value["spec"] = serde_json::from_str::<Value>(&self.buffer).unwrap_or_default();
        let mut info = PodInfo::read(pod, &value, labels).into_placed();
        info.node = Some(pod.pod().node.clone());
        let info = Arc::new(info);
        let has_terms = !(info.near.is_empty() && info.away.is_empty() && info.prefers.is_empty());
        self.template_labels = has_terms.then(|| pod.labels.clone());
        self.template = Some(Arc::clone(&info));
        std::mem::swap(&mut self.buffer, &mut self.template_spec);
        info
    }

    /// Returns whether the template's spec means the same in `pod`. The claim of an ephemeral volume is named after its
    /// pod, and an affinity term can refer to the pod's namespace and labels.
    fn has_same_context(&self, pod: &Object, template: &PodInfo) -> bool {
        let is_alike =
            |labels: &BTreeMap<String, String>| pod.namespace == template.id.namespace && pod.labels == *labels;
        !pod.pod().has_claims && self.template_labels.as_ref().is_none_or(is_alike)
    }
}

/// Writes the JSON of a pod's spec, without what differs between replicas or matters only until the pod is placed.
fn write_shared_spec(pod: &Object, out: &mut String) {
    out.clear();
    out.push('{');
    let _has_no_spec = for_each_member(pod.spec_json(), |name, mut json| {
        match &*name {
            "hostname" | "nodeName" | "tolerations" | "topologySpreadConstraints" => return,
            "volumes" if !pod.pod().has_claims => return,
            _ => out.extend([if out.len() > 1 { ",\"" } else { "\"" }, &*name, "\":"]),
        }
        while matches!(&*name, "containers" | "initContainers")
            && let Some((before, after)) = json.split_once(TOKEN_MOUNT)
        {
            out.extend([before, TOKEN_MOUNT]);
            json = after.trim_start_matches(|next: char| next.is_ascii_alphanumeric());
        }
        out.push_str(json);
    });
    out.push('}');
}

fn replica(template: &PodInfo, pod: &Object, labels: BTreeMap<String, String>) -> PodInfo {
    PodInfo {
        id: PodId::from_object(pod),
        node: Some(pod.pod().node.clone()),
        deleting: pod.deletion_timestamp.is_some(),
        created: pod.creation_timestamp,
        owner: pod.controller().map(|owner| owner.uid.0.clone()),
        labels,
        scheduler: template.scheduler.clone(),
        request: template.request.clone(),
        ports: template.ports.clone(),
        node_selector: template.node_selector.clone(),
        node_required: template.node_required.clone(),
        near: template.near.clone(),
        away: template.away.clone(),
        prefers: template.prefers.clone(),
        nominated: None,
        images: Vec::new(),
        node_preferred: Vec::new(),
        tolerations: Vec::new(),
        spread: Vec::new(),
        claims: Vec::new(),
        volume_terms: Vec::new(),
        ..*template
    }
}

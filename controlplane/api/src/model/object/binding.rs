//! Binds a pod to a node. This changes only two small parts of the pod, so the stored bytes are edited instead of being
//! fully parsed and serialized again.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Value, json};

use super::{Member, Object, parse_or_null, write_json};
use crate::values::json_text::for_each_member;

/// Sets the `PodScheduled` condition in a pod's status to true.
pub fn set_scheduled(status: &mut Value, now: &str) {
    if !status.is_object() {
        *status = json!({});
    }
    let mut conditions = if let Value::Array(conditions) = status["conditions"].take() {
        conditions
    } else {
        Vec::new()
    };
    let condition =
        json!({ "type": "PodScheduled", "status": "True", "lastProbeTime": null, "lastTransitionTime": now });
    match conditions
        .iter_mut()
        .find(|condition| condition["type"] == "PodScheduled")
    {
        Some(found) if found["status"] == "True" => {}
        Some(found) => *found = condition,
        None => conditions.push(condition),
    }
    status["conditions"] = conditions.into();
}

impl Object {
    /// Returns what [`super::encode`] would produce for this pod after binding it to `node`. Returns `None` if the pod
    /// is already bound, has scheduling gates, is being deleted, or lacks a spec or status.
    pub fn encode_bound(&self, node: &str, now: &str) -> Option<(Bytes, u32)> {
        let [_, spec_range, status_range] = self
            .members
            .clone()
            .map(|range| range.start as usize..range.end as usize);
        let (node, mut spec) = (Value::from(node).to_string(), BTreeMap::new());
        for_each_member(self.member(Member::Spec), |name, text| _ = spec.insert(name, text)).ok()?;
        if spec.insert("nodeName".into(), &node).is_some()
            || spec.contains_key("schedulingGates")
            || self.deletion_timestamp.is_some()
        {
            return None;
        }
        let mut status = parse_or_null(self.member(Member::Status));
        set_scheduled(&mut status, now);
        let mut out = Vec::with_capacity(self.stored.len() + 512);
        out.extend_from_slice(self.stored.get(..spec_range.start)?);
        for (index, (name, text)) in spec.iter().enumerate() {
            out.push(if index == 0 { b'{' } else { b',' });
            write_json(&mut out, name);
            out.push(b':');
            out.extend_from_slice(text.as_bytes());
        }
        out.push(b'}');
        // For a pod without a status, this range is invalid and the function returns `None`.
        out.extend_from_slice(self.stored.get(spec_range.end..status_range.start)?);
        write_json(&mut out, &status);
        out.extend_from_slice(self.stored.get(status_range.end..)?);
        // `metadata` comes before `spec` and `status`, so the split offset is unchanged.
        Some((out.into(), self.resource_version_offset))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::Kind;

    const NOW: &str = "2026-01-01T00:00:00Z";

    fn bound(pod: &Value) -> Option<(Bytes, u32)> {
        Object::from_value(Arc::new(Kind::namespaced("", "v1", "Pod", "pods", "pod")), pod, 1)
            .unwrap()
            .encode_bound("n\"", NOW)
    }

    #[test]
    fn a_bound_pod_has_exactly_one_scheduled_condition() {
        let scheduled =
            json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null, "lastTransitionTime": NOW});
        let unschedulable = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
        for (before, after) in [
            (json!(null), json!([scheduled])),
            (json!([unschedulable, {"type": "X"}]), json!([scheduled, {"type": "X"}])),
        ] {
            let spec = json!({"containers": [{"nodeName": "ä"}], "priority": 1});
            let mut pod = json!({"metadata": {"name": "p", "uid": "u"}, "spec": spec, "status": {"conditions": before, "phase": "Pending"}});
            let found = bound(&pod);
            (pod["spec"]["nodeName"], pod["status"]["conditions"]) = (json!("n\""), after);
            assert_eq!(found, Some(super::super::encode(&pod)));
        }
    }

    #[test]
    fn only_an_unbound_schedulable_pod_is_bound() {
        for pod in [
            json!({"metadata": {}, "spec": {"nodeName": "n"}, "status": {}}),
            json!({"metadata": {}, "spec": {"schedulingGates": [{"name": "g"}]}, "status": {}}),
            json!({"metadata": {"deletionTimestamp": NOW}, "spec": {}, "status": {}}),
            json!({"metadata": {}, "spec": {}}),
            json!({"metadata": {}, "status": {}}),
        ] {
            assert_eq!(bound(&pod), None, "{pod}");
        }
    }
}

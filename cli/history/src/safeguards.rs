//! Keeps an undo from restoring outdated facts about volumes and nodes, and warns if it can cost volume data.

use std::ops::Range;

use serde_json::Value;
use trierarch_api::annotations::{self, Treatment};
use trierarch_api::json::{at, items, number, str_field, unset};
use trierarch_api::volumes::built_in_node;
use trierarch_api::{backups, kept, transfer};

use crate::content::{group_kind, remove};

/// Gives the fields of `after` that describe the present state of a volume or a node their current values.
pub(crate) fn keep_present_state(current: &Value, after: &mut Value) {
    keep_directory_state(current, after);
    match group_kind(current) {
        // A volume that refers to the UID of a deleted claim is reclaimed, even if a new claim uses it.
        ("", "PersistentVolume") if at(current, "/spec/claimRef/uid").is_empty() => remove_claim_uid(after),
        ("", "PersistentVolume") => after["spec"]["claimRef"] = current["spec"]["claimRef"].clone(),
        ("", "Node") => keep_condition_taints(current, after),
        _ => {}
    }
}

/// Keeps the record that a volume's directory exists. Without it, a node would replace a missing disk with an empty
/// directory. Also keeps the directory's location and its transfer, so that an undo neither repeats nor reverses a move.
pub(crate) fn keep_directory_state(latest: &Value, after: &mut Value) {
    if group_kind(latest) == ("", "PersistentVolume") {
        for name in annotations::treated_as(Treatment::VolumeState) {
            match latest["metadata"]["annotations"].get(name) {
                Some(state) => after["metadata"]["annotations"][name] = state.clone(),
                None => remove(after, "/metadata/annotations", &[name]),
            }
        }
        if let Some(node) = built_in_node(latest)
            && built_in_node(after).is_some()
            && !kept::shares_directory(latest, after)
        {
            transfer::relocate(&mut after["spec"], node, at(latest, "/spec/csi/volumeHandle"));
        }
    }
}

/// Returns how to revert a change if it has requested the move of a volume.
pub(crate) fn move_advice(before: &Value, after: &Value) -> Option<String> {
    let requested = transfer::Transfer::of(after).filter(|requested| requested.source.is_none())?;
    let node = built_in_node(before)?;
    let [namespace, claim] = ["namespace", "name"].map(|field| str_field(&before["spec"]["claimRef"], field));
    let is_new = transfer::Transfer::of(before).is_none_or(|earlier| earlier.id != requested.id);
    is_new.then(|| {
        format!(
            "Undo does not revert a move. Move the claim back with `trierarch move {claim} -n {namespace} --to {node}`."
        )
    })
}

/// Returns whether a taint reports a node's condition, and so is true only for the time at which it was set.
pub(crate) fn is_condition_taint(taint: &Value) -> bool {
    matches!(
        str_field(taint, "key").split_once('/'),
        Some(("node.kubernetes.io" | "node.cloudprovider.kubernetes.io", _))
    )
}

fn keep_condition_taints(current: &Value, after: &mut Value) {
    // An administrator sets this taint, so an undo may remove it.
    let is_manual = |taint: &Value| taint["key"] == "node.kubernetes.io/out-of-service";
    let keeps_manual = items(&after["spec"], "taints").any(is_manual);
    let mut restored = items(&after["spec"], "taints")
        .filter(|taint| !is_condition_taint(taint))
        .cloned();
    // The kept taints stay in their positions, so that the order alone never makes a change.
    let mut taints = Vec::new();
    for taint in items(&current["spec"], "taints") {
        if !is_condition_taint(taint) {
            taints.extend(restored.next());
        } else if keeps_manual || !is_manual(taint) {
            taints.push(taint.clone());
        }
    }
    taints.extend(restored);
    if !taints.is_empty() {
        after["spec"]["taints"] = taints.into();
    } else if let Some(spec) = after.get_mut("spec") {
        unset(spec, "taints");
    }
}

/// Returns how an update can cost volume data. Each text follows the object's name.
pub(crate) fn warnings(current: &Value, after: &Value) -> Vec<&'static str> {
    let spec = &after["spec"];
    match group_kind(after) {
        ("", "PersistentVolume") if spec["persistentVolumeReclaimPolicy"] == "Delete" => {
            vec!["will have the reclaim policy Delete. If its claim no longer exists, its data is deleted"]
        }
        ("apps", "StatefulSet") if items(spec, "volumeClaimTemplates").next().is_some() => {
            stateful_set_warnings(&current["spec"], spec)
        }
        ("", "PersistentVolume") if expires_earlier(current, after) => {
            vec!["will expire earlier, and its kept data is then deleted"]
        }
        (backups::GROUP, "BackupSchedule") if keeps_fewer_backups(current, after) => {
            vec!["will keep fewer backups, and its next run deletes the others"]
        }
        _ => Vec::new(),
    }
}

fn expires_earlier(current: &Value, after: &Value) -> bool {
    let is_earlier = |new| kept::expiry(current).is_none_or(|old| new < old);
    kept::is_kept(current) && kept::expiry(after).is_some_and(is_earlier)
}

fn keeps_fewer_backups(current: &Value, after: &Value) -> bool {
    match [current, after].map(|schedule| backups::read_part::<backups::ScheduleSpec>(schedule, "spec")) {
        [Ok(old), Ok(new)] => std::iter::zip(old.retention(), new.retention()).any(|(old, new)| new < old),
        _ => true,
    }
}

fn stateful_set_warnings(current: &Value, after: &Value) -> Vec<&'static str> {
    let deletes = |spec: &Value, when: &str| spec["persistentVolumeClaimRetentionPolicy"][when] == "Delete";
    let starts_deleting = |when: &str| deletes(after, when) && !deletes(current, when);
    let mut warnings = Vec::new();
    if deletes(after, "whenScaled") && has_other_pods(current, after) {
        warnings.push(
            "loses pods and has whenScaled: Delete, so their claims are deleted. Their data is lost unless the storage class keeps it",
        );
    }
    // The policy may have been different when these pods were removed.
    if has_other_pods(after, current) {
        warnings.push("gains pods, which get empty volumes if their claims were deleted, as with whenScaled: Delete");
    }
    if starts_deleting("whenScaled") || starts_deleting("whenDeleted") {
        warnings.push("will have the claim retention policy Delete, which deletes the claims of removed pods");
    }
    warnings
}

/// Returns whether a StatefulSet's spec has an ordinal that `other` lacks.
fn has_other_pods(spec: &Value, other: &Value) -> bool {
    let (own, other) = (ordinals(spec), ordinals(other));
    !own.is_empty() && (own.start < other.start || own.end > other.end)
}

fn ordinals(spec: &Value) -> Range<i64> {
    let start = number(&spec["ordinals"], "start");
    start..start.saturating_add(number(spec, "replicas"))
}

pub(crate) fn remove_claim_uid(volume: &mut Value) {
    remove(volume, "/spec/claimRef", &["uid", "resourceVersion"]);
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use trierarch_api::volumes::BUILT_IN;

    use super::*;

    #[test]
    fn an_undo_neither_reverses_nor_repeats_a_move() {
        let volume = |node: &str, annotation: &str| {
            let mut volume = json!({
                "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"annotations": {annotation: "t"}},
                "spec": {"csi": {"driver": BUILT_IN}},
            });
            transfer::relocate(&mut volume["spec"], node, node);
            volume
        };
        let (current, mut after) = (volume("new", transfer::COMPLETED), volume("old", transfer::ANNOTATION));
        keep_directory_state(&current, &mut after);
        assert_eq!(after, current);
    }

    #[test]
    fn a_move_is_reverted_by_moving_back() {
        let csi = json!({"driver": BUILT_IN, "volumeAttributes": {"node": "n1"}});
        let before = json!({"spec": {"csi": csi, "claimRef": {"namespace": "shop", "name": "data"}}});
        let mut after = before.clone();
        after["metadata"]["annotations"][transfer::ANNOTATION] = r#"{"id": "t"}"#.into();
        assert!(
            move_advice(&before, &after)
                .unwrap()
                .contains("move data -n shop --to n1")
        );
        assert_eq!(move_advice(&after, &after), None);
    }

    #[test]
    fn an_undo_that_lowers_a_retention_gets_a_warning() {
        let default = json!({"apiVersion": "backup.trierarch.io/v1", "kind": "BackupSchedule", "spec": {}});
        let mut longer = default.clone();
        longer["spec"] = json!({"keepLast": 3, "keepDaily": 30, "keepWeekly": 4});

        assert_eq!(warnings(&longer, &default).len(), 1);
        assert!(warnings(&default, &longer).is_empty());
    }

    #[test]
    fn an_undo_neither_shortens_an_expiry_silently_nor_marks_a_volume_as_kept() {
        let csi = json!({"driver": BUILT_IN, "volumeAttributes": {"node": "n1"}});
        let spec = json!({"csi": csi, "claimRef": {"uid": "u"}});
        let bound = json!({"apiVersion": "v1", "kind": "PersistentVolume", "spec": spec});
        let [mut early, late] = ["2030-01-01T00:00:00Z", "2031-01-01T00:00:00Z"].map(|until| {
            let mut volume = bound.clone();
            volume["metadata"]["annotations"] = json!({kept::CLAIM_UID: "u", kept::UNTIL: until});
            volume
        });

        assert_eq!(warnings(&late, &early).len(), 1);
        assert!(warnings(&early, &late).is_empty());
        keep_present_state(&bound, &mut early);
        assert!(!kept::is_kept(&early));
    }
}

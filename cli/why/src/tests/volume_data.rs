//! Backups, moves, restores and kept volumes.

use serde_json::{Value, json};
use trierarch_api::backups::{GROUP, LAST_BACKUP};
use trierarch_api::volumes::{BUILT_IN, DIRECTORY_STATE};
use trierarch_api::{kept, transfer};

use super::cluster::{Cluster, HIDDEN_FROM_VIEWERS, POD, WEB, ago, condition};
use crate::snapshot::kinds::KEPT_NOTICES;
use crate::{Cause, Report};

const CLAIM: &str = "PersistentVolumeClaim/data";
const VOLUME: &str = "PersistentVolume/v";
const ELSEWHERE: &str = "1 node(s) didn't match PersistentVolume's node affinity";

fn with_volume() -> Cluster {
    let mut cluster = Cluster::new();
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]});
    let spec = json!({
        "csi": {"driver": BUILT_IN, "volumeAttributes": {"node": "n1"}},
        "claimRef": {"namespace": "shop", "name": "data", "uid": CLAIM},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    });
    cluster
        .mount_claim()
        .put(VOLUME, json!({"spec": spec, "status": {"phase": "Bound"}}))
        .put(
            CLAIM,
            json!({"spec": {"volumeName": "v"}, "status": {"phase": "Bound"}}),
        );
    cluster
}

fn annotation(key: &str, value: &Value) -> Value {
    json!({"metadata": {"annotations": {key: crate::text::plain(value)}}})
}

/// Adds a kept volume of an earlier claim, and returns its key.
fn keep(cluster: &mut Cluster) -> String {
    let key = format!("PersistentVolume/{}", kept::name_for("old"));
    let spec = json!({"claimRef": {"uid": "old"}, "persistentVolumeReclaimPolicy": "Retain"});
    cluster
        .copy(VOLUME, &key)
        .put(&key, json!({"spec": spec, "status": {"phase": "Released"}}))
        .put(&key, annotation(kept::CLAIM_UID, &json!("old")))
        .put(&key, annotation(kept::UNTIL, &json!("2030-01-01T00:00:00Z")));
    key
}

#[test]
fn a_cluster_without_backups_gets_one_request_and_an_empty_report() {
    let mut cluster = with_volume();
    cluster.forbid(&["v1/persistentvolumes", "backupschedules"]);
    assert_eq!(cluster.report(""), Report::default());
    let snapshot = cluster.snapshot("");
    assert_eq!(
        snapshot
            .responses
            .keys()
            .filter(|query| query.path().contains(GROUP))
            .count(),
        1
    );
}

#[test]
fn schedules_and_targets() {
    let mut cluster = Cluster::new();
    let schedules = |status: Value| {
        let spec = json!({"schedule": "@daily", "target": "nas"});
        json!({"items": [{"metadata": {"namespace": "shop", "name": "daily"}, "spec": spec, "status": status}]})
    };
    let target = json!({"metadata": {"name": "nas"}, "spec": {"location": "/nas"}, "status": {"error": "no space"}});
    cluster
        .document(
            "backup.trierarch.io/v1",
            json!({"resources": [{"name": "backupschedules"}, {"name": "backuptargets"}]}),
        )
        .document("backuptargets", json!({"items": [target]}))
        .document("backupschedules", schedules(json!({"dueTime": ago(10)})));
    assert_eq!(cluster.report(""), Report::default());
    cluster.finds(
        "-A",
        Cause::BackupTargetFailing,
        &["no space", "backup target add nas /nas"],
    );
    cluster
        .forbid(HIDDEN_FROM_VIEWERS)
        .document("backupschedules", schedules(json!({"dueTime": ago(4000)})))
        .finds("", Cause::BackupOverdue, &["no backup has succeeded yet"]);
    cluster
        .document(
            "backupschedules",
            schedules(json!({"error": "no space", "lastSuccessTime": ago(90)})),
        )
        .finds(
            "",
            Cause::BackupFailing,
            &["no space", "90s old", "backup create -n shop --target nas"],
        );
}

#[test]
fn data_on_a_cordoned_lost_or_deleted_node() {
    let mut cluster = with_volume();
    cluster
        .refuse(ELSEWHERE)
        .put("Node/n1", json!({"spec": {"unschedulable": true}}))
        .finds(
            WEB,
            Cause::NodeCordoned,
            &["move -n shop data", "move --from n1", "uncordon n1"],
        );
    cluster.put("Node/n1", condition("Ready", "Unknown", "", "")).finds(
        WEB,
        Cause::NodeLost,
        &["No backup of shop/data is recorded", "backup list -n shop"],
    );
    let restore = "backup restore -n shop --claim data --overwrite-data";
    cluster.put(
        VOLUME,
        annotation(LAST_BACKUP, &json!({"target": "nas", "name": "b1", "time": ago(90)})),
    );
    for target in [WEB, "", "Node/n1"] {
        cluster.finds(
            target,
            Cause::NodeLost,
            &["90s old", "out-of-service", "are lost", restore],
        );
    }
    cluster.remove("Node/n1").finds(
        WEB,
        Cause::ClaimMisplaced,
        &["has been deleted", "90s old", "are lost", restore],
    );
    cluster
        .forbid(HIDDEN_FROM_VIEWERS)
        .finds(WEB, Cause::ClaimMisplaced, &["backup list -n shop"]);
}

#[test]
fn an_unreadable_transfer_is_a_finding() {
    for state in [json!("{broken"), json!({"phase": "OfALaterRelease"})] {
        with_volume()
            .put(VOLUME, annotation(transfer::ANNOTATION, &state))
            .finds("", Cause::MoveFailed, &[transfer::ANNOTATION, "cannot be read"]);
    }
}

#[test]
fn a_move_is_progress_until_it_fails() {
    let mut cluster = with_volume();
    let state = |phase: &str, message: &str| {
        let state = json!({"phase": phase, "node": "n2", "message": message, "doneBytes": 1, "totalBytes": 4});
        annotation(transfer::ANNOTATION, &state)
    };
    let report = cluster.put(VOLUME, state("Copying", "copying")).finds_nothing("");
    assert_eq!(
        report.progress,
        ["persistentvolumeclaim/data: its move is running (25%): copying"]
    );
    cluster
        .put(VOLUME, state("Failed", "it was cancelled"))
        .finds_nothing("");
    cluster.put(VOLUME, state("Failed", "no space")).finds(
        "",
        Cause::MoveFailed,
        &["no space", "move -n shop data --to n2"],
    );
    cluster
        .put(VOLUME, state("Failed", "the pods cannot be evicted (no)"))
        .finds(
            "",
            Cause::MoveFailed,
            &["--to n2 --force", "ignores the PodDisruptionBudget"],
        );
    cluster
        .refuse(r#"persistentvolumeclaim "data" is being moved or restored"#)
        .forbid(HIDDEN_FROM_VIEWERS);
    assert!(
        cluster
            .finds_nothing(WEB)
            .progress
            .concat()
            .contains("moved or restored")
    );
}

#[test]
fn a_restore_that_fails_or_is_missing() {
    let mut cluster = with_volume();
    let message = "waiting to try again (the last attempt failed: wrong password)";
    let source = json!({"apiGroup": GROUP, "kind": "Restore", "name": "r1"});
    cluster
        .refuse(ELSEWHERE)
        .put(CLAIM, json!({"spec": {"dataSourceRef": source}}))
        .put(
            VOLUME,
            annotation(DIRECTORY_STATE, &json!(transfer::DIRECTORY_RESTORING)),
        )
        .put(
            VOLUME,
            annotation(transfer::ANNOTATION, &json!({"source": {}, "message": message})),
        )
        .finds(WEB, Cause::RestoreFailing, &["keeps failing: wrong password"]);
    cluster
        .forbid(HIDDEN_FROM_VIEWERS)
        .document(
            "restores/r1",
            json!({"claims": [{"claim": "data", "message": message}]}),
        )
        .finds(WEB, Cause::RestoreFailing, &["keeps failing: wrong password"]);
    cluster
        .put(CLAIM, json!({"status": {"phase": "Pending"}}))
        .document("restores/r1", json!({}))
        .event(CLAIM, "ProvisioningFailed", r#"no Restore "r1" lists it"#)
        .finds(WEB, Cause::RestoreFailing, &["no Restore"]);
}

#[test]
fn a_mount_that_waits_for_a_restore_is_progress_for_a_viewer() {
    let mut cluster = with_volume();
    let message = r#"MountVolume.SetUp failed for volume "data" : the volume's data is being restored from a backup"#;
    cluster
        .waiting("ContainerCreating", "")
        .event(POD, "FailedMount", message)
        .forbid(HIDDEN_FROM_VIEWERS);
    assert!(!cluster.finds_nothing(WEB).progress.is_empty());
}

#[test]
fn a_replaced_directory_has_three_choices() {
    let mut cluster = with_volume();
    let message = r#"MountVolume.SetUp failed for volume "data" : v has been moved or restored to another directory"#;
    let finding = cluster
        .waiting("ContainerCreating", "")
        .event(POD, "FailedMount", message)
        .finds(
            WEB,
            Cause::MountFailing,
            &["reason=OrphanedVolume", "--claim data --overwrite-data", "the old data"],
        );
    assert_eq!(finding.fix, None);
}

#[test]
fn a_missing_claim_names_its_kept_data() {
    let mut cluster = with_volume();
    keep(&mut cluster);
    cluster
        .remove(CLAIM)
        .remove(VOLUME)
        .refuse(r#"persistentvolumeclaim "data" not found"#)
        .finds(
            WEB,
            Cause::ClaimMissing,
            &["until 2030-01-01T00:00:00Z", "kept restore kept-"],
        );
    cluster
        .forbid(HIDDEN_FROM_VIEWERS)
        .finds(WEB, Cause::ClaimMissing, &["create -f -"]);
}

#[test]
fn an_empty_claim_is_reported_only_by_name_and_for_an_hour() {
    let mut cluster = with_volume();
    let volume = keep(&mut cluster);
    let message = format!("create it again with spec.volumeName: {}", kept::name_for("old"));
    cluster.put(
        &format!("{KEPT_NOTICES}/notice"),
        json!({"involvedObject": {"uid": CLAIM}, "message": message}),
    );
    assert_eq!(cluster.report(""), Report::default());
    for target in [WEB, CLAIM] {
        cluster.finds(target, Cause::EarlierDataKept, &["until 2030"]);
    }
    cluster.remove(&volume).finds_nothing(CLAIM);
    cluster
        .forbid(HIDDEN_FROM_VIEWERS)
        .finds(CLAIM, Cause::EarlierDataKept, &["kept-"]);
    cluster
        .put(CLAIM, json!({"metadata": {"creationTimestamp": ago(3600)}}))
        .finds_nothing(CLAIM);
}

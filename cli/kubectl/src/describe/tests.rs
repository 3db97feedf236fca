//! Tests of the states that the comparison with the real kubectl does not set up.

use jiff::Timestamp;
use serde_json::json;

use super::storage::source::{self, Holder};
use super::{certificate, network, quota, storage, workload};

#[track_caller]
fn check(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
}

#[test]
fn a_finished_job_shows_its_duration_and_first_indexes() {
    let status = json!({"startTime": "2026-01-01T00:00:00Z", "completionTime": "2026-01-01T00:02:05Z",
        "ready": 0, "succeeded": 20, "completedIndexes": "1000,".repeat(20)});
    let text = workload::batch::job(&json!({"spec": {"completionMode": "Indexed"}, "status": status}));

    check(
        &text,
        "Duration:\t2m5s\nPods Statuses:\t0 Active (0 Ready) / 20 Succeeded / 0 Failed\n",
    );
    check(&text, &format!("Completed Indexes:\t{}...\n", "1000,".repeat(11)));
}

#[test]
fn an_autoscaler_pairs_targets_with_measurements() {
    let target = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"averageUtilization": 70}}});
    let current = json!({"resource": {"current": {"averageUtilization": 12, "averageValue": "30m"}}});
    let object = json!({"spec": {"metrics": [target, target]}, "status": {"currentMetrics": [current]}});
    let text = workload::autoscaler::describe(&object);

    check(&text, "cpu on pods  (as a percentage of request):\t12% (30m) / 70%\n");
    check(&text, "\t<unknown> / 70%\nMin replicas:");
}

#[test]
fn a_claim_is_used_by_the_pods_that_mount_or_own_it() {
    let claim = json!({"metadata": {"name": "data", "ownerReferences": [{"uid": "1"}]}});
    let pods = [
        json!({"metadata": {"name": "b"}, "spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]}}),
        json!({"metadata": {"name": "a", "uid": "1"}}),
        json!({"metadata": {"name": "c", "uid": "2"}}),
    ];
    let text = storage::claim::describe(&claim, &pods, Timestamp::UNIX_EPOCH);

    assert!(text.ends_with("Used By:\ta\n\tb\n"), "{text}");
}

#[test]
fn only_a_persistent_volume_has_a_handle() {
    let volume = json!({"csi": {"volumeHandle": "h"}});

    check(
        &source::describe(&volume, Holder::Pod),
        "FSType:\t\n    ReadOnly:\tfalse\n",
    );
    check(
        &source::describe(&volume, Holder::PersistentVolume),
        "VolumeHandle:\th\n",
    );
}

#[test]
fn usage_has_the_notation_of_its_quota() {
    let object = json!({"status": {"hard": {"memory": "1Gi", "pods": "5"}, "used": {"memory": "2097152"}}});

    check(&quota::resource_quota(&object), "memory\t2Mi\t1Gi\npods\t0\t5\n");
}

#[test]
fn a_network_policy_shows_port_ranges() {
    let object = json!({"spec": {"policyTypes": ["Egress"], "egress": [{"ports": [{"port": 80, "endPort": 90}]}]}});

    check(&network::policy::describe(&object), "    To Port Range: 80-90/TCP\n");
}

#[test]
fn a_malformed_signing_request_is_an_error() {
    assert!(certificate::describe(&json!({"spec": {"request": "YWJj"}})).is_err());
}

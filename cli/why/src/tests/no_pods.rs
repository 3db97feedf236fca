//! Workloads that get no pods.

use serde_json::json;

use super::cluster::{Cluster, HIDDEN_FROM_VIEWERS, POD, SET, WEB, ago, condition, owned_by};
use crate::Cause;

impl Cluster {
    fn deny(&mut self, error: &str) -> &mut Self {
        self.remove(POD).event(
            SET,
            "FailedCreate",
            &format!(r#"Error creating: pods "web-1-x" is forbidden: {error}"#),
        )
    }
}

#[test]
fn a_quota_is_raised_for_all_missing_pods() {
    let mut cluster = Cluster::new();
    cluster.put(
        "ResourceQuota/team",
        json!({"spec": {"hard": {"cpu": "1"}}, "status": {"used": {"cpu": "900m"}}}),
    );
    cluster
        .put(SET, json!({"spec": {"replicas": 3}}))
        .deny("exceeded quota: team, requested: cpu=200m, used: cpu=900m, limited: cpu=1");
    cluster.finds(WEB, Cause::QuotaExceeded, &["cpu 900m of 1 used", r#"{"cpu":"1500m"}"#]);
    cluster
        .put("ResourceQuota/team", json!({"spec": {"hard": {"cpu": "1500m"}}}))
        .finds_nothing(WEB);
    cluster.deny("failed quota: team: must specify limits.memory for: app; cpu for: app");
    cluster.finds(
        WEB,
        Cause::QuotaExceeded,
        &[r#"{"limits":{"memory":"128Mi"},"requests":{"cpu":"100m"}}"#],
    );
}

#[test]
fn all_bounds_of_a_limit_range_are_met() {
    let mut cluster = Cluster::new();
    cluster.container(json!({"resources": {"requests": {"cpu": "1m"}, "limits": {"memory": "1Gi"}}}));
    cluster.put(
        "LimitRange/small",
        json!({"spec": {"limits": [{"type": "Container", "max": {"memory": "64Mi"}}]}}),
    );
    cluster.deny(
        "[minimum cpu usage per Container is 50m, but request is 1m, \
         maximum memory usage per Container is 64Mi, but limit is 1Gi]",
    );
    cluster.finds(
        WEB,
        Cause::LimitRangeViolated,
        &[
            "limitrange/small",
            r#"{"limits":{"memory":"64Mi"},"requests":{"cpu":"50m"}}"#,
        ],
    );
    cluster.remove("LimitRange/small").finds_nothing(WEB);
}

#[test]
fn pod_security_is_lowered_only_as_a_last_resort() {
    let mut cluster = Cluster::new();
    let level = |name: &str| json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": name}}});
    cluster
        .put("Namespace/shop", level("baseline"))
        .deny(r#"violates PodSecurity "baseline:latest": privileged (container "app" must not)"#);
    cluster.finds(WEB, Cause::PodSecurityViolated, &[r#"{"privileged":false}"#]);
    cluster.deny(r#"violates PodSecurity "baseline:latest": hostPath volumes (volume "root")"#);
    cluster.finds(
        WEB,
        Cause::PodSecurityViolated,
        &["enforce=privileged", "weakens security"],
    );
    cluster.put("Namespace/shop", level("privileged")).finds_nothing(WEB);
}

#[test]
fn a_webhook_that_fails_or_denies() {
    let mut cluster = Cluster::new();
    let configuration = "ValidatingWebhookConfiguration/checks";
    cluster.put(
        configuration,
        json!({"webhooks": [{"name": "a.b.c", "clientConfig": {"service": {"namespace": "shop", "name": "hook"}}}]}),
    );
    cluster.deny(r#"failed calling webhook "a.b.c": refused"#).finds(
        WEB,
        Cause::WebhookFailing,
        &["shop/hook does not exist", "weakens security"],
    );
    cluster.remove(configuration).finds_nothing(WEB);
    cluster
        .forbid(HIDDEN_FROM_VIEWERS)
        .finds(WEB, Cause::WebhookFailing, &["administrator"]);
    cluster
        .deny(r#"admission webhook "a.b.c" denied the request: no team"#)
        .finds(WEB, Cause::AdmissionDenied, &["no team"]);
    cluster
        .put("Event/FailedCreate", json!({"lastTimestamp": ago(300)}))
        .finds_nothing(WEB);
}

#[test]
fn a_missing_service_account() {
    let mut cluster = Cluster::new();
    cluster.deny(r#"error looking up service account shop/robot: serviceaccount "robot" not found"#);
    cluster.finds(
        WEB,
        Cause::ServiceAccountMissing,
        &["trierarch kubectl -n shop create serviceaccount robot"],
    );
    cluster.put("ServiceAccount/robot", json!({})).finds_nothing(WEB);
}

#[test]
fn a_pause_matters_only_if_it_holds_something_back() {
    let mut cluster = Cluster::new();
    cluster
        .put(WEB, json!({"spec": {"paused": true}}))
        .put("CronJob/nightly", json!({"spec": {"suspend": true}}))
        .finds_nothing("");
    cluster.finds("CronJob/nightly", Cause::Suspended, &[r#"{"suspend":false}"#]);
    cluster
        .put(WEB, json!({"status": {"updatedReplicas": 0}}))
        .finds("", Cause::Suspended, &["rollout resume"]);
}

#[test]
fn a_stuck_rollout_gives_way_to_its_cause() {
    let mut cluster = Cluster::new();
    cluster
        .keep_old_revision()
        .waiting("ContainerCreating", "")
        .finds_nothing(WEB);
    cluster.put(WEB, condition("Progressing", "False", "ProgressDeadlineExceeded", ""));
    cluster.finds(WEB, Cause::RolloutStuck, &["--to-revision=1"]);
    cluster
        .crashed(1, "Error", None)
        .finds(WEB, Cause::Crashing, &["--to-revision=1"]);
}

#[test]
fn a_stateful_set_needs_its_broken_pod_deleted() {
    let mut cluster = Cluster::new();
    let set = "StatefulSet/db";
    cluster
        .copy(WEB, set)
        .put(POD, owned_by(set))
        .crashed(137, "OOMKilled", None);
    cluster.finds(set, Cause::OutOfMemory, &["patch statefulset/db", "delete pod/web-1-a"]);
    cluster.put(set, json!({"status": {"updateRevision": "new"}})).put(
        POD,
        json!({"metadata": {"labels": {"controller-revision-hash": "old"}}}),
    );
    cluster.finds(set, Cause::RolloutStuck, &["earlier revision", "delete pod/web-1-a"]);
}

#[test]
fn a_failed_job_is_forgotten_after_a_later_run() {
    let mut cluster = Cluster::new();
    cluster
        .put("CronJob/c", json!({}))
        .put("Job/a", owned_by("CronJob/c"))
        .copy("Job/a", "Job/b");
    cluster.put("Job/b", json!({"metadata": {"creationTimestamp": ago(5)}}));
    cluster
        .put("Job/a", condition("Failed", "True", "BackoffLimitExceeded", ""))
        .finds("", Cause::JobFailed, &["cronjob/c -> job/a"]);
    cluster
        .put("Job/b", condition("Complete", "True", "", ""))
        .finds_nothing("");
}

#[test]
fn an_event_alone_does_not_disable_a_webhook() {
    let has_fix = |cluster: &Cluster| cluster.finds(WEB, Cause::WebhookFailing, &[]).fix.is_some();
    let error = r#"failed calling webhook "a.b.c": refused"#;
    let webhook = json!({"name": "a.b.c", "clientConfig": {"service": {"namespace": "shop", "name": "hook"}}});
    let mut cluster = Cluster::new();
    cluster.put("ValidatingWebhookConfiguration/checks", json!({"webhooks": [webhook]}));
    cluster.put("Service/hook", json!({"spec": {"selector": {"app": "hook"}}}));
    assert!(has_fix(cluster.deny(error)));
    cluster.put(
        "Pod/hook",
        json!({"metadata": {"labels": {"app": "hook"}}, "status": {"phase": "Running"}}),
    );
    assert!(!has_fix(cluster.put("Pod/hook", condition("Ready", "True", "", ""))));
    assert!(!has_fix(cluster.forbid(&["/services"])));
    assert!(has_fix(
        cluster.put(SET, condition("ReplicaFailure", "True", "", error))
    ));
}

#[test]
fn a_schedule_needs_a_date_that_exists() {
    let mut cluster = Cluster::new();
    let name = "CronJob/yearly";
    cluster
        .put(name, json!({"spec": {"schedule": "0 6 29 2 *"}}))
        .finds_nothing(name);

    cluster
        .put(name, json!({"spec": {"schedule": "0 6 31 4 *"}}))
        .finds_nothing("");
    cluster.finds(name, Cause::InvalidSchedule, &["0 6 31 4 *"]);
}

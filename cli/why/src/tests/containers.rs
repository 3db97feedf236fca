//! Containers that do not start, crash or are not ready.

use serde_json::json;

use super::cluster::{Cluster, HIDDEN_FROM_VIEWERS, POD, WEB, ago, condition, owned_by};
use crate::Cause;

impl Cluster {
    fn fail_pull(&mut self, image: &str, reason: &str) -> &mut Self {
        let error =
            format!("failed to pull and unpack image {image:?}: failed to resolve reference {image:?}: {reason}");
        self.document("_catalog", json!({"repositories": ["docker.io/library/store"]}));
        self.document("store/tags", json!({"tags": ["1", "2.0"]}));
        self.container(json!({"image": image})).waiting("ErrImagePull", &error)
    }

    fn unready_for(&mut self, seconds: i64) -> &mut Self {
        self.state(json!({"started": true, "state": {"running": {"startedAt": ago(seconds)}}}))
    }
}

#[test]
fn near_image_names_and_tags_are_suggested() {
    let mut cluster = Cluster::new();
    cluster.fail_pull("stoer:1", "dns error").finds(
        WEB,
        Cause::ImageNotFound,
        &["set image deployment/web app=store:1"],
    );
    cluster
        .fail_pull("store:2.1", "not found")
        .finds(WEB, Cause::ImageNotFound, &["app=store:2.0"]);
    cluster
        .fail_pull("other:1", "not found")
        .finds(WEB, Cause::ImageNotFound, &["Fill in IMAGE"]);
    cluster
        .fail_pull("other:1", "dns error")
        .finds(WEB, Cause::ImagePullFailed, &["dns error"]);
    cluster.fail_pull("store:1", "not found").finds_nothing(WEB);
}

#[test]
fn an_image_that_is_built_but_not_pushed() {
    let mut cluster = Cluster::new();
    cluster.caller.images = vec!["store:3".to_owned()];
    cluster.fail_pull("docker.io/library/store:3", "not found").finds(
        WEB,
        Cause::ImageNotPushed,
        &["trierarch push store:3"],
    );
}

#[test]
fn absent_and_rejected_credentials() {
    let mut cluster = Cluster::new();
    cluster.fail_pull("r.test/a", "pull access denied (no credentials for r.test were sent)");
    cluster.finds(
        WEB,
        Cause::ImageCredentials,
        &["--docker-server=r.test", "imagePullSecrets"],
    );
    cluster.spec(json!({"imagePullSecrets": [{"name": "login"}]})).finds(
        WEB,
        Cause::ImageCredentials,
        &[r#""login" does not exist"#],
    );
    cluster
        .forbid(HIDDEN_FROM_VIEWERS)
        .fail_pull("r.test/a", "pull access denied (r.test rejected the credentials)");
    cluster.finds(WEB, Cause::ImageCredentials, &["rejects the credentials", "overwrites"]);
}

#[test]
fn a_wrong_architecture() {
    let mut cluster = Cluster::new();
    cluster.fail_pull(
        "a",
        "no match for platform in manifest x: wanted linux/amd64, it has linux/arm64",
    );
    cluster.finds(WEB, Cause::ImageArchitecture, &["built for linux/amd64"]);
    cluster.put(
        "Node/n2",
        json!({"metadata": {"labels": {"kubernetes.io/arch": "arm64"}}}),
    );
    cluster.crashed(
        128,
        "StartError",
        Some("exec format error (the image is for linux/arm64, but the node is linux/amd64)"),
    );
    cluster.finds(WEB, Cause::ImageArchitecture, &["on the arm64 nodes"]);
}

#[test]
fn a_missing_config_map_of_a_volume() {
    let mut cluster = Cluster::new();
    cluster
        .spec(json!({"volumes": [{"name": "setings", "configMap": {"name": "setings"}}]}))
        .waiting("ContainerCreating", "");
    cluster.event(
        POD,
        "FailedMount",
        r#"MountVolume.SetUp failed for volume "setings" : configmap "setings" not found"#,
    );
    cluster.finds(WEB, Cause::ConfigMapMissing, &["create configmap setings"]);
    let patch = r#"[{"op":"replace","path":"/spec/template/spec/volumes/0/configMap/name","value":"settings"}]"#;
    cluster
        .put("ConfigMap/settings", json!({}))
        .finds(WEB, Cause::ConfigMapMissing, &[patch]);
    cluster.put("ConfigMap/setings", json!({})).finds_nothing(WEB);
}

#[test]
fn a_missing_secret_or_key_reveals_no_value() {
    let mut cluster = Cluster::new();
    cluster
        .container(json!({"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "db", "key": "password"}}}]}));
    cluster
        .waiting("CreateContainerConfigError", r#"secret "db" not found"#)
        .finds(WEB, Cause::SecretMissing, &["--from-literal=password=VALUE"]);
    cluster.put("Secret/db", json!({"data": {"user": "c2VzYW1l"}})).waiting(
        "CreateContainerConfigError",
        "couldn't find key password in Secret shop/db",
    );
    let finding = format!(
        "{:?}",
        cluster.finds(WEB, Cause::KeyMissing, &["Its keys: user", "stringData"])
    );
    assert!(!finding.contains("c2VzYW1l") && !finding.contains("sesame"));
    cluster.put("Secret/db", json!({"data": {"PASSWORD": ""}})).finds(
        WEB,
        Cause::KeyMissing,
        &[r#"secretKeyRef/key","value":"PASSWORD""#],
    );
    cluster
        .put("Secret/db", json!({"data": {"password": ""}}))
        .finds_nothing(WEB);
}

#[test]
fn a_command_line_in_one_word_is_passed_to_a_shell() {
    let mut cluster = Cluster::new();
    cluster.container(json!({"command": ["sleep 5"]})).crashed(
        128,
        "StartError",
        Some(r#"exec: "sleep 5": executable file not found in $PATH"#),
    );
    cluster.finds(WEB, Cause::BadCommand, &[r#"["sh","-c","sleep 5"]"#]);
}

#[test]
fn an_image_that_runs_as_root() {
    let mut cluster = Cluster::new();
    cluster
        .waiting(
            "CreateContainerConfigError",
            "container has runAsNonRoot and image will run as root (pod: x)",
        )
        .finds(WEB, Cause::StartFailed, &["runAsUser"]);
    cluster
        .waiting(
            "CreateContainerError",
            r#"the AppArmor profile "web" is not loaded on the node"#,
        )
        .finds(WEB, Cause::StartFailed, &["apparmor_parser --replace"]);
}

#[test]
fn a_failing_init_container() {
    let mut cluster = Cluster::new();
    let exit = |code: i32| {
        let status = json!({"name": "migrate", "state": {"terminated": {"exitCode": code}}});
        json!({"status": {"initContainerStatuses": [status]}})
    };
    cluster
        .spec(json!({"initContainers": [{"name": "migrate"}]}))
        .waiting("PodInitializing", "")
        .document("migrate&previous=false", "locked".into());
    cluster
        .put(POD, exit(5))
        .finds(WEB, Cause::InitContainerFailing, &["code 5", "| locked"]);
    cluster.put(POD, exit(0)).finds_nothing(WEB);
}

#[test]
fn a_failing_mount_ends_when_the_pull_begins() {
    let mut cluster = Cluster::new();
    cluster.spec(json!({"volumes": [{"name": "v", "hostPath": {"path": "/x", "type": "Directory"}}]}));
    cluster.event(
        POD,
        "FailedMount",
        r#"MountVolume.SetUp failed for volume "v" : hostPath type check failed"#,
    );
    cluster
        .waiting("ContainerCreating", "")
        .finds(WEB, Cause::MountFailing, &["DirectoryOrCreate"]);
    let report = cluster
        .waiting("ContainerCreating", "Pulling image: 45% of 120 MiB")
        .finds_nothing(WEB);
    assert!(report.progress[0].contains("45%"));
}

#[test]
fn a_crash_loop_is_reported_until_a_run_outlasts_the_last_one() {
    let mut cluster = Cluster::new();
    cluster
        .document("previous=true", "one\ntwo\n".into())
        .crashed(3, "Error", None)
        .finds(WEB, Cause::Crashing, &["code 3", "| two"]);
    let running = |seconds: i64| {
        let run = json!({"exitCode": 3, "startedAt": ago(seconds + 30), "finishedAt": ago(seconds + 10)});
        json!({"ready": true, "restartCount": 4, "state": {"running": {"startedAt": ago(seconds)}},
            "lastState": {"terminated": run}})
    };
    cluster.state(running(15)).finds(WEB, Cause::Crashing, &["ran for 20s"]);
    cluster.state(running(40)).finds_nothing(WEB);
    let mut after_reboot = running(15);
    after_reboot["lastState"]["terminated"]["reason"] = json!("NodeShutdown");
    cluster.state(after_reboot).finds_nothing(WEB);
}

#[test]
fn a_shutdown_is_not_a_crash() {
    let mut cluster = Cluster::new();
    cluster.put(POD, json!({"spec": {"restartPolicy": "Never"}}));
    cluster
        .crashed(143, "NodeShutdown", None)
        .finds(POD, Cause::Evicted, &["interrupted by a shutdown"]);
}

#[test]
fn out_of_memory() {
    let mut cluster = Cluster::new();
    cluster
        .crashed(137, "OOMKilled", None)
        .finds(WEB, Cause::OutOfMemory, &["no memory limit"]);
    cluster
        .container(json!({"resources": {"limits": {"memory": "512Mi"}}}))
        .finds(WEB, Cause::OutOfMemory, &[r#"{"memory":"1Gi"}"#]);
}

#[test]
fn a_readiness_probe_gets_time_and_shows_its_response() {
    let mut cluster = Cluster::new();
    cluster.container(json!({"readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 10, "failureThreshold": 3}}));
    cluster.event(
        POD,
        "Unhealthy",
        "Readiness probe failed: HTTP probe failed with statuscode: 503",
    );
    cluster.document(
        "diagnostics",
        json!({"probeResponses": [{"container": "app", "probe": "Readiness", "body": "no database"}]}),
    );
    cluster.unready_for(59).finds_nothing(WEB);
    cluster
        .unready_for(60)
        .finds(WEB, Cause::ProbeFailing, &["503", "no database"]);
    cluster
        .listen("::", 8080)
        .finds(WEB, Cause::ProbeFailing, &[r#"{"port":8080}"#]);
    cluster
        .listen("127.0.0.1", 80)
        .finds(WEB, Cause::ListensOnLoopback, &[]);
}

#[test]
fn a_liveness_probe_is_blamed_only_if_it_stopped_the_container() {
    let mut cluster = Cluster::new();
    cluster
        .container(json!({"livenessProbe": {"httpGet": {"port": 80}}}))
        .event(POD, "Unhealthy", "Liveness probe failed: context deadline exceeded");
    cluster.crashed(137, "Error", None).finds(WEB, Cause::Crashing, &[]);
    cluster
        .event(POD, "Killing", "Container app failed liveness probe, will be restarted")
        .finds(WEB, Cause::ProbeFailing, &[r#""timeoutSeconds":5"#]);
}

#[test]
fn the_reason_for_a_stop_is_found_without_events() {
    let reasons = |id: &str, message: &str| json!({"stopReasons": [{"containerID": id, "message": message}]});
    let probe_failed = "Container app failed liveness probe, will be restarted";
    let mut cluster = Cluster::new();
    cluster
        .container(json!({"livenessProbe": {"httpGet": {"port": 80}},
            "lifecycle": {"postStart": {"exec": {"command": ["setup"]}}}}))
        .crashed(137, "Error", None);
    for (id, message, cause) in [
        ("trierarch://2", probe_failed, Cause::Crashing),
        ("trierarch://3", probe_failed, Cause::ProbeFailing),
        ("trierarch://3", "FailedPostStartHook", Cause::StartFailed),
    ] {
        cluster
            .document("diagnostics", reasons(id, message))
            .finds(WEB, cause, &[]);
    }
}

#[test]
fn the_fix_for_a_liveness_probe_follows_from_the_failure_that_stopped_the_container() {
    let reason = json!({"containerID": "trierarch://3", "message": "Container app failed liveness probe",
        "probeFailure": "Liveness probe failed: HTTP probe failed with statuscode: 404"});
    let mut cluster = Cluster::new();
    cluster
        .container(json!({"livenessProbe": {"httpGet": {"port": 80}}}))
        .crashed(137, "Error", None)
        .document("diagnostics", json!({"stopReasons": [reason]}))
        .finds(WEB, Cause::ProbeFailing, &["statuscode: 404", "PROBE_PATH"]);
    // The first probe of the next run may come before the program listens.
    cluster
        .event(POD, "Unhealthy", "Liveness probe failed: connection refused")
        .finds(WEB, Cause::ProbeFailing, &["statuscode: 404", "PROBE_PATH"]);
}

#[test]
fn an_eviction_is_reported_while_it_is_recent() {
    let mut cluster = Cluster::new();
    let message = r#"Usage of EmptyDir volume "tmp" exceeds the limit "1Gi". "#;
    cluster.put(
        POD,
        json!({"status": {"phase": "Failed", "reason": "Evicted", "message": message}}),
    );
    cluster.finds(WEB, Cause::Evicted, &[r#""sizeLimit":"2Gi""#]);
    cluster
        .put(
            POD,
            json!({"status": {"conditions": [{"lastTransitionTime": ago(3600)}]}}),
        )
        .finds_nothing(WEB);
    cluster.finds(POD, Cause::Evicted, &[]);
}

#[test]
fn a_start_that_never_ends() {
    let mut cluster = Cluster::new();
    let mut gated = condition("Ready", "False", "ReadinessGatesNotReady", "");
    cluster
        .spec(json!({"readinessGates": [{"conditionType": "balancer"}]}))
        .put(POD, gated.clone())
        .finds_nothing(WEB);
    gated["status"]["conditions"][0]["lastTransitionTime"] = ago(600).into();
    cluster.put(POD, gated).finds(WEB, Cause::NotReady, &["balancer"]);
}

#[test]
fn only_a_container_that_was_never_ready_gets_time_to_warm_up() {
    let mut cluster = Cluster::new();
    cluster.container(json!({"readinessProbe": {"httpGet": {"port": 80}}}));
    for (port, failure) in [(9000, "connection refused"), (80, "statuscode: 503")] {
        cluster.event(POD, "Unhealthy", &format!("Readiness probe failed: {failure}"));
        assert_eq!(
            cluster
                .listen("::", port)
                .unready_for(40)
                .finds_nothing("")
                .progress
                .len(),
            1
        );
    }
    let unready = json!({"type": "Ready", "status": "False", "lastTransitionTime": ago(3)});
    cluster
        .put(POD, json!({"status": {"conditions": [unready]}}))
        .finds("", Cause::ProbeFailing, &["503"]);
}

#[test]
fn a_failed_pod_is_ignored_while_its_job_retries() {
    let mut cluster = Cluster::new();
    cluster
        .put(POD, owned_by("Job/report"))
        .put(POD, json!({"status": {"phase": "Failed", "reason": "Evicted"}}));
    cluster
        .put("Job/report", json!({"status": {"active": 1}}))
        .finds_nothing("");
    cluster.finds(POD, Cause::Evicted, &[]);
    cluster
        .put("Job/report", json!({"status": {"active": 0}}))
        .finds("", Cause::Evicted, &[]);
}

#[test]
fn a_recreated_pod_stays_on_its_node_unless_the_node_is_the_cause() {
    let moves = |cluster: &Cluster, cause| cluster.finds(POD, cause, &[]).fix.unwrap().command.contains("nodeName");
    let mut cluster = Cluster::new();
    cluster.put(POD, json!({"metadata": {"ownerReferences": null}}));
    assert!(!moves(cluster.crashed(137, "OOMKilled", None), Cause::OutOfMemory));
    let status = json!({"phase": "Failed", "reason": "Evicted", "message": "The node was low on resource: memory."});
    assert!(moves(cluster.put(POD, json!({"status": status})), Cause::Evicted));
    cluster.spec(json!({"volumes": [{"hostPath": {"path": "/data"}}]}));
    assert!(!moves(&cluster, Cause::Evicted));
}

#[test]
fn a_need_for_cni_is_reported_although_the_pod_is_ready() {
    let annotations = json!({"k8s.v1.cni.cncf.io/networks": "storage"});
    Cluster::new()
        .put(POD, json!({"metadata": {"annotations": annotations}}))
        .finds(WEB, Cause::NeedsCni, &["Multus"]);
}

#[test]
fn the_socket_of_a_runtime_is_reported_only_if_the_pod_fails() {
    let spec = json!({"volumes": [{"name": "cri", "hostPath": {"path": "/run/crio/crio.sock"}}]});
    Cluster::new().spec(spec.clone()).finds_nothing(WEB);
    Cluster::new()
        .spec(spec.clone())
        .crashed(1, "Error", None)
        .finds(WEB, Cause::Crashing, &["CRI-O"]);

    let message = r#"MountVolume.SetUp failed for volume "cri" : hostPath type check failed"#;
    Cluster::new()
        .spec(spec)
        .event(POD, "FailedMount", message)
        .waiting("ContainerCreating", "")
        .finds(WEB, Cause::NeedsRuntimeSocket, &["CRI-O"]);
}

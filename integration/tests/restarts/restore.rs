//! Tests that a node, its pods and its volumes cope with a restore of a backup from before rotations of credentials.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use trierarch_integration::cluster::{Cluster, fail, succeed};
use trierarch_integration::wait::until;

use crate::{NAME, TIMEOUT, UP_OPTIONS, finish, pods, up_again};

const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// Starts a pod that adds a line to a file in the claim of the same name, and waits until the file has `lines` lines.
fn start_writer(cluster: &Cluster, name: &str, lines: usize) -> Result<()> {
    let script = "echo began >>/data/notes; exec /bin/busybox sleep 999";
    cluster.create(
        &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}}),
    )?;
    cluster.create(
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "image": "keeper:1", "command": ["/bin/busybox", "sh", "-c", script],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}}),
    )?;
    wait_for_lines(cluster, name, lines)
}

fn read(cluster: &Cluster, pod: &str, path: &str) -> Result<String> {
    cluster.kubectl(&["exec", pod, "--", "/bin/busybox", "cat", path])
}

fn wait_for_lines(cluster: &Cluster, pod: &str, lines: usize) -> Result<()> {
    until("the pod's notes", TIMEOUT, || {
        let notes = read(cluster, pod, "/data/notes")?;
        ensure!(notes.lines().count() == lines, "{notes:?} instead of {lines} lines");
        Ok(())
    })
    .map(drop)
}

pub(crate) fn across_rotations(data_dir: &Path) -> Result<()> {
    let cluster = Cluster::up(NAME, data_dir, &[&UP_OPTIONS[..], &["--masters", "1"]].concat())?;
    let run = |line: &str| succeed(&mut cluster.trierarch(&line.split(' ').collect::<Vec<_>>()));
    let scratch = tempfile::tempdir_in(data_dir)?;
    let [backup, token, master] = ["backup", "token", "m1"].map(|name| format!("{}/{name}", scratch.path().display()));
    pods::build(&cluster)?;
    start_writer(&cluster, "early", 1)?;
    run(&format!("raft backup {backup}"))?;
    std::fs::copy(data_dir.join("token"), &token)?;
    start_writer(&cluster, "late", 1)?;
    let late_volume = cluster.kubectl(&["get", "pvc", "late", "-o", "jsonpath={.spec.volumeName}"])?;
    for subject in ["token", "service-account-key", "ca"] {
        run(&format!("rotate {subject}"))?;
    }

    // The node keeps running while its master goes back to before the rotations.
    run(&format!(
        "raft restore {backup} --token-file {token} --data-dir {master}"
    ))?;
    cluster.crash(&["m1"], || {
        std::fs::remove_dir_all(data_dir.join("masters/m1"))?;
        Ok(std::fs::rename(&master, data_dir.join("masters/m1"))?)
    })?;
    until("a token from the restored key in the pod", TIMEOUT, || {
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
            "spec": {"token": read(&cluster, "early", TOKEN)?.trim()}});
        let file = scratch.path().join("review.json");
        std::fs::write(&file, review.to_string())?;
        let path = "/apis/authentication.k8s.io/v1/tokenreviews";
        let response = run(&format!("kubectl create --raw {path} -f {}", file.display()))?;
        let status = serde_json::from_str::<serde_json::Value>(&response)?["status"].take();
        ensure!(status["authenticated"] == true, "{status}");
        Ok(())
    })?;
    later_volume_is_reported_and_can_be_used_again(&cluster, late_volume.trim())?;
    run("rotate ca")?;
    run("rotate ca --finish")?;
    wait_for_lines(&cluster, "early", 1)?;

    // The node now knows only a CA that the backup does not have.
    let restore = ["raft", "restore", &backup];
    let refused = fail(&mut cluster.trierarch(&restore))?;
    ensure!(refused.contains("trierarch stop"), "{refused}");
    run("stop")?;
    succeed(&mut cluster.trierarch(&restore))?;
    up_again(&cluster, &[])?;
    wait_for_lines(&cluster, "early", 2)?;
    drop(scratch);
    finish(cluster, data_dir)
}

fn later_volume_is_reported_and_can_be_used_again(cluster: &Cluster, volume: &str) -> Result<()> {
    start_writer(cluster, "late", 1)?;
    for kind in ["Node", "PersistentVolumeClaim"] {
        until("an event that names the old directory", TIMEOUT, || {
            let selector = format!("--field-selector=reason=OrphanedVolume,involvedObject.kind={kind}");
            let events = cluster.get(&["events", &selector])?;
            let message = events["items"][0]["message"].as_str().context("there is none")?;
            ensure!(
                message.contains(volume) && message.contains("default/late"),
                "{message}"
            );
            Ok(())
        })?;
    }
    cluster.kubectl(&["delete", "pod/late", "pvc/late"])?;
    let manifest = cluster.data_dir().join(format!("nodes/n1/volumes/.{volume}.json"));
    cluster.client().create_text(&std::fs::read_to_string(manifest)?)?;
    start_writer(cluster, "late", 2)
}

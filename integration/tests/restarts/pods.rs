//! Tests that pods, volumes, addresses and images survive a rotation of credentials and a restart of the cluster.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use trierarch_integration::cluster::{Cluster, succeed};
use trierarch_integration::wait::until;

use crate::{NAME, TIMEOUT, UP_OPTIONS, finish, kill_everything, up_again};

/// A script that records each start and each graceful exit in its volume.
const PROGRAM: &str =
    "trap 'echo ended >>/data/notes; exit 0' TERM; echo began >>/data/notes; while :; do /bin/busybox sleep 0.1; done";

pub(crate) fn build(cluster: &Cluster) -> Result<()> {
    let folder = tempfile::tempdir()?;
    std::fs::copy("/bin/busybox", folder.path().join("busybox"))?;
    std::fs::write(
        folder.path().join("Containerfile"),
        "FROM scratch\nCOPY busybox /bin/busybox\n",
    )?;
    succeed(cluster.trierarch(&["build", "-t", "keeper:1"]).arg(folder.path()))?;
    succeed(&mut cluster.trierarch(&["push", "keeper:1"]))?;
    Ok(())
}

/// The values that must survive a restart: the pod's UID and the cluster IP of its Service.
#[derive(Debug, PartialEq, Eq)]
struct Identity {
    uid: Value,
    address: Value,
}

fn identity(cluster: &Cluster) -> Result<Identity> {
    let uid = cluster.get(&["pod", "keeper"])?["metadata"]["uid"].clone();
    Ok(Identity {
        uid,
        address: cluster.get(&["service", "keeper"])?["spec"]["clusterIP"].clone(),
    })
}

/// Waits until the starts and exits that the pod has recorded equal `expected`.
fn wait_for_notes(cluster: &Cluster, expected: &str) -> Result<()> {
    until("the pod's notes", TIMEOUT, || {
        let notes = cluster.kubectl(&["exec", "keeper", "--", "/bin/busybox", "cat", "/data/notes"])?;
        ensure!(
            notes.split_whitespace().collect::<Vec<_>>().join(" ") == expected,
            "{notes:?} instead of {expected:?}"
        );
        Ok(())
    })?;
    Ok(())
}

pub(crate) fn survive_restarts(data_dir: &Path) -> Result<()> {
    let cluster = Cluster::up(NAME, data_dir, &UP_OPTIONS)?;
    build(&cluster)?;
    cluster.create(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "keeper", "labels": {"app": "keeper"}}, "spec": {
        "containers": [{"name": "c", "image": "keeper:1", "command": ["/bin/busybox", "sh", "-c", PROGRAM],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [{"name": "data", "emptyDir": {}}]}}))?;
    cluster.create(
        &json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "keeper"},
        "spec": {"selector": {"app": "keeper"}, "ports": [{"port": 80}]}}),
    )?;
    wait_for_notes(&cluster, "began")?;
    let before = identity(&cluster)?;
    crate::rotation::rotate_everything(&cluster)?;

    // Simulates an OOM kill of the supervisor. All other processes keep running.
    kill(Pid::from_raw(cluster.pid("supervisor")?), Signal::SIGKILL)?;
    let printed = up_again(&cluster, &[])?;
    ensure!(printed.contains("is up after"), "{printed}");
    wait_for_notes(&cluster, "began began")?;
    ensure!(
        identity(&cluster)? == before,
        "{:?} instead of {before:?}",
        identity(&cluster)?
    );

    let stopped = succeed(&mut cluster.trierarch(&["stop"]))?;
    ensure!(stopped.contains("is stopped"), "{stopped}");
    let second_stop = succeed(&mut cluster.trierarch(&["stop"])).context("stop must succeed on a stopped cluster")?;
    ensure!(second_stop.contains("is stopped"), "{second_stop}");
    up_again(&cluster, &[])?;
    wait_for_notes(&cluster, "began began ended began")?;
    ensure!(
        identity(&cluster)? == before,
        "{:?} instead of {before:?}",
        identity(&cluster)?
    );

    // Kills all processes at once.
    kill_everything()?;
    up_again(&cluster, &[])?;
    wait_for_notes(&cluster, "began began ended began began")?;
    ensure!(
        identity(&cluster)? == before,
        "{:?} instead of {before:?}",
        identity(&cluster)?
    );
    finish(cluster, data_dir)
}

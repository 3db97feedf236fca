//! Evictions on a node with a small disk.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use trierarch_integration::cluster::succeed;
use trierarch_integration::small_disk::SmallDisk;
use trierarch_integration::wait::until;

use crate::scenario::{Scenario, TIMEOUT, claim, owner, pod};

const WAIT: &str = "trap exit TERM; sleep 999 & wait";

pub(crate) fn terminating_pods_and_growing_claims_are_evicted(scenario: &Scenario<'_>) -> Result<()> {
    let (directory, temp_dir) = (
        scenario.cluster.data_dir().join("nodes/n2"),
        tempfile::tempdir_in("/var/tmp")?,
    );
    let node_command =
        |subcommand: &str| succeed(&mut scenario.cluster.trierarch(&["node", subcommand, "n2"])).map(drop);
    node_command("stop")?;
    let copy = temp_dir.path().join("copy");
    succeed(Command::new("cp").arg("-a").arg(&directory).arg(&copy))?;
    // The node has disk pressure when less than a tenth of this size is free.
    let disk = SmallDisk::mount(&temp_dir.path().join("disk"), 200, &directory)?;
    succeed(Command::new("cp").arg("-aT").arg(&copy).arg(&directory))?;
    node_command("start")?;
    let outcome = evictions(scenario, &disk);
    node_command("stop")?;
    drop(disk);
    node_command("start").and(outcome)
}

fn on_n2(script: &str, volume: Value) -> Value {
    pod("a", script, json!({"nodeName": "n2", "volumes": [volume]}))
}

fn with_claim(script: &str, name: &str) -> Value {
    on_n2(
        script,
        json!({"name": "data", "persistentVolumeClaim": {"claimName": name}}),
    )
}

fn evictions(scenario: &Scenario<'_>, disk: &SmallDisk) -> Result<()> {
    let write = |mebibytes: u32| format!("dd if=/dev/zero of=/data/file bs=1M count={mebibytes}");
    for name in ["steady", "growing"] {
        scenario.create(&format!("v1 PersistentVolumeClaim {name}"), claim("ReadWriteOnce"))?;
    }
    scenario.create("v1 Pod steady", with_claim(&format!("{}; {WAIT}", write(5)), "steady"))?;
    scenario.create("v1 Pod growing", with_claim(WAIT, "growing"))?;
    scenario.create(
        "v1 Pod neighbour",
        on_n2(
            &format!("{}; {WAIT}", write(2)),
            json!({"name": "data", "emptyDir": {}}),
        ),
    )?;
    for name in ["deleted", "forced"] {
        let script = format!(
            "trap '{}' TERM; echo ready; while :; do sleep 999 & wait; done",
            write(3)
        );
        let mut ignores_sigterm = on_n2(&script, json!({"name": "data", "emptyDir": {"sizeLimit": "1Mi"}}));
        ignores_sigterm["spec"]["terminationGracePeriodSeconds"] = 3600.into();
        scenario.create(&format!("v1 Pod {name}"), ignores_sigterm)?;
    }
    ["deleted", "forced"]
        .iter()
        .try_for_each(|name| scenario.wait_for_output(&format!("logs {name}"), "ready"))?;
    let forced_pod_dir = scenario
        .cluster
        .data_dir()
        .join("nodes/n2/pods")
        .join(scenario.field("pod forced", ".metadata.uid")?);
    scenario.run("delete pod forced --force")?;
    scenario.run("delete pod deleted --timeout=60s")?;
    until("the end of the pod that was deleted by force", TIMEOUT, || {
        ensure!(!forced_pod_dir.exists(), "the pod's directory still exists");
        Ok(())
    })?;

    scenario.wait_for_output("get events", "VolumeFull")?;
    disk.fill(40)?;
    let _best_effort = scenario.run(&format!("exec growing -- {}", write(28)));
    scenario.wait_for_output(
        "get pod growing -o jsonpath={.status.phase}:{.status.message}",
        "Failed:The node was low on disk space",
    )?;
    scenario.wait_for_output(
        "get --raw /api/v1/nodes/n2/proxy/metrics",
        r#"kubelet_evictions{eviction_signal="nodefs.available"} 1"#,
    )?;
    let mut template = with_claim(WAIT, "growing");
    template["metadata"]["labels"]["app"] = "again".into();
    scenario.create("apps/v1 ReplicaSet again", owner(template, json!({})))?;
    scenario.wait_for_output("get events", "holds more than its size")?;
    scenario.create(
        "v1 Pod cleaner",
        with_claim(&format!("rm /data/file; {WAIT}"), "growing"),
    )?;
    let replacement = scenario
        .run("get pods -o name")?
        .lines()
        .find(|name| name.contains("again-"))
        .unwrap_or_default()
        .to_owned();
    scenario.wait_for_output(&format!("get {replacement}"), "1/1")?;
    for name in ["steady", "neighbour", "cleaner"] {
        ensure!(
            scenario.field(&format!("pod {name}"), ".status.phase")? == "Running",
            "{name} was evicted"
        );
    }

    // A pod that causes pressure is evicted, and the data of a deleted claim stays.
    scenario.run("delete pod/steady pvc/steady --timeout=60s")?;
    scenario.wait_for_output("get pv", "kept-")?;
    let _best_effort = scenario.run(&format!("exec neighbour -- {}", write(30)));
    scenario.wait_for_output("get pod neighbour -o jsonpath={.status.reason}", "Evicted")?;
    let events = scenario.run("get events -A")?;
    ensure!(
        !events.contains("KeptVolumeRemoved"),
        "kept data was removed instead of the cause"
    );

    scenario.run("delete replicasets,pods,pvc --all --timeout=60s")?;
    // The kept data of `steady` is enough to end this pressure.
    disk.fill(18)?;
    scenario.wait_for_output("get events -A", "KeptVolumeRemoved")?;
    crate::storage::purge_volumes(scenario)
}

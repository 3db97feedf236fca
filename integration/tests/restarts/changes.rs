//! Tests in which a cluster restarts with different options or with corrupt data.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use trierarch_integration::cluster::{Cluster, fail, succeed};

use crate::{NAME, UP_OPTIONS, finish, up_again};

fn create_marker(cluster: &Cluster) -> Result<()> {
    cluster
        .create(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "keep"}, "data": {"a": "b"}}))?;
    Ok(())
}

fn check_marker(cluster: &Cluster) -> Result<()> {
    let kept = cluster.get(&["configmap", "keep"])?;
    ensure!(kept["data"]["a"] == "b", "{kept}");
    Ok(())
}

pub(crate) fn options(data_dir: &Path) -> Result<()> {
    let cluster = Cluster::up(NAME, data_dir, &[&UP_OPTIONS[..], &["--masters", "1"]].concat())?;
    create_marker(&cluster)?;
    succeed(&mut cluster.trierarch(&["stop"]))?;
    let refused = fail(&mut cluster.trierarch(&["up", "--nodes", "0", "--network", "10.154.0.0", "--name", "other"]))?;
    for part in ["--nodes 0", "--network 10.154.0.0", "--name other", "trierarch down"] {
        ensure!(refused.contains(part), "{part} is missing in {refused}");
    }
    up_again(&cluster, &["--nodes", "2", "--masters", "3", "--port", "7554"])?;
    check_marker(&cluster)?;
    let nodes = cluster.get(&["nodes"])?;
    ensure!(
        nodes["items"].as_array().is_some_and(|nodes| nodes.len() == 2),
        "{nodes}"
    );
    ensure!(cluster.masters()?.len() == 3, "masters: {:?}", cluster.masters()?);
    let config = std::fs::read_to_string(cluster.kubeconfig())?;
    ensure!(
        config.contains("https://127.0.0.1:7554"),
        "the kubeconfig does not have the new port"
    );
    finish(cluster, data_dir)
}

/// Returns the newest segment file of a master's Raft log, and the number of bytes that were written to it.
fn newest_log(data_dir: &Path, master: &str) -> Result<(PathBuf, u64)> {
    let mut found: Vec<(PathBuf, u64)> = Vec::new();
    for entry in std::fs::read_dir(data_dir.join("masters").join(master).join("store/log/entries"))? {
        let path = entry?.path();
        // The unwritten rest of the file is filled with zeros.
        let last = std::fs::read(&path)?.iter().rposition(|byte| *byte != 0);
        found.extend(last.map(|last| (path, last as u64 + 1)));
    }
    // Segment names are increasing numbers.
    found.sort();
    found.pop().context("the log has no file")
}

/// Flips bits in the middle of a stopped master's Raft log.
fn damage(data_dir: &Path, master: &str) -> Result<()> {
    let (path, length) = newest_log(data_dir, master)?;
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path)?;
    let mut bytes = [0_u8; 32];
    file.read_exact_at(&mut bytes, length / 2)?;
    bytes.iter_mut().for_each(|byte| *byte ^= 0xff);
    Ok(file.write_all_at(&bytes, length / 2)?)
}

pub(crate) fn damaged_master(data_dir: &Path) -> Result<()> {
    let cluster = Cluster::up(NAME, data_dir, &UP_OPTIONS)?;
    create_marker(&cluster)?;
    succeed(&mut cluster.trierarch(&["stop"]))?;
    damage(data_dir, "m2")?;
    up_again(&cluster, &[])?;
    check_marker(&cluster)?;
    cluster.wait_until_stable(crate::TIMEOUT)?;
    let old_directory_kept = std::fs::read_dir(data_dir.join("masters"))?
        .flatten()
        .any(|entry| entry.file_name().to_string_lossy().starts_with("m2.replaced-"));
    ensure!(old_directory_kept, "the directory of the replaced master was not kept");

    // The supervisor learns of the first removal from the command, and of the second at the next start.
    succeed(&mut cluster.trierarch(&["raft", "remove", "m1"]))?;
    let id = cluster.raft_status()?["m3"]["node_id"].clone();
    let remove = format!("/raft/v1/remove?id={id}");
    succeed(&mut cluster.trierarch(&["kubectl", "create", "--raw", &remove, "-f", "/dev/null"]))?;
    succeed(&mut cluster.trierarch(&["stop"]))?;
    up_again(&cluster, &[])?;
    for master in ["m1", "m3"] {
        ensure!(cluster.pid(master).is_err(), "the removed master {master} is running");
        succeed(&mut cluster.trierarch(&["raft", "replace", master]))?;
    }
    cluster.wait_until_stable(crate::TIMEOUT)?;

    succeed(&mut cluster.trierarch(&["stop"]))?;
    ["m1", "m2"].iter().try_for_each(|master| damage(data_dir, master))?;
    check_refusal(&cluster, "trierarch raft recover")?;
    succeed(&mut cluster.trierarch(&["raft", "recover", "--yes"]))?;
    up_again(&cluster, &[])?;
    check_marker(&cluster)?;
    cluster.wait_until_stable(crate::TIMEOUT)?;
    finish(cluster, data_dir)
}

/// Checks that `up` fails, and that its error gives `advice` and the option for an empty cluster.
fn check_refusal(cluster: &Cluster, advice: &str) -> Result<()> {
    let refused = fail(&mut cluster.trierarch(&["up", "--timeout", "120"]))?;
    ensure!(
        refused.contains(advice) && refused.contains("--empty-if-damaged"),
        "{refused}"
    );
    Ok(())
}

pub(crate) fn unusable(data_dir: &Path) -> Result<()> {
    let cluster = Cluster::up(NAME, data_dir, &[&UP_OPTIONS[..], &["--masters", "1"]].concat())?;
    create_marker(&cluster)?;
    let (backup, token) = (data_dir.join("backup"), data_dir.join("old-token"));
    succeed(cluster.trierarch(&["raft", "backup"]).arg(&backup))?;
    std::fs::copy(data_dir.join("token"), &token)?;
    succeed(&mut cluster.trierarch(&["stop"]))?;
    damage(data_dir, "m1")?;
    check_refusal(&cluster, "trierarch raft restore")?;
    let start_empty = [
        &UP_OPTIONS[..10],
        &["--name", NAME, "--masters", "1", "--empty-if-damaged"],
    ]
    .concat();
    up_again(&cluster, &start_empty)?;
    fail(&mut cluster.kubectl_command(&["get", "configmap", "keep"]))?;
    let count_quarantined = |relative_path: &str| -> Result<usize> {
        let entries = std::fs::read_dir(data_dir)?.flatten();
        Ok(entries
            .filter(|entry| {
                entry.file_name().to_string_lossy().starts_with("aside-") && entry.path().join(relative_path).exists()
            })
            .count())
    };
    ensure!(
        count_quarantined("masters/m1/store/log/entries")? == 1,
        "the data of the old cluster was not kept"
    );

    // The node has joined the empty cluster, which has other CAs than the backup.
    succeed(&mut cluster.trierarch(&["stop"]))?;
    succeed(
        cluster
            .trierarch(&["raft", "restore", "--token-file"])
            .args([&token, &backup]),
    )?;
    std::fs::write(data_dir.join("masters/m1/member.json"), "")?;
    up_again(&cluster, &[])?;
    check_marker(&cluster)?;

    succeed(&mut cluster.trierarch(&["stop"]))?;
    for description in ["cluster.json", "masters/cluster.json"] {
        std::fs::write(data_dir.join(description), "{\"name\": ")?;
    }
    check_refusal(&cluster, "delete cluster.json")?;
    up_again(&cluster, &start_empty)?;
    ensure!(
        count_quarantined("masters/m1/store/log/entries")? == 3,
        "the data of the last old cluster was not kept"
    );
    finish(cluster, data_dir)
}

//! Gets the data back from the backups and the kept volumes that `cli/tests/released/record-volumes` has recorded.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use trierarch_integration::cluster::succeed;

use crate::application::claim_volume;
use crate::backups::Target;
use crate::case::{Case, contains};
use crate::objects::{pod, script, with};
use crate::shared;
use crate::volumes::node_dir;

const RECORDING: &[u8] = include_bytes!("../../../cli/tests/released/77070cde/volumes.tar.zst");

pub(crate) fn backup_and_kept_volume(case: &Case<'_>) -> Result<()> {
    let target = Target("recorded");
    let files = shared(target.0);
    let mut archive = tar::Archive::new(zstd::Decoder::new(RECORDING)?);
    archive.set_preserve_ownerships(true);
    archive.unpack(&files)?;

    let add = format!(
        "backup target add recorded {0}/repository --password-file {0}/password",
        files.display()
    );
    case.sh(&format!("trierarch {add} --namespaces recorded"))?;

    Case::within(case.fixture, "recorded".to_owned(), |recorded| {
        target.run(recorded, "restore --dry-run")?;
        ensure!(
            recorded.get("namespace/recorded").is_err(),
            "the dry run has created the namespace"
        );
        target.run(recorded, "restore --node n1")?;
        ensure!(
            recorded.get("secret/secret")?["data"] == json!({"a": "Yg=="}),
            "the Secret has changed"
        );

        let mut kept: Value = serde_json::from_slice(&std::fs::read(files.join("kept.json"))?)?;
        kept["metadata"]["resourceVersion"].take();
        case.fixture.cluster.create(&kept)?;
        let volumes = node_dir(case.fixture, "n1").join("volumes");
        case.sh(&format!(
            "cp -a {}/volumes/pvc-* {}",
            files.display(),
            volumes.display()
        ))?;
        succeed(&mut recorded.trierarch(&format!("kept restore {}", kept["metadata"]["name"])))?;

        ["data", "deleted"]
            .into_iter()
            .try_for_each(|claim| check_files(recorded, claim))
    })
}

fn check_files(case: &Case<'_>, claim: &str) -> Result<()> {
    let mounts = json!({"volumeMounts": [{"name": claim, "mountPath": "/data"}]});
    let container = with(script("echo $(cat /data/link) $(stat -c %u:%g:%a /data/rows)"), mounts);
    let spec = json!({"volumes": [claim_volume(claim)], "restartPolicy": "Never"});

    let reader = format!("pod/{claim}");
    case.create(&reader, pod(container, spec))?;
    case.wait_for(&reader, "/status/phase", "Succeeded")?;
    contains(&case.kubectl(&format!("logs {reader}"))?, &format!("{claim} 7:8:604"))
}

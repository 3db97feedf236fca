//! Opens the recordings of `record-volumes` with a master. `integration/tests/volume_data/released.rs` reads their
//! files with a node.

use std::process::{Command, Output};

use serde_json::{Value, json};
use tempfile::TempDir;
use trierarch_api::json::{at, items};
use trierarch_client::{Client, PatchKind};

use crate::support::operator::{Operator, fails, succeeds, until_readable};
use crate::support::{Master, eventually};

const RECORDINGS: &[&[u8]] = &[include_bytes!("77070cde/volumes.tar.zst")];
const SCHEDULE: &str = "/apis/backup.trierarch.io/v1/namespaces/scheduled/backupschedules/default";
const OBJECTS: &str = "kubectl get -n recorded secrets,services,pvc,pv --show-managed-fields -o json";

/// A master that runs on a recorded data directory.
struct Opened {
    _master: Master,
    client: Client,
    dir: TempDir,
}

impl Opened {
    async fn start(recording: &[u8]) -> Self {
        let (dir, bundle) = crate::unpacked(recording);
        let master = Master::start(dir.path(), "master", &[]);
        let client = master.client(&bundle);
        until_readable(&client, SCHEDULE).await;

        // This also writes the kubeconfig.
        let operator = Operator {
            dir: dir.path().to_owned(),
            bundle,
        };
        succeeds(&operator.raft(&master, &["status"]));
        Self {
            _master: master,
            client,
            dir,
        }
    }

    /// Runs the program. The word `''` stands for an empty argument.
    fn run(&self, line: &str) -> Output {
        Command::new(env!("CARGO_BIN_EXE_trierarch"))
            .args(line.split(' ').map(|word| word.trim_matches('\'')))
            .current_dir(self.dir.path())
            .env("HOME", self.dir.path())
            .env("KUBECONFIG", self.dir.path().join("kubeconfig"))
            .output()
            .unwrap()
    }

    fn json(&self, line: &str) -> Value {
        let output = self.run(line);
        succeeds(&output);
        serde_json::from_slice(&output.stdout).unwrap()
    }

    fn recorded(&self, file: &str) -> Value {
        serde_json::from_slice(&std::fs::read(self.dir.path().join(file)).unwrap()).unwrap()
    }
}

#[tokio::test]
async fn a_dual_stack_store_opens_whole_and_its_kept_volume_is_restored() {
    for recording in RECORDINGS {
        let opened = Opened::start(recording).await;
        assert_eq!(opened.json(OBJECTS), opened.recorded("objects.json"));

        let spec = json!({"ipFamilies": ["IPv6"], "ports": [{"port": 80}]});
        let service = json!({"metadata": {"name": "new"}, "spec": spec});
        let created: Value = opened
            .client
            .create("/api/v1/namespaces/recorded/services", &service)
            .await
            .unwrap();
        assert!(at(&created, "/spec/clusterIP").contains(':'));

        let kept = opened.recorded("kept.json");
        succeeds(&opened.run(&format!("kept restore {}", at(&kept, "/metadata/name"))));
        let claim = opened.json("kubectl get -n recorded pvc/deleted -o json");
        assert_eq!(claim["spec"]["volumeName"], kept["metadata"]["name"]);
    }
}

/// This test needs restic, which `./test` installs only as root.
#[tokio::test]
#[cfg_attr(not(full_tests), ignore = "needs root")]
async fn a_schedule_continues_its_backups_and_keeps_its_default_retention_as_root() {
    let scheduled = |listing: &Value| {
        let backups = items(listing, "backups").filter(|backup| backup["namespace"] == "scheduled");
        Vec::from_iter(backups.map(|backup| backup["name"].clone()))
    };
    for recording in RECORDINGS {
        let opened = Opened::start(recording).await;
        let before = opened.recorded("backups.json");
        let earlier = scheduled(&before);

        // The password comes from the recorded Secret.
        succeeds(&opened.run(&format!(
            "backup target add main {}/repository",
            opened.dir.path().display()
        )));
        assert_eq!(opened.json("backup list -A -o json"), before);

        eventually("the default retention is stored", async || {
            (opened.client.get::<Value>(SCHEDULE).await.ok()?["spec"]["keepLast"] == 3).then_some(())
        })
        .await;
        // A client of release 1.0 sends only the numbers that the user has given.
        let patch = json!({"spec": {"suspend": false, "keepMonthly": 6}});
        opened
            .client
            .patch::<Value>(SCHEDULE, PatchKind::Merge, &patch)
            .await
            .unwrap();

        // restic has a low priority, so a busy machine can delay it for minutes.
        let mut ticks = tokio::time::interval(std::time::Duration::from_millis(200));
        let mut status = Value::Null;
        for _ in 0..1500 {
            ticks.tick().await;
            status = until_readable(&opened.client, SCHEDULE).await["status"].take();
            if !earlier.contains(&status["lastBackup"]) || status["error"] != "" {
                break;
            }
        }
        assert_eq!(status["error"], "");

        // The deletion cancels the next backup, which may already be due.
        opened.client.delete(SCHEDULE, None).await.unwrap();
        let later = scheduled(&opened.json("backup list -A -o json"));
        assert_eq!(later, [&earlier[1..], &[status["lastBackup"].take()]].concat());
    }
}

#[tokio::test]
async fn empty_values_and_dry_runs_change_nothing() {
    let opened = Opened::start(RECORDINGS[0]).await;
    let route = "kubectl delete --raw /trierarch/v1/namespaces/recorded/backups/monday";

    for (line, refusal) in [
        ("kept purge --all --yes -n ''", "--namespace"),
        ("kept purge '' --yes", "no kept volume is named"),
        ("kept purge --all=false --yes", "name the kept volumes"),
        ("kept restore ''", "no kept volume is named"),
        ("move '' -n recorded", "is empty"),
        ("move pvc/ -n recorded", "is empty"),
        ("move data -n recorded --to ''", "--to"),
        ("move --from ''", "--from"),
        ("move --from n1 -n ''", "--namespace"),
        ("backup delete '' -n recorded", "<NAME>"),
        ("backup delete monday --target ''", "--target"),
        ("backup restore '' -n recorded", "is empty"),
        ("backup restore -n '' --overwrite-data", "--namespace"),
        ("backup restore --claim '' --overwrite-data", "--claim"),
        ("backup restore --node ''", "--node"),
        ("backup restore --to-namespace ''", "--to-namespace"),
        ("backup schedule '' --keep-last 1", "is empty"),
        ("backup target remove main -n recorded", "whole cluster"),
        ("backup target add main /backups --ca-file password", "only to S3"),
        ("undo '' --yes", "expected one object"),
        ("undo pvc '' -n recorded --yes", "expected one object"),
        ("undo pvc/deleted -n '' --yes", "--namespace"),
        ("undo pvc/deleted -R --yes", "--filename"),
        ("undo namespace/recorded --to-time '' --yes", "--to-time"),
        ("kubectl history ''", "is empty"),
        ("changes --author ''", "--author"),
        (&format!("{route}?dryRun=All"), "dryRun"),
        (&format!("{route}?target="), "empty"),
    ] {
        let message = fails(&opened.run(line));
        assert!(message.contains(refusal), "{line}: {message}");
    }
    for line in ["kept list -n ''", "changes -n ''"] {
        succeeds(&opened.run(line));
    }
    assert_eq!(opened.json(OBJECTS), opened.recorded("objects.json"));

    let changed = opened.json("kubectl label -n recorded secret/secret changed=yes -o json");
    let id = at(&changed, "/metadata/resourceVersion");
    succeeds(&opened.run(&format!("undo {id} --yes --dry-run")));
    assert!(fails(&opened.run(&format!("undo {id} --yes -n scheduled"))).contains("in the namespace recorded"));
    assert_eq!(opened.json("kubectl get -n recorded secret/secret -o json"), changed);
}

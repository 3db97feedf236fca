//! Tests store operations with the real binary, on masters that share no storage: status, backup, member removal and
//! join, restore and recovery.

use std::path::Path;

use futures::StreamExt as _;
use serde_json::{Value, json};
use trierarch_client::Client;
use trierarch_controlplane::identity::{LeafRequest, pki};

use crate::support::operator::{Operator, fails, succeeds, until_readable, until_voters};
use crate::support::{Master, eventually};

pub(crate) fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "default"}, "data": {"k": "v"}})
}

pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_backed_up_lost_and_restored() {
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let dir = tempfile::tempdir().unwrap();
    let first = Master::start(dir.path(), "m1", &["--init"]);
    let bundle = eventually("the first master's secrets", async || {
        pki::load_bundle(&first.dir).ok().flatten()
    })
    .await;
    let token_file = dir.path().join("token");
    std::fs::write(&token_file, bundle.token().unwrap().to_string()).unwrap();
    let token_file = token_file.to_str().unwrap();
    let operator = Operator {
        dir: dir.path().to_owned(),
        bundle,
    };
    let client = first.client(&operator.bundle);
    until_readable(&client, "/api/v1/namespaces/default").await;
    let url = first.url();
    let join = ["--join", url.as_str(), "--token-file", token_file];
    let second = Master::start(dir.path(), "m2", &join);
    until_voters(&client, 2).await;
    let third = Master::start(dir.path(), "m3", &join);
    assert_eq!(until_voters(&client, 3).await, [1, 2, 3]);
    let kept: Value = client.create(CONFIG_MAPS, &config_map("kept")).await.unwrap();

    commands_report_their_results(&operator, &second);
    a_reader_cannot_back_up_or_operate(&operator, &first, &client).await;
    let listed = rotate_the_keys_of_a_secret(&operator, &second, &third, &client).await;

    let file = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    take_and_verify_a_backup(&operator, &first, &file);
    let _later: Value = client.create(CONFIG_MAPS, &config_map("later")).await.unwrap();

    // A removal that would break the quorum is rejected. The dead master is removed, and a new one joins.
    let (third_dir, _) = third.kill();
    let refused = fails(&operator.raft(&first, &["remove", "2"]));
    assert!(
        refused.contains("only 1 of 2 voters would be reachable, 2 are needed"),
        "{refused}"
    );
    succeeds(&operator.raft(&first, &["remove", "3"]));
    let fourth = Master::start(dir.path(), "m4", &join);
    assert_eq!(until_voters(&client, 3).await, [1, 2, 4]);

    let wiped = a_wiped_master_does_not_start(second, &join).await;

    // Two of three masters are permanently lost. The survivor continues with all data.
    let (_, first_ports) = first.kill();
    let (fourth_dir, fourth_ports) = fourth.kill();
    recover_after_confirmation(&operator, &wiped, &fourth_dir);
    let survivor = Master::start_at(&fourth_dir, fourth_ports, &[]);
    let client = survivor.client(&operator.bundle);
    for name in ["kept", "later"] {
        until_readable(&client, &format!("{CONFIG_MAPS}/{name}")).await;
    }
    assert_eq!(until_voters(&client, 1).await, [4]);
    let created: Value = eventually("it takes writes", async || {
        client.create(CONFIG_MAPS, &config_map("recovered")).await.ok()
    })
    .await;
    assert!(version(&created) > 1_000_000_000, "{created}");
    assert_eq!(until_readable(&client, SECRETS).await["items"], listed["items"]);
    // New masters can join the survivor.
    let url = survivor.url();
    let fifth = Master::start(dir.path(), "m5", &["--join", &url, "--token-file", token_file]);
    assert_eq!(until_voters(&client, 2).await, [4, 5]);
    drop((survivor, fifth));

    // All masters are lost. Restore a new cluster from the backup.
    let restored = dir.path().join("restored");
    restore_after_refusals(&operator, &wiped, &file, token_file, &third_dir, &restored);
    let master = Master::start_at(&restored, first_ports, &[]);
    // The old admin certificate is still valid.
    let client = master.client(&operator.bundle);
    let restored_object = until_readable(&client, &format!("{CONFIG_MAPS}/kept")).await;
    assert_eq!(
        (restored_object["metadata"]["uid"].clone(), version(&restored_object)),
        (kept["metadata"]["uid"].clone(), version(&kept))
    );
    assert!(
        client
            .get::<Value>(&format!("{CONFIG_MAPS}/later"))
            .await
            .is_err_and(|error| error.is_not_found())
    );
    let created: Value = eventually("it takes writes", async || {
        client.create(CONFIG_MAPS, &config_map("restored")).await.ok()
    })
    .await;
    assert!(version(&created) > 1_000_000_000, "{created}");
    let url = master.url();
    let sixth = Master::start(dir.path(), "m6", &["--join", &url, "--token-file", token_file]);
    assert_eq!(until_voters(&client, 2).await.len(), 2);
    drop(sixth);
}

fn version(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .parse::<u64>()
        .unwrap()
}

fn commands_report_their_results(operator: &Operator, second: &Master) {
    let output = succeeds(&operator.raft(second, &["status"]));
    assert_eq!(
        output
            .lines()
            .filter(|line| line.contains("leader") || line.contains("follower"))
            .count(),
        3,
        "{output}"
    );
    let output = succeeds(&operator.raft(second, &["events", "--master", "2"]));
    assert!(
        output.contains("voters {1, 2, 3}") && output.contains("committed"),
        "{output}"
    );
    for expected in [
        "Leadership was transferred to member 2.",
        "Member 2 is already the leader.",
    ] {
        let output = succeeds(&operator.raft(second, &["transfer", "2"]));
        assert!(output.contains(expected), "{output}");
    }
    let refused = fails(&operator.raft(second, &["campaign", "2"]));
    assert!(refused.contains("this member is already the leader"), "{refused}");
    succeeds(&operator.raft(second, &["step-down"]));
}

async fn a_reader_cannot_back_up_or_operate(operator: &Operator, first: &Master, client: &Client) {
    let viewer = operator
        .bundle
        .cluster
        .issue(&LeafRequest::client("viewer", None), jiff::Timestamp::now())
        .unwrap();
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "raft-viewer"},
        "rules": [{"nonResourceURLs": ["/raft/v1/*"], "verbs": ["get"]}]});
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "raft-viewer"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "raft-viewer"},
        "subjects": [{"kind": "User", "name": "viewer", "apiGroup": "rbac.authorization.k8s.io"}]});
    let _role: Value = client
        .create("/apis/rbac.authorization.k8s.io/v1/clusterroles", &role)
        .await
        .unwrap();
    let _binding: Value = client
        .create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding)
        .await
        .unwrap();
    let viewer = first.client_of(&operator.bundle, &viewer.certificate_pem, &viewer.key_pem);
    until_readable(&viewer, "/raft/v1/status").await;
    for (method, path, verb) in [
        (http::Method::GET, "/raft/v1/backup", "backup"),
        (http::Method::POST, "/raft/v1/campaign", "operate"),
    ] {
        let request = trierarch_client::Request {
            method,
            path: path.to_owned(),
            ..trierarch_client::Request::default()
        };
        let refused = viewer.request(request).await.err().unwrap().to_string();
        assert!(refused.contains(&format!("cannot {verb} path \"{path}\"")), "{refused}");
    }
}

/// Creates a Secret and rotates its keys. Returns the list of Secrets, which is read through another master.
async fn rotate_the_keys_of_a_secret(operator: &Operator, second: &Master, third: &Master, client: &Client) -> Value {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "kept"}, "data": {"k": "dg=="}});
    let created: Value = client.create(SECRETS, &secret).await.unwrap();
    let output = succeeds(&operator.program(second, "encryption", &["rotate"]).output().unwrap());
    assert!(
        output.contains("Encryption is on, with key generation 2.") && output.contains("earlier versions"),
        "{output}"
    );
    let listed = until_readable(&third.client(&operator.bundle), SECRETS).await;
    assert_eq!(listed["items"][0]["data"], secret["data"]);
    let since = created["metadata"]["resourceVersion"].as_str().unwrap();
    let watch = trierarch_client::Request::get(format!("{SECRETS}?watch=1&resourceVersion={since}"));
    let event = client.stream(watch).await.unwrap().next().await.unwrap().unwrap();
    assert_eq!(
        serde_json::from_slice::<Value>(&event).unwrap()["object"],
        listed["items"][0]
    );
    listed
}

/// Saves a backup from a chosen member as `save`, and checks that its corrupt copy `damaged` is rejected.
fn take_and_verify_a_backup(operator: &Operator, first: &Master, file: &dyn Fn(&str) -> String) {
    let saved = succeeds(&operator.raft(first, &["backup", &file("save"), "--from", "3"]));
    assert!(
        saved.contains("checksum OK")
            && saved.contains("from member 3")
            && saved.contains("Keep the server join token"),
        "{saved}"
    );
    let refused = fails(&operator.raft(first, &["backup", &file("save")]));
    assert!(refused.contains("already exists"), "{refused}");
    succeeds(&operator.raft(first, &["backup", "verify", &file("save")]));
    let without_token = ["restore", &file("save"), "--data-dir", &file("new"), "--new-identity"];
    let output = succeeds(&operator.raft(first, &without_token));
    assert!(output.contains("\n  secrets default/kept\n"), "{output}");
    let mut damaged = std::fs::read(file("save")).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    std::fs::write(file("damaged"), damaged).unwrap();
    let refused = fails(&operator.raft(first, &["backup", "verify", &file("damaged")]));
    assert!(refused.contains("is damaged"), "{refused}");
}

/// Checks that a master whose log was wiped does not start with its old member ID, and returns that master.
async fn a_wiped_master_does_not_start(second: Master, join: &[&str]) -> Master {
    let (second_dir, second_ports) = second.kill();
    std::fs::remove_dir_all(second_dir.join("store")).unwrap();
    let mut wiped = Master::start_at(&second_dir, second_ports, join);
    let exit_status = eventually("the wiped master to exit", async || wiped.child.try_wait().unwrap()).await;
    assert!(!exit_status.success());
    let log = std::fs::read_to_string(second_dir.join("log")).unwrap();
    assert!(
        log.contains("member 2 has joined its cluster before, but its log is missing"),
        "{log}"
    );
    wiped
}

fn recover_after_confirmation(operator: &Operator, wiped: &Master, survivor_dir: &Path) {
    let unconfirmed = operator.raft(wiped, &["recover", "--data-dir", survivor_dir.to_str().unwrap()]);
    let prompt = fails(&unconfirmed);
    assert!(
        prompt.contains("will continue as the only member") && prompt.contains("pass --yes"),
        "{prompt}"
    );
    let recovery_output = succeeds(&operator.raft(
        wiped,
        &["recover", "--data-dir", survivor_dir.to_str().unwrap(), "--yes"],
    ));
    assert!(
        recovery_output.contains("removes    member 1 (127.0.0.1:")
            && recovery_output.contains("is now the only member of its cluster"),
        "{recovery_output}"
    );
}

/// Restores the backup into `restored`, after attempts with a corrupt file, without the token and into `used_dir`.
fn restore_after_refusals(
    operator: &Operator,
    wiped: &Master,
    file: &dyn Fn(&str) -> String,
    token_file: &str,
    used_dir: &Path,
    restored: &Path,
) {
    let target = restored.to_str().unwrap();
    let refused = fails(&operator.raft(
        wiped,
        &[
            "restore",
            &file("damaged"),
            "--data-dir",
            target,
            "--token-file",
            token_file,
        ],
    ));
    assert!(refused.contains("is damaged"), "{refused}");
    let refused = fails(&operator.raft(wiped, &["restore", &file("save"), "--data-dir", target]));
    assert!(refused.contains("pass --token-file"), "{refused}");
    let refused = fails(&operator.raft(
        wiped,
        &[
            "restore",
            &file("save"),
            "--data-dir",
            used_dir.to_str().unwrap(),
            "--token-file",
            token_file,
        ],
    ));
    assert!(refused.contains("already contains a master's data"), "{refused}");
    succeeds(&operator.raft(
        wiped,
        &[
            "restore",
            &file("save"),
            "--data-dir",
            target,
            "--token-file",
            token_file,
        ],
    ));
}

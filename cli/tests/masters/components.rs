//! Tests `trierarch components` and the support bundle's list against a real master.

use std::io::Read as _;

use serde_json::{Value, json};
use trierarch_controlplane::identity::pki;

use crate::support::operator::{Operator, fails, succeeds, until_readable};
use crate::support::{Master, eventually};

#[tokio::test]
async fn components_are_listed_and_return_after_a_crash() {
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let dir = tempfile::tempdir().unwrap();
    let master = Master::start(dir.path(), "m1", &["--init", "--experiments"]);
    let bundle = eventually("the master's secrets", async || {
        pki::load_bundle(&master.dir).ok().flatten()
    })
    .await;
    let client = master.client(&bundle);
    until_readable(&client, "/api/v1/namespaces/default").await;

    // This node has the master's name, and no agent.
    let node = json!({"metadata": {"name": "m"}});
    client.create::<Value>("/api/v1/nodes", &node).await.unwrap();
    let operator = Operator {
        dir: dir.path().to_owned(),
        bundle,
    };
    let run = |args: &[&str]| operator.program(&master, "components", args).output().unwrap();

    let reports: Vec<Value> = serde_json::from_slice(&run(&["-o", "json"]).stdout).unwrap();
    assert_eq!(reports[0]["role"], "master");
    assert!(reports[0]["error"].is_null() && reports[1]["error"].is_string());
    assert!(fails(&run(&["other"])).contains("no master or node"));
    assert!(fails(&run(&["crash", "1", "other"])).contains("no component"));

    assert!(succeeds(&run(&["crash", "master/m", "fairness-config"])).contains("is back"));
    assert!(succeeds(&run(&["m"])).contains("crashed at an administrator's request"));

    let archive = dir.path().join("support.tar.gz");
    let mut support = operator.program(&master, "support", &["-o", archive.to_str().unwrap()]);
    succeeds(&support.output().unwrap());
    let mut content = Vec::new();
    flate2::read::GzDecoder::new(std::fs::File::open(archive).unwrap())
        .read_to_end(&mut content)
        .unwrap();
    assert!(String::from_utf8_lossy(&content).contains(r#""name": "fairness-config""#));
}

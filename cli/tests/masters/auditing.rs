//! Tests the audit log, the audit webhook and `trierarch audit` on real masters.

use std::process::Output;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use trierarch_controlplane::identity::pki;

use crate::operations::{CONFIG_MAPS, config_map};
use crate::support::operator::{Operator, fails, succeeds, until_readable, until_voters};
use crate::support::{Master, eventually};

/// Serves a webhook that fails its first request, and collects the head and the body of each later one.
async fn receive(listener: TcpListener, received: Arc<Mutex<Vec<(String, Value)>>>) {
    for code in [503].into_iter().chain(std::iter::repeat(200)) {
        let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
        while stream.read_line(&mut head).await.unwrap() > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        stream.read_exact(&mut body).await.unwrap();
        if code == 200 {
            received.lock().push((head, serde_json::from_slice(&body).unwrap()));
        }
        let response = format!("HTTP/1.1 {code} \r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_logs_of_all_masters_are_merged_and_sent_to_a_webhook() {
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: String| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).to_str().unwrap().to_owned()
    };
    let (listener, received) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::default());
    let webhook = json!({
        "clusters": [{"name": "c", "cluster": {"server": format!("http://{}/events/", listener.local_addr().unwrap())}}],
        "users": [{"name": "u", "user": {"token": "key"}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}], "current-context": "c",
    });
    tokio::spawn(receive(listener, Arc::clone(&received)));
    let options = [
        "--init",
        "--audit-webhook-batch-max-wait=10ms",
        "--audit-webhook-initial-backoff=10ms",
        "--audit-webhook-config-file",
        &file("webhook", webhook.to_string()),
    ];
    let first = Master::start(dir.path(), "m1", &options);
    let bundle = eventually("the first master's secrets", async || {
        pki::load_bundle(&first.dir).ok()?
    })
    .await;
    let token_file = file("token", bundle.token().unwrap().to_string());
    let client = first.client(&bundle);
    until_readable(&client, "/api/v1/namespaces/default/serviceaccounts/default").await;
    assert!(!first.dir.join("audit").exists(), "starting a master is not audited");
    let second = Master::start(dir.path(), "m2", &["--join", &first.url(), "--token-file", &token_file]);
    until_voters(&client, 2).await;
    let other_client = second.client(&bundle);
    until_readable(&other_client, "/api/v1/namespaces/default").await;
    for (client, name) in [(&client, "one"), (&other_client, "two"), (&client, "three")] {
        let _created: Value = client.create(CONFIG_MAPS, &config_map(name)).await.unwrap();
    }

    let operator = Operator {
        dir: dir.path().to_owned(),
        bundle,
    };
    let audit = |args: &str| -> Output {
        let args: Vec<&str> = args.split(' ').collect();
        operator.program(&first, "audit", &args).output().unwrap()
    };
    let names = |list: &Value| -> Vec<String> {
        let names = list["items"].as_array().unwrap().iter();
        names
            .filter_map(|event| Some(event["objectRef"]["name"].as_str()?.to_owned()))
            .collect()
    };
    let list = succeeds(&audit("cm -n default --user admin --since 1h -o json"));
    assert_eq!(names(&serde_json::from_str(&list).unwrap()), ["one", "two", "three"]);
    let table = succeeds(&audit("configmap/two"));
    assert!(
        table.lines().count() == 2 && table.contains("configmaps/two  201"),
        "{table}"
    );
    let joins = succeeds(&audit("--verb post"));
    assert!(joins.contains("/trierarch/v1/join"), "{joins}");

    eventually("the webhook to receive the first master's events", async || {
        let sent: Vec<String> = received.lock().iter().flat_map(|(_, list)| names(list)).collect();
        (sent == ["one", "three"]).then_some(())
    })
    .await;
    let (head, list) = received.lock()[0].clone();
    assert!(
        head.starts_with("POST /events/ ") && head.contains("authorization: Bearer key"),
        "{head}"
    );
    assert_eq!(list["kind"], "EventList");
    assert!(
        list["items"][0]["requestURI"]
            .as_str()
            .unwrap()
            .starts_with("/trierarch/v1/join"),
        "{list}"
    );

    // The search needs no quorum, and names the master that is missing.
    let (_, (port, _)) = second.kill();
    let partial = fails(&audit("configmaps"));
    assert!(
        partial.contains("configmaps/three") && !partial.contains("configmaps/two"),
        "{partial}"
    );
    assert!(
        partial.contains(&format!("member 2 at 127.0.0.1:{port}: cannot reach")),
        "{partial}"
    );
}

//! Tests a cluster in which the KMS plugin of one master fails.

use futures::StreamExt as _;
use trierarch_api::{GroupResource, ObjectKey, Snapshot as _};
use trierarch_apiserver::local::DeleteOptions;
use trierarch_client::{Request, watch};

use super::fixture::{Master, add_member, new_bundle, open_store, until};
use super::mock_kms;
use crate::encryption::config::tests::parse;
use crate::encryption::{keyring, plan};

const SECRETS: GroupResource = GroupResource::new("", "secrets");

/// Checks that a master refuses Secrets, never reports one as absent, and serves other resources.
async fn check_outage(master: &Master, client: &trierarch_client::Client) {
    for (path, code, text) in [
        ("/api/v1/namespaces/shop/secrets/a", 503, "KMS plugin"),
        ("/api/v1/secrets", 503, "KMS plugin"),
        ("/api/v1/secrets?watch=true", 503, "KMS plugin"),
        ("/api/v1/namespaces/shop", 200, "shop"),
        ("/readyz", 503, "[-]encryption failed"),
        ("/livez", 200, "ok"),
    ] {
        let response = client.raw(Request::get(path)).await.unwrap();
        let body = String::from_utf8_lossy(&response.body);
        assert!(response.status == code && body.contains(text), "{path}: {body}");
    }
    let snapshot = master.server.snapshot();
    assert!(snapshot.list(&GroupResource::new("", "namespaces"), None).len() == 1 && !snapshot.has_failed_read());
    assert!(snapshot.get(&SECRETS, "shop", "b").is_none() && snapshot.has_failed_read());
    let key = ObjectKey::new(SECRETS, "shop", "b");
    let deleted = master.local().delete(&key, DeleteOptions::default()).await;
    assert_eq!(deleted.unwrap_err().reason.code(), 503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_plugin_stops_new_keys_and_affects_only_the_encrypted_resources_of_its_master() {
    let (dir, bundle) = (tempfile::tempdir().unwrap(), new_bundle());
    let (path, socket) = (
        |id: u64| dir.path().join(id.to_string()),
        |id: u64| dir.path().join(format!("kms{id}")),
    );
    let [_, plugin] = [1, 2].map(|id| mock_kms::start(&socket(id)));
    let config = |id| {
        let kms = format!(
            "{{apiVersion: v2, name: vault, endpoint: 'unix://{}', timeout: 1m}}",
            socket(id).display()
        );
        parse(&format!("{{resources: [secrets], providers: [{{kms: {kms}}}]}}")).unwrap()
    };
    let mut healthy = Master::alone(&path(1), &bundle, config(1)).await.unwrap();
    healthy.create("secrets", "a", "text").await;
    let store = open_store(&path(2), 2, &bundle).await;
    add_member(&healthy.store, &store).await;
    let mut broken = Master::start(store, &bundle, config(2)).await.unwrap();
    healthy.run();
    broken.run();
    healthy.until_settled(&[]).await;
    broken.until_settled(&[]).await;

    // A key that one master cannot decrypt is not used.
    plugin.lock().refuses_to_decrypt = true;
    let error = format!("{:#}", healthy.encryption.rotate().await.unwrap_err());
    assert!(error.contains("member 2: cannot decrypt the data key"), "{error}");
    assert_eq!(healthy.status().generation, 1);
    assert_eq!(broken.read("secrets", "a").await.as_deref(), Some("text"));

    // A master of an earlier release uses a key without asking. A watch then ends instead of skipping events.
    let (handle, client) = broken.serve();
    let (view, encryption) = (healthy.store.view(), &healthy.encryption);
    let target = format!("/api/v1/secrets?watch=true&resourceVersion={}", view.revision());
    let mut events = Box::pin(watch::lines(client.stream(Request::get(target)).await.unwrap()));
    let rules = encryption.providers.new_rules(crate::clock::now()).unwrap();
    let before = keyring(&view).unwrap();
    let unconfirmed = plan::with_new_keys(before.as_deref(), &encryption.providers.fingerprint, rules);
    encryption.replace_keyring(&view, &unconfirmed).await.unwrap();
    healthy.create("secrets", "b", "text").await;
    let event: serde_json::Value = serde_json::from_slice(&events.next().await.unwrap().unwrap()).unwrap();
    assert!(event["type"] == "ERROR" && event["object"]["code"] == 503, "{event}");
    healthy.until_settled(&[]).await;
    assert_eq!(broken.read("secrets", "b").await, None);
    check_outage(&broken, &client).await;
    drop((events, client));
    handle.stop().await;

    // The master also starts without its plugin, and does not stay the leader.
    broken.stop().await;
    let store = open_store(&path(2), 2, &bundle).await;
    let mut broken = Master::start(store, &bundle, config(2)).await.unwrap();
    assert_eq!(broken.read("secrets", "b").await, None);
    let (handle, client) = broken.serve();
    check_outage(&broken, &client).await;
    assert!(broken.status().problems[0].contains("cannot call Decrypt"));
    healthy.store.transfer_leadership(Some(2)).await.unwrap();
    until("the master leads", || broken.store.leadership().borrow().established).await;
    broken.run();
    until("leadership returns", || healthy.store.leadership().borrow().established).await;

    let recoveries = broken.server.data_key_recoveries().unwrap();
    plugin.lock().refuses_to_decrypt = false;
    until("the master recovers", || recoveries.has_changed().unwrap()).await;
    assert_eq!(broken.read("secrets", "b").await.as_deref(), Some("text"));
    client.request(Request::get("/readyz")).await.unwrap();
    assert_eq!(broken.encryption.rotate().await.unwrap(), 3);
    drop(client);
    handle.stop().await;
    tokio::join!(healthy.stop(), broken.stop());
}

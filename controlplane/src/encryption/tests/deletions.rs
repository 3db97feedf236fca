//! Tests that damaged objects, the removal of keys and a restore delete no more than is due
//! (`docs/decisions/deletions.md`).

use trierarch_api::IndexTerm;
use trierarch_apiserver::storage::encryption::keyring::{KEYRING_KEY, Phase};
use trierarch_client::{Reflector, Request};
use trierarch_raft::Op;

use super::fixture::{Master, new_bundle};
use super::restore;
use crate::disaster::{self, Identity};
use crate::encryption::{Config, TIMEOUT, keyring, txn};
use crate::internal_record::put_undecodable;
use crate::masters::announcing_txn;

/// Completes a rotation while all history expires at once, as after a jump of the clock. Returns the number of keys.
async fn finish_rotation(master: &Master) -> usize {
    master.encryption.lead().await.unwrap();
    master.store.compact_history(u64::MAX).await.unwrap();
    master.encryption.lead().await.unwrap();

    let keyring = keyring(&master.store.view()).unwrap().unwrap();
    assert_eq!(keyring.phase, Phase::Done);
    keyring.keys.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_store_keeps_its_active_key_and_a_damaged_object_keeps_its_earlier_key() {
    let dir = tempfile::tempdir().unwrap();
    let master = Master::alone(dir.path(), &new_bundle(), Config::default())
        .await
        .unwrap();
    master.encryption.rotate().await.unwrap();
    assert_eq!(finish_rotation(&master).await, 1);

    // A value cannot be decrypted under another name.
    master.create("secrets", "a", "text").await;
    let value = master.store.view().get(b"/secrets/shop/a").unwrap().value.clone();
    let copy = announcing_txn("test", "/secrets/shop/b".into(), value, Vec::new());
    master.store.txn(copy, TIMEOUT).await.unwrap();

    master.encryption.rotate().await.unwrap();
    assert_eq!(finish_rotation(&master).await, 2);
    assert_eq!(master.store.view().count(b"/secrets/"), 2);
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_keyring_is_not_replaced_by_the_leader_or_by_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let bundle = new_bundle();
    let master = Master::alone(&dir.path().join("old"), &bundle, Config::default())
        .await
        .unwrap();
    let key = KEYRING_KEY;
    put_undecodable(&master.store, &key).await;

    master.encryption.lead().await.unwrap_err();
    master.encryption.rotate().await.unwrap_err();
    let backup = master.back_up(dir.path().join("backup"), &bundle).await;
    master.stop().await;

    let target = dir.path().join("new");
    let error = disaster::restore_with_network(&backup, &target, &Identity::New, &mut |_, _| ()).unwrap_err();
    assert!(format!("{error:#}").contains("encryption keys is damaged"), "{error:#}");
    assert!(!target.join("store").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_store_is_not_overwritten_and_removes_a_key_only_after_rewriting_its_objects() {
    let dir = tempfile::tempdir().unwrap();
    let bundle = new_bundle();
    let master = Master::alone(&dir.path().join("old"), &bundle, Config::default())
        .await
        .unwrap();
    master.create("secrets", "a", "text").await;
    master.encryption.rotate().await.unwrap();
    let backup = master.back_up(dir.path().join("backup"), &bundle).await;
    master.stop().await;

    let target = dir.path().join("new");
    let identity = Identity::Kept(bundle.token().unwrap());
    let (master, _) = restore(&backup, &target, &identity, Config::default()).await;
    let error = disaster::restore_with_network(&backup, &target, &Identity::New, &mut |_, _| ()).unwrap_err();
    assert!(error.to_string().contains("already contains"), "{error:#}");
    assert_eq!(master.read("secrets", "a").await.as_deref(), Some("text"));

    assert_eq!(finish_rotation(&master).await, 1);
    assert_eq!(master.status().keys[0].objects, 1);
    assert_eq!(master.read("secrets", "a").await.as_deref(), Some("text"));
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_names_the_damaged_pod_that_it_omits() {
    let dir = tempfile::tempdir().unwrap();
    let master = Master::alone(dir.path(), &new_bundle(), Config::default())
        .await
        .unwrap();
    let (handle, client) = master.serve();
    let damaged = Op::Put {
        key: "/pods/shop/db".into(),
        value: "{".into(),
        split: 0,
        terms: vec![IndexTerm::Node("n1".into()).to_bytes()],
    };
    master.store.txn(txn(Vec::new(), vec![damaged]), TIMEOUT).await.unwrap();

    for (target, is_named) in [
        ("pods?fieldSelector=spec.nodeName%3Dn1", true),
        ("pods?fieldSelector=spec.nodeName%3Dn2", false),
        ("pods", true),
        ("pods?labelSelector=app", true),
        ("namespaces/shop/pods?fieldSelector=metadata.name%3Ddb", true),
        ("pods?fieldSelector=metadata.name%3Dweb", false),
        ("namespaces/other/pods", false),
    ] {
        let path = format!("/api/v1/{target}");
        let response = client.request(Request::get(&path)).await.unwrap();
        assert_eq!(response.headers.contains_key("warning"), is_named, "{target}");

        let pods = Reflector::<serde_json::Value>::start(client.clone(), &path);
        pods.ready().await;
        let skipped = client.freshness().subscribe().borrow().undecodable.clone();
        let is_reported = skipped.iter().any(|pod| pod.path == path && pod.name == "db");
        assert_eq!(is_reported, is_named, "{target}");
    }

    drop(client);
    handle.stop().await;
    master.stop().await;
}

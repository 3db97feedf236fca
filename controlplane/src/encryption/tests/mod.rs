//! Tests of the migration, the rotation and restores, with real stores.

mod broken_plugin;
mod deletions;
pub(crate) mod fixture;
mod mock_kms;

use std::path::{Path, PathBuf};

use trierarch_api::{GroupResource, ObjectKey};
use trierarch_apiserver::apiserver::object_of;
use trierarch_apiserver::local::DeleteOptions;

use self::fixture::{Master, add_member, files_with, marker, new_bundle, open_store, text_of, until};
use super::Config;
use super::config::tests::{ONE, TWO, parse};
use crate::disaster::{self, Identity, Restored};
use crate::features::ENCRYPTED_STORE_FORMAT;
use crate::identity::pki;
use crate::masters;

const NO_FILES: [PathBuf; 0] = [];

async fn restore(backup: &Path, dir: &Path, identity: &Identity, config: Config) -> (Master, Restored) {
    let (restored, _) = disaster::restore_with_network(backup, dir, identity, &mut |_, _| ()).unwrap();
    let bundle = pki::load_bundle(dir).unwrap().unwrap();
    // The master starts before the entries that the restore has added to the log are applied.
    let store = open_store(dir, restored.header.node_id, &bundle).await;
    (Master::start(store, &bundle, config).await.unwrap(), restored)
}

fn aes_gcm(resources: &str, keys: &str) -> Config {
    parse(&format!(
        "{{resources: [{resources}], providers: [{{aesgcm: {{keys: [{keys}]}}}}]}}"
    ))
    .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgraded_cluster_encrypts_its_secrets_and_erases_the_plain_text() {
    let (dir, bundle) = (tempfile::tempdir().unwrap(), new_bundle());
    let path = |id: u64| dir.path().join(id.to_string());
    let leader = open_store(&path(1), 1, &bundle).await;
    leader.initialize().await.unwrap();
    let mut stores = vec![leader];
    for id in [2, 3] {
        stores.push(open_store(&path(id), id, &bundle).await);
        add_member(&stores[0], stores.last().unwrap()).await;
    }
    let mut all = Vec::new();
    for store in stores {
        all.push(Master::start(store, &bundle, Config::default()).await.unwrap());
    }
    for master in &mut all[..2] {
        master.announce().await;
        master.run();
    }

    // Member 3 has not announced the feature, so Secrets are stored as before. A large value goes to a blob file.
    let secrets = [
        ("small", marker(200)),
        ("large", marker(20_000)),
        ("deleted", marker(20_000)),
    ];
    for (name, text) in &secrets {
        all[0].create("secrets", name, text).await;
    }
    for master in &all {
        master.back_up(dir.path().join("old"), &bundle).await;
    }
    let deleted = ObjectKey::new(GroupResource::new("", "secrets"), "shop", "deleted");
    all[0].local().delete(&deleted, DeleteOptions::default()).await.unwrap();
    for (_, text) in &secrets {
        for place in [
            path(3).join("store/state"),
            path(3).join("store/log"),
            dir.path().join("old"),
        ] {
            assert_ne!(
                files_with(text, &place),
                NO_FILES,
                "the search finds plain text in {place:?}"
            );
        }
    }
    assert!(all[0].status().waiting.unwrap().ends_with("upgraded or removed: 3"));
    assert!(all[0].encryption.rotate().await.is_err());
    assert_eq!(all[0].store.required_format(), None);
    masters::check_joiner(&all[0].store, "").unwrap();

    // Member 3 is upgraded, but misses the migration and a rotation.
    let third = all.pop().unwrap();
    third.announce().await;
    third.stop().await;
    all[0].until_settled(&[3]).await;
    all[1].encryption.rotate().await.unwrap();
    all[1].until_settled(&[3]).await;
    let store = open_store(&path(3), 3, &bundle).await;
    all.push(Master::start(store, &bundle, Config::default()).await.unwrap());
    // It has no background task yet, so it loads the keys when it first needs them.
    let later = marker(200);
    all[2].create("secrets", "later", &later).await;
    all[2].run();
    all[0].until_settled(&[]).await;

    let backup = all[2].back_up(dir.path().join("new"), &bundle).await;
    for text in secrets.iter().map(|(_, text)| text).chain([&later]) {
        for place in [path(1), path(2), path(3), backup.clone()] {
            assert_eq!(files_with(text, &place), NO_FILES);
        }
    }
    for master in &all {
        assert_eq!(master.read("secrets", "large").await.as_ref(), Some(&secrets[1].1));
        assert_eq!(master.read("secrets", "later").await.as_ref(), Some(&later));
        assert_eq!(master.store.required_format(), Some(ENCRYPTED_STORE_FORMAT));
    }
    assert!(masters::check_joiner(&all[0].store, "").is_err());
    masters::check_joiner(&all[0].store, &masters::joiner_query()).unwrap();
    futures::future::join_all(all.into_iter().map(Master::stop)).await;

    // A backup from before loses nothing, even without the token.
    let (master, restored) = restore(&dir.path().join("old"), &path(4), &Identity::New, Config::default()).await;
    assert_eq!(restored.lost, []);
    assert_eq!(master.read("secrets", "small").await.as_ref(), Some(&secrets[0].1));
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_survives_a_restart_after_each_step_and_keeps_the_history() {
    let (dir, bundle, text) = (tempfile::tempdir().unwrap(), new_bundle(), marker(200));
    let path = dir.path().join("master");
    let restart = async |master: Master| {
        master.stop().await;
        let master = Master::alone(&path, &bundle, Config::default()).await.unwrap();
        for name in ["before", "during"] {
            assert_eq!(master.read("secrets", name).await.as_ref(), Some(&text));
        }
        master
    };
    let master = Master::alone(&path, &bundle, Config::default()).await.unwrap();
    let start = master.store.view().revision();
    master.create("secrets", "before", &text).await;
    let created = master.store.view().revision();
    assert_eq!(master.encryption.rotate().await.unwrap(), 2);
    master.create("secrets", "during", &text).await;
    let objects_by_key = |master: &Master| Vec::from_iter(master.status().keys.iter().map(|key| key.objects));
    assert_eq!(objects_by_key(&master), [1, 1]);
    let halfway = master.back_up(dir.path().join("halfway"), &bundle).await;

    let master = restart(master).await;
    master.encryption.lead().await.unwrap();
    let master = restart(master).await;
    master.encryption.lead().await.unwrap();
    assert_eq!(objects_by_key(&master), [2, 0], "the history still needs the first key");
    let mut records = master.store.range_at(b"/secrets/", created).await.unwrap();
    let mut watcher = master.store.watch(b"/secrets/", start).await.unwrap();
    while records.len() < 4 {
        records.extend(watcher.next().await.unwrap().iter().map(|event| event.record.clone()));
    }
    for record in records {
        assert_eq!(
            text_of(&object_of(master.server.registry(), &record).unwrap().value()),
            text
        );
    }
    drop(watcher);

    master.store.compact_history(u64::MAX).await.unwrap();
    master.encryption.lead().await.unwrap();
    let master = restart(master).await;
    assert_eq!(objects_by_key(&master), [2]);
    assert_eq!(master.encryption.lead().await.unwrap(), None);
    master.stop().await;

    let identity = Identity::Kept(bundle.token().unwrap());
    let (mut master, restored) = restore(&halfway, &dir.path().join("restored"), &identity, Config::default()).await;
    master.run();
    until("the restored cluster finishes", || objects_by_key(&master) == [2, 0]).await;
    assert_eq!(
        (restored.lost.len(), master.read("secrets", "before").await),
        (0, Some(text.clone()))
    );
    master.stop().await;
    assert_eq!(files_with(&text, dir.path()), NO_FILES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_identity_loses_exactly_the_objects_under_the_clusters_own_key() {
    let (dir, bundle) = (tempfile::tempdir().unwrap(), new_bundle());
    let config = || aes_gcm("configmaps", ONE);
    let master = Master::alone(&dir.path().join("old"), &bundle, config()).await.unwrap();
    for (resource, name) in [("secrets", "a"), ("secrets", "b"), ("configmaps", "c")] {
        master.create(resource, name, "old").await;
    }
    let backup = master.back_up(dir.path().join("backup"), &bundle).await;
    master.stop().await;

    let (master, restored) = restore(&backup, &dir.path().join("new"), &Identity::New, config()).await;
    let secret = |name| ObjectKey::new(GroupResource::new("", "secrets"), "shop", name);
    assert_eq!(restored.lost, [secret("a"), secret("b")]);
    assert_eq!(restored.providers, ["aesgcm key \"one\""]);
    assert_eq!(master.read("configmaps", "c").await.as_deref(), Some("old"));
    assert_eq!(master.store.view().count(b"/secrets/"), 0);
    master.create("secrets", "a", "new").await;
    assert_eq!(master.read("secrets", "a").await.as_deref(), Some("new"));
    assert!(master.status().resources.iter().all(|row| row.encrypted == 1));
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_identity_deletes_the_old_join_tokens_even_if_it_can_decrypt_them() {
    let (dir, bundle) = (tempfile::tempdir().unwrap(), new_bundle());
    let config = || aes_gcm("secrets", ONE);
    let master = Master::alone(&dir.path().join("old"), &bundle, config()).await.unwrap();
    master.create("secrets", "a", "old").await;
    let namespace = serde_json::json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system"}});
    let token = crate::bootstrap::token_secret(&bundle.token().unwrap(), None);
    for (resource, namespace, object) in [("namespaces", "", namespace), ("secrets", "kube-system", token)] {
        let resource = GroupResource::new("", resource);
        master.local().create(&resource, namespace, object).await.unwrap();
    }
    let backup = master.back_up(dir.path().join("backup"), &bundle).await;
    master.stop().await;

    let (master, _) = restore(&backup, &dir.path().join("new"), &Identity::New, config()).await;
    until("the deletion", || {
        master.store.view().count(b"/secrets/kube-system/") == 0
    })
    .await;
    assert_eq!(master.read("secrets", "a").await.as_deref(), Some("old"));
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_object_is_an_error_that_affects_only_itself() {
    let (dir, bundle) = (tempfile::tempdir().unwrap(), new_bundle());
    let master = Master::alone(dir.path(), &bundle, Config::default()).await.unwrap();
    let (handle, client) = master.serve();
    let path = "/api/v1/namespaces/shop/secrets";
    let mut events = client.watch(path).await.unwrap();
    let damaged = super::put("/secrets/shop/a".into(), &"not an object").unwrap();
    let txn = super::txn(Vec::new(), vec![damaged]);
    master.store.txn(txn, super::TIMEOUT).await.unwrap();
    master.create("secrets", "b", "text").await;

    let event = futures::StreamExt::next(&mut events).await.unwrap().unwrap();
    assert_eq!(event.object()["metadata"]["name"], "b");
    let list: serde_json::Value = client.get(path).await.unwrap();
    assert_eq!(list["items"].as_array().unwrap().len(), 1);
    let get = async |name| {
        client
            .get::<serde_json::Value>(&format!("{path}/{name}"))
            .await
            .unwrap_err()
    };
    assert!(get("a").await.to_string().contains("cannot be decoded") && get("c").await.is_not_found());
    let (snapshot, secrets) = (master.local().snapshot(), GroupResource::new("", "secrets"));
    assert!(snapshot.list(&secrets, None).len() == 1 && !snapshot.has_failed_read());
    assert!(snapshot.get(&secrets, "shop", "a").is_none() && snapshot.has_failed_read());
    drop((events, client));
    handle.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_follow_the_configuration_from_provider_to_provider() {
    let (dir, bundle, text) = (tempfile::tempdir().unwrap(), new_bundle(), marker(200));
    let (path, socket) = (dir.path().join("master"), dir.path().join("kms"));
    let kms = mock_kms::start(&socket);
    let plugin = format!(
        "{{kms: {{apiVersion: v2, name: vault, endpoint: 'unix://{}', timeout: 1m}}}}",
        socket.display()
    );
    let start = async |providers: &str| {
        let config = parse(&format!("{{resources: ['*.*'], providers: [{providers}]}}")).unwrap();
        let mut master = Master::alone(&path, &bundle, config).await.unwrap();
        master.run();
        master.until_settled(&[]).await;
        for resource in ["secrets", "configmaps"] {
            assert_eq!(master.read(resource, "a").await.as_ref(), Some(&text));
        }
        master
    };
    let providers = |master: &Master| Vec::from_iter(master.status().keys.into_iter().map(|key| key.provider));
    let master = Master::alone(&path, &bundle, Config::default()).await.unwrap();
    master.create("secrets", "a", &text).await;
    master.create("configmaps", "a", &text).await;
    master.stop().await;
    assert_ne!(files_with(&text, &path), NO_FILES);

    let master = start(&format!("{{aescbc: {{keys: [{ONE}]}}}}")).await;
    assert_eq!(providers(&master), ["aesgcm key \"one\""]);
    master.stop().await;
    assert_eq!(files_with(&text, &path), NO_FILES);

    let error = Master::alone(&path, &bundle, aes_gcm("'*.*'", TWO))
        .await
        .err()
        .unwrap();
    assert!(
        format!("{error:#}").contains("aesgcm key \"one\": the provider is missing"),
        "{error:#}"
    );

    let master = start(&format!("{plugin}, {{aesgcm: {{keys: [{ONE}]}}}}")).await;
    assert_eq!(providers(&master), ["KMS plugin \"vault\", key \"version-0\""]);
    master.stop().await;

    let config = parse(&format!("{{resources: ['*.*'], providers: [{plugin}]}}")).unwrap();
    let master = Master::alone(&path, &bundle, config).await.unwrap();
    let calls = kms.lock().calls;
    master.create("secrets", "b", &text).await;
    assert_eq!(
        (master.read("secrets", "a").await.as_ref(), kms.lock().calls),
        (Some(&text), calls)
    );
    let generation = master.status().generation;
    kms.lock().key_version = 1;
    kms.lock().refuses_to_decrypt = true;
    let error = master.encryption.follow_kms_key().await.unwrap_err();
    assert!(format!("{error:#}").contains("cannot call Decrypt"), "{error:#}");
    assert_eq!(
        master.status().generation,
        generation,
        "a key that cannot be decrypted is never used"
    );
    kms.lock().refuses_to_decrypt = false;
    for _ in 0..2 {
        master.encryption.follow_kms_key().await.unwrap();
    }
    assert_eq!(master.status().generation, generation + 1);
    assert_eq!(providers(&master)[0], "KMS plugin \"vault\", key \"version-1\"");
    master.stop().await;

    let master = start(&format!("{{identity: {{}}}}, {plugin}")).await;
    assert!(providers(&master).is_empty());
    master.stop().await;
    assert_ne!(files_with(&text, &path), NO_FILES);
}

//! Compatibility tests: data stored by a released binary is still fully readable, and its API is still served. The
//! `record` script created each release's folder with that release's binary.
//!
//! Commands and options are compared in `src/main.rs`. Resuming a whole cluster created by `up` is tested in
//! `integration/tests/restarts`.
#![allow(clippy::unwrap_used, reason = "a panic is the intended way for a test to fail")]

#[path = "../support/mod.rs"]
mod support;
mod volumes;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};
use support::operator::{succeeds, until_readable};
use support::{Master, eventually};
use tempfile::TempDir;
use trierarch_client::{Client, Config, Request, tls};
use trierarch_controlplane::identity::{Bundle, pki};

/// The data recorded from one release.
struct Release {
    name: &'static str,
    stored: &'static [u8],
    resources: &'static str,
    routes: &'static str,
}

/// Defines a module that runs every test on the recorded data in a folder.
macro_rules! tests_of_release {
    ($module:ident, $folder:literal) => {
        mod $module {
            const RELEASE: super::Release = super::Release {
                name: $folder,
                stored: include_bytes!(concat!($folder, "/stored.tar.zst")),
                resources: include_str!(concat!($folder, "/resources.txt")),
                routes: include_str!(concat!($folder, "/routes.txt")),
            };

            #[tokio::test]
            async fn a_data_directory_opens_whole() {
                super::a_data_directory_opens_whole(&RELEASE).await;
            }

            #[tokio::test]
            async fn a_backup_is_restored_whole() {
                super::a_backup_is_restored_whole(&RELEASE).await;
            }

            #[test]
            fn an_image_store_gives_the_same_images() {
                super::an_image_store_gives_the_same_images(&RELEASE);
            }

            #[tokio::test]
            async fn every_resource_and_route_is_still_served() {
                super::every_resource_and_route_is_still_served(&RELEASE).await;
            }
        }
    };
}

tests_of_release!(release_cd99fc9, "cd99fc9");
tests_of_release!(release_5025015, "5025015");
tests_of_release!(release_1947cde7, "1947cde7");
tests_of_release!(release_b3795c48, "b3795c48");

fn unpacked(archive: &[u8]) -> (TempDir, Bundle) {
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let dir = tempfile::tempdir().unwrap();
    tar::Archive::new(zstd::Decoder::new(archive).unwrap())
        .unpack(dir.path())
        .unwrap();
    let bundle = pki::load_bundle(&dir.path().join("master")).unwrap().unwrap();
    (dir, bundle)
}

fn trierarch(dir: &Path, words: &str) -> String {
    succeeds(
        &Command::new(env!("CARGO_BIN_EXE_trierarch"))
            .current_dir(dir)
            .args(words.split(' '))
            .output()
            .unwrap(),
    )
}

/// Asserts that every object is served as it was recorded, that a recorded token is still valid, and that new writes
/// succeed.
async fn assert_data_intact(release: &Release, master: &Master, dir: &Path, bundle: &Bundle) {
    let client = master.client(bundle);
    let objects: BTreeMap<String, Vec<Value>> =
        serde_json::from_slice(&std::fs::read(dir.join("objects.json")).unwrap()).unwrap();
    assert!(objects.values().flatten().count() > 35);
    let status = eventually("the Secrets are encrypted", async || {
        let status: Value = client.get("/raft/v1/encryption").await.ok()?;
        (status["generation"] == 1 && status["membersToErase"] == json!([])).then_some(status)
    })
    .await;
    assert_eq!(status["resources"][0]["encrypted"], status["resources"][0]["objects"]);
    for (path, items) in objects {
        let (mut served, mut recorded) = (until_readable(&client, &path).await["items"].take(), json!(items));
        // Encrypting a Secret gives it a new version.
        for list in [&mut served, &mut recorded]
            .into_iter()
            .filter(|_| path.ends_with("/secrets"))
        {
            for secret in list.as_array_mut().unwrap() {
                secret["metadata"]["resourceVersion"].take();
            }
        }
        assert!(served == recorded, "{path} differs");
    }
    let token = std::fs::read_to_string(dir.join("robot-token"))
        .unwrap()
        .trim()
        .to_owned();
    let encoded = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, &token);
    let signature = &encoded[encoded.len() - 40..][..24];
    let contains = |path: &Path| {
        let mut grep = Command::new("grep");
        let grep = grep.env("LC_ALL", "C").args(["-rqFa", "-e", signature]);
        grep.arg(path).status().unwrap().success()
    };
    // In the first release, the token is not in a Secret.
    if contains(&dir.join("objects.json")) {
        // Only this release stored it in plain text, which shows that the search can find it.
        assert_eq!(contains(&dir.join("backup")), release.name == "5025015");
        assert!(!contains(&master.dir), "a Secret is still in plain text");
    }
    let tls = Arc::new(tls::config(&bundle.cluster.certificate_pem, None).unwrap());
    let robot = Client::new(Config {
        tls,
        token: Some(Arc::new(move || Some(token.clone()))),
        ..client.config().clone()
    })
    .unwrap();
    robot
        .get::<Value>("/api/v1/namespaces/kept/secrets/secret")
        .await
        .unwrap();
    let new = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "new"}});
    client
        .create::<Value>("/api/v1/namespaces/kept/configmaps", &new)
        .await
        .unwrap();
}

async fn a_data_directory_opens_whole(release: &Release) {
    let (dir, bundle) = unpacked(release.stored);
    assert_data_intact(release, &Master::start(dir.path(), "master", &[]), dir.path(), &bundle).await;
}

async fn a_backup_is_restored_whole(release: &Release) {
    let (dir, bundle) = unpacked(release.stored);
    trierarch(dir.path(), "raft backup verify backup");
    trierarch(
        dir.path(),
        &format!(
            "raft restore backup --data-dir restored --token {}",
            bundle.token().unwrap()
        ),
    );
    assert_data_intact(
        release,
        &Master::start(dir.path(), "restored", &[]),
        dir.path(),
        &bundle,
    )
    .await;
}

fn an_image_store_gives_the_same_images(release: &Release) {
    let (dir, _) = unpacked(release.stored);
    let read = |name: &str| std::fs::read(dir.path().join(name)).unwrap();
    assert_eq!(
        trierarch(dir.path(), "images --data-dir machine"),
        String::from_utf8(read("images.txt")).unwrap()
    );
    trierarch(
        dir.path(),
        "image export --data-dir machine -o again.tar kept:1 kept:2 other.test/team/kept:1",
    );
    assert!(read("again.tar") == read("images.tar"), "the exported archives differ");
}

async fn every_resource_and_route_is_still_served(release: &Release) {
    let (dir, bundle) = unpacked(release.stored);
    let master = Master::start(
        dir.path(),
        "master",
        &[
            "--experiments",
            "--images-dir",
            dir.path().join("machine/images").to_str().unwrap(),
        ],
    );
    let client = master.client(&bundle);
    until_readable(&client, "/api/v1/namespaces/kept").await;
    for line in release.resources.lines() {
        let [group, name, ref verbs @ ..] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let listed: Value = client.get(group).await.unwrap();
        let resource = listed["resources"]
            .as_array()
            .unwrap()
            .iter()
            .find(|resource| resource["name"] == name)
            .expect(line);
        assert!(
            verbs
                .iter()
                .all(|verb| resource["verbs"].as_array().unwrap().contains(&json!(verb))),
            "{line}: {resource}"
        );
    }
    for line in release.routes.lines() {
        let [method, path, code] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        // The tags of an older image store are imported after startup, so retry.
        eventually(line, async || {
            let request = Request {
                method: method.parse().unwrap(),
                ..Request::get(path)
            };
            // Use a stream, because some responses never finish.
            match client.stream(request).await {
                Ok(_body) => code.starts_with('2'),
                Err(error) => error.reason().is_some_and(|reason| reason.code().to_string() == code),
            }
            .then_some(())
        })
        .await;
    }
}

//! The masters' registry with masters that share nothing: a push is held by two before it is acknowledged, what one lacks it fetches from another,
//! and what was pushed or deleted while one was away counts. Needs root, because building images does.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails here")]

mod support;

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use support::{Master, eventually};
use tempfile::TempDir;
use trierarch_client::{Client, Request};
use trierarch_controlplane::identity::{Bundle, pki};
use trierarch_images::{Auth, Image, Mirror, Progress, PullError, Reference, RegistryOptions, Store};

fn store(master: &Master) -> Store {
    Store::open(master.dir.join("images")).unwrap()
}

/// A cluster whose masters have directories of their own, and a user who may push.
struct World {
    dir: TempDir,
    bundle: Bundle,
    token: String,
    client: Client,
}

impl World {
    async fn found() -> (Self, Master) {
        let _installed = rustls::crypto::ring::default_provider().install_default();
        let dir = tempfile::tempdir().unwrap();
        let first = Master::start(dir.path(), "m1", &["--init"]);
        let bundle = eventually("the first master's secrets", async || pki::load_bundle(&first.dir).ok().flatten()).await;
        let client = first.client(&bundle);
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 3600}});
        let path = "/api/v1/namespaces/kube-system/serviceaccounts/image-pusher/token";
        let token: Value = eventually("a token for pushing", async || client.create(path, &request).await.ok()).await;
        std::fs::write(dir.path().join("token"), bundle.token().unwrap().to_string()).unwrap();
        (Self { dir, bundle, token: token["status"]["token"].as_str().unwrap().to_owned(), client }, first)
    }

    async fn join(&self, first: &Master, name: &str, voters: usize) -> Master {
        let (join, token) = (first.url(), self.dir.path().join("token"));
        let master = Master::start(self.dir.path(), name, &["--join", &join, "--token-file", token.to_str().unwrap()]);
        eventually("another voter", async || {
            let status: Value = self.client.get("/raft/v1/status").await.ok()?;
            let all = status["members"].as_array()?.iter().filter(|member| member["role"] == "Voter").count();
            (all == voters).then_some(())
        })
        .await;
        let client = master.client(&self.bundle);
        eventually("its answer", async || client.get::<Value>("/api/v1/namespaces/kube-system").await.ok()).await;
        master
    }

    fn options(&self, master: &Master) -> RegistryOptions {
        let mirror = Mirror {
            url: master.url(),
            auth: Auth::Bearer(self.token.clone()),
            ca_pem: Some(self.bundle.cluster.certificate_pem.clone().into_bytes()),
        };
        RegistryOptions { mirrors: vec![mirror], mirrors_only: true, ..RegistryOptions::default() }
    }

    /// Pushes an image whose one file holds `text`.
    async fn push(&self, master: &Master, name: &str, text: &str) -> Result<Image, trierarch_images::PushError> {
        let image = built(self.dir.path(), name, text);
        let local = Store::open(self.dir.path().join("local/images")).unwrap();
        trierarch_images::push(&local, &image, &reference(name), &self.options(master), Progress::none()).await?;
        Ok(image)
    }

    async fn pull(&self, master: &Master, name: &str) -> Result<Image, PullError> {
        let fetched = Store::open(self.dir.path().join("fetched/images")).unwrap();
        trierarch_images::pull(&fetched, &reference(name), &self.options(master), Progress::none()).await
    }
}

fn built(dir: &Path, name: &str, text: &str) -> Image {
    let context = dir.join("context");
    std::fs::create_dir_all(&context).unwrap();
    std::fs::write(context.join("file"), text).unwrap();
    std::fs::write(context.join("Containerfile"), "FROM scratch\nCOPY file /\n").unwrap();
    let made = Command::new(env!("CARGO_BIN_EXE_trierarch"))
        .args(["build", "-t", name, context.to_str().unwrap(), "--data-dir"])
        .arg(dir.join("local"))
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    Store::open(dir.join("local/images")).unwrap().get(&reference(name)).unwrap().unwrap()
}

fn reference(name: &str) -> Reference {
    Reference::parse(name).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_is_on_two_masters_before_it_is_acknowledged() {
    let (world, first) = World::found().await;
    // alone, it acknowledges by itself
    let alone = world.push(&first, "alone:1", "a").await.unwrap();
    let second = world.join(&first, "m2", 2).await;

    let image = world.push(&first, "both:1", "b").await.unwrap();
    for master in [&first, &second] {
        assert!(store(master).is_whole(&image.target), "held by every master once the push is acknowledged");
        let held = eventually("the name on every master", async || store(master).get(&reference("both:1")).unwrap()).await;
        assert_eq!(held.target, image.target);
        for layer in &held.layers {
            assert_eq!(store(master).verify_blob(&layer.digest).unwrap(), layer.size);
        }
    }

    // what only one has, the other fetches when it is asked
    assert_eq!(world.pull(&second, "alone:1").await.unwrap().target, alone.target);
    assert_eq!(store(&second).get(&reference("alone:1")).unwrap().expect("fetched from the first master").target, alone.target);
    assert!(world.pull(&second, "nobody:1").await.unwrap_err().to_string().contains("docker.io/library/nobody:1: not found"));

    // without a second master a push is not acknowledged
    drop(second);
    let text = trierarch_images::chain(&world.push(&first, "lost:1", "c").await.unwrap_err());
    assert!(text.contains("the masters have not taken the image: push again"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_that_was_away_brings_nothing_back() {
    let (world, first) = World::found().await;
    let second = world.join(&first, "m2", 2).await;
    let third = world.join(&first, "m3", 3).await;
    let before = world.push(&first, "shop:latest", "before").await.unwrap();
    world.push(&second, "shop:old", "old").await.unwrap();
    for name in ["shop:latest", "shop:old"] {
        eventually("the name on the third master", async || store(&third).get(&reference(name)).unwrap()).await;
    }

    let (dir, ports) = third.kill();
    let after = world.push(&first, "shop:latest", "after").await.unwrap();
    let path = "/v2/docker.io/library/shop/manifests/old".to_owned();
    world.client.request(Request { method: http::Method::DELETE, path, ..Request::default() }).await.unwrap();

    // everybody starts again, the one that was away first
    let stopped = [(dir, ports), first.kill(), second.kill()];
    let masters: Vec<Master> = stopped.iter().map(|(dir, ports)| Master::start_at(dir, *ports, &[])).collect();
    for master in &masters {
        eventually("the newer push", async || world.pull(master, "shop:latest").await.ok().filter(|image| image.target == after.target))
            .await;
        let deleted = world.pull(master, "shop:old").await.unwrap_err();
        assert!(matches!(deleted, PullError::NotFound { .. }), "{deleted}");
        let by_digest = format!("shop@{}", before.target);
        assert_eq!(world.pull(master, &by_digest).await.unwrap().target, before.target, "what the tag led to is there by its digest");
        eventually("its own store to follow", async || store(master).get(&reference("shop:old")).unwrap().is_none().then_some(())).await;
    }
}

//! Tests the masters' image registry with masters that share no storage. A push is stored on two masters before it is
//! acknowledged, a master fetches missing content from another, and pushes and deletions also apply to a master that
//! was down. Also tests the image commands. Needs root, because building images does.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;
use trierarch_client::{Client, Request};
use trierarch_controlplane::identity::{Bundle, LeafRequest, pki};
use trierarch_images::{Auth, Image, Mirror, Progress, PullError, Reference, RegistryOptions, Store};

use crate::support::{Master, eventually};

fn store(master: &Master) -> Store {
    Store::open(master.dir.join("images")).unwrap()
}

/// A cluster whose masters have separate data directories, and a user who may push.
struct TestCluster {
    dir: TempDir,
    bundle: Bundle,
    token: String,
    client: Client,
}

impl TestCluster {
    async fn bootstrap() -> (Self, Master) {
        let _installed = rustls::crypto::ring::default_provider().install_default();
        let dir = tempfile::tempdir().unwrap();
        let first = Master::start(dir.path(), "m1", &["--init"]);
        let bundle = eventually("the first master's secrets", async || {
            pki::load_bundle(&first.dir).ok().flatten()
        })
        .await;
        let client = first.client(&bundle);
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 3600}});
        let path = "/api/v1/namespaces/kube-system/serviceaccounts/image-pusher/token";
        let token: Value = eventually("a token for pushing", async || client.create(path, &request).await.ok()).await;
        std::fs::write(dir.path().join("token"), bundle.token().unwrap().to_string()).unwrap();
        (
            Self {
                dir,
                bundle,
                token: token["status"]["token"].as_str().unwrap().to_owned(),
                client,
            },
            first,
        )
    }

    async fn join(&self, first: &Master, name: &str, voters: usize) -> Master {
        let (join, token) = (first.url(), self.dir.path().join("token"));
        let master = Master::start(
            self.dir.path(),
            name,
            &["--join", &join, "--token-file", token.to_str().unwrap()],
        );
        eventually("another voter", async || {
            let status: Value = self.client.get("/raft/v1/status").await.ok()?;
            let voter_count = status["members"]
                .as_array()?
                .iter()
                .filter(|member| member["role"] == "Voter")
                .count();
            (voter_count == voters).then_some(())
        })
        .await;
        let client = master.client(&self.bundle);
        eventually("a response from the new master", async || {
            client.get::<Value>("/api/v1/namespaces/kube-system").await.ok()
        })
        .await;
        master
    }

    fn options(&self, master: &Master) -> RegistryOptions {
        let mirror = Mirror {
            url: master.url(),
            auth: Auth::Bearer(self.token.clone()),
            ca_pem: Some(self.bundle.cluster.certificate_pem.clone().into_bytes()),
        };
        RegistryOptions {
            mirrors: vec![mirror],
            mirrors_only: true,
            ..RegistryOptions::default()
        }
    }

    /// Pushes an image whose one file holds `text`.
    async fn push(&self, master: &Master, name: &str, text: &str) -> Result<Image, trierarch_images::PushError> {
        let image = build_image(self.dir.path(), name, text);
        let local = Store::open(self.dir.path().join("local/images")).unwrap();
        trierarch_images::push(
            &local,
            &image,
            &reference(name),
            &self.options(master),
            Progress::none(),
        )
        .await?;
        Ok(image)
    }

    async fn pull(&self, master: &Master, name: &str) -> Result<Image, PullError> {
        let fetched = Store::open(self.dir.path().join("fetched/images")).unwrap();
        trierarch_images::pull(&fetched, &reference(name), &self.options(master), Progress::none()).await
    }
}

fn build_image(dir: &Path, name: &str, text: &str) -> Image {
    let context = dir.join("context");
    std::fs::create_dir_all(&context).unwrap();
    std::fs::write(context.join("file"), text).unwrap();
    std::fs::write(context.join("Containerfile"), "FROM scratch\nCOPY file /\n").unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_trierarch"))
        .args(["build", "-t", name, context.to_str().unwrap(), "--data-dir"])
        .arg(dir.join("local"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Store::open(dir.join("local/images"))
        .unwrap()
        .get(&reference(name))
        .unwrap()
        .unwrap()
}

fn reference(name: &str) -> Reference {
    Reference::parse(name).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_is_on_two_masters_before_it_is_acknowledged() {
    let (cluster, first) = TestCluster::bootstrap().await;
    // A single master acknowledges a push on its own.
    let single_master_image = cluster.push(&first, "alone:1", "a").await.unwrap();
    let second = cluster.join(&first, "m2", 2).await;

    let image = cluster.push(&first, "both:1", "b").await.unwrap();
    for master in [&first, &second] {
        assert!(
            store(master).is_complete(&image.target),
            "held by every master once the push is acknowledged"
        );
        let stored = eventually("the name on every master", async || {
            store(master).get(&reference("both:1")).unwrap()
        })
        .await;
        assert_eq!(stored.target, image.target);
        for layer in &stored.layers {
            assert_eq!(store(master).verify_blob(&layer.digest).unwrap(), layer.size);
        }
    }

    // A master fetches an image that it lacks from another master on demand.
    assert_eq!(
        cluster.pull(&second, "alone:1").await.unwrap().target,
        single_master_image.target
    );
    assert_eq!(
        store(&second)
            .get(&reference("alone:1"))
            .unwrap()
            .expect("fetched from the first master")
            .target,
        single_master_image.target
    );
    assert!(
        cluster
            .pull(&second, "nobody:1")
            .await
            .unwrap_err()
            .to_string()
            .contains("docker.io/library/nobody:1: not found")
    );

    // A push is not acknowledged while the second master is down.
    drop(second);
    let text = trierarch_images::chain(&cluster.push(&first, "lost:1", "c").await.unwrap_err());
    assert!(
        text.contains("the masters could not store the image: push again"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_master_does_not_restore_stale_tags() {
    let (cluster, first) = TestCluster::bootstrap().await;
    let second = cluster.join(&first, "m2", 2).await;
    let third = cluster.join(&first, "m3", 3).await;
    let before = cluster.push(&first, "shop:latest", "before").await.unwrap();
    cluster.push(&second, "shop:old", "old").await.unwrap();
    for name in ["shop:latest", "shop:old"] {
        eventually("the name on the third master", async || {
            store(&third).get(&reference(name)).unwrap()
        })
        .await;
    }

    let (dir, ports) = third.kill();
    let after = cluster.push(&first, "shop:latest", "after").await.unwrap();
    let path = "/v2/docker.io/library/shop/manifests/old".to_owned();
    cluster
        .client
        .request(Request {
            method: http::Method::DELETE,
            path,
            ..Request::default()
        })
        .await
        .unwrap();

    // Restart all masters, beginning with the one that was down.
    let stopped = [(dir, ports), first.kill(), second.kill()];
    let masters: Vec<Master> = stopped
        .iter()
        .map(|(dir, ports)| Master::start_at(dir, *ports, &[]))
        .collect();
    for master in &masters {
        eventually("the newer push", async || {
            cluster
                .pull(master, "shop:latest")
                .await
                .ok()
                .filter(|image| image.target == after.target)
        })
        .await;
        let deleted = cluster.pull(master, "shop:old").await.unwrap_err();
        assert!(matches!(deleted, PullError::NotFound { .. }), "{deleted}");
        let by_digest = format!("shop@{}", before.target);
        assert_eq!(
            cluster.pull(master, &by_digest).await.unwrap().target,
            before.target,
            "the tag's old image is still available by digest"
        );
        eventually("its own store to follow", async || {
            store(master)
                .get(&reference("shop:old"))
                .unwrap()
                .is_none()
                .then_some(())
        })
        .await;
    }
}

/// Runs a `trierarch` command and returns its exit code and combined output.
fn run_command(data_dir: &Path, words: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_trierarch"));
    let output = command
        .args(words.split(' '))
        .env("TRIERARCH_DATA_DIR", data_dir)
        .current_dir(data_dir)
        .output()
        .unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_removed_locally_on_a_master_stays_in_the_registry() {
    let (cluster, master) = TestCluster::bootstrap().await;
    let image = cluster.push(&master, "shop:1", "a").await.unwrap();
    let (code, output) = run_command(&master.dir, "image rm shop:1");
    assert!(code == 0 && output.contains("registry keeps"), "{output}");
    // On startup, the master resets the image store's tags to the replicated state.
    let (dir, ports) = master.kill();
    let master = Master::start_at(&dir, ports, &[]);
    assert_eq!(
        eventually("the image", async || cluster.pull(&master, "shop:1").await.ok())
            .await
            .target,
        image.target
    );
    assert_eq!(
        [run_command(&dir, "images -q").1, run_command(&dir, "images -qa").1],
        ["", "shop:1\n"]
    );
    assert_eq!(run_command(&dir, "image rm --cluster shop:1").0, 0);
    assert!(matches!(
        cluster.pull(&master, "shop:1").await,
        Err(PullError::NotFound { .. })
    ));
}

#[test]
fn image_commands_behave_like_dockers() {
    let dir = tempfile::tempdir().unwrap();
    let (used, _) = (
        build_image(dir.path(), "used:1", "a"),
        build_image(dir.path(), "idle:1", "b"),
    );
    let data_dir = dir.path().join("local");
    let run = |words: &str| run_command(&data_dir, words);
    let pin = trierarch_images::Pin {
        owner: "run".to_owned(),
        id: "c1".to_owned(),
        manifest: used.manifest.clone(),
    };
    Store::open(data_dir.join("images")).unwrap().pin(&pin).unwrap();

    assert_eq!(run(&format!("tag {} used:2", used.id.short())), (0, String::new()));
    assert_eq!(
        run("image inspect -f {{.Id}}{{.RepoTags}}{{.Os}} used:2"),
        (0, format!("{}[used:1 used:2]linux\n", used.id))
    );
    assert_eq!(
        run("image inspect absent:1"),
        (1, "[]\nerror: image \"absent:1\" not found\n".to_owned())
    );
    let history = run("history used:1").1;
    assert!(
        history
            .lines()
            .nth(1)
            .is_some_and(|step| step.starts_with(used.id.short()) && step.contains("COPY file /")),
        "{history}"
    );

    std::fs::write(data_dir.join("kept.tar"), "mine").unwrap();
    assert_eq!(run("image export -o kept.tar used:1 absent:1").0, 1);
    assert_eq!(std::fs::read_to_string(data_dir.join("kept.tar")).unwrap(), "mine");

    let (code, output) = run("rmi absent:1 used:2 used:1");
    assert!(
        code == 1 && output.contains("Untagged: docker.io/library/used:2") && output.contains("container c1 is using"),
        "{output}"
    );
    for no_op_prune in [
        "image prune -a",
        "image prune -f",
        "image prune -af --filter label=absent",
    ] {
        assert_eq!(
            (run(no_op_prune).0, run("images -q").1.as_str()),
            (0, "idle:1\nused:1\n"),
            "{no_op_prune}"
        );
    }
    assert_eq!((run("image prune -af").0, run("images -q").1.as_str()), (0, "used:1\n"));
    assert_eq!((run("rmi -f absent:1 used:1").0, run("images -q").1.as_str()), (0, ""));
}

/// Runs kubectl with a kubeconfig in PowerShell's encoding (UTF-16) whose server is reachable only through the proxy in
/// the environment.
#[tokio::test(flavor = "multi_thread")]
async fn kubectl_uses_the_configured_proxy_and_impersonation() {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};
    let (cluster, master) = TestCluster::bootstrap().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, port) = (listener.local_addr().unwrap(), master.api);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (tokio::io::BufReader::new(stream), String::new());
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
            assert!(head.starts_with("CONNECT api.test:443 "), "{head}");
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            let mut server = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut stream, &mut server).await });
        }
    });
    let admin = LeafRequest::client("admin", Some("system:masters"));
    let admin = cluster.bundle.cluster.issue(&admin, jiff::Timestamp::now()).unwrap();
    let config = "\u{feff}current-context: x\r\ncontexts: [{name: x, context: {cluster: c, user: u}}]\r\n\
        clusters: [{name: c, cluster: {server: 'https://api.test', tls-server-name: kubernetes, certificate-authority: ca.pem}}]\r\n\
        users: [{name: u, user: {client-certificate: me.pem, client-key: me.key, as: eve}}]\r\n";
    let path_of = |name: &str| cluster.dir.path().join(name);
    std::fs::write(
        path_of("config"),
        config.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>(),
    )
    .unwrap();
    for (name, text) in [
        ("ca.pem", &cluster.bundle.cluster.certificate_pem),
        ("me.pem", &admin.certificate_pem),
        ("me.key", &admin.key_pem),
    ] {
        std::fs::write(path_of(name), text).unwrap();
    }
    let kubectl = |words: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_trierarch"));
        command
            .arg("kubectl")
            .args(words.split(' '))
            .env_clear()
            .env("KUBECONFIG", path_of("config"))
            .env("HTTPS_PROXY", proxy.to_string());
        let output = tokio::task::block_in_place(|| command.output().unwrap());
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert!(kubectl("get namespace default").contains("User \"eve\" cannot get"));
    assert_eq!(
        kubectl("get namespace default -o name --as-group system:masters"),
        "namespace/default\n"
    );
    assert!(kubectl("config view --flatten").contains("certificate-authority-data: LS0tLS1CRUdJTi"));
    assert!(kubectl("apply -k .").contains("install kustomize"));
}

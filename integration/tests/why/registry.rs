//! A registry outside the cluster, which can require a password and hold back a download.
//!
//! It listens on the loopback interface of the node n1, where the agent accepts plain HTTP. It has the repositories
//! `private`, `slow`, `foreign` and `damaged`. The last is private and slow, and its layer is longer than declared.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, anyhow};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::case::Case;

pub(crate) const USERNAME: &str = "builder";
pub(crate) const PASSWORD: &str = "correct-horse";
/// The layer is padded to this size, so that its first MiB is just over a quarter.
const LAYER_BYTES: usize = 4_000_000;
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

pub(crate) struct Registry {
    pub(crate) host: String,
    state: Arc<State>,
    server: JoinHandle<()>,
}

struct State {
    layer: Vec<u8>,
    config: String,
    manifest: String,
    manifest_requests: AtomicUsize,
    is_resumed: watch::Sender<bool>,
}

impl Registry {
    pub(crate) fn start(case: &Case<'_>) -> Result<Self> {
        let netns = File::open(case.fixture.cluster.netns("n1"))?;
        let bind = move || {
            setns(netns, CloneFlags::CLONE_NEWNET)?;
            std::net::TcpListener::bind("127.0.0.1:0")
        };
        let listener = std::thread::spawn(bind)
            .join()
            .map_err(|_panic| anyhow!("cannot listen on n1"))??;
        listener.set_nonblocking(true)?;
        let _entered = case.fixture.runtime.enter();
        let (host, listener) = (listener.local_addr()?.to_string(), TcpListener::from_std(listener)?);
        let state = Arc::new(State::new(&case.namespace)?);
        let shared = Arc::clone(&state);
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).serve(stream));
            }
        });
        Ok(Self { host, state, server })
    }

    pub(crate) fn image(&self, repository: &str) -> String {
        format!("{}/{repository}:1", self.host)
    }

    pub(crate) fn pull_secret(&self, password: &str) -> Value {
        let config = json!({"auths": {&self.host: {"username": USERNAME, "password": password}}});
        json!({"type": "kubernetes.io/dockerconfigjson", "stringData": {".dockerconfigjson": config.to_string()}})
    }

    /// Sends the rest of a slow layer, which stops after 1 MiB. This applies to all current and later requests, because
    /// an agent repeats its request when it changes to another master.
    pub(crate) fn resume(&self) {
        self.state.is_resumed.send_replace(true);
    }

    pub(crate) fn manifest_requests(&self) -> usize {
        self.state.manifest_requests.load(Ordering::Relaxed)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl State {
    /// Creates an image. `unique_name` makes its layer differ from those that the node already has.
    fn new(unique_name: &str) -> Result<Self> {
        let mut archive = tar::Builder::new(Vec::new());
        archive.append_path_with_name("/bin/busybox", "sleep")?;
        archive.append_dir(unique_name, "/")?;
        let mut layer = archive.into_inner()?;
        layer.resize(LAYER_BYTES, 0);
        let architecture = if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" };
        let config = json!({"architecture": architecture, "os": "linux", "config": {"Cmd": ["/sleep", "999"]},
            "rootfs": {"type": "layers", "diff_ids": [digest(&layer)]}})
        .to_string();
        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST_TYPE,
            "config": descriptor("application/vnd.oci.image.config.v1+json", config.as_bytes()),
            "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", &layer)]})
        .to_string();
        Ok(Self {
            layer,
            config,
            manifest,
            manifest_requests: AtomicUsize::new(0),
            is_resumed: watch::Sender::new(false),
        })
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) -> std::io::Result<()> {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        // The agent tries TLS first.
        if !matches!(stream.fill_buf().await?.first(), Some(b'G' | b'H')) {
            return Ok(());
        }
        while stream.read_line(&mut head).await? > 2 {}
        let (status, body) = self.respond(&head);
        let response = format!(
            "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        if head.starts_with("HEAD") {
            return stream.write_all(response.as_bytes()).await;
        }
        let (first, rest) = body.split_at(body.len().min(1 << 20));
        stream.write_all(&[response.as_bytes(), first].concat()).await?;
        if !head.contains("/private/") && body == self.layer {
            let mut is_resumed = self.is_resumed.subscribe();
            is_resumed.wait_for(|is| *is).await.map_err(std::io::Error::other)?;
        }
        stream.write_all(rest).await
    }

    fn respond(&self, head: &str) -> (&'static str, Vec<u8>) {
        let path: Vec<&str> = head.split(' ').nth(1).unwrap_or_default().split('/').skip(2).collect();
        self.manifest_requests
            .fetch_add(usize::from(path.contains(&"manifests")), Ordering::Relaxed);
        let body = match path[..] {
            ["private" | "damaged", ..]
                if !head.contains(&BASE64_STANDARD.encode(format!("{USERNAME}:{PASSWORD}"))) =>
            {
                return ("401 Unauthorized\r\nwww-authenticate: Basic realm=\"test\"", Vec::new());
            }
            [""] => Vec::new(),
            ["private" | "slow", "manifests", _] => self.manifest.clone().into(),
            ["damaged", "manifests", _] => self.manifest.replace(&format!(":{LAYER_BYTES}}}"), ":3000000}").into(),
            ["foreign", "manifests", _] => {
                let mut only = descriptor(MANIFEST_TYPE, self.manifest.as_bytes());
                only["platform"] = json!({"os": "linux", "architecture": "s390x"});
                let media_type = "application/vnd.oci.image.index.v1+json";
                json!({"schemaVersion": 2, "mediaType": media_type, "manifests": [only]})
                    .to_string()
                    .into()
            }
            [_, "blobs", wanted] if wanted == digest(self.config.as_bytes()) => self.config.clone().into(),
            [_, "blobs", _] => self.layer.clone(),
            _ => return ("404 Not Found", Vec::new()),
        };
        ("200 OK", body)
    }
}

fn digest(bytes: &[u8]) -> String {
    let digits: Vec<String> = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{}", digits.concat())
}

fn descriptor(media_type: &str, bytes: &[u8]) -> Value {
    json!({"mediaType": media_type, "digest": digest(bytes), "size": bytes.len()})
}

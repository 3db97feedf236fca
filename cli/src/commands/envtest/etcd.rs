//! The fixture's `etcd`. It only passes envtest's health check and names its data directory, in which the API server
//! keeps the store. Objects therefore survive a restart of the API server, and envtest removes them as usual.

use std::ffi::OsString;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::flags;
use super::process::Parent;

const IGNORED: &str = "name logger log- quota-backend-bytes max- snapshot-count auto-compaction- heartbeat-interval \
    election-timeout initial- experimental- watch- backend- unsafe-no-fsync";
const MESSAGE_BYTES_MAX: u64 = 16 << 10;
const CONNECTIONS_MAX: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Stands in for etcd in `trierarch envtest`. It does not serve etcd's API.
#[derive(clap::Parser)]
#[command(version = crate::VERSION, args_override_self = true)]
struct Flags {
    /// Directory for the API server's store
    #[arg(long)]
    data_dir: PathBuf,
    /// URL on loopback at which /health is served
    #[arg(long, value_parser = flags::loopback_url)]
    listen_client_urls: SocketAddr,
    #[arg(long = "listen-peer-urls", alias = "advertise-client-urls", hide = true)]
    _unused_urls: Option<String>,
}

pub fn run(words: &[OsString], parent: Parent) -> anyhow::Result<()> {
    let flags: Flags = flags::parse(words, IGNORED);
    let (dir, address) = (std::path::absolute(&flags.data_dir)?, flags.listen_client_urls);
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    created.with_context(|| format!("cannot create {}", dir.display()))?;
    let health = json!({"health": "true", "trierarchDataDir": serde_json::to_value(&dir)?}).to_string();
    let outcome = actix_rt::System::new().block_on(async {
        let stopped = parent.stopped()?;
        let listener = tokio::net::TcpListener::bind(address)
            .await
            .with_context(|| format!("cannot listen on {address}"))?;
        let connections = futures::stream::poll_fn(|context| listener.poll_accept(context).map(Result::ok));
        let served = connections.for_each_concurrent(CONNECTIONS_MAX, |(stream, _)| async {
            let _the_client_retries = tokio::time::timeout(TIMEOUT, respond(stream, &health)).await;
        });
        tokio::select! {
            () = stopped => Ok(()),
            () = served => anyhow::bail!("cannot accept connections on {address}"),
        }
    });
    parent.remove_abandoned(&dir);
    outcome
}

async fn respond(mut stream: tokio::net::TcpStream, health: &str) -> std::io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(MESSAGE_BYTES_MAX)).lines();
    let (status, body) = match lines.next_line().await? {
        Some(line) if line.starts_with("GET /health") => ("200 OK", health),
        _ => ("501 Not Implemented", "trierarch envtest does not serve etcd's API\n"),
    };
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let response = format!("HTTP/1.0 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await
}

/// Requests the data directory of the `etcd` at `address`.
pub fn data_dir(address: SocketAddr) -> anyhow::Result<PathBuf> {
    let (mut stream, mut response) = (TcpStream::connect_timeout(&address, TIMEOUT)?, String::new());
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /health HTTP/1.0\r\n\r\n")?;
    stream.take(MESSAGE_BYTES_MAX).read_to_string(&mut response)?;
    let body: Value = serde_json::from_str(response.lines().last().unwrap_or_default()).unwrap_or_default();
    let dir = body["trierarchDataDir"].as_str();
    Ok(dir
        .context("it is not the etcd of trierarch envtest: unset TEST_ASSET_ETCD")?
        .into())
}

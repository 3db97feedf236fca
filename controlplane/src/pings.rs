//! The leader's half of [`trierarch_api::ping`]: one connection to each node. A node without one renews its Lease every second instead.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use trierarch_api::ping;
use trierarch_apiserver::ApiServer;
use trierarch_apiserver::proxy::agent::{self, Endpoint};
use trierarch_apiserver::proxy::io::read_head;
use trierarch_controllers::Cluster;
use trierarch_controllers::node_lifecycle::Heard;
use trierarch_controllers::resources::NODES;

/// A connection without an answer for so many rounds is given up.
const SILENT_ROUNDS_MAX: u32 = 5;
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(5);
/// Renewals come together, since each write keeps raft's heartbeats fast for a second. In a large cluster they come in groups of this size.
const RENEWALS_AT_ONCE: usize = 100;

/// Pings every node until it is dropped. `rounds` counts up, once in each [`ping::INTERVAL`].
pub(crate) async fn keep(server: Arc<ApiServer>, cluster: Arc<dyn Cluster>, heard: Heard, mut rounds: watch::Receiver<u32>) {
    let mut connections: HashMap<String, AbortOnDropHandle<()>> = HashMap::new();
    loop {
        let mut before = std::mem::take(&mut connections);
        for (group, nodes) in (0..).zip(cluster.snapshot().list(&NODES, None).chunks(RENEWALS_AT_ONCE)) {
            for node in nodes {
                let connect = || {
                    let pinging = ping_node(Arc::clone(&server), agent::endpoint_of(node)?, heard.clone(), rounds.clone(), group);
                    let node = node.name.clone();
                    Some(AbortOnDropHandle::new(tokio::spawn(async move {
                        let Err(error) = pinging.await;
                        tracing::debug!(node, error = format!("{error:#}"), "Stopped pinging a node");
                    })))
                };
                let connection = before.remove(&node.name).filter(|task| !task.is_finished()).or_else(connect);
                connections.extend(connection.map(|task| (node.name.clone(), task)));
            }
        }
        drop(before);
        if after(&mut rounds, ping::PER_RENEWAL).await.is_err() {
            return;
        }
    }
}

pub(crate) async fn after(rounds: &mut watch::Receiver<u32>, count: u32) -> Result<u32, watch::error::RecvError> {
    let due = *rounds.borrow() + count;
    rounds.wait_for(|round| *round >= due).await.map(|round| *round)
}

async fn ping_node(
    server: Arc<ApiServer>,
    node: Endpoint,
    heard: Heard,
    mut rounds: watch::Receiver<u32>,
    group: u32,
) -> anyhow::Result<Infallible> {
    let mut stream = agent::connect(&server, &node).await?;
    stream
        .write_all(format!("GET /ping HTTP/1.1\r\nHost: node\r\nConnection: upgrade\r\nUpgrade: {}\r\n\r\n", ping::PROTOCOL).as_bytes())
        .await?;
    stream.flush().await?;
    let (_, head) = tokio::time::timeout(UPGRADE_TIMEOUT, read_head(&mut stream)).await??.context("no answer")?;
    ensure!(head.starts_with(b"HTTP/1.1 101"), "its agent takes no pings");
    let mut byte = ping::RENEW;
    loop {
        stream.write_u8(byte).await?;
        stream.flush().await?;
        tokio::select! {
            answer = stream.read_u8() => ensure!(answer? == byte, "a wrong answer"),
            _ = after(&mut rounds, SILENT_ROUNDS_MAX) => anyhow::bail!("no answer"),
        }
        heard.of(&node.node);
        let round = after(&mut rounds, 1).await?;
        byte = if (round + group).is_multiple_of(ping::PER_RENEWAL) { ping::RENEW } else { ping::PING };
    }
}

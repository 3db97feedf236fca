//! Reports to the agent what the proxy holds in memory, for the gauge `trierarch_live_objects`, and the request
//! metrics.
//!
//! Each report has a socket of its own. The proxy writes the report to each connection, and closes the connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use crate::accept::ACCEPT_PAUSE;
use crate::forward::Proxy;

/// The socket's name in the directory that [`crate::run`] is given.
pub const COUNTS_SOCKET: &str = "ingress-counts.sock";
/// The name of the socket for the request metrics, in the same directory.
pub const METRICS_SOCKET: &str = "ingress-metrics.sock";
const REPORT_BYTES_MAX: u64 = 128 << 20;
/// A proxy that hangs delays the agent's metrics by no more than this.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn serve(listener: UnixListener, proxy: Arc<Proxy>, report: fn(&Proxy) -> String) {
    loop {
        let Ok((mut agent, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        // The metrics of thousands of routes take long enough to delay requests.
        let proxy = Arc::clone(&proxy);
        let text = tokio::task::spawn_blocking(move || report(&proxy))
            .await
            .unwrap_or_default();
        let _the_agent_has_gone = agent.write_all(text.as_bytes()).await;
    }
}

pub(crate) fn counts(proxy: &Proxy) -> String {
    // Each client connection, backend connection and tunnel is one task.
    let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    serde_json::json!({"ingress_route": proxy.routes.load().count(), "ingress_task": tasks}).to_string()
}

pub(crate) fn metrics(proxy: &Proxy) -> String {
    proxy.telemetry.metrics_text()
}

/// Reads the counts from a connection to [`COUNTS_SOCKET`], keyed by the value of the label `kind`. Returns an empty
/// map if the proxy does not respond.
pub async fn read_counts(proxy: UnixStream) -> BTreeMap<String, usize> {
    serde_json::from_str(&read(proxy).await).unwrap_or_default()
}

/// Reads the request metrics from a connection to [`METRICS_SOCKET`], in the text format of Prometheus. Returns only
/// complete lines, and none if the proxy does not respond.
pub async fn read_metrics(proxy: UnixStream) -> String {
    let mut text = read(proxy).await;
    text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
    text
}

async fn read(proxy: UnixStream) -> String {
    let mut text = Vec::new();
    let _may_be_partial = tokio::time::timeout(READ_TIMEOUT, proxy.take(REPORT_BYTES_MAX).read_to_end(&mut text)).await;
    String::from_utf8(text).unwrap_or_default()
}

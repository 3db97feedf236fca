//! Discovers all masters from the endpoints of the Service `kubernetes`. The list is also saved to disk, because the
//! master through which the agent joined may be gone at the agent's next start.
//!
//! Each node ranks the masters in its own order, and uses the first one that works. The nodes therefore spread evenly,
//! and a master that returns gets its share back.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::OptionFuture;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use trierarch_client::{Client, Reflector};

use crate::node::bootstrap;
use crate::task;

/// The file with one base URL per line, in the directory of the node's certificates.
const FILE: &str = "masters";
/// A node waits a random one to five times this long before it moves to its preferred master. The delay doubles with
/// each further attempt, because that master may be unreachable from this node, or keep failing.
const MOVE_DELAY_MIN: Duration = Duration::from_secs(4);
const MOVE_DELAY_MAX: Duration = Duration::from_secs(256);

/// Returns the masters that an earlier run of the agent saved.
pub(crate) fn load_saved(pki_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(pki_dir.join(FILE)).unwrap_or_default();
    text.lines()
        .filter(|line| line.starts_with("https://"))
        .map(str::to_owned)
        .collect()
}

/// Updates the client's server list whenever the masters change, saves new addresses, and moves the client to the node's
/// preferred master.
pub(crate) async fn watch_masters(client: Client, slices: Reflector<EndpointSlice>, pki_dir: PathBuf, node: String) {
    let (preferred, mut changes) = watch::channel(None::<String>);
    let follow_preference = async {
        loop {
            let master = changes.borrow_and_update().clone();
            tokio::select! {
                Some(()) = OptionFuture::from(master.map(|master| return_to(&client, master))) => {}
                _ = changes.changed() => {}
            }
        }
    };
    tokio::select! {
        () = learn_masters(&client, &slices, &pki_dir, &node, &preferred) => {}
        () = follow_preference => {}
    }
}

/// Moves the client to `master`, and again whenever it has had to leave.
async fn return_to(client: &Client, master: String) {
    let mut delay = MOVE_DELAY_MIN;
    loop {
        let current = client.current_server();
        // A master on the same machine is the best choice for as long as it works.
        if current == master || current.starts_with("https://127.") {
            let since = tokio::time::Instant::now();
            client.left_server(&current).await;
            if since.elapsed() > MOVE_DELAY_MAX {
                delay = MOVE_DELAY_MIN;
            }
        }
        tokio::time::sleep(delay.mul_f64(rand::random_range(1.0..5.0))).await;
        delay = (delay * 2).min(MOVE_DELAY_MAX);
        if client.current_server() != master && client.move_to(&master).await {
            tracing::info!(master, "Moved to this node's preferred master");
        }
    }
}

/// Sorts the masters by a hash of the pair of names (rendezvous hashing). When a master leaves, only its own nodes move.
fn rank(mut masters: Vec<String>, node: &str) -> Vec<String> {
    masters.sort_by_cached_key(|master| Sha256::digest(format!("{node} {master}")));
    masters
}

async fn learn_masters(
    client: &Client,
    slices: &Reflector<EndpointSlice>,
    pki_dir: &Path,
    node: &str,
    preferred: &watch::Sender<Option<String>>,
) {
    let mut changes = slices.changes();
    let mut saved = load_saved(pki_dir);
    let mut current = Vec::new();
    loop {
        let listed = slices
            .get("default", "kubernetes")
            .map(|slice| addresses(&slice))
            .unwrap_or_default();
        if listed != current {
            current = listed;
            let ranked = rank(current.clone(), node);
            client.learn_servers(&ranked);
            // With a single master there is nothing to spread, and the configured address may be the only reachable one.
            let first = ranked.first().filter(|_| ranked.len() > 1).cloned();
            preferred.send_if_modified(|known| std::mem::replace(known, first) != *known);
        }
        if current.iter().any(|master| !saved.contains(master)) {
            let (known, path) = (client.servers(), pki_dir.join(FILE));
            match task::spawn_blocking(move || bootstrap::write(&path, &(known.join("\n") + "\n")).map(|()| known))
                .await
            {
                Ok(Ok(known)) => saved = known,
                Ok(Err(error)) => tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "Could not save the addresses of the masters"
                ),
                Err(_the_agent_ends) => return,
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

pub(crate) fn addresses(slice: &EndpointSlice) -> Vec<String> {
    let Some(port) = slice
        .ports
        .iter()
        .flatten()
        .find_map(|port| u16::try_from(port.port?).ok())
    else {
        return Vec::new();
    };
    let addresses = slice
        .endpoints
        .iter()
        .flatten()
        .filter_map(|endpoint| endpoint.addresses.first()?.parse().ok());
    addresses
        .map(|address| format!("https://{}", SocketAddr::new(address, port)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_spread_evenly_and_only_those_of_a_lost_master_move() {
        let masters = [
            "https://10.0.0.1:6443",
            "https://10.0.0.2:6443",
            "https://10.0.0.3:6443",
        ]
        .map(str::to_owned);
        let choice = |masters: &[String], node: usize| rank(masters.to_vec(), &format!("n{node}")).remove(0);
        for (count, share) in [(3, 300..370), (2, 450..550)] {
            for master in &masters[..count] {
                let nodes = (0..1000)
                    .filter(|node| choice(&masters[..count], *node) == *master)
                    .count();
                assert!(share.contains(&nodes), "{nodes} of 1,000 nodes use {master} of {count}");
            }
        }
        for node in (0..1000).filter(|node| choice(&masters, *node) != masters[2]) {
            assert_eq!(choice(&masters[..2], node), choice(&masters, node));
        }
    }

    #[test]
    fn only_ip_addresses_are_accepted_as_masters() {
        let endpoints = ["10.0.0.1", "fd00::1", "elsewhere.test/path"].map(|address| json!({"addresses": [address]}));
        let slice =
            serde_json::from_value(json!({"addressType": "IPv4", "endpoints": endpoints, "ports": [{"port": 7443}]}))
                .unwrap();
        assert_eq!(addresses(&slice), ["https://10.0.0.1:7443", "https://[fd00::1]:7443"]);
    }
}

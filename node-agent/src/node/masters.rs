//! Discovers all masters from the endpoints of the Service `kubernetes`. The list is also saved to disk, because the
//! master through which the agent joined may be gone at the agent's next start.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use k8s_openapi::api::discovery::v1::EndpointSlice;
use trierarch_client::{Client, Reflector};

use crate::node::bootstrap;
use crate::task;

/// The file with one base URL per line, in the directory of the node's certificates.
const FILE: &str = "masters";

/// Returns the masters that an earlier run of the agent saved.
pub(crate) fn load_saved(pki_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(pki_dir.join(FILE)).unwrap_or_default();
    text.lines()
        .filter(|line| line.starts_with("https://"))
        .map(str::to_owned)
        .collect()
}

/// Updates the client's server list whenever the masters change, and saves new addresses.
pub(crate) async fn watch_masters(client: Client, slices: Reflector<EndpointSlice>, pki_dir: PathBuf) {
    let mut changes = slices.changes();
    let mut saved = load_saved(&pki_dir);
    let mut current = Vec::new();
    loop {
        let listed = slices
            .get("default", "kubernetes")
            .map(|slice| addresses(&slice))
            .unwrap_or_default();
        if listed != current {
            current = listed;
            client.learn_servers(&current);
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
    fn only_ip_addresses_are_accepted_as_masters() {
        let endpoints = ["10.0.0.1", "fd00::1", "elsewhere.test/path"].map(|address| json!({"addresses": [address]}));
        let slice =
            serde_json::from_value(json!({"addressType": "IPv4", "endpoints": endpoints, "ports": [{"port": 7443}]}))
                .unwrap();
        assert_eq!(addresses(&slice), ["https://10.0.0.1:7443", "https://[fd00::1]:7443"]);
    }
}

//! Pod and Service addresses are reached through an agent: `CONNECT host:port` on its streaming port.

use std::time::Duration;

use trierarch_api::conditions::HasConditions;
use trierarch_api::pod_tunnel::TunnelPod;
use trierarch_api::resources::NODES;
use trierarch_api::{ApiError, Reason, Snapshot as _};
use trierarch_transport::{Rewound, authority, upgrade};

use crate::apiserver::ApiServer;
use crate::proxy::agent::{self, AgentStream, Endpoint};
use crate::storage::view::StoreSnapshot;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to an address in the pod network.
pub type Tunnel = Rewound<AgentStream>;

/// Opens a tunnel through a node's agent.
///
/// # Errors
/// Returns 500 if the agent is unreachable, and 503 with the agent's message if the tunnel cannot be opened.
pub async fn open(server: &ApiServer, agent_endpoint: &Endpoint, host: &str, port: u16) -> Result<Tunnel, ApiError> {
    open_to_pod(server, agent_endpoint, host, port, None).await
}

/// Like [`open`]. The agent refuses the tunnel if `pod` does not own the address.
pub(crate) async fn open_to_pod(
    server: &ApiServer,
    agent_endpoint: &Endpoint,
    host: &str,
    port: u16,
    pod: Option<&TunnelPod>,
) -> Result<Tunnel, ApiError> {
    let authorization = pod.map(TunnelPod::to_header);
    let mut stream = agent::connect(server, agent_endpoint).await?;
    let failed = |why: &dyn std::fmt::Display| {
        ApiError::new(
            Reason::ServiceUnavailable,
            format!(
                "error trying to reach service: dial tcp {}: {why}",
                authority(host, port)
            ),
        )
    };
    let response = tokio::time::timeout(
        TIMEOUT,
        upgrade::connect(&mut stream, host, port, authorization.as_deref()),
    )
    .await
    .map_err(|_elapsed| failed(&"i/o timeout"))?
    .map_err(|error| failed(&error))?;
    if !response.is_accepted {
        let text = String::from_utf8_lossy(&response.rest).trim().to_owned();
        return Err(failed(&if text.is_empty() {
            format!("the agent responded with status {}", response.status.as_u16())
        } else {
            text
        }));
    }
    Ok(Rewound::new(response.rest, stream))
}

/// Returns the agent endpoint of any ready node, for addresses that belong to no node.
///
/// # Errors
/// Returns 503 if no node is ready.
pub fn any_ready(snapshot: &StoreSnapshot) -> Result<Endpoint, ApiError> {
    let ready = |node: &std::sync::Arc<trierarch_api::Object>| node.value().is_ready();
    snapshot
        .list(&NODES, None)
        .iter()
        .filter(|node| ready(node))
        .find_map(|node| agent::endpoint_of(node))
        .ok_or_else(|| {
            ApiError::new(
                Reason::ServiceUnavailable,
                "cannot reach the pod network because no node is ready",
            )
        })
}

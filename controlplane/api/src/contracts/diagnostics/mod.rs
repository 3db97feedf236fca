//! Facts about a pod that only its node knows. The agent collects them on request.
//!
//! They are an option of the `log` subresource. They therefore need the same permission as the pod's other output, and
//! discovery lists nothing that Kubernetes lacks.

pub mod files;
pub mod network;
pub mod pod_paths;
pub mod requests;

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The query parameter of `pods/NAME/log` that selects [`PodDiagnostics`] instead of the log.
pub const PARAMETER: &str = "diagnostics";
/// The query parameter that selects a topic instead of [`PodDiagnostics`]. On the agent's port, the topic is the last
/// path segment.
pub const TOPIC_PARAMETER: &str = "topic";
/// The first path segment on the agent's port. The pod's namespace and name follow.
pub const AGENT_ROUTE: &str = "podDiagnostics";
/// An additional field in the JSON form of [`PodDiagnostics`]. It lists the TCP ports whose listeners on `::` are known
/// to refuse IPv4.
pub const IPV6_ONLY_PORTS: &str = "ipv6OnlyPorts";
/// An additional field in the JSON form of [`PodDiagnostics`]. It lists [`StopReason`]s.
pub const STOP_REASONS: &str = "stopReasons";

/// The response to a request for [`path`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodDiagnostics {
    /// All sockets on which the pod accepts traffic, or `None` if they are unknown.
    pub listeners: Option<Vec<Listener>>,
    /// The latest response of each HTTP probe that is failing.
    pub probe_responses: Vec<ProbeResponse>,
}

/// A listening TCP socket, or a UDP socket without a peer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Listener {
    /// `TCP` or `UDP`.
    pub protocol: String,
    /// The bound address. The unspecified address stands for all addresses.
    pub address: IpAddr,
    pub port: u16,
}

/// What a container responded to a failed HTTP probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeResponse {
    pub container: String,
    /// `Startup`, `Liveness` or `Readiness`.
    pub probe: String,
    /// The beginning of the body. It may contain control characters.
    pub body: String,
}

/// Why the agent stopped one run of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StopReason {
    /// The ID of the run, as in the pod's status.
    #[serde(rename = "containerID")]
    pub container_id: String,
    /// The message of the event `Killing`, or `FailedPostStartHook`.
    pub message: String,
    /// The message of the last event `Unhealthy`, if a liveness or startup probe failed.
    #[serde(rename = "probeFailure", default, skip_serializing_if = "Option::is_none")]
    pub probe_failure: Option<String>,
}

impl StopReason {
    pub fn new(container_id: &str, message: &str) -> Self {
        Self {
            container_id: container_id.to_owned(),
            message: message.to_owned(),
            probe_failure: None,
        }
    }
}

/// Returns the API path of a pod's diagnostics. A server that does not know them sends at most one byte of the log.
pub fn path(namespace: &str, pod: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/pods/{pod}/log?{PARAMETER}=true&limitBytes=1")
}

/// Returns the API path of one topic of a pod's diagnostics. An older agent responds with status 404, and an older
/// master with [`PodDiagnostics`].
pub fn topic_path(namespace: &str, pod: &str, topic: &str) -> String {
    format!("{}&{TOPIC_PARAMETER}={topic}", path(namespace, pod))
}

//! Connections to node agents, and the agent endpoints that the API server proxies.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::{BodyExt as _, BodyStream, Full};
use rustls_pki_types::ServerName;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use trierarch_api::resources::{NODES, PODS};
use trierarch_api::{ApiError, Kind, Object, Path, Problems, Reason, Snapshot as _};
use trierarch_transport::connection::Http1;

use crate::apiserver::ApiServer;
use crate::authenticate;
pub use crate::deprecated::proxy_agent::*;
use crate::message::call::{ApiResponse, AuthorizedRequest, Body};
use crate::message::request_info::percent;
use crate::storage::view::StoreSnapshot;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const PORT_DEFAULT: u16 = 10250;
/// The maximum number of bytes that are read ahead from a backend's response.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of an agent's error body that is passed to the client.
const ERROR_BODY_BYTES_MAX: usize = 4096;

/// Internal: the label of a node that has no agent, and whose pods are simulated.
#[doc(hidden)]
pub const SIMULATED_LABEL: &str = trierarch_api::annotations::SIMULATED_LABEL;

/// A connection to an agent.
pub type AgentStream = TlsStream<TcpStream>;

/// The address on which an agent listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The node's name.
    pub node: String,
    /// The node's internal address.
    pub address: IpAddr,
    /// The streaming port.
    pub port: u16,
}

impl Endpoint {
    pub(crate) fn authority(&self) -> String {
        SocketAddr::new(self.address, self.port).to_string()
    }
}

/// Looks up a node and returns the agent endpoint from its status.
///
/// # Errors
/// Returns 404 if the node does not exist and 500 if it has no address.
pub fn endpoint(snapshot: &StoreSnapshot, node: &str) -> Result<Endpoint, ApiError> {
    let object = snapshot
        .get(&NODES, "", node)
        .ok_or_else(|| ApiError::not_found(&NODES, node))?;
    endpoint_of(&object).ok_or_else(|| {
        if object.labels.contains_key(SIMULATED_LABEL) {
            return ApiError::internal(format!("node {node:?} is simulated, so no containers run on it"));
        }
        ApiError::internal(format!(
            "no preferred addresses found; known addresses: [] (node {node:?})"
        ))
    })
}

/// Returns the agent endpoint from a node's status.
pub fn endpoint_of(node: &Object) -> Option<Endpoint> {
    let value = node.value();
    let addresses = value["status"]["addresses"].as_array()?;
    let address_of_type = |kind: &str| {
        addresses.iter().find(|address| address["type"] == kind)?["address"]
            .as_str()?
            .parse()
            .ok()
    };
    let address = address_of_type("InternalIP").or_else(|| address_of_type("ExternalIP"))?;
    let port = value["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"]
        .as_u64()
        .and_then(|port| u16::try_from(port).ok());
    Some(Endpoint {
        node: node.name.clone(),
        address,
        port: port.filter(|port| *port > 0).unwrap_or(PORT_DEFAULT),
    })
}

/// Connects to an agent over TLS. The agent's certificate is verified against the node's name, not against the address
/// that the node reports.
///
/// # Errors
/// Returns 500 with the cause if the connection or the handshake fails.
pub async fn connect(server: &ApiServer, endpoint: &Endpoint) -> Result<AgentStream, ApiError> {
    let dial_error = |error: &dyn std::fmt::Display| {
        let address = endpoint.authority();
        ApiError::new(
            Reason::InternalError,
            format!(
                "error dialing backend: dial tcp {address}: {error} (node {:?})",
                endpoint.node
            ),
        )
    };
    let dial = async {
        let tcp = TcpStream::connect((endpoint.address, endpoint.port)).await?;
        tcp.set_nodelay(true)?;
        let config = authenticate::agent::configuration(
            &server.settings.agent_client.load(),
            &server.client_cas.client_certificates(),
            &endpoint.node,
        );
        let connector = TlsConnector::from(Arc::new(config.map_err(std::io::Error::other)?));
        connector
            .connect(ServerName::IpAddress(endpoint.address.into()), tcp)
            .await
    };
    match tokio::time::timeout(CONNECT_TIMEOUT, dial).await {
        Ok(Ok(stream)) if is_revoked(server, &endpoint.node, stream.get_ref().1) => {
            Err(dial_error(&"the node's certificate has been revoked"))
        }
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(dial_error(&error)),
        Err(_elapsed) => Err(dial_error(&"i/o timeout")),
    }
}

/// Returns whether the agent of `node` has authenticated on this connection with a certificate that is revoked.
pub fn is_revoked(server: &ApiServer, node: &str, tls: &rustls::ClientConnection) -> bool {
    authenticate::revocation::is_agent_revoked(server, node, tls.peer_certificates().unwrap_or_default())
}

/// The location of a container: its node's agent endpoint and its name.
pub struct Located {
    /// `None` while the pod has no node.
    pub endpoint: Option<Endpoint>,
    pub container: String,
}

/// Finds the container that a request targets.
///
/// # Errors
/// Returns 404 if the pod does not exist, and 400 if the container is not in the pod or must be specified.
pub fn locate(snapshot: &StoreSnapshot, namespace: &str, name: &str, container: &str) -> Result<Located, ApiError> {
    let pod = snapshot
        .get(&PODS, namespace, name)
        .ok_or_else(|| ApiError::not_found(&PODS, name))?;
    let value = pod.value();
    let container = container_of(&value, name, container)?;
    let endpoint = match value["spec"]["nodeName"].as_str().unwrap_or_default() {
        "" => None,
        node => Some(endpoint(snapshot, node)?),
    };
    Ok(Located { endpoint, container })
}

fn container_of(pod: &Value, name: &str, requested: &str) -> Result<String, ApiError> {
    let names = |list_field: &str| -> Vec<String> {
        pod["spec"][list_field]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|container| container["name"].as_str().map(str::to_owned))
            .collect()
    };
    let (regular, init, ephemeral) = (
        names("containers"),
        names("initContainers"),
        names("ephemeralContainers"),
    );
    if !requested.is_empty() {
        return if regular
            .iter()
            .chain(&init)
            .chain(&ephemeral)
            .any(|each| each == requested)
        {
            Ok(requested.to_owned())
        } else {
            Err(ApiError::bad_request(format!(
                "container {requested} is not valid for pod {name}"
            )))
        };
    }
    if let [only] = regular.as_slice() {
        return Ok(only.clone());
    }
    if let Some(default) = pod["metadata"]["annotations"]["kubectl.kubernetes.io/default-container"]
        .as_str()
        .filter(|each| regular.iter().any(|known| known == each))
    {
        return Ok(default.to_owned());
    }
    let mut why = format!(
        "a container name must be specified for pod {name}, choose one of: [{}]",
        regular.join(" ")
    );
    if !init.is_empty() {
        why = format!("{why} or one of the init containers: [{}]", init.join(" "));
    }
    if !ephemeral.is_empty() {
        why = format!("{why} or one of the ephemeral containers: [{}]", ephemeral.join(" "));
    }
    Err(ApiError::bad_request(why))
}

/// A stream of raw bytes from an agent.
pub type Bytestream = futures::stream::BoxStream<'static, Result<Bytes, std::io::Error>>;

/// Opens the log stream of a container.
///
/// # Errors
/// Returns the errors of [`locate`] and [`connect`], or the agent's error with its message.
pub async fn log_stream(authorized: &AuthorizedRequest<'_>) -> Result<Bytestream, ApiError> {
    let (namespace, name) = (&authorized.info.namespace, &authorized.info.name);
    let snapshot = authorized.server.fresh_snapshot(authorized.deadline).await?;
    let located = locate(&snapshot, namespace, name, authorized.options.text("container"))?;
    let Some(endpoint) = located.endpoint else {
        return Ok(futures::stream::empty().boxed());
    };
    let query: Vec<String> = authorized
        .options
        .0
        .iter()
        .filter(|(key, _)| {
            matches!(
                key.as_str(),
                "follow"
                    | "previous"
                    | "sinceSeconds"
                    | "sinceTime"
                    | "timestamps"
                    | "tailLines"
                    | "limitBytes"
                    | "stream"
            )
        })
        .map(|(key, value)| match key.as_str() {
            // The API accepts more spellings than the agent, such as Python's `True`.
            "follow" | "previous" | "timestamps" => format!("{key}={}", authorized.options.flag(key)),
            _ => format!("{key}={}", percent::encode(value)),
        })
        .collect();
    let path = format!(
        "/containerLogs/{namespace}/{name}/{}?{}",
        percent::encode(&located.container),
        query.join("&")
    );
    let response = get(authorized.server, &endpoint, &path).await?;
    let code = response.status().as_u16();
    if code >= 300 {
        let body = http_body_util::Limited::new(response.into_body(), ERROR_BODY_BYTES_MAX)
            .collect()
            .await;
        let text = body
            .map(|body| String::from_utf8_lossy(&body.to_bytes()).trim().to_owned())
            .unwrap_or_default();
        return Err(agent_error(code, &text));
    }
    Ok(body_stream(response))
}

/// Converts a response body to a stream of chunks.
pub(crate) fn body_stream(response: hyper::Response<hyper::body::Incoming>) -> Bytestream {
    BodyStream::new(response.into_body())
        .filter_map(|frame| {
            std::future::ready(match frame {
                Ok(frame) => frame.into_data().ok().map(Ok),
                Err(error) => Some(Err(std::io::Error::other(error))),
            })
        })
        .boxed()
}

/// Handles `GET` of `pods/NAME/log`.
pub(crate) async fn log(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    check_log_options(authorized)?;
    let snapshot = authorized.server.fresh_snapshot(authorized.deadline).await?;
    let info = authorized.info;
    if locate(
        &snapshot,
        &info.namespace,
        &info.name,
        authorized.options.text("container"),
    )?
    .endpoint
    .is_none()
    {
        // The pod has no node yet, so it has no logs.
        return Ok(ApiResponse {
            code: 204,
            headers: Vec::new(),
            body: Body::Full(Bytes::new()),
        });
    }
    let stream = log_stream(authorized).await?;
    Ok(ApiResponse {
        code: 200,
        headers: vec![("content-type".to_owned(), "text/plain".to_owned())],
        body: Body::Stream(stream),
    })
}

/// Validates the log options of a request.
pub(super) fn check_log_options(authorized: &AuthorizedRequest<'_>) -> Result<(), ApiError> {
    let mut problems = Problems::default();
    for (field, minimum, why) in [
        ("tailLines", 0, "must be greater than or equal to 0"),
        ("limitBytes", 1, "must be greater than 0"),
        ("sinceSeconds", 1, "must be greater than 0"),
    ] {
        if let Some(number) = authorized.options.integer(field)?.filter(|number| *number < minimum) {
            problems.invalid(&Path::new(field), number, why);
        }
    }
    if authorized.options.get("sinceSeconds").is_some() && authorized.options.get("sinceTime").is_some() {
        problems.forbidden(
            &Path::root(),
            "at most one of `sinceTime` or `sinceSeconds` may be specified",
        );
    }
    let kind = Kind::namespaced("", "v1", "PodLogOptions", "", "");
    if problems.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid(&kind, &authorized.info.name, &problems))
    }
}

/// Converts an agent's error response to an API error.
pub fn agent_error(code: u16, text: &str) -> ApiError {
    let reason = match code {
        400 => Reason::BadRequest,
        401 | 403 => Reason::Forbidden,
        404 => Reason::NotFound,
        503 => Reason::ServiceUnavailable,
        _ => Reason::InternalError,
    };
    ApiError::new(
        reason,
        if text.is_empty() {
            format!("the agent responded with status {code}")
        } else {
            text.to_owned()
        },
    )
}

pub(crate) async fn get(
    server: &Arc<ApiServer>,
    endpoint: &Endpoint,
    path: &str,
) -> Result<hyper::Response<hyper::body::Incoming>, ApiError> {
    let stream = connect(server, endpoint).await?;
    let request = hyper::Request::get(path)
        .header("host", endpoint.authority())
        .body(Full::<Bytes>::default())
        .map_err(ApiError::internal)?;
    send(stream, request).await
}

/// Sends one request on a dedicated connection, which may then be upgraded to another protocol.
///
/// # Errors
/// Returns 503 with the connection's error if the request fails.
pub async fn send<T, B>(
    stream: T,
    request: hyper::Request<B>,
) -> Result<hyper::Response<hyper::body::Incoming>, ApiError>
where
    T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
    B: hyper::body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let failed = |error: hyper::Error| {
        ApiError::new(
            Reason::ServiceUnavailable,
            format!("error trying to reach service: {error}"),
        )
    };
    // If the client does not read, the master buffers at most this much and the rest stays with the agent.
    let settings = Http1::default().buffer_bytes_max(BUFFER_BYTES_MAX);
    let mut sender = settings.open(Box::new(stream)).await.map_err(failed)?;
    sender.send_request(request).await.map_err(failed)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_container_is_the_only_one_or_the_named_one() {
        let one = json!({"spec": {"containers": [{"name": "a"}]}});
        let two = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "i"}]}});
        assert_eq!(container_of(&one, "p", "").as_deref(), Ok("a"));
        assert_eq!(container_of(&two, "p", "i").as_deref(), Ok("i"));
        assert_eq!(
            container_of(&two, "p", "x")
                .expect_err("the container does not exist")
                .message,
            "container x is not valid for pod p"
        );
        assert_eq!(
            container_of(&two, "p", "")
                .expect_err("the container is ambiguous")
                .message,
            "a container name must be specified for pod p, choose one of: [a b] or one of the init containers: [i]"
        );
    }
}

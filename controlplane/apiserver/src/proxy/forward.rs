//! The `proxy` subresource of pods, Services and nodes, which forwards any HTTP request.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::{Either, Full};
use rand::RngExt as _;
use serde_json::Value;
use trierarch_api::pod_tunnel::TunnelPod;
use trierarch_api::resources::{ENDPOINT_SLICES, PODS, SERVICES};
use trierarch_api::{ApiError, IndexTerm, Object, Reason, Snapshot as _, pod_tunnel};

use crate::apiserver::ApiServer;
use crate::authenticate::Headers as _;
use crate::message::call::{ApiResponse, AuthorizedRequest, Body};
use crate::message::request_info::RequestInfo;
use crate::proxy::agent::{self, AgentStream, Endpoint};
use crate::proxy::links::{Page, ProxyLocation};
use crate::proxy::tunnel::{self, Tunnel};
use crate::storage::view::StoreSnapshot;

/// Headers that apply to a single connection and are not forwarded.
pub(crate) const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "expect",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The destination of a proxied request.
#[derive(Debug, PartialEq, Eq)]
pub enum Backend {
    /// An address that is reached through a node's agent.
    Tunnelled {
        /// The agent that opens the tunnel.
        through: Endpoint,
        /// The destination host.
        host: String,
        /// The destination port.
        port: u16,
        /// Whether to use TLS. The certificate cannot be verified.
        tls: bool,
    },
    /// The agent itself.
    Agent(Endpoint),
}

/// A backend, and the pod that must own its address when the agent connects to it.
pub(crate) struct Destination {
    pub backend: Backend,
    pub pod: Option<TunnelPod>,
}

/// Splits `[SCHEME:]NAME[:PORT]` into scheme, name and port.
pub fn split_name(name: &str) -> Option<(&str, &str, &str)> {
    match name.split(':').collect::<Vec<_>>().as_slice() {
        [name] => Some(("", name, "")),
        [name, port] => Some(("", name, port)),
        [scheme @ ("http" | "https" | ""), name, port] => Some((scheme, name, port)),
        _ => None,
    }
}

/// Resolves the destination of a proxy request.
///
/// # Errors
/// Returns 400 for an invalid name or port, 404 if the object does not exist, and 503 if it has no usable address.
pub fn backend(snapshot: &StoreSnapshot, info: &RequestInfo) -> Result<Backend, ApiError> {
    destination(snapshot, info).map(|destination| destination.backend)
}

/// Like [`backend`], and also returns the pod that the backend's address belongs to.
pub(crate) fn destination(snapshot: &StoreSnapshot, info: &RequestInfo) -> Result<Destination, ApiError> {
    let (scheme, name, port) = split_name(&info.name).ok_or_else(|| {
        ApiError::bad_request(format!(
            "invalid {} request {:?}",
            info.resource.trim_end_matches('s'),
            info.name
        ))
    })?;
    let tls = scheme == "https";
    match info.resource.as_str() {
        "nodes" => {
            let endpoint = agent::endpoint(snapshot, name)?;
            let backend = match port.parse::<u16>() {
                Ok(port) if port != endpoint.port => Backend::Tunnelled {
                    host: endpoint.address.to_string(),
                    through: endpoint,
                    port,
                    tls,
                },
                _ => Backend::Agent(endpoint),
            };
            Ok(Destination { backend, pod: None })
        }
        "pods" => {
            let pod = snapshot
                .get(&PODS, &info.namespace, name)
                .ok_or_else(|| ApiError::not_found(&PODS, name))?;
            let value = pod.value();
            let host = value["status"]["podIP"].as_str().unwrap_or_default().to_owned();
            if host.is_empty() {
                return Err(ApiError::new(
                    Reason::ServiceUnavailable,
                    "address not allowed: the pod has no address yet",
                ));
            }
            if !pod_tunnel::has_address(&pod, &host) {
                return Err(ApiError::new(
                    Reason::ServiceUnavailable,
                    "address not allowed: the pod has finished",
                ));
            }
            let port = if port.is_empty() {
                first_port(&value)
            } else {
                named_port(&value, port)
            };
            let port =
                port.ok_or_else(|| ApiError::bad_request(format!("cannot determine the port of pod {name:?}")))?;
            let agent_endpoint = agent::endpoint(snapshot, value["spec"]["nodeName"].as_str().unwrap_or_default())?;
            Ok(Destination {
                backend: Backend::Tunnelled {
                    through: agent_endpoint,
                    host,
                    port,
                    tls,
                },
                pod: Some(TunnelPod::of(&pod)),
            })
        }
        _ => service(snapshot, &info.namespace, name, port, tls),
    }
}

fn ports(pod: &Value) -> impl Iterator<Item = &Value> {
    pod["spec"]["containers"]
        .as_array()
        .into_iter()
        .flatten()
        .flat_map(|container| container["ports"].as_array().into_iter().flatten())
}

fn first_port(pod: &Value) -> Option<u16> {
    ports(pod)
        .find_map(|port| port["containerPort"].as_u64())
        .and_then(|port| u16::try_from(port).ok())
        .or(Some(80))
}

fn named_port(pod: &Value, requested: &str) -> Option<u16> {
    requested.parse().ok().or_else(|| {
        ports(pod)
            .find(|port| port["name"] == requested)
            .and_then(|port| port["containerPort"].as_u64())
            .and_then(|port| u16::try_from(port).ok())
    })
}

pub(crate) fn service(
    snapshot: &StoreSnapshot,
    namespace: &str,
    name: &str,
    requested_port: &str,
    tls: bool,
) -> Result<Destination, ApiError> {
    let object = snapshot
        .get(&SERVICES, namespace, name)
        .ok_or_else(|| ApiError::not_found(&SERVICES, name))?;
    let value = object.value();
    let listed = value["spec"]["ports"].as_array().cloned().unwrap_or_default();
    let unavailable = || {
        ApiError::new(
            Reason::ServiceUnavailable,
            format!("no endpoints available for service {name:?}"),
        )
    };
    let wanted = listed
        .iter()
        .find(|port| {
            let number = port["port"]
                .as_u64()
                .map(|number| number.to_string())
                .unwrap_or_default();
            if requested_port.is_empty() {
                listed.len() == 1 || port["name"].as_str().unwrap_or_default().is_empty()
            } else {
                port["name"] == requested_port || number == requested_port
            }
        })
        .ok_or_else(|| {
            ApiError::new(
                Reason::ServiceUnavailable,
                format!("no service port {requested_port:?} found for service {name:?}"),
            )
        })?;
    let port_name = wanted["name"].as_str().unwrap_or_default();
    let mut found: Vec<(String, String, u16, Option<Arc<Object>>)> = Vec::new();
    for slice in snapshot.by_term(&ENDPOINT_SLICES, Some(namespace), &IndexTerm::Service(name.to_owned())) {
        let slice = slice.value();
        let port = slice["ports"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|port| port["name"].as_str().unwrap_or_default() == port_name);
        let Some(port) = port
            .and_then(|port| port["port"].as_u64())
            .and_then(|port| u16::try_from(port).ok())
        else {
            continue;
        };
        for endpoint in slice["endpoints"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|endpoint| endpoint["conditions"]["ready"] != false)
        {
            let node = endpoint["nodeName"].as_str().unwrap_or_default();
            for address in endpoint["addresses"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
            {
                // An EndpointSlice can name a pod that has ended, and whose address another pod now has.
                if let Ok(pod) = pod_tunnel::referenced_pod(snapshot, namespace, &endpoint["targetRef"], address) {
                    found.push((address.to_owned(), node.to_owned(), port, pod));
                }
            }
        }
    }
    if found.is_empty() {
        return Err(unavailable());
    }
    let (host, node, port, pod) = found.swap_remove(rand::rng().random_range(0..found.len()));
    let node = pod.as_ref().map_or(node, |pod| pod.pod().node.clone());
    let agent_endpoint = if node.is_empty() {
        tunnel::any_ready(snapshot)?
    } else {
        agent::endpoint(snapshot, &node)?
    };
    Ok(Destination {
        backend: Backend::Tunnelled {
            through: agent_endpoint,
            host,
            port,
            tls,
        },
        pod: pod.as_deref().map(TunnelPod::of),
    })
}

/// A connection to a backend.
pub enum Connection {
    /// A tunnel through an agent.
    Tunnel(Box<Tunnel>),
    /// A TLS connection inside a tunnel.
    Tls(Box<tokio_rustls::client::TlsStream<Tunnel>>),
    /// A connection to the agent itself.
    Agent(Box<AgentStream>),
}

/// Connects to a backend. Also returns the value for the `Host` header.
///
/// # Errors
/// Returns 500 if the agent is unreachable and 503 if the backend is.
pub async fn connect(server: &ApiServer, backend: &Backend) -> Result<(Connection, String), ApiError> {
    connect_to_pod(server, backend, None).await
}

/// Like [`connect`]. The agent refuses the connection if `pod` does not own the backend's address.
pub(crate) async fn connect_to_pod(
    server: &ApiServer,
    backend: &Backend,
    pod: Option<&TunnelPod>,
) -> Result<(Connection, String), ApiError> {
    match backend {
        Backend::Agent(endpoint) => {
            let stream = agent::connect(server, endpoint).await?;
            Ok((Connection::Agent(Box::new(stream)), endpoint.authority()))
        }
        Backend::Tunnelled {
            through,
            host,
            port,
            tls,
        } => {
            let tunnel = tunnel::open_to_pod(server, through, host, *port, pod).await?;
            let name = trierarch_transport::authority(host, *port);
            if !tls {
                return Ok((Connection::Tunnel(Box::new(tunnel)), name));
            }
            let server_name = rustls_pki_types::ServerName::try_from(host.clone()).map_err(ApiError::internal)?;
            let connector = tokio_rustls::TlsConnector::from(unverified::client_config());
            let stream = connector.connect(server_name, tunnel).await.map_err(|error| {
                ApiError::new(
                    Reason::ServiceUnavailable,
                    format!("error trying to reach service: {error}"),
                )
            })?;
            Ok((Connection::Tls(Box::new(stream)), name))
        }
    }
}

/// Forwards a request to the backend and returns the backend's response.
pub(crate) async fn request(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    let (info, call) = (authorized.info, authorized.call);
    if info.rest.is_empty() && matches!(call.method.as_str(), "GET" | "HEAD") {
        // Redirect to a path with a trailing slash, so that relative links in the response resolve correctly.
        let query = if call.query.is_empty() {
            String::new()
        } else {
            format!("?{}", call.query)
        };
        return Ok(
            ApiResponse::full(301, "text/plain", Bytes::new()).header("location", format!("{}/{query}", call.path))
        );
    }
    let snapshot = authorized.server.fresh_snapshot(authorized.deadline).await?;
    let Destination { backend, pod } = destination(&snapshot, info)?;
    let (connection, host) = connect_to_pod(authorized.server, &backend, pod.as_ref()).await?;
    let target = target(info, &call.query);
    let mut request = hyper::Request::builder()
        .method(call.method.as_str())
        .uri(&target)
        .header("host", &host);
    for (name, value) in &call.headers {
        if !HOP_BY_HOP.contains(&name.as_str()) && !is_local_header(name) && name != "accept-encoding" {
            request = request.header(name.as_str(), value.as_str());
        }
    }
    request = request
        .header("x-forwarded-uri", &call.path)
        .header("x-forwarded-host", call.headers.get("host").unwrap_or_default())
        .header("x-forwarded-proto", "https");
    if let Some(address) = call.peer.address {
        request = request.header("x-forwarded-for", address.ip().to_string());
    }
    // The body is streamed through without a size limit.
    let body = match call.incoming.take() {
        Some(body) => Either::Left(body),
        None => Either::Right(Full::new(call.body.clone())),
    };
    let request = request
        .body(body)
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    let response = match connection {
        Connection::Tunnel(stream) => agent::send(stream, request).await?,
        Connection::Tls(stream) => agent::send(stream, request).await?,
        Connection::Agent(stream) => agent::send(stream, request).await?,
    };
    let base = call
        .path
        .strip_suffix(info.rest.as_str())
        .unwrap_or(&call.path)
        .to_owned();
    let request_host = call.headers.get("host").unwrap_or_default().to_owned();
    Ok(rewrite_response(
        response,
        ProxyLocation {
            base,
            hosts: vec![host, request_host],
        },
    ))
}

/// Returns whether a header applies only to this server and must not be forwarded: the host, the caller's identity or
/// the body length.
pub(crate) fn is_local_header(name: &str) -> bool {
    matches!(name, "host" | "authorization" | "content-length")
        || name.starts_with("impersonate-")
        || name.starts_with("x-remote-")
}

/// Returns the path and query to request from the backend.
pub fn target(info: &RequestInfo, query: &str) -> String {
    let path = if info.rest.is_empty() { "/" } else { &info.rest };
    if query.is_empty() {
        path.to_owned()
    } else {
        format!("{path}?{query}")
    }
}

/// Returns the headers of a response as strings.
pub(crate) fn headers(response: &hyper::Response<hyper::body::Incoming>) -> Vec<(String, String)> {
    let text = |(name, value): (&hyper::header::HeaderName, &hyper::header::HeaderValue)| {
        Some((name.as_str().to_owned(), value.to_str().ok()?.to_owned()))
    };
    response.headers().iter().filter_map(text).collect()
}

fn rewrite_response(response: hyper::Response<hyper::body::Incoming>, proxy_location: ProxyLocation) -> ApiResponse {
    let code = response.status().as_u16();
    let redirects = response.headers().contains_key("location");
    let is_page = !redirects && is_html(response.headers());
    let mut headers = Vec::new();
    for (name, value) in response.headers() {
        // Rewriting changes the length of a page.
        if HOP_BY_HOP.contains(&name.as_str()) || (is_page && name == "content-length") {
            continue;
        }
        let Ok(value) = value.to_str() else { continue };
        let value = if name == "location" {
            proxy_location.rewrite(value)
        } else {
            value.to_owned()
        };
        headers.push((name.as_str().to_owned(), value));
    }
    let chunks = agent::body_stream(response);
    let stream = if is_page {
        let page = Page::new(proxy_location);
        // A final `None` marks the end of the body, so that the rewriter flushes its buffer.
        let chunks = chunks.map(Some).chain(futures::stream::iter([None]));
        let rewritten = chunks.scan(page, |page, item| {
            std::future::ready(Some(match item {
                Some(chunk) => chunk.map(|piece| Bytes::from(page.push(&piece))),
                None => Ok(Bytes::from(page.finish())),
            }))
        });
        rewritten
            .filter(|output| std::future::ready(!output.as_ref().is_ok_and(Bytes::is_empty)))
            .boxed()
    } else {
        chunks
    };
    ApiResponse {
        code,
        headers,
        body: Body::Stream(stream),
    }
}

fn is_html(headers: &hyper::HeaderMap) -> bool {
    let text = |name: &str| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    };
    text("content-type").split(';').next().unwrap_or_default().trim() == "text/html"
        && text("content-encoding").is_empty()
}

/// TLS to pods without certificate verification. Upstream does not verify either, because pods have no names that a CA
/// could certify.
pub(crate) mod unverified {
    use std::sync::{Arc, OnceLock};

    use rustls::ClientConfig;
    use trierarch_tls::AnyServer;

    pub(crate) fn client_config() -> Arc<ClientConfig> {
        static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
        Arc::clone(CONFIG.get_or_init(|| Arc::new(trierarch_tls::client_config(Arc::new(AnyServer)))))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_carry_scheme_and_port() {
        for (name, expected) in [
            ("web", Some(("", "web", ""))),
            ("web:80", Some(("", "web", "80"))),
            ("https:web:443", Some(("https", "web", "443"))),
            ("http:web:", Some(("http", "web", ""))),
            ("ftp:web:21", None),
        ] {
            assert_eq!(split_name(name), expected, "{name}");
        }
    }

    #[test]
    fn ports_are_found_by_name_and_number() {
        let pod = json!({"spec": {"containers": [{}, {"ports": [{"name": "web", "containerPort": 8080}]}]}});
        assert_eq!(first_port(&pod), Some(8080));
        assert_eq!(named_port(&pod, "web"), Some(8080));
        assert_eq!(named_port(&pod, "9"), Some(9));
        assert_eq!(named_port(&pod, "other"), None);
    }
}

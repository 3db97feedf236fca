//! Executes the actions of probes and lifecycle hooks: exec, HTTP, TCP and gRPC.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, GRPCAction, HTTPGetAction, TCPSocketAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use prost::Message as _;
use tokio::net::TcpStream;
use trierarch_runtime::{Error as RuntimeError, ExecSpec, Runtime};
use trierarch_transport::{authority, grpc};

pub use crate::deprecated::kubelet_handler::*;
use crate::kubelet::context::Context;
use crate::kubelet::decide::probe::Outcome;
use crate::metrics::runtime::measure;
use crate::threads;

/// The maximum amount of command output or response body that is read.
const OUTPUT_BYTES_MAX: usize = 10 * 1024;
/// The gRPC status of a method that the server does not have.
const UNIMPLEMENTED: u32 = 12;

/// The reason why an action's port cannot be resolved.
#[derive(Debug, thiserror::Error)]
pub enum PortError {
    #[error("invalid port number: {number}")]
    InvalidNumber { number: i32 },
    #[error("couldn't find port: {name:?}")]
    UnknownName { name: String },
}

/// The reason why a gRPC health check returned no serving status.
#[derive(Debug, thiserror::Error)]
enum GrpcError {
    #[error("timeout: failed to connect service {address:?}: {source}")]
    Connection {
        address: String,
        source: Box<dyn Error + Send + Sync>,
    },
    #[error("error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {service}")]
    Unimplemented { service: String },
    #[error("error: health rpc failed: {0}")]
    Call(Box<dyn Error + Send + Sync>),
}

/// The request of `grpc.health.v1.Health/Check`.
#[derive(prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(prost::Message)]
struct HealthCheckResponse {
    #[prost(uint64, tag = "1")]
    status: u64,
}

/// Runs a command in a container.
pub async fn exec(context: &Context, container_id: &str, command: Vec<String>, timeout: Option<Duration>) -> Outcome {
    exec_with_runtime(Arc::clone(&context.runtime), container_id, command, timeout).await
}

pub(crate) async fn exec_with_runtime(
    runtime: Arc<Runtime>,
    container_id: &str,
    command: Vec<String>,
    timeout: Option<Duration>,
) -> Outcome {
    let id = container_id.to_owned();
    let result = threads::run(move || {
        measure("exec_sync", || {
            runtime.exec_sync(&id, ExecSpec::command(command), timeout, OUTPUT_BYTES_MAX)
        })
    })
    .await;
    match result {
        Ok(Ok(output)) => {
            let text = [output.stdout, output.stderr].concat();
            let text = String::from_utf8_lossy(&text).into_owned();
            if output.exit_code == 0 {
                Outcome::Success
            } else {
                Outcome::Failure(text)
            }
        }
        Ok(Err(RuntimeError::Timeout { .. })) => Outcome::Failure(format!(
            "command timed out after {}s",
            timeout.unwrap_or_default().as_secs()
        )),
        Ok(Err(error)) => match error.start_error() {
            Some(start) => Outcome::Error(format!("failed to exec in container: {}", start.message)),
            None => Outcome::Error(error.to_string()),
        },
        Err(error) => Outcome::Error(error.to_string()),
    }
}

/// Resolves a container's port, given as a number or a name.
pub fn port(port: &IntOrString, container: &Container) -> Result<u16, PortError> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => match name.parse::<i32>() {
            Ok(number) => Some(number),
            Err(_) => container
                .ports
                .iter()
                .flatten()
                .find(|p| p.name.as_deref() == Some(name))
                .map(|p| p.container_port),
        },
    };
    number
        .and_then(|n| u16::try_from(n).ok())
        .filter(|n| *n > 0)
        .ok_or_else(|| match port {
            IntOrString::Int(n) => PortError::InvalidNumber { number: *n },
            IntOrString::String(name) => PortError::UnknownName { name: name.clone() },
        })
}

/// Builds the client for HTTP probes and hooks. Like the kubelet, it does not verify server certificates.
pub(crate) fn http_client() -> reqwest::Result<reqwest::Client> {
    let tls = trierarch_tls::http_client_config(std::sync::Arc::new(trierarch_tls::AnyServer));
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .redirect(redirects())
        .pool_max_idle_per_host(0)
        .build()
}

/// Returns the redirect policy. A redirect to another host counts as a success and is not followed, because the node
/// may be unable to reach an application's public name.
pub(crate) fn redirects() -> reqwest::redirect::Policy {
    reqwest::redirect::Policy::custom(|attempt| match attempt.previous() {
        [first, ..] if first.host() != attempt.url().host() => attempt.stop(),
        before if before.len() >= 10 => attempt.error("stopped after 10 redirects"),
        _ => attempt.follow(),
    })
}

/// Sends the HTTP GET request of a probe or hook.
pub(crate) async fn http_get_with_client(
    client: &reqwest::Client,
    action: &HTTPGetAction,
    container: &Container,
    pod_ip: &str,
    timeout: Duration,
    user_agent: &str,
) -> Outcome {
    http_exchange(client, action, container, pod_ip, timeout, user_agent)
        .await
        .0
}

/// Sends an HTTP GET request. If the status code means failure, also returns the response, whose body is still unread.
pub(super) async fn http_exchange(
    client: &reqwest::Client,
    action: &HTTPGetAction,
    container: &Container,
    pod_ip: &str,
    timeout: Duration,
    user_agent: &str,
) -> (Outcome, Option<reqwest::Response>) {
    let port = match port(&action.port, container) {
        Ok(port) => port,
        Err(error) => return (Outcome::Error(error.to_string()), None),
    };
    let host = action.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(pod_ip);
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    };
    let scheme = action.scheme.as_deref().unwrap_or("HTTP").to_lowercase();
    let path = action.path.as_deref().unwrap_or_default();
    let url = format!("{scheme}://{host}:{port}/{}", path.trim_start_matches('/'));
    let mut request = client.get(&url).timeout(timeout);
    for (name, default_value) in [("User-Agent", user_agent), ("Accept", "*/*")] {
        if !action
            .http_headers
            .iter()
            .flatten()
            .any(|header| header.name.eq_ignore_ascii_case(name))
        {
            request = request.header(name, default_value);
        }
    }
    for header in action.http_headers.iter().flatten() {
        request = request.header(header.name.as_str(), header.value.as_str());
    }
    let outcome = match request.send().await {
        Ok(response) => match response.status().as_u16() {
            200..300 => Outcome::Success,
            300..400 => Outcome::Warning(format!(
                "Probe terminated redirects, Response body: {}",
                read_body_prefix(response, timeout).await
            )),
            status => {
                let failure = Outcome::Failure(format!("HTTP probe failed with statuscode: {status}"));
                return (failure, Some(response));
            }
        },
        Err(error) if error.is_timeout() => Outcome::Failure(format!(
            "Get {url:?}: context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        )),
        Err(error) => {
            let mut text = error.to_string();
            let mut source = error.source();
            while let Some(inner) = source {
                text = inner.to_string();
                source = inner.source();
            }
            Outcome::Failure(format!("Get {url:?}: {text}"))
        }
    };
    (outcome, None)
}

/// Reads at most [`OUTPUT_BYTES_MAX`] bytes of a response body, for at most `timeout`.
pub(super) async fn read_body_prefix(mut response: reqwest::Response, timeout: Duration) -> String {
    let mut body = Vec::new();
    let read = async {
        while body.len() < OUTPUT_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk);
        }
    };
    let _timed_out = tokio::time::timeout(timeout, read).await;
    body.truncate(OUTPUT_BYTES_MAX);
    String::from_utf8_lossy(&body).into_owned()
}

/// Checks that a TCP connection can be opened.
pub async fn tcp(action: &TCPSocketAction, container: &Container, pod_ip: &str, timeout: Duration) -> Outcome {
    let port = match port(&action.port, container) {
        Ok(port) => port,
        Err(error) => return Outcome::Error(error.to_string()),
    };
    let host = action.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(pod_ip);
    match tokio::time::timeout(timeout, TcpStream::connect((host, port))).await {
        Ok(Ok(_)) => Outcome::Success,
        Ok(Err(error)) => Outcome::Failure(format!("dial tcp {}: connect: {error}", authority(host, port))),
        Err(_) => Outcome::Failure(format!("dial tcp {}: i/o timeout", authority(host, port))),
    }
}

/// Checks a gRPC server's health (`grpc.health.v1.Health/Check`).
pub async fn grpc(action: &GRPCAction, pod_ip: &str, timeout: Duration) -> Outcome {
    let Ok(port) = u16::try_from(action.port) else {
        return Outcome::Error(format!("invalid port number: {}", action.port));
    };
    let address = authority(pod_ip, port);
    match tokio::time::timeout(
        timeout,
        grpc_check(&address, action.service.as_deref().unwrap_or_default()),
    )
    .await
    {
        Ok(Ok(1)) => Outcome::Success,
        Ok(Ok(status)) => {
            let name = match status {
                0 => "UNKNOWN",
                2 => "NOT_SERVING",
                _ => "SERVICE_UNKNOWN",
            };
            Outcome::Failure(format!("service unhealthy (responded with {name:?})"))
        }
        Ok(Err(error)) => Outcome::Failure(error.to_string()),
        Err(_) => Outcome::Failure(format!(
            "timeout: failed to connect service {address:?} within {timeout:?}: context deadline exceeded"
        )),
    }
}

async fn grpc_check(address: &str, service: &str) -> Result<u64, GrpcError> {
    let connection_error = |source| GrpcError::Connection {
        address: address.to_owned(),
        source,
    };
    let stream = TcpStream::connect(address)
        .await
        .map_err(|e| connection_error(e.into()))?;
    let request = HealthCheckRequest {
        service: service.to_owned(),
    };
    let request = request.encode_to_vec();
    let method = "grpc.health.v1.Health/Check";
    let response = grpc::call(Box::new(stream), address, method, &request, OUTPUT_BYTES_MAX)
        .await
        .map_err(|error| match error {
            grpc::Error::Transport(source) => connection_error(source),
            error if error.code() == Some(UNIMPLEMENTED) => GrpcError::Unimplemented {
                service: service.to_owned(),
            },
            error => GrpcError::Call(error.into()),
        })?;
    let response = HealthCheckResponse::decode(response).map_err(|error| GrpcError::Call(error.into()))?;
    Ok(response.status)
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use serde_json::{Value, json};
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    /// Runs a probe. Returns its outcome, and the request heads that the server received, in lower case.
    async fn probe(path: &str, headers: Value) -> (Outcome, Vec<String>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let action = json!({"port": listener.local_addr().unwrap().port(), "path": path, "httpHeaders": headers});
        let mut heads = Vec::new();
        let server = async {
            loop {
                let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                let status = match head.split(' ').nth(1).unwrap() {
                    "/away" => "302 Found\r\nlocation: http://127.0.0.2:1/",
                    "/near" => "302 Found\r\nlocation: /broken",
                    "/round" => "302 Found\r\nlocation: /round",
                    "/broken" => "500 Broken",
                    _ => "200 OK",
                };
                heads.push(head.to_lowercase());
                stream
                    .write_all(
                        format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 4\r\n\r\nbody").as_bytes(),
                    )
                    .await
                    .unwrap();
            }
        };
        let _installed = rustls::crypto::ring::default_provider().install_default();
        let client = reqwest::Client::builder()
            .tls_danger_accept_invalid_certs(true)
            .no_proxy()
            .redirect(redirects())
            .build()
            .unwrap();
        let (action, container) = (serde_json::from_value(action).unwrap(), Container::default());
        let outcome = tokio::select! {
            outcome = http_get_with_client(&client, &action, &container, "127.0.0.1", Duration::from_secs(60), "kube-probe") => outcome,
            never = server => never,
        };
        (outcome, heads)
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host_only() {
        assert_eq!(
            probe("/away", json!([])).await.0,
            Outcome::Warning("Probe terminated redirects, Response body: body".to_owned())
        );
        assert_eq!(
            probe("/near", json!([])).await.0,
            Outcome::Failure("HTTP probe failed with statuscode: 500".to_owned())
        );
        let (outcome, heads) = probe("/round", json!([])).await;
        assert!(
            matches!(&outcome, Outcome::Failure(text) if text.ends_with("stopped after 10 redirects")),
            "{outcome:?}"
        );
        assert_eq!(heads.len(), 10);
    }

    #[tokio::test]
    async fn probe_headers_replace_the_default_headers() {
        let sent = async |headers: Value| {
            let (outcome, heads) = probe("/", headers).await;
            assert_eq!(outcome, Outcome::Success);
            let mut lines: Vec<String> = heads[0].trim().lines().skip(1).map(str::to_owned).collect();
            lines.sort();
            lines
        };
        let host = json!({"name": "Host", "value": "shop"});
        assert_eq!(
            sent(json!([host])).await,
            ["accept: */*", "host: shop", "user-agent: kube-probe"]
        );
        let custom = json!([host, {"name": "user-agent", "value": "mine"}, {"name": "Accept", "value": "text/plain"}]);
        assert_eq!(
            sent(custom).await,
            ["accept: text/plain", "host: shop", "user-agent: mine"]
        );
    }

    /// Runs a gRPC probe against a server that responds with this message and status code.
    async fn grpc_probe(service: &str, message: &'static [u8], code: Option<u16>) -> Outcome {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let action = json!({"port": listener.local_addr().unwrap().port(), "service": service});
        let expected = service.to_owned();
        let respond = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let expected = expected.clone();
            async move {
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let request = grpc::frame::take(&mut body.into()).unwrap().unwrap();
                assert_eq!(HealthCheckRequest::decode(request).unwrap().service, expected);
                let mut response = http::Response::builder();
                if let Some(code) = code {
                    response = response.header("grpc-status", code);
                }
                response.body(Full::new(grpc::frame::encode(message).unwrap()))
            }
        });
        let server = async {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(stream, respond));
        };
        let action = serde_json::from_value(action).unwrap();
        tokio::join!(grpc(&action, "127.0.0.1", Duration::from_secs(60)), server).0
    }

    #[tokio::test]
    async fn a_grpc_probe_accepts_service_names_of_any_length() {
        for length in [0, 127, 128, 300] {
            let outcome = grpc_probe(&"s".repeat(length), b"\x08\x01", Some(0)).await;
            assert_eq!(outcome, Outcome::Success, "{length}");
        }
    }

    #[tokio::test]
    async fn a_grpc_probe_needs_the_status_ok_and_a_serving_service() {
        for (message, code, expected) in [
            (
                b"\x08\x02",
                Some(0),
                "service unhealthy (responded with \"NOT_SERVING\")",
            ),
            (b"\x08\x01", Some(5), "error: health rpc failed: rpc error: code = 5"),
            (
                b"\x08\x01",
                Some(12),
                "error: this server does not implement the grpc health protocol",
            ),
            (
                b"\x08\x01",
                None,
                "error: health rpc failed: rpc error: the response has the HTTP status 200",
            ),
        ] {
            let outcome = grpc_probe("shop", message, code).await;
            assert!(
                matches!(&outcome, Outcome::Failure(text) if text.starts_with(expected)),
                "{outcome:?}"
            );
        }
    }
}

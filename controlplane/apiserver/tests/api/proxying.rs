//! Requests that are proxied to a node's agent, over HTTP and upgraded protocols. A mock agent handles all requests in
//! the same way.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::caller::Caller;
use crate::support::Standalone;
use crate::support::client::{Client, Connection, Who, whole};

const PODS: &str = "/api/v1/namespaces/default/pods";
const TIMEOUT: Duration = Duration::from_secs(20);

/// The mock agent. It accepts any upgrade and echoes the data, and responds to other requests with their method, URI
/// and body length.
async fn agent(mut request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    if request.uri().path().contains("/refused") {
        let mut refusal = Response::new(Full::from("no such container"));
        *refusal.status_mut() = StatusCode::NOT_FOUND;
        return Ok(refusal);
    }
    if request.uri().path() == "/components/v1/node-status/crash" {
        let code: u16 = if request.headers().contains_key("x-remote-experiment") {
            202
        } else {
            403
        };
        return Ok(Response::builder()
            .status(code)
            .body(Full::default())
            .expect("a response"));
    }
    if let Some(pod) = request.headers().get("proxy-authorization") {
        let mut refusal = Response::new(Full::from(format!("refused {}", pod.to_str().expect("text"))));
        *refusal.status_mut() = StatusCode::BAD_GATEWAY;
        return Ok(refusal);
    }
    let Some(protocol) = request.headers().get("upgrade").cloned() else {
        let request_line = format!("{} {}", request.method(), request.uri());
        let length = request
            .into_body()
            .collect()
            .await
            .map_or(0, |body| body.to_bytes().len());
        return Ok(Response::new(Full::from(format!("{request_line} {length}\n"))));
    };
    let mut response = Response::new(Full::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert("upgrade", protocol);
    response
        .headers_mut()
        .insert("connection", "Upgrade".parse().expect("a value"));
    response
        .headers_mut()
        .insert("x-asked", request.uri().to_string().parse().expect("a value"));
    let on_upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let (mut reads, mut writes) =
            tokio::io::split(TokioIo::new(on_upgrade.await.expect("the connection is upgraded")));
        let _ = tokio::io::copy(&mut reads, &mut writes).await;
    });
    Ok(response)
}

/// Starts a mock agent for node `n1` and returns its port.
async fn serve_agent(server: &Standalone) -> u16 {
    let (certificate, key) = server.agent.clone();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate], PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key)))
        .expect("a certificate");
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(tcp).await else { return };
                let service = hyper::service::service_fn(agent);
                let _ = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .with_upgrades()
                    .await;
            });
        }
    });
    port
}

async fn send(client: &Client, method: &str, path: &str, content_type: &str, body: impl Into<Bytes>) -> (u16, Bytes) {
    let headers = [("content-type".to_owned(), content_type.to_owned())];
    let response = client
        .send(Who::Admin, method, path, &headers, body.into())
        .await
        .expect("a response");
    (response.status().as_u16(), whole(response).await.expect("a body"))
}

/// Creates a node with the mock agent, and a pod on it with the containers `c` and `refused`.
async fn with_pod(server: &Standalone) -> Client {
    let client = Client::of(server);
    let port = serve_agent(server).await;
    let (code, created) = send(
        &client,
        "POST",
        "/api/v1/nodes",
        "application/json",
        json!({"metadata": {"name": "n1"}}).to_string(),
    )
    .await;
    assert_eq!(code, 201, "{created:?}");
    let status = json!({"status": {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
    }});
    let (code, changed) = send(
        &client,
        "PATCH",
        "/api/v1/nodes/n1/status",
        "application/merge-patch+json",
        status.to_string(),
    )
    .await;
    assert_eq!(code, 200, "{changed:?}");
    let containers = json!([{"name": "c", "image": "i"}, {"name": "refused", "image": "i"}]);
    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n1", "containers": containers}});
    let (code, created) = send(&client, "POST", PODS, "application/json", pod.to_string()).await;
    assert_eq!(code, 201, "{created:?}");
    client
}

/// Reads the head of the next response.
async fn read_head(connection: &mut Connection) -> String {
    let mut text = Vec::new();
    let read = async {
        while !text.ends_with(b"\r\n\r\n") {
            text.push(connection.read_u8().await.expect("a response"));
        }
    };
    tokio::time::timeout(TIMEOUT, read).await.expect("a response in time");
    String::from_utf8(text).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgraded_connection_is_proxied_to_the_agent() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = with_pod(&server).await;
    let mut connection = client.connect(Who::Admin, "http/1.1").await.expect("a connection");
    // A connection that has already served other requests can be upgraded too.
    connection
        .write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .expect("sent");
    assert!(read_head(&mut connection).await.starts_with("HTTP/1.1 200"));
    assert_eq!(
        (connection.read_u8().await.ok(), connection.read_u8().await.ok()),
        (Some(b'o'), Some(b'k'))
    );
    let upgrade_request = format!(
        "POST {PODS}/p/exec?container=c&command=ls&command=-l&stdout=1 HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\
        Content-Length: 0\r\n\r\nearly"
    );
    connection.write_all(upgrade_request.as_bytes()).await.expect("sent");
    let response_head = read_head(&mut connection).await.to_ascii_lowercase();
    assert!(
        response_head.starts_with("http/1.1 101") && response_head.contains("upgrade: spdy/3.1"),
        "{response_head}"
    );
    assert!(
        response_head.contains("x-asked: /exec/default/p/c?output=1&command=ls&command=-l"),
        "{response_head}"
    );
    let mut echoed = [0; 9];
    connection.write_all(b"late").await.expect("sent");
    tokio::time::timeout(TIMEOUT, connection.read_exact(&mut echoed))
        .await
        .expect("in time")
        .expect("an echo");
    assert_eq!(&echoed, b"earlylate");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_is_not_upgraded_gets_an_http_response() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = with_pod(&server).await;
    let upgrade = "Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\n";
    for (path, headers, expected) in [
        (
            format!("{PODS}/p/exec?container=refused&command=ls"),
            upgrade,
            "HTTP/1.1 404",
        ),
        (format!("{PODS}/p/exec?container=c&command=ls"), "", "HTTP/1.1 400"),
        (format!("{PODS}/nowhere/exec?command=ls"), upgrade, "HTTP/1.1 404"),
        // This path supports no upgrade, so the request is handled as an ordinary one.
        (format!("{PODS}/p"), upgrade, "HTTP/1.1 200"),
    ] {
        let mut connection = client.connect(Who::Admin, "http/1.1").await.expect("a connection");
        connection
            .write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n{headers}\r\n").as_bytes())
            .await
            .expect("sent");
        let response_head = read_head(&mut connection).await;
        assert!(response_head.starts_with(expected), "{path} {headers}: {response_head}");
    }
    let mut connection = client.connect(Who::Anonymous, "http/1.1").await.expect("a connection");
    connection
        .write_all(format!("GET {PODS}/p/exec HTTP/1.1\r\nHost: x\r\n{upgrade}\r\n").as_bytes())
        .await
        .expect("sent");
    assert!(read_head(&mut connection).await.starts_with("HTTP/1.1 403"));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permission_to_read_a_node_proxy_opens_no_session() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = with_pod(&server).await;
    let role = json!({
        "metadata": {"name": "monitor"},
        "rules": [{"apiGroups": [""], "resources": ["nodes/proxy"], "verbs": ["get"]}],
    });
    let binding = json!({
        "metadata": {"name": "monitor"},
        "roleRef": {"kind": "ClusterRole", "name": "monitor"},
        "subjects": [{"kind": "User", "name": "monitor"}],
    });
    for (resource, object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
        let path = format!("/apis/rbac.authorization.k8s.io/v1/{resource}");
        let (code, _) = send(&client, "POST", &path, "application/json", object.to_string()).await;
        assert_eq!(code, 201);
    }
    let upgrade = |protocol: &str| format!("Connection: Upgrade\r\nUpgrade: {protocol}\r\n");
    let monitor = "Impersonate-User: monitor\r\n";
    for (path, headers, expected) in [
        ("metrics", monitor.to_owned(), 200),
        ("exec/default/p/c", upgrade("SPDY/3.1") + monitor, 403),
        ("exec/default/p/c", upgrade("SPDY/3.1"), 101),
        ("ping", upgrade(trierarch_api::ping::PROTOCOL), 400),
    ] {
        let mut connection = client.connect(Who::Admin, "http/1.1").await.expect("a connection");
        let request = format!("GET /api/v1/nodes/n1/proxy/{path} HTTP/1.1\r\nHost: x\r\n{headers}\r\n");
        connection.write_all(request.as_bytes()).await.expect("sent");
        let head = read_head(&mut connection).await;
        assert!(head.starts_with(&format!("HTTP/1.1 {expected}")), "{request}: {head}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxied_body_has_no_size_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = with_pod(&server).await;
    let (code, echoed) = send(
        &client,
        "PUT",
        "/api/v1/nodes/n1/proxy/a%2Fb?c=d",
        "text/plain",
        vec![b'x'; 8_000_000],
    )
    .await;
    assert_eq!((code, &echoed[..]), (200, &b"PUT /a%2Fb?c=d 8000000\n"[..]));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_and_watches_are_served_over_websocket() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = with_pod(&server).await;
    let open = async |path: &str, protocol: Option<&str>| {
        let connection = client.connect(Who::Admin, "http/1.1").await.expect("a connection");
        let mut request = format!("ws://localhost{path}")
            .into_client_request()
            .expect("a request");
        if let Some(protocol) = protocol {
            request
                .headers_mut()
                .insert("sec-websocket-protocol", protocol.parse().expect("a value"));
        }
        tokio_tungstenite::client_async(request, connection)
            .await
            .expect("a socket")
            .0
    };
    let mut log = open(
        &format!("{PODS}/p/log?container=c&timestamps=True"),
        Some("binary.k8s.io"),
    )
    .await;
    assert!(log.next().await.expect("a greeting").expect("readable").is_empty());
    let message = tokio::time::timeout(TIMEOUT, log.next())
        .await
        .expect("in time")
        .expect("a message")
        .expect("readable");
    assert_eq!(
        message,
        Message::binary("GET /containerLogs/default/p/c?timestamps=true 0\n")
    );
    let mut changes = open("/api/v1/namespaces/default/configmaps?watch=1", None).await;
    let object = json!({"metadata": {"name": "told"}, "data": {"a": "b".repeat(100_000)}});
    assert_eq!(
        send(
            &client,
            "POST",
            "/api/v1/namespaces/default/configmaps",
            "application/json",
            object.to_string()
        )
        .await
        .0,
        201
    );
    let message = tokio::time::timeout(TIMEOUT, changes.next())
        .await
        .expect("in time")
        .expect("a message")
        .expect("readable");
    let event: Value = serde_json::from_str(message.to_text().expect("text")).expect("JSON");
    assert_eq!(
        (&event["type"], &event["object"]["metadata"]["name"]),
        (&json!("ADDED"), &json!("told"))
    );
    changes.close(None).await.expect("it closes");
    changes
        .send(Message::text("nobody hears"))
        .await
        .expect_err("it is closed");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_address_of_a_pod_that_has_not_ended_is_proxied() {
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = with_pod(&server).await;
    let set_phase = async |phase: &str| {
        let status = json!({"status": {"phase": phase, "podIP": "192.0.2.7"}}).to_string();
        let path = format!("{PODS}/p/status");
        let (code, pod) = send(&client, "PATCH", &path, "application/merge-patch+json", status).await;
        assert_eq!(code, 200, "{pod:?}");
        serde_json::from_slice::<Value>(&pod).expect("a pod")["metadata"]["uid"].take()
    };
    let response_of = async |path: &str| {
        let (_, body) = send(&client, "GET", &format!("{path}/proxy/"), "", "").await;
        String::from_utf8_lossy(&body).into_owned()
    };
    let uid = set_phase("Running").await;
    let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}});
    let slice = json!({
        "metadata": {"name": "s", "labels": {"kubernetes.io/service-name": "s"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": 80}],
        "endpoints": [{"addresses": ["192.0.2.7"], "targetRef": {"kind": "Pod", "name": "p", "uid": uid}}],
    });
    for (path, object) in [(SERVICES, service), (SLICES, slice)] {
        let (code, created) = send(&client, "POST", path, "application/json", object.to_string()).await;
        assert_eq!(code, 201, "{created:?}");
    }
    let (pod, service) = (format!("{PODS}/p"), format!("{SERVICES}/s"));
    for path in [&pod, &service] {
        let response = response_of(path).await;
        let expected = format!("refused Pod default/p/{}", uid.as_str().expect("a UID"));
        assert!(response.contains(&expected), "{response}");
    }
    set_phase("Succeeded").await;
    assert!(response_of(&pod).await.contains("the pod has finished"));
    assert!(response_of(&service).await.contains("no endpoints available"));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_route_for_experiments_crashes_a_component_of_a_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    with_pod(&server).await;
    let admin = Caller::admin(&server).with("x-remote-experiment", "true");
    let direct = "/components/v1/nodes/n1/node-status/crash";
    let proxied = "/api/v1/nodes/n1/proxy/components/v1/node-status/crash";
    assert_eq!(admin.post(direct, Value::Null).await.0, 403);

    server.handle.api().enable_experiments();
    assert_eq!(admin.post(direct, Value::Null).await.0, 202);
    assert_eq!(admin.post(proxied, Value::Null).await.0, 403);
    server.stop().await;
}

//! A mock extension server on the loopback interface, behind a Service of type ExternalName.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{SinkExt as _, StreamExt as _};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls_pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_util::task::AbortOnDropHandle;
use trierarch_apiserver::aggregation::{availability, objects};
use trierarch_apiserver::{Local, Settings, User};

use super::{HOOKS, MAPS, config_map, configuration, create, send};
use crate::support::Standalone;
use crate::support::client::{Client, Who};

async fn serve(listener: TcpListener, mut config: rustls::ServerConfig) {
    config.alpn_protocols.clear();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    while let Ok((tcp, _)) = listener.accept().await {
        let tls = acceptor.accept(tcp);
        tokio::spawn(async move {
            let (stream, service) = (TokioIo::new(tls.await?), hyper::service::service_fn(handle));
            let connection = hyper::server::conn::http1::Builder::new().serve_connection(stream, service);
            anyhow::Ok(connection.with_upgrades().await?)
        });
    }
}

async fn handle(request: Request<Incoming>) -> anyhow::Result<Response<String>> {
    let thing = |name| json!({"metadata": {"namespace": "default", "name": name, "resourceVersion": "x"}});
    let mut orphaned_since = thing("c");
    orphaned_since["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "1"}]);
    let body = match request.uri().to_string().trim_start_matches("/apis/a.b/v1") {
        "" => json!({"resources": [
            {"name": "things", "kind": "Thing", "namespaced": true, "verbs": ["list", "delete"]},
            {"name": "readings", "kind": "Reading", "verbs": ["list"]},
            {"name": "stubs", "kind": "Stub", "verbs": ["list", "delete"]},
        ]}),
        "/things?limit=500&continue=" => json!({"metadata": {"continue": "a/"}, "items": [thing("a")]}),
        "/things?limit=500&continue=a%2F" => json!({"items": [thing("b"), orphaned_since]}),
        "/namespaces/default/things/a" => thing("a"),
        "/namespaces/default/things/c" => thing("c"),
        "/namespaces/default/things/a/console" => return greet_over_websocket(request),
        "/openapi/v2" => json!({"paths": {"/apis/a.b/v1/things": {}}}),
        _ => return Ok(Response::builder().status(404).body("not in the mock".to_owned())?),
    };
    Ok(Response::new(body.to_string()))
}

/// Responds to the first message with that message and the name of the user.
fn greet_over_websocket(request: Request<Incoming>) -> anyhow::Result<Response<String>> {
    let headers = request.headers();
    let user = headers["x-remote-user"].to_str()?.to_owned();
    let response = Response::builder()
        .status(101)
        .header("connection", &headers["connection"])
        .header("upgrade", &headers["upgrade"])
        .header(
            "sec-websocket-accept",
            derive_accept_key(headers["sec-websocket-key"].as_bytes()),
        );
    tokio::spawn(async move {
        let stream = TokioIo::new(hyper::upgrade::on(request).await?);
        let mut socket = WebSocketStream::from_raw_socket(stream, Role::Server, None).await;
        let greeting = socket.next().await.expect("a message")?;
        anyhow::Ok(socket.send(format!("{greeting} {user}").into()).await?)
    });
    Ok(response.body(String::new())?)
}

/// Starts a master and the mock, and registers the mock as an extension server and as the webhook `mock`.
async fn start(dir: &std::path::Path) -> anyhow::Result<(Standalone, AbortOnDropHandle<()>)> {
    let key = rcgen::KeyPair::generate()?;
    let certificate = rcgen::CertificateParams::new(["mock.default.svc".to_owned()])?.self_signed(&key)?;
    let (chain, key) = (vec![certificate.der().clone()], || {
        PrivatePkcs8KeyDer::from(key.serialize_der()).into()
    });
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let service = json!({"namespace": "default", "name": "mock", "port": listener.local_addr()?.port()});
    let mock = tokio::spawn(serve(
        listener,
        trierarch_apiserver::server::tls_config(chain.clone(), key(), &[])?,
    ));
    let identity = rustls::sign::CertifiedKey::from_der(chain, key(), &rustls::crypto::ring::default_provider())?;
    let adjust =
        |settings: &mut Settings| settings.front_proxy_identity = Some(Arc::new(move || Some(identity.clone())));
    let server = Standalone::start_with(dir, 0, adjust, None).await;

    let (client, bundle) = (&Client::of(&server), STANDARD.encode(certificate.pem()));
    let external = json!({"metadata": {"name": "mock"}, "spec": {"type": "ExternalName", "externalName": "127.0.0.1"}});
    create(client, "/api/v1/namespaces/default/services", external).await;
    create(
        client,
        HOOKS,
        configuration("mock", &json!({"service": service, "caBundle": bundle}), "Fail", 30),
    )
    .await;
    let registration = json!({"metadata": {"name": "v1.a.b"}, "spec": {
        "group": "a.b", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
        "service": service, "caBundle": bundle,
    }});
    create(client, "/apis/apiregistration.k8s.io/v1/apiservices", registration).await;
    Ok((server, AbortOnDropHandle::new(mock)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_behind_an_external_name_is_listed_upgraded_to_and_documented() {
    let dir = tempfile::tempdir().unwrap();
    let (server, _mock) = start(dir.path()).await.unwrap();
    let (client, api) = (&Client::of(&server), server.handle.api());
    let list_when_available = async {
        loop {
            availability::check(api, &Local::new(Arc::clone(api), User::system("test")), true).await;
            if let Ok(listed) = objects::list(api, &objects::services(api)[0]).await {
                break listed;
            }
        }
    };
    let listed = tokio::time::timeout(Duration::from_secs(30), list_when_available)
        .await
        .unwrap();
    let mut outcomes = Vec::new();
    for (thing, _) in listed.iter().flat_map(|(_, things)| things) {
        outcomes.push(
            objects::write(api, "DELETE", thing, &json!({}))
                .await
                .map_err(|error| error.reason.code()),
        );
    }
    assert_eq!(outcomes, [Ok(()), Err(404), Err(409)]);

    let connection = client.connect(Who::Admin, "http/1.1").await.unwrap();
    let url = "wss://localhost/apis/a.b/v1/namespaces/default/things/a/console";
    let (mut socket, _) = tokio_tungstenite::client_async(url, connection).await.unwrap();
    socket.send("hello".into()).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap().to_string(), "hello admin");
    drop(socket);

    let (_, document) = send(client, "GET", "/openapi/v2", Value::Null).await;
    assert!(document["paths"]["/apis/a.b/v1/things"].is_object());
    let (_, refusal) = send(client, "POST", MAPS, config_map("mock")).await;
    assert!(refusal.to_string().contains("not in the mock"), "{refusal}");
    server.stop().await;
}

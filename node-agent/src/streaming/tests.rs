//! Tests access to the streaming port over TLS, with a fake API server on loopback.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use trierarch_client::Reflector;
use trierarch_client::tls::{self, ClientIdentity};
use trierarch_supervision::{Child, Tree};

use super::acceptor::Acceptor;
use super::server::{Server, UNAUTHORIZED_MAX, open};
use crate::AgentConfig;
use crate::kubelet::tests::{context, fake_api};

#[derive(Clone, Copy)]
enum Caller {
    Anonymous,
    Token(&'static str),
    /// A user name and a group.
    Certificate(&'static str, &'static str),
}

const MASTER: Caller = Caller::Certificate("kubelet-client", "system:masters");

struct Agent {
    address: SocketAddr,
    authority: CertifiedIssuer<'static, KeyPair>,
    /// The specs of the reviews that the agent has created.
    reviews: Arc<Mutex<Vec<Value>>>,
    /// The certificates that have been issued, by user name and group.
    identities: Mutex<HashMap<(&'static str, &'static str), Arc<ClientIdentity>>>,
    _server: Tree,
    _dir: tempfile::TempDir,
}

/// The token `valid:NAME` authenticates the user `NAME`, and the user `VERB-SUBRESOURCE` has that one permission.
async fn respond(request: http::Request<hyper::body::Incoming>, reviews: Arc<Mutex<Vec<Value>>>) -> Value {
    if !request.uri().path().ends_with("reviews") {
        return std::future::pending().await;
    }
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let spec = serde_json::from_slice::<Value>(&body).unwrap()["spec"].take();
    reviews.lock().push(spec.clone());
    if let Some(token) = spec["token"].as_str() {
        let user = token.strip_prefix("valid:");
        return json!({"status": {"authenticated": user.is_some(), "user": {"username": user, "groups": ["g"]}}});
    }
    match spec["user"].as_str() {
        Some("system:node:revoked") => return json!({"status": {"reason": trierarch_api::users::REVOKED_REASON}}),
        Some("system:node:unreviewed") => return std::future::pending().await,
        _ => {}
    }
    let attribute = |name: &str| spec["resourceAttributes"][name].as_str().unwrap();
    assert_eq!((attribute("resource"), attribute("name")), ("nodes", "n1"));
    json!({"status": {"allowed": spec["user"] == format!("{}-{}", attribute("verb"), attribute("subresource"))}})
}

impl Agent {
    async fn start() -> Self {
        let reviews: Arc<Mutex<Vec<Value>>> = Arc::default();
        let recorded = Arc::clone(&reviews);
        let client = fake_api(move |request| respond(request, Arc::clone(&recorded))).await;
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let chain = vec![CertificateParams::default().self_signed(&key).unwrap().der().clone()];
        let provider = rustls::crypto::ring::default_provider();
        let serving = CertifiedKey::from_der(chain, key.serialize_der().try_into().unwrap(), &provider).unwrap();
        let serving = Arc::new(SingleCertAndKey::from(serving));
        let dir = tempfile::tempdir().unwrap();
        let mut config = AgentConfig::new(
            "n1",
            Ipv4Addr::LOCALHOST,
            client.clone(),
            serving,
            authority.pem().into(),
        );
        config.data_dir = dir.path().to_owned();
        config.streaming_address = (Ipv4Addr::LOCALHOST, 0).into();
        let listener = open(&config, &[]).unwrap();
        let address = listener.address();
        let context = context(config);
        let server = Server::new(
            Arc::clone(&context.storage),
            Reflector::start(client, "/pods"),
            listener,
        );
        Self {
            address,
            authority,
            reviews,
            identities: Mutex::default(),
            _server: context
                .components
                .start(vec![Child::new::<Acceptor>("streaming", server)]),
            _dir: dir,
        }
    }

    /// Sends `METHOD TARGET` on a new connection and returns the response. One header may follow on a second line.
    async fn send(&self, caller: Caller, line: &str) -> String {
        let (mut identity, mut header) = (None, String::new());
        match caller {
            Caller::Anonymous => {}
            Caller::Token(token) => header = format!("Authorization: Bearer {token}\r\n"),
            Caller::Certificate(user, group) => {
                let issue = || {
                    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
                    params.distinguished_name.push(DnType::CommonName, user);
                    params.distinguished_name.push(DnType::OrganizationName, group);
                    let certificate = params.signed_by(&key, &self.authority).unwrap();
                    ClientIdentity::from_pem(&certificate.pem(), &key.serialize_pem()).unwrap()
                };
                identity = Some(Arc::clone(
                    self.identities.lock().entry((user, group)).or_insert_with(issue),
                ));
            }
        }
        let connector = tokio_rustls::TlsConnector::from(Arc::new(tls::insecure(identity).unwrap()));
        let tcp = TcpStream::connect(self.address).await.unwrap();
        let mut stream = connector.connect("n1".try_into().unwrap(), tcp).await.unwrap();
        let (line, header) = match line.split_once('\n') {
            Some((line, extra)) => (line, format!("{header}{extra}\r\n")),
            None => (line, header),
        };
        let request = format!("{line} HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n{header}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        // After a refused CONNECT, the connection is closed without a TLS alert.
        if let Err(error) = stream.read_to_end(&mut response).await {
            assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
        }
        String::from_utf8(response).unwrap()
    }

    async fn status(&self, caller: Caller, line: &str) -> u16 {
        self.send(caller, line).await[9..12].parse().unwrap()
    }
}

#[actix::test]
async fn tokens_and_certificates_get_the_access_that_a_master_grants() {
    let agent = Agent::start().await;
    let reader = Caller::Token("valid:get-proxy");
    let tunnel = format!("CONNECT {}", agent.address);
    for (caller, line, expected) in [
        (Caller::Anonymous, "GET /healthz", 401),
        (Caller::Token("wrong"), "GET /healthz", 401),
        (Caller::Token("valid:get-healthz"), "GET /healthz", 200),
        (Caller::Token("valid:get-healthz"), "GET /pods", 403),
        (Caller::Certificate("get-pods", "g"), "GET /pods", 200),
        (Caller::Certificate("get-pods", "g"), "POST /pods", 403),
        (Caller::Certificate("kubelet-client", "g"), "GET /pods", 403),
        (Caller::Certificate("system:node:n2", "system:nodes"), "GET /pods", 403),
        (reader, "GET /pods", 200),
        (reader, "GET /configz", 200),
        (reader, "GET /logs/pods/missing", 403),
        (Caller::Token("valid:get-log"), "GET /logs/pods/missing", 404),
        (Caller::Token("valid:delete-log"), "DELETE /logs/pods/missing", 405),
        (reader, "GET /stats/summary", 403),
        (reader, "GET /containerLogs/n/missing/c", 404),
        (reader, "GET /exec/n/missing/c", 403),
        (reader, "GET //%65xec/n/missing/c", 403),
        (reader, "GET /ping", 403),
        (reader, &tunnel, 403),
        (Caller::Token("valid:create-proxy"), "GET /exec/n/missing/c", 404),
        (Caller::Token("valid:create-proxy"), &tunnel, 403),
    ] {
        assert_eq!(agent.status(caller, line).await, expected, "{line}");
    }
    let refused = agent.send(Caller::Certificate("ann", "g"), "GET /pods").await;
    let message = "Forbidden (user=ann, verb=get, resource=nodes, subresource(s)=[pods proxy])";
    assert!(refused.ends_with(message), "{refused}");
    let last = agent.reviews.lock().pop().unwrap();
    assert_eq!(last["groups"], json!(["g", "system:authenticated"]));
    let not_before = CertificateParams::default().not_before.unix_timestamp().to_string();
    assert_eq!(last["extra"][trierarch_api::users::NOT_BEFORE_KEY], json!([not_before]));
}

#[actix::test]
async fn masters_need_no_review_and_results_are_cached() {
    let agent = Agent::start().await;
    assert_eq!(agent.status(MASTER, "GET /pods").await, 200);
    assert_eq!(agent.reviews.lock().len(), 0);
    for _ in 0..3 {
        assert_eq!(agent.status(Caller::Token("valid:get-pods"), "GET /pods").await, 200);
    }
    assert_eq!(agent.reviews.lock().len(), 2);
}

#[actix::test]
async fn outage_queries_wait_for_no_review_and_stop_after_a_revocation() {
    let agent = Agent::start().await;
    let query = format!("GET {}", crate::fence::permit::PATH);
    let node = |user| Caller::Certificate(user, "system:nodes");
    let refused = async { while agent.status(node("system:node:revoked"), &query).await != 401 {} };
    let timeout = std::time::Duration::from_secs(30);
    tokio::time::timeout(timeout, refused).await.unwrap();
    for user in ["system:node:n2", "system:node:unreviewed", "system:node:n2"] {
        assert_eq!(agent.status(node(user), &query).await, 200);
    }
}

#[actix::test]
async fn idle_connections_do_not_keep_a_master_out() {
    let agent = Agent::start().await;
    let mut idle = Vec::new();
    for _ in 0..UNAUTHORIZED_MAX + 20 {
        idle.push(TcpStream::connect(agent.address).await.unwrap());
    }
    assert_eq!(agent.status(MASTER, "GET /healthz").await, 200);
    assert_eq!(idle[0].read(&mut [0]).await.unwrap(), 0, "the oldest one was closed");
    // The master was served without waiting for the idle connections to time out.
    let still_open = idle[UNAUTHORIZED_MAX - 1].try_read(&mut [0]).unwrap_err();
    assert_eq!(still_open.kind(), std::io::ErrorKind::WouldBlock);
}

#[actix::test]
async fn only_an_experiment_of_a_master_crashes_a_component() {
    let agent = Agent::start().await;
    let experiment = "POST /components/v1/streaming/crash\nx-remote-experiment: 1";
    for (caller, line, expected) in [
        (Caller::Anonymous, "GET /components/v1", 401),
        (Caller::Token("valid:create-proxy"), experiment, 403),
        (MASTER, "POST /components/v1/streaming/crash", 403),
        (MASTER, "GET /components/v1/streaming/crash", 405),
        (MASTER, "POST /components/v1/none/crash\nx-remote-experiment: 1", 404),
        (MASTER, experiment, 202),
    ] {
        assert_eq!(agent.status(caller, line).await, expected, "{line}");
    }

    let list = agent.send(Caller::Token("valid:get-proxy"), "GET /components/v1").await;
    assert!(list.contains(r#""restarts":1"#), "{list}");
}

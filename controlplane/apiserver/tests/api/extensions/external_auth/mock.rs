//! An HTTPS server on loopback that records requests and responds with the result of a function.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use rustls_pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

pub(super) struct Request {
    pub path: String,
    pub authorization: String,
    pub has_client_certificate: bool,
    pub body: Value,
}

pub(super) struct Mock {
    pub url: String,
    pub certificate_pem: String,
    key_pem: String,
    pub requests: watch::Sender<Vec<Arc<Request>>>,
    /// While this is true, the server sends no response.
    pub is_paused: watch::Sender<bool>,
    _serving: AbortOnDropHandle<()>,
}

impl Mock {
    /// Starts a server. `respond` gets the server's URL and a request, and returns `None` for a 503 response.
    pub(super) async fn start(respond: impl Fn(&str, &Request) -> Option<Value> + Send + Sync + 'static) -> Self {
        let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        let chain = [certified.cert.der().clone()];
        let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der()).into();
        let mut config = trierarch_apiserver::server::tls_config(chain.to_vec(), key, &chain).expect("TLS");
        config.alpn_protocols.clear();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("an address"));
        let (requests, is_paused) = (watch::Sender::new(Vec::new()), watch::Sender::new(false));
        let shared = Arc::new((url.clone(), respond, requests.clone(), is_paused.clone()));
        let serve = move |tcp| {
            let (handshake, shared) = (acceptor.accept(tcp), Arc::clone(&shared));
            async move {
                let tls = handshake.await?;
                let has_client_certificate = tls.get_ref().1.peer_certificates().is_some();
                let (url, respond, requests, is_paused) = &*shared;
                let handle = |request: hyper::Request<hyper::body::Incoming>| async move {
                    let (head, body) = request.into_parts();
                    let authorization = head.headers.get("authorization").and_then(|value| value.to_str().ok());
                    let request = Arc::new(Request {
                        path: head.uri.path().to_owned(),
                        authorization: authorization.unwrap_or_default().to_owned(),
                        has_client_certificate,
                        body: serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default(),
                    });
                    requests.send_modify(|all| all.push(Arc::clone(&request)));
                    is_paused.subscribe().wait_for(|is_paused| !is_paused).await?;
                    let body = respond(url, &request);
                    let response = hyper::Response::builder().status(if body.is_some() { 200 } else { 503 });
                    anyhow::Ok(response.body(Full::new(Bytes::from(body.unwrap_or_default().to_string())))?)
                };
                let builder = hyper::server::conn::http1::Builder::new();
                let service = hyper::service::service_fn(handle);
                anyhow::Ok(builder.serve_connection(TokioIo::new(tls), service).await?)
            }
        };
        let serving = tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                tokio::spawn(Box::pin(serve(tcp)));
            }
        });
        Self {
            url,
            certificate_pem: certified.cert.pem(),
            key_pem: certified.signing_key.serialize_pem(),
            requests,
            is_paused,
            _serving: AbortOnDropHandle::new(serving),
        }
    }

    pub(super) fn request_count(&self) -> usize {
        self.requests.borrow().len()
    }

    pub(super) fn last_request(&self) -> Arc<Request> {
        Arc::clone(self.requests.borrow().last().expect("a request"))
    }

    /// Writes a kubeconfig for this server, with a token and a client certificate, and returns its path.
    pub(super) fn kubeconfig(&self, dir: &Path) -> PathBuf {
        let config = json!({
            "current-context": "hook",
            "contexts": [{"name": "hook", "context": {"cluster": "hook", "user": "master"}}],
            "clusters": [{"name": "hook", "cluster": {"server": format!("{}/review", self.url), "certificate-authority": "hook.crt"}}],
            "users": [{"name": "master", "user": {"token": "of-the-master", "client-certificate": "hook.crt", "client-key": "hook.key"}}],
        });
        for (name, text) in [
            ("hook.crt", &self.certificate_pem),
            ("hook.key", &self.key_pem),
            ("hook.yaml", &config.to_string()),
        ] {
            std::fs::write(dir.join(name), text).expect("written");
        }
        dir.join("hook.yaml")
    }
}

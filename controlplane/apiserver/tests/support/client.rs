//! An HTTP client for an API server: either the test server, using its certificates, or any server described by a
//! kubeconfig.

use std::sync::Arc;

use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};

use super::Standalone;

/// A response whose body has not been read yet.
pub(crate) type Response = hyper::Response<hyper::body::Incoming>;

/// A connection after its handshake.
pub(crate) type Connection = tokio_rustls::client::TlsStream<tokio::net::TcpStream>;

/// The credentials with which a request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Who {
    /// The administrator.
    Admin,
    /// An anonymous caller, without a certificate or token.
    Anonymous,
}

/// A client for one API server.
#[derive(Clone)]
pub(crate) struct Client {
    host: String,
    port: u16,
    authenticated: Arc<rustls::ClientConfig>,
    anonymous: Arc<rustls::ClientConfig>,
    token: Option<String>,
}

impl Client {
    /// Creates a client for a test server.
    pub(crate) fn of(server: &Standalone) -> Self {
        let address = server.handle.addresses()[0];
        let mut roots = rustls::RootCertStore::empty();
        roots.add(server.ca.clone()).expect("a valid CA certificate");
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(server.admin_key.clone()));
        let admin = builder()
            .with_root_certificates(roots.clone())
            .with_client_auth_cert(vec![server.admin.clone()], key);
        Self {
            host: address.ip().to_string(),
            port: address.port(),
            authenticated: Arc::new(admin.expect("a client certificate")),
            anonymous: Arc::new(builder().with_root_certificates(roots).with_no_client_auth()),
            token: None,
        }
    }

    /// Returns a client for the same server that presents this client certificate.
    #[must_use]
    pub(crate) fn with_certificate(
        &self,
        server: &Standalone,
        certificate: CertificateDer<'static>,
        key: Vec<u8>,
    ) -> Self {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(server.ca.clone()).expect("a valid CA certificate");
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key));
        let admin = builder()
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)
            .expect("a client certificate");
        Self {
            authenticated: Arc::new(admin),
            ..self.clone()
        }
    }

    /// Creates a client from a kubeconfig that contains a token. The server's certificate is not verified.
    pub(crate) fn of_kubeconfig(path: &str) -> Self {
        let text = std::fs::read_to_string(path).expect("the kubeconfig");
        let config: serde_json::Value = serde_yaml::from_str(&text).expect("a kubeconfig in YAML");
        let server = config["clusters"][0]["cluster"]["server"].as_str().expect("a server");
        let (host, port) = server.trim_start_matches("https://").rsplit_once(':').expect("a port");
        let token = config["users"][0]["user"]["token"]
            .as_str()
            .expect("a token")
            .to_owned();
        let insecure_config = builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(trierarch_tls::AnyServer))
            .with_no_client_auth();
        let insecure_config = Arc::new(insecure_config);
        Self {
            host: host.to_owned(),
            port: port.parse().expect("a port number"),
            authenticated: Arc::clone(&insecure_config),
            anonymous: insecure_config,
            token: Some(token),
        }
    }

    /// Returns the administrator's bearer token, if the client uses one instead of a certificate.
    pub(crate) fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Opens a TLS connection without sending a request. `protocol` is `h2` or `http/1.1`.
    ///
    /// # Errors
    /// Returns an error if the connection or the TLS handshake fails.
    pub(crate) async fn connect(&self, who: Who, protocol: &str) -> anyhow::Result<Connection> {
        let mut config = rustls::ClientConfig::clone(if who == Who::Admin {
            &self.authenticated
        } else {
            &self.anonymous
        });
        config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        let tcp = tokio::net::TcpStream::connect((self.host.as_str(), self.port)).await?;
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from(self.host.clone())?;
        Ok(tokio_rustls::TlsConnector::from(Arc::new(config))
            .connect(name, tcp)
            .await?)
    }

    /// Sends a request over a new connection.
    ///
    /// # Errors
    /// Returns an error if the TLS handshake fails or the server does not respond.
    pub(crate) async fn send(
        &self,
        who: Who,
        method: &str,
        path: &str,
        headers: &[(String, String)],
        body: bytes::Bytes,
    ) -> anyhow::Result<Response> {
        let config = if who == Who::Admin {
            &self.authenticated
        } else {
            &self.anonymous
        };
        let tcp = tokio::net::TcpStream::connect((self.host.as_str(), self.port)).await?;
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from(self.host.clone())?;
        let tls = tokio_rustls::TlsConnector::from(Arc::clone(config))
            .connect(name, tcp)
            .await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tls)).await?;
        tokio::spawn(connection);
        let mut request = hyper::Request::builder()
            .method(method)
            .uri(path)
            .header("host", "localhost");
        if let Some(token) = self.token.as_ref().filter(|_| who == Who::Admin) {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        for (name, value) in headers {
            request = request.header(name, value);
        }
        Ok(sender.send_request(request.body(Full::new(body))?).await?)
    }
}

/// Reads the rest of a response body.
///
/// # Errors
/// Returns an error if the connection breaks.
pub(crate) async fn whole(response: Response) -> anyhow::Result<bytes::Bytes> {
    Ok(response.into_body().collect().await?.to_bytes())
}

/// Reads `wanted` lines of a response body, or fewer if the body ends first.
///
/// # Errors
/// Returns an error if the connection breaks.
pub(crate) async fn lines(response: Response, wanted: usize) -> anyhow::Result<Vec<String>> {
    let mut body = response.into_body();
    let mut text = Vec::new();
    while text.iter().filter(|byte| **byte == b'\n').count() < wanted {
        match body.frame().await {
            Some(frame) => text.extend_from_slice(&frame?.into_data().unwrap_or_default()),
            None => break,
        }
    }
    Ok(String::from_utf8(text)?
        .lines()
        .take(wanted)
        .map(str::to_owned)
        .collect())
}

fn builder() -> rustls::ConfigBuilder<rustls::ClientConfig, rustls::WantsVerifier> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
}

//! The API client. It keeps one HTTP/2 connection per master and fails over to the next master when one is unreachable.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use trierarch_api::{ApiError, Reason};

use crate::freshness::Freshness;
use crate::route::{Connections, Route};
use crate::servers::Servers;

/// Provides the bearer token. It is called before each request, so the token can rotate.
pub type TokenSource = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// The connection settings of a [`Client`].
#[derive(Clone)]
pub struct Config {
    /// Base URLs, such as `https://10.131.0.11:6443`, which are tried in order.
    pub servers: Vec<String>,
    /// The trusted CAs and the client certificate (see [`crate::tls::config`]).
    pub tls: Arc<rustls::ClientConfig>,
    /// The bearer token, for clients that do not authenticate with a certificate.
    pub token: Option<TokenSource>,
    /// The value of the `User-Agent` header.
    pub user_agent: String,
    /// The timeout of requests that do not set their own.
    pub timeout: Duration,
}

/// The error of a failed request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The server rejected the request with a `Status`.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// No server responded. Unless `unsent` is true, a write may or may not have been applied.
    #[error("cannot reach {server}: {reason}")]
    Transport {
        /// The server's base URL.
        server: String,
        /// The cause of the failure.
        reason: String,
        /// True if the request was never sent, so that a retry is safe.
        unsent: bool,
    },
    /// The response could not be decoded.
    #[error("cannot decode the response: {0}")]
    Decode(String),
    /// The client configuration is invalid.
    #[error("invalid client configuration: {0}")]
    Config(String),
}

impl Error {
    /// Returns the `Status` reason if the server rejected the request.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Api(error) => Some(error.reason),
            _ => None,
        }
    }

    /// Returns true if the server responded with 404 `NotFound`.
    pub fn is_not_found(&self) -> bool {
        self.reason() == Some(Reason::NotFound)
    }

    /// Returns true if the server responded with 409 `Conflict`, which means that the object has changed.
    pub fn is_conflict(&self) -> bool {
        self.reason() == Some(Reason::Conflict)
    }
}

/// The format of a patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchKind {
    /// JSON Patch (RFC 6902).
    Json,
    /// JSON Merge Patch (RFC 7386).
    Merge,
    /// Kubernetes strategic merge patch.
    Strategic,
    /// Server-side apply.
    Apply,
}

impl PatchKind {
    /// Returns the media type for the `Content-Type` header.
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json-patch+json",
            Self::Merge => "application/merge-patch+json",
            Self::Strategic => "application/strategic-merge-patch+json",
            Self::Apply => "application/apply-patch+yaml",
        }
    }
}

/// An HTTP request to the API server.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The HTTP method. The default is GET.
    pub method: http::Method,
    /// Path and query, such as `/api/v1/pods?limit=5`.
    pub path: String,
    /// `Content-Type` of the body.
    pub content_type: Option<String>,
    /// The `Accept` header. The default is JSON.
    pub accept: Option<String>,
    /// Additional headers.
    pub headers: Vec<(String, String)>,
    pub body: Option<Bytes>,
    /// Overrides the client's default timeout. If this is `None`, a streaming request has no timeout.
    pub timeout: Option<Duration>,
}

impl Request {
    pub fn get(path: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            ..Self::default()
        }
    }

    /// Creates a request with a JSON body.
    pub fn json(method: http::Method, path: impl Into<String>, body: &Value) -> Self {
        Self {
            method,
            path: path.into(),
            content_type: Some("application/json".to_owned()),
            body: Some(Bytes::from(body.to_string())),
            ..Self::default()
        }
    }
}

/// An HTTP response with its complete body.
#[derive(Clone, Debug)]
pub struct Response {
    /// HTTP status.
    pub status: http::StatusCode,
    /// The response headers, including `Warning`.
    pub headers: http::HeaderMap,
    pub body: Bytes,
}

struct Inner {
    config: Config,
    route: Route,
    http: reqwest::Client,
    /// The connections that are used instead of `http` when the route is not direct.
    routed_connections: Connections,
    servers: Arc<Mutex<Servers>>,
    freshness: Freshness,
}

/// A Kubernetes API client. It is cheap to clone, and clones share connections.
#[derive(Clone)]
pub struct Client(Arc<Inner>);

impl Client {
    /// Creates a client for the configured servers. Connections are opened on first use.
    ///
    /// # Errors
    /// Returns [`Error::Config`] if no server is configured or the TLS configuration is invalid.
    pub fn new(config: Config) -> Result<Self, Error> {
        Self::with_route(config, Route::default())
    }

    /// Creates a client that connects to the servers through `route`.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::new`].
    pub fn with_route(config: Config, route: Route) -> Result<Self, Error> {
        let servers = Servers::new(&config.servers).ok_or_else(|| Error::Config("no server address".to_owned()))?;
        Self::from_parts(config, route, Arc::new(Mutex::new(servers)))
    }

    /// Creates a client for use on another Tokio runtime, because a connection belongs to the runtime that opened it.
    /// Both clients share the server list.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::new`].
    pub fn with_own_connections(&self, timeout: Duration) -> Result<Self, Error> {
        Self::from_parts(
            Config {
                timeout,
                ..self.0.config.clone()
            },
            self.0.route.clone(),
            Arc::clone(&self.0.servers),
        )
    }

    fn from_parts(config: Config, route: Route, servers: Arc<Mutex<Servers>>) -> Result<Self, Error> {
        let mut tls = (*config.tls).clone();
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .no_proxy()
            .user_agent(config.user_agent.clone())
            .connect_timeout(Duration::from_secs(3))
            .pool_idle_timeout(Duration::from_secs(90))
            // TCP keepalive detects a dead host within 5 s, without waking a process on either side.
            .tcp_keepalive(Duration::from_secs(2))
            .tcp_keepalive_interval(Duration::from_secs(1))
            .tcp_user_timeout(Duration::from_secs(5))
            // HTTP/2 pings detect a server process that hangs.
            .http2_keep_alive_interval(Duration::from_secs(15))
            .http2_keep_alive_timeout(Duration::from_secs(3))
            .http2_keep_alive_while_idle(false)
            .http2_adaptive_window(true)
            .build()
            .map_err(|e| Error::Config(format_error_chain(&e)))?;
        Ok(Self(Arc::new(Inner {
            config,
            route,
            http,
            routed_connections: Connections::default(),
            servers,
            freshness: Freshness::default(),
        })))
    }

    /// Returns the tracker of the reflectors that use this client or its clones.
    pub fn freshness(&self) -> Freshness {
        self.0.freshness.clone()
    }

    /// Returns the client's configuration.
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// Returns the route to the servers.
    pub fn route(&self) -> &Route {
        &self.0.route
    }

    /// Returns the configured server that is currently tried first, ignoring discovered servers.
    pub fn server(&self) -> &str {
        let configured = &self.0.config.servers;
        self.servers()
            .iter()
            .find_map(|next| configured.iter().find(|server| *server == next))
            .unwrap_or(&configured[0])
    }

    /// Returns the server that is currently tried first, whether configured or discovered.
    pub fn current_server(&self) -> String {
        self.0.servers.lock().first().to_owned()
    }

    /// Returns all known servers in the order in which they are tried.
    pub fn servers(&self) -> Vec<String> {
        self.0.servers.lock().all()
    }

    /// Adds the addresses of live masters. They are tried next if the current server fails.
    pub fn learn_servers(&self, live_servers: &[String]) {
        self.0.servers.lock().learn(live_servers, &self.0.config.servers);
    }

    /// Makes the next request start with the next server.
    pub fn next_server(&self) {
        self.server_failed(&self.current_server());
    }

    pub(crate) fn server_failed(&self, server: &str) {
        self.0.servers.lock().mark_failed(server);
    }

    async fn send(&self, request: &Request, timeout: Option<Duration>) -> Result<reqwest::Response, Error> {
        let mut last_error = None;
        for server in self.servers() {
            let began = tokio::time::Instant::now();
            let outcome = self.send_to(&server, request, timeout).await;
            let status = outcome.as_ref().ok().map(reqwest::Response::status);
            crate::observer::report(&request.method, status, began.elapsed());
            match outcome {
                Err(Error::Transport { server, reason, unsent }) => {
                    self.server_failed(&server);
                    let is_safe_to_retry = unsent || request.method == http::Method::GET;
                    last_error = Some(Error::Transport { server, reason, unsent });
                    if !is_safe_to_retry {
                        break;
                    }
                }
                other => return other,
            }
        }
        Err(last_error.unwrap_or_else(|| Error::Config("no server address".to_owned())))
    }

    async fn send_to(
        &self,
        server: &str,
        request: &Request,
        timeout: Option<Duration>,
    ) -> Result<reqwest::Response, Error> {
        let url = format!("{}{}", server.trim_end_matches('/'), request.path);
        let mut builder = self.0.http.request(request.method.clone(), &url);
        builder = builder.header("Accept", request.accept.as_deref().unwrap_or("application/json"));
        if let Some(content_type) = &request.content_type {
            builder = builder.header("Content-Type", content_type);
        }
        for (name, value) in self.0.route.headers.iter().chain(&request.headers) {
            builder = builder.header(name, value);
        }
        if let Some(token) = self.0.config.token.as_ref().and_then(|source| source()) {
            builder = builder.bearer_auth(token);
        }
        if let Some(body) = &request.body {
            builder = builder.body(body.clone());
        }
        if let Some(timeout) = timeout {
            builder = builder.timeout(timeout);
        }
        if !self.0.route.is_direct() {
            let request = builder
                .header("User-Agent", &self.0.config.user_agent)
                .build()
                .map_err(|e| Error::Config(format_error_chain(&e)))?;
            return Box::pin(
                self.0
                    .routed_connections
                    .send(&self.0.route, &self.0.config.tls, server, request),
            )
            .await;
        }
        builder.send().await.map_err(|e| Error::Transport {
            server: server.to_owned(),
            unsent: e.is_connect(),
            reason: format_error_chain(&e),
        })
    }

    /// Sends a request and reads the whole response, regardless of its status code.
    ///
    /// # Errors
    /// Returns [`Error::Transport`] if no server responds.
    pub async fn raw(&self, request: Request) -> Result<Response, Error> {
        let timeout = request.timeout.unwrap_or(self.0.config.timeout);
        let response = self.send(&request, Some(timeout)).await?;
        let (status, headers) = (response.status(), response.headers().clone());
        let body = response.bytes().await.map_err(|e| Error::Transport {
            server: self.current_server(),
            reason: format_error_chain(&e),
            unsent: false,
        })?;
        Ok(Response { status, headers, body })
    }

    /// Like [`Client::raw`], but treats a status code of 400 or above as an error.
    ///
    /// # Errors
    /// Returns [`Error::Api`] for such a status code and [`Error::Transport`] if no server responds.
    pub async fn request(&self, request: Request) -> Result<Response, Error> {
        let response = self.raw(request).await?;
        if response.status.as_u16() < 400 {
            Ok(response)
        } else {
            Err(error_from_response(response.status, &response.body))
        }
    }

    /// Sends a request and returns the response body as a stream.
    ///
    /// # Errors
    /// Returns [`Error::Api`] or [`Error::Transport`] if the request fails. Later errors appear in the stream as
    /// `std::io::Error`.
    pub async fn stream(
        &self,
        request: Request,
    ) -> Result<impl Stream<Item = Result<Bytes, std::io::Error>> + Send + Unpin + use<>, Error> {
        let timeout = request.timeout;
        let response = self.send(&request, timeout).await?;
        let status = response.status();
        if status.as_u16() >= 400 {
            let body = response.bytes().await.unwrap_or_default();
            return Err(error_from_response(status, &body));
        }
        Ok(Box::pin(
            response
                .bytes_stream()
                .map_err(|e| std::io::Error::other(format_error_chain(&e))),
        ))
    }

    async fn request_json<T: DeserializeOwned>(&self, request: Request) -> Result<T, Error> {
        let response = self.request(request).await?;
        serde_json::from_slice(&response.body).map_err(|e| Error::Decode(e.to_string()))
    }

    /// Reads the object at a path.
    ///
    /// # Errors
    /// Returns the errors of [`Client::request`], or [`Error::Decode`] if the response cannot be decoded.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.request_json(Request::get(path)).await
    }

    /// Creates an object in the collection at `path` and returns the stored object.
    ///
    /// # Errors
    /// Returns the errors of [`Client::request`], or [`Error::Decode`] if the response cannot be decoded.
    pub async fn create<T: DeserializeOwned>(&self, path: &str, object: &Value) -> Result<T, Error> {
        self.request_json(Request::json(http::Method::POST, path, object)).await
    }

    /// Replaces the object at `path` and returns the stored object.
    ///
    /// # Errors
    /// Returns the errors of [`Client::request`], or [`Error::Decode`] if the response cannot be decoded.
    pub async fn replace<T: DeserializeOwned>(&self, path: &str, object: &Value) -> Result<T, Error> {
        self.request_json(Request::json(http::Method::PUT, path, object)).await
    }

    /// Patches the object at `path` and returns the stored object.
    ///
    /// # Errors
    /// Returns the errors of [`Client::request`], or [`Error::Decode`] if the response cannot be decoded.
    pub async fn patch<T: DeserializeOwned>(&self, path: &str, kind: PatchKind, patch: &Value) -> Result<T, Error> {
        let mut request = Request::json(http::Method::PATCH, path, patch);
        request.content_type = Some(kind.content_type().to_owned());
        self.request_json(request).await
    }

    /// Deletes the object (or collection) at a path; `options` is a `DeleteOptions`.
    ///
    /// # Errors
    /// Returns the errors of [`Client::request`], or [`Error::Decode`] if the response cannot be decoded.
    pub async fn delete(&self, path: &str, options: Option<&Value>) -> Result<Value, Error> {
        let mut request = Request {
            method: http::Method::DELETE,
            path: path.to_owned(),
            ..Request::default()
        };
        if let Some(options) = options {
            request.content_type = Some("application/json".to_owned());
            request.body = Some(Bytes::from(options.to_string()));
        }
        self.request_json(request).await
    }
}

fn error_from_response(status: http::StatusCode, body: &[u8]) -> Error {
    let parsed: Value = serde_json::from_slice(body).unwrap_or_default();
    if parsed["kind"] == "Status" {
        return Error::Api(ApiError::from_status(&parsed, status.as_u16()));
    }
    let mut error = ApiError::from_status(&Value::Null, status.as_u16());
    error.message = String::from_utf8_lossy(body).trim().to_owned();
    if error.message.is_empty() {
        error.message = status.to_string();
    }
    Error::Api(error)
}

/// Finds the TLS handshake error, which is nested inside the connection's I/O errors.
fn find_tls_error<'e>(error: &'e (dyn std::error::Error + 'static)) -> Option<&'e rustls::Error> {
    error
        .downcast_ref()
        .or_else(|| find_tls_error(error.downcast_ref::<std::io::Error>()?.get_ref()?))
}

/// If the server's certificate has expired, returns the message that other Kubernetes clients print in that case.
fn expired_certificate_message(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let tls = find_tls_error(error)?;
    let rustls::Error::InvalidCertificate(rustls::CertificateError::ExpiredContext { time, not_after }) = tls else {
        return None;
    };
    let to_timestamp = |time: &rustls_pki_types::UnixTime| {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX)
    };
    Some(format!(
        "tls: failed to verify certificate: x509: certificate has expired or is not yet valid: current time {} is after {}",
        to_timestamp(time),
        to_timestamp(not_after)
    ))
}

/// Formats an error with all its sources, because reqwest keeps the actual cause there.
pub(crate) fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        if let Some(message) = expired_certificate_message(inner) {
            return message;
        }
        let inner_text = inner.to_string();
        if !text.contains(&inner_text) {
            text.push_str(": ");
            text.push_str(&inner_text);
        }
        source = inner.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_certificate_message_matches_other_clients() {
        let time = |seconds| rustls_pki_types::UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let expired_error = rustls::CertificateError::ExpiredContext {
            time: time(1_795_653_727),
            not_after: time(1_609_459_200),
        };
        let error = std::io::Error::other(std::io::Error::other(rustls::Error::InvalidCertificate(expired_error)));
        let expected = "tls: failed to verify certificate: x509: certificate has expired or is not yet valid: \
                        current time 2026-11-26T00:42:07Z is after 2021-01-01T00:00:00Z";
        assert_eq!(expired_certificate_message(&error).as_deref(), Some(expected));
        assert_eq!(expired_certificate_message(&std::io::Error::other("else")), None);
    }
}

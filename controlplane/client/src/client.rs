//! The API client. It keeps one HTTP/2 connection per master and fails over to the next master when one fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use futures::{Stream, TryStreamExt};
use serde::de::DeserializeOwned;
use serde_json::Value;
use trierarch_api::ApiError;

pub use crate::error::Error;
use crate::error::format_error_chain;
use crate::failover::{self, Choice, Failover, NoResponse};
use crate::freshness::Freshness;
use crate::pool::Pool;
use crate::route::{Connections, Route};
use crate::servers::Servers;

/// The timeout of a request that only serves to choose a master.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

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
    pool: Pool,
    /// The connections that are used instead of `pool` when the route is not direct.
    routed_connections: Connections,
    failover: Arc<Failover>,
    may_discover: AtomicBool,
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
        Self::from_parts(config, route, Arc::new(Failover::new(servers)))
    }

    /// Creates a client for use on another Tokio runtime, because a connection belongs to the runtime that opened it.
    /// Both clients share the server list.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::new`].
    pub fn with_own_connections(&self, timeout: Duration) -> Result<Self, Error> {
        let config = Config {
            timeout,
            ..self.0.config.clone()
        };
        let client = Self::from_parts(config, self.0.route.clone(), Arc::clone(&self.0.failover))?;
        if self.0.may_discover.load(Ordering::Relaxed) {
            client.allow_discovery();
        }
        Ok(client)
    }

    fn from_parts(config: Config, route: Route, failover: Arc<Failover>) -> Result<Self, Error> {
        Ok(Self(Arc::new(Inner {
            pool: Pool::new(&config, failover.choice().has_alternatives)?,
            config,
            route,
            routed_connections: Connections::default(),
            failover,
            may_discover: AtomicBool::new(false),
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
        self.0.failover.choice().server
    }

    /// Returns all known servers in the order in which they are tried.
    pub fn servers(&self) -> Vec<String> {
        self.0.failover.servers()
    }

    /// Adds the addresses of live masters. They are tried next if the current server fails.
    pub fn learn_servers(&self, live_servers: &[String]) {
        self.0.failover.live_servers.store(Arc::new(live_servers.to_vec()));
        self.0
            .failover
            .update(|servers| servers.learn(live_servers, &self.0.config.servers));
    }

    /// Returns the addresses that were last passed to [`Client::learn_servers`].
    pub fn live_servers(&self) -> Vec<String> {
        self.0.failover.live_servers.load().to_vec()
    }

    /// Makes the next request start with the next server.
    pub fn next_server(&self) {
        self.server_failed(&self.current_server());
    }

    /// Lets the client ask a master that cannot serve current data for the addresses of the other masters. That needs the
    /// permission to read `/raft/v1/status`.
    pub fn allow_discovery(&self) {
        self.0.may_discover.store(true, Ordering::Relaxed);
    }

    /// Makes `server` the current server if it is ready, and returns whether it is. Reflectors follow within seconds.
    pub async fn move_to(&self, server: &str) -> bool {
        let response = self
            .send_to(server, &Request::get("/readyz"), Some(PROBE_TIMEOUT))
            .await;
        let is_ready = response.is_ok_and(|response| response.status().is_success());
        if is_ready {
            self.0.failover.update(|servers| servers.prefer(server));
        }
        is_ready
    }

    /// Completes a few seconds after the client has stopped using `server`. Long operations use this to start again
    /// on the new server.
    pub async fn left_server(&self, server: &str) {
        let from = Choice {
            server: server.to_owned(),
            ..self.0.failover.choice()
        };
        self.0.failover.changed(&from).await;
    }

    pub(crate) fn failover(&self) -> &Failover {
        &self.0.failover
    }

    pub(crate) fn server_failed(&self, server: &str) {
        self.0.failover.update(|servers| servers.mark_failed(server));
    }

    /// Tries the servers in turn, and returns a response and the server that sent it. `timeout` applies to each attempt
    /// including its body, and `head_timeout` to each wait for the response's head.
    async fn send(
        &self,
        request: &Request,
        timeout: Option<Duration>,
        head_timeout: Option<Duration>,
    ) -> Result<(reqwest::Response, String), Error> {
        let (mut failures, mut refused, mut refusal) = (Vec::<NoResponse>::new(), Vec::new(), None);
        let has_alternatives = self.0.failover.choice().has_alternatives;
        let is_refusal = |response: &reqwest::Response| {
            failover::is_refusal(response.status(), response.headers())
                || (has_alternatives && failover::is_unavailable_read(request, response.status()))
        };
        while let Some(server) = self
            .servers()
            .into_iter()
            .find(|server| !refused.contains(server) && failures.iter().all(|failure| failure.server != *server))
        {
            match self.attempt(&server, request, timeout, head_timeout).await {
                Ok(response) if is_refusal(&response) => {
                    if response.status() == http::StatusCode::UNAUTHORIZED {
                        self.0.pool.authenticate_again();
                    } else if refused.is_empty() && request.path.starts_with("/api") {
                        Box::pin(self.discover(&server)).await;
                    }
                    refused.push(server.clone());
                    // The body is read now, because the request's timeout may pass during the next attempts.
                    let (status, headers) = (response.status(), response.headers().clone());
                    let body = tokio::time::timeout(PROBE_TIMEOUT, response.bytes()).await;
                    let mut kept = http::Response::new(body.ok().and_then(Result::ok).unwrap_or_default());
                    (*kept.status_mut(), *kept.headers_mut()) = (status, headers);
                    refusal.get_or_insert((kept.into(), server));
                }
                Ok(response) => {
                    self.0.failover.served(&refused);
                    return Ok((response, server));
                }
                Err(Error::Transport { reason, unsent, .. }) => {
                    self.server_failed(&server);
                    failures.push(NoResponse { server, reason, unsent });
                    if !unsent && request.method != http::Method::GET {
                        return Err(failover::combine(failures));
                    }
                }
                Err(error) => return Err(error),
            }
        }
        self.0.failover.all_failed();
        refusal.ok_or_else(|| failover::combine(failures))
    }

    /// Sends a request to one server, and reports it to the process's observer.
    async fn attempt(
        &self,
        server: &str,
        request: &Request,
        timeout: Option<Duration>,
        head_timeout: Option<Duration>,
    ) -> Result<reqwest::Response, Error> {
        let began = tokio::time::Instant::now();
        let outcome = tokio::select! {
            outcome = self.send_to(server, request, timeout) => outcome,
            Some(()) = OptionFuture::from(head_timeout.map(tokio::time::sleep)) => Err(Error::Transport {
                server: server.to_owned(),
                reason: "timed out waiting for the response".to_owned(),
                unsent: false,
            }),
        };
        let status = outcome.as_ref().ok().map(reqwest::Response::status);
        crate::observer::report(&request.method, status, began.elapsed());
        outcome
    }

    /// Adds the masters that `server` knows to the server list, if discovery is allowed. Failures are ignored.
    async fn discover(&self, server: &str) -> Option<()> {
        if !self.0.may_discover.load(Ordering::Relaxed) {
            return None;
        }
        let request = Request::get("/raft/v1/status");
        let response = self.send_to(server, &request, Some(PROBE_TIMEOUT)).await.ok()?;
        let status: Value = serde_json::from_slice(&response.bytes().await.ok()?).ok()?;
        let others: Vec<String> = status["members"]
            .as_array()?
            .iter()
            .filter(|member| status.get("node_id").is_none_or(|own_id| member["id"] != *own_id))
            .filter_map(|member| Some(format!("https://{}", member["api_address"].as_str()?)))
            .collect();
        self.learn_servers(&others);
        Some(())
    }

    /// Records that a response was cut off, and returns the cause.
    fn body_failed(&self, server: &str, error: &reqwest::Error) -> String {
        self.server_failed(server);
        format_error_chain(error)
    }

    async fn send_to(
        &self,
        server: &str,
        request: &Request,
        timeout: Option<Duration>,
    ) -> Result<reqwest::Response, Error> {
        let url = format!("{}{}", server.trim_end_matches('/'), request.path);
        let http = self
            .0
            .pool
            .get(&self.0.config, self.0.failover.choice().has_alternatives)?;
        let mut builder = http.request(request.method.clone(), &url);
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
        let (response, server) = self.send(&request, Some(timeout), None).await?;
        let (status, headers) = (response.status(), response.headers().clone());
        let body = response.bytes().await.map_err(|e| Error::Transport {
            reason: self.body_failed(&server, &e),
            server,
            unsent: false,
        })?;
        Ok(Response { status, headers, body })
    }

    /// Like [`Client::raw`], but treats a status code of 400 or above as an error.
    ///
    /// # Errors
    /// Returns [`Error::Api`] for such a status code and [`Error::Transport`] if no server responds. Returns
    /// [`Error::Config`] for a write whose path has the segment `.` or `..`, and for a deletion with an empty segment.
    pub async fn request(&self, request: Request) -> Result<Response, Error> {
        crate::path_check::check(&request.method, &request.path)?;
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
        Ok(self.open_stream(request, None).await?.0)
    }

    /// Like [`Client::stream`], with a timeout for the response's head. Also returns the server that sends the stream.
    pub(crate) async fn open_stream(
        &self,
        request: Request,
        head_timeout: Option<Duration>,
    ) -> Result<
        (
            impl Stream<Item = Result<Bytes, std::io::Error>> + Send + Unpin + use<>,
            String,
        ),
        Error,
    > {
        crate::path_check::check(&request.method, &request.path)?;
        let (response, server) = self.send(&request, request.timeout, head_timeout).await?;
        let status = response.status();
        if status.as_u16() >= 400 {
            let body = response.bytes().await.unwrap_or_default();
            return Err(error_from_response(status, &body));
        }
        let (client, source) = (self.clone(), server.clone());
        let body = response
            .bytes_stream()
            .map_err(move |e| std::io::Error::other(client.body_failed(&source, &e)));
        Ok((Box::pin(body), server))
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

//! Upgraded connections for exec, attach and port-forward. Each WebSocket uses a dedicated connection.

use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::http::{HeaderName, HeaderValue};
use tokio_tungstenite::tungstenite::{Error as SocketError, Message};
use trierarch_api::ApiError;

use crate::client::Client;
use crate::error::{Error, format_error_chain};
use crate::failover::{self, NoResponse};
use crate::route::{Address, Stream};

/// A WebSocket to a master.
pub type Socket = WebSocketStream<Stream>;

/// A WebSocket message.
pub type Frame = Message;

impl Client {
    /// Opens a WebSocket at `path`, offering `protocols` in order of preference. Returns the socket and the subprotocol
    /// that the server chose.
    ///
    /// # Errors
    /// Returns [`Error::Api`] if the server rejects the upgrade and [`Error::Transport`] if it does not respond.
    pub async fn websocket(&self, path: &str, protocols: &[&str]) -> Result<(Socket, String), Error> {
        let (mut failures, mut refused, mut refusal) = (Vec::new(), Vec::new(), None);
        for server in self.servers() {
            let outcome =
                tokio::time::timeout(self.config().timeout, self.websocket_at(&server, path, protocols)).await;
            match outcome.unwrap_or_else(|_elapsed| Err(timeout_error(&server))) {
                Ok(opened) => {
                    self.failover().served(&refused);
                    return Ok(opened);
                }
                Err(Error::Api(error)) if error.retry_after_seconds.is_some() => {
                    refused.push(server);
                    refusal.get_or_insert(Error::Api(error));
                }
                Err(Error::Transport { server, reason, unsent }) => {
                    self.server_failed(&server);
                    failures.push(NoResponse { server, reason, unsent });
                    if !unsent {
                        return Err(failover::combine(failures));
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Err(refusal.unwrap_or_else(|| failover::combine(failures)))
    }

    /// Internal: opens a connection for HTTP/1.1 to the first server that is reachable, and returns it with that
    /// server's URL. The caller adds the token and the route's headers to its requests.
    ///
    /// # Errors
    /// Returns [`Error::Transport`] if no server is reachable.
    #[doc(hidden)]
    pub async fn open_connection(&self, keepalive: Option<std::time::Duration>) -> Result<(Stream, String), Error> {
        let mut failures = Vec::new();
        for server in self.servers() {
            let address = Address::parse(&server).map_err(Error::Config)?;
            let tls = &self.config().tls;
            let opening = Box::pin(
                self.route()
                    .open_with_keepalive(&address, tls, &[b"http/1.1"], keepalive),
            );
            let reason = match opening.await {
                Ok((stream, _)) => return Ok((stream, server)),
                Err(error) => format_error_chain(&error),
            };

            self.server_failed(&server);
            failures.push(NoResponse {
                server,
                reason,
                unsent: true,
            });
        }
        Err(failover::combine(failures))
    }

    async fn websocket_at(&self, server: &str, path: &str, protocols: &[&str]) -> Result<(Socket, String), Error> {
        let transport_error = |unsent: bool, reason: String| Error::Transport {
            server: server.to_owned(),
            reason,
            unsent,
        };
        let address = Address::parse(server).map_err(Error::Config)?;
        let opening = Box::pin(self.route().open(&address, &self.config().tls, &[b"http/1.1"]));
        let (stream, _) = opening
            .await
            .map_err(|e| transport_error(true, format_error_chain(&e)))?;
        // The server URL may include a path prefix.
        let host_and_prefix = server
            .split_once("://")
            .map_or(server, |(_scheme, rest)| rest)
            .trim_end_matches('/');
        let scheme = if address.secure { "wss" } else { "ws" };
        let mut request = format!("{scheme}://{host_and_prefix}{path}")
            .into_client_request()
            .map_err(|e| Error::Config(e.to_string()))?;
        let headers = request.headers_mut();
        let header_value = |text: &str| HeaderValue::from_str(text).map_err(|e| Error::Config(e.to_string()));
        headers.insert("Sec-WebSocket-Protocol", header_value(&protocols.join(", "))?);
        headers.insert("User-Agent", header_value(&self.config().user_agent)?);
        for (name, text) in &self.route().headers {
            headers.append(
                HeaderName::try_from(name).map_err(|e| Error::Config(e.to_string()))?,
                header_value(text)?,
            );
        }
        if let Some(token) = self.config().token.as_ref().and_then(|source| source()) {
            headers.insert("Authorization", header_value(&format!("Bearer {token}"))?);
        }
        match tokio_tungstenite::client_async(request, stream).await {
            Ok((socket, response)) => {
                let subprotocol = response
                    .headers()
                    .get("Sec-WebSocket-Protocol")
                    .and_then(|v| v.to_str().ok())
                    .unwrap_or_default()
                    .to_owned();
                Ok((socket, subprotocol))
            }
            Err(SocketError::Http(response)) => {
                let code = response.status().as_u16();
                let is_refusal = failover::is_refusal(response.status(), response.headers());
                let body = response.into_body().unwrap_or_default();
                let status = serde_json::from_slice(&body).unwrap_or_default();
                let mut error = ApiError::from_status(&status, code);
                error.retry_after_seconds = is_refusal.then_some(1);
                if error.message.is_empty() {
                    error.message = String::from_utf8_lossy(&body).trim().to_owned();
                }
                Err(Error::Api(error))
            }
            Err(error) => Err(transport_error(false, error.to_string())),
        }
    }
}

fn timeout_error(server: &str) -> Error {
    Error::Transport {
        server: server.to_owned(),
        reason: "timed out waiting for the upgrade".to_owned(),
        unsent: false,
    }
}

//! Sends requests over connections that a [`Route`] opens. reqwest opens its own connections, and supports neither
//! overriding the TLS server name nor using different CAs for a proxy and for the server behind it.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use http::header::{HOST, PROXY_AUTHORIZATION};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use reqwest::Body;
use rustls::ClientConfig;
use tokio::time::Instant;
use trierarch_transport::connection::{Http1, Http2};

use super::{Address, Proxy, Route, with_open_timeout};
use crate::error::{Error, format_error_chain};

/// The idle time after which an HTTP/2 ping is sent, and also the timeout for its response. Proxies drop idle
/// connections silently.
const PING_TIME: Duration = Duration::from_secs(15);

/// The HTTP/2 connections by server. With HTTP/1, each request opens its own connection.
#[derive(Default)]
pub(crate) struct Connections(tokio::sync::Mutex<HashMap<String, http2::SendRequest<Body>>>);

enum Sender {
    Http2(http2::SendRequest<Body>),
    Http1(http1::SendRequest<Body>),
    /// A connection to a forward proxy, with the value of `Proxy-Authorization`.
    Forwarded(http1::SendRequest<Body>, Option<String>),
}

impl Connections {
    /// Sends a request and returns the response. The request's timeout also covers the response body.
    pub(crate) async fn send(
        &self,
        route: &Route,
        tls: &ClientConfig,
        server: &str,
        request: reqwest::Request,
    ) -> Result<reqwest::Response, Error> {
        let transport_error = |unsent| {
            move |error: io::Error| Error::Transport {
                server: server.to_owned(),
                reason: format_error_chain(&error),
                unsent,
            }
        };
        let deadline = request.timeout().map(|timeout| Instant::now() + *timeout);
        let address = Address::parse(server).map_err(Error::Config)?;
        let request = http::Request::try_from(request).map_err(|error| Error::Config(format_error_chain(&error)))?;
        let sender = with_deadline(deadline, self.sender(route, tls, &address))
            .await
            .map_err(transport_error(true))?;
        let (head, body) = with_deadline(deadline, sender.send(request))
            .await
            .map_err(transport_error(false))?
            .into_parts();
        let body_stream = reqwest::Response::from(http::Response::new(Body::wrap(body)))
            .bytes_stream()
            .map_err(io::Error::other)
            .boxed();
        let pieces = futures::stream::try_unfold(body_stream, move |mut pieces| async move {
            io::Result::Ok(
                with_deadline(deadline, pieces.try_next())
                    .await?
                    .map(|chunk| (chunk, pieces)),
            )
        });
        Ok(http::Response::from_parts(head, Body::wrap_stream(pieces)).into())
    }

    async fn sender(&self, route: &Route, tls: &ClientConfig, server: &Address) -> io::Result<Sender> {
        if let Some(proxy) = route
            .proxy
            .as_ref()
            .filter(|proxy| !server.secure && Proxy::forwards_plain_http(proxy))
        {
            return Ok(Sender::Forwarded(
                http1_handshake(with_open_timeout(proxy.dial()).await?).await?,
                proxy.authorization(),
            ));
        }
        let mut connections = self.0.lock().await;
        if let Some(sender) = connections
            .get(&server.to_string())
            .filter(|sender| !sender.is_closed())
        {
            return Ok(Sender::Http2(sender.clone()));
        }
        let (stream, is_http2) = route.open(server, tls, &[b"h2", b"http/1.1"]).await?;
        if !is_http2 {
            return Ok(Sender::Http1(http1_handshake(stream).await?));
        }
        let settings = Http2::default().long_lived(PING_TIME);
        let sender = settings.open(Box::new(stream)).await.map_err(io::Error::other)?;
        connections.insert(server.to_string(), sender.clone());
        Ok(Sender::Http2(sender))
    }
}

impl Sender {
    async fn send(self, mut request: http::Request<Body>) -> io::Result<http::Response<Incoming>> {
        let host = request
            .uri()
            .authority()
            .map_or("", |authority| authority.as_str())
            .parse()
            .map_err(io::Error::other)?;
        let response = match self {
            Self::Http2(mut sender) => sender.send_request(request).await,
            Self::Http1(mut sender) => {
                request.headers_mut().insert(HOST, host);
                *request.uri_mut() = request
                    .uri()
                    .path_and_query()
                    .cloned()
                    .map(http::Uri::from)
                    .unwrap_or_default();
                sender.send_request(request).await
            }
            Self::Forwarded(mut sender, authorization) => {
                request.headers_mut().insert(HOST, host);
                if let Some(header_value) = authorization {
                    request
                        .headers_mut()
                        .insert(PROXY_AUTHORIZATION, header_value.parse().map_err(io::Error::other)?);
                }
                sender.send_request(request).await
            }
        };
        response.map_err(io::Error::other)
    }
}

async fn http1_handshake(stream: super::Stream) -> io::Result<http1::SendRequest<Body>> {
    Http1::default().open(Box::new(stream)).await.map_err(io::Error::other)
}

async fn with_deadline<T>(deadline: Option<Instant>, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    match deadline {
        Some(deadline) => tokio::time::timeout_at(deadline, work)
            .await
            .unwrap_or_else(|_late| Err(io::ErrorKind::TimedOut.into())),
        None => work.await,
    }
}

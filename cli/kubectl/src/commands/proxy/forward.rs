//! Forwards a request to the API server. Bodies are streamed, and upgraded connections are joined.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::Context as _;
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri, Version};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use trierarch_client::Client;
use trierarch_transport::connection::Http1;

use super::response::Response;

/// The connection to the server that the requests of one client share, with that server's URL.
pub(super) type Connection = tokio::sync::Mutex<Option<(SendRequest<Incoming>, Uri)>>;

/// How the proxy reaches the API server.
pub(super) struct Upstream {
    pub(super) client: Client,
    pub(super) keepalive: Option<Duration>,
    pub(super) uses_server_path: bool,
}

impl Upstream {
    /// Sends the request with `target` as its path and query.
    pub(super) async fn forward(
        &self,
        connection: &Connection,
        mut request: Request<Incoming>,
        target: &str,
    ) -> anyhow::Result<Response> {
        let mut idle = connection.lock().await;
        let (mut sender, server) = match idle.take().filter(|(sender, _)| sender.is_ready()) {
            Some(open) => open,
            None => Box::pin(self.connect()).await?,
        };

        let prefix = if self.uses_server_path {
            server.path().trim_end_matches('/')
        } else {
            ""
        };
        let host: HeaderValue = server
            .authority()
            .context("the server's URL has no host")?
            .as_str()
            .parse()?;
        *request.uri_mut() = format!("{prefix}{target}").parse()?;
        *request.version_mut() = Version::HTTP_11;
        remove_connection_headers(request.headers_mut());
        request.headers_mut().insert(HOST, host);
        self.add_identity(request.headers_mut())?;

        let client_side = hyper::upgrade::on(&mut request);
        let mut response = sender.send_request(request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            tokio::spawn(join(client_side, hyper::upgrade::on(&mut response)));
        } else {
            *idle = Some((sender, server));
        }

        remove_connection_headers(response.headers_mut());
        Ok(response.map(|body| body.map_err(std::io::Error::other).boxed_unsync()))
    }

    async fn connect(&self) -> anyhow::Result<(SendRequest<Incoming>, Uri)> {
        let (stream, server) = self.client.open_connection(self.keepalive).await?;
        let sender = Http1::default().open::<Incoming>(Box::new(stream)).await?;
        Ok((sender, server.parse()?))
    }

    /// Adds the user's credentials unless the request has its own. A request cannot override `--as`.
    fn add_identity(&self, headers: &mut HeaderMap) -> anyhow::Result<()> {
        let config = self.client.config();
        let mut own = HeaderMap::new();
        for (name, value) in &self.client.route().headers {
            own.append(HeaderName::try_from(name)?, HeaderValue::from_str(value)?);
        }

        if headers.contains_key(AUTHORIZATION) {
            own.remove(AUTHORIZATION);
        } else if let Some(token) = config.token.as_ref().and_then(|source| source()) {
            own.insert(AUTHORIZATION, HeaderValue::from_str(&format!("Bearer {token}"))?);
        }
        if !headers.contains_key(USER_AGENT) {
            own.insert(USER_AGENT, HeaderValue::from_str(&config.user_agent)?);
        }

        if own.contains_key("impersonate-user") {
            remove_matching(headers, |name| name.starts_with("impersonate-"));
        }
        headers.extend(own);
        Ok(())
    }
}

/// Removes the headers that apply to one connection only, except for an upgrade. `Spec:` RFC 9110, section 7.6.1.
fn remove_connection_headers(headers: &mut HeaderMap) {
    let options: HashSet<String> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|list| list.split(','))
        .map(|option| option.trim().to_ascii_lowercase())
        .collect();
    let protocol = headers.remove(UPGRADE).filter(|_| options.contains("upgrade"));

    if headers.remove(TRANSFER_ENCODING).is_some() {
        headers.remove(CONTENT_LENGTH);
    }
    remove_matching(headers, |name| {
        options.contains(name) || name.starts_with("proxy-") || matches!(name, "connection" | "keep-alive" | "te")
    });

    if let Some(protocol) = protocol {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol);
    }
}

fn remove_matching(headers: &mut HeaderMap, matches: impl Fn(&str) -> bool) {
    let names: Vec<HeaderName> = headers.keys().filter(|name| matches(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

async fn join(client: OnUpgrade, server: OnUpgrade) -> anyhow::Result<()> {
    let mut client = TokioIo::new(client.await?);
    let mut server = TokioIo::new(server.await?);
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}

//! Non-default ways to connect to a server: through a proxy, with another TLS server name, or with additional headers.

mod connections;
mod proxy;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub(crate) use self::connections::Connections;
pub use self::proxy::{Proxy, ProxyError};

/// The total timeout for the TCP connection, the proxy tunnel and the handshakes. client-go uses the same value for the
/// TCP connection alone.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// How requests reach a server. The default is a direct connection.
#[derive(Clone, Default)]
pub struct Route {
    pub proxy: Option<Proxy>,
    /// The name to send in SNI and to expect in the server's certificate, instead of the URL's host.
    pub server_name: Option<String>,
    /// Headers sent with every request, including upgrade requests.
    pub headers: Vec<(String, String)>,
}

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Duplex for T {}

/// A connection, with or without TLS and proxy layers.
pub type Stream = Box<dyn Duplex>;

/// The address of a server or proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// Whether the connection uses TLS.
    pub(crate) secure: bool,
    /// The host name or IP address. An IPv6 address has no brackets.
    host: String,
    port: u16,
}

impl Route {
    pub(crate) fn is_direct(&self) -> bool {
        self.proxy.is_none() && self.server_name.is_none()
    }

    /// Connects to the server, offering `protocols` through ALPN. Returns the connection and whether HTTP/2 was
    /// negotiated.
    pub(crate) async fn open(
        &self,
        server: &Address,
        tls: &ClientConfig,
        protocols: &[&[u8]],
    ) -> io::Result<(Stream, bool)> {
        self.open_with_keepalive(server, tls, protocols, None).await
    }

    /// Like [`Route::open`], but a connection without a proxy sends TCP keepalive probes after this idle time.
    pub(crate) async fn open_with_keepalive(
        &self,
        server: &Address,
        tls: &ClientConfig,
        protocols: &[&[u8]],
        keepalive: Option<Duration>,
    ) -> io::Result<(Stream, bool)> {
        with_open_timeout(async {
            let stream = match &self.proxy {
                Some(proxy) => proxy.tunnel(server).await?,
                None => server.dial_with_keepalive(keepalive).await?,
            };
            if !server.secure {
                return Ok((stream, false));
            }
            handshake(
                stream,
                self.server_name.as_deref().unwrap_or(&server.host),
                tls,
                protocols,
            )
            .await
        })
        .await
    }
}

impl Address {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let url = reqwest::Url::parse(text).map_err(|error| format!("{text:?} is not a valid URL: {error}"))?;
        Self::from_url(&url, 80).ok_or_else(|| format!("no host in {text}"))
    }

    /// Extracts the address from a URL. `port` is the default for schemes without a well-known port.
    fn from_url(url: &reqwest::Url, port: u16) -> Option<Self> {
        let host = url.host_str()?.trim_matches(['[', ']']).to_owned();
        Some(Self {
            secure: url.scheme() == "https",
            host,
            port: url.port_or_known_default().unwrap_or(port),
        })
    }

    async fn dial(&self) -> io::Result<Stream> {
        self.dial_with_keepalive(None).await
    }

    async fn dial_with_keepalive(&self, keepalive: Option<Duration>) -> io::Result<Stream> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        // Disables Nagle's algorithm, because exec sends small frames that must not be delayed.
        stream.set_nodelay(true)?;
        if let Some(time) = keepalive {
            socket2::SockRef::from(&stream).set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(time))?;
        }
        Ok(Box::new(stream))
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&trierarch_transport::authority(&self.host, self.port))
    }
}

async fn with_open_timeout<T>(opening: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(OPEN_TIMEOUT, opening)
        .await
        .unwrap_or_else(|_late| Err(io::ErrorKind::TimedOut.into()))
}

async fn handshake(stream: Stream, name: &str, tls: &ClientConfig, protocols: &[&[u8]]) -> io::Result<(Stream, bool)> {
    let mut tls = tls.clone();
    tls.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(tls)).connect(name, stream).await?;
    let http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    Ok((Box::new(stream), http2))
}

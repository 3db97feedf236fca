//! Tunnels through proxies. `Spec:` RFC 9110, CONNECT; RFC 1928 and 1929, SOCKS5 and its username/password
//! authentication.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use trierarch_transport::{Rewound, upgrade};

use super::{Address, Stream, handshake};
use crate::tls::TlsError;

/// An HTTP, HTTPS or SOCKS5 proxy.
#[derive(Clone)]
pub struct Proxy {
    address: Address,
    socks: bool,
    /// The user name and password.
    credentials: Option<(Vec<u8>, Vec<u8>)>,
    /// The TLS configuration for an HTTPS proxy.
    tls: Option<Arc<ClientConfig>>,
}

/// An invalid proxy URL. The message omits the URL, because it may contain a password.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error("the proxy address must be a URL with a host")]
    Address,
    #[error("unsupported proxy scheme {0:?}, must be http, https, or socks5")]
    Scheme(String),
    #[error(transparent)]
    Trust(#[from] TlsError),
}

impl Proxy {
    /// Parses an `http://`, `https://` or `socks5://` proxy URL, which may include `NAME:METHOD_PASSWORD@`.
    /// `tls_config` is called only for an HTTPS proxy.
    ///
    /// # Errors
    /// Returns [`ProxyError`] if the URL is invalid, its scheme is unsupported or `tls_config` fails.
    pub fn parse(text: &str, tls_config: impl FnOnce() -> Result<ClientConfig, TlsError>) -> Result<Self, ProxyError> {
        let url = reqwest::Url::parse(text).map_err(|_why| ProxyError::Address)?;
        let socks = match url.scheme() {
            "http" | "https" => false,
            "socks5" | "socks5h" => true,
            other => return Err(ProxyError::Scheme(other.to_owned())),
        };
        let address = Address::from_url(&url, 1080).ok_or(ProxyError::Address)?;
        let percent_decode = |text: &str| percent_encoding::percent_decode_str(text).collect();
        let login = (!url.username().is_empty()).then(|| {
            (
                percent_decode(url.username()),
                percent_decode(url.password().unwrap_or_default()),
            )
        });
        let tls = address.secure.then(tls_config).transpose()?.map(Arc::new);
        Ok(Self {
            address,
            socks,
            credentials: login,
            tls,
        })
    }

    /// Returns true if plain HTTP requests are forwarded without a tunnel. Most HTTP proxies allow tunnels only to TLS
    /// ports.
    pub(super) fn forwards_plain_http(&self) -> bool {
        !self.socks
    }

    /// The value of `Proxy-Authorization`.
    pub(super) fn authorization(&self) -> Option<String> {
        let (name, password) = self.credentials.as_ref()?;
        Some(format!(
            "Basic {}",
            base64::engine::general_purpose::STANDARD.encode([name, &b":"[..], password].concat())
        ))
    }

    /// Connects to the proxy itself.
    pub(super) async fn dial(&self) -> io::Result<Stream> {
        let dialing = async {
            let stream = self.address.dial().await?;
            match &self.tls {
                Some(tls) => Ok(handshake(stream, &self.address.host, tls, &[]).await?.0),
                None => Ok(stream),
            }
        };
        dialing.await.map_err(|error| self.connect_error(&error))
    }

    /// Opens a tunnel to a server. The proxy resolves the server's name.
    pub(super) async fn tunnel(&self, server: &Address) -> io::Result<Stream> {
        let mut stream = self.dial().await?;
        let connected = if self.socks {
            self.socks_connect(&mut stream, server).await.map(|()| stream)
        } else {
            self.http_connect(stream, server).await
        };
        connected.map_err(|error| self.connect_error(&error))
    }

    fn connect_error(&self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("proxyconnect {}: {error}", self.address))
    }

    async fn http_connect(&self, mut stream: Stream, server: &Address) -> io::Result<Stream> {
        let authorization = self.authorization();
        let response = upgrade::connect(&mut stream, &server.host, server.port, authorization.as_deref()).await?;
        if !response.is_accepted {
            return Err(io::Error::other(response.status_text.escape_debug().to_string()));
        }
        Ok(Box::new(Rewound::new(response.rest, stream)))
    }

    async fn socks_connect(&self, stream: &mut Stream, server: &Address) -> io::Result<()> {
        const METHOD_NO_AUTH: u8 = 0;
        const METHOD_PASSWORD: u8 = 2;
        send(
            stream,
            if self.credentials.is_some() {
                &[5, 2, METHOD_NO_AUTH, METHOD_PASSWORD]
            } else {
                &[5, 1, METHOD_NO_AUTH]
            },
        )
        .await?;
        match (stream.read_u16().await?.to_be_bytes(), &self.credentials) {
            ([5, METHOD_NO_AUTH], _) => {}
            ([5, METHOD_PASSWORD], Some((name, password))) => {
                send(
                    stream,
                    &[vec![1], length_prefixed(name)?, length_prefixed(password)?].concat(),
                )
                .await?;
                if stream.read_u16().await?.to_be_bytes()[1] != 0 {
                    return Err(io::Error::other("the proxy rejected the user name and password"));
                }
            }
            ([5, _], _) => {
                return Err(io::Error::other(
                    "the proxy requires credentials that its URL does not provide",
                ));
            }
            _ => return Err(io::Error::other("the proxy's response is not SOCKS5")),
        }
        let host = match server.host.parse() {
            Ok(IpAddr::V4(address)) => [&[1], &address.octets()[..]].concat(),
            Ok(IpAddr::V6(address)) => [&[4], &address.octets()[..]].concat(),
            Err(_a_name) => [vec![3], length_prefixed(server.host.as_bytes())?].concat(),
        };
        send(stream, &[&[5, 1, 0], &host[..], &server.port.to_be_bytes()].concat()).await?;
        let bound_address_bytes = match stream.read_u32().await?.to_be_bytes() {
            [5, 0, _, 1] => 4,
            [5, 0, _, 4] => 16,
            [5, 0, _, 3] => usize::from(stream.read_u8().await?),
            [_, code, ..] => {
                return Err(io::Error::other(format!(
                    "the proxy failed to connect to {server} (SOCKS5 reply {code})"
                )));
            }
        };
        stream.read_exact(&mut vec![0; bound_address_bytes + 2]).await.map(drop)
    }
}

async fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Prefixes `bytes` with their length as one byte.
fn length_prefixed(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let count = u8::try_from(bytes.len())
        .map_err(|_long| io::Error::other("SOCKS5 names and passwords are limited to 255 bytes"))?;
    Ok([&[count], bytes].concat())
}

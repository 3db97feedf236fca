//! The start of a connection that the node redirected to the proxy: its original destination selects a port, and its
//! TLS server name a listener. A connection without either is closed.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use http::{Request, StatusCode};
use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::server::{StartHandshake, TlsStream};
use tokio_util::either::Either;

use super::socket::Lent;
use crate::client::Entrance;
use crate::failure::BoxError;
use crate::forward::Proxy;
use crate::gateway::Action;
use crate::ports::Protocol;
use crate::{headers, tunnel};

const HELLO_BYTES_MAX: usize = 64 << 10;
/// rustls has room for this much beyond an incomplete record of the largest size.
const READ_BYTES: usize = 2048;

type Stream = Either<Lent, Box<TlsStream<Lent>>>;

pub(super) enum Opened {
    Http(Stream, Entrance),
    Relay(Relay),
}

pub(super) struct Relay {
    client: Stream,
    /// What has already been read from a stream that stays encrypted.
    received: Vec<u8>,
    server_name: String,
    action: Arc<Action>,
}

pub(super) async fn open(mut socket: Lent, proxy: &Proxy) -> Option<Opened> {
    let destination = socket.original_destination().ok()?;
    let (gateway, is_tls) =
        (proxy.routes.load().ports.port(destination)).map(|port| (Arc::clone(&port.gateway), port.is_tls))?;
    let mut entrance = Entrance {
        destination,
        gateway,
        server_name: None,
    };
    if !is_tls {
        return Some(Opened::Http(Either::Left(socket), entrance));
    }
    let (hello, received) = read_hello(&mut socket).await?;
    let server_name = headers::host_name(hello.client_hello().server_name().unwrap_or_default()).into_owned();
    let (config, action) = {
        let routes = proxy.routes.load();
        let listener = routes.ports.port_of(&entrance)?.listener(&server_name)?;
        match listener.protocol {
            Protocol::Http => return None,
            Protocol::Https => (Some(listener.tls.clone()?), None),
            Protocol::TlsTerminate => (Some(listener.tls.clone()?), Some(listener.stream_action(&server_name)?)),
            Protocol::TlsPassthrough => (None, Some(listener.stream_action(&server_name)?)),
        }
    };
    let (client, received) = match config {
        Some(config) => {
            let stream = StartHandshake::from_parts(hello, socket)
                .into_stream(config)
                .await
                .ok()?;
            (Either::Right(Box::new(stream)), Vec::new())
        }
        None => (Either::Left(socket), received),
    };
    Some(match action {
        Some(action) => Opened::Relay(Relay {
            client,
            received,
            server_name,
            action,
        }),
        None => {
            entrance.server_name = Some(server_name);
            Opened::Http(client, entrance)
        }
    })
}

/// Returns the ClientHello, which may span packets and records, and all bytes that were read.
async fn read_hello(socket: &mut Lent) -> Option<(Accepted, Vec<u8>)> {
    let (mut acceptor, mut received, mut buffer) = (Acceptor::default(), Vec::new(), [0; READ_BYTES]);
    while received.len() < HELLO_BYTES_MAX {
        let count = socket.read(&mut buffer).await.ok().filter(|count| *count > 0)?;
        let mut rest = &buffer[..count];
        received.extend(rest);
        while !rest.is_empty() {
            acceptor.read_tls(&mut rest).ok().filter(|count| *count > 0)?;
        }
        if let Some(hello) = acceptor.accept().ok()? {
            return Some((hello, received));
        }
    }
    None
}

impl Relay {
    /// Copies the stream to a backend and back. Metrics and the access log show it as a `CONNECT` request.
    pub(super) async fn run(self, proxy: &Proxy, address: IpAddr) -> Result<(), BoxError> {
        let request = Request::connect("/")
            .header(http::header::HOST, self.server_name)
            .body(())?;
        let mut record = proxy.telemetry.start(&request, address, true);
        record.set_route(&self.action.metrics);
        let (action, is_encrypted) = (self.action, matches!(self.client, Either::Left(_)));
        let connected = async move { action.backend(action.choose())?.connect(is_encrypted).await };
        let (mut backend, lease) = connected.await.map_err(|failure| {
            record.set_status(failure.describe().0);
            io::Error::from(io::ErrorKind::NotConnected)
        })?;
        record.set_status(StatusCode::OK);
        if let Some(address) = lease.endpoint.pod_address() {
            record.set_endpoint(address);
        }
        backend.write_all(&{ self.received }).await?;
        Ok(tunnel::copy(self.client, backend, tunnel::HALF_CLOSED_IDLE).await?)
    }
}

//! A client's socket, which is lent to hyper and closed carefully when hyper or a tunnel has finished with it.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::net::{SendFlags, sendmsg, sockopt};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// TCP keepalive: the idle time before the first probe, and the interval between probes.
const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(15));
/// How long a client may leave probes unanswered, or accept none of the data that is waiting for it.
const UNRESPONSIVE_MILLIS: u32 = 120_000;
/// How long a closing connection discards input: without any arriving, and in total.
const LINGER: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));

/// Sends its socket back when it is dropped.
pub(super) struct Lent(Option<(TcpStream, oneshot::Sender<TcpStream>)>);

pub(super) fn lend(tcp: TcpStream) -> io::Result<(Lent, oneshot::Receiver<TcpStream>)> {
    tcp.set_nodelay(true)?;
    // Otherwise an idle WebSocket would stay open forever after its client has lost power or network.
    sockopt::set_socket_keepalive(&tcp, true)?;
    sockopt::set_tcp_keepidle(&tcp, KEEPALIVE.0)?;
    sockopt::set_tcp_keepintvl(&tcp, KEEPALIVE.1)?;
    sockopt::set_tcp_user_timeout(&tcp, UNRESPONSIVE_MILLIS)?;
    let (sender, receiver) = oneshot::channel();
    Ok((Lent(Some((tcp, sender))), receiver))
}

/// Closes a socket once the client has stopped sending. Closing with unread input would reset the connection, and a
/// client whose upload was refused would not see the response (`Spec:` RFC 9112, 9.6).
pub(super) async fn close(mut tcp: TcpStream) {
    let _already_closed = tcp.shutdown().await;
    let mut buffer = Vec::with_capacity(8 << 10);
    let discard = async {
        while let Ok(Ok(1..)) = timeout(LINGER.0, tcp.read_buf(&mut buffer)).await {
            buffer.clear();
        }
    };
    let _still_sending = timeout(LINGER.1, discard).await;
}

impl Lent {
    /// Returns the address to which the client connected, before any redirect.
    pub(super) fn original_destination(&mut self) -> io::Result<SocketAddr> {
        let tcp = &*Pin::new(self).tcp();
        let local = tcp.local_addr()?;
        let original = match local {
            SocketAddr::V4(_) => sockopt::ip_original_dst(tcp).map(SocketAddr::V4),
            // The flow label and the scope would keep the address from matching the table.
            SocketAddr::V6(_) => sockopt::ipv6_original_dst(tcp).map(|to| (*to.ip(), to.port()).into()),
        };
        // A connection that the kernel does not track was not redirected.
        Ok(original.unwrap_or(local))
    }

    fn tcp(self: Pin<&mut Self>) -> Pin<&mut TcpStream> {
        Pin::new(&mut self.get_mut().0.as_mut().expect("only drop takes the socket").0)
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let Some((tcp, owner)) = self.0.take() {
            let _closed_at_once = owner.send(tcp);
        }
    }
}

impl AsyncRead for Lent {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.tcp().poll_read(context, buffer)
    }
}

impl AsyncWrite for Lent {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.tcp().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // Tokio would call `writev`, which also passes through the kernel's checks for files.
        let tcp = &*self.tcp();
        loop {
            ready!(tcp.poll_write_ready(context))?;
            let send = || Ok(sendmsg(tcp, slices, &mut Default::default(), SendFlags::NOSIGNAL)?);
            match tcp.try_io(Interest::WRITABLE, send) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp().poll_shutdown(context)
    }
}

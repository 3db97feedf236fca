//! The agent's half of [`trierarch_api::ping`]. A thread of its own answers: a node whose agent is busy is not a lost node.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::sync::{Notify, watch};
use trierarch_api::ping;

/// Without a ping for so long the agent renews its Lease by itself, in time for the leader's 2.5 s.
const LATE: Duration = Duration::from_millis(1400);
/// After so many of these times in a row the connection is given up.
const LATE_MAX: u32 = 5;
const RENEWAL_WAIT: Duration = Duration::from_secs(2);

/// What the threads that answer and the one of the Lease know of each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pings {
    /// On so many connections pings come in time: a former leader may still have one. News of the same number is a [`ping::RENEW`].
    pub(crate) leaders: watch::Sender<usize>,
    /// The last renewal has failed. A node that cannot use the API does not answer.
    pub(crate) is_cut_off: Arc<std::sync::atomic::AtomicBool>,
    /// Asks for a renewal now.
    pub(crate) wanted: Arc<Notify>,
    /// The uptime at which the last successful renewal began.
    pub(crate) renewed: watch::Sender<Duration>,
}

impl Pings {
    /// Has the Lease renewed, and returns when it is, or should have been.
    pub(crate) async fn renew(&self) {
        let (asked, mut renewed) = (crate::fence::uptime(), self.renewed.subscribe());
        self.wanted.notify_one();
        drop(tokio::time::timeout(RENEWAL_WAIT, renewed.wait_for(|began| *began >= asked)).await);
    }

    /// Takes a connection off its runtime, and answers on it.
    pub(crate) fn take(self, connection: Upgraded) -> io::Result<()> {
        let parts = connection.downcast::<TokioIo<tokio_rustls::server::TlsStream<tokio::net::TcpStream>>>();
        let (tcp, tls) = parts.map_err(|_other| ErrorKind::Unsupported)?.io.into_inner().into_inner();
        let tcp = tcp.into_std()?;
        tcp.set_nonblocking(false)?;
        tcp.set_read_timeout(Some(LATE))?;
        tcp.set_write_timeout(Some(LATE))?;
        crate::threads::detach(move || {
            crate::threads::raise_priority();
            self.answer(rustls::StreamOwned::new(tls, tcp));
        });
        Ok(())
    }

    fn answer(&self, mut stream: impl Read + Write) {
        let (mut counts, mut late, mut byte) = (false, 0, [0]);
        while late < LATE_MAX {
            late = match stream.read_exact(&mut byte) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => late + 1,
                Ok(()) if self.is_cut_off.load(std::sync::atomic::Ordering::Relaxed) => LATE_MAX,
                read => read.and_then(|()| stream.write_all(&byte)).and_then(|()| stream.flush()).map_or(LATE_MAX, |()| 0),
            };
            let counted = std::mem::replace(&mut counts, late == 0);
            if counts != counted || (counts && byte == [ping::RENEW]) {
                self.leaders.send_modify(|leaders| *leaders = *leaders + usize::from(counts) - usize::from(counted));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    fn connect(pings: &Pings, late: Option<Duration>) -> UnixStream {
        let (pings, (leader, node)) = (pings.clone(), UnixStream::pair().unwrap());
        node.set_read_timeout(late).unwrap();
        std::thread::spawn(move || pings.answer(node));
        leader
    }

    fn is_answered(leader: &mut UnixStream, byte: u8) -> bool {
        leader.write_all(&[byte]).and_then(|()| leader.read_exact(&mut [0])).is_ok()
    }

    #[tokio::test]
    async fn the_lease_is_renewed_when_the_leader_asks_and_when_it_falls_silent() {
        let pings = Pings::default();
        let (mut leaders, mut leader) = (pings.leaders.subscribe(), connect(&pings, None));
        assert!(is_answered(&mut leader, ping::PING));
        leaders.wait_for(|leaders| *leaders == 1).await.unwrap();
        assert!(is_answered(&mut leader, ping::PING) && is_answered(&mut leader, ping::PING));
        assert!(!leaders.has_changed().unwrap());
        assert!(is_answered(&mut leader, ping::RENEW) && is_answered(&mut leader, ping::PING));
        assert!(leaders.borrow_and_update().has_changed());

        let mut silent = connect(&pings, Some(LATE));
        assert!(is_answered(&mut silent, ping::PING));
        leaders.changed().await.unwrap();
        drop(leader);
        leaders.wait_for(|leaders| *leaders == 0).await.unwrap();
    }

    #[test]
    fn a_node_that_cannot_use_the_api_does_not_answer() {
        let pings = Pings { is_cut_off: Arc::new(true.into()), ..Pings::default() };
        assert!(!is_answered(&mut connect(&pings, None), ping::PING));
    }
}

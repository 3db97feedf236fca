//! Lets the rest of the agent ask the current DNS server for a pod's failed lookups.

use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::{Mutex, mpsc, oneshot};
use trierarch_network::dns::failures::Failure;

const WAITING_MAX: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Inquiries {
    sender: mpsc::Sender<Inquiry>,
    receiver: Mutex<mpsc::Receiver<Inquiry>>,
}

pub(crate) struct Inquiry {
    pub(super) client: IpAddr,
    pub(super) period: Duration,
    pub(super) response: oneshot::Sender<Vec<Failure>>,
}

impl Default for Inquiries {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        Self {
            sender,
            receiver: Mutex::new(receiver),
        }
    }
}

impl Inquiries {
    /// Returns a client's failures in the period that ends now, or `None` if the server does not respond in time.
    pub(crate) async fn failures(&self, client: IpAddr, period: Duration) -> Option<Vec<Failure>> {
        let (response, received) = oneshot::channel();
        let inquiry = Inquiry {
            client,
            period,
            response,
        };
        self.sender.try_send(inquiry).ok()?;
        tokio::time::timeout(TIMEOUT, received).await.ok()?.ok()
    }

    pub(super) async fn next(&self) -> Option<Inquiry> {
        self.receiver.lock().await.recv().await
    }
}

//! Decides when a request goes on to the next master, and tracks which master a client uses.
//!
//! A client sends all its requests to one master. It changes to the next one when the master does not respond, or when
//! the master refuses a request that the next one then serves. Watches follow a moment later.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::client::Request;
use crate::error::Error;
use crate::servers::Servers;

/// Work on a former master continues for a random one to three times this long. The client may return in that time,
/// and the nodes of one master do not all reconnect together.
const FOLLOW_DELAY: Duration = Duration::from_secs(1);

/// Returns whether a response says that this master did not execute the request, and that another one might.
///
/// As in client-go, a 503 permits the repetition of a write only if it has a `Retry-After` header. A master that is out
/// of date responds with 401 to credentials that it does not know yet.
pub(crate) fn is_refusal(status: StatusCode, headers: &HeaderMap) -> bool {
    status == StatusCode::UNAUTHORIZED
        || (status == StatusCode::SERVICE_UNAVAILABLE && headers.contains_key(http::header::RETRY_AFTER))
}

/// Returns whether a read of objects has failed on this master with a 503 of any kind. A master whose KMS plugin fails
/// sends no `Retry-After`, so that kubectl shows the reason. A read is safe to repeat without that header.
pub(crate) fn is_unavailable_read(request: &Request, status: StatusCode) -> bool {
    status == StatusCode::SERVICE_UNAVAILABLE && request.method == http::Method::GET && request.path.starts_with("/api")
}

/// A server that did not respond.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NoResponse {
    pub(crate) server: String,
    pub(crate) reason: String,
    pub(crate) unsent: bool,
}

/// Returns one error that names every server. The text does not depend on the order in which they were tried.
pub(crate) fn combine(mut failures: Vec<NoResponse>) -> Error {
    failures.sort();
    let unsent = failures.iter().all(|failure| failure.unsent);
    let mut failures = failures.into_iter();
    let Some(NoResponse { server, mut reason, .. }) = failures.next() else {
        return Error::Config("no server address".to_owned());
    };
    for other in failures {
        reason.push_str(&format!("; cannot reach {}: {}", other.server, other.reason));
    }
    Error::Transport { server, reason, unsent }
}

/// The server that a client tries first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) server: String,
    pub(crate) has_alternatives: bool,
}

impl Choice {
    fn of(servers: &Servers) -> Self {
        Self {
            server: servers.first().to_owned(),
            has_alternatives: servers.len() > 1,
        }
    }
}

/// The server list that a client shares with its copies on other runtimes.
pub(crate) struct Failover {
    servers: Mutex<Servers>,
    /// The servers that were most recently reported as alive.
    pub(crate) live_servers: ArcSwap<Vec<String>>,
    choice: watch::Sender<Choice>,
    /// Whether the last request was refused or failed on every server.
    is_outage: AtomicBool,
    outage_ended: Notify,
}

impl Failover {
    pub(crate) fn new(servers: Servers) -> Self {
        Self {
            choice: watch::Sender::new(Choice::of(&servers)),
            servers: Mutex::new(servers),
            live_servers: ArcSwap::default(),
            is_outage: AtomicBool::new(false),
            outage_ended: Notify::new(),
        }
    }

    pub(crate) fn choice(&self) -> Choice {
        self.choice.borrow().clone()
    }

    pub(crate) fn servers(&self) -> Vec<String> {
        self.servers.lock().all()
    }

    /// Changes the server list.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Servers)) {
        let mut servers = self.servers.lock();
        change(&mut servers);
        let choice = Choice::of(&servers);
        self.choice
            .send_if_modified(|known| std::mem::replace(known, choice) != *known);
    }

    /// Records that a request was refused or failed on every server.
    pub(crate) fn all_failed(&self) {
        self.is_outage.store(true, Ordering::Relaxed);
    }

    /// Records that a server has served a request, after the servers in `refused` did not.
    pub(crate) fn served(&self, refused: &[String]) {
        for server in refused {
            self.update(|servers| servers.mark_failed(server));
        }
        if self.is_outage.swap(false, Ordering::Relaxed) {
            self.outage_ended.notify_waiters();
        }
    }

    /// Completes when a request is served after an outage.
    pub(crate) async fn outage_ended(&self) {
        self.outage_ended.notified().await;
    }

    /// Completes once the choice has differed from `from` for a short time, and not only because all servers fail in turn.
    pub(crate) async fn changed(&self, from: &Choice) {
        let mut choice = self.choice.subscribe();
        loop {
            // The sender lives as long as `self`.
            drop(choice.wait_for(|now| now != from).await);
            tokio::time::sleep(FOLLOW_DELAY.mul_f64(rand::random_range(1.0..3.0))).await;
            if *choice.borrow() != *from && !self.is_outage.load(Ordering::Relaxed) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests;

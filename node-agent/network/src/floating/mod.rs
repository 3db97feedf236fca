//! Floating addresses: the machines on a link agree among themselves which of them attracts the traffic for an
//! address, by ARP or by neighbour discovery.
//!
//! [`Floating`] is the handle. `election` decides, and `worker` connects it to the interfaces. A holder keeps its
//! address until it withdraws, falls silent or becomes a fallback. See `docs/decisions/floating-addresses.md`.

mod arp;
mod election;
mod frame;
mod interface;
mod ndp;
mod saved;
mod sockets;
mod status;
mod worker;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::frame::Candidate;
use self::saved::Saved;
pub use self::status::{Problem, Status, StatusOf};
pub use self::worker::Config;
use self::worker::WorkerHandle;
use crate::AnyAddress;

/// The handle for IPv4 addresses.
pub type Floating = FloatingOf<Ipv4Addr>;

/// This machine's part in the elections of one group.
///
/// The first candidacy starts a thread in the caller's network namespace. Dropping the last clone stops it without
/// handing anything over, so that a quick restart moves no address.
#[derive(Clone)]
pub struct FloatingOf<A>(Arc<Mutex<Inner<A>>>);

struct Inner<A> {
    config: Config,
    status: watch::Sender<StatusOf<A>>,
    worker: Option<WorkerHandle<A>>,
    is_withdrawn: bool,
}

impl<A: AnyAddress> FloatingOf<A> {
    pub fn new(config: Config) -> Self {
        let status = watch::Sender::default();
        Self(Arc::new(Mutex::new(Inner {
            config,
            status,
            worker: None,
            is_withdrawn: false,
        })))
    }

    /// Replaces the addresses for which this machine is a candidate. It hands over the others at once.
    pub fn set(&self, candidates: BTreeMap<A, Candidate>) {
        self.0.lock().set(Saved {
            candidates,
            ..Saved::default()
        });
    }

    /// Sets the addresses that an earlier process saved in [`Config::state_file`] during this boot.
    pub fn resume(&self) {
        let mut inner = self.0.lock();
        if let Some(saved) = inner.config.state_file.as_deref().and_then(Saved::load) {
            inner.set(saved);
        }
    }

    pub fn status(&self) -> watch::Receiver<StatusOf<A>> {
        self.0.lock().status.subscribe()
    }

    /// Internal: returns whether the thread has panicked, and if so lets the next candidacy start another. A panic
    /// notifies the receivers of [`Self::status`].
    #[doc(hidden)]
    pub fn take_failure(&self) -> bool {
        self.0.lock().worker.take_if(|worker| worker.has_panicked()).is_some()
    }

    /// Hands over all addresses, and ignores later candidacies. Blocks for at most a second.
    pub fn withdraw(&self) {
        let mut inner = self.0.lock();
        inner.set(Saved::default());
        inner.is_withdrawn = true;
        let worker = inner.worker.take();
        drop(inner);
        if let Some(worker) = worker {
            worker.finish();
        }
    }
}

impl<A: AnyAddress> Inner<A> {
    fn set(&mut self, wanted: Saved<A>) {
        if self.is_withdrawn {
            return;
        }
        if self.worker.is_none() && !wanted.candidates.is_empty() {
            self.worker = WorkerHandle::start(&self.config, self.status.clone())
                .inspect_err(|error| tracing::error!(%error, "Could not start announcing floating addresses"))
                .ok();
        }
        match (&self.worker, &self.config.state_file) {
            (Some(worker), _) => worker.set(wanted),
            (None, Some(outdated)) => drop(std::fs::remove_file(outdated)),
            (None, None) => {}
        }
    }
}

/// Returns this machine's own address in the subnet of a floating address.
///
/// # Errors
/// Returns the reason why this machine could not hold `address`.
pub fn own_address_near(address: Ipv4Addr) -> Result<Ipv4Addr, Problem> {
    own_ip_near(address)
}

/// Like [`own_address_near`], for any family.
///
/// # Errors
/// Returns the reason why this machine could not hold `address`.
pub fn own_ip_near<A: AnyAddress>(address: A) -> Result<A, Problem> {
    let subnets = interface::Subnets::read(true, address.to_ip().is_ipv6())
        .map_err(|error| Problem::Failed(error.to_string()))?;
    subnets.interface_for(address).map(|(_, own)| own)
}

//! Backends whose servers are started on demand: holds their requests while they have no endpoint, and reports their
//! use to the agent.
//!
//! Each connection to [`DEMAND_SOCKET`] receives one line, a JSON map of [`ServiceUse`] by Service. The proxy closes
//! the connection when it begins to hold requests for a Service, or a Service is used after a pause.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::endpoint::Endpoint;
use crate::failure::Failure;

/// The socket's name in the directory that [`crate::run`] is given.
pub const DEMAND_SOCKET: &str = "ingress-demand.sock";
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);
const HELD_PER_SERVICE_MAX: usize = 1024;
/// Beyond this many held requests in all, each Service may still hold [`HELD_PER_SERVICE_MIN`].
const HELD_MAX: usize = 8192;
const HELD_PER_SERVICE_MIN: usize = 8;
const PAUSE: Duration = Duration::from_secs(1);

/// The use of one Service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ServiceUse {
    /// The time since the last request ended, if there was one. It is zero while a request is held or in flight.
    pub unused_for: Option<Duration>,
    pub has_endpoints: bool,
}

/// The counts of all Services that are started on demand.
#[derive(Default)]
pub(crate) struct Demand {
    counts: Mutex<Counts>,
    changed: Notify,
}

#[derive(Default)]
struct Counts {
    held: usize,
    /// Has an entry for the Service of every [`Gate`].
    services: BTreeMap<String, Service>,
}

#[derive(Default)]
struct Service {
    gates: Vec<Weak<Gate>>,
    /// The requests that are held or in flight.
    active: usize,
    held: usize,
    last_end: Option<Instant>,
}

/// The current endpoints of one backend. Tables share it, so a request that an earlier table routed sees them too.
pub(super) struct Gate {
    demand: Arc<Demand>,
    service: String,
    /// The endpoints, and whether the current table lacks this gate.
    pub(super) endpoints: watch::Sender<(Arc<[Arc<Endpoint>]>, bool)>,
}

/// Counts a request until it is dropped.
pub(super) struct Visit {
    gate: Arc<Gate>,
    is_held: bool,
    pub(super) endpoints: Arc<[Arc<Endpoint>]>,
}

impl Demand {
    pub(super) fn gate(self: &Arc<Self>, service: &str) -> Arc<Gate> {
        let gate = Arc::new(Gate {
            demand: Arc::clone(self),
            service: service.to_owned(),
            endpoints: watch::Sender::default(),
        });
        gate.count(|service, _| service.gates.push(Arc::downgrade(&gate)));
        gate
    }

    /// Forgets the Services that neither a table nor a request refers to.
    pub(super) fn prune(&self) {
        self.counts.lock().services.retain(|_, service| {
            service.gates.retain(|gate| gate.strong_count() > 0);
            !service.gates.is_empty()
        });
    }

    fn report(&self) -> BTreeMap<String, ServiceUse> {
        let is_open = |gate: Arc<Gate>| matches!(&*gate.endpoints.borrow(), (list, false) if !list.is_empty());
        let describe = |service: &Service| ServiceUse {
            unused_for: if service.active > 0 {
                Some(Duration::ZERO)
            } else {
                service.last_end.map(|end| end.elapsed())
            },
            has_endpoints: service.gates.iter().filter_map(Weak::upgrade).any(is_open),
        };
        BTreeMap::from_iter(
            self.counts
                .lock()
                .services
                .iter()
                .map(|(name, service)| (name.clone(), describe(service))),
        )
    }

    /// Serves the agent, which has one connection at a time.
    pub(crate) async fn serve(self: Arc<Self>, listener: UnixListener) {
        loop {
            let Ok((mut agent, _)) = listener.accept().await else {
                tokio::time::sleep(crate::accept::ACCEPT_PAUSE).await;
                continue;
            };
            let changed = self.changed.notified();
            let _the_read_fails_too = agent
                .write_all(format!("{}\n", serde_json::json!(self.report())).as_bytes())
                .await;
            tokio::select! {
                () = changed => {}
                _ = agent.read_u8() => {}
            }
        }
    }
}

impl Gate {
    fn count<T>(&self, change: impl FnOnce(&mut Service, &mut usize) -> T) -> T {
        let Counts { held, services } = &mut *self.demand.counts.lock();
        change(services.entry(self.service.clone()).or_default(), held)
    }

    /// Counts a request and waits for endpoints. Counting comes first, so that a report after the removal of the
    /// endpoints includes every request that has seen them.
    pub(super) async fn enter(self: &Arc<Self>) -> Result<Visit, Failure> {
        let is_after_pause = self.count(|service, _| {
            service.active += 1;
            service.active == 1 && service.last_end.is_none_or(|end| end.elapsed() >= PAUSE)
        });
        if is_after_pause {
            self.demand.changed.notify_waiters();
        }
        let mut visit = Visit {
            gate: Arc::clone(self),
            is_held: false,
            endpoints: Arc::default(),
        };
        let (mut endpoints, deadline) = (self.endpoints.subscribe(), Instant::now() + HOLD_TIMEOUT);
        loop {
            let is_removed;
            (visit.endpoints, is_removed) = endpoints.borrow_and_update().clone();
            if !visit.endpoints.is_empty() {
                visit.end_hold();
                return Ok(visit);
            }
            if is_removed || !visit.hold() || tokio::time::timeout_at(deadline, endpoints.changed()).await.is_err() {
                return Err(Failure::NoEndpoint);
            }
        }
    }
}

impl Visit {
    /// Returns whether the limits let the request wait.
    fn hold(&mut self) -> bool {
        self.gate.count(|service, held| {
            let limit = if *held < HELD_MAX {
                HELD_PER_SERVICE_MAX
            } else {
                HELD_PER_SERVICE_MIN
            };
            if !self.is_held && service.held < limit {
                (self.is_held, service.held, *held) = (true, service.held + 1, *held + 1);
                if service.held == 1 {
                    self.gate.demand.changed.notify_waiters();
                }
            }
        });
        self.is_held
    }

    fn end_hold(&mut self) {
        if std::mem::take(&mut self.is_held) {
            self.gate
                .count(|service, held| (service.held, *held) = (service.held - 1, *held - 1));
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.end_hold();
        self.gate
            .count(|service, _| (service.active, service.last_end) = (service.active - 1, Some(Instant::now())));
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::backend::Builder;
    use crate::{Backend, Table};

    #[tokio::test]
    async fn a_limited_number_of_requests_wait_for_a_later_table() {
        let (mut builder, mut table) = (Builder::default(), Table::default());
        for index in 0..10 {
            table.backends.push(Backend::default());
            table.backend_options.entry(index).or_default().on_demand = Some((index.to_string(), 80));
        }
        let (upstreams, context) = (builder.build(&table), &mut Context::from_waker(Waker::noop()));
        let mut held = Vec::from_iter(upstreams.iter().map(|upstream| {
            let mut requests =
                Vec::from_iter((0..1100).map(|_| Box::pin(tokio::task::unconstrained(upstream.visit()))));
            requests.retain_mut(|request| request.as_mut().poll(context).is_pending());
            requests
        }));
        assert_eq!(
            [held[0].len(), held[9].len()],
            [HELD_PER_SERVICE_MAX, HELD_PER_SERVICE_MIN]
        );
        assert_eq!(builder.demand.report()["0"].unused_for, Some(Duration::ZERO));

        table.backends[0].endpoints.push(([127, 0, 0, 1], 1).into());
        table.backends.pop();
        builder.build(&table);
        let outcomes = [0, 1, 9].map(|index| held[index][0].as_mut().poll(context).map(|visit| visit.is_ok()));
        assert_eq!(outcomes, [Poll::Ready(true), Poll::Pending, Poll::Ready(false)]);

        drop(held);
        drop(upstreams);
        builder.build(&Table::default());
        assert!(builder.demand.report().is_empty() && builder.demand.counts.lock().held == 0);
    }
}

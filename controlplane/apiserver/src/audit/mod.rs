//! Auditing: records who sent which request, as `audit.k8s.io/v1` events in a log file and for a webhook.
//!
//! `policy.rs` decides what is recorded, `trail.rs` follows a request and creates its events, and `backend.rs` delivers
//! them to a [`Sink`] on another thread. `search.rs` reads the log again.

mod backend;
pub(crate) mod delivery;
mod event;
mod event_json;
pub(crate) mod extra;
mod file;
mod notes;
mod policy;
mod queue;
mod rate;
mod search;
mod trail;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::sync::{Semaphore, oneshot};
use trierarch_api::ApiError;

use self::backend::Backend;
pub use self::backend::{Delivery, Mode, Sink, SinkError};
use self::event::Event;
pub use self::event_json::EventJson;
pub use self::file::LogFile;
pub(crate) use self::notes::{Notes, VALIDATION_FAILURE};
pub use self::policy::{API_VERSION, Policy, PolicyError};
use self::rate::TokenBucket;
pub use self::search::{Matches, Query};
pub(crate) use self::trail::Trail;
use crate::clock;

/// The path on which a master serves the audit logs.
pub const PATH: &str = "/trierarch/v1/audit";
/// The RBAC verb for [`PATH`]. It is not `get`, because monitoring roles often grant that on all non-resource URLs.
pub const VERB: &str = "audit";

/// The longest time that a request waits for a blocking backend at each stage.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time that a search or a shutdown waits for queued events.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// The rate at which the default policy records the rejected requests of unauthenticated clients. Without a limit, such
/// a client could push all other events out of the log within seconds.
const UNAUTHENTICATED_INTERVAL: Duration = Duration::from_secs(10);
const UNAUTHENTICATED_BURST: u32 = 100;

/// The destination of the audit log.
#[derive(Clone, Debug)]
pub enum Log {
    File(LogFile),
    Stdout,
}

/// What is audited, and where the events go.
#[derive(Default)]
pub struct Config {
    pub policy: Policy,
    pub log: Option<(Log, Delivery)>,
    pub webhook: Option<(Box<dyn Sink>, Delivery)>,
}

/// The audit policy and backends of one master.
pub struct Audit {
    policy: Policy,
    backends: Vec<Arc<Backend>>,
    /// The log file and its backend.
    file: Option<(LogFile, Arc<Backend>)>,
    unauthenticated: Mutex<TokenBucket>,
    /// Allows one search at a time, which bounds their memory.
    searches: Arc<Semaphore>,
    /// Limits the lists whose responses are collected at a time, which bounds their memory.
    recorded_lists: Arc<Semaphore>,
    events: Counter,
    /// The events that each backend has dropped.
    errors: Family<[(&'static str, &'static str); 1], Counter>,
    rejected_requests: Counter,
    suppressed_events: Counter,
}

impl Audit {
    /// Creates the backends. They start no thread and open no file until there is an event. Returns `None` if there is
    /// neither a log nor a webhook.
    pub fn new(config: Config) -> Option<Arc<Self>> {
        let (mut policy, mut backends, mut file) = (config.policy, Vec::new(), None);
        let errors = Family::<_, Counter>::default();
        let new_backend = |name: &'static str, sink: Box<dyn Sink>, delivery: Delivery| {
            Backend::new(name, sink, delivery, errors.get_or_create(&[("plugin", name)]).clone())
        };
        match config.log {
            Some((Log::File(log), delivery)) => {
                let sink = file::FileSink::new(log.clone(), delivery.mode == Mode::BlockingStrict);
                let backend = new_backend("log", Box::new(sink), delivery);
                file = Some((log, Arc::clone(&backend)));
                backends.push(backend);
            }
            Some((Log::Stdout, delivery)) => backends.push(new_backend("log", Box::new(file::StdoutSink), delivery)),
            None => {}
        }
        if let Some((sink, delivery)) = config.webhook {
            backends.push(new_backend("webhook", sink, delivery));
        }
        let mut modes = backends.iter().map(|backend| backend.delivery.mode);
        if modes.any(|mode| mode == Mode::BlockingStrict) && !policy.require_request_received() {
            tracing::warn!(
                "The audit policy omits the stage RequestReceived, so blocking-strict cannot reject all requests that are not recorded"
            );
        }
        (!backends.is_empty()).then(|| {
            Arc::new(Self {
                policy,
                backends,
                file,
                unauthenticated: Mutex::new(TokenBucket::new(UNAUTHENTICATED_INTERVAL, UNAUTHENTICATED_BURST)),
                searches: Arc::new(Semaphore::new(1)),
                recorded_lists: Arc::new(Semaphore::new(trail::RECORDED_LISTS_MAX)),
                events: Counter::default(),
                errors,
                rejected_requests: Counter::default(),
                suppressed_events: Counter::default(),
            })
        })
    }

    /// Searches this master's log, after writing the queued events to it. Returns `None` if there is no log file.
    ///
    /// # Errors
    /// Returns 500 if a file cannot be read.
    pub async fn search(&self, query: Query) -> Result<Option<Matches>, ApiError> {
        let Some((log, backend)) = self.file.clone() else {
            return Ok(None);
        };
        let turn = Arc::clone(&self.searches).acquire_owned().await;
        wait_for_flush(backend.flush()).await;
        let search = move || {
            let _turn = turn;
            search::search(&log, &query).map_err(|error| format!("cannot read {}: {error}", log.path.display()))
        };
        let outcome = tokio::task::spawn_blocking(search).await;
        outcome
            .map_err(ApiError::internal)?
            .map(Some)
            .map_err(ApiError::internal)
    }

    /// Delivers the queued events before the process exits, as far as that is possible within a few seconds.
    pub(crate) async fn stop(&self) {
        let flush = |backend: &Arc<Backend>| {
            backend.hurry();
            wait_for_flush(backend.flush())
        };
        let outcomes = futures::future::join_all(self.backends.iter().map(flush)).await;
        if outcomes.contains(&false) {
            tracing::error!("Stopped before all audit events were stored");
        }
    }

    /// Adds the metrics, with Kubernetes' names where it has them.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("apiserver_audit_event", "Audit events created", self.events.clone());
        registry.register(
            "apiserver_audit_requests_rejected",
            "Requests rejected because a blocking-strict audit backend failed",
            self.rejected_requests.clone(),
        );
        registry.register(
            "trierarch_audit_suppressed_events",
            "Audit events of unauthenticated clients that exceeded the rate limit of the default policy",
            self.suppressed_events.clone(),
        );
        let errors = self.errors.clone();
        registry.register("apiserver_audit_error", "Audit events that were not stored", errors);
    }

    fn admits_unauthenticated(&self) -> bool {
        let is_admitted = !self.policy.is_default() || self.unauthenticated.lock().take(clock::monotonic()).is_ok();
        if !is_admitted {
            self.suppressed_events.inc();
        }
        is_admitted
    }

    /// Queues an event for all backends. Returns the mode and the pending outcome of each blocking backend.
    fn submit(&self, event: &Arc<Event>) -> Vec<(Mode, oneshot::Receiver<bool>)> {
        self.events.inc();
        let submit = |backend: &Arc<Backend>| Some((backend.delivery.mode, backend.submit(Arc::clone(event))?));
        self.backends.iter().filter_map(submit).collect()
    }

    /// Queues an event and waits for the blocking backends. Returns `false` if a strict backend did not store it.
    async fn store(&self, event: Arc<Event>) -> bool {
        let mut is_stored = true;
        for (mode, outcome) in self.submit(&event) {
            let outcome = Box::pin(tokio::time::timeout(BLOCKING_TIMEOUT, outcome)).await;
            is_stored &= mode != Mode::BlockingStrict || matches!(outcome, Ok(Ok(true)));
        }
        is_stored
    }
}

/// Returns `false` if the flush timed out.
async fn wait_for_flush(flush: Option<oneshot::Receiver<bool>>) -> bool {
    match flush {
        Some(flush) => tokio::time::timeout(FLUSH_TIMEOUT, flush).await.is_ok(),
        None => true,
    }
}

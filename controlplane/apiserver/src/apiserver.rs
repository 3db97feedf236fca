//! The server state that handlers, the in-process client and extra routes share. It contains no sockets.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use trierarch_api::{ApiError, Registry};
use trierarch_raft::{Store, View};
use trierarch_supervision::Components;

use crate::authenticate::identity::User;
use crate::authenticate::revocation::Revocations;
use crate::authenticate::token::{KeyError, TokenKeys};
use crate::authenticate::x509::{Authorities, AuthorityError};
use crate::authorize::Decision;
use crate::authorize::refusals::Refusals;
use crate::clock::{self, Deadline};
use crate::discovery::openapi_cache::Documents;
use crate::handlers::paged_views::PagedViews;
use crate::handlers::watch::initial_events::InitialEventCache;
use crate::handlers::watch::throttle::WatchThrottle;
use crate::limits::fairness::Fairness;
use crate::limits::request_body::BodyBudget;
use crate::limits::reserved::Reserved;
use crate::limits::worker_pool::WorkerPool;
use crate::message::request_info::RequestInfo;
use crate::monitoring::live_objects::LiveObjects;
use crate::monitoring::metrics::Metrics;
use crate::pipeline::evaluation::Evaluations;
use crate::pipeline::quota_queues::QuotaQueues;
use crate::proxy::refused_requests::MasterReader;
use crate::server::connection::table::{Connections, Limits};
use crate::server::connection::unread::ResponseTracker;
use crate::settings::Settings;
use crate::staleness::Staleness;
use crate::storage::definitions;
use crate::storage::encryption::Cipher;
use crate::storage::encryption::outage::Outage;
pub use crate::storage::view::{StoreSnapshot, expired, object_of, store_error, too_large_resource_version};
use crate::webhook::pool::Pool;

/// The API server of one master.
pub struct ApiServer {
    pub(crate) store: Store,
    pub(crate) registry: Arc<Registry>,
    pub(crate) settings: Settings,
    /// Set only in a test fixture.
    pub(crate) bare: std::sync::OnceLock<crate::bare::Bare>,
    pub(crate) extras: std::sync::OnceLock<crate::bare::Extras>,
    pub(crate) network: std::sync::OnceLock<crate::network::Setup>,
    pub(crate) tokens: TokenKeys,
    pub(crate) client_cas: Authorities,
    pub(crate) fairness: Fairness,
    pub(crate) reserved_slots: Reserved,
    pub(crate) metrics: Metrics,
    pub(crate) live_objects: LiveObjects,
    pub(crate) documents: Documents,
    pub(crate) quota_queues: QuotaQueues,
    pub(crate) revocations: Revocations,
    pub(crate) refusals: Refusals,
    pub(crate) master_reader: std::sync::OnceLock<MasterReader>,
    pub(crate) evaluations: Evaluations,
    pub(crate) connections: Arc<Connections>,
    pub(crate) body_budget: BodyBudget,
    pub(crate) unread_responses: Arc<ResponseTracker>,
    pub(crate) heavy_workers: WorkerPool,
    /// A separate worker pool for large node heartbeats. Its threads start on first use.
    pub(crate) heavy_heartbeat_workers: WorkerPool,
    pub(crate) initial_events: InitialEventCache,
    pub(crate) paged_views: PagedViews,
    pub(crate) watch_throttle: Mutex<WatchThrottle>,
    pub(crate) webhooks: Pool,
    pub(crate) staleness: Staleness,
    pub(crate) stopping: CancellationToken,
    pub(crate) components: Components,
    has_experiments: AtomicBool,
    experiments_file: std::sync::OnceLock<PathBuf>,
}

/// An error that prevents the server from starting.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The service account keys are invalid.
    #[error(transparent)]
    Keys(#[from] KeyError),
    /// The client CA certificates are invalid.
    #[error(transparent)]
    Authorities(#[from] AuthorityError),
    /// A listening socket could not be set up.
    #[error("cannot set up the API server's listening sockets")]
    Listen(#[from] std::io::Error),
}

impl ApiServer {
    /// Creates a server for `store` that serves the kinds in `registry`.
    ///
    /// # Errors
    /// Returns [`SetupError`] if the keys or certificates are invalid.
    pub fn new(settings: Settings, store: Store, registry: Arc<Registry>) -> Result<Arc<Self>, SetupError> {
        let stopping = CancellationToken::new();
        Ok(Arc::new(Self {
            tokens: TokenKeys::new(&settings.service_account)?,
            client_cas: Authorities::new(&settings.client_ca, &settings.front_proxy_ca)?,
            fairness: Fairness::new(settings.reads_inflight_max.saturating_add(settings.writes_inflight_max)),
            reserved_slots: Reserved::default(),
            metrics: Metrics::default().with_audit(settings.audit.as_deref()),
            live_objects: LiveObjects::default(),
            documents: Documents::default(),
            quota_queues: QuotaQueues::default(),
            revocations: Revocations::default(),
            refusals: Refusals::default(),
            master_reader: std::sync::OnceLock::new(),
            evaluations: Evaluations::default(),
            connections: Connections::new(limits(&settings)),
            body_budget: BodyBudget::default(),
            unread_responses: Arc::default(),
            heavy_workers: WorkerPool::default(),
            heavy_heartbeat_workers: WorkerPool::default(),
            initial_events: InitialEventCache::default(),
            paged_views: PagedViews::default(),
            watch_throttle: Mutex::new(WatchThrottle::new(clock::monotonic())),
            webhooks: Pool::default(),
            bare: std::sync::OnceLock::new(),
            extras: std::sync::OnceLock::new(),
            network: std::sync::OnceLock::new(),
            staleness: Staleness::new(&stopping),
            stopping,
            components: Components::default(),
            has_experiments: AtomicBool::new(false),
            experiments_file: std::sync::OnceLock::new(),
            store,
            registry,
            settings,
        }))
        .inspect(Evaluations::attach)
    }

    /// Returns the underlying store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Internal: returns the components of this master, which the admin routes, `/readyz` and `/metrics` show.
    #[doc(hidden)]
    pub fn components(&self) -> &Components {
        &self.components
    }

    /// Internal: allows administrators to crash components.
    #[doc(hidden)]
    pub fn enable_experiments(&self) {
        self.has_experiments.store(true, Ordering::Relaxed);
    }

    /// Internal: allows administrators to crash components while `file` exists.
    #[doc(hidden)]
    pub fn follow_experiments_file(&self, file: PathBuf) {
        let _only_the_first_counts = self.experiments_file.set(file);
    }

    pub(crate) fn accepts_experiments(&self) -> bool {
        self.has_experiments.load(Ordering::Relaxed) || self.experiments_file.get().is_some_and(|file| file.exists())
    }

    /// Returns the registry of kinds.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    /// Returns where other components of the master register their counts for `/metrics`.
    pub fn live_objects(&self) -> &LiveObjects {
        &self.live_objects
    }

    /// Includes the series of `source` in `/metrics` for as long as the returned reference exists.
    #[must_use = "the source is removed when this is dropped"]
    pub fn serve_metrics(&self, source: Arc<trierarch_metrics::Source>) -> Arc<trierarch_metrics::Source> {
        self.metrics.add_source(&source);
        source
    }

    /// Drops the metric series and OpenAPI documents of CustomResourceDefinitions that have been deleted.
    pub(crate) fn evict_deleted_kinds(&self) {
        // taking a snapshot brings the registry up to date
        drop(self.snapshot());
        self.metrics.evict_deleted_kinds(&self.registry);
        self.documents.evict_deleted_groups(&self.registry);
    }

    /// Returns whether this master cannot serve encrypted resources, because it cannot decrypt a data key.
    pub fn lacks_data_keys(&self) -> bool {
        Outage::of(&self.registry).is_some()
    }

    /// Returns a receiver that is notified whenever this master has obtained the data keys that it lacked.
    pub fn data_key_recoveries(&self) -> Option<tokio::sync::watch::Receiver<()>> {
        Cipher::of(&self.registry).map(Cipher::recoveries)
    }

    /// Closes the open connections to one of this machine's addresses. Call it before the address moves to another
    /// machine, because the clients would not notice that for a long time.
    pub fn close_connections_to(&self, address: std::net::IpAddr) {
        self.connections.withdrawn_address.send_replace(Some(address));
    }

    /// Returns the keys that sign and verify service account tokens.
    pub fn tokens(&self) -> &TokenKeys {
        &self.tokens
    }

    /// Returns the CAs of client and front proxy certificates.
    pub fn authorities(&self) -> &Authorities {
        &self.client_cas
    }

    /// Returns the settings that the server was created with.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns a snapshot of this master's local state, which may lag behind the leader's.
    pub fn snapshot(&self) -> StoreSnapshot {
        self.snapshot_of(self.store.view())
    }

    pub(crate) fn snapshot_of(&self, view: View) -> StoreSnapshot {
        definitions::sync_registry(StoreSnapshot::new(view, Arc::clone(&self.registry)), &self.registry)
    }

    /// Returns a linearizable snapshot: it contains every write that any master acknowledged before the call.
    ///
    /// # Errors
    /// Returns 503 if the store is unavailable, or 504 on a timeout.
    pub async fn fresh_snapshot(&self, deadline: Deadline) -> Result<StoreSnapshot, ApiError> {
        if self.staleness.is_stale() {
            return Ok(self.snapshot_of(Box::pin(self.view_if_recovered()).await?));
        }
        let view = self
            .store
            .linearizable_view(deadline.left())
            .await
            .map_err(|error| store_error(&error))?;
        Ok(self.snapshot_of(view))
    }

    /// Returns the authorization decision for a request by `user`. Call it inside [`ApiServer::with_external`].
    pub fn decide(&self, user: &User, info: &RequestInfo) -> Decision {
        self.verdict(&self.snapshot(), user, info).decision
    }

    /// Checks that [`ApiServer::decide`] allows the request.
    ///
    /// # Errors
    /// Returns 403, with upstream's message, if the request is not allowed, or 500 if a webhook failed.
    pub fn authorize(&self, user: &User, info: &RequestInfo) -> Result<(), ApiError> {
        self.verdict(&self.snapshot(), user, info).into_result(user, info)
    }
}

/// Returns how many file descriptors connections may use: three quarters of the limit, because the store needs some
/// too.
pub(crate) fn files_for_connections() -> usize {
    let files =
        nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
    usize::try_from(files / 4 * 3).unwrap_or(usize::MAX)
}

/// Returns the connection limits.
fn limits(settings: &Settings) -> Limits {
    let all = settings.connections_max.min(files_for_connections());
    Limits {
        total: all,
        unauthenticated: settings.unproven_connections_max.min(all / 2),
    }
}

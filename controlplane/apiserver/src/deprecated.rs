//! The former names of public items, which keep working. Nothing in this workspace uses them.
//!
//! Each module below holds the former names of one public module, which re-exports them.

pub(crate) mod authenticate_x509 {
    #[deprecated = "renamed to `deferred_verifier`"]
    pub use crate::authenticate::x509::deferred_verifier as asking;
}

pub(crate) mod authorize_rbac {
    #[deprecated = "renamed to `add_authenticated_group`"]
    pub use crate::authorize::rbac::add_authenticated_group as everyone_groups;
}

pub(crate) mod call {
    #[deprecated = "renamed to `ApiRequest`"]
    pub type Call = crate::message::call::ApiRequest;
    #[deprecated = "renamed to `ApiResponse`"]
    pub type Answer = crate::message::call::ApiResponse;
    #[deprecated = "renamed to `LazyBody`"]
    pub type Made = crate::message::call::LazyBody;
    #[deprecated = "renamed to `AuthorizedRequest`"]
    pub use crate::message::call::AuthorizedRequest as Admitted;
    #[deprecated = "renamed to `UpgradeHandler`"]
    pub use crate::message::call::UpgradeHandler as Switched;
}

pub(crate) mod dispatch {
    #[deprecated = "renamed to `ApiRequest`"]
    pub type Call = crate::dispatch::ApiRequest;
    #[deprecated = "renamed to `ApiResponse`"]
    pub type Answer = crate::dispatch::ApiResponse;
    #[deprecated = "renamed to `LazyBody`"]
    pub type Made = crate::dispatch::LazyBody;
    #[deprecated = "renamed to `AuthorizedRequest`"]
    pub use crate::dispatch::AuthorizedRequest as Admitted;
    #[deprecated = "renamed to `UpgradeHandler`"]
    pub use crate::dispatch::UpgradeHandler as Switched;
}

pub(crate) mod flow {
    #[deprecated = "renamed to `InFlightLimiter`"]
    pub type Flow = crate::limits::in_flight::InFlightLimiter;
}

pub(crate) mod local {
    #[deprecated = "renamed to `ChangeNotification`"]
    pub use crate::local::ChangeNotification as Heard;
}

pub(crate) mod negotiate {
    #[deprecated = "renamed to `ResponseFormat`"]
    pub type Chosen = crate::message::negotiate::ResponseFormat;
}

pub(crate) mod pipeline_admit {
    #[deprecated = "renamed to `check_namespace_active`"]
    pub use crate::pipeline::admit::check_namespace_active as namespace_lives;
}

pub(crate) mod pipeline_commit {
    #[deprecated = "renamed to `ExtraTxnOps`"]
    pub type Companions = crate::pipeline::commit::ExtraTxnOps;
}

pub(crate) mod pipeline_encode {
    #[deprecated = "renamed to `write_response`"]
    pub use crate::pipeline::encode::write_response as answer;
}

pub(crate) mod pipeline_node_restriction {
    #[deprecated = "renamed to `NodeTokenRequest`"]
    pub use crate::pipeline::node_restriction::NodeTokenRequest as TokenAsked;
}

pub(crate) mod pipeline_quota {
    #[deprecated = "renamed to `QuotaQueues`"]
    pub use crate::pipeline::quota::QuotaQueues as Lines;
}

pub(crate) mod proxy_agent {
    #[deprecated = "renamed to `agent_error`"]
    pub use crate::proxy::agent::agent_error as refusal;
}

pub(crate) mod proxy_links {
    #[deprecated = "renamed to `ProxyLocation`"]
    pub type Place = crate::proxy::links::ProxyLocation;
}

pub(crate) mod server {
    use std::os::unix::net::UnixListener;
    use std::sync::Arc;

    use trierarch_api::Registry;
    use trierarch_raft::Store;

    use crate::apiserver::{ApiServer, SetupError};
    use crate::config::Config;
    use crate::server::{Prepared, ServerHandle};

    /// Starts the server, and also serves the connections that are [passed](crate::hand_over) over `handover`.
    ///
    /// # Errors
    /// Returns [`SetupError`] if a key, certificate or socket is unusable.
    #[deprecated = "use `ApiServer::new` and `serve_existing`"]
    pub fn serve_with_handover(
        config: Config,
        handover: Option<UnixListener>,
        store: Store,
        registry: Arc<Registry>,
    ) -> Result<ServerHandle, SetupError> {
        Prepared::new(config, handover, store, registry).map(ServerHandle::start)
    }

    /// Starts the server, and calls `prepare` before the first request is served.
    ///
    /// # Errors
    /// Returns [`SetupError`] if a key, certificate or socket is unusable.
    #[deprecated = "use `ApiServer::new` and `serve_existing`"]
    pub fn serve_prepared(
        config: Config,
        handover: Option<UnixListener>,
        store: Store,
        registry: Arc<Registry>,
        prepare: impl FnOnce(&ApiServer),
    ) -> Result<ServerHandle, SetupError> {
        let server = Prepared::new(config, handover, store, registry)?;
        prepare(server.api());
        Ok(ServerHandle::start(server))
    }
}

pub(crate) mod watch {
    #[deprecated = "renamed to `WatchEventType`"]
    pub use crate::handlers::watch::WatchEventType as Told;
}

impl crate::limits::in_flight::InFlightLimiter {
    #[deprecated = "renamed to `check_available`"]
    pub fn look(&self, writes: bool) -> Result<(), trierarch_api::ApiError> {
        self.check_available(writes)
    }

    #[deprecated = "renamed to `try_acquire`"]
    pub fn enter(&self, writes: bool) -> Result<tokio::sync::OwnedSemaphorePermit, trierarch_api::ApiError> {
        self.try_acquire(writes)
    }
}

impl crate::monitoring::metrics::Metrics {
    #[deprecated = "renamed to `scrape`"]
    pub fn answer(&self, server: &crate::ApiServer) -> crate::message::call::ApiResponse {
        self.scrape(server)
    }
}

impl crate::pipeline::quota::QuotaQueues {
    #[deprecated = "renamed to `acquire`"]
    pub async fn turn(&self, namespace: &str) -> tokio::sync::OwnedMutexGuard<()> {
        self.acquire(namespace).await
    }
}

pub(crate) mod root {
    #[allow(deprecated, reason = "the function was released under this path too")]
    pub use super::server::serve_with_handover;
    #[deprecated = "moved to `authenticate::identity`"]
    pub use crate::authenticate::identity;
    #[deprecated = "moved to `authorize::raft_access`"]
    pub use crate::authorize::raft_access;
    #[deprecated = "moved to `discovery::openapi`"]
    pub use crate::discovery::openapi;
    #[deprecated = "moved to `handlers::delete`"]
    pub use crate::handlers::delete;
    #[deprecated = "moved to `handlers::get`"]
    pub use crate::handlers::get as read;
    #[deprecated = "moved to `handlers::list`"]
    pub use crate::handlers::list;
    #[deprecated = "moved to `handlers::patch`"]
    pub use crate::handlers::patch;
    #[deprecated = "moved to `handlers::subresource`"]
    pub use crate::handlers::subresource;
    #[deprecated = "moved to `handlers::watch`"]
    pub use crate::handlers::watch;
    #[deprecated = "moved to `handlers::write`"]
    pub use crate::handlers::write;
    #[deprecated = "moved to `limits::in_flight`"]
    pub use crate::limits::in_flight as flow;
    #[deprecated = "moved to `message::call`"]
    pub use crate::message::call;
    #[deprecated = "moved to `message::negotiate`"]
    pub use crate::message::negotiate;
    #[deprecated = "moved to `message::request_info`"]
    pub use crate::message::request_info as request;
    #[deprecated = "moved to `message::table`"]
    pub use crate::message::table;
    #[deprecated = "moved to `monitoring::health`"]
    pub use crate::monitoring::health;
    #[deprecated = "moved to `monitoring::live_objects`"]
    pub use crate::monitoring::live_objects;
    #[deprecated = "moved to `monitoring::metrics`"]
    pub use crate::monitoring::metrics;
    #[deprecated = "moved to `monitoring::resource_metrics`"]
    pub use crate::monitoring::resource_metrics;
    #[deprecated = "moved to `pipeline::service_ip`"]
    pub use crate::pipeline::service_ip;
    #[deprecated = "moved to `server::routes`"]
    pub use crate::server::routes;
    #[deprecated = "moved to `storage::view`"]
    pub use crate::storage::view;
}

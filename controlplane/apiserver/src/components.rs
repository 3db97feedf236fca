//! Internal: the long-lived components of the API server, for the master's tree.

use std::sync::Arc;

use trierarch_supervision::{Child, OnFailure};

pub use crate::audit::delivery::AuditDelivery;
pub use crate::authenticate::oidc::fetcher::KeyFetcher;
pub use crate::external::reloader::AuthReloader;
pub use crate::limits::fairness::follower::FairnessConfig;
pub use crate::server::housekeeping::Housekeeping;
pub use crate::server::http::HttpServer;
use crate::server::prepared::Prepared;
pub use crate::staleness::monitor::StalenessMonitor;

/// Declares the tree of a server that runs outside a master.
///
/// A component that reads stored objects or an identity provider is not declared as needed for serving, because the
/// same input would make it fail on all masters.
pub(crate) fn standalone(server: &Prepared) -> Vec<Child> {
    let api = server.api();
    vec![
        Child::new::<AuditDelivery>("audit", Arc::clone(api)),
        Child::new::<Housekeeping>("api-housekeeping", Arc::clone(api)),
        Child::new::<StalenessMonitor>("staleness-monitor", Arc::clone(api)).needed_for_serving(),
        Child::new::<FairnessConfig>("fairness-config", Arc::clone(api)),
        Child::new::<AuthReloader>("auth-config", Arc::clone(api)),
        Child::new::<KeyFetcher>("oidc-keys", api.identity_providers()),
        Child::new::<HttpServer>("api-server", server.clone())
            .on_failure(OnFailure::EndProcess)
            .needed_for_serving(),
    ]
}

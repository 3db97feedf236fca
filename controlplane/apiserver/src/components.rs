//! Internal: the long-lived components of the API server, for the master's tree.

use std::sync::Arc;

use trierarch_supervision::{Child, OnFailure};

use crate::audit::delivery::AuditDelivery;
use crate::authenticate::oidc::fetcher::KeyFetcher;
use crate::external::reloader::AuthReloader;
use crate::limits::fairness::follower::FairnessConfig;
use crate::server::housekeeping::Housekeeping;
use crate::server::http::HttpServer;
use crate::server::prepared::Prepared;
use crate::staleness::monitor::StalenessMonitor;

/// Declares the server's components. They belong at the root of a tree, because `api-server` can start only once.
///
/// A component that reads stored objects or an identity provider is not declared as needed for serving, because the
/// same input would make it fail on all masters.
pub fn children(server: &Prepared) -> Vec<Child> {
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

//! Maintains the `Available` condition of each APIService, so that no request waits for a server that is known to be
//! down.

use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use serde_json::json;
use trierarch_api::{Object, Reason, Subresource};

use super::server::{API_SERVICES, NoRoute, Outline, condition, is_remote, resources};
use crate::apiserver::ApiServer;
use crate::local::{Local, Patch};
use crate::webhook::Failure;

/// Probes the extension servers that are not available (every server if `all` is set) and updates the conditions that
/// changed. The leader calls this periodically.
pub fn check<'a>(server: &'a ApiServer, local: &'a Local, all: bool) -> BoxFuture<'a, ()> {
    let due = local
        .snapshot()
        .list(&API_SERVICES, None)
        .into_iter()
        .filter(|service| {
            let outline = Outline::of(service);
            !outline.is_available || (all && (outline.has_service || !outline.is_marked_local))
        });
    let checks: Vec<_> = due.map(|service| check_one(server, local, service)).collect();
    Box::pin(async { drop(join_all(checks).await) })
}

async fn check_one(server: &ApiServer, local: &Local, service: Arc<Object>) {
    let (status, reason, message) = match if is_remote(server, &service) {
        Some(resources(server, &service).await)
    } else {
        None
    } {
        None => ("True", "Local", "Local APIServices are always available".to_owned()),
        Some(Ok(_)) => ("True", "Passed", "all checks passed".to_owned()),
        Some(Err(failure)) => {
            let (reason, message) = explain(&failure);
            ("False", reason, message)
        }
    };
    let before = condition(&service);
    if before["status"] != status || before["reason"] != reason {
        if status == "False" && before["status"] != status {
            server.metrics.outages.count(server, &service.name, reason);
        }
        let condition = json!({"type": "Available", "status": status, "reason": reason, "message": message, "lastTransitionTime": crate::clock::now_seconds()});
        let _the_next_round_tries_again = local
            .patch(
                &service.key(),
                Patch::Strategic,
                json!({"status": {"conditions": [condition]}}),
                Some(Subresource::Status),
            )
            .await;
    }
}

/// Returns the reason and the message of the condition for a failed probe.
fn explain(failure: &Failure) -> (&'static str, String) {
    match failure.downcast_ref::<NoRoute>() {
        Some(NoRoute(error)) if error.reason == Reason::NotFound && error.kind == "services" => {
            ("ServiceNotFound", error.to_string())
        }
        Some(NoRoute(error)) => ("MissingEndpoints", error.to_string()),
        None => (
            "FailedDiscoveryCheck",
            format!("failing or missing response: {failure}"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_follows_from_the_type_of_the_failure() {
        use trierarch_api::{ApiError, GroupResource};

        let missing = ApiError::not_found(&GroupResource::new("", "services"), "a");
        assert_eq!(explain(&missing.to_string().into()).0, "FailedDiscoveryCheck");
        assert_eq!(explain(&NoRoute(missing).into()).0, "ServiceNotFound");
        assert_eq!(
            explain(&NoRoute(ApiError::unavailable("other words")).into()).0,
            "MissingEndpoints"
        );
    }
}

//! The liveness and readiness endpoints: `/livez`, `/readyz` and `/healthz`.

use std::time::Duration;

use trierarch_api::ApiError;
use trierarch_supervision::ComponentStatus;

use crate::apiserver::ApiServer;
use crate::message::call::ApiResponse;
use crate::message::request_info::Options;
use crate::monitoring::metrics::{GaugeValues, Metrics};
use crate::storage::encryption::outage::{self, Outage};

/// The header that a ready leader adds to its `/readyz` response. Load balancers can use it to prefer the leader, which
/// the other masters must contact for every read and write.
pub const LEADER_HEADER: &str = "trierarch-leader";
/// The time that the `store` check waits for a quorum.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the names of an endpoint's checks, in order.
fn checks(endpoint: &str) -> &'static [&'static str] {
    match endpoint {
        "/livez" => &["ping", "log"],
        "/readyz" => &["ping", "log", "store", "encryption", "components", "shutdown"],
        _ => &["ping", "log", "store"],
    }
}

/// Translates Kubernetes' names for the check of the store, which existing probes use.
fn own_name(name: &str) -> &str {
    if matches!(name, "etcd" | "etcd-readiness") {
        "store"
    } else {
        name
    }
}

async fn check(server: &ApiServer, name: &str) -> Result<(), String> {
    match name {
        "store" => match server.staleness.reason() {
            Some(reason) => Err(format!("this master cannot serve current data: {reason}")),
            None => server.store.ready(TIMEOUT).await.map_err(|error| error.to_string()),
        },
        "encryption" if Outage::of(&server.registry).is_some() => Err(outage::SUMMARY.to_owned()),
        "components" => unhealthy(server, |component| component.serving).map_or(Ok(()), Err),
        "shutdown" if server.stopping.is_cancelled() => Err("the server is shutting down".to_owned()),
        _ => Ok(()),
    }
}

/// Names the unhealthy components among the selected ones. Their errors are omitted, because they may quote users'
/// objects, and anonymous clients can read this.
fn unhealthy(server: &ApiServer, is_selected: fn(&ComponentStatus) -> bool) -> Option<String> {
    let mut components = server.components.list();
    components.retain(|component| component.state.is_unhealthy() && is_selected(component));

    let describe = |component: &ComponentStatus| format!("component {} is {}", component.name, component.state);
    (!components.is_empty()).then(|| Vec::from_iter(components.iter().map(describe)).join(", "))
}

/// Runs all checks of an endpoint. `?verbose` lists them, and `?exclude=NAME` skips one.
pub(crate) async fn run_all(server: &ApiServer, endpoint: &str, options: &Options) -> ApiResponse {
    let excluded = Vec::from_iter(options.all("exclude").into_iter().map(own_name));
    let mut text = String::new();
    let mut failed = false;
    for name in checks(endpoint) {
        if excluded.contains(name) {
            text.push_str(&format!("[+]{name} excluded: ok\n"));
            continue;
        }
        match check(server, name).await {
            Ok(()) => text.push_str(&format!("[+]{name} ok\n")),
            Err(why) => {
                failed = true;
                text.push_str(&format!("[-]{name} failed: {why}\n"));
            }
        }
    }
    if endpoint == "/readyz"
        && (failed || options.get("verbose").is_some())
        && let Some(problems) = unhealthy(server, |component| !component.serving)
    {
        text.push_str(&format!("warn: {problems}\n"));
    }

    let name = endpoint.trim_start_matches('/');
    if failed {
        ApiResponse::text(503, format!("{text}{name} check failed\n"))
    } else if options.get("verbose").is_some() {
        ApiResponse::text(200, format!("{text}{name} check passed\n"))
    } else if endpoint == "/readyz" && server.store.leadership().borrow().established {
        ApiResponse::text(200, "ok").header(LEADER_HEADER, "true")
    } else {
        ApiResponse::text(200, "ok")
    }
}

/// Runs a single check.
pub(crate) async fn run_one(server: &ApiServer, endpoint: &str, name: &str) -> Result<ApiResponse, ApiError> {
    let name = own_name(name);
    if !checks(endpoint).contains(&name) {
        return Err(ApiError::no_such_path());
    }
    Ok(match check(server, name).await {
        Ok(()) => ApiResponse::text(200, "ok"),
        Err(why) => ApiResponse::text(503, format!("internal server error: {why}\n")),
    })
}

impl Metrics {
    /// Handles `/metrics`.
    pub fn scrape(&self, server: &ApiServer) -> ApiResponse {
        server.evict_deleted_kinds();
        let server_counts = vec![
            ("connection", server.connections.count()),
            (
                "custom_kind",
                server
                    .registry
                    .all()
                    .iter()
                    .filter(|kind| kind.custom.is_some())
                    .count(),
            ),
            ("custom_kind_series", self.custom_series()),
            ("openapi_document", server.documents.count()),
        ];
        let gauges = GaugeValues {
            live_objects: server.live_objects.sum(server_counts),
            revision: server.store.view().revision(),
            connections: server.connections.count(),
            unread_bytes: server.unread_responses.bytes(),
            body_bytes: server.body_budget.held_bytes(),
        };
        let flow_control = server.fairness.encode_metrics();
        match flow_control
            .and_then(|text| Ok(text + self.encode_components(server).as_str() + self.encode(&gauges)?.as_str()))
        {
            Ok(text) => ApiResponse::full(200, "application/openmetrics-text; version=1.0.0; charset=utf-8", text),
            Err(error) => ApiResponse::text(500, error.to_string()),
        }
    }
}

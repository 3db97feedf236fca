//! The steps of handling a request, independent of the transport: authentication, authorization, priority and fairness,
//! and routing by kind and verb.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use trierarch_api::resources::COMPONENT_STATUSES;
use trierarch_api::{ApiError, Kind, ObjectKey, Reason, Subresource, Verb};
use trierarch_raft::Record;

use crate::aggregation;
use crate::apiserver::{ApiServer, object_of};
use crate::audit::Trail;
use crate::authenticate::Headers;
use crate::authenticate::identity::{UNAUTHENTICATED, User};
use crate::authorize::streams::while_authorized;
use crate::clock::Deadline;
pub use crate::deprecated::dispatch::*;
use crate::discovery::{self, openapi};
use crate::handlers::{delete, get, history, list, node_peers, patch, subresource, watch, write};
use crate::limits::fairness::{self, seats};
use crate::limits::request_body::{BodyBudget, BufferedBody};
use crate::limits::reserved::Lane;
use crate::limits::worker_pool::{self, HEAVY_BYTES};
pub use crate::message::call::{ApiRequest, ApiResponse, AuthorizedRequest, Body, LazyBody, UpgradeHandler};
use crate::message::negotiate;
use crate::message::request_info::{Options, RequestInfo};
use crate::monitoring::metrics::Timer;
use crate::monitoring::{components, health, resource_metrics, supervised};
use crate::pipeline::encode;
use crate::proxy::upgrade;
use crate::server::connection::table::Rank;
use crate::storage::encryption::outage;

/// The timeout of a request that specifies none.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(34);
/// The longest timeout that a request may specify.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The maximum length of each text field in an error sent to an unauthenticated client.
const ERROR_TEXT_BYTES_MAX: usize = 1024;
/// The approximate cost of parsing YAML, relative to JSON of the same size.
const YAML_WEIGHT: usize = 8;

/// Handles a request and returns its response.
pub async fn handle(server: &Arc<ApiServer>, call: ApiRequest) -> ApiResponse {
    let options = Options::parse(&call.query);
    let mut info = RequestInfo::parse(&call.method, &call.path, &options);
    let mut timer = server.metrics.start(&server.registry, &info);
    supervised::set_verb(&mut info);
    timer.set_content_type(call.headers.get("content-type").unwrap_or_default());
    let connection = call.connection.clone();
    let in_protobuf = info.is_resource && negotiate::prefers_protobuf(call.headers.get("accept"));
    let mut trail = Trail::new();
    let work = Box::pin(authorize_and_run(server, call, options, info, &mut trail, &mut timer));
    // a panic in one request must not abort the other requests on the connection
    let response = match AssertUnwindSafe(work).catch_unwind().await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => {
            let error = outage::correct_refusal(&server.registry, error);
            let error = if connection.is_some_and(|place| !place.is_authenticated()) {
                truncate_error(error)
            } else {
                error
            };
            ApiResponse::error(&error).in_protobuf_if(in_protobuf, &error)
        }
        Err(_panic) => {
            trail.panicked();
            ApiResponse::error(&worker_pool::panic_error())
        }
    };
    timer.finish(response.code);
    trail.finish(response).await
}

/// Truncates an error for an unauthenticated client, to limit how much of the request is echoed back.
fn truncate_error(mut error: ApiError) -> ApiError {
    for text in [&mut error.message, &mut error.name, &mut error.group, &mut error.kind] {
        text.truncate(text.floor_char_boundary(ERROR_TEXT_BYTES_MAX));
    }
    error
}

async fn authorize_and_run(
    server: &Arc<ApiServer>,
    mut call: ApiRequest,
    options: Options,
    info: RequestInfo,
    trail: &mut Trail,
    timer: &mut Timer<'_>,
) -> Result<ApiResponse, ApiError> {
    let user = trail.authenticate(server, &mut call, &info).await?;
    if !user.in_group(UNAUTHENTICATED)
        && let Some(connection) = &call.connection
    {
        connection.mark_authenticated();
    }
    let is_history = history::is_requested(&info, &options);
    let lane = Lane::for_request(&user, &info).filter(|_| !is_history);
    let flow = server.fairness.enter(&user, &info, lane.is_some()).await;
    if !is_node_view_request(&user, &info, &call, &options) {
        trail.authorize(server, &user, &info).await?;
    }
    if let Some(connection) = &call.connection {
        connection.promote(rank(&user, lane.as_ref()));
    }
    let announced_bytes = if lane.is_some() {
        call.incoming.announced_bytes()
    } else {
        None
    };
    let reserved = lane
        .zip(announced_bytes)
        .and_then(|(lane, bytes)| server.reserved_slots.take(lane, &user.name, bytes));
    call.is_reserved = reserved.is_some();
    if info.is_resource
        && !info.writes()
        && info.verb != "watch"
        && !call.is_reserved
        && !server.unread_responses.has_capacity()
    {
        return Err(crate::limits::in_flight::too_many());
    }
    let time_limit = timeout(&options)?;
    // read requests need no body, and the body of a proxied request is streamed to the backend
    let needs_body = info.is_resource && info.writes() && !info.long_running();
    let buffered = match if needs_body { call.incoming.take() } else { None } {
        Some(body) if call.is_reserved => {
            BodyBudget::private(announced_bytes.unwrap_or_default())
                .read(body)
                .await?
        }
        Some(body) => server.body_budget.read(body).await?,
        None => BufferedBody::default(),
    };
    call.body = buffered.bytes;
    trail.request_body(&call.body);
    // the timeout starts after the body is read, so a slow upload does not use it up
    let deadline = Deadline::after(time_limit);
    let _body_share = server.fairness.hold_body(&flow, call.body.len())?;
    // held only until the response is ready, so a client that reads slowly occupies no seat
    let _seats = if info.long_running() && info.verb != "watch" {
        None
    } else {
        let request = seats::SeatRequest {
            user: &user,
            info: &info,
            options: &options,
            timeout: time_limit,
            is_reserved: call.is_reserved,
        };
        Some(seats::acquire(server, flow, request).await?)
    };
    timer.admit();
    // The handler of history moves to the worker pool by itself.
    let weight = if is_history { 0 } else { weight(server, &call, &info) };
    let is_read = !info.writes() && !call.is_reserved;
    let request = OwnedRequest {
        server: Arc::clone(server),
        call,
        options,
        info,
        user,
        deadline,
    };
    let response = if weight < HEAVY_BYTES {
        Box::pin(request.execute()).await
    } else {
        let is_heartbeat = reserved.as_ref().is_some_and(|slot| slot.lane.is_heartbeat());
        let threads = if is_heartbeat {
            &server.heavy_heartbeat_workers
        } else {
            &server.heavy_workers
        };
        threads.run(weight, deadline, Box::pin(request.execute())).await?
    };
    drop(buffered.permit);
    if is_read {
        return server.fairness.hold_response(response?);
    }
    response
}

/// Returns the rank that an authorized request earns its connection.
fn rank(user: &User, lane: Option<&Lane>) -> Rank {
    match lane {
        _ if user.node_name().is_some() => Rank::Node,
        Some(_) => Rank::Election,
        None => Rank::Ordinary,
    }
}

/// Returns whether a node requests one of the filtered views that every node may read (see `node_peers` and
/// `node_outlines`).
fn is_node_view_request(user: &User, info: &RequestInfo, call: &ApiRequest, options: &Options) -> bool {
    node_peers::is_peer_request(user, info, call.headers.get("user-agent"))
        || crate::handlers::node_outlines::is_outline_request(user, info, options)
}

/// Estimates the cost of a request in bytes, from the sizes of its body and of the stored object.
fn weight(server: &ApiServer, call: &ApiRequest, info: &RequestInfo) -> usize {
    if info.long_running() {
        return 0;
    }
    let media = call.headers.get("content-type").unwrap_or_default();
    let body_weight = match media {
        // a small JSON Patch can copy or move large parts of the object
        patch if patch.contains("json-patch") => call.body.len().max(HEAVY_BYTES),
        // YAML aliases can expand a small body to a large one
        yaml if yaml.contains("yaml") && call.body.contains(&b'&') => (call.body.len() * YAML_WEIGHT).max(HEAVY_BYTES),
        yaml if yaml.contains("yaml") => call.body.len() * YAML_WEIGHT,
        _ => call.body.len(),
    };
    // the first OpenAPI request builds the document from all kinds; deletecollection scans all objects of a resource
    if info.path.starts_with("/openapi/") || info.verb == "deletecollection" {
        return body_weight.max(HEAVY_BYTES);
    }
    if info.name.is_empty() || !matches!(info.verb.as_str(), "get" | "update" | "patch" | "delete") {
        return body_weight;
    }
    body_weight + stored_record(server, info).map_or(0, |record| record.value.len())
}

/// Returns the record of the object that a request names.
fn stored_record(server: &ApiServer, info: &RequestInfo) -> Option<Arc<Record>> {
    let kind = server
        .registry
        .by_resource(&info.group, &info.version, &info.resource)?;
    let namespace = if kind.namespaced_scope() {
        info.namespace.as_str()
    } else {
        ""
    };
    server
        .store
        .view()
        .get(&ObjectKey::bytes_of(&kind.storage(), namespace, &info.name))
}

/// An authorized request that owns all its data, so that it can move to another thread.
struct OwnedRequest {
    server: Arc<ApiServer>,
    call: ApiRequest,
    options: Options,
    info: RequestInfo,
    user: User,
    deadline: Deadline,
}

impl OwnedRequest {
    async fn execute(self) -> Result<ApiResponse, ApiError> {
        let Self {
            server,
            call,
            options,
            info,
            user,
            deadline,
        } = &self;
        let authorized = AuthorizedRequest {
            server,
            call,
            info,
            options,
            user,
            deadline: *deadline,
        };
        if let Some(service) = aggregation::find(server, &call.path) {
            let response = Box::pin(aggregation::proxy_request(&authorized, &service)).await?;
            return Ok(while_authorized(server, user, info, response));
        }
        if !info.is_resource {
            return Box::pin(route_non_resource(&authorized)).await;
        }
        if info.group == resource_metrics::GROUP && info.version == resource_metrics::VERSION {
            return Ok(ApiResponse::json(
                200,
                &Box::pin(resource_metrics::get_or_list(server, info, options)).await?,
            ));
        }
        outage::check_request(&server.registry, info)?;
        let response = Box::pin(route_resource(&authorized)).await;
        if response.is_err() || !info.writes() {
            // The handler may have caught up with a keyring that has an unavailable key.
            outage::check_request(&server.registry, info)?;
        }
        let response = response
            .map(|response| while_authorized(server, user, info, response))
            .map_err(|error| report_unreadable(server, info, error));
        let mut warnings = call.warnings.lock().to_vec();
        let deprecated = server
            .registry
            .by_resource(&info.group, &info.version, &info.resource)
            .map(|kind| kind.deprecation());
        warnings.splice(0..0, deprecated.filter(|text| !text.is_empty()));
        if warnings.is_empty() {
            return response;
        }
        Ok(encode::set_warnings(
            response.unwrap_or_else(|error| ApiResponse::error(&error)),
            warnings,
        ))
    }
}

/// Replaces "not found" for an object that exists but cannot be decoded, which a client must not take for deleted.
fn report_unreadable(server: &ApiServer, info: &RequestInfo, error: ApiError) -> ApiError {
    let is_unreadable = |record: Arc<Record>| object_of(&server.registry, &record).is_none();
    if error.reason != Reason::NotFound || !stored_record(server, info).is_some_and(is_unreadable) {
        return error;
    }
    let (resource, name) = (&info.resource, &info.name);
    ApiError::internal(format!(
        "{resource} {name:?} is stored but cannot be decoded: see the master's log"
    ))
}

fn timeout(options: &Options) -> Result<Duration, ApiError> {
    match options.get("timeout").filter(|text| !text.is_empty()) {
        None => Ok(TIMEOUT_DEFAULT),
        Some(text) => {
            let requested = go_duration(text).ok_or_else(|| {
                ApiError::bad_request(format!(
                    "invalid timeout specified in the request URL - time: invalid duration {text:?}"
                ))
            })?;
            Ok(if requested.is_zero() {
                TIMEOUT_DEFAULT
            } else {
                requested.min(TIMEOUT_MAX)
            })
        }
    }
}

/// Parses a Go duration such as `1m30s` or `500ms`. A number without a unit, such as `10`, is invalid, except for `0`.
pub fn go_duration(text: &str) -> Option<Duration> {
    trierarch_api::duration::parse(text).ok()?.try_into().ok()
}

/// Routes a non-resource request.
async fn route_non_resource(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    let path = authorized.info.path.trim_end_matches('/');
    let server = authorized.server;
    if let Some(crash) = supervised::Crash::of(authorized) {
        return Box::pin(crash.perform(authorized)).await;
    }
    if authorized.call.method != "GET" && authorized.call.method != "HEAD" {
        return Ok(page_not_found());
    }
    match path {
        "" => Ok(discovery::paths(server)),
        "/version" => Ok(discovery::version()),
        "/healthz" | "/livez" | "/readyz" => Ok(health::run_all(server, path, authorized.options).await),
        trierarch_supervision::PATH => Ok(supervised::list(server)),
        "/metrics" => Ok(server.metrics.scrape(server)),
        _ if path.starts_with(fairness::debug::PREFIX) => {
            let page = server.fairness.debug_page(path);
            Ok(page.map_or_else(page_not_found, |page| ApiResponse::text(200, page)))
        }
        "/api" => discovery::api(authorized),
        "/apis" => Box::pin(discovery::apis(authorized)).await,
        "/openapi/v2" => Box::pin(openapi::v2(authorized)).await,
        "/openapi/v3" => openapi::v3_index(server),
        "/openid/v1/jwks" => {
            Ok(
                ApiResponse::full(200, "application/jwk-set+json", encode::to_bytes(&server.tokens.jwks()))
                    .header("cache-control", "public, max-age=3600"),
            )
        }
        "/.well-known/openid-configuration" => {
            Ok(ApiResponse::json(200, &server.tokens.configuration()).header("cache-control", "public, max-age=3600"))
        }
        _ => {
            if let Some((endpoint, check)) = path
                .rsplit_once('/')
                .filter(|(endpoint, _)| matches!(*endpoint, "/healthz" | "/livez" | "/readyz"))
            {
                return health::run_one(server, endpoint, check).await;
            }
            if let Some(rest) = path.strip_prefix("/openapi/v3/") {
                return openapi::v3(authorized, rest);
            }
            match path.split('/').collect::<Vec<_>>().as_slice() {
                ["", "api", "v1"] => discovery::resources(authorized, "", "v1"),
                ["", "apis", resource_metrics::GROUP, resource_metrics::VERSION] => {
                    Ok(ApiResponse::json(200, &resource_metrics::resources()))
                }
                ["", "apis", group] => discovery::group(authorized, group),
                ["", "apis", group, version] => discovery::resources(authorized, group, version),
                ["", "api", ..] => Err(ApiError::no_such_path()),
                _ => Ok(page_not_found()),
            }
        }
    }
}

/// Routes a resource request, whose path is below a group and version.
async fn route_resource(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    let info = authorized.info;
    delete::check_path(authorized)?;
    let find = || {
        authorized
            .server
            .registry
            .by_resource(&info.group, &info.version, &info.resource)
            .filter(|kind| kind.is_served())
    };
    // the definition may just have changed through another master, and a write would prune fields that the stale schema
    // lacks
    if info.group.contains('.') && find().is_none_or(|kind| kind.custom.is_some() && info.writes()) {
        authorized.server.fresh_snapshot(authorized.deadline).await?;
    }
    let Some(kind) = find() else {
        // POST .../bindings is the legacy form of a pod's `binding` subresource
        if info.group.is_empty() && info.resource == "bindings" && info.verb == "create" {
            return Box::pin(subresource::binding::legacy(authorized)).await;
        }
        let is_builtin_group = authorized
            .server
            .registry
            .of_group(&info.group)
            .iter()
            .any(|candidate| candidate.custom.is_none());
        return if is_builtin_group {
            Err(ApiError::no_such_path())
        } else {
            Ok(page_not_found())
        };
    };
    if kind.namespaced_scope() {
        let allows_no_namespace = matches!(info.verb.as_str(), "list" | "watch")
            || (info.verb == "create" && kind.verbs == Verb::CREATE_ONLY);
        if info.namespace.is_empty() && !allows_no_namespace {
            // upstream has no such route
            return Err(if info.name.is_empty() {
                method_not_allowed()
            } else {
                ApiError::no_such_path()
            });
        }
    } else if !info.namespace.is_empty() && info.resource != "namespaces" {
        return Err(ApiError::no_such_path());
    }
    if !info.subresource.is_empty() {
        let Some(target_subresource) = kind
            .subresources
            .iter()
            .copied()
            .find(|each| each.as_str() == info.subresource)
        else {
            return Err(ApiError::no_such_path());
        };
        return Box::pin(route_subresource(authorized, &kind, target_subresource)).await;
    }
    let verb = Verb::ALL
        .iter()
        .copied()
        .find(|verb| verb.as_str() == info.verb)
        .ok_or_else(method_not_allowed)?;
    let targets_collection = match verb {
        Verb::Create | Verb::DeleteCollection => true,
        Verb::Delete | Verb::Get | Verb::Patch | Verb::Update => false,
        // a list or watch may be limited to one object by a selector, or by the legacy `/watch/` path
        Verb::List | Verb::Watch => info.name.is_empty(),
    };
    if targets_collection != info.name.is_empty() || authorized.call.method == "HEAD" {
        return Err(method_not_allowed());
    }
    if !kind.allows(verb) {
        return Err(method_not_allowed());
    }
    if is_node_view_request(authorized.user, info, authorized.call, authorized.options) {
        return Box::pin(node_peers::request(authorized, &kind)).await;
    }
    if history::is_requested(info, authorized.options) {
        return Box::pin(history::request(authorized, &kind)).await;
    }
    match verb {
        Verb::Create if kind.verbs == Verb::CREATE_ONLY => {
            let review = || crate::authorize::review::create(authorized, &kind);
            Box::pin(authorized.server.with_external(review)).await
        }
        Verb::Get | Verb::List if kind.is(&COMPONENT_STATUSES) => {
            Box::pin(components::request(authorized, &kind)).await
        }
        Verb::Create => Box::pin(write::create_request(authorized, &kind)).await,
        Verb::Get => Box::pin(get::get_request(authorized, &kind)).await,
        Verb::List => Box::pin(list::request(authorized, &kind)).await,
        Verb::Watch if upgrade::is_websocket_upgrade(authorized.call) => {
            Box::pin(upgrade::serve_watch(authorized, &kind)).await
        }
        Verb::Watch => Box::pin(watch::request(authorized, &kind)).await,
        Verb::Update => Box::pin(write::update_request(authorized, &kind, None)).await,
        Verb::Patch => Box::pin(patch::request(authorized, &kind, None)).await,
        Verb::Delete => Box::pin(delete::request(authorized, &kind)).await,
        Verb::DeleteCollection => Box::pin(delete::collection_request(authorized, &kind)).await,
    }
}

async fn route_subresource(
    authorized: &AuthorizedRequest<'_>,
    kind: &Arc<Kind>,
    target_subresource: Subresource,
) -> Result<ApiResponse, ApiError> {
    let verb = authorized.info.verb.as_str();
    Box::pin(subresource::review::run_admission(authorized, kind, target_subresource)).await?;
    match (target_subresource, verb) {
        (
            Subresource::Status | Subresource::EphemeralContainers | Subresource::Resize | Subresource::Approval,
            "get",
        ) => Box::pin(get::get_request(authorized, kind)).await,
        (
            Subresource::Status
            | Subresource::EphemeralContainers
            | Subresource::Resize
            | Subresource::Approval
            | Subresource::Finalize,
            "update",
        ) => Box::pin(write::update_request(authorized, kind, Some(target_subresource))).await,
        (
            Subresource::Status | Subresource::EphemeralContainers | Subresource::Resize | Subresource::Approval,
            "patch",
        ) => Box::pin(patch::request(authorized, kind, Some(target_subresource))).await,
        (Subresource::Scale, "get" | "update" | "patch") => {
            Box::pin(subresource::scale::request(authorized, kind)).await
        }
        (Subresource::Binding, "create") => Box::pin(subresource::binding::request(authorized)).await,
        (Subresource::Eviction, "create") => Box::pin(subresource::eviction::request(authorized, kind)).await,
        (Subresource::Token, "create") => Box::pin(subresource::token::request(authorized)).await,
        (Subresource::Log, "get") if upgrade::is_websocket_upgrade(authorized.call) => {
            Box::pin(upgrade::log(authorized)).await
        }
        (Subresource::Log, "get") if authorized.options.flag(trierarch_api::diagnostics::PARAMETER) => {
            Box::pin(crate::proxy::diagnostics::get(authorized)).await
        }
        (Subresource::Log, "get") => Box::pin(crate::proxy::agent::log(authorized)).await,
        (Subresource::Exec | Subresource::Attach | Subresource::PortForward, "get" | "create")
            if authorized.call.is_upgrade =>
        {
            Box::pin(upgrade::to_agent(authorized)).await
        }
        (Subresource::Exec | Subresource::Attach | Subresource::PortForward, "get" | "create") => {
            let pod = get::object(authorized, kind).await?;
            if pod.value()["spec"]["nodeName"].as_str().unwrap_or_default().is_empty() {
                return Err(ApiError::bad_request(format!(
                    "pod {} does not have a host assigned",
                    pod.name
                )));
            }
            Err(ApiError::bad_request("Upgrade request required"))
        }
        (Subresource::Proxy, _) if authorized.call.is_upgrade => Box::pin(upgrade::to_backend(authorized)).await,
        (Subresource::Proxy, _) => Box::pin(crate::proxy::forward::request(authorized)).await,
        _ => Err(method_not_allowed()),
    }
}

/// Returns the plain text 404 for a path outside all registered prefixes.
fn page_not_found() -> ApiResponse {
    ApiResponse::full(404, "text/plain; charset=utf-8", "404 page not found\n")
}

/// Returns the 405 error, with upstream's message, for an unsupported method on an existing path.
pub fn method_not_allowed() -> ApiError {
    ApiError::new(
        Reason::MethodNotAllowed,
        "the server does not allow this method on the requested resource",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_in_go() {
        for (text, expected) in [
            ("0", Some(0)),
            ("10s", Some(10_000)),
            ("1m30s", Some(90_000)),
            ("500ms", Some(500)),
            ("1.5s", Some(1500)),
            ("10", None),
            ("soon", None),
            ("18000000000000000000s1000000000000000000s", None),
        ] {
            assert_eq!(go_duration(text), expected.map(Duration::from_millis), "{text}");
        }
    }
}

//! Looks up extension servers and sends requests to them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::body::Incoming;
use hyper::http::request::Builder;
use rustls::sign::SingleCertAndKey;
use serde_json::Value;
use trierarch_api::conditions::HasConditions;
pub(super) use trierarch_api::resources::API_SERVICES;
use trierarch_api::{ApiError, Object, Reason, Snapshot as _};

use crate::apiserver::ApiServer;
use crate::authenticate::Headers as _;
use crate::authenticate::identity::User;
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::proxy::forward::{self, HOP_BY_HOP};
use crate::proxy::route::Route;
use crate::proxy::{agent, upgrade};
use crate::webhook::{Failure, trust};

const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(2);
const DOCUMENT_BYTES_MAX: usize = 4 << 20;

/// What requests and periodic checks need from an APIService. Every built-in group has one, so it is parsed only once.
pub(super) struct Outline {
    pub has_service: bool,
    pub is_available: bool,
    /// Whether the `Available` condition says that the masters serve the group.
    pub is_marked_local: bool,
}

impl Outline {
    pub(super) fn of(service: &Object) -> Arc<Self> {
        service.derived(|| {
            let available = condition(service);
            Self {
                has_service: service.spec_and_status()["spec"]["service"].is_object(),
                is_available: available["status"] == "True",
                is_marked_local: available["reason"] == "Local",
            }
        })
    }
}

/// Splits the name of an APIService, which has the form `VERSION.GROUP`.
pub(super) fn version_and_group(service: &Object) -> (&str, &str) {
    service.name.split_once('.').unwrap_or_default()
}

pub(super) fn is_remote(server: &ApiServer, service: &Object) -> bool {
    let (version, group) = version_and_group(service);
    Outline::of(service).has_service
        && !group.is_empty()
        && server
            .registry
            .of_group(group)
            .iter()
            .all(|kind| kind.version != version)
}

/// Returns the `Available` condition, or null.
pub(super) fn condition(service: &Object) -> Value {
    service
        .spec_and_status()
        .condition("Available")
        .cloned()
        .unwrap_or_default()
}

/// Returns the APIService of the extension server that serves `path`.
pub(crate) fn find(server: &ApiServer, path: &str) -> Option<Arc<Object>> {
    let mut parts = path
        .strip_prefix("/openapi/v3")
        .unwrap_or(path)
        .strip_prefix("/apis/")?
        .split('/');
    let (group, version) = (parts.next()?, parts.next()?);
    server
        .snapshot()
        .get(&API_SERVICES, "", &format!("{version}.{group}"))
        .filter(|service| is_remote(server, service))
}

pub(crate) async fn proxy_request(
    authorized: &AuthorizedRequest<'_>,
    service: &Object,
) -> Result<ApiResponse, ApiError> {
    let unavailable = |why: &dyn std::fmt::Display| {
        ApiError::new(
            Reason::ServiceUnavailable,
            format!("error trying to reach service: {why}"),
        )
    };
    let (call, available) = (authorized.call, condition(service));
    if available["status"] != "True" {
        return Err(unavailable(
            &available["message"]
                .as_str()
                .unwrap_or("its availability has not been checked yet"),
        ));
    }
    let mut request = hyper::Request::builder()
        .method(call.method.as_str())
        .uri(format!("{}?{}", call.path, call.query).trim_end_matches('?'));
    for (name, value) in call.headers.iter().filter(|(name, _)| {
        !HOP_BY_HOP.contains(&name.as_str()) && !forward::is_local_header(name) && name != "accept-encoding"
    }) {
        request = request.header(name, value);
    }
    if let Some(protocol) = call.headers.get("upgrade").filter(|_| call.is_upgrade) {
        request = request.header("connection", "Upgrade").header("upgrade", protocol);
    }
    // The body of a long-running request has not been read.
    let is_streamed = authorized.info.long_running() && authorized.info.writes() && !call.is_upgrade;
    let streamed = is_streamed.then(|| call.incoming.take()).flatten();
    let body = streamed.map_or_else(|| Either::Right(Full::new(call.body.clone())), Either::Left);
    let sent = tokio::time::timeout(
        authorized.deadline.left(),
        send(authorized.server, service, authorized.user, request, body),
    )
    .await;
    let response = sent
        .map_err(|elapsed| unavailable(&elapsed))?
        .map_err(|why| unavailable(&why))?;
    // A client would follow the redirect and send its credentials to the new location.
    if response.status().is_redirection() && response.headers().contains_key("location") {
        return Err(unavailable(
            &"the backend attempted to redirect this request, which is not permitted",
        ));
    }
    if response.status() == 101 && !call.is_upgrade {
        return Err(unavailable(&"the backend switched protocols without being asked to"));
    }
    Ok(upgrade::relay(response))
}

/// Returns the APIServices that extension servers serve.
pub(super) fn remote_services(server: &ApiServer) -> Vec<Arc<Object>> {
    let mut services = server.snapshot().list(&API_SERVICES, None);
    services.retain(|service| is_remote(server, service));
    services
}

/// Fetches the APIResourceList of an extension server.
pub(super) async fn resources(server: &ApiServer, service: &Object) -> Result<Value, Failure> {
    let (version, group) = version_and_group(service);
    Ok(trierarch_api::decode::named(
        "meta.v1.APIResourceList",
        &get(server, service, &format!("/apis/{group}/{version}")).await?,
    )?)
}

/// Fetches a document from an extension server under the master's own identity.
pub(crate) async fn get(server: &ApiServer, service: &Object, target: &str) -> Result<Bytes, Failure> {
    let user = User::master("system:kube-aggregator");
    let fetch = async {
        let request = hyper::Request::get(target).header("accept", "application/json");
        let (head, body) = send(server, service, &user, request, Either::Right(Full::default()))
            .await?
            .into_parts();
        if !head.status.is_success() {
            return Err(format!("bad status: {}", head.status).into());
        }
        Ok(Limited::new(body, DOCUMENT_BYTES_MAX).collect().await?.to_bytes())
    };
    tokio::time::timeout(DOCUMENT_TIMEOUT, fetch).await?
}

/// The Service of an extension server does not exist, or has no usable endpoint for the port.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct NoRoute(pub(super) trierarch_api::ApiError);

pub(super) async fn send(
    server: &ApiServer,
    service: &Object,
    user: &User,
    mut request: Builder,
    body: Either<Incoming, Full<Bytes>>,
) -> Result<hyper::Response<Incoming>, Failure> {
    let spec = &service.value()["spec"];
    let [namespace, name] = ["namespace", "name"].map(|field| spec["service"][field].as_str().unwrap_or_default());
    let port = spec["service"]["port"].as_u64().unwrap_or(443).try_into()?;
    let route = Route::to_service(server, namespace, name, port).map_err(NoRoute)?;
    let base_config = if spec["insecureSkipTLSVerify"] == true {
        forward::unverified::client_config()
    } else {
        trust::client_config(spec["caBundle"].as_str().unwrap_or_default())?
    };
    let mut config = Arc::unwrap_or_clone(base_config);
    let identity = server
        .settings
        .front_proxy_identity
        .as_ref()
        .and_then(|issue| issue())
        .ok_or("this master has no front proxy client certificate")?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
    // Any other user of the shared session cache could resume a session and be authenticated as the front proxy.
    config.resumption = rustls::client::Resumption::disabled();
    let server_name = format!("{name}.{namespace}.svc");
    request = request.header("host", &server_name).header("x-remote-user", &user.name);
    request = user
        .groups
        .iter()
        .fold(request, |request, group| request.header("x-remote-group", group));
    for (key, values) in &user.extra {
        let key: String = key
            .bytes()
            .map(|byte| {
                if byte.is_ascii_lowercase() {
                    char::from(byte).to_string()
                } else {
                    format!("%{byte:02x}")
                }
            })
            .collect();
        request = values.iter().fold(request, |request, value| {
            request.header(format!("x-remote-extra-{key}"), value)
        });
    }
    server.heavy_workers.move_to_waiting_budget();
    let connection = route.connect(server).await?;
    let stream = tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect(server_name.try_into()?, connection)
        .await?;
    Ok(agent::send(Box::new(stream), request.body(body)?).await?)
}

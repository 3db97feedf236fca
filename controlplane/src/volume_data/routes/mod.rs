//! The routes of [`trierarch_api::backups`]. The API server has authenticated, authorized and audited a request, with
//! the attributes from [`backup_access`], before it arrives here. Those attributes also select the operation.

mod options;
mod reporter;
mod visible;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::Method;
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse, web};
use anyhow::anyhow;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use trierarch_api::backups::{CreateRequest, RestoreRequest, Update};
use trierarch_api::{ApiError, Reason, kept, names};
use trierarch_apiserver::authorize::backup_access;
use trierarch_apiserver::clock::Deadline;
use trierarch_apiserver::message::request_info::RequestInfo;
use trierarch_apiserver::server::routes::refuse;
use trierarch_apiserver::{ApiServer, Local, User};

pub(crate) use self::reporter::Reporter;
use super::backups::{self, Order, Scope};
use super::targets::{self, Redactor};
use super::{Files, Services, restores};

/// The size limit of a request, which has room for the names of a thousand claims.
const BODY_BYTES_MAX: usize = 256 << 10;
/// The time limit for reading a request, and for catching up with the leader.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// An authorized request.
struct Call {
    services: Services,
    user: User,
    info: RequestInfo,
    scope: Scope,
    redactor: Redactor,
}

/// An operation whose response consists of lines of [`Update`].
enum Operation {
    Open,
    Create(CreateRequest),
    Delete,
    Verify,
    Restore {
        request: RestoreRequest,
        /// The targets and backups that the user may use in the namespace that gets the data.
        destination: Scope,
    },
}

/// Adds the routes.
pub(crate) fn mount(config: &mut web::ServiceConfig, server: &Arc<ApiServer>, files: &Arc<Files>) {
    let services = web::Data::new(Services {
        server: Arc::clone(server),
        local: Local::new(Arc::clone(server), User::system(super::USER)),
        files: Arc::clone(files),
    });
    for prefix in backup_access::PREFIXES {
        config.service(
            web::scope(prefix)
                .app_data(services.clone())
                .default_service(web::to(serve)),
        );
    }
}

async fn serve(request: HttpRequest, payload: web::Payload, services: web::Data<Services>) -> HttpResponse {
    let response = match Box::pin(admit(&request, services.get_ref())).await {
        Ok(call) => Box::pin(respond(call, request.method(), payload)).await,
        Err(error) => Err(error),
    };
    response.unwrap_or_else(|error| refuse(&error))
}

async fn admit(request: &HttpRequest, services: &Services) -> Result<Call, ApiError> {
    let user = request.extensions().get::<User>().cloned();
    let info = backup_access::attributes(request.method().as_str(), request.match_info().as_str());
    let (Some(user), Some(info)) = (user, info) else {
        return Err(ApiError::no_such_path());
    };
    // The API server has decided with this master's state, which may have been outdated.
    Box::pin(services.server.fresh_snapshot(Deadline::after(START_TIMEOUT))).await?;
    let target = options::target(request.query_string())?;
    let scope = authorize(&services.server, &user, &info, target).await?;
    let read_targets = RequestInfo {
        is_resource: true,
        verb: "get".to_owned(),
        group: info.group.clone(),
        version: info.version.clone(),
        resource: "backuptargets".to_owned(),
        ..RequestInfo::default()
    };
    let redactor = if is_allowed(&services.server, &user, &read_targets).await? {
        Redactor::default()
    } else {
        Redactor::new(&services.server.snapshot())
    };
    Ok(Call {
        services: services.clone(),
        user,
        info,
        scope,
        redactor,
    })
}

async fn is_allowed(server: &ApiServer, user: &User, info: &RequestInfo) -> Result<bool, ApiError> {
    server.with_external(|| Ok(server.decide(user, info).allowed())).await
}

/// Checks a request's permission and names, and returns the backups to which it may refer.
async fn authorize(server: &ApiServer, user: &User, info: &RequestInfo, target: String) -> Result<Scope, ApiError> {
    server.with_external(|| server.authorize(user, info)).await?;
    for name in [&info.namespace, &info.name, &target] {
        if !name.is_empty() && !names::dns_subdomain(name).is_empty() {
            return Err(ApiError::bad_request(format!("{name:?} is not a valid name")));
        }
    }
    let everywhere = RequestInfo {
        namespace: String::new(),
        ..info.clone()
    };
    let is_cluster_wide = is_allowed(server, user, &everywhere).await?;
    Ok(Scope {
        namespace: info.namespace.clone(),
        namespace_uid: kept::namespace_uid(&server.snapshot(), &info.namespace),
        is_cluster_wide,
        target,
    })
}

async fn respond(call: Call, method: &Method, payload: web::Payload) -> Result<HttpResponse, ApiError> {
    let operation = match (call.info.verb.as_str(), call.info.subresource.as_str()) {
        ("list", _) => return Box::pin(list(&call)).await,
        ("get", "contents") => return Box::pin(contents(&call)).await,
        ("create", "restore") if *method == Method::GET => return restore_status(&call),
        ("create", "restore") => {
            let request: RestoreRequest = read_body(payload).await?;
            if request.namespace.is_empty() {
                return Err(ApiError::bad_request("the request names no namespace to restore into"));
            }
            let info = RequestInfo {
                namespace: request.namespace.clone(),
                ..call.info.clone()
            };
            let destination = authorize(&call.services.server, &call.user, &info, String::new()).await?;
            Operation::Restore { request, destination }
        }
        ("create", "verify") => Operation::Verify,
        ("create", "") => Operation::Create(read_body(payload).await?),
        ("delete", _) => {
            // Kubernetes clients ask for a dry run in the body.
            read_body::<serde_json::Value>(payload).await?;
            Operation::Delete
        }
        ("update", _) => Operation::Open,
        _ => return Err(ApiError::no_such_path()),
    };
    Ok(stream(call, operation))
}

async fn read_body<T: DeserializeOwned + Default>(payload: web::Payload) -> Result<T, ApiError> {
    match tokio::time::timeout(START_TIMEOUT, payload.to_bytes_limited(BODY_BYTES_MAX)).await {
        Ok(Ok(Ok(body))) if body.is_empty() => Ok(T::default()),
        Ok(Ok(Ok(body))) => options::decode(&body),
        Ok(Err(_exceeded)) => Err(ApiError::new(
            Reason::RequestEntityTooLarge,
            format!("Request entity too large: limit is {BODY_BYTES_MAX}"),
        )),
        _ => Err(ApiError::bad_request("cannot read the request's body")),
    }
}

impl Call {
    fn refusal(&self, error: &anyhow::Error) -> ApiError {
        let reason = error
            .downcast_ref::<ApiError>()
            .map_or(Reason::Unknown, |error| error.reason);
        ApiError::new(reason, self.redactor.redact(&format!("{error:#}")))
    }
}

async fn list(call: &Call) -> Result<HttpResponse, ApiError> {
    let _slot = call.services.files.reads.acquire(&call.scope.namespace).await?;
    let mut listing = backups::list(&call.services, &call.scope)
        .await
        .map_err(|error| call.refusal(&error))?;
    call.redactor.redact_all(&mut listing.errors);
    Ok(HttpResponse::Ok().json(listing))
}

async fn contents(call: &Call) -> Result<HttpResponse, ApiError> {
    let _slot = call.services.files.reads.acquire(&call.scope.namespace).await?;
    let read = async {
        let found = backups::find(&call.services, &call.scope, &call.info.name).await?;
        let (server, mut contents) = (&call.services.server, found.contents().await?);
        // Rights in a namespace do not extend to an earlier one of the same name.
        let is_current = found.backup.namespace_uid == call.scope.namespace_uid;
        let namespace = if is_current { call.scope.namespace.as_str() } else { "" };
        let mut hidden = Vec::new();
        for (kind, info) in visible::list_requests(&contents, server.registry(), namespace) {
            if !is_allowed(server, &call.user, &info).await? {
                hidden.push(kind);
            }
        }
        visible::hide(&mut contents, &hidden);
        anyhow::Ok(tokio::task::spawn_blocking(move || serde_json::to_vec(&contents)).await??)
    };
    let body = read.await.map_err(|error| call.refusal(&error))?;
    Ok(HttpResponse::Ok().content_type("application/json").body(body))
}

fn restore_status(call: &Call) -> Result<HttpResponse, ApiError> {
    let name = call.info.path.rsplit('/').next().unwrap_or_default();
    let mut status = restores::status(&call.services, &call.scope.namespace, name)?;
    for claim in &mut status.claims {
        claim.message = call.redactor.redact(&claim.message);
    }
    Ok(HttpResponse::Ok().json(status))
}

/// Starts an operation in a task of its own, so that it does not depend on how fast the client reads. The task learns
/// from its reporter that the response has been dropped.
fn stream(call: Call, operation: Operation) -> HttpResponse {
    let (reporter, reports) = Reporter::new();
    let redactor = call.redactor.clone();
    let task = actix_rt::spawn(async move {
        let result = Box::pin(run(&call, operation, &reporter)).await;
        if let Err(error) = &result {
            let (path, error) = (&call.info.path, format!("{error:#}"));
            tracing::warn!(path, error, "Could not complete an operation on backups");
        }
        result
    });
    let lines = futures::stream::unfold(Some((task, reports, redactor, 0)), |state| async move {
        let (mut task, reports, redactor, warnings_sent) = state?;
        let ended = tokio::time::timeout(UPDATE_INTERVAL, &mut task).await.ok();
        let has_ended = ended.is_some();
        let mut update = reports.borrow().clone();
        let warnings = update.warnings.len();
        update.warnings = update.warnings.split_off(warnings_sent);
        redactor.redact_all(&mut update.warnings);
        match ended.map(|joined| joined.unwrap_or_else(|_panic| Err(anyhow!("internal error: see the master's log")))) {
            Some(Ok(result)) => (update.is_done, update.backup, update.restore) = (true, result.backup, result.restore),
            Some(Err(error)) => update.error = redactor.redact(&format!("{error:#}")),
            None => {}
        }
        let line = Bytes::from(format!("{}\n", serde_json::json!(update)));
        let next = (!has_ended).then_some((task, reports, redactor, warnings));
        Some((Ok::<_, Infallible>(line), next))
    });
    HttpResponse::Ok().content_type("application/x-ndjson").streaming(lines)
}

/// Runs an operation, and returns the backup or the restore for its last line.
async fn run(call: &Call, operation: Operation, reporter: &Reporter) -> anyhow::Result<Update> {
    let (services, scope, name) = (&call.services, &call.scope, call.info.name.as_str());
    reporter.report("waiting for other operations", 0, 0);
    let slots = if matches!(operation, Operation::Restore { .. }) {
        &services.files.restores
    } else {
        &services.files.operations
    };
    let slot = async { anyhow::Ok(slots.acquire(&scope.namespace).await?) };
    let _slot = reporter.unless_cancelled(slot).await?;
    reporter.report("opening the repository", 0, 0);
    let find = || reporter.unless_cancelled(Box::pin(backups::find(services, scope, name)));
    let mut result = Update::default();
    match operation {
        Operation::Open => {
            reporter
                .unless_cancelled(Box::pin(targets::open(services, name)))
                .await?;
        }
        Operation::Create(request) => {
            let order = Order {
                namespace: scope.namespace.clone(),
                namespace_uid: scope.namespace_uid.clone(),
                target: trierarch_api::json::or(&request.target, &scope.target).to_owned(),
                schedule: None,
                tags: Vec::new(),
            };
            result.backup = Some(Box::pin(backups::take(services, &order, reporter)).await?);
        }
        // A deletion is completed even without its client.
        Operation::Delete => Box::pin(find().await?.delete(services, scope, reporter)).await?,
        Operation::Verify => {
            let found = find().await?;
            reporter.unless_cancelled(Box::pin(found.verify(reporter))).await?;
            result.backup = Some(found.backup);
        }
        Operation::Restore { request, destination } => {
            let found = find().await?;
            let destination = Scope {
                target: found.backup.target.clone(),
                ..destination
            };
            destination.targets(services)?;
            let prepare = async {
                let contents = found.contents().await?;
                Box::pin(restores::prepare(services, &call.user, &contents, &request, reporter)).await
            };
            result.restore = reporter.unless_cancelled(Box::pin(prepare)).await?;
        }
    }
    Ok(result)
}

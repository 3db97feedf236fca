//! Additional actix-web routes that the master process mounts next to the Kubernetes API.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::{BoxedPayloadStream, Payload, Request};
use actix_service::{ServiceFactory as _, boxed, map_config};
use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{AppConfig, Service as _, ServiceRequest, ServiceResponse};
use actix_web::error::PayloadError;
use actix_web::http::header::{CONTENT_ENCODING, HeaderName, HeaderValue};
use actix_web::middleware::{Next, from_fn};
use actix_web::{App, HttpMessage as _, HttpRequest, HttpResponse, web};
use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::BodyStream;
use hyper::body::Body as _;
use hyper::http::request::Parts;
use tracing::Instrument as _;
use trierarch_api::ApiError;

use super::table::ConnectionSlot;
use crate::apiserver::ApiServer;
use crate::authenticate::Peer;
use crate::clock::Deadline;
use crate::config;
use crate::limits::request_body::PendingBody;
use crate::limits::worker_pool;
use crate::server::routes;

/// How long a request body may stall.
const BODY_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The size and time limits for the request body of an unauthenticated caller. A joining master sends only a small
/// request.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 * 1024;
const UNAUTHENTICATED_BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The extra routes of one worker.
pub(super) struct ExtraRoutes(Rc<boxed::BoxService<Request, ServiceResponse, actix_web::Error>>);

/// A flag that is set when no extra route matches the request.
#[derive(Clone, Default)]
struct Unmatched(Rc<Cell<bool>>);

impl ExtraRoutes {
    /// Mounts the routes.
    pub(super) async fn new(api: &Arc<ApiServer>, extra: &config::Extra) -> Result<Self, ()> {
        let app = App::new()
            .app_data(web::Data::new(Arc::clone(api)))
            .wrap(from_fn(guard))
            .wrap(from_fn(crate::audit::extra::record))
            .configure(|routes| extra(routes, api))
            .default_service(web::to(unmatched));
        let service = map_config(app, |()| AppConfig::default()).new_service(()).await?;
        Ok(Self(Rc::new(boxed::service(service))))
    }

    /// Returns the response of the matching route. Returns `None` and leaves the body unread if no route matches.
    pub(super) async fn handle(
        &self,
        head: &Parts,
        body: &PendingBody,
        peer: &Arc<Peer>,
        slot: &Arc<ConnectionSlot>,
    ) -> Option<HttpResponse> {
        let unmatched_flag = Unmatched::default();
        let request = match to_actix_request(head, body, slot) {
            Ok(request) => request,
            Err(error) => return Some(routes::refuse(&error)),
        };
        request.extensions_mut().insert(unmatched_flag.clone());
        request.extensions_mut().insert(Arc::clone(peer));
        request.extensions_mut().insert(Arc::clone(slot));
        let service = Rc::clone(&self.0);
        // The handler runs in its own task so that it survives a client disconnect: a membership change must not stop
        // halfway.
        let task_result = actix_rt::spawn(async move { service.call(request).await }.in_current_span()).await;
        let response = match task_result {
            Ok(Ok(response)) => response.into_parts().1,
            Ok(Err(error)) => error.error_response(),
            Err(_panic) => routes::refuse(&worker_pool::panic_error()),
        };
        (!unmatched_flag.0.get()).then_some(response)
    }
}

/// Converts a hyper request to an actix-web request.
fn to_actix_request(head: &Parts, body: &PendingBody, slot: &Arc<ConnectionSlot>) -> Result<Request, ApiError> {
    let unreadable = |what: &str| ApiError::bad_request(format!("invalid {what}"));
    let mut request: Request<BoxedPayloadStream> = Request::with_payload(payload(body.clone(), Arc::clone(slot)));
    let actix_head = request.head_mut();
    actix_head.method = actix_web::http::Method::from_bytes(head.method.as_str().as_bytes())
        .map_err(|_invalid| unreadable("method"))?;
    actix_head.uri = head.uri.to_string().parse().map_err(|_invalid| unreadable("URI"))?;
    for (name, value) in &head.headers {
        let name = HeaderName::from_bytes(name.as_str().as_bytes()).map_err(|_invalid| unreadable("header"))?;
        // Otherwise a small body could be decompressed into a huge one before any check.
        if name != CONTENT_ENCODING {
            actix_head.headers.append(
                name,
                HeaderValue::from_bytes(value.as_bytes()).map_err(|_invalid| unreadable("header"))?,
            );
        }
    }
    Ok(request)
}

/// Returns the body as a payload that is taken on first read. The payload fails if the body stalls or an
/// unauthenticated caller sends too much.
fn payload(body: PendingBody, slot: Arc<ConnectionSlot>) -> Payload<BoxedPayloadStream> {
    let stream = futures::stream::once(async move { body.take().filter(|body| !body.is_end_stream()) })
        .filter_map(std::future::ready)
        .flat_map(BodyStream::new)
        .filter_map(|frame| {
            std::future::ready(match frame {
                Ok(frame) => frame.into_data().ok().map(Ok),
                Err(error) => Some(Err(PayloadError::Incomplete(Some(std::io::Error::other(error))))),
            })
        });
    let deadline = Deadline::after(UNAUTHENTICATED_BODY_TIMEOUT);
    let bounded = futures::stream::unfold(
        (Box::pin(stream), slot, 0),
        move |(mut stream, connection_slot, bytes)| async move {
            let timeout = if connection_slot.is_authenticated() {
                BODY_IDLE_TIMEOUT
            } else {
                deadline.left()
            };
            let chunk = match tokio::time::timeout(timeout, stream.next()).await {
                Ok(piece) => piece?,
                Err(_elapsed) => Err(PayloadError::Incomplete(Some(std::io::ErrorKind::TimedOut.into()))),
            };
            let bytes = bytes + chunk.as_ref().map_or(0, Bytes::len);
            let chunk = if bytes > UNAUTHENTICATED_BYTES_MAX && !connection_slot.is_authenticated() {
                Err(PayloadError::Overflow)
            } else {
                chunk
            };
            Some((chunk, (stream, connection_slot, bytes)))
        },
    );
    Payload::Stream {
        payload: Box::pin(bounded),
    }
}

async fn unmatched(request: HttpRequest) -> HttpResponse {
    if let Some(unmatched_flag) = request.extensions().get::<Unmatched>() {
        unmatched_flag.0.set(true);
    }
    let mut response = HttpResponse::NotFound().finish();
    response.extensions_mut().insert(crate::audit::extra::Unrouted);
    response
}

/// Authorizes requests to restricted routes before their bodies are read.
async fn guard(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, actix_web::Error> {
    if routes::requires_authorization(routes::routed_path(request.request()))
        && let Some(api) = request.app_data::<web::Data<Arc<ApiServer>>>().cloned()
    {
        match api.with_external(|| api.require_nonresource(request.request())).await {
            // Handlers use this to log the caller.
            Ok(user) => {
                request.extensions_mut().insert(user);
            }
            Err(error) => return Ok(request.into_response(routes::refuse(&error))),
        }
    }
    next.call(request).await.map(ServiceResponse::map_into_boxed_body)
}

//! Sends requests to backends: selects an endpoint, reuses connections, and retries where that is safe.

mod affinity;
mod builder;
mod connect;
mod demand;
mod endpoint;
mod http1;
mod mirror;
mod socket;
mod stream;
mod tee;
mod trust;
mod upload;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::header::{CONTENT_TYPE, HOST, UPGRADE};
use http::uri::{Authority, Scheme};
use http::{HeaderName, HeaderValue, Request, Response, Uri, Version};
use http_body_util::Either;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http2;

pub(crate) use self::builder::Builder;
pub use self::connect::mark_connections_to_pods;
pub(crate) use self::demand::Demand;
pub use self::demand::{DEMAND_SOCKET, ServiceUse};
use self::demand::{Gate, Visit};
pub(crate) use self::endpoint::Lease;
use self::endpoint::{Connection, Endpoint};
pub(crate) use self::tee::MirrorBudget;
use self::upload::Waits;
pub(crate) use self::upload::{Upload, duration};
use crate::failure::Failure;
use crate::options::Timeouts;

const ATTEMPTS: usize = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The connect timeout if it includes a DNS lookup or a TLS handshake.
const LONG_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a request may be sent to external names before it counts as a loop (`Spec:` RFC 8586).
const EXTERNAL_HOPS_MAX: usize = 4;
pub(crate) const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");

/// The body of a response over HTTP/1 or HTTP/2.
pub(crate) type Download = Either<http1::Download, Incoming>;

/// The servers of one entry of [`crate::Table::backends`].
#[derive(Default)]
pub(crate) struct Upstream {
    endpoints: Vec<Arc<Endpoint>>,
    /// Takes the place of `endpoints` if the servers are started on demand.
    gate: Option<Arc<Gate>>,
    next_endpoint: AtomicUsize,
    is_http2: bool,
    is_tls: bool,
    is_external: bool,
}

impl Upstream {
    /// Sends a request that has a `Host` header, first to the endpoint with the id `preferred` if there is one.
    ///
    /// The request is retried on the next endpoint if none of it was sent, or if it is idempotent and has no body.
    pub(crate) async fn send(
        &self,
        mut request: Request<Upload>,
        timeouts: &Timeouts,
        preferred: Option<u64>,
    ) -> Result<(Response<Download>, Lease), Failure> {
        let visit = self.visit().await?;
        let endpoints = visit.as_ref().map_or(&*self.endpoints, |visit| &visit.endpoints);
        if endpoints.is_empty() {
            return Err(Failure::NoEndpoint);
        }
        let may_use_http2 = !request.headers().contains_key(UPGRADE);
        let is_grpc = may_use_http2 && is_grpc(request.headers());
        let is_http2 = is_grpc || (may_use_http2 && self.is_http2);
        self.prepare(&mut request, is_http2)?;
        let first = preferred
            .and_then(|id| endpoints.iter().position(|endpoint| endpoint.id == id))
            .unwrap_or_else(|| self.next_endpoint.fetch_add(1, Ordering::Relaxed) % endpoints.len());
        let (progress, waits) = (request.body().progress.clone(), Waits::new(timeouts, is_grpc));
        let (head, mut body) = request.into_parts();
        let is_repeatable = head.method.is_idempotent() && body.is_end_stream();
        for attempt in 0..ATTEMPTS {
            let endpoint = &endpoints[(first + attempt) % endpoints.len()];
            // If one pooled connection was stale, the others probably are too.
            let connection = match (attempt == 0).then(|| endpoint.reuse(is_http2)).flatten() {
                Some(connection) => connection,
                None => {
                    let timeout = self.connect_timeout(timeouts);
                    match Box::pin(tokio::time::timeout(timeout, endpoint.open(is_http2))).await {
                        Ok(Ok(connection)) => connection,
                        _ => continue,
                    }
                }
            };
            let (result, shared) = match connection {
                Connection::Http1(connection) => {
                    let result = connection.send(endpoint, &head, &mut body, waits).await;
                    let result = result.map(|response| response.map(Either::Left));
                    (result.map_err(|failure| (failure, None)), None)
                }
                Connection::Http2(mut sender) => {
                    let request = Request::from_parts(head.clone(), std::mem::take(&mut body));
                    (Box::pin(send_http2(&mut sender, request, waits)).await, Some(sender))
                }
            };
            let unsent = match result {
                Ok(response) => {
                    let lease = Lease {
                        endpoint: Arc::clone(endpoint),
                        _shared: shared,
                        _visit: visit,
                    };
                    return Ok((response, lease));
                }
                Err((Failure::NoResponse, unsent)) => unsent,
                Err((failure, _)) => return Err(failure),
            };
            if let Some(failure) = progress.failure() {
                return Err(failure);
            }
            if is_http2 {
                endpoint.retire_shared();
            }
            let repeated = is_repeatable.then(Upload::default);
            body = unsent.map(|body| *body).or(repeated).ok_or(Failure::NoResponse)?;
        }
        Err(Failure::NoResponse)
    }

    async fn visit(&self) -> Result<Option<Visit>, Failure> {
        match &self.gate {
            Some(gate) => Box::pin(gate.enter()).await.map(Some),
            None => Ok(None),
        }
    }

    fn connect_timeout(&self, timeouts: &Timeouts) -> Duration {
        let is_slow = self.is_tls || self.is_external;
        duration(timeouts.connect).unwrap_or(if is_slow { LONG_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT })
    }

    /// Gives the request the form that its protocol requires.
    fn prepare(&self, request: &mut Request<Upload>, is_http2: bool) -> Result<(), Failure> {
        if self.is_external {
            let hops = crate::headers::list(request.headers(), &CDN_LOOP).filter(|hop| *hop == b"trierarch");
            if hops.count() >= EXTERNAL_HOPS_MAX {
                return Err(Failure::Loop);
            }
            request
                .headers_mut()
                .append(CDN_LOOP, HeaderValue::from_static("trierarch"));
        }
        *request.version_mut() = if is_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        if is_http2 || request.uri().authority().is_some() {
            let mut uri = std::mem::take(request.uri_mut()).into_parts();
            (uri.scheme, uri.authority) = (None, None);
            if is_http2 {
                let host = request.headers_mut().remove(HOST);
                uri.authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
                uri.scheme = Some(if self.is_tls { Scheme::HTTPS } else { Scheme::HTTP });
            }
            uri.path_and_query
                .get_or_insert(http::uri::PathAndQuery::from_static("/"));
            *request.uri_mut() = Uri::from_parts(uri).or(Err(Failure::InvalidTarget))?;
        }
        Ok(())
    }
}

pub(crate) fn is_grpc(headers: &http::HeaderMap) -> bool {
    let media_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    matches!(
        media_type.strip_prefix(b"application/grpc"),
        Some([] | [b'+' | b';', ..])
    )
}

/// # Errors
/// Returns the failure, together with the body if nothing was sent.
async fn send_http2(
    sender: &mut http2::SendRequest<Upload>,
    request: Request<Upload>,
    waits: Waits,
) -> Result<Response<Download>, (Failure, Option<Box<Upload>>)> {
    let (progress, timer) = (request.body().progress.clone(), pin!(tokio::time::sleep(Duration::MAX)));
    tokio::select! {
        biased;
        result = sender.try_send_request(request) => match result {
            Ok(response) => Ok(response.map(Either::Right)),
            Err(mut error) => Err((Failure::NoResponse, error.take_message().map(|unsent| unsent.into_body().into()))),
        },
        failure = progress.timed_out(waits, timer) => Err((failure, None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_keeps_returning_from_an_external_name_is_stopped() {
        let (upstream, mut request) = (
            Upstream {
                is_external: true,
                ..Upstream::default()
            },
            Request::default(),
        );
        (0..EXTERNAL_HOPS_MAX).for_each(|_| upstream.prepare(&mut request, false).unwrap());
        assert_eq!(upstream.prepare(&mut request, false), Err(Failure::Loop));
    }
}

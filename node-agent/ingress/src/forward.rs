//! Forwards a request to a backend and returns its response. Bodies are streamed in both directions.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::ArcSwap;
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, SET_COOKIE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use trierarch_routing::Budget;

use crate::backend::{self, Download, Upload};
use crate::body::{Content, Deadline, Exchange, ResponseBody};
use crate::client::{Client, InFlight};
use crate::extensions::Extensions;
use crate::failure::Failure;
use crate::filters::{self, Admitted, Facts, Filters};
use crate::gateway::Selection;
use crate::options::Timeouts;
use crate::origin::{Origin, Trusted};
use crate::routes::{self, Effort, Routes, Target};
use crate::shares::Shares;
use crate::table::Table;
use crate::telemetry::Telemetry;
use crate::workers::Workers;
use crate::{headers, path, tunnel};

const TUNNELS_MAX: usize = 131_072;
/// The limit for concurrent HTTP/2 requests. The first on each connection is covered by the limit for connections.
const STREAMS_MAX: usize = 65_536;

pub(crate) struct Proxy {
    pub(crate) routes: ArcSwap<Routes>,
    pub(crate) trusted: ArcSwap<Trusted>,
    pub(crate) telemetry: Telemetry,
    pub(crate) workers: Workers,
    builder: Mutex<routes::Builder>,
    effort: Effort,
    tunnels: Arc<Shares>,
    streams: Arc<Shares>,
}

enum Route<'a> {
    Ingress(Arc<Target>),
    Gateway(&'a Selection),
}

impl Proxy {
    pub(crate) fn new(workers: Workers) -> Self {
        Self {
            workers,
            routes: ArcSwap::default(),
            trusted: ArcSwap::default(),
            telemetry: Telemetry::default(),
            builder: Mutex::default(),
            effort: Effort::default(),
            tunnels: Shares::new(TUNNELS_MAX),
            streams: Shares::new(STREAMS_MAX),
        }
    }

    pub(crate) fn demand(&self) -> Arc<backend::Demand> {
        Arc::clone(&self.builder.lock().backends.demand)
    }

    /// Replaces the routes for new requests.
    pub(crate) fn configure(&self, table: &Table, extensions: &Extensions) {
        let mut builder = self.builder.lock();
        builder.filters.set_extensions(&extensions.routes);
        self.routes
            .store(Arc::new(Routes::new(table, &mut builder, &self.telemetry)));
        self.trusted.store(Arc::new(Trusted::new(&extensions.trusted_proxies)));
    }

    pub(crate) async fn handle(&self, mut request: Request<Incoming>, in_flight: InFlight) -> Response<ResponseBody> {
        let forwarded = (self.trusted.load().forwarded(&in_flight.0.origin, request.headers())).map(Box::new);
        let origin = forwarded.as_deref().unwrap_or(&in_flight.0.origin);
        let mut exchange = Box::new(Exchange {
            record: self.telemetry.start(&request, origin.address, origin.is_https),
            request: in_flight,
            admitted: None,
            lease: None,
            share: None,
            read_timeout: None,
            selection: None,
            deadline: Deadline::after(None),
        });
        let (version, upgrade) = (request.version(), request.extensions_mut().remove::<OnUpgrade>());
        let has_body = !request.body().is_end_stream();
        let wants_grpc_status = exchange.request.0.entrance.is_some() && backend::is_grpc(request.headers());
        let (status, mut response) = match self.forward(request, forwarded.as_deref(), &mut exchange).await {
            Ok(response) => (response.status(), response),
            Err(failure) if wants_grpc_status => (failure.describe().0, own(failure.grpc_response())),
            Err(failure) => (failure.describe().0, own(failure.response())),
        };
        if let Some(selection) = exchange.selection.take() {
            selection.finish(response.headers_mut());
        }
        if let Some(admitted) = &exchange.admitted {
            admitted.finish(&mut response);
        }
        exchange.record.set_status(status);
        *response.version_mut() = Version::HTTP_11;
        if let Some(client) = upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
            if let Content::Left(Download::Left(body)) = response.body_mut()
                && let Some(backend) = body.take_upgraded()
            {
                tokio::spawn(run_tunnel(client, backend, exchange));
            }
            return response.map(|content| ResponseBody::new(content, None));
        }
        let leaves_body_unread = has_body && exchange.lease.is_none();
        let is_last = exchange.request.0.activity.is_closing.load(Ordering::Relaxed)
            || leaves_body_unread
            || response.status() == StatusCode::MISDIRECTED_REQUEST
            || (version == Version::HTTP_10 && response.body().size_hint().exact().is_none());
        if is_last && version != Version::HTTP_2 {
            // Otherwise hyper adds `keep-alive` for an HTTP/1.0 client.
            *response.version_mut() = version;
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response.map(|content| ResponseBody::new(content, Some(exchange)))
    }

    async fn forward(
        &self,
        request: Request<Incoming>,
        forwarded: Option<&Origin>,
        exchange: &mut Exchange,
    ) -> Result<Response<Content>, Failure> {
        let ((mut head, body), client) = (request.into_parts(), &*exchange.request.0);
        let origin = forwarded.unwrap_or(&client.origin);
        let (authority, host) = headers::host(&head)
            .filter(|_| head.method != Method::CONNECT && path::resolve(&mut head.uri))
            .ok_or(Failure::InvalidTarget)?;
        let is_chunked = headers::is_chunked(&head.headers).ok_or(Failure::UnknownEncoding)?;
        let route = if let Some(entrance) = &client.entrance {
            let routes = self.routes.load();
            if routes.ports.matches_forwarded_headers {
                headers::set_forwarded(&mut head.headers, origin, host.clone());
            }
            let select = |budget: &Budget| routes.ports.select(entrance, authority.host(), &head, budget);
            let mut selection = self.effort.run(origin.address, select).await?;
            if forwarded.is_some() || origin.port.is_some() {
                selection.set_public_port(origin.public_port(&authority));
            }
            exchange.record.set_route(&selection.action.metrics);
            Route::Gateway(exchange.selection.insert(selection))
        } else {
            let (name, path) = (authority.host(), head.uri.path());
            let find = |budget: &Budget| self.routes.load().find_within(name, path, origin.is_https, budget);
            let target = self.effort.run(origin.address, find).await?;
            exchange.record.set_route(&target.metrics);
            if target.refuses(origin.is_https) {
                return Err(Failure::Refused);
            }
            Route::Ingress(target)
        };
        let upgrade = headers::permitted_upgrade(&head);
        let is_upgrade = upgrade.is_some();
        if is_upgrade || client.activity.in_flight() > 1 {
            let shares = if is_upgrade { &self.tunnels } else { &self.streams };
            exchange.share = Some(shares.take(origin.address).ok_or(Failure::ShareExceeded)?);
        }

        headers::strip_hop_by_hop(&mut head.headers);
        headers::set_forwarded(&mut head.headers, origin, host);
        headers::join_cookies(&mut head.headers);
        // A route that removed this header could send a request through the proxy forever.
        let hops = Vec::from_iter(head.headers.get_all(backend::CDN_LOOP).iter().cloned());
        let (upstream, timeouts, options, time_limit) = match &route {
            Route::Ingress(target) => {
                let is_bare = !is_upgrade && body.is_end_stream();
                let capture = |budget: &Budget| redirect_groups(target, head.uri.path(), budget);
                let groups = self.effort.run(origin.address, capture).await?;
                for filters in target.host_filters.iter().chain(&target.filters) {
                    let admitting = admit(
                        filters,
                        target,
                        &mut head,
                        &authority,
                        (client, origin),
                        &groups,
                        is_bare,
                    );
                    match Box::pin(admitting).await {
                        Ok(admitted) => exchange.admitted = Some(admitted),
                        Err(response) => return Ok(own(*response)),
                    }
                }
                let change = |budget: &Budget| rewrite(&mut head, target, budget).ok_or_else(|| failure_of(budget));
                self.effort.run(origin.address, change).await?;
                (&target.backend, &target.options.timeouts, Some(&*target.options), None)
            }
            Route::Gateway(selection) => {
                if let Some(response) = selection.apply(&mut head, authority.host(), origin.is_https)? {
                    return Ok(own(response));
                }
                let action = &selection.action;
                (selection.backend()?, &action.timeouts, None, action.time_limit)
            }
        };

        restore_hops(&mut head, hops);
        set_framing(&mut head, &body, is_chunked, upgrade);
        let affinity = options.and_then(|options| options.affinity.as_ref());
        let preferred = affinity.and_then(|affinity| affinity.requested(&head.headers));
        let mut upload = Upload::new(body, options.and_then(|options| options.body_bytes_max))?;
        if let Route::Gateway(selection) = &route {
            selection.start_mirrors(&head, &mut upload);
        }
        let mut deadline = Deadline::after(time_limit);
        let (mut response, lease) = tokio::select! {
            biased;
            sent = upstream.send(Request::from_parts(head, upload), timeouts, preferred) => sent?,
            () = std::future::poll_fn(|context| deadline.poll(context)) => return Err(Failure::BackendTimeout),
        };

        if let Some(address) = lease.endpoint.pod_address() {
            exchange.record.set_endpoint(address);
        }
        clean_response(&mut response, is_upgrade)?;
        if let Route::Ingress(target) = &route
            && let Some(affinity) = affinity.filter(|_| preferred != Some(lease.endpoint.id))
            && let Some(cookie) = affinity.set_cookie(lease.endpoint.id, target.cookie_path(), origin.is_https)
        {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
        (exchange.lease, exchange.deadline) = (Some(lease), deadline);
        exchange.read_timeout = options.and_then(|options| backend::duration(options.timeouts.read));
        Ok(response.map(Content::Left))
    }
}

/// Sets `CDN-Loop` to the values that the request arrived with, if it had any.
fn restore_hops(head: &mut Parts, hops: Vec<HeaderValue>) {
    if !hops.is_empty() {
        head.headers.remove(backend::CDN_LOOP);
        head.headers
            .extend(hops.into_iter().map(|hop| (backend::CDN_LOOP, hop)));
    }
}

fn own(response: Response<Bytes>) -> Response<Content> {
    response.map(|text| Content::Right(text.into()))
}

/// Returns the values of `$1` to `$9` by their numbers, if the route's redirect may use them.
fn redirect_groups(target: &Target, path: &str, budget: &Budget) -> Result<Vec<Vec<u8>>, Failure> {
    let has_variables = (target.options.redirect.as_ref()).is_some_and(|(_, location)| location.contains('$'));
    let Some(pattern) = target.pattern.as_ref().filter(|_| has_variables) else {
        return Ok(Vec::new());
    };
    let path = path::canonical(path);
    match pattern.captures(&path, budget) {
        Some(groups) => Ok((0..10)
            .map(|index| groups.get(index).unwrap_or_default().to_vec())
            .collect()),
        None if budget.is_exhausted() => Err(Failure::PathTooLong),
        None => Ok(Vec::new()),
    }
}

/// `is_bare` says that nothing follows the head of the request: neither a body nor another protocol.
async fn admit(
    filters: &Filters,
    target: &Target,
    head: &mut Parts,
    authority: &Authority,
    (client, origin): (&Client, &Origin),
    groups: &[Vec<u8>],
    is_bare: bool,
) -> Result<Admitted, Box<Response<Bytes>>> {
    let uri = head.uri.clone();
    let path = path::canonical(uri.path());
    let route = target.route();
    let groups = Vec::from_iter(groups.iter().map(Vec::as_slice));
    let facts = Facts {
        address: origin.address,
        is_tls: origin.is_https,
        has_handshake: client.is_tls,
        port: origin.public_port(authority),
        is_challenge: is_bare && filters::is_challenge(route.path.as_deref().unwrap_or_default(), head),
        backend: route.backend,
        groups: &groups,
        authority,
        path: &String::from_utf8_lossy(&path),
        certificates: client.certificates.as_ref(),
    };
    let send = |_, mut request: Request<()>| async {
        let backend = target.auth_backend.as_ref().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        // The check of a gRPC call is not a gRPC call.
        if backend::is_grpc(request.headers()) {
            request.headers_mut().remove(http::header::CONTENT_TYPE);
        }
        let sent = backend
            .send(request.map(|()| Upload::default()), &Timeouts::default(), None)
            .await;
        sent.map(|(response, _)| response)
            .map_err(|failure| failure.describe().0)
    };
    filters.admit(head, &facts, send).await
}

/// Returns why a rewrite has failed.
fn failure_of(budget: &Budget) -> Failure {
    if budget.is_exhausted() {
        Failure::PathTooLong
    } else {
        Failure::InvalidTarget
    }
}

/// Applies the route's new path and host.
fn rewrite(head: &mut Parts, target: &Target, budget: &Budget) -> Option<()> {
    if let Some(template) = &target.options.rewrite {
        let path = path::canonical(head.uri.path());
        let groups = match &target.pattern {
            Some(pattern) => Some(pattern.captures(&path, budget)?),
            None => None,
        };
        let rewritten = path::rewrite(template, groups.as_ref(), head.uri.query())?;
        head.uri = PathAndQuery::try_from(rewritten).ok()?.into();
    }
    if let Some(host) = &target.options.upstream_host {
        head.headers.insert(HOST, host.try_into().ok()?);
    }
    Some(())
}

/// Sets the headers that tell the backend what follows the head.
fn set_framing(head: &mut Parts, body: &Incoming, is_chunked: bool, upgrade: Option<HeaderValue>) {
    // hyper sends `100 Continue` itself when the body is first read, and old servers refuse the header.
    head.headers.remove(EXPECT);
    if is_chunked {
        // The head of a GET request can then be sent without waiting for its body.
        head.headers
            .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    } else if body.is_end_stream()
        && (matches!(head.method, Method::POST | Method::PUT | Method::PATCH)
            || head.headers.contains_key(CONTENT_LENGTH))
    {
        head.headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    if let Some(protocol) = upgrade {
        headers::set_upgrade(&mut head.headers, protocol);
    }
}

/// Removes the parts of a response that concern only the connection to the backend.
fn clean_response(response: &mut Response<Download>, is_upgrade: bool) -> Result<(), Failure> {
    let protocol = match response.status() {
        StatusCode::SWITCHING_PROTOCOLS if !is_upgrade => return Err(Failure::NoResponse),
        StatusCode::SWITCHING_PROTOCOLS | StatusCode::UPGRADE_REQUIRED => response.headers().get(UPGRADE).cloned(),
        _ => None,
    };
    headers::strip_hop_by_hop(response.headers_mut());
    if let Some(protocol) = protocol {
        headers::set_upgrade(response.headers_mut(), protocol);
    }
    Ok(())
}

async fn run_tunnel(client: OnUpgrade, backend: impl AsyncRead + AsyncWrite, _exchange: Box<Exchange>) -> Option<()> {
    let client = TokioIo::new(client.await.ok()?);
    tunnel::copy(client, backend, tunnel::HALF_CLOSED_IDLE).await.ok()
}

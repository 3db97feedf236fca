//! Reads a snapshot from a cluster. It sends only GET requests.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_api::failures::NoQuorum;
use trierarch_client::{Client, Request};

use crate::checks::{masters, other_kind};
use crate::finding::{ObjectRef, Scope};
use crate::snapshot::{Failure, Query, Response, Snapshot, kinds};
use crate::view::{Lookup, View};
use crate::{clock, diagnose, readiness, text};

/// The length of the longest chain of queries in which each depends on the response to the previous one.
pub(crate) const ROUNDS_MAX: usize = 12;
/// The maximum number of queries of each type.
const QUERIES_MAX: usize = 100;
const CONCURRENT_REQUESTS: usize = 32;
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of all other requests. Many of them go to a node, which may be down.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(3);
const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

/// The reason why no diagnosis is possible.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read from the cluster")]
    Connect(#[source] trierarch_client::Error),
    #[error("cannot list {what}: {reason}")]
    List { what: String, reason: String },
    #[error("the cluster has no kind {0}")]
    UnsupportedKind(String),
    #[error("{0:?} is not a valid name for a namespace")]
    InvalidNamespace(String),
}

/// Reads what [`crate::diagnose`] needs for a scope.
///
/// # Errors
/// Fails if no master responds, if the credentials are refused, or if the caller cannot list the kind in question. That
/// kind is `Pod` unless an object is named. Other failed reads appear in [`crate::Report::unchecked`].
pub async fn gather(client: &Client, scope: &Scope) -> Result<Snapshot, Error> {
    read(client, scope).boxed().await
}

async fn read(client: &Client, scope: &Scope) -> Result<Snapshot, Error> {
    let (kind, namespace) = subject(scope)?;
    let (mut snapshot, client) = choose_master(client, &kinds::path(kind, namespace)).await?;
    for _ in 0..ROUNDS_MAX {
        let queries = next_queries(&snapshot, scope, clock::now());
        if queries.is_empty() {
            break;
        }
        let requests: Vec<_> = queries
            .into_iter()
            .map(|query| fetch(&client, query, snapshot.is_stale))
            .collect();
        let responses: Vec<_> = futures::stream::iter(requests)
            .buffer_unordered(CONCURRENT_REQUESTS)
            .collect()
            .await;
        snapshot.responses.extend(responses);
    }
    if let Scope::Object(object) = scope
        && kinds::supported(&object.kind).is_none()
    {
        return check_other_kind(&snapshot, scope, object).map(|()| snapshot);
    }
    match snapshot.responses.get(&Query::List(kind, namespace.to_owned())) {
        Some(Err(failure)) if snapshot.no_quorum.is_none() => Err(Error::List {
            what: match namespace {
                "" => format!("the cluster's {}", kinds::plural(kind)),
                _ => format!("{} in the namespace {namespace}", kinds::plural(kind)),
            },
            reason: text::printable(&failure.to_string()),
        }),
        _ => Ok(snapshot),
    }
}

/// Fails if a kind without checks of its own does not exist or cannot be listed.
fn check_other_kind(snapshot: &Snapshot, scope: &Scope, object: &ObjectRef) -> Result<(), Error> {
    let failure = match other_kind::query(&View::new(snapshot, scope, clock::now()), object) {
        Lookup::Missing => return Err(Error::UnsupportedKind(text::printable(&object.kind))),
        Lookup::Found(query) => snapshot.responses.get(&query).and_then(|result| result.as_ref().err()),
        Lookup::Unknown => None,
    };
    match failure {
        Some(failure) if snapshot.no_quorum.is_none() => Err(Error::List {
            what: text::printable(&object.kind.to_lowercase()),
            reason: text::printable(&failure.to_string()),
        }),
        _ => Ok(()),
    }
}

/// Returns the queries of the next round, within the limits.
pub(crate) fn next_queries(snapshot: &Snapshot, scope: &Scope, now: jiff::Timestamp) -> Vec<Query> {
    let mut counts = HashMap::new();
    let mut admit = |query: &Query| {
        // ConfigMaps and Secrets are listed for each namespace, and must not displace the other lists.
        let is_data = matches!(query, Query::List(kind, _) if kinds::holds_data(kind));
        let count = counts.entry((std::mem::discriminant(query), is_data)).or_insert(0);
        *count += 1;
        *count <= QUERIES_MAX
    };
    for query in snapshot.responses.keys() {
        admit(query);
    }
    diagnose::wanted(snapshot, scope, now)
        .into_iter()
        .filter(admit)
        .collect()
}

/// Returns the kind and namespace of the list without which a diagnosis would be meaningless.
fn subject(scope: &Scope) -> Result<(&'static str, &str), Error> {
    let kind = match scope {
        Scope::Object(object) if object.kind != "Namespace" => kinds::supported(&object.kind).unwrap_or("Pod"),
        _ => "Pod",
    };
    match scope.namespace() {
        Some(namespace) if !text::is_name(namespace) => Err(Error::InvalidNamespace(namespace.to_owned())),
        namespace => Ok((kind, namespace.unwrap_or_default())),
    }
}

/// Returns an empty snapshot, and the client from which to fill it. If the kubeconfig's master cannot serve current
/// data, that is a client of another master or, as a last resort, the same one with its outdated copy.
async fn choose_master(client: &Client, list: &str) -> Result<(Snapshot, Client), Error> {
    let Err(error) = read_first_item(client, list, "").await else {
        return Ok((Snapshot::default(), client.clone()));
    };
    let server = client.current_server();
    if let Some(other) = serving_master(client, list).await {
        // The first read may only have met an election.
        if read_first_item(client, list, "").await.is_ok() {
            return Ok((Snapshot::default(), client.clone()));
        }
        let snapshot = Snapshot {
            bypassed: Some((server, error.to_string())),
            ..Snapshot::default()
        };
        return Ok((snapshot, other));
    }
    let no_quorum = match &error {
        trierarch_client::Error::Api(error) => NoQuorum::of(error).map(|failure| failure.detail),
        _ => None,
    };
    if no_quorum.is_none() {
        read_first_item(client, list, "&resourceVersion=0")
            .await
            .map_err(Error::Connect)?;
    }
    let snapshot = Snapshot {
        no_quorum,
        is_stale: true,
        ..Snapshot::default()
    };
    Ok((snapshot, client.clone()))
}

/// Without options this is a linearizable read, which reveals a lost quorum also to a user who may not read the store's
/// status.
async fn read_first_item(client: &Client, list: &str, options: &str) -> Result<(), trierarch_client::Error> {
    let request = Request {
        accept: Some(METADATA_ONLY.to_owned()),
        timeout: Some(DETAIL_TIMEOUT),
        ..Request::get(format!("{list}?limit=1{options}"))
    };
    match client.request(request).await {
        Err(error) if error.reason() != Some(Reason::Forbidden) => Err(error),
        _ => Ok(()),
    }
}

/// Returns a client of a master that serves current data, among the members that the client's master knows.
async fn serving_master(client: &Client, list: &str) -> Option<Client> {
    let status = client
        .request(request(&Query::Json(masters::STATUS.to_owned()), false))
        .await
        .ok()?;
    let status: Value = serde_json::from_slice(&status.body).ok()?;
    let mut attempts = futures::stream::FuturesUnordered::new();
    for (member, address) in masters::members(&status) {
        if member["id"] == status["node_id"] {
            continue;
        }
        let other = readiness::client_of(client, address).ok()?;
        attempts.push(async move { read_first_item(&other, list, "").await.ok().map(|()| other) });
    }
    while let Some(found) = attempts.next().await {
        if found.is_some() {
            return found;
        }
    }
    None
}

fn fetch(client: &Client, query: Query, is_stale: bool) -> BoxFuture<'_, (Query, Result<Response, Failure>)> {
    Box::pin(async move {
        let response = match query {
            Query::Readiness(master) => readiness::probe(client, master)
                .await
                .map(|reason| Ok(Response::Json(reason.into()))),
            Query::Components(master) => readiness::components(client, master)
                .await
                .map(|body| query.decode(&body)),
            _ => client
                .request(request(&query, is_stale))
                .await
                .map(|response| query.decode(&response.body)),
        };
        let response = match response {
            Ok(decoded) => decoded,
            Err(error) if error.is_not_found() => Err(Failure::NotFound),
            Err(error) if error.reason() == Some(Reason::Forbidden) => Err(Failure::Forbidden),
            Err(trierarch_client::Error::Transport { .. }) => Err(Failure::Other("no response".to_owned())),
            Err(error) => Err(Failure::Other(error.to_string())),
        };
        (query, response)
    })
}

fn request(query: &Query, is_stale: bool) -> Request {
    let mut path = query.path();
    if is_stale && path.starts_with("/api") {
        path.push(if path.contains('?') { '&' } else { '?' });
        path.push_str("resourceVersion=0");
    }
    let accept = match query {
        Query::List(kind, _) if kinds::holds_data(kind) => METADATA_ONLY,
        Query::Metadata(_) => METADATA_ONLY,
        _ => "application/json, */*",
    };
    Request {
        accept: Some(accept.to_owned()),
        timeout: Some(match query {
            Query::List(..) => LIST_TIMEOUT,
            Query::PodPaths(_) => trierarch_api::diagnostics::pod_paths::REQUEST_TIMEOUT,
            _ => DETAIL_TIMEOUT,
        }),
        ..Request::get(path)
    }
}

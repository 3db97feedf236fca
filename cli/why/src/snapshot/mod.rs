//! The input of a diagnosis: the responses to the queries that it needs.

pub(crate) mod collection;
pub(crate) mod contents;
pub(crate) mod history;
pub(crate) mod item;
pub(crate) mod kinds;

use std::collections::HashMap;
use std::net::SocketAddr;

use bytes::Bytes;
use serde_json::Value;
use trierarch_api::json::{items_mut, unset};

use self::collection::Collection;
use self::contents::Contents;

/// What is known about a cluster. What it lacks is unknown, and is never taken to be missing from the cluster.
#[derive(Default)]
pub struct Snapshot {
    /// [`crate::gather`] leaves this empty. Set it before the diagnosis to get better fixes.
    pub caller: Caller,
    /// The reason why the store has no quorum.
    pub(crate) no_quorum: Option<String>,
    /// Whether the objects come from one master's copy, which may be out of date.
    pub(crate) is_stale: bool,
    /// The server of the kubeconfig and its error, if the objects had to be read from another master.
    pub(crate) bypassed: Option<(String, String)>,
    pub(crate) responses: HashMap<Query, Result<Response, Failure>>,
}

/// Facts about the machine on which the user would run a fix.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The command that starts this program, if it is not `trierarch`.
    pub program: Option<String>,
    /// The flags that make kubectl use the cluster that was diagnosed, such as `--context=staging`.
    pub kubectl_flags: Vec<String>,
    /// The data directory, if commands must name it.
    pub data_dir: Option<String>,
    /// The names of the images on this machine.
    pub images: Vec<String>,
    /// The addresses of the masters and nodes that `trierarch up` runs on this machine.
    pub local_addresses: Vec<String>,
    /// Whether faults can be injected into that local cluster.
    pub has_experiments: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Query {
    /// The objects of a kind in a namespace, or in all namespaces if it is empty.
    List(&'static str, String),
    /// The ConfigMap or Secret at a path.
    Contents(String),
    /// The history of the object at a path.
    History(String),
    /// The text at a path.
    Text(String),
    /// The metadata of the objects in the list at a path.
    Metadata(String),
    /// The JSON document at a path.
    Json(String),
    /// The diagnostics of a ready pod. They have a limit of their own, so that they do not displace those of suspects.
    Sockets(String),
    /// The reason why the master at an address cannot serve, or null if it can.
    Readiness(SocketAddr),
    /// The supervised components of the master at an address.
    Components(SocketAddr),
    /// A node's probes of other nodes. A master may never reach a node behind NAT, so a failure is not a failed read.
    PodPaths(String),
}

pub(crate) enum Response {
    List(Collection),
    Contents(Contents),
    History(Vec<history::Version>),
    Json(Value),
}

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("not found")]
    NotFound,
    #[error("forbidden")]
    Forbidden,
    #[error("{0}")]
    Other(String),
}

impl Snapshot {
    /// Returns whether a master or a node failed to deliver something that the diagnosis needs. Missing rights do not
    /// count, and neither do the masters' own addresses, which a client behind a load balancer can never reach.
    pub fn has_failed_reads(&self) -> bool {
        let has_failed = |(query, response): (&Query, &Result<Response, Failure>)| {
            matches!(response, Err(Failure::Other(_)))
                && !matches!(
                    query,
                    Query::Readiness(_) | Query::Components(_) | Query::History(_) | Query::PodPaths(_)
                )
        };
        self.is_stale || self.responses.iter().any(has_failed)
    }
}

impl Query {
    pub(crate) fn path(&self) -> String {
        match self {
            Self::List(kind, namespace) => kinds::path(kind, namespace),
            Self::History(path) | Self::PodPaths(path) => path.clone(),
            Self::Readiness(master) => format!("https://{master}/readyz"),
            Self::Components(master) => format!("https://{master}{}", trierarch_supervision::PATH),
            Self::Contents(path) | Self::Text(path) | Self::Metadata(path) | Self::Json(path) | Self::Sockets(path) => {
                path.clone()
            }
        }
    }

    pub(crate) fn decode(&self, body: &Bytes) -> Result<Response, Failure> {
        let json = || serde_json::from_slice::<Value>(body);
        let response = match self {
            Self::List(kind, _) => Collection::parse(kind, body).map(Response::List),
            Self::Contents(_) => json().map(|object| Response::Contents(Contents::of(&object))),
            Self::History(_) => history::parse(body).map(Response::History),
            Self::Text(_) | Self::Readiness(_) => Ok(Response::Json(String::from_utf8_lossy(body).into())),
            Self::Metadata(_) => json().map(without_annotations).map(Response::Json),
            Self::Json(_) | Self::Sockets(_) | Self::PodPaths(_) | Self::Components(_) => json().map(Response::Json),
        };
        response.map_err(|_may_quote_a_secret| Failure::Other("the response has an unknown format".to_owned()))
    }
}

fn without_annotations(mut list: Value) -> Value {
    for metadata in items_mut(&mut list, "items").filter_map(|item| item.get_mut("metadata")) {
        unset(metadata, "annotations");
    }
    list
}

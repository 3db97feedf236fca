//! The kinds of data that a page can request, and what each of them yields.

use std::sync::Arc;

use serde_json::Value;
use trierarch_api::Reason;
use trierarch_history::{Changes, History, Target};
use trierarch_kubectl::{Discovery, Resource, escape};
use trierarch_supervision::ComponentStatus;
use trierarch_why::{Report, Scope};

use super::collection::{Collection, Shape};
use super::object_id::ObjectId;
use super::usage::Sample;
use crate::lab::masters::Master;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The collection at an API path, which may have selectors.
    Watch(String, Shape),
    /// The JSON at an API path that cannot be watched.
    Poll(String),
    /// The samples of the metrics at an API path.
    Usage(String),
    /// The response to a review of the user's own identity or rights, with the API path and the body.
    Review(&'static str, Value),
    /// Fails if the cluster is unreachable or not ready, or rejects the credentials.
    Connection,
    Discovery,
    Diagnosis(Scope),
    Masters,
    /// The supervised components of `master/NAME` or `node/NAME`.
    Components(String),
    /// The names of the images in the cluster's registry.
    Images,
    /// The history of an object. The second field is the object's fingerprint, so that each change reads it again.
    History(ObjectId, String),
    /// The recently deleted objects of a resource in a namespace.
    Deleted(Arc<Resource>, String),
    /// The changes in a namespace, or in all if it is empty, within a number of minutes, or without a limit.
    Changes(String, Option<u16>),
}

pub enum Content {
    Collection(Collection),
    Json(Value),
    Usage(Vec<Sample>),
    Discovery(Discovery),
    Diagnosis(Report),
    Masters(Vec<Master>),
    Components(Vec<ComponentStatus>),
    Images(Vec<String>),
    History(History),
    Deleted(Vec<Target>),
    Changes(Changes),
}

/// Why a source has no content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missing {
    Loading,
    /// The reason is that of the API server's response, if there was one.
    Failed(Option<Reason>, String),
}

impl Missing {
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Loading => None,
            Self::Failed(reason, _) => *reason,
        }
    }
}

impl From<anyhow::Error> for Missing {
    fn from(error: anyhow::Error) -> Self {
        let reason = error
            .chain()
            .find_map(|cause| cause.downcast_ref::<trierarch_client::Error>()?.reason());
        Self::Failed(reason, format!("{error:#}"))
    }
}

/// Returns the API path of a collection. An empty `namespace` means all namespaces.
pub fn collection_path(prefix: &str, namespace: &str, plural: &str) -> String {
    match namespace {
        "" => format!("{prefix}/{plural}"),
        _ => format!("{prefix}/namespaces/{}/{plural}", escape(namespace)),
    }
}

/// Returns `path` with a field selector that requires each field to have its value.
pub fn with_fields(path: &str, fields: &[(&str, &str)]) -> String {
    let quote = |value: &str| value.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
    let terms: Vec<String> = fields
        .iter()
        .map(|(field, value)| format!("{field}={}", quote(value)))
        .collect();
    format!("{path}?fieldSelector={}", escape(&terms.join(",")))
}

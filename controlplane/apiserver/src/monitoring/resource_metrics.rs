//! Serves `metrics.k8s.io` by querying the agents on each request. An APIService for that group, such as
//! metrics-server's, takes precedence.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use serde_json::{Value, json};
use trierarch_api::json::{at, items, number};
use trierarch_api::resources::NODES;
use trierarch_api::{ApiError, GroupResource, LabelSelector, Object, Reason, Snapshot as _};

use crate::aggregation;
use crate::apiserver::ApiServer;
use crate::message::request_info::{Options, RequestInfo};
use crate::proxy::agent;

pub(crate) const GROUP: &str = "metrics.k8s.io";
pub(crate) const VERSION: &str = "v1beta1";
const CONCURRENT_AGENTS_MAX: usize = 64;
/// A node that does not respond within this time is omitted.
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);
const SUMMARY_BYTES_MAX: usize = 4 << 20;

/// Returns the group's APIResourceList.
pub(crate) fn resources() -> Value {
    let resource = |name: &str, kind: &str| json!({"name": name, "singularName": "", "namespaced": name == "pods", "kind": kind, "verbs": ["get", "list"]});
    let resources = [resource("nodes", "NodeMetrics"), resource("pods", "PodMetrics")];
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{GROUP}/{VERSION}"), "resources": resources})
}

/// Reads a path of any metrics API, built-in or aggregated, for the autoscaler.
///
/// # Errors
/// Returns a message that explains why the metrics could not be read.
pub fn read<'a>(server: &'a Arc<ApiServer>, path: &'a str, query: &'a str) -> BoxFuture<'a, Result<Value, String>> {
    Box::pin(async move {
        let options = Options::parse(query);
        let info = RequestInfo::parse("GET", path, &options);
        match aggregation::find(server, path) {
            Some(service) => {
                let body = aggregation::get(server, &service, &format!("{path}?{query}"))
                    .await
                    .map_err(|why| why.to_string())?;
                serde_json::from_slice(&body).map_err(|why| why.to_string())
            }
            None if info.group == GROUP => get_or_list(server, &info, &options)
                .await
                .map_err(|error| error.message),
            None => Err(format!(
                "no APIService serves {}/{}: install an adapter for these metrics",
                info.group, info.version
            )),
        }
    })
}

pub(crate) async fn get_or_list(
    server: &Arc<ApiServer>,
    info: &RequestInfo,
    options: &Options,
) -> Result<Value, ApiError> {
    let (plural, kind) = match (info.resource.as_str(), info.subresource.as_str()) {
        _ if !matches!(info.verb.as_str(), "get" | "list") => {
            return Err(ApiError::new(
                Reason::MethodNotAllowed,
                "metrics can only be read and listed",
            ));
        }
        ("nodes", "") if info.namespace.is_empty() => ("nodes", "NodeMetrics"),
        ("pods", "") => ("pods", "PodMetrics"),
        _ => return Err(ApiError::no_such_path()),
    };
    let selector = LabelSelector::parse(options.get("labelSelector").unwrap_or_default())
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    let mut objects = server.snapshot().list(
        &GroupResource::new("", plural),
        Some(info.namespace.as_str()).filter(|namespace| !namespace.is_empty()),
    );
    objects.retain(|object| {
        let field = |name: &str| {
            Some(at(&object.value(), &format!("/{}", name.replace('.', "/"))).to_owned())
                .filter(|_| name.starts_with("metadata.name"))
        };
        ["", &object.name].contains(&info.name.as_str())
            && selector.matches(&object.labels)
            && info.fields.matches(field)
    });
    let node = |object: &Object| {
        if object.kind.is_pods() {
            object.pod().node.clone()
        } else {
            object.name.clone()
        }
    };
    let fetches: Vec<_> = BTreeSet::from_iter(objects.iter().map(|object| node(object)))
        .into_iter()
        .map(|node| fetch_summary(server, node))
        .collect();
    let summaries: Vec<_> = futures::stream::iter(fetches)
        .buffer_unordered(CONCURRENT_AGENTS_MAX)
        .collect()
        .await;
    let summaries: HashMap<String, Value> = summaries.into_iter().flatten().collect();
    let mut found = objects
        .iter()
        .filter_map(|object| object_metrics(object, summaries.get(&node(object))?));
    let (mut document, kind) = match info.verb.as_str() {
        "get" => (
            found
                .next()
                .ok_or_else(|| ApiError::not_found(&GroupResource::new(GROUP, plural), &info.name))?,
            kind.to_owned(),
        ),
        _ => (
            json!({"metadata": {}, "items": found.collect::<Value>()}),
            format!("{kind}List"),
        ),
    };
    document["kind"] = kind.into();
    document["apiVersion"] = format!("{GROUP}/{VERSION}").into();
    Ok(document)
}

async fn fetch_summary(server: &Arc<ApiServer>, node: String) -> Option<(String, Value)> {
    let endpoint = agent::endpoint_of(&*server.snapshot().get(&NODES, "", &node)?)?;
    let fetch = async {
        Limited::new(
            agent::get(server, &endpoint, "/stats/summary?only_cpu_and_memory=true")
                .await
                .ok()?
                .into_body(),
            SUMMARY_BYTES_MAX,
        )
        .collect()
        .await
        .ok()
    };
    Some((
        node,
        serde_json::from_slice(&tokio::time::timeout(AGENT_TIMEOUT, fetch).await.ok()??.to_bytes()).ok()?,
    ))
}

/// Returns the metrics of a node or a pod, if the summary has them.
fn object_metrics(object: &Object, summary: &Value) -> Option<Value> {
    let usage = |stats: &Value| {
        Some(
            json!({"cpu": format!("{}n", stats["cpu"]["usageNanoCores"].as_u64()?), "memory": format!("{}Ki", number(&stats["memory"], "workingSetBytes") / 1024)}),
        )
    };
    let now = crate::clock::now_seconds();
    let metadata = json!({"name": object.name, "labels": object.labels, "creationTimestamp": now});
    let mut item =
        json!({"metadata": metadata, "timestamp": now, "window": format!("{}ms", number(summary, "windowMillis"))});
    if object.namespace.is_empty() {
        item["usage"] = usage(&summary["node"])?;
    } else {
        // A node knows a static pod by the UID in its mirror pod's annotation.
        let is_object = |reference: &Value| {
            reference["uid"] == object.uid.0
                || (reference["name"] == object.name
                    && reference["namespace"] == object.namespace
                    && reference["uid"]
                        == object.value()["metadata"]["annotations"][crate::pipeline::pod_admission::MIRROR])
        };
        let pod = items(summary, "pods")
            .find(|pod| is_object(&pod["podRef"]) && items(pod, "containers").next().is_some())?;
        item["metadata"]["namespace"] = object.namespace.as_str().into();
        item["containers"] = items(pod, "containers")
            .map(|each| Some(json!({"name": each["name"].as_str()?, "usage": usage(each)?})))
            .collect::<Option<_>>()?;
    }
    Some(item)
}

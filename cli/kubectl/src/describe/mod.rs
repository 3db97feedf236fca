//! `describe`: a human-readable view of an object and its related objects. The formatters are pure functions, and this
//! file fetches their inputs.

pub mod generic;
pub mod network;
pub mod node;
pub mod parts;
pub mod pod;
pub mod rules;
pub mod workload;

use serde_json::Value;
use trierarch_console::{clock, tabs};
use trierarch_session::{Session, escape};

use super::pods;
use super::select::{self, FetchedObject, ListFilter, Selector};

/// Returns the description of an object.
///
/// # Errors
/// Returns an error if a workload's ReplicaSets or pods cannot be listed.
pub async fn describe(session: &Session, found: &FetchedObject, show_events: bool) -> anyhow::Result<String> {
    let object = &found.object;
    let now = clock::now();
    let namespace = found.namespace.as_deref();
    let mut with_events = show_events;
    let mut text = match (found.resource.group.as_str(), found.resource.kind.as_str()) {
        ("", "Pod") => pod::describe(object, now),
        ("", "Node") => {
            let selector = format!(
                "spec.nodeName={},status.phase!=Failed,status.phase!=Succeeded",
                found.name
            );
            let filter = ListFilter {
                fields: Selector::fields(&selector),
                ..ListFilter::default()
            };
            let node_pods = select::list(session, "/api/v1/pods", &filter, None, "").await.ok();
            let lease = session
                .get(&format!(
                    "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{}",
                    escape(&found.name)
                ))
                .await
                .ok();
            node::describe(object, lease.as_ref(), node_pods.as_ref(), now)
        }
        ("", "Service") => {
            let filter = ListFilter {
                labels: Selector::labels(&format!("kubernetes.io/service-name={}", found.name)),
                ..ListFilter::default()
            };
            let path = format!(
                "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices",
                namespace.unwrap_or_default()
            );
            let slices = select::list(session, &path, &filter, None, "")
                .await
                .unwrap_or_default();
            network::service(object, &slices)
        }
        ("", "Endpoints") => network::endpoints(object),
        ("discovery.k8s.io", "EndpointSlice") => network::endpoint_slice(object),
        ("", "ConfigMap") => generic::config_map(object),
        ("", "Secret") => {
            with_events = false;
            generic::secret(object)
        }
        ("", "ServiceAccount") => generic::service_account(object),
        ("", "Namespace") => {
            with_events = false;
            let quotas = session
                .get(&format!("/api/v1/namespaces/{}/resourcequotas", escape(&found.name)))
                .await
                .ok();
            let limits = session
                .get(&format!("/api/v1/namespaces/{}/limitranges", escape(&found.name)))
                .await
                .ok();
            generic::namespace(object, quotas.as_ref(), limits.as_ref())
        }
        ("rbac.authorization.k8s.io", "Role" | "ClusterRole") => {
            with_events = false;
            generic::role(object)
        }
        ("rbac.authorization.k8s.io", "RoleBinding" | "ClusterRoleBinding") => {
            with_events = false;
            generic::binding(object)
        }
        ("apps", "Deployment") => {
            let sets = list_owned(session, "replicasets", found).await?;
            workload::deployment(object, &sets)
        }
        ("apps", "ReplicaSet" | "DaemonSet" | "StatefulSet") | ("", "ReplicationController") => {
            let owned_pods = match pods::selector_of(object) {
                Some(selector) => {
                    let path = format!("/api/v1/namespaces/{}/pods", namespace.unwrap_or_default());
                    let filter = ListFilter {
                        labels: Selector::labels(&selector),
                        ..ListFilter::default()
                    };
                    let list = select::list(session, &path, &filter, None, "").await?;
                    controlled_by(&list, object)
                }
                None => Vec::new(),
            };
            workload::pod_controller(object, &owned_pods)
        }
        ("scheduling.k8s.io", "PriorityClass") => generic::priority_class(object),
        _ => generic::any_kind(object),
    };
    if with_events && let Some(events) = events(session, found).await {
        if events["items"].as_array().is_some_and(|list| !list.is_empty()) {
            return Ok(tabs::describe(&text) + &parts::events(&events, now));
        }
        text.push_str("Events:\t<none>\n");
    }
    Ok(tabs::describe(&text))
}

async fn list_owned(session: &Session, plural: &str, found: &FetchedObject) -> anyhow::Result<Vec<Value>> {
    let Some(selector) = pods::selector_of(&found.object) else {
        return Ok(Vec::new());
    };
    let path = format!(
        "/apis/apps/v1/namespaces/{}/{plural}",
        found.namespace.as_deref().unwrap_or_default()
    );
    let list = select::list(
        session,
        &path,
        &ListFilter {
            labels: Selector::labels(&selector),
            ..ListFilter::default()
        },
        None,
        "",
    )
    .await?;
    Ok(controlled_by(&list, &found.object))
}

/// Returns the items of a list whose controller is `owner`.
fn controlled_by(list: &Value, owner: &Value) -> Vec<Value> {
    let uid = &owner["metadata"]["uid"];
    list["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|item| {
            item["metadata"]["ownerReferences"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|reference| reference["uid"] == *uid && reference["controller"] == true)
        })
        .cloned()
        .collect()
}

/// Fetches the events about an object. Returns `None` if they cannot be read.
async fn events(session: &Session, found: &FetchedObject) -> Option<Value> {
    let mut terms = vec![format!("involvedObject.name={}", found.name)];
    if let Some(namespace) = &found.namespace {
        terms.push(format!("involvedObject.namespace={namespace}"));
    }
    if found.resource.kind == "Node" {
        // The events that a node reports use its name as the UID.
        terms.push("involvedObject.kind=Node".to_owned());
    } else if let Some(uid) = found.object["metadata"]["uid"].as_str() {
        terms.push(format!("involvedObject.uid={uid}"));
    }
    let path = match &found.namespace {
        Some(namespace) => format!("/api/v1/namespaces/{}/events", escape(namespace)),
        None => "/api/v1/events".to_owned(),
    };
    select::list(
        session,
        &path,
        &ListFilter {
            fields: Selector::fields(&terms.join(",")),
            chunk: select::DEFAULT_PAGE_SIZE,
            ..ListFilter::default()
        },
        None,
        "",
    )
    .await
    .ok()
}

//! Resolves arguments such as `NAME`, `pod/NAME`, `deploy/NAME` and `svc/NAME` to pods and containers.

use std::time::Duration;

use anyhow::bail;
use serde_json::Value;
use trierarch_api::conditions::HasConditions;
use trierarch_console::output::note;
use trierarch_session::manifest::FileArgs;
use trierarch_session::path_segment::Name;
use trierarch_session::{Session, escape};

use super::select::{self, FetchedObject, ListFilter, Selector};
use super::waiting::{self, CheckOutcome};

/// The annotation that names the container to use when none is specified.
const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

/// Returns the pod that an argument names. For a workload or Service, returns its most preferred pod (see
/// [`preference`]).
///
/// # Errors
/// Returns an error if the object does not exist or has no selector, or if no pod appears within `timeout`.
pub async fn resolve_pod(session: &Session, argument: &str, timeout: Duration) -> anyhow::Result<Value> {
    let name = match argument.split_once('/') {
        None => Some(argument),
        Some((kind, name)) if ["pod", "pods", "po"].contains(&kind) => Some(name),
        Some(_) => None,
    };
    if let Some(name) = name {
        return session
            .get(&format!(
                "/api/v1/namespaces/{}/pods/{}",
                session.namespace,
                escape(&Name::new(name)?)
            ))
            .await;
    }
    let owner = fetch_object(session, argument).await?;
    pod_of(session, owner, timeout).await
}

/// Returns the object itself if it is a pod, and otherwise its most preferred pod.
///
/// # Errors
/// Returns an error if the object has no selector, or if no pod appears within `timeout`.
pub(crate) async fn pod_of(session: &Session, owner: FetchedObject, timeout: Duration) -> anyhow::Result<Value> {
    if owner.resource.group_resource() == "pods" {
        return Ok(owner.object);
    }

    let Some(selector) = selector_of(&owner.object) else {
        bail!(
            "cannot attach to *v1.{}: selector for *v1.{} not implemented",
            owner.resource.kind,
            owner.resource.kind
        );
    };
    let namespace = owner.namespace.as_ref().unwrap_or(&session.namespace);
    let path = format!("/api/v1/namespaces/{namespace}/pods");
    let filter = ListFilter {
        labels: Selector::labels(&selector),
        ..ListFilter::default()
    };
    let poll = async {
        loop {
            let mut list = select::list(session, &path, &filter, None, "").await?;
            let mut pods = list["items"].as_array_mut().map(std::mem::take).unwrap_or_default();
            pods.sort_by_key(preference);
            if let Some(pod) = pods.into_iter().next() {
                return anyhow::Ok(pod);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    match tokio::time::timeout(timeout, poll).await {
        Ok(pod) => pod,
        Err(_elapsed) => bail!("timed out waiting for the condition"),
    }
}

/// Returns all pods of the workload that an argument names, or the named pod itself.
///
/// # Errors
/// Returns an error if the object cannot be read or has no selector.
pub async fn resolve_pods(session: &Session, argument: &str) -> anyhow::Result<Vec<Value>> {
    let owner = fetch_object(session, argument).await?;
    if owner.resource.plural == "pods" {
        return Ok(vec![owner.object]);
    }
    let Some(selector) = selector_of(&owner.object) else {
        bail!("cannot get the logs from {}: it has no pods", owner.title())
    };
    by_labels(session, &selector).await
}

/// Returns the pods that match a label selector, in the server's order.
///
/// # Errors
/// Returns an error if the pods cannot be listed.
pub async fn by_labels(session: &Session, selector: &str) -> anyhow::Result<Vec<Value>> {
    let path = format!("/api/v1/namespaces/{}/pods", session.namespace);
    let filter = ListFilter {
        labels: Selector::labels(selector),
        ..ListFilter::default()
    };
    let mut list = select::list(session, &path, &filter, None, "").await?;
    Ok(list["items"].as_array_mut().map(std::mem::take).unwrap_or_default())
}

/// Fetches the object that `TYPE/NAME` names. A bare name refers to a pod.
///
/// # Errors
/// Returns an error if the object does not exist or cannot be read.
pub async fn fetch_object(session: &Session, word: &str) -> anyhow::Result<FetchedObject> {
    let (mut found, mut failures) =
        crate::named::find(session, "pods", &[word.to_owned()], &FileArgs::default()).await?;
    match (found.pop(), failures.pop()) {
        (Some(found), _) => Ok(found),
        (None, Some(error)) => Err(error),
        (None, None) => bail!("no resource was specified"),
    }
}

/// Returns the label selector of a workload or Service as a string.
pub fn selector_of(object: &Value) -> Option<String> {
    let selector = &object["spec"]["selector"];
    let labels = if selector["matchLabels"].is_object() || selector["matchExpressions"].is_array() {
        &selector["matchLabels"]
    } else {
        selector
    };
    let mut parts: Vec<String> = labels
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    for term in selector["matchExpressions"].as_array().into_iter().flatten() {
        let key = term["key"].as_str()?;
        let values: Vec<&str> = term["values"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        parts.push(match term["operator"].as_str()? {
            "In" => format!("{key} in ({})", values.join(",")),
            "NotIn" => format!("{key} notin ({})", values.join(",")),
            "Exists" => key.to_owned(),
            _ => format!("!{key}"),
        });
    }
    (!parts.is_empty()).then(|| parts.join(","))
}

/// Returns a sort key that puts running and ready pods first, and the oldest first among those.
fn preference(pod: &Value) -> (bool, u8, bool, String) {
    let phase = match pod["status"]["phase"].as_str() {
        Some("Running") => 0,
        Some("Pending") => 1,
        _ => 2,
    };
    let ready = pod.is_ready();
    (
        pod["spec"]["nodeName"].is_null(),
        phase,
        !ready || pod["metadata"]["deletionTimestamp"].is_string(),
        pod["metadata"]["creationTimestamp"]
            .as_str()
            .unwrap_or_default()
            .to_owned(),
    )
}

/// Rejects a pod that has completed.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the pod's phase is `Succeeded` or `Failed`.
pub fn refuse_completed(pod: &Value, operation: &str) -> anyhow::Result<()> {
    match pod["status"]["phase"].as_str() {
        Some(phase @ ("Succeeded" | "Failed")) => {
            bail!("cannot {operation} a container in a completed pod; current phase is {phase}")
        }
        _ => Ok(()),
    }
}

/// Returns the names of a pod's init, regular and ephemeral containers, in this order.
pub fn container_names(pod: &Value) -> Vec<String> {
    ["initContainers", "containers", "ephemeralContainers"]
        .iter()
        .flat_map(|part| pod["spec"][part].as_array().into_iter().flatten())
        .filter_map(|container| container["name"].as_str().map(str::to_owned))
        .collect()
}

/// Selects the named container, else the pod's default container, else the first one. Unless `quiet` is set, prints a
/// notice if it picks the first of several.
///
/// # Errors
/// Returns an error if the named container does not exist, or if the pod has no containers.
pub fn container(pod: &Value, named: Option<&str>, quiet: bool) -> anyhow::Result<String> {
    let all = container_names(pod);
    let pod_name = pod["metadata"]["name"].as_str().unwrap_or_default();
    if let Some(named) = named.filter(|named| !named.is_empty()) {
        if !all.iter().any(|name| name == named) {
            bail!(
                "container {named} is not valid for pod {pod_name} out of: {}",
                format_container_list(pod)
            );
        }
        return Ok(named.to_owned());
    }
    if let Some(default) = pod["metadata"]["annotations"][DEFAULT_CONTAINER].as_str()
        && all.iter().any(|name| name == default)
    {
        return Ok(default.to_owned());
    }
    let regular_containers: Vec<&str> = pod["spec"]["containers"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|c| c["name"].as_str())
        .collect();
    let Some(first) = regular_containers.first() else {
        bail!("no container found in pod {pod_name}")
    };
    if all.len() > 1 && !quiet {
        note(format!(
            "Defaulted container {first:?} out of: {}",
            format_container_list(pod)
        ));
    }
    Ok((*first).to_owned())
}

fn format_container_list(pod: &Value) -> String {
    let names = |part: &str, kind: &str| -> Vec<String> {
        pod["spec"][part]
            .as_array()
            .into_iter()
            .flatten()
            .map(|c| format!("{}{kind}", c["name"].as_str().unwrap_or_default()))
            .collect()
    };
    [
        names("containers", ""),
        names("ephemeralContainers", " (ephem)"),
        names("initContainers", " (init)"),
    ]
    .concat()
    .join(", ")
}

/// Waits until a pod is running, or has completed if `accept_completed` is set.
///
/// # Errors
/// Returns an error on timeout, if the pod is deleted, or if it completes and `accept_completed` is not set.
pub async fn until_running(
    session: &Session,
    pod: &Value,
    timeout: Duration,
    accept_completed: bool,
) -> anyhow::Result<Value> {
    let discovery = session.discovery().await?;
    let target = FetchedObject::new(discovery.resource("pods")?, pod.clone())?;
    waiting::until(session, &target, timeout, |current| {
        Ok(
            match current.map(|pod| pod["status"]["phase"].as_str().unwrap_or_default()) {
                None => CheckOutcome::Never(format!("pods {:?} not found", target.name)),
                Some("Running") => CheckOutcome::Done,
                Some("Succeeded" | "Failed") if accept_completed => CheckOutcome::Done,
                Some(phase @ ("Succeeded" | "Failed")) => {
                    CheckOutcome::Never(format!("pod {} has terminated: {phase}", target.name))
                }
                Some(_) => CheckOutcome::Wait,
            },
        )
    })
    .await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_of_workloads_and_services() {
        assert_eq!(
            selector_of(&json!({"spec": {"selector": {"app": "x"}}})).as_deref(),
            Some("app=x")
        );
        let set = json!({"spec": {"selector": {"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "k", "operator": "In", "values": ["v", "w"]}]}}});
        assert_eq!(selector_of(&set).as_deref(), Some("a=b,k in (v,w)"));
        assert_eq!(selector_of(&json!({"spec": {}})), None);
    }

    #[test]
    fn the_container_is_the_named_the_default_or_the_first() {
        let mut pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "i"}]}});
        assert_eq!(container(&pod, None, true).expect("one"), "a");
        assert_eq!(container(&pod, Some("i"), true).expect("one"), "i");
        assert_eq!(
            container(&pod, Some("z"), true).expect_err("none").to_string(),
            "container z is not valid for pod p out of: a, b, i (init)"
        );
        assert_eq!(format_container_list(&pod), "a, b, i (init)");
        pod["metadata"]["annotations"] = json!({DEFAULT_CONTAINER: "b"});
        assert_eq!(container(&pod, None, true).expect("one"), "b");
    }

    #[test]
    fn ready_pods_come_first() {
        let pod = |phase: &str, ready: &str| json!({"spec": {"nodeName": "n"}, "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]}});
        let mut pods = [pod("Pending", "False"), pod("Running", "False"), pod("Running", "True")];
        pods.sort_by_key(preference);
        assert_eq!(pods[0]["status"]["conditions"][0]["status"], "True");
    }
}

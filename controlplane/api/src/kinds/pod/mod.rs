//! Pod (`Spec:` Kubernetes API reference, Pod).

pub(super) mod annotations;
pub(super) mod label_keys;
pub(super) mod os;
mod resize;
pub(super) mod resources;
mod status;
pub(super) mod update;
pub(super) mod volume_warnings;

use std::borrow::Cow;
use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{pod_spec, pod_validate};
use crate::contracts::pod_resources::{Side, container_totals, is_sidecar};
use crate::contracts::pull_progress;
use crate::model::kind::Subresource;
use crate::model::rules::{
    AGE_COLUMN, Column, NAME_COLUMN, RequestFacts, Rules, bump_generation, copy_field, keep_status,
};
use crate::values::age;
use crate::values::conditions::is_condition_true;
use crate::values::json::{
    ensure_object, fill, flag, has, items, items_mut, number, object_field_mut, or, set, str_field,
};
use crate::values::problem::Problems;
use crate::values::quantity::Quantity;

/// The rules for Pods.
pub const RULES: Rules = Rules {
    default,
    prepare_create,
    prepare_update,
    prepare_status: status::prepare,
    validate: pod_validate::validate,
    validates_spec_alone: true,
    validate_create: pod_validate::validate_create,
    warnings: super::pod_warnings::for_new_pod,
    validate_update: update::validate,
    validate_status: status::validate,
    columns: &[
        NAME_COLUMN,
        Column::new(
            "Ready",
            "string",
            "The aggregate readiness state of this pod for accepting traffic.",
        ),
        Column::new(
            "Status",
            "string",
            "The aggregate status of the containers in this pod.",
        ),
        Column::new(
            "Restarts",
            "string",
            "The number of times the containers in this pod have been restarted and when the last container in this pod has restarted.",
        ),
        AGE_COLUMN,
        Column::wide("IP", "string", "IP address allocated to the pod."),
        Column::wide("Node", "string", "The node that this pod is scheduled to."),
        Column::wide(
            "Nominated Node",
            "string",
            "The node on which preemption makes room for this pod.",
        ),
        Column::wide(
            "Readiness Gates",
            "string",
            "How many of the pod's readiness gates are true.",
        ),
    ],
    cells,
    own_fields: true,
    field,
    has_generation: true,
    ..Rules::PLAIN
};

fn default(pod: &mut Value) {
    if let Some(status) = object_field_mut(pod, "status") {
        let first = status["podIPs"][0]["ip"].as_str().map(str::to_owned);
        let single = str_field(status, "podIP").to_owned();
        match first {
            Some(first) if single.is_empty() => set(status, "podIP", first),
            Some(first) if first == single => {}
            _ if single.is_empty() => {}
            _ => set(status, "podIPs", json!([{"ip": single}])),
        }
    }
    let spec = ensure_object(pod, "spec");
    pod_spec::default(spec);
    if number(spec, "terminationGracePeriodSeconds") < 0 {
        set(spec, "terminationGracePeriodSeconds", 1);
    }
    fill(spec, "enableServiceLinks", true);
    let host_network = flag(spec, "hostNetwork");
    for list in ["initContainers", "containers"] {
        for container in items_mut(spec, list) {
            if let Some(resources) = object_field_mut(container, "resources")
                && let Some(limits) = resources
                    .get("limits")
                    .and_then(Value::as_object)
                    .filter(|limits| !limits.is_empty())
                    .cloned()
            {
                let requests = ensure_object(resources, "requests");
                for (name, limit) in limits {
                    fill(requests, &name, limit);
                }
            }
            if host_network {
                for port in items_mut(container, "ports") {
                    let container_port = number(port, "containerPort");
                    crate::values::json::fill_number(port, "hostPort", container_port);
                }
            }
        }
    }
}

/// Returns a pod's effective requests: the sum over the containers that run concurrently, or the peak during
/// initialization if that is greater.
pub fn effective_requests(spec: &Value) -> Vec<(String, Quantity)> {
    container_totals(spec, Side::Requests).into_iter().collect()
}

/// `Guaranteed`, `Burstable` or `BestEffort` (`Spec:` Kubernetes "Pod Quality of Service Classes").
pub fn qos_class(spec: &Value) -> &'static str {
    let parsed = |resources: &Value, kind: &str, name: &str| -> Option<Quantity> {
        resources[kind][name]
            .as_str()
            .and_then(|text| text.parse::<Quantity>().ok())
            .filter(|quantity| !quantity.is_zero())
    };
    let classify = |all: &[&Value]| {
        let (mut has_any_resource, mut guaranteed) = (false, true);
        for resources in all {
            for name in ["cpu", "memory"] {
                let (request, limit) = (parsed(resources, "requests", name), parsed(resources, "limits", name));
                has_any_resource |= request.is_some() || limit.is_some();
                guaranteed &= limit.is_some() && (request == limit || !has(&resources["requests"], name));
            }
        }
        if !has_any_resource {
            "BestEffort"
        } else if guaranteed {
            "Guaranteed"
        } else {
            "Burstable"
        }
    };
    if has(spec, "resources")
        && (crate::values::json::count(&spec["resources"], "limits")
            + crate::values::json::count(&spec["resources"], "requests")
            > 0)
    {
        return classify(&[&spec["resources"]]);
    }
    let all: Vec<&Value> = items(spec, "containers")
        .chain(items(spec, "initContainers"))
        .map(|container| &container["resources"])
        .collect();
    classify(&all)
}

fn prepare_create(pod: &mut Value, facts: &RequestFacts) {
    crate::model::rules::first_generation(pod, facts);
    label_keys::merge_into_selectors(pod);
    annotations::copy_app_armor_to_fields(pod);
    resources::default_pod_level(ensure_object(pod, "spec"));
    let mut status = json!({"phase": "Pending", "qosClass": qos_class(&pod["spec"])});
    if crate::values::json::count(&pod["spec"], "schedulingGates") > 0 {
        status["conditions"] = json!([{
            "type": "PodScheduled", "status": "False", "reason": "SchedulingGated", "lastProbeTime": null,
            "lastTransitionTime": crate::codec::decode::time_text(facts.now),
            "message": "Scheduling is blocked due to non-empty scheduling gates",
        }]);
    }
    set(pod, "status", status);
}

fn prepare_update(new: &mut Value, old: &Value, facts: &RequestFacts) {
    keep_status(new, old, facts);
    // A client that does not know pod-level resources must not remove them.
    if !has(&new["spec"], "resources") {
        copy_field(ensure_object(new, "spec"), &old["spec"], "resources");
    }
    bump_generation(new, old, new.get("spec") != old.get("spec"));
}

/// Runs the checks of an update that [`RULES`] cannot express: those of the annotations, and those of the subresources
/// that change the spec.
pub fn validate_change(sub: Option<Subresource>, new: &Value, old: &Value, problems: &mut Problems) {
    match sub {
        None => annotations::validate_update(new, old, problems),
        Some(Subresource::Resize) => resize::validate(new, old, problems),
        Some(Subresource::EphemeralContainers) => update::validate_ephemeral_containers(new, old, problems),
        Some(_) => {}
    }
}

/// Resets `new` to `old`, lets `change` take what it wants from the requested spec, and counts the generation.
fn take_from_spec(new: &mut Value, old: &Value, change: fn(&mut Value, &Value)) {
    let requested = std::mem::replace(new, old.clone());
    change(ensure_object(new, "spec"), &requested["spec"]);
    for field in ["resourceVersion", "managedFields"] {
        copy_field(&mut new["metadata"], &requested["metadata"], field);
    }
    bump_generation(new, old, new.get("spec") != old.get("spec"));
}

/// Prepares an update of the `ephemeralcontainers` subresource, which takes only the ephemeral containers from the new
/// object.
pub fn take_ephemeral_containers(new: &mut Value, old: &Value) {
    take_from_spec(new, old, |spec, requested| {
        copy_field(spec, requested, "ephemeralContainers")
    });
}

/// Prepares an update of the `resize` subresource, which takes only the containers' resources and resize policies and
/// the pod-level resources from the new object.
pub fn take_resize(new: &mut Value, old: &Value) {
    take_from_spec(new, old, resize::apply);
}

fn field(pod: &Value, name: &str) -> Option<String> {
    let text = |path: &[&str]| Some(super::text(pod, path).to_owned());
    match name {
        "spec.nodeName" => text(&["spec", "nodeName"]),
        "spec.restartPolicy" => text(&["spec", "restartPolicy"]),
        "spec.schedulerName" => text(&["spec", "schedulerName"]),
        "spec.serviceAccountName" => text(&["spec", "serviceAccountName"]),
        "spec.hostNetwork" => Some(flag(&pod["spec"], "hostNetwork").to_string()),
        "status.phase" => text(&["status", "phase"]),
        "status.podIP" => text(&["status", "podIP"]),
        "status.podIPs" => Some(
            items(&pod["status"], "podIPs")
                .map(|ip| str_field(ip, "ip"))
                .collect::<Vec<_>>()
                .join(","),
        ),
        "status.nominatedNodeName" => text(&["status", "nominatedNodeName"]),
        _ => None,
    }
}

fn terminated_reason(terminated: &Value) -> String {
    match (str_field(terminated, "reason"), number(terminated, "signal")) {
        ("", 0) => format!("ExitCode:{}", number(terminated, "exitCode")),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_owned(),
    }
}

/// A pod's status as `kubectl get pods` shows it, with the ready and restart counts and the time of the last restart.
struct Summary {
    ready: usize,
    total: usize,
    reason: String,
    restarts: i64,
    last_restart: String,
}

fn update_last_restart(latest: &mut String, container: &Value) {
    let finished = str_field(&container["lastState"]["terminated"], "finishedAt");
    if finished > latest.as_str() {
        *latest = finished.to_owned();
    }
}

fn summary(pod: &Value) -> Summary {
    let (spec, status) = (&pod["spec"], &pod["status"]);
    let phase = str_field(status, "phase");
    let mut out = Summary {
        ready: 0,
        total: items(spec, "containers").count(),
        reason: or(str_field(status, "reason"), phase).to_owned(),
        restarts: 0,
        last_restart: String::new(),
    };
    if items(status, "conditions").any(|c| c["type"] == "PodScheduled" && c["reason"] == "SchedulingGated") {
        "SchedulingGated".clone_into(&mut out.reason);
    }
    let sidecars: BTreeSet<&str> = items(spec, "initContainers")
        .filter(|c| is_sidecar(c))
        .map(|c| str_field(c, "name"))
        .collect();
    let init_count = items(spec, "initContainers").count();
    out.total += items(spec, "initContainers").filter(|c| is_sidecar(c)).count();
    let (mut sidecar_restarts, mut sidecar_last) = (0, String::new());
    let mut initializing = false;
    for (index, container) in items(status, "initContainerStatuses").enumerate() {
        out.restarts += number(container, "restartCount");
        update_last_restart(&mut out.last_restart, container);
        let sidecar = sidecars.contains(str_field(container, "name"));
        if sidecar {
            sidecar_restarts += number(container, "restartCount");
            update_last_restart(&mut sidecar_last, container);
        }
        let state = &container["state"];
        if has(state, "terminated") && number(&state["terminated"], "exitCode") == 0 {
            continue;
        }
        if sidecar && flag(container, "started") {
            out.ready += usize::from(flag(container, "ready"));
            continue;
        }
        out.reason = if has(state, "terminated") {
            format!("Init:{}", terminated_reason(&state["terminated"]))
        } else {
            match str_field(&state["waiting"], "reason") {
                "" | "PodInitializing" => format!("Init:{index}/{init_count}"),
                reason => format!("Init:{reason}"),
            }
        };
        initializing = true;
        break;
    }
    if !initializing || is_condition_true(&status["conditions"], "Initialized") {
        out.restarts = sidecar_restarts;
        out.last_restart = sidecar_last;
        let (mut running, mut error) = (false, String::new());
        let statuses: Vec<&Value> = items(status, "containerStatuses").collect();
        for container in statuses.into_iter().rev() {
            out.restarts += number(container, "restartCount");
            update_last_restart(&mut out.last_restart, container);
            let state = &container["state"];
            if !str_field(&state["waiting"], "reason").is_empty() {
                str_field(&state["waiting"], "reason").clone_into(&mut out.reason);
            } else if has(state, "terminated") {
                out.reason = terminated_reason(&state["terminated"]);
                if number(&state["terminated"], "exitCode") != 0 {
                    error.clone_from(&out.reason);
                }
            } else if flag(container, "ready") && has(state, "running") {
                running = true;
                out.ready += 1;
            }
        }
        if out.reason == "Completed" {
            if running && is_condition_true(&status["conditions"], "Ready") {
                "Running".clone_into(&mut out.reason);
            } else if !error.is_empty() {
                out.reason = error;
            } else if running {
                "NotReady".clone_into(&mut out.reason);
            }
        }
    }
    if has(&pod["metadata"], "deletionTimestamp") {
        if str_field(status, "reason") == "NodeLost" {
            "Unknown".clone_into(&mut out.reason);
        } else if !matches!(phase, "Succeeded" | "Failed") {
            "Terminating".clone_into(&mut out.reason);
        }
    }
    let is_starting = matches!(out.reason.as_str(), "ContainerCreating" | "PodInitializing")
        || (out.reason.starts_with("Init:") && out.reason.contains('/'));
    if is_starting && let Some(percent) = pull_percent(status) {
        // The cell has no space, because scripts split the row at spaces.
        out.reason = format!("{}(pull:{percent}%)", out.reason);
    }
    out
}

/// Returns the progress of the image pull that a container of the pod waits for.
fn pull_percent(status: &Value) -> Option<u8> {
    items(status, "initContainerStatuses")
        .chain(items(status, "containerStatuses"))
        .find_map(|container| pull_progress::percent(str_field(&container["state"]["waiting"], "message")))
}

fn cells(pod: &Value, now: Timestamp) -> Vec<Value> {
    let row = TableRow::of(pod);
    row.cells(now)
        .into_iter()
        .map(|cell| Value::String(cell.into_owned()))
        .collect()
}

/// The time-independent data of a pod's table row. It is cached with the pod because pods are listed so often.
pub struct TableRow {
    /// The concatenated cells that do not depend on the current time. `ends` holds the end offset of each.
    texts: Box<str>,
    ends: [usize; 8],
    created: Option<Timestamp>,
    /// The time of the last restart, or `None` if there was no restart.
    restarted: Option<Option<Timestamp>>,
}

impl TableRow {
    pub fn of(pod: &Value) -> Self {
        let (spec, status, summary) = (&pod["spec"], &pod["status"], summary(pod));
        let gates: Vec<&Value> = items(spec, "readinessGates").collect();
        let gates = if gates.is_empty() {
            "<none>".to_owned()
        } else {
            let met: BTreeSet<&str> = items(status, "conditions")
                .filter(|c| c["status"] == "True")
                .map(|c| str_field(c, "type"))
                .collect();
            let met = gates
                .iter()
                .filter(|gate| met.contains(str_field(gate, "conditionType")))
                .count();
            format!("{met}/{}", gates.len())
        };
        let texts = [
            str_field(&pod["metadata"], "name"),
            &format!("{}/{}", summary.ready, summary.total),
            &summary.reason,
            &summary.restarts.to_string(),
            or(status["podIPs"][0]["ip"].as_str().unwrap_or_default(), "<none>"),
            or(str_field(spec, "nodeName"), "<none>"),
            or(str_field(status, "nominatedNodeName"), "<none>"),
            &gates,
        ];
        let mut end = 0;
        Self {
            texts: texts.concat().into(),
            ends: texts.map(|text| {
                end += text.len();
                end
            }),
            created: str_field(&pod["metadata"], "creationTimestamp").parse().ok(),
            restarted: (summary.restarts != 0 && !summary.last_restart.is_empty())
                .then(|| summary.last_restart.parse().ok()),
        }
    }

    /// Returns one cell for each column.
    pub fn cells(&self, now: Timestamp) -> [Cow<'_, str>; 9] {
        let mut start = 0;
        let [name, ready, reason, restarts, ip, node, nominated, gates] = self
            .ends
            .map(|end| Cow::Borrowed(&self.texts[std::mem::replace(&mut start, end)..end]));
        let restarts = match self.restarted {
            Some(last) => Cow::Owned(format!("{restarts} ({} ago)", age::between(last, now))),
            None => restarts,
        };
        [
            name,
            ready,
            reason,
            restarts,
            Cow::Owned(age::between(self.created, now)),
            ip,
            node,
            nominated,
            gates,
        ]
    }
}

/// Returns the conditions of a pod's table row. Finished pods are marked so that clients can hide them.
pub fn row_conditions(pod: &Value) -> Vec<Value> {
    match str_field(&pod["status"], "phase") {
        "Succeeded" => {
            vec![
                json!({"type": "Completed", "status": "True", "reason": "Succeeded", "message": "The pod has completed successfully."}),
            ]
        }
        "Failed" => {
            vec![json!({"type": "Completed", "status": "True", "reason": "Failed", "message": "The pod failed."})]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell_texts(pod: Value) -> Vec<String> {
        let now: Timestamp = "2026-01-01T00:10:00Z".parse().unwrap();
        cells(&pod, now)
            .iter()
            .map(|cell| cell.as_str().unwrap_or_default().to_owned())
            .collect()
    }

    #[test]
    fn status_cells_match_kubectl() {
        let pod = json!({
            "metadata": {"name": "p", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"containers": [{"name": "a"}, {"name": "b"}], "nodeName": "n1"},
            "status": {"phase": "Running", "podIPs": [{"ip": "10.0.0.1"}], "containerStatuses": [
                {"name": "a", "ready": true, "restartCount": 2, "state": {"running": {}},
                 "lastState": {"terminated": {"finishedAt": "2026-01-01T00:09:00Z"}}},
                {"name": "b", "restartCount": 0, "state": {"waiting": {"reason": "CrashLoopBackOff"}}},
            ]},
        });
        assert_eq!(
            cell_texts(pod),
            [
                "p",
                "1/2",
                "CrashLoopBackOff",
                "2 (60s ago)",
                "10m",
                "10.0.0.1",
                "n1",
                "<none>",
                "<none>"
            ]
        );
        for (state, expected) in [
            (
                json!({"terminated": {"exitCode": 0, "reason": "Completed"}}),
                "Completed",
            ),
            (json!({"terminated": {"exitCode": 3}}), "ExitCode:3"),
            (json!({"terminated": {"exitCode": 137, "signal": 9}}), "Signal:9"),
            (json!({"terminated": {"exitCode": 1, "reason": "Error"}}), "Error"),
        ] {
            let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a"}]},
                "status": {"phase": "Succeeded", "containerStatuses": [{"name": "a", "state": state}]}});
            assert_eq!(cell_texts(pod)[2], expected);
        }
        let init = json!({"metadata": {"name": "p"}, "spec": {"initContainers": [{"name": "i"}, {"name": "j"}], "containers": [{"name": "a"}]},
            "status": {"phase": "Pending", "initContainerStatuses": [
                {"name": "i", "state": {"terminated": {"exitCode": 0}}}, {"name": "j", "state": {"waiting": {"reason": "PodInitializing"}}}]}});
        assert_eq!(cell_texts(init)[1..3], ["0/1", "Init:1/2"]);
        let terminating = json!({"metadata": {"name": "p", "deletionTimestamp": "2026-01-01T00:00:00Z"}, "status": {"phase": "Running"}});
        assert_eq!(cell_texts(terminating)[2], "Terminating");
    }

    #[test]
    fn pull_progress_follows_the_status_of_a_starting_pod() {
        let pulling = pull_progress::message(45, 120 << 20);
        let pod = |list: &str, reason: &str, message: &str| {
            json!({"spec": {"initContainers": [{"name": "i"}]},
                "status": {"phase": "Pending", list: [{"state": {"waiting": {"reason": reason, "message": message}}}]}})
        };
        for (list, reason, expected) in [
            ("containerStatuses", "ContainerCreating", "ContainerCreating(pull:45%)"),
            ("containerStatuses", "PodInitializing", "PodInitializing(pull:45%)"),
            ("initContainerStatuses", "PodInitializing", "Init:0/1(pull:45%)"),
            ("containerStatuses", "ErrImagePull", "ErrImagePull"),
        ] {
            assert_eq!(cell_texts(pod(list, reason, &pulling))[2], expected);
        }
        for other in ["", "45%", "Pulling image: 101%", "Pulling image: a b%"] {
            let cells = cell_texts(pod("containerStatuses", "ContainerCreating", other));
            assert_eq!(cells[2], "ContainerCreating");
        }
        let mut deleted = pod("containerStatuses", "ContainerCreating", &pulling);
        deleted["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        assert_eq!(cell_texts(deleted)[2], "Terminating");
    }

    #[test]
    fn quality_of_service() {
        let class = |resources: Value| qos_class(&json!({"containers": [{"resources": resources}]}));
        assert_eq!(class(json!({})), "BestEffort");
        assert_eq!(class(json!({"requests": {"cpu": "1"}})), "Burstable");
        assert_eq!(
            class(json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1000m", "memory": "1024Mi"}})),
            "Guaranteed"
        );
        assert_eq!(
            class(json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m", "memory": "1Gi"}})),
            "Burstable"
        );
    }

    #[test]
    fn requests_follow_limits_and_host_ports_follow_container_ports() {
        let mut pod = json!({"spec": {"hostNetwork": true, "containers": [
            {"name": "c", "image": "i", "ports": [{"containerPort": 80}], "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}}}]}});
        default(&mut pod);
        let container = &pod["spec"]["containers"][0];
        assert_eq!(
            container["resources"]["requests"],
            json!({"cpu": "500m", "memory": "1Gi"})
        );
        assert_eq!(container["ports"][0]["hostPort"], 80);
        assert_eq!(pod["spec"]["enableServiceLinks"], true);
    }
}

//! Nodes that are lost, not ready, short of memory or disk space, or that report another problem.

use std::collections::BTreeMap;
use std::net::IpAddr;

use trierarch_api::json::{items, str_field};
use trierarch_api::node_problems::{self, Problem, object_name};
use trierarch_api::users;

use super::delays::SLOW_SECONDS;
use super::traffic::policy;
use crate::finding::{Cause, Finding, Fix, ObjectRef, Scope};
use crate::snapshot::Query;
use crate::snapshot::item::Item;
use crate::view::{Lookup, View};

const LOST: &str = "the node does not respond";
const ROOTLESS_LABEL: &str = trierarch_api::annotations::ROOTLESS_LABEL;

/// Returns all problems of a node.
pub(super) fn check_all(view: &View<'_>, node: &Item) -> Vec<Finding> {
    let mut findings = Vec::from_iter(problems(node).map(|problem| reported(view, node, problem)));
    if node.is_ready {
        findings.extend(pressure(view, node));
    } else if problems(node).all(|problem| problem.condition() != "Ready") {
        findings.extend(not_ready(view, node));
    }
    findings
}

/// Returns the main reason why a node gets no new pods.
pub(super) fn check(view: &View<'_>, node: &Item) -> Option<Finding> {
    match problems(node).find(|problem| problem.is_blocking()) {
        Some(problem) => Some(reported(view, node, problem)),
        None if node.is_ready => pressure(view, node),
        None => not_ready(view, node),
    }
}

/// Returns the problems that the node's agent reports. Those of a lost node are out of date.
fn problems(node: &Item) -> impl Iterator<Item = Problem> {
    let is_current = node.condition("Ready")["status"] != "Unknown";
    node_problems::reported(node.json())
        .map(|(problem, _)| problem)
        .filter(move |_| is_current)
}

fn has(node: &Item, problem: Problem) -> bool {
    problems(node).any(|other| other == problem)
}

/// Returns whether a node reports a problem, and names an object as affected by it.
fn names(node: &Item, problem: Problem, object_name: &str) -> bool {
    has(node, problem) && node_problems::names(problem.message(node.json()).unwrap_or_default(), object_name)
}

fn reported(view: &View<'_>, node: &Item, problem: Problem) -> Finding {
    let cause = match problem {
        Problem::StaleView => Cause::NodeStale,
        Problem::DiskFailed => Cause::NodeNotReady,
        _ if problem.is_blocking() => Cause::NodeNetworkUnavailable,
        _ => Cause::NodeDegraded,
    };
    let condition = node.condition(problem.condition());
    let since = view.since(str_field(condition, "lastTransitionTime"));
    let fix = if is_local(view, node) {
        Fix::new(
            format!(
                "The agent keeps retrying. Read log/{}.log in the data directory, and check the cluster.",
                node.name
            ),
            view.local_command("health", &[]),
        )
    } else {
        over_ssh(
            "The agent keeps retrying. Check its machine, and read its log.",
            address(node),
            "trierarch health",
        )
    };
    Finding::new(cause, node.reference(), format!("the node {}", problem.summary()))
        .because(format!(
            "Node {} has reported for {since}: {}",
            node.name,
            str_field(condition, "message")
        ))
        .because_all(
            problem
                .is_blocking()
                .then(|| "It gets no new pods, and its pods keep running.".to_owned()),
        )
        .fixed_by(fix)
}

/// Returns the problems of nodes that affect pods which look healthy, each with those pods.
///
/// The nodes are required only for a named object or for pods that policies isolate, so that a user who may not list
/// them can still get a complete report of a namespace.
pub(crate) fn check_running_pods<'a>(view: &View<'a>, items: &[&'a Item]) -> Vec<(Finding, Vec<&'a Item>)> {
    let mut by_node: BTreeMap<(&str, &str), Vec<&Item>> = BTreeMap::new();
    for pod in items
        .iter()
        .filter(|item| item.kind == "Pod" && item.is_active() && !item.node.is_empty())
    {
        by_node.entry((&pod.namespace, &pod.node)).or_default().push(pod);
    }
    let mut findings = Vec::new();
    for ((namespace, name), pods) in by_node {
        let has_policies = view.each("NetworkPolicy", namespace).next().is_some();
        let is_required = has_policies || matches!(view.scope, Scope::Object(_));
        if !is_required && (!pods.iter().any(|pod| pod.is_ready) || view.optional_list("Node", "").is_none()) {
            continue;
        }
        let Some(node) = view.get("Node", "", name).found() else {
            continue;
        };
        findings.extend(unenforced_policies(view, node, namespace, &pods));
        let ready = Vec::from_iter(pods.into_iter().filter(|pod| pod.is_ready));
        if !ready.is_empty() {
            let blocking = problems(node).filter(|problem| problem.is_blocking());
            findings.extend(blocking.map(|problem| (reported(view, node, problem), ready.clone())));
        }
    }
    findings
}

fn unenforced_policies<'a>(
    view: &View<'a>,
    node: &Item,
    namespace: &str,
    pods: &[&'a Item],
) -> Vec<(Finding, Vec<&'a Item>)> {
    let mut findings = Vec::new();
    if problems(node).next().is_none() {
        return findings;
    }
    for policy in view.each("NetworkPolicy", namespace) {
        let is_cause = |problem: &Problem| match *problem {
            Problem::StaleView | Problem::PolicyRulesFailed => true,
            Problem::ObjectsSkipped => names(node, *problem, &object_name("networkpolicies", namespace, &policy.name)),
            Problem::PolicyPeersIgnored => names(node, *problem, &object_name("namespaces", "", namespace)),
            _ => false,
        };
        let Some(problem) = problems(node).find(is_cause) else {
            continue;
        };
        let selected = Vec::from_iter(pods.iter().copied().filter(|pod| policy::selects(policy, pod)));
        if !selected.is_empty() {
            let finding = Finding {
                cause: Cause::PolicyNotEnforced,
                summary: format!(
                    "{policy} may not be in effect here, because the node {}",
                    problem.summary()
                ),
                chain: vec![policy.reference()],
                ..reported(view, node, problem)
            };
            findings.push((finding, selected));
        }
    }
    findings
}

/// Reports the nodes whose proxy may not serve an Ingress.
pub(super) fn check_proxies(view: &View<'_>, ingress: &Item) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in view.each("Node", "") {
        let is_cause = |problem: &Problem| match *problem {
            Problem::StaleView | Problem::ProxyFailed => true,
            Problem::ObjectsSkipped => names(
                node,
                *problem,
                &object_name("ingresses", &ingress.namespace, &ingress.name),
            ),
            _ => false,
        };
        findings.extend(
            problems(node)
                .filter(is_cause)
                .map(|problem| reported(view, node, problem)),
        );
    }
    findings
}

fn not_ready(view: &View<'_>, node: &Item) -> Option<Finding> {
    let ready = node.condition("Ready");
    let (cause, summary) = if ready["status"] == "Unknown" {
        if let Some(finding) = revoked(view, node) {
            return Some(finding);
        }
        (Cause::NodeLost, LOST)
    } else if view.age(&node.created) < SLOW_SECONDS {
        view.in_progress(node, "it is joining the cluster");
        return None;
    } else {
        (Cause::NodeNotReady, "the node reports that it cannot run pods")
    };
    let since = view.since(str_field(ready, "lastTransitionTime"));
    let finding = Finding::new(cause, node.reference(), summary).because(format!(
        "Node {} has not been ready for {since}: {}",
        node.name,
        str_field(ready, "message")
    ));
    Some(finding.fixed_by(start(view, node)))
}

fn revoked(view: &View<'_>, node: &Item) -> Option<Finding> {
    let query = Query::Metadata(users::RECORDS_PATH.to_owned());
    let records = view.document(query, "the revocations of nodes").found()?;
    users::is_node_revoked(node.json(), records).then(|| {
        Finding::new(
            Cause::NodeLost,
            node.reference(),
            "the node's certificates have been revoked",
        )
        .because("The masters refuse its requests, so restarting it does not help. Its pods may still be running.")
        .fixed_by(Fix::new(
            "Turn the machine off, or run `trierarch leave --force` on it. Then delete the Node.",
            view.kubectl("", &["delete", "node", &node.name]),
        ))
    })
}

/// Returns the problem of a ready node that keeps one of its pods from starting.
pub(super) fn explains(node: &Item, pod: &Item) -> Option<Problem> {
    problems(node).find(|problem| match *problem {
        // A pod gets its network only after the rules of its policies are loaded.
        Problem::PolicyRulesFailed => pod.phase == "Pending",
        Problem::ObjectsSkipped => names(node, *problem, &object_name("pods", &pod.namespace, &pod.name)),
        _ => false,
    })
}

/// Returns a finding if the pod's node is down, so that the statuses of its containers are out of date, or if the node
/// cannot start the pod.
pub(super) fn check_for_pod(view: &View<'_>, pod: &Item) -> Option<Finding> {
    if pod.node.is_empty() {
        return None;
    }
    match view.get("Node", "", &pod.node) {
        Lookup::Found(node) if !node.is_ready => check(view, node),
        Lookup::Found(node) => explains(node, pod).map(|problem| reported(view, node, problem)),
        Lookup::Unknown if !pod.is_ready && pod.is("ContainersReady") => {
            let since = str_field(pod.condition("Ready"), "lastTransitionTime");
            let event = view.events(pod, "NodeNotReady").find(|event| event.time >= since)?;
            let finding = Finding::new(Cause::NodeLost, ObjectRef::new("Node", "", &pod.node), LOST);
            Some(finding.because(format!(
                "It was lost {} ago. An administrator must bring it back.",
                view.since(event.time)
            )))
        }
        _ => None,
    }
}

fn pressure(view: &View<'_>, node: &Item) -> Option<Finding> {
    let conditions = [
        ("DiskPressure", "disk space"),
        ("MemoryPressure", "memory"),
        ("PIDPressure", "process IDs"),
    ];
    let (condition, resource) = conditions.into_iter().find(|(condition, _)| node.is(condition))?;
    let command = view.kubectl(
        "",
        &[
            "get",
            "pods",
            "-A",
            &format!("--field-selector=spec.nodeName={}", node.name),
        ],
    );
    let finding = Finding::new(
        Cause::NodePressure,
        node.reference(),
        format!("the node is low on {resource} and evicts pods"),
    )
    .because(format!(
        "{condition}: {}",
        str_field(node.condition(condition), "message")
    ));
    Some(finding.fixed_by(Fix::new(
        format!("Free {resource} on the node. Start with the list of its pods."),
        command,
    )))
}

fn address(node: &Item) -> &str {
    let address = items(node.status(), "addresses").find(|address| address["type"] == "InternalIP");
    address.map_or("", |address| str_field(address, "address"))
}

/// Returns whether the node belongs to the caller's local cluster.
fn is_local(view: &View<'_>, node: &Item) -> bool {
    view.snapshot
        .caller
        .local_addresses
        .iter()
        .any(|local| local == address(node))
}

fn start(view: &View<'_>, node: &Item) -> Fix {
    let user = if node.json()["metadata"]["labels"][ROOTLESS_LABEL] == "true" {
        "the user who started the cluster"
    } else {
        "root"
    };
    if is_local(view, node) {
        return Fix::new(
            format!("Start the node, as {user}."),
            view.local_command("node", &["start", &node.name]),
        );
    }
    let description = format!(
        "Check the machine and its network, and restart its agent. \
         In a local cluster, run `trierarch node start {}` as {user} instead.",
        node.name
    );
    restart_over_ssh(&description, address(node), "trierarch-agent")
}

pub(super) fn restart_over_ssh(description: &str, address: &str, unit: &str) -> Fix {
    over_ssh(description, address, &format!("systemctl restart {unit}"))
}

fn over_ssh(description: &str, address: &str, command: &str) -> Fix {
    let host = address
        .parse::<IpAddr>()
        .map_or_else(|_unknown| "HOST".to_owned(), |address| address.to_string());
    Fix::new(description, format!("ssh {host} sudo {command}")).filling(&["HOST"])
}

//! Explains the scheduler's verdict on a pod that has no node.

use serde_json::{Value, json};
use trierarch_api::json::{items, str_field};

use super::container::Container;
use super::placement::{REQUIRED, claims};
use super::{placement, shortfall};
use crate::checks::delays::SETTLE_SECONDS;
use crate::checks::rollout::scale_to_fit;
use crate::checks::{claim, rollout};
use crate::finding::{Cause, Finding, Fix};
use crate::fixes::{Edit, renames};
use crate::snapshot::item::Item;
use crate::text::{self, quoted_after};
use crate::view::View;

const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(super) fn check<'a>(view: &View<'a>, pod: &'a Item) -> Option<Finding> {
    if items(pod.spec(), "schedulingGates").next().is_some() {
        return gated(view, pod);
    }
    if let Some(finding) = claims(view, pod).find_map(|found| claim::check(view, found)) {
        return Some(finding);
    }
    let condition = pod.condition("PodScheduled");
    if condition["reason"] != "Unschedulable" {
        return other_scheduler(view, pod);
    }
    if !str_field(pod.status(), "nominatedNodeName").is_empty() {
        return None;
    }
    let verdict = str_field(condition, "message").split(" preemption: ").next()?;
    Some(explain(view, pod, verdict)?.because(format!("The scheduler reports: {verdict}")))
}

/// The verdict has the first filter that failed on each node. The latest of these filters belongs to the node that
/// came closest, so the filters are tested here in reverse order.
fn explain<'a>(view: &View<'a>, pod: &'a Item, verdict: &str) -> Option<Finding> {
    let says = |text: &str| verdict.contains(text);
    let lacks_room = says("Insufficient ") || says("Too many pods");
    let depends_on_pods = lacks_room
        || ["affinity rules", "free ports", "topology spread", "in use by"]
            .into_iter()
            .any(says);
    let workload = view.workload(pod);
    if (depends_on_pods && rollout::is_making_room(view, workload)) || says("unbound immediate") {
        None
    } else if let Some(name) = quoted_after(verdict, "persistentvolumeclaim").filter(|_| says("not found")) {
        missing_claim(view, pod, name)
    } else if says("available persistent volumes") {
        claims(view, pod)
            .find(|found| found.phase == "Pending")
            .map(|found| claim::no_volume(view, found))
    } else if says("PersistentVolume's node affinity") && !depends_on_pods {
        placement::misplaced_claim(view, pod)
    } else if says("match pod anti-affinity") {
        pod_affinity(view, pod, "podAntiAffinity")
    } else if says("match pod affinity") {
        pod_affinity(view, pod, "podAffinity")
    } else if says("existing pods anti-affinity") {
        let summary = "the anti-affinity of other pods keeps it from every suitable node";
        Some(
            Finding::new(Cause::PodAffinity, workload.reference(), summary)
                .fixed_by(rollout::stop_old_pod_first(view, workload)),
        )
    } else if says("topology spread") {
        Some(spread(view, pod, says("missing required label")))
    } else if lacks_room {
        Some(shortfall::check(view, pod, verdict))
    } else if says("free ports") {
        Some(host_ports(view, pod))
    } else if says("node affinity/selector") || says("untolerated taint") || says("were unschedulable") {
        placement::check(view, pod, verdict)
    } else {
        let fix = says("no nodes").then(|| {
            Fix::new(
                "Add a node. On a master, this prints the command for it.",
                view.local_command("join-token", &[]),
            )
        });
        let reason = verdict
            .split_once("available: ")
            .map_or(verdict, |(_, reason)| reason)
            .trim_end_matches('.');
        Some(Finding::new(Cause::Unschedulable, workload.reference(), reason).fixed_by(fix))
    }
}

fn gated<'a>(view: &View<'a>, pod: &'a Item) -> Option<Finding> {
    if view.age(&pod.created) < SETTLE_SECONDS {
        return None;
    }
    let workload = view.workload(pod);
    let (description, patch) = (
        "Check the controller that should remove the gate, or remove it yourself.",
        json!({"schedulingGates": null}),
    );
    let fix = match workload.kind {
        "Deployment" | "DaemonSet" if workload.template()["spec"]["schedulingGates"].is_array() => {
            view.change_spec(pod, description, patch)
        }
        _ => Some(Fix::new(
            description,
            view.patch(&pod.reference(), &json!({"spec": patch})),
        )),
    };
    let gates = text::list(items(pod.spec(), "schedulingGates").map(|gate| &gate["name"]));
    let finding = Finding::new(
        Cause::SchedulingGated,
        workload.reference(),
        format!("the scheduling gate {gates} has not been removed"),
    )
    .because(format!("{pod} has waited for {}.", view.since(&pod.created)));
    Some(finding.fixed_by(fix.map(|fix| fix.warn("The pod starts without whatever the gate waits for."))))
}

fn other_scheduler<'a>(view: &View<'a>, pod: &'a Item) -> Option<Finding> {
    let name = pod.spec()["schedulerName"]
        .as_str()
        .filter(|name| *name != "default-scheduler")?;
    (view.age(&pod.created) >= 2 * SETTLE_SECONDS).then(|| {
        Finding::new(
            Cause::Unschedulable,
            view.workload(pod).reference(),
            format!("the scheduler {name:?} does not handle the pod"),
        )
        .because(format!("{pod} has waited for {}.", view.since(&pod.created)))
        .fixed_by(view.change_spec(
            pod,
            "Start that scheduler, or use the default one.",
            json!({"schedulerName": null}),
        ))
    })
}

fn missing_claim<'a>(view: &View<'a>, pod: &'a Item, name: &str) -> Option<Finding> {
    const KIND: &str = "PersistentVolumeClaim";
    let workload = view.workload(pod);
    let near = view.nearest(KIND, &pod.namespace, name);
    let edits = renames(&workload.template()["spec"], name, near.unwrap_or(name), &|pointer| {
        pointer.ends_with("/claimName")
    });
    // A controller creates the claims that the template does not name.
    if view.get(KIND, &pod.namespace, name).found().is_some()
        || (edits.is_empty() && view.age(&pod.created) < SETTLE_SECONDS)
    {
        return None;
    }
    let near = near.filter(|_| !edits.is_empty());
    let fix = match near {
        Some(near) => view
            .edit_spec(pod, &format!("Use the claim {near}."), edits)
            .map(|fix| fix.warn("The pods can then change the data of that claim.")),
        None => {
            let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
            let claim = json!({"apiVersion": "v1", "kind": KIND, "metadata": {"name": name}, "spec": spec});
            Some(Fix::new(
                "Create an empty claim of 1Gi in the default class.",
                view.create(&pod.namespace, &claim),
            ))
        }
    };
    let summary = format!("{KIND} {name:?} does not exist{}", text::suggestion(near));
    Some(Finding::new(Cause::ClaimMissing, workload.reference(), summary).fixed_by(fix))
}

fn pod_affinity<'a>(view: &View<'a>, pod: &'a Item, field: &str) -> Option<Finding> {
    let (workload, is_anti) = (view.workload(pod), field == "podAntiAffinity");
    // The pods that it must be near may have been created at the same time.
    if !is_anti && view.age(&pod.created) < SETTLE_SECONDS {
        return None;
    }
    let terms = text::list(items(&pod.spec()["affinity"][field], REQUIRED).map(|term| {
        format!(
            "{} in the same {}",
            placement::describe_selector(&term["labelSelector"]),
            str_field(term, "topologyKey")
        )
    }));
    let summary = if is_anti {
        format!("its anti-affinity excludes every suitable node: each has a pod with {terms}")
    } else {
        format!("its pod affinity fits no node: it requires a pod with {terms}")
    };
    let rules = &workload.template()["spec"]["affinity"][field];
    let relaxed = items(rules, REQUIRED).map(|term| json!({"weight": 100, "podAffinityTerm": term}));
    let preferred: Value = items(rules, PREFERRED).cloned().chain(relaxed).collect();
    // Running replicas keep their own anti-affinity, so relaxing the template would not make room next to them.
    let make_room = rollout::stop_old_pod_first(view, workload).or_else(|| scale_to_fit(view, workload));
    let fix = make_room.filter(|_| is_anti).or_else(|| {
        view.change_spec(
            pod,
            "Turn the requirement into a preference.",
            json!({"affinity": {field: {REQUIRED: null, PREFERRED: preferred}}}),
        )
    });
    Some(Finding::new(Cause::PodAffinity, workload.reference(), summary).fixed_by(fix))
}

fn spread<'a>(view: &View<'a>, pod: &'a Item, lacks_label: bool) -> Finding {
    let workload = view.workload(pod);
    let strict =
        || items(pod.spec(), "topologySpreadConstraints").filter(|rule| rule["whenUnsatisfiable"] == "DoNotSchedule");
    let keys = text::list(strict().map(|rule| str_field(rule, "topologyKey")));
    let summary = if lacks_label {
        format!("its pods must be spread over {keys}, but suitable nodes lack that label")
    } else {
        format!(
            "its pods must be spread over {keys}, and one more would exceed the skew of {}",
            text::list(strict().map(|rule| &rule["maxSkew"]))
        )
    };
    let mut edits = Vec::new();
    for (index, rule) in items(&workload.template()["spec"], "topologySpreadConstraints").enumerate() {
        let edit = |field: &str, value: Value| Edit {
            pointer: format!("/topologySpreadConstraints/{index}/{field}"),
            value,
        };
        edits.extend(
            (rule["whenUnsatisfiable"] == "DoNotSchedule").then(|| edit("whenUnsatisfiable", "ScheduleAnyway".into())),
        );
        edits.extend(rule.get("minDomains").map(|_| edit("minDomains", Value::Null)));
    }
    let fix = view.edit_spec(pod, "Turn the constraint into a preference.", edits);
    let minimums = strict().filter_map(|rule| rule.get("minDomains"));
    Finding::new(Cause::TopologySpread, workload.reference(), summary)
        .because_all(
            minimums.map(|count| format!("minDomains is {count}. With fewer domains, each takes only maxSkew pods.")),
        )
        .fixed_by(fix.map(|fix| fix.warn("More replicas can then fail together.")))
}

fn host_ports<'a>(view: &View<'a>, pod: &'a Item) -> Finding {
    let ports_of = |pod| {
        Container::all(pod)
            .flat_map(|container| items(container.spec, "ports"))
            .filter_map(|port| port["hostPort"].as_u64())
    };
    let (workload, ports) = (view.workload(pod), Vec::from_iter(ports_of(pod)));
    let placed = view
        .each("Pod", &pod.namespace)
        .filter(|other| other.is_active() && !other.node.is_empty());
    let holders = placed
        .filter(|other| ports_of(other).any(|port| ports.contains(&port)))
        .take(3);
    let fix = rollout::stop_old_pod_first(view, workload)
        .or_else(|| scale_to_fit(view, workload))
        .or_else(|| {
            let fix = view.change_containers(
                pod,
                "Remove the host port, and reach the pods through a Service.",
                &|container| {
                    let bound = items(container, "ports").filter(|port| port["hostPort"].is_number());
                    let patches: Vec<Value> = bound
                        .map(|port| json!({"containerPort": port["containerPort"], "hostPort": null}))
                        .collect();
                    (!patches.is_empty() && pod.spec()["hostNetwork"] != true).then(|| json!({"ports": patches}))
                },
            );
            fix.map(|fix| fix.warn("The pods are no longer reachable at that port of their node."))
        });
    Finding::new(
        Cause::HostPortConflict,
        workload.reference(),
        format!("host port {} is taken on every suitable node", text::list(&ports)),
    )
    .because_all(holders.map(|holder| format!("On node {}, {holder} has it.", holder.node)))
    .fixed_by(fix)
}

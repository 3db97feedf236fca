//! Services whose selector or target port leads nowhere.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use trierarch_api::address_range;
use trierarch_api::failures::ADDRESS_IN_USE;
use trierarch_api::json::{items, members, str_field};
use trierarch_api::node_ports::Port;
use trierarch_primitives::ip::Family;

use super::ports::{self, Reach, is_declared};
use super::selection::{pod_labels, protocol, ready_pods, selector, target, workloads};
use super::{families, policy, strays};
use crate::checks::delays::{SETTLE_SECONDS, SLOW_SECONDS, grace_seconds};
use crate::checks::{pod, rollout, workload};
use crate::finding::{Cause, Finding, Fix, Scope};
use crate::snapshot::item::Item;
use crate::text;
use crate::view::View;

/// The maximum number of workloads and pods whose labels are compared with a selector that matches nothing.
const COMPARED_MAX: usize = 1000;

pub(crate) fn check<'a>(view: &View<'a>, service: &'a Item) -> Vec<Finding> {
    let pods = ready_pods(view, service);
    let mut findings = match pods.first() {
        None => Vec::from_iter(no_pods(view, service)),
        // A headless Service often exists only for its DNS names, and has an arbitrary port.
        Some(_) if service.spec()["clusterIP"] == "None" && !matches!(view.scope, Scope::Object(_)) => Vec::new(),
        Some(_) => {
            let samples = strays::samples(view, service, &pods);
            let check = |pod: &&'a Item| {
                let stray = strays::check(view, service, &samples, pod);
                stray
                    .into_iter()
                    .chain(check_ports(view, service, pod, &pods, &samples))
            };
            samples
                .iter()
                .flat_map(check)
                .chain(families::pods_without_ipv6(view, service, &samples))
                .collect()
        }
    };
    for finding in &mut findings {
        finding.affected = pods.iter().map(|pod| pod.reference()).collect();
    }
    // The check of the Gateway reports its Service.
    if view.is_named(service) || service.owner.as_ref().is_none_or(|owner| owner.kind != "Gateway") {
        findings.extend(no_address(view, service));
        findings.extend(one_floating_address(view, service));
        findings.extend(families::source_ranges(view, service));
    }
    findings
}

fn check_ports<'a>(
    view: &View<'a>,
    service: &'a Item,
    pod: &'a Item,
    pods: &[&Item],
    samples: &[&Item],
) -> Vec<Finding> {
    let all = || items(service.spec(), "ports");
    let targets: BTreeSet<u16> = all().filter_map(|port| ports::resolve(pod, target(port))).collect();
    let is_served = |port| !strays::serving(view, samples, port).is_empty();
    let (mut findings, mut unused) = (Vec::new(), Vec::new());
    let mut has_working_port = false;
    for (index, port) in all().enumerate() {
        let Some(number) = ports::resolve(pod, target(port)) else {
            if pods.iter().all(|pod| ports::resolve(pod, target(port)).is_none()) {
                unused.extend((pod.uid == pods[0].uid).then(|| unknown_port_name(view, service, index, pod)));
            }
            continue;
        };
        match ports::reach(view, pod, protocol(port), number) {
            Reach::Loopback(address) => findings.push(ports::loopback(view, pod, address)),
            Reach::Closed(_) if is_served(port) => has_working_port = true,
            Reach::Closed(open) => {
                let others = open.iter().copied().filter(|other| !targets.contains(other));
                let other = others.min_by_key(|other| !is_declared(pod, *other));
                unused.extend(closed_port(view, service, index, pod, &open, other));
            }
            Reach::Open | Reach::Unknown => {
                let wrong_listener = |family| {
                    families::wrong_listener(view, pod, (protocol(port), number), family, &service.to_string())
                };
                let finding = families::required(view, service)
                    .into_iter()
                    .find_map(wrong_listener)
                    .or_else(|| policy::check(view, service, pod, port, policy::Clients::of(service)));
                has_working_port |= finding.is_none();
                unused.extend(finding);
            }
        }
    }
    // Many charts declare optional ports, such as those for TLS or metrics.
    if !has_working_port || view.is_named(service) {
        findings.extend(unused);
    }
    findings
}

fn retarget(view: &View<'_>, service: &Item, index: usize, pod: &Item, port: Option<Value>) -> Fix {
    let set = |value| view.set(service, &format!("/spec/ports/{index}/targetPort"), value);
    match port {
        Some(port) => {
            let is_intended = ports::resolve(pod, &port).is_some_and(|number| is_declared(pod, number));
            let fix = Fix::new(format!("Send the traffic to port {port}."), set(port));
            if is_intended {
                fix
            } else {
                fix.warn("The pods do not declare that port. Check that it is meant for the Service's clients.")
            }
        }
        None => ports::with_number_placeholder(Fix::new(
            "Make the program listen on that port, or correct the target port.",
            set("PORT".into()),
        )),
    }
}

fn closed_port(
    view: &View<'_>,
    service: &Item,
    index: usize,
    pod: &Item,
    open: &[u16],
    other: Option<u16>,
) -> Option<Finding> {
    let port = &service.spec()["ports"][index];
    let number = ports::resolve(pod, target(port))?;
    // Without a readiness probe, a pod is ready before it has opened its ports.
    let allowed_seconds = if other.is_some() && !is_declared(pod, number) {
        grace_seconds(view)
    } else {
        SLOW_SECONDS
    };
    let age = view.age(str_field(pod.condition("Ready"), "lastTransitionTime"));
    if age < allowed_seconds || pod::is_crashing(view, pod) {
        view.in_progress(service, &format!("{pod} has not opened port {number} yet"));
        return None;
    }
    let instead = other
        .map(|other| format!("; they listen on {other}"))
        .unwrap_or_default();
    let summary = format!(
        "port {} leads to port {number} of the pods, where nothing listens{instead}",
        port["port"]
    );
    let finding = Finding::new(Cause::WrongTargetPort, service.reference(), summary)
        .because(ports::describe(pod, open))
        .because_all((age < SLOW_SECONDS).then(|| format!("{pod} may still be starting.")));
    Some(finding.fixed_by(retarget(view, service, index, pod, other.map(Value::from))))
}

fn unknown_port_name(view: &View<'_>, service: &Item, index: usize, pod: &Item) -> Finding {
    let port = &service.spec()["ports"][index];
    let name = str_field(port, "targetPort");
    let names = || ports::declared(pod).filter_map(|declared| declared["name"].as_str());
    let near = text::nearest(name, names());
    let only_open = match ports::reach(view, pod, protocol(port), 0) {
        Reach::Closed(open) if open.len() == 1 => Some(open[0].into()),
        _ => None,
    };
    let summary = format!(
        "port {} leads to the port named {name:?}, which the pods do not have{}",
        port["port"],
        text::suggestion(near)
    );
    Finding::new(Cause::WrongTargetPort, service.reference(), summary)
        .because(format!("Named ports of {pod}: {}", text::list(names())))
        .fixed_by(retarget(view, service, index, pod, near.map(Value::from).or(only_open)))
}

fn no_pods(view: &View<'_>, service: &Item) -> Option<Finding> {
    // Operators keep Services for roles that no pod has at present, such as the replicas of a single database.
    if service.owner.is_some() && !matches!(view.scope, Scope::Object(_)) {
        return None;
    }
    let (selector, namespace) = (selector(service)?, &service.namespace);
    view.select_pods(namespace, &selector).filter(Vec::is_empty)?;
    view.admit_suspect()?;
    let workloads = workloads(view, namespace);
    // The checks of the workloads explain why they have no pods.
    let selected = workloads.iter().filter(|item| selector.matches_json(pod_labels(item)));
    if let Some(largest) = selected.max_by_key(|item| rollout::desired(item)) {
        return (rollout::is_switched_off(largest) && matches!(view.scope, Scope::Object(_)))
            .then(|| workload::scaled_to_zero(view, largest));
    }
    let wanted = &service.spec()["selector"];
    let unmanaged = view
        .each("Pod", namespace)
        .filter(|pod| pod.is_active() && view.owner(pod).is_none());
    let candidates = workloads.into_iter().chain(unmanaged).take(COMPARED_MAX);
    let near = candidates
        .filter_map(|item| Some((near_miss(service, item)?, item)))
        .min_by_key(|((cost, _), _)| *cost);
    // The Service may have been applied just before its workload.
    if view.age(&service.created) < if near.is_some() { 2 } else { SETTLE_SECONDS } {
        view.in_progress(service, "no pod matches its selector yet");
        return None;
    }
    let summary = format!("the selector {} matches no pod", text::pairs(wanted));
    let finding = |summary| Finding::new(Cause::SelectorMatchesNothing, service.reference(), summary);
    Some(match near {
        Some(((_, corrected), item)) => finding(format!("{summary}; did you mean {}?", text::pairs(&corrected)))
            .because(format!("{item} has the pod labels {}.", text::pairs(pod_labels(item))))
            .fixed_by(Fix::new(
                format!("Select {item}."),
                view.set(service, "/spec/selector", corrected),
            )),
        None => {
            let command = view.set(service, "/spec/selector", json!({"KEY": "VALUE"}));
            finding(summary)
                .because("No pod or workload with similar labels was found in the namespace.")
                .fixed_by(
                    Fix::new("Deploy the application, or select a label that its pods have.", command)
                        .filling(&["KEY", "VALUE"]),
                )
        }
    })
}

/// Returns the selector that would match a workload or pod, and how much it differs, if the two seem to belong
/// together.
fn near_miss(service: &Item, item: &Item) -> Option<(usize, Value)> {
    const OTHER_VALUE: usize = 4;
    const ABSENT: usize = 5;
    let labels = pod_labels(item).as_object()?;
    let (mut corrected, mut cost, mut similar, mut different) = (json!({}), 0, 0, 0);
    for (key, value) in members(service.spec(), "selector") {
        let same_value = || labels.iter().find(|(_, other)| *other == value);
        let label = labels.get_key_value(key).or_else(same_value);
        let distance = label.and_then(|(other_key, other)| {
            Some(text::typo_distance(value.as_str()?, other.as_str()?)? + usize::from(other_key != key))
        });
        cost += distance.unwrap_or(if label.is_some() { OTHER_VALUE } else { ABSENT });
        *(if distance.is_some() {
            &mut similar
        } else {
            &mut different
        }) += 1;
        if let Some((key, value)) = label {
            corrected[key] = value.clone();
        }
    }
    let has_same_name = item.name == service.name;
    if corrected == json!({}) {
        corrected = pod_labels(item).clone();
    }
    (has_same_name || (similar > 0 && different <= 1)).then_some((cost * 2 + usize::from(!has_same_name), corrected))
}

/// Returns the fix for the reason that the controller of floating addresses gives in `refusal`.
fn floating_address_fix(view: &View<'_>, service: &Item, refusal: &str) -> Fix {
    let is_taken = |port: &Value| refusal.ends_with(&format!(" has port {}", Port::read(port).claim_name()));
    if let Some(index) = items(service.spec(), "ports").position(is_taken) {
        return ports::with_number_placeholder(Fix::new(
            "Choose another port, or request another address. Services that share an address need different ports.",
            view.set(service, &format!("/spec/ports/{index}/port"), "PORT".into()),
        ));
    }
    if ADDRESS_IN_USE.is_in(refusal) {
        return Fix::new(
            "Request another address, or change the Service so that it can share this one.",
            view.kubectl(&service.namespace, &["edit", &service.to_string()]),
        );
    }
    let description = match text::between(refusal, "range has no ", " addresses") {
        Some(family) => format!("Add unused {family} addresses of the nodes' subnet to the range."),
        None => "Request a free address, delete another LoadBalancer Service, or extend the range.".to_owned(),
    };
    Fix::new(
        description,
        view.kubectl(
            address_range::NAMESPACE,
            &["edit", "service", address_range::RANGE_SERVICE],
        ),
    )
}

fn one_floating_address(view: &View<'_>, service: &Item) -> Option<Finding> {
    let refusal = service.condition(address_range::BOTH_FAMILIES_CONDITION)["message"].as_str()?;
    let held = Family::of(*address_range::floating_addresses(service.json()).first()?);
    let summary = format!("it gets no floating {} address", held.select(Family::V6, Family::V4));
    let finding = Finding::new(Cause::LoadBalancerPending, service.reference(), summary).because(refusal);
    Some(finding.fixed_by(floating_address_fix(view, service, refusal)))
}

pub(super) fn no_address(view: &View<'_>, service: &Item) -> Option<Finding> {
    if service.spec()["type"] != "LoadBalancer" || service.status()["loadBalancer"]["ingress"][0].is_object() {
        return None;
    }
    view.in_progress(service, "it has no external address yet");
    let mut conditions = items(service.status(), "conditions");
    if let Some(refusal) = conditions.find(|one| one["type"] == address_range::CONDITION && one["status"] == "False") {
        let fix = floating_address_fix(view, service, str_field(refusal, "message"));
        let finding = Finding::new(
            Cause::LoadBalancerPending,
            service.reference(),
            "it gets no floating address",
        );
        return Some(finding.because(str_field(refusal, "message")).fixed_by(fix));
    }
    let message = view.events(service, "SyncLoadBalancerFailed").next()?.message;
    let taken: u64 = text::between(message, "port ", " ")?
        .split('/')
        .find_map(|part| part.parse().ok())?;
    let index = items(service.spec(), "ports").position(|port| port["port"] == taken)?;
    let fix = Fix::new(
        "Choose another port.",
        view.set(service, &format!("/spec/ports/{index}/port"), "PORT".into()),
    );
    let finding = Finding::new(
        Cause::LoadBalancerPending,
        service.reference(),
        format!("it gets no external address because port {taken} is taken"),
    );
    Some(finding.because(message).fixed_by(ports::with_number_placeholder(fix)))
}

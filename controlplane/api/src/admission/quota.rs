//! Pure functions that compute an object's ResourceQuota usage and check that it fits the quota.
//!
//! `Spec:` Kubernetes "Resource Quotas". The API server runs the check in the transaction that stores the object. A
//! controller recalculates usage when objects are deleted.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::contracts::pod_resources::{Side, totals};
pub use crate::deprecated::quota::*;
use crate::kinds::pod::qos_class;
use crate::model::kind::Kind;
use crate::values::json::{at, str_field};
use crate::values::quantity::{Format, Quantity};
use crate::values::selector::LabelSelector;

/// Quantities keyed by quota resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// The quota resource names for a pod's requests and limits, excluding extended resources and huge pages.
const COMPUTE_RESOURCES: [(&str, &[&str], &str); 3] = [
    ("cpu", &["cpu", "requests.cpu"], "limits.cpu"),
    ("memory", &["memory", "requests.memory"], "limits.memory"),
    (
        "ephemeral-storage",
        &["ephemeral-storage", "requests.ephemeral-storage"],
        "limits.ephemeral-storage",
    ),
];
/// If a quota limits one of these resources, every container must specify it.
const MUST_BE_SPECIFIED: [&str; 6] = [
    "cpu",
    "limits.cpu",
    "limits.memory",
    "memory",
    "requests.cpu",
    "requests.memory",
];
/// Resources whose object count is also tracked without the `count/` prefix.
const PLAIN_COUNTS: [&str; 5] = [
    "configmaps",
    "persistentvolumeclaims",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
];
const HUGE_PAGES: &str = "hugepages-";

/// Returns whether quotas apply to objects of this kind.
pub fn counts(kind: &Kind) -> bool {
    kind.namespaced_scope() && kind.stored_as.is_none() && kind.plural != "events"
}

/// Returns the quota usage of an object.
pub fn usage(kind: &Kind, object: &Value, now: Timestamp) -> Amounts {
    let mut used = Amounts::from([(count_name(kind), one())]);
    match (kind.group.as_ref(), kind.plural.as_ref()) {
        ("", "pods") if !is_terminated_or_overdue(object, now) => add(&mut used, &pod_usage(&object["spec"])),
        ("", CLAIMS) => add(&mut used, &claim_usage(object)),
        ("", "services") => add(&mut used, &service_usage(&object["spec"])),
        ("", plural) if PLAIN_COUNTS.contains(&plural) => {
            used.insert(plural.to_owned(), one());
        }
        _ => {}
    }
    used
}

/// Returns the resource names in a quota's `hard` limits that objects of `kind` can consume.
pub fn matching_resources(kind: &Kind, hard: &Value) -> BTreeSet<String> {
    let names = hard.as_object().into_iter().flatten().map(|(name, _)| name);
    let is_consumed = |name: &str| match (kind.group.as_ref(), kind.plural.as_ref()) {
        ("", "pods") => {
            name == "pods"
                || name.strip_prefix("requests.").unwrap_or(name).starts_with(HUGE_PAGES)
                || COMPUTE_RESOURCES
                    .iter()
                    .any(|(_, requests, limits)| requests.contains(&name) || *limits == name)
                || name
                    .strip_prefix("requests.")
                    .is_some_and(|rest| rest.contains('/') && !rest.starts_with("kubernetes.io/"))
        }
        ("", CLAIMS) => matches!(
            name.split_once(STORAGE_CLASS_INFIX)
                .map_or(name, |(_, resource)| resource),
            CLAIMS | "requests.storage"
        ),
        ("", "services") => matches!(name, "services" | "services.nodeports" | "services.loadbalancers"),
        ("", plural) => PLAIN_COUNTS.contains(&plural) && name == plural,
        _ => false,
    };
    let count = count_name(kind);
    names
        .filter(|name| **name == count || is_consumed(name))
        .cloned()
        .collect()
}

/// Returns whether an object matches the quota's scopes.
pub fn in_scope(quota: &Value, kind: &Kind, object: &Value) -> bool {
    let spec = &quota["spec"];
    let is_pod = kind.group.is_empty() && kind.plural == "pods";
    let listed_scopes = spec["scopes"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|scope| (scope, &Value::Null));
    let selected = spec["scopeSelector"]["matchExpressions"]
        .as_array()
        .into_iter()
        .flatten();
    let mut all = listed_scopes.chain(selected.map(|requirement| (&requirement["scopeName"], requirement)));
    // Evaluate a repeated scope only once, because that may scan the whole pod.
    let mut seen = BTreeSet::new();
    all.all(|(scope, requirement)| {
        let scope = scope.as_str().unwrap_or_default();
        if kind.group.is_empty() && kind.plural == CLAIMS {
            return scope == "VolumeAttributesClass" && has_attributes_class(object, requirement);
        }
        is_pod && ((!seen.insert(scope) && scope != "PriorityClass") || pod_matches_scope(object, scope, requirement))
    })
}

/// Returns the quota's new `status.used` when `new` replaces `old`, or `None` if it is unchanged.
///
/// # Errors
/// Returns the message, in Kubernetes' wording, if the quota rejects the object.
pub fn charge(
    quota: &Value,
    kind: &Kind,
    new: &Value,
    old: Option<&Value>,
    now: Timestamp,
) -> Result<Option<Value>, String> {
    let (hard, used) = (&quota["status"]["hard"], &quota["status"]["used"]);
    let limits = matching_resources(kind, hard);
    if limits.is_empty() || !in_scope(quota, kind, new) {
        return Ok(None);
    }
    let name = quota["metadata"]["name"].as_str().unwrap_or_default();
    if kind.group.is_empty() && kind.plural == "pods" {
        check_all_specified(&new["spec"], &limits).map_err(|why| format!("failed quota: {name}: {why}"))?;
    }
    if limits.iter().any(|limit| used[limit.as_str()].is_null()) {
        return Err(format!(
            "status unknown for quota: {name}, resources: {}",
            limits.into_iter().collect::<Vec<_>>().join(",")
        ));
    }
    let mut requested = usage(kind, new, now);
    let negative: Vec<&str> = requested
        .iter()
        .filter(|(_, amount)| amount.is_negative())
        .map(|(name, _)| name.as_str())
        .collect();
    if !negative.is_empty() {
        return Err(format!(
            "quota usage is negative for resource(s): {}",
            negative.join(",")
        ));
    }
    if let Some(old) = old.filter(|old| in_scope(quota, kind, old)) {
        for (name, before) in usage(kind, old, now) {
            if let Some(amount) = requested.get_mut(&name) {
                // The quota controller accounts for decreases.
                *amount = if before >= *amount {
                    Quantity::ZERO
                } else {
                    amount.minus(before)
                };
            }
        }
    }
    requested.retain(|name, amount| !amount.is_zero() && limits.contains(name));
    if requested.is_empty() {
        return Ok(None);
    }
    let (hard, before) = (amounts(hard), amounts(used));
    let mut after = before.clone();
    add(&mut after, &requested);
    let exceeded: Vec<&String> = requested
        .keys()
        .filter(|name| hard.get(*name).is_some_and(|limit| after[*name] > *limit))
        .collect();
    if !exceeded.is_empty() {
        let format_exceeded = |all: &Amounts| {
            let entries = exceeded
                .iter()
                .map(|name| format!("{name}={}", all.get(*name).copied().unwrap_or(Quantity::ZERO)));
            entries.collect::<Vec<_>>().join(",")
        };
        return Err(format!(
            "exceeded quota: {name}, requested: {}, used: {}, limited: {}",
            format_exceeded(&requested),
            format_exceeded(&before),
            format_exceeded(&hard)
        ));
    }
    Ok(Some(to_json(&after)))
}

/// Parses a `ResourceList`.
pub fn amounts(list: &Value) -> Amounts {
    let entries = list.as_object().into_iter().flatten();
    entries
        .filter_map(|(name, amount)| Some((name.clone(), amount.as_str()?.parse().ok()?)))
        .collect()
}

/// Serializes a `ResourceList`.
pub fn to_json(amounts: &Amounts) -> Value {
    Value::Object(
        amounts
            .iter()
            .map(|(name, amount)| (name.clone(), Value::from(amount.to_string())))
            .collect(),
    )
}

/// Adds `more` to `to`.
pub fn add(to: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let entry = to.entry(name.clone()).or_insert(Quantity::ZERO);
        *entry = entry.plus(*amount);
    }
}

/// Returns whether a pod counts only toward `count/pods`, because it has terminated or its deletion grace period has
/// expired.
fn is_terminated_or_overdue(pod: &Value, now: Timestamp) -> bool {
    if matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed")) {
        return true;
    }
    ends_at(pod).is_some_and(|end| now > end)
}

/// Returns the time at which a terminating pod's resources stop counting toward quotas.
pub fn ends_at(pod: &Value) -> Option<Timestamp> {
    let metadata = &pod["metadata"];
    let deleted: Timestamp = metadata["deletionTimestamp"].as_str()?.parse().ok()?;
    let grace = SignedDuration::from_secs(metadata["deletionGracePeriodSeconds"].as_i64()?);
    Some(deleted.saturating_add(grace).unwrap_or(deleted))
}

fn one() -> Quantity {
    Quantity::from_units(1, Format::DecimalSi)
}

fn count_name(kind: &Kind) -> String {
    if kind.group.is_empty() {
        format!("count/{}", kind.plural)
    } else {
        format!("count/{}.{}", kind.plural, kind.group)
    }
}

const CLAIMS: &str = "persistentvolumeclaims";
const STORAGE_CLASS_INFIX: &str = ".storageclass.storage.k8s.io/";

fn claim_usage(claim: &Value) -> Amounts {
    let spec = &claim["spec"];
    // A request can be lowered after an expansion has begun, but the volume may still grow to the allocated size.
    let size = [&claim["status"]["allocatedResources"], &spec["resources"]["requests"]]
        .into_iter()
        .filter_map(|list| amounts(list).remove("storage"))
        .max()
        .unwrap_or(Quantity::ZERO);
    let prefixes = claim["metadata"]["annotations"]["volume.beta.kubernetes.io/storage-class"]
        .as_str()
        .or(spec["storageClassName"].as_str())
        .map(|class| format!("{class}{STORAGE_CLASS_INFIX}"))
        .into_iter()
        .chain([String::new()]);
    prefixes
        .flat_map(|prefix| {
            [
                (format!("{prefix}{CLAIMS}"), one()),
                (format!("{prefix}requests.storage"), size),
            ]
        })
        .collect()
}

fn service_usage(spec: &Value) -> Amounts {
    let ports = spec["ports"].as_array().map_or(&[][..], Vec::as_slice);
    let port_count = ports.len();
    let (node_ports, balancers) = match spec["type"].as_str() {
        Some("NodePort") => (port_count, 0),
        Some("LoadBalancer") if spec["allocateLoadBalancerNodePorts"] == false => (
            ports
                .iter()
                .filter(|port| port["nodePort"].as_i64().unwrap_or(0) != 0)
                .count(),
            1,
        ),
        Some("LoadBalancer") => (port_count, 1),
        _ => (0, 0),
    };
    let number = |count: usize| Quantity::from_units(i64::try_from(count).unwrap_or(i64::MAX), Format::DecimalSi);
    [
        ("services", 1),
        ("services.nodeports", node_ports),
        ("services.loadbalancers", balancers),
    ]
    .map(|(name, count)| (name.to_owned(), number(count)))
    .into()
}

fn pod_usage(spec: &Value) -> Amounts {
    let mut used = compute_usage(&totals(spec, Side::Requests), &totals(spec, Side::Limits));
    used.insert("pods".to_owned(), one());
    used
}

/// Maps requests and limits to quota resource names.
fn compute_usage(requests: &Amounts, limits: &Amounts) -> Amounts {
    let mut used = Amounts::new();
    for (name, as_requests, as_limit) in COMPUTE_RESOURCES {
        if let Some(amount) = requests.get(name) {
            used.extend(as_requests.iter().map(|name| ((*name).to_owned(), *amount)));
        }
        if let Some(amount) = limits.get(name) {
            used.insert(as_limit.to_owned(), *amount);
        }
    }
    for (name, amount) in requests {
        if name.starts_with(HUGE_PAGES) {
            used.insert(name.clone(), *amount);
        }
        if name.starts_with(HUGE_PAGES) || name.contains('/') {
            used.insert(format!("requests.{name}"), *amount);
        }
    }
    used
}

/// Checks that every container specifies the resources that the quota limits.
fn check_all_specified(spec: &Value, limits: &BTreeSet<String>) -> Result<(), String> {
    if spec["resources"]
        .as_object()
        .is_some_and(|pod_resources| !pod_resources.is_empty())
    {
        return Ok(());
    }
    let mut missing: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for container in ["containers", "initContainers"]
        .iter()
        .flat_map(|field| spec[*field].as_array().into_iter().flatten())
    {
        let specified = compute_usage(
            &amounts(&container["resources"]["requests"]),
            &amounts(&container["resources"]["limits"]),
        );
        for name in MUST_BE_SPECIFIED
            .into_iter()
            .filter(|name| limits.contains(*name) && !specified.contains_key(*name))
        {
            missing
                .entry(name)
                .or_default()
                .insert(container["name"].as_str().unwrap_or_default().to_owned());
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let messages = missing
        .into_iter()
        .map(|(name, containers)| format!("{name} for: {}", containers.into_iter().collect::<Vec<_>>().join(",")));
    Err(format!("must specify {}", messages.collect::<Vec<_>>().join("; ")))
}

fn pod_matches_scope(pod: &Value, scope: &str, requirement: &Value) -> bool {
    let spec = &pod["spec"];
    let has_deadline = spec["activeDeadlineSeconds"]
        .as_i64()
        .is_some_and(|seconds| seconds >= 0);
    let best_effort = || qos_class(spec) == "BestEffort";
    match scope {
        "Terminating" => has_deadline,
        "NotTerminating" => !has_deadline,
        "BestEffort" => best_effort(),
        "NotBestEffort" => !best_effort(),
        "PriorityClass" => class_matches(str_field(spec, "priorityClassName"), requirement),
        "CrossNamespacePodAffinity" => has_cross_namespace_affinity(&spec["affinity"]),
        _ => false,
    }
}

/// Returns whether one of a claim's classes matches. During a change, a claim has both the old and the new class.
fn has_attributes_class(claim: &Value, requirement: &Value) -> bool {
    let classes = [
        "/spec/volumeAttributesClassName",
        "/status/currentVolumeAttributesClassName",
        "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
    ]
    .map(|pointer| at(claim, pointer));
    let has_none = classes == [""; 3];
    classes
        .iter()
        .any(|class| (has_none || !class.is_empty()) && class_matches(class, requirement))
}

/// Returns whether the name of a class, which is empty if there is none, meets a scope's requirement.
fn class_matches(class: &str, requirement: &Value) -> bool {
    let class = Some(class).filter(|class| !class.is_empty());
    let operator = requirement["operator"].as_str().unwrap_or("Exists");
    if operator == "Exists" {
        return class.is_some();
    }
    let mut expression = requirement.clone();
    expression["key"] = "class".into();
    let selector = LabelSelector::from_json(&serde_json::json!({ "matchExpressions": [expression] }));
    let labels = class
        .map(|class| ("class".to_owned(), class.to_owned()))
        .into_iter()
        .collect();
    selector.is_ok_and(|selector| selector.matches(&labels))
}

fn has_cross_namespace_affinity(affinity: &Value) -> bool {
    let crosses = |term: &Value| {
        term["namespaces"].as_array().is_some_and(|list| !list.is_empty())
            || term.get("namespaceSelector").is_some_and(Value::is_object)
    };
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        list(&affinity[*kind]["requiredDuringSchedulingIgnoredDuringExecution"])
            .iter()
            .any(crosses)
            || list(&affinity[*kind]["preferredDuringSchedulingIgnoredDuringExecution"])
                .iter()
                .any(|weighted| crosses(&weighted["podAffinityTerm"]))
    })
}

#[cfg(test)]
mod tests;

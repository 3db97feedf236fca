//! The requests, limits and resource claims of containers and of a pod as a whole.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::admission::quota::{amounts, to_json};
use crate::contracts::pod_resources::{Side, container_totals};
use crate::kinds::field::Field;
use crate::kinds::resource_names::{self, allows_overcommit, is_huge_pages};
use crate::values::json::{has, set};
use crate::values::names;
use crate::values::problem::{Path, Problem, ProblemKind, Problems};
use crate::values::quantity::Quantity;

#[derive(Clone, Copy)]
pub(crate) enum Level {
    Pod,
    Container,
}

fn is_allowed_at_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || is_huge_pages(name)
}

/// Derives the missing parts of `spec.resources` from the containers, if the pod sets any part.
pub(super) fn default_pod_level(spec: &mut Value) {
    let [mut requests, mut limits] = ["requests", "limits"].map(|list| amounts(&spec["resources"][list]));
    if requests.is_empty() && limits.is_empty() {
        return;
    }
    let total_limits = container_totals(spec, Side::Limits);
    for (name, total) in &total_limits {
        if is_huge_pages(name) && !requests.contains_key(name) {
            limits.entry(name.clone()).or_insert(*total);
        }
    }
    let total_requests = container_totals(spec, Side::Requests)
        .into_iter()
        .filter(|(name, _)| !is_huge_pages(name));
    for (name, amount) in total_requests
        .chain(limits.clone())
        .filter(|(name, _)| is_allowed_at_pod_level(name))
    {
        requests.entry(name).or_insert(amount);
    }
    for (name, total) in total_limits
        .into_iter()
        .filter(|(name, _)| is_allowed_at_pod_level(name))
    {
        let is_limited = |container: Field<'_, '_>| has(&container.value["resources"]["limits"], &name);
        if let Some(request) = requests.get(&name)
            && Field::root(spec).containers().all(is_limited)
        {
            limits.entry(name).or_insert((*request).max(total));
        }
    }
    for (name, list) in [("requests", requests), ("limits", limits)] {
        if !list.is_empty() {
            set(&mut spec["resources"], name, to_json(&list));
        }
    }
}

/// Validates the requests and limits in `resources`.
pub(crate) fn validate(resources: Field<'_, '_>, level: Level, problems: &mut Problems) {
    for (name, limit) in resources.entries("limits") {
        validate_entry(name, limit, level, problems);
    }
    for (name, request) in resources.entries("requests") {
        validate_entry(name, request, level, problems);
        let limits = resources.get("limits");
        let why = match (request.quantity(), Field::root(&limits.value[name]).quantity()) {
            (Some(request), Some(limit)) if request != limit && !allows_overcommit(name) => {
                format!("must be equal to {name} limit of {limit}")
            }
            (Some(request), Some(limit)) if request > limit => {
                format!("must be less than or equal to {name} limit of {limit}")
            }
            (_, None) if !allows_overcommit(name) => {
                limits.required("Limit must be set for non overcommitable resources", problems);
                continue;
            }
            _ => continue,
        };
        problems.invalid(&resources.get("requests").path(), request.text(), why);
    }
    let names = || {
        resources
            .entries("limits")
            .chain(resources.entries("requests"))
            .map(|(name, _)| name)
    };
    if names().any(is_huge_pages) && !names().any(|name| matches!(name, "cpu" | "memory")) {
        resources.forbidden("HugePages require cpu or memory", problems);
    }
}

/// Validates the overhead of a pod or a RuntimeClass, which follows the rules for a container's limits.
pub(crate) fn validate_overhead(overhead: &Value, path: &Path, problems: &mut Problems) {
    validate(
        Field::at(&serde_json::json!({"limits": overhead}), path),
        Level::Container,
        problems,
    );
}

fn validate_entry(name: &str, entry: Field<'_, '_>, level: Level, problems: &mut Problems) {
    let Some(amount) = entry.quantity() else { return };
    if matches!(name, "cpu" | "memory") && !amount.is_negative() {
        return;
    }
    let path = entry.path();
    match level {
        Level::Container => problems.all_invalid(&path, name, resource_names::for_container(name)),
        Level::Pod if resource_names::any(name).is_empty() && !is_allowed_at_pod_level(name) => {
            problems.not_supported(&path, name, &["cpu", "hugepages-", "memory"])
        }
        Level::Pod => problems.all_invalid(&path, name, resource_names::any(name)),
    }
    resource_names::validate_amount(name, amount, &path, problems);
    let divides = |page: Quantity| page.is_integer() && page.units() > 0 && amount.units() % page.units() == 0;
    if name
        .strip_prefix("hugepages-")
        .is_some_and(|page| !page.parse().is_ok_and(divides))
    {
        entry.invalid(
            &format!("{amount} is not positive integer multiple of {name}"),
            problems,
        );
    }
}

/// Validates `spec.resources`, which must cover what the containers ask for.
pub(crate) fn validate_pod_level(spec: Field<'_, '_>, claims: &BTreeSet<&str>, problems: &mut Problems) {
    let Some(resources) = spec.find("resources") else {
        return;
    };
    if spec.get("os.name").text() == "windows" {
        return resources.forbidden("may not be set for a windows pod", problems);
    }
    if let Some(claims) = resources.find("claims") {
        claims.forbidden("claims may not be set for Resources at pod-level", problems);
    }
    validate(resources, Level::Pod, problems);
    validate_claim_uses(resources, claims, problems);
    for side in [Side::Requests, Side::Limits] {
        let list = side.field();
        let totals = container_totals(spec.value, side);
        for (name, amount) in resources
            .entries(list)
            .filter(|(name, _)| list == "requests" || is_huge_pages(name))
        {
            if let Some(total) = totals.get(name).filter(|total| Some(**total) > amount.quantity()) {
                amount.invalid(
                    &format!("must be greater than or equal to aggregate container {list} of {total}"),
                    problems,
                );
            }
        }
    }
    let pod_limits = amounts(&resources.value["limits"]);
    for (index, container) in spec.items("containers").enumerate() {
        for (name, limit) in container.entries("resources.limits") {
            if let Some(pod_limit) = pod_limits
                .get(name)
                .filter(|pod_limit| limit.quantity() > Some(**pod_limit))
            {
                let path = resources
                    .get("containers")
                    .path()
                    .index(index)
                    .key(name)
                    .child("limits");
                problems.invalid(
                    &path,
                    limit.text(),
                    format!("must be less than or equal to pod limits of {pod_limit}"),
                );
            }
        }
    }
}

/// Validates `spec.resourceClaims` and returns their names.
pub(crate) fn validate_claims<'v>(spec: Field<'v, '_>, problems: &mut Problems) -> BTreeSet<&'v str> {
    let mut seen = BTreeSet::new();
    for claim in spec.items("resourceClaims") {
        let name = claim.get("name");
        name.check_required(names::dns_label, problems);
        if !name.text().is_empty() {
            name.check_unique(&mut seen, problems);
        }
        let sources = ["resourceClaimName", "resourceClaimTemplateName"].map(|source| claim.get(source));
        match sources.map(|source| source.is_set()) {
            [true, true] => claim.invalid(
                "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified",
                problems,
            ),
            [false, false] => claim.invalid(
                "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`",
                problems,
            ),
            _ => {}
        }
        for source in sources {
            source.check_format_if_set(names::dns_subdomain, problems);
        }
    }
    seen
}

/// Checks that `resources.claims` names claims of the pod, and no request of a claim twice.
pub(crate) fn validate_claim_uses(resources: Field<'_, '_>, claims: &BTreeSet<&str>, problems: &mut Problems) {
    let (mut used_claims, mut used_requests) = (BTreeSet::new(), BTreeSet::new());
    for claim in resources.items("claims") {
        let (name, request) = (claim.get("name").text(), claim.get("request").text());
        if name.is_empty() {
            claim.required("", problems);
            continue;
        }
        claim.get("request").check_format_if_set(names::dns_label, problems);
        if !used_claims.insert(name) && (request.is_empty() || used_requests.contains(&(name, ""))) {
            problems.duplicate(&claim.path(), name);
        } else if !used_requests.insert((name, request)) {
            problems.duplicate(&claim.path(), format!("{name}/{request}"));
        }
        if !claims.contains(name) && !problems.is_full() {
            let known = Vec::from_iter(claims.iter().copied()).join(", ");
            let separator = if known.is_empty() { " which is empty" } else { ": " };
            let detail = format!("must be one of the names in pod.spec.resourceClaims{separator}{known}");
            problems.extend([Problem {
                path: claim.path(),
                kind: ProblemKind::NotFound,
                value: name.into(),
                detail,
            }]);
        }
    }
}

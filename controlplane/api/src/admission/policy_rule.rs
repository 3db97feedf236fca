//! Internal: compares RBAC rules, for the API server and `kubectl auth reconcile`.

use serde::Deserialize;

/// A rule that allows any of its verbs on any of its resources or paths.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, serde::Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyRule {
    /// The API groups; `*` matches all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    /// The resources, such as `pods`, `pods/log`, `*/scale` or `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// The object names; an empty list matches all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    /// The paths; a trailing `*` matches any suffix.
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
    /// The verbs; `*` matches all.
    pub verbs: Vec<String>,
}

/// The maximum number of combinations of verb, group, resource and name that are checked individually. Four short lists
/// can produce millions.
const COMBINATIONS_MAX: usize = 20_000;

/// Returns the rules in `wanted` that `owned` does not cover (`Spec:` RBAC, "Privilege escalation prevention"). A rule
/// with too many combinations counts as covered only if a single owned rule covers all of it.
pub fn uncovered(owned: &[PolicyRule], wanted: &[PolicyRule]) -> Vec<PolicyRule> {
    let covered = |wanted: &PolicyRule| owned.iter().any(|rule| covers_rule(rule, wanted));
    let (mut budget, mut out) = (COMBINATIONS_MAX, Vec::new());
    for rule in wanted.iter().filter(|rule| !covered(rule)) {
        match budget.checked_sub(combinations(rule)) {
            Some(rest) => {
                budget = rest;
                out.extend(
                    split_into_simple_rules(rule)
                        .into_iter()
                        .filter(|simple| !covered(simple)),
                );
            }
            None => out.push(rule.clone()),
        }
    }
    out
}

fn combinations(rule: &PolicyRule) -> usize {
    let resources = [&rule.api_groups, &rule.resources]
        .map(Vec::len)
        .into_iter()
        .fold(rule.resource_names.len().max(1), usize::saturating_mul);
    resources
        .saturating_add(rule.non_resource_urls.len())
        .saturating_mul(rule.verbs.len())
}

fn split_into_simple_rules(rule: &PolicyRule) -> Vec<PolicyRule> {
    let mut simple = Vec::new();
    for verb in &rule.verbs {
        for group in &rule.api_groups {
            for resource in &rule.resources {
                let part = PolicyRule {
                    api_groups: vec![group.clone()],
                    resources: vec![resource.clone()],
                    verbs: vec![verb.clone()],
                    ..PolicyRule::default()
                };
                if rule.resource_names.is_empty() {
                    simple.push(part);
                } else {
                    simple.extend(rule.resource_names.iter().map(|name| PolicyRule {
                        resource_names: vec![name.clone()],
                        ..part.clone()
                    }));
                }
            }
        }
        for url in &rule.non_resource_urls {
            simple.push(PolicyRule {
                non_resource_urls: vec![url.clone()],
                verbs: vec![verb.clone()],
                ..PolicyRule::default()
            });
        }
    }
    simple
}

fn covers_rule(owner: &PolicyRule, wanted: &PolicyRule) -> bool {
    let all = |owned: &[String], wanted: &[String]| {
        owned.iter().any(|each| each == "*") || wanted.iter().all(|each| owned.contains(each))
    };
    let resources = wanted.resources.iter().all(|resource| {
        owner.resources.iter().any(|owned| {
            owned == "*"
                || owned == resource
                || owned
                    .strip_prefix("*/")
                    .is_some_and(|sub| resource.split_once('/').is_some_and(|(_, s)| s == sub))
        })
    });
    let names = if wanted.resource_names.is_empty() {
        owner.resource_names.is_empty()
    } else {
        owner.resource_names.is_empty()
            || wanted
                .resource_names
                .iter()
                .all(|name| owner.resource_names.contains(name))
    };
    let urls = wanted
        .non_resource_urls
        .iter()
        .all(|url| owner.non_resource_urls.iter().any(|owned| path_matches(owned, url)));
    all(&owner.verbs, &wanted.verbs) && all(&owner.api_groups, &wanted.api_groups) && resources && names && urls
}

/// Returns whether an entry of `nonResourceURLs` matches the path.
pub fn path_matches(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix),
        None => pattern == path,
    }
}

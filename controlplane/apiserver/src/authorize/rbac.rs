//! Role-based access control (`Spec:` rbac.authorization.k8s.io/v1): resolves a user's rules and checks whether they
//! cover a request.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use trierarch_api::admission::policy_rule::path_matches;
pub use trierarch_api::admission::policy_rule::{PolicyRule, uncovered};
pub(crate) use trierarch_api::resources::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES};
use trierarch_api::{Object, Snapshot};

use crate::authenticate::identity::{AUTHENTICATED, User};
use crate::authorize::Decision;
pub use crate::deprecated::authorize_rbac::*;
use crate::message::request_info::RequestInfo;

pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";

#[derive(Deserialize, Default)]
#[serde(default)]
struct RoleRules {
    #[serde(deserialize_with = "nullable")]
    rules: Vec<PolicyRule>,
}

fn nullable<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<PolicyRule>, D::Error> {
    Ok(Option::<Vec<PolicyRule>>::deserialize(deserializer)?.unwrap_or_default())
}

#[derive(Deserialize, Default, Clone)]
#[serde(rename_all = "camelCase", default)]
struct BindingParts {
    subjects: Option<Vec<Subject>>,
    role_ref: RoleRef,
}

#[derive(Deserialize, Default, Clone)]
#[serde(rename_all = "camelCase", default)]
struct Subject {
    kind: String,
    name: String,
    namespace: String,
}

/// The role that a binding references.
#[derive(Deserialize, Default, Clone)]
#[serde(rename_all = "camelCase", default)]
pub struct RoleRef {
    /// `Role` or `ClusterRole`.
    pub kind: String,
    pub name: String,
}

/// Returns whether the rule allows the request.
pub(crate) fn allows(rule: &PolicyRule, info: &RequestInfo) -> bool {
    let verb_matches = rule.verbs.iter().any(|verb| verb == "*" || *verb == info.verb);
    if !verb_matches {
        return false;
    }
    if !info.is_resource {
        return rule
            .non_resource_urls
            .iter()
            .any(|pattern| path_matches(pattern, &info.path));
    }
    rule.api_groups.iter().any(|group| group == "*" || *group == info.group)
        && rule
            .resources
            .iter()
            .any(|resource| resource_matches(resource, &info.resource, &info.subresource))
        && (rule.resource_names.is_empty() || rule.resource_names.contains(&info.name))
}

fn resource_matches(pattern: &str, resource: &str, subresource: &str) -> bool {
    // An access review may include the subresource in its `resource` field.
    if pattern == "*" || (subresource.is_empty() && pattern == resource) {
        return true;
    }
    match pattern.split_once('/') {
        None => false,
        Some(("*", sub)) => sub == subresource,
        Some((name, sub)) => name == resource && sub == subresource,
    }
}

impl Subject {
    fn text(&self, binding_namespace: &str) -> String {
        if self.kind != "ServiceAccount" {
            return format!("{} {:?}", self.kind, self.name);
        }
        let namespace = if self.namespace.is_empty() {
            binding_namespace
        } else {
            &self.namespace
        };
        format!("ServiceAccount \"{}/{namespace}\"", self.name)
    }

    fn matches(&self, user: &User, binding_namespace: &str) -> bool {
        match self.kind.as_str() {
            "User" => self.name == user.name,
            "Group" => user.in_group(&self.name),
            "ServiceAccount" => {
                let namespace = if self.namespace.is_empty() {
                    binding_namespace
                } else {
                    &self.namespace
                };
                user.service_account()
                    .is_some_and(|(ns, name)| !namespace.is_empty() && ns == namespace && name == self.name)
            }
            _ => false,
        }
    }
}

/// A binding that applies to a user.
struct Grant<'a> {
    binding: &'a Object,
    role: &'a RoleRef,
    subject: &'a Subject,
}

impl Grant<'_> {
    /// Returns the reason for allowing a request.
    fn reason(&self) -> String {
        let (namespace, name) = (&self.binding.namespace, &self.binding.name);
        let binding = if namespace.is_empty() {
            format!("ClusterRoleBinding {name:?}")
        } else {
            format!("RoleBinding {:?}", [name.as_str(), "/", namespace.as_str()].concat())
        };
        let (RoleRef { kind, name }, subject) = (self.role, self.subject.text(namespace));
        format!("RBAC: allowed by {binding} of {kind} {name:?} to {subject}")
    }
}

/// Returns the rules of the referenced role, or a message that names the missing role.
pub fn rules_of(snapshot: &dyn Snapshot, role: &RoleRef, namespace: &str) -> Result<Vec<PolicyRule>, String> {
    role_rules(snapshot, role, namespace).map(|rules| rules.rules.clone())
}

fn role_rules(snapshot: &dyn Snapshot, role: &RoleRef, namespace: &str) -> Result<Arc<RoleRules>, String> {
    let (resource, namespace) = if role.kind == "ClusterRole" {
        (&CLUSTER_ROLES, "")
    } else {
        (&ROLES, namespace)
    };
    snapshot
        .get(resource, namespace, &role.name)
        .and_then(|object| object.view::<RoleRules>().ok())
        .ok_or_else(|| format!("{}.{GROUP} {:?} not found", role.kind.to_lowercase(), role.name))
}

/// Calls `visit` with each set of rules that a user has in a namespace (empty for the cluster scope) until it returns
/// true. If it never does, returns `Err` with a message for each role that could not be resolved.
fn visit(
    snapshot: &dyn Snapshot,
    user: &User,
    namespace: &str,
    mut visit: impl FnMut(&[PolicyRule], &Grant<'_>) -> bool,
) -> Result<(), Vec<String>> {
    let mut missing = Vec::new();
    // A role that is bound more than once needs only one visit.
    let mut seen = BTreeSet::new();
    let in_namespace = Some(namespace)
        .filter(|namespace| !namespace.is_empty())
        .into_iter()
        .flat_map(|namespace| snapshot.list(&ROLE_BINDINGS, Some(namespace)));
    for binding in snapshot
        .list(&CLUSTER_ROLE_BINDINGS, None)
        .into_iter()
        .chain(in_namespace)
    {
        let Ok(parts) = binding.view::<BindingParts>() else {
            continue;
        };
        let mut subjects = parts.subjects.iter().flatten();
        let Some(subject) = subjects.find(|subject| subject.matches(user, &binding.namespace)) else {
            continue;
        };
        let (binding, role) = (&*binding, &parts.role_ref);
        match role_rules(snapshot, role, &binding.namespace) {
            Ok(_) if !seen.insert((role.kind == "ClusterRole", role.name.clone())) => {}
            Ok(rules) if visit(&rules.rules, &Grant { binding, role, subject }) => return Ok(()),
            Ok(_) => {}
            Err(text) => missing.push(text),
        }
    }
    Err(missing)
}

/// Decides whether a user's rules cover a request.
pub fn decide(snapshot: &dyn Snapshot, user: &User, info: &RequestInfo) -> Decision {
    let mut allowed = None;
    let outcome = visit(snapshot, user, &info.namespace, |rules, grant| {
        if rules.iter().any(|rule| allows(rule, info)) {
            allowed = Some(grant.reason());
        }
        allowed.is_some()
    });
    match (allowed, outcome) {
        (Some(reason), _) => Decision::Allow(reason),
        (None, Err(missing)) if !missing.is_empty() => Decision::NoOpinion(format!(
            "RBAC: {}",
            if missing.len() == 1 {
                missing[0].clone()
            } else {
                format!("[{}]", missing.join(", "))
            }
        )),
        _ => Decision::NoOpinion(String::new()),
    }
}

/// Returns all rules that a user has in a namespace, and a message for each role that could not be resolved.
pub fn rules_for(snapshot: &dyn Snapshot, user: &User, namespace: &str) -> (Vec<PolicyRule>, Vec<String>) {
    let mut all = Vec::new();
    let missing = visit(snapshot, user, namespace, |rules, _| {
        all.extend_from_slice(rules);
        false
    });
    (all, missing.err().unwrap_or_default())
}

/// Merges rules that differ only in their verbs, and sorts the result in the order in which upstream prints it.
pub fn compact(rules: &[PolicyRule]) -> Vec<PolicyRule> {
    let mut found: BTreeMap<_, PolicyRule> = BTreeMap::new();
    for rule in rules {
        match found.entry((
            &rule.api_groups,
            &rule.resources,
            &rule.resource_names,
            &rule.non_resource_urls,
        )) {
            Entry::Occupied(mut known) => known.get_mut().verbs.extend(rule.verbs.iter().cloned()),
            Entry::Vacant(vacant) => {
                vacant.insert(rule.clone());
            }
        }
    }
    let mut out: Vec<PolicyRule> = found.into_values().collect();
    out.sort_by_cached_key(rule_text);
    out
}

/// Formats a rule as upstream prints it in errors.
pub fn rule_text(rule: &PolicyRule) -> String {
    let list = |items: &[String]| {
        format!(
            "[{}]",
            items
                .iter()
                .map(|item| format!("{item:?}"))
                .collect::<Vec<_>>()
                .join(" ")
        )
    };
    let mut parts = Vec::new();
    if !rule.non_resource_urls.is_empty() && rule.resources.is_empty() {
        parts.push(format!("NonResourceURLs:{}", list(&rule.non_resource_urls)));
    } else {
        parts.push(format!("APIGroups:{}", list(&rule.api_groups)));
        parts.push(format!("Resources:{}", list(&rule.resources)));
        if !rule.resource_names.is_empty() {
            parts.push(format!("ResourceNames:{}", list(&rule.resource_names)));
        }
    }
    parts.push(format!("Verbs:{}", list(&rule.verbs)));
    format!("{{{}}}", parts.join(", "))
}

/// Adds `system:authenticated` to `groups` if it is missing.
pub fn add_authenticated_group(groups: &mut Vec<String>) {
    if !groups.iter().any(|group| group == AUTHENTICATED) {
        groups.push(AUTHENTICATED.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::request_info::Options;

    fn rule(verbs: &[&str], groups: &[&str], resources: &[&str], names: &[&str]) -> PolicyRule {
        let to_strings = |items: &[&str]| items.iter().map(|&item| item.to_owned()).collect::<Vec<_>>();
        PolicyRule {
            verbs: to_strings(verbs),
            api_groups: to_strings(groups),
            resources: to_strings(resources),
            resource_names: to_strings(names),
            non_resource_urls: Vec::new(),
        }
    }

    fn check(rule: &PolicyRule, method: &str, path: &str, expected: bool) {
        let info = RequestInfo::parse(method, path, &Options::default());
        assert_eq!(allows(rule, &info), expected, "{rule:?} {method} {path}");
    }

    #[test]
    fn a_review_may_write_resource_and_subresource_as_one() {
        assert!(resource_matches("pods/status", "pods/status", "") && !resource_matches("pods", "pods/status", ""));
    }

    #[test]
    fn rules_cover_what_they_name() {
        let pods = rule(&["get", "list"], &[""], &["pods"], &[]);
        check(&pods, "GET", "/api/v1/namespaces/a/pods", true);
        check(&pods, "GET", "/api/v1/namespaces/a/pods/p", true);
        check(&pods, "GET", "/api/v1/namespaces/a/pods/p/log", false);
        check(&pods, "DELETE", "/api/v1/namespaces/a/pods/p", false);
        check(&pods, "GET", "/apis/metrics.k8s.io/v1beta1/pods", false);
        check(
            &rule(&["*"], &["*"], &["*/scale"], &[]),
            "PUT",
            "/apis/apps/v1/namespaces/a/deployments/d/scale",
            true,
        );
        check(
            &rule(&["*"], &["*"], &["*"], &[]),
            "GET",
            "/api/v1/namespaces/a/pods/p/log",
            true,
        );
        check(
            &rule(&["get"], &[""], &["secrets"], &["s"]),
            "GET",
            "/api/v1/namespaces/a/secrets/s",
            true,
        );
        check(
            &rule(&["list"], &[""], &["secrets"], &["s"]),
            "GET",
            "/api/v1/namespaces/a/secrets",
            false,
        );
        let paths = PolicyRule {
            verbs: vec!["get".into()],
            non_resource_urls: vec!["/healthz".into(), "/openapi/*".into()],
            ..PolicyRule::default()
        };
        check(&paths, "GET", "/openapi/v3", true);
        check(&paths, "GET", "/healthz/ping", false);
    }

    #[test]
    fn rules_beyond_the_owned_ones_are_reported_as_uncovered() {
        let owned = [rule(&["get", "list"], &[""], &["pods", "configmaps"], &[])];
        assert!(uncovered(&owned, &[rule(&["get"], &[""], &["pods"], &["x"])]).is_empty());
        let extra = uncovered(&owned, &[rule(&["get", "delete"], &[""], &["pods"], &[])]);
        assert_eq!(extra, vec![rule(&["delete"], &[""], &["pods"], &[])]);
        assert_eq!(
            rule_text(&extra[0]),
            r#"{APIGroups:[""], Resources:["pods"], Verbs:["delete"]}"#
        );
        assert_eq!(
            uncovered(
                &[rule(&["*"], &["*"], &["*"], &[])],
                &[rule(&["*"], &["*"], &["*"], &[])]
            ),
            vec![]
        );
        assert_eq!(
            uncovered(
                &[rule(&["get"], &[""], &["pods"], &["a"])],
                &[rule(&["get"], &[""], &["pods"], &[])]
            )
            .len(),
            1
        );
    }

    #[test]
    fn short_lists_do_not_make_millions_of_rules() {
        let many: Vec<String> = (0..100).map(|number| format!("a{number}")).collect();
        let names: Vec<&str> = many.iter().map(String::as_str).collect();
        let few = &names[..30];
        let wide = rule(few, few, few, few);
        assert_eq!(
            uncovered(&[rule(&["get"], &[""], &["pods"], &[])], std::slice::from_ref(&wide)),
            std::slice::from_ref(&wide)
        );
        assert!(uncovered(&[rule(&["*"], &["*"], &["*"], &[])], &[wide]).is_empty());
        // Few enough combinations to be checked individually.
        let owned = [rule(&names, &[""], &names, &[]), rule(&["get"], &[""], &names, &[])];
        let verbs: Vec<&str> = names.iter().copied().chain(["get", "list"]).collect();
        let missing = uncovered(&owned, &[rule(&verbs, &[""], &names, &[])]);
        assert_eq!((missing.len(), compact(&missing).len()), (100, 100));
    }
}

//! Decides which pods an agent watches: the peers of the policies that select a pod on its node. A watch may cover more
//! pods than the rules need, because the rules apply the selectors again.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::api::core::v1::Pod;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use trierarch_api::LabelSelector;
use trierarch_api::json::{items, texts};
use trierarch_client::reflector::Reflected;

use super::rules::{PartialObject, rule_fields, selector};

/// The maximum number of scopes. It allows one for each pod of a full node.
pub(super) const SCOPES_MAX: usize = 128;
/// The maximum number of namespaces in which the pods of one label selector are watched separately.
const NAMESPACES_PER_PEER_MAX: usize = 16;
/// The maximum length of a label selector, which is part of a URL.
const SELECTOR_BYTES_MAX: usize = 1024;

/// The pods that one watch covers. The default covers all pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope {
    /// `None` for all namespaces.
    pub(super) namespace: Option<String>,
    /// A label selector, which is empty for all pods.
    pub(super) labels: String,
}

impl Scope {
    pub(super) fn path(&self) -> String {
        let mut path = match &self.namespace {
            Some(namespace) => format!("/api/v1/namespaces/{namespace}/pods?outline=true"),
            None => "/api/v1/pods?outline=true".to_owned(),
        };
        if !self.labels.is_empty() {
            path.push_str("&labelSelector=");
            path.extend(utf8_percent_encode(&self.labels, NON_ALPHANUMERIC));
        }
        path
    }

    /// Returns the other scopes that include all pods of this one.
    pub(super) fn wider(&self) -> impl Iterator<Item = Self> {
        [self.in_all_namespaces(), self.with_any_labels(), Self::default()]
            .into_iter()
            .filter(move |wider| wider != self)
    }

    fn in_all_namespaces(&self) -> Self {
        Self {
            namespace: None,
            labels: self.labels.clone(),
        }
    }

    fn with_any_labels(&self) -> Self {
        Self {
            namespace: self.namespace.clone(),
            labels: String::new(),
        }
    }
}

/// Returns at most [`SCOPES_MAX`] scopes that together include every pod to which the node's rules refer.
pub(super) fn scopes(
    policies: &Reflected<Value>,
    namespaces: &Reflected<PartialObject>,
    local_pods: &Reflected<Pod>,
) -> BTreeSet<Scope> {
    let mut planner = Planner {
        namespaces,
        selected_namespaces: HashMap::new(),
        scopes: BTreeSet::new(),
    };
    for (namespace, spec) in local_policies(policies, local_pods) {
        for (_, list, peers) in texts(spec, "policyTypes").map(rule_fields) {
            for rule in items(spec, list) {
                // The named port of an egress rule is that of the destination, which may then be any pod.
                let has_named_port = list == "egress" && items(rule, "ports").any(|port| port["port"].is_string());
                let is_block = |peer: &Value| peer.get("ipBlock").is_some();
                if has_named_port && (rule[peers][0].is_null() || items(rule, peers).any(is_block)) {
                    return [Scope::default()].into();
                }
                for peer in items(rule, peers).filter(|peer| !is_block(peer)) {
                    planner.add(peer, namespace);
                }
            }
        }
    }
    within_limit(planner.scopes)
}

/// Returns the namespace and the spec of each policy that selects a pod on this node. A pod counts before it has an
/// address, so that its peers load while it starts.
fn local_policies<'a>(policies: &'a Reflected<Value>, local_pods: &Reflected<Pod>) -> Vec<(&'a str, &'a Value)> {
    let no_labels = BTreeMap::new();
    let mut labels_by_namespace = HashMap::<&str, Vec<_>>::new();
    for pod in local_pods.values() {
        if pod.spec.as_ref().and_then(|spec| spec.host_network) != Some(true) {
            labels_by_namespace
                .entry(pod.metadata.namespace.as_deref().unwrap_or_default())
                .or_default()
                .push(pod.metadata.labels.as_ref().unwrap_or(&no_labels));
        }
    }
    let selects_a_pod = |(namespace, spec): &(&str, &Value)| {
        labels_by_namespace.get(namespace).is_some_and(|pods| {
            let subjects = selector(&spec["podSelector"]);
            pods.iter().any(|labels| subjects.matches(labels))
        })
    };
    policies
        .iter()
        .map(|((namespace, _), policy)| (namespace.as_str(), &policy["spec"]))
        .filter(selects_a_pod)
        .collect()
}

struct Planner<'a> {
    namespaces: &'a Reflected<PartialObject>,
    /// The results of the namespace selectors so far.
    selected_namespaces: HashMap<LabelSelector, Vec<&'a str>>,
    scopes: BTreeSet<Scope>,
}

impl<'a> Planner<'a> {
    fn add(&mut self, peer: &Value, policy_namespace: &'a str) {
        let pods = selector(&peer["podSelector"]);
        if pods.is_nothing() {
            return;
        }
        let labels = selector_text(&pods);
        let namespaces = match peer.get("namespaceSelector").map(selector) {
            Some(namespaces) => self.select(namespaces),
            None => Some(vec![policy_namespace]),
        };
        // Without labels, the alternative to a watch in each namespace is a watch of all pods.
        let namespaces_max = if labels.is_empty() {
            SCOPES_MAX
        } else {
            NAMESPACES_PER_PEER_MAX
        };
        match namespaces.filter(|names| names.len() <= namespaces_max) {
            Some(names) => self.scopes.extend(names.into_iter().map(|name| Scope {
                namespace: Some(name.to_owned()),
                labels: labels.clone(),
            })),
            None => self.scopes.extend([Scope {
                namespace: None,
                labels,
            }]),
        }
    }

    /// Returns the selected namespaces, or `None` to watch all of them. The number of selectors that are evaluated is
    /// limited, because a policy may have thousands.
    fn select(&mut self, selector: LabelSelector) -> Option<Vec<&'a str>> {
        let is_known = self.selected_namespaces.contains_key(&selector);
        if selector.is_everything() || (!is_known && self.selected_namespaces.len() >= SCOPES_MAX) {
            return None;
        }
        let namespaces = self.namespaces;
        let names = self.selected_namespaces.entry(selector).or_insert_with_key(|selector| {
            let selected = namespaces.iter().filter(|(_, object)| object.is_selected(selector));
            selected.map(|((_, name), _)| name.as_str()).collect()
        });
        (names.len() <= SCOPES_MAX).then(|| names.clone())
    }
}

/// Formats a selector for a request. It leaves out the requirements that the API server might refuse.
fn selector_text(selector: &LabelSelector) -> String {
    let mut text = String::new();
    for requirement in selector.requirements().iter().map(ToString::to_string) {
        if text.len() + requirement.len() < SELECTOR_BYTES_MAX {
            text.push_str(if text.is_empty() { "" } else { "," });
            text.push_str(&requirement);
        }
    }
    LabelSelector::parse(&text).map(|_| text).unwrap_or_default()
}

/// Widens the scopes until few enough are left: to whole namespaces, else to all namespaces, else to all pods.
fn within_limit(exact: BTreeSet<Scope>) -> BTreeSet<Scope> {
    let widenings: [fn(&Scope) -> Scope; 3] = [
        Scope::clone,
        |scope| match scope.namespace {
            Some(_) => scope.with_any_labels(),
            None => scope.clone(),
        },
        |scope| match scope.labels.as_str() {
            "" => scope.clone(),
            _ => scope.in_all_namespaces(),
        },
    ];
    let widen = |widening: fn(&Scope) -> Scope| {
        let all: BTreeSet<Scope> = exact.iter().map(widening).collect();
        let is_needed = |scope: &&Scope| !scope.wider().any(|wider| all.contains(&wider));
        BTreeSet::from_iter(all.iter().filter(is_needed).cloned())
    };
    widenings
        .into_iter()
        .map(widen)
        .find(|scopes| scopes.len() <= SCOPES_MAX)
        .unwrap_or_else(|| [Scope::default()].into())
}

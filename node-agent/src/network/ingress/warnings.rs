//! Records the problems that this node has with Ingresses and Gateways as events.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use trierarch_api::ingress::pattern_problem;
use trierarch_api::json::str_field;
use trierarch_ingress::{Outcome, Table};

use super::rules::{Compiled, Inputs};
use crate::context::NodeContext;

/// The maximum number of problems that the node reports for one Ingress.
const WARNINGS_MAX: usize = 8;
/// The proxy has fewer privileges than the agent, so its messages are cut before they are copied for each Ingress.
const PROBLEM_CHARS_MAX: usize = 512;
/// Limits the time for which checking regular expressions can delay updates of the Service rules.
const PATTERNS_CHECKED_MAX: usize = 500;

#[derive(Default)]
pub(crate) struct Warnings {
    /// The problem of each regular expression in use, so that it is compiled only once.
    patterns: BTreeMap<String, Option<String>>,
    /// The warnings that have been reported, as pairs of uid and message.
    warned: BTreeSet<(String, String)>,
}

/// Returns a warning for each object that is not served because the proxy does not respond or cannot listen.
pub(super) fn of_proxy<'a>(
    inputs: &Inputs<'a>,
    table: &Table,
    outcome: &Outcome,
    node: &str,
) -> Vec<(&'a Value, String)> {
    let Some(why) = &outcome.closed else {
        return Vec::new();
    };
    let is_named = |address: &std::net::SocketAddr| why.contains(&address.to_string());
    let names_ingresses = table.addresses.iter().flatten().any(is_named);
    let names_gateways = table.redirect_address.iter().any(is_named);
    let ingresses = inputs.ingresses.iter().copied();
    let gateways = inputs.gateways.gateways.iter().map(|gateway| &gateway.object);
    (ingresses.filter(|_| names_ingresses || !names_gateways))
        .chain(gateways.filter(|_| names_gateways || !names_ingresses))
        .map(|object| (object, format!("node {node}: {why:.PROBLEM_CHARS_MAX$}")))
        .collect()
}

/// Returns a warning for each use of a missing or invalid Secret by an Ingress.
pub(super) fn of_secrets<'a>(compiled: &Compiled<'a>, outcome: &Outcome) -> Vec<(&'a Value, String)> {
    let certificates = outcome.problems.iter().filter_map(|(index, why)| {
        let (_, name) = compiled.secrets.get(compiled.table.bindings.get(*index)?.key_pair)?;
        let message = format!("Secret {}: {why:.PROBLEM_CHARS_MAX$}", json!(name));
        Some((*compiled.binding_sources.get(*index)?, message))
    });
    let files = (compiled.file_uses.iter())
        .filter(|(_, index)| compiled.table.files[*index].is_empty())
        .map(|(ingress, index)| (*ingress, compiled.files[*index].1.missing_message()));
    certificates.chain(files).collect()
}

impl Warnings {
    /// Returns a warning for each regular expression that the proxy rejects.
    pub(super) fn invalid_patterns<'a>(&mut self, patterns: &[(&'a Value, &str)]) -> Vec<(&'a Value, String)> {
        let (before, mut warnings) = (std::mem::take(&mut self.patterns), Vec::new());
        for &(ingress, path) in patterns.iter().take(PATTERNS_CHECKED_MAX) {
            let check = || before.get(path).cloned().unwrap_or_else(|| pattern_problem(path));
            if let Some(problem) = self.patterns.entry(path.to_owned()).or_insert_with(check) {
                warnings.push((ingress, problem.clone()));
            }
        }
        warnings
    }

    /// Records a warning event for each new problem.
    pub(super) fn warn(&mut self, context: &NodeContext, problems: Vec<(&Value, String)>) {
        let (before, mut counts) = (std::mem::take(&mut self.warned), BTreeMap::<&str, usize>::new());
        for (object, message) in problems {
            let [namespace, name, uid] =
                ["namespace", "name", "uid"].map(|field| str_field(&object["metadata"], field));
            let (warning, count) = ((uid.to_owned(), message), counts.entry(uid).or_default());
            if *count >= WARNINGS_MAX || self.warned.contains(&warning) {
                continue;
            }
            *count += 1;
            if !before.contains(&warning) {
                let (version, kind) = match str_field(object, "kind") {
                    "Gateway" => ("gateway.networking.k8s.io/v1", "Gateway"),
                    _ => ("networking.k8s.io/v1", "Ingress"),
                };
                let reference =
                    json!({"apiVersion": version, "kind": kind, "namespace": namespace, "name": name, "uid": uid});
                context.events.warn(reference, "NotServed", warning.1.clone());
            }
            self.warned.insert(warning);
        }
    }
}

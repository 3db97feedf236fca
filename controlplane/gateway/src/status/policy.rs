//! The status of BackendTLSPolicies.

use std::collections::{BTreeSet, HashMap};

use serde_json::{Value, json};
use trierarch_api::json::{items, str_field};

use super::conditions::{Condition, Writer};
use crate::fields::Problem;
use crate::input::{GROUP, Lookup, Name};
use crate::model::Resolution;
use crate::policy::{Policies, Policy};

const ANCESTORS_MAX: usize = 16;

/// Returns each policy with its status. Its ancestors are the Gateways with a route to one of its Services.
pub(super) fn statuses<'a>(resolution: &Resolution<'a>, lookup: &dyn Lookup, now: &str) -> Vec<(&'a Value, Value)> {
    let policies = &resolution.policies;
    let targets = policies.all.iter().flat_map(|policy| &policy.targets);
    let mut gateways_by_service: HashMap<_, _> = targets
        .map(|(service, _)| (*service, BTreeSet::<usize>::new()))
        .collect();
    for findings in resolution.routes.iter().map(|route| &route.findings) {
        for service in &findings.services {
            if let Some(gateways) = gateways_by_service.get_mut(service) {
                gateways.extend(findings.parents.iter().flat_map(|(_, outcome)| outcome));
            }
        }
    }
    let mut bundles = HashMap::new();
    let status = |policy: &Policy<'a>| {
        let gateways = policy
            .targets
            .iter()
            .flat_map(|(service, _)| gateways_by_service[service].iter().take(ANCESTORS_MAX));
        let mut shared = None;
        let wanted = BTreeSet::from_iter(gateways).into_iter().map(|index| {
            let Name { namespace, name } = resolution.gateways[*index].name;
            let reference = json!({"group": GROUP, "kind": "Gateway", "namespace": namespace, "name": name});
            (
                reference,
                shared
                    .get_or_insert_with(|| conditions(policy, policies, lookup, &mut bundles))
                    .clone(),
            )
        });
        let object = policy.object;
        (
            object,
            Writer { object, now }.merge_entries(("ancestors", "ancestorRef"), ANCESTORS_MAX, wanted),
        )
    };
    policies.all.iter().map(status).collect()
}

fn conditions<'a>(
    policy: &Policy<'a>,
    policies: &Policies<'a>,
    lookup: &dyn Lookup,
    bundles: &mut HashMap<Name<'a>, Option<Problem>>,
) -> Vec<Condition> {
    let names = &policy.tls.ca_config_maps;
    let problem = |name: &Name<'a>| {
        bundles
            .entry(*name)
            .or_insert_with(|| bundle_problem(*name, lookup))
            .clone()
    };
    let invalid = Vec::from_iter(names.iter().filter_map(problem));
    let no_trust = (!policy.tls.uses_system_roots && invalid.len() == names.len())
        .then(|| Problem::new("NoValidCACertificate", "none of the caCertificateRefs is valid"));
    let rejection = target_problem(policy, policies, lookup)
        .or(policy.rejection.clone())
        .or(no_trust);
    vec![
        Condition::unless("Accepted", rejection.as_ref()),
        Condition::unless("ResolvedRefs", policy.unresolved.as_ref().or(invalid.first())),
    ]
}

fn target_problem<'a>(policy: &Policy<'a>, policies: &Policies<'a>, lookup: &dyn Lookup) -> Option<Problem> {
    policy.targets.iter().find_map(|&(service, port)| {
        let winner = Name::of(policies.winner((service, port))?.object);
        if winner != Name::of(policy.object) {
            return Some(Problem::new(
                "Conflicted",
                format!("policy {winner} takes precedence for Service {service}"),
            ));
        }
        let exists =
            port.is_empty() || items(&lookup.service(service)?["spec"], "ports").any(|entry| entry["name"] == port);
        (!exists).then(|| Problem::new("TargetNotFound", format!("Service {service} has no port named {port}")))
    })
}

fn bundle_problem(name: Name<'_>, lookup: &dyn Lookup) -> Option<Problem> {
    let certificates =
        |bundle: &Value| trierarch_tls::pem::certificates(str_field(&bundle["data"], "ca.crt").as_bytes());
    let fault = match lookup.config_map(name) {
        None => "does not exist",
        Some(bundle) if certificates(&bundle).is_empty() => "has no PEM certificate in ca.crt",
        Some(_) => return None,
    };
    Some(Problem::new(
        "InvalidCACertificateRef",
        format!("ConfigMap {name} {fault}"),
    ))
}

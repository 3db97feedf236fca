//! Validates BackendTLSPolicies, and selects the one for each port of a Service.

use std::collections::HashMap;

use serde_json::Value;
use trierarch_api::json::{has, items, str_field};

use crate::fields::{Problem, check_items, check_no_options, check_text, precedence};
use crate::input::Name;
use crate::model::BackendTls;
use crate::{grants, hostname};

/// A Service, and the name of a port or an empty string for all ports.
pub(crate) type Target<'a> = (Name<'a>, &'a str);

#[derive(Debug, Default)]
pub(crate) struct Policies<'a> {
    pub(crate) all: Vec<Policy<'a>>,
    winners: HashMap<Target<'a>, usize>,
}

#[derive(Debug)]
pub(crate) struct Policy<'a> {
    pub(crate) object: &'a Value,
    pub(crate) targets: Vec<Target<'a>>,
    /// An invalid policy trusts no certificate. It still applies, so that its backends never get plain text.
    pub(crate) tls: BackendTls<'a>,
    pub(crate) rejection: Option<Problem>,
    pub(crate) unresolved: Option<Problem>,
}

impl<'a> Policies<'a> {
    pub(crate) fn new(objects: &[&'a Value]) -> Self {
        let mut all = Vec::from_iter(objects.iter().copied().map(Policy::read));
        all.sort_by_cached_key(|policy| precedence(policy.object));
        let mut winners = HashMap::new();
        for (index, policy) in all.iter().enumerate().rev() {
            winners.extend(policy.targets.iter().map(|target| (*target, index)));
        }
        Self { all, winners }
    }

    pub(crate) fn winner(&self, target: Target<'_>) -> Option<&Policy<'a>> {
        self.winners.get(&target).map(|index| &self.all[*index])
    }

    pub(crate) fn for_port(&self, service: Name<'_>, port_name: &str) -> Option<&Policy<'a>> {
        self.winner((service, port_name)).or_else(|| self.winner((service, "")))
    }
}

impl<'a> Policy<'a> {
    fn read(object: &'a Value) -> Self {
        let (spec, namespace) = (&object["spec"], Name::of(object).namespace);
        let validation = &spec["validation"];
        let local =
            |reference, kind| grants::target(reference, namespace, "", kind).filter(|name| name.namespace == namespace);
        let names = |kind: &str, key| {
            let listed = items(validation, "subjectAltNames").filter(|name| name["type"] == kind);
            Vec::from_iter(listed.map(|name| str_field(name, key)))
        };
        let rejection = validate(spec)
            .err()
            .map(|problem| Problem::new("Invalid", problem.message));
        let (is_valid, references) = (rejection.is_none(), || items(validation, "caCertificateRefs"));
        Self {
            object,
            targets: items(spec, "targetRefs")
                .filter_map(|target| Some((local(target, "Service")?, str_field(target, "sectionName"))))
                .collect(),
            tls: BackendTls {
                hostname: str_field(validation, "hostname"),
                dns_names: names("Hostname", "hostname"),
                uris: names("URI", "uri"),
                ca_config_maps: references()
                    .filter(|_| is_valid)
                    .filter_map(|item| local(item, "ConfigMap"))
                    .collect(),
                uses_system_roots: is_valid && validation["wellKnownCACertificates"] == "System",
            },
            rejection,
            unresolved: references()
                .find(|item| local(item, "ConfigMap").is_none())
                .map(|item| {
                    Problem::new(
                        "InvalidKind",
                        format!("{item} does not name a ConfigMap in this namespace"),
                    )
                }),
        }
    }
}

fn validate(spec: &Value) -> Result<(), Problem> {
    let validation = &spec["validation"];
    check_no_options(spec)?;
    check_text(validation, "hostname", hostname::is_precise)?;
    check_text(validation, "wellKnownCACertificates", |name| {
        matches!(name, "" | "System")
    })?;
    check_items(validation, "subjectAltNames", |name| match str_field(name, "type") {
        "Hostname" => hostname::is_valid(str_field(name, "hostname")),
        "URI" => str_field(name, "uri").contains(':'),
        _ => false,
    })?;
    let has_references = items(validation, "caCertificateRefs").next().is_some();
    if !has(validation, "hostname") || has_references == (validation["wellKnownCACertificates"] == "System") {
        let message = "validation needs a hostname, and either caCertificateRefs or wellKnownCACertificates";
        return Err(Problem::new("Invalid", message));
    }
    Ok(())
}

//! The Secrets and ConfigMaps that nodes need to serve Gateways. They include all that [`crate::resolve`] names for
//! listeners and attached routes.

use std::collections::{BTreeSet, HashSet};

use trierarch_api::json::items;

use crate::gateway;
use crate::grants::{Grants, Source};
use crate::input::{Name, Objects};
use crate::policy::Policies;
use crate::resolve::{GatewayIndex, all_routes};

/// Returns the permitted certificates of accepted listeners. Reads only the classes, the Gateways and the grants.
pub fn readable_secrets<'a>(objects: &Objects<'a>) -> BTreeSet<Name<'a>> {
    let gateways = gateway::read_all(objects, &Grants::new(&objects.grants));
    let listeners = gateways.iter().flat_map(|gateway| gateway.accepted_listeners());
    listeners.flat_map(|listener| &listener.certificates).copied().collect()
}

/// Returns the CA bundles of the policies for Services that routes of our Gateways are permitted to use.
///
/// Host names, namespace selectors and conflicts between policies are not considered, so this needs no other objects,
/// and callers may pass only some of the policies.
pub fn readable_config_maps<'a>(objects: &Objects<'a>) -> BTreeSet<Name<'a>> {
    if objects.policies.is_empty() {
        return BTreeSet::new();
    }
    let grants = Grants::new(&objects.grants);
    let gateways = gateway::read_all(objects, &grants);
    let (index, mut services) = (GatewayIndex::new(&gateways), HashSet::new());
    for (kind, route) in all_routes(objects) {
        let source = Source {
            kind: kind.as_str(),
            namespace: Name::of(route).namespace,
        };
        let may_attach = index.parents(route).any(|(parent, gateway)| {
            let mut listeners = gateways[gateway].accepted_listeners();
            listeners.any(|listener| listener.is_named_by(parent) && listener.allows(kind, source.namespace, |_| true))
        });
        for rule in items(&route["spec"], "rules").filter(|_| may_attach) {
            let filters = items(rule, "backendRefs")
                .chain([rule])
                .flat_map(|owner| items(owner, "filters"));
            let mirrors = filters.filter_map(|filter| filter["requestMirror"].get("backendRef"));
            let references = items(rule, "backendRefs").chain(mirrors);
            services.extend(references.filter_map(|reference| grants.follow(source, reference, "Service").ok()));
        }
    }
    let mut policies = Policies::new(&objects.policies).all;
    policies.retain(|policy| policy.targets.iter().any(|(service, _)| services.contains(service)));
    policies
        .into_iter()
        .flat_map(|policy| policy.tls.ca_config_maps)
        .collect()
}

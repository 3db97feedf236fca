//! Attaches routes to listeners.

use std::collections::HashMap;

use serde_json::Value;
use trierarch_api::LabelSelector;
use trierarch_api::json::{items, texts};

use crate::fields::{Problem, list, precedence};
use crate::grants::{self, Grants};
use crate::input::{GROUP, Lookup, Name, Objects};
use crate::model::{Attachment, Gateway, Listener, Resolution, Route, RouteKind};
use crate::policy::Policies;
use crate::route::RouteReader;
use crate::{gateway, hostname};

/// Each combination of a listener, a host name and a match is an entry in every node's routing table. Older routes have
/// precedence within this limit.
const ENTRIES_PER_NAMESPACE_MAX: usize = 100_000;
/// The text in the rules of a route counts toward the same limit.
const BYTES_PER_ENTRY: usize = 256;

/// The positions of our Gateways.
pub(crate) struct GatewayIndex<'a>(HashMap<Name<'a>, usize>);

/// Decides what our Gateways serve. The result does not depend on the order of the objects, or on their status.
pub fn resolve<'a>(objects: &Objects<'a>, lookup: &dyn Lookup) -> Resolution<'a> {
    let (grants, policies) = (Grants::new(&objects.grants), Policies::new(&objects.policies));
    let mut gateways = gateway::read_all(objects, &grants);
    let index = GatewayIndex::new(&gateways);
    let mut candidates = Vec::from_iter(all_routes(objects).filter(|(_, route)| index.parents(route).next().is_some()));
    candidates.sort_by_cached_key(|(_, route)| precedence(route));

    let mut reader = RouteReader::new(&grants, &policies, lookup);
    let (mut routes, mut namespaces, mut budgets) = (Vec::new(), HashMap::new(), HashMap::new());
    for (kind, object) in candidates {
        let mut route = reader.read(object, kind);
        let namespace = route.name.namespace;
        let mut is_selected = |selector: &LabelSelector| {
            let found = namespaces
                .entry(namespace)
                .or_insert_with(|| lookup.namespace(namespace));
            found
                .as_ref()
                .is_some_and(|found| selector.matches_json(&found["metadata"]["labels"]))
        };
        let budget = budgets.entry(namespace).or_insert(ENTRIES_PER_NAMESPACE_MAX);
        for (parent, gateway) in index.parents(object) {
            let outcome = attach(
                &route,
                routes.len(),
                parent,
                &mut gateways[gateway],
                budget,
                &mut is_selected,
            );
            route.findings.parents.push((parent, outcome.map(|()| gateway)));
        }
        routes.push(route);
    }
    for gateway in gateways.iter_mut().filter(|gateway| gateway.rejection.is_none()) {
        gateway
            .listeners
            .extend(gateway.declared.iter_mut().filter_map(|declared| {
                Some(Listener {
                    name: declared.name,
                    port: declared.port,
                    protocol: declared.protocol.filter(|_| declared.rejection.is_none())?,
                    hostname: declared.hostname,
                    certificates: declared.certificates.clone(),
                    attachments: std::mem::take(&mut declared.attachments),
                })
            }));
    }
    Resolution {
        gateways,
        routes,
        policies,
    }
}

fn attach<'a>(
    route: &Route<'a>,
    route_index: usize,
    parent: &Value,
    gateway: &mut Gateway<'a>,
    budget: &mut usize,
    mut is_selected: impl FnMut(&LabelSelector) -> bool,
) -> Result<(), Problem> {
    let spec = &route.object["spec"];
    let names = match list(spec, "hostnames")? {
        [] => vec![""],
        _ => texts(spec, "hostnames")
            .filter(|name| hostname::is_valid(name))
            .collect(),
    };
    let mut listeners = Vec::from_iter(
        gateway
            .declared
            .iter_mut()
            .filter(|listener| listener.is_named_by(parent)),
    );
    if listeners.is_empty() {
        return Err(Problem::new(
            "NoMatchingParent",
            "no listener has this sectionName and port",
        ));
    }
    listeners.retain(|listener| listener.allows(route.kind, route.name.namespace, &mut is_selected));
    if listeners.is_empty() {
        let message = format!(
            "no listener allows {}s from namespace {}",
            route.kind.as_str(),
            route.name.namespace
        );
        return Err(Problem::new("NotAllowedByListeners", message));
    }
    let mut matching = Vec::from_iter(listeners.into_iter().filter_map(|listener| {
        let mut hostnames = Vec::from_iter(
            names
                .iter()
                .filter_map(|name| hostname::intersect(name, listener.hostname)),
        );
        hostnames.sort_unstable();
        hostnames.dedup();
        (!hostnames.is_empty()).then_some((listener, hostnames))
    }));
    if matching.is_empty() {
        return Err(Problem::new(
            "NoMatchingListenerHostname",
            "no listener matches the route's host names",
        ));
    }
    // Several parent references may name the same listener.
    matching.retain(|(listener, _)| listener.attachments.last().is_none_or(|last| last.route != route_index));
    let hosts: usize = matching.iter().map(|(_, hostnames)| hostnames.len()).sum();
    let matches: usize = route.rules.iter().map(|rule| rule.matches.len()).sum();
    let entries = hosts * matches.max(1) + text_bytes(&spec["rules"]) / BYTES_PER_ENTRY;
    *budget = budget.checked_sub(entries).ok_or_else(|| {
        let limit = format!("{ENTRIES_PER_NAMESPACE_MAX} combinations of listener, host name and match");
        Problem::new(
            "LimitExceeded",
            format!("the routes of a namespace can have at most {limit}, and fewer if their rules are large"),
        )
    })?;
    for (listener, hostnames) in matching {
        listener.attachments.push(Attachment {
            route: route_index,
            hostnames,
        });
        listener.accepted_routes += usize::from(route.findings.rejection.is_none());
    }
    Ok(())
}

fn text_bytes(value: &Value) -> usize {
    match value {
        Value::Array(all) => all.iter().map(text_bytes).sum(),
        Value::Object(all) => all.iter().map(|(key, value)| key.len() + text_bytes(value)).sum(),
        other => other.as_str().map_or(0, str::len),
    }
}

pub(crate) fn all_routes<'a>(objects: &Objects<'a>) -> impl Iterator<Item = (RouteKind, &'a Value)> {
    [
        (RouteKind::Http, &objects.http_routes),
        (RouteKind::Grpc, &objects.grpc_routes),
        (RouteKind::Tls, &objects.tls_routes),
    ]
    .into_iter()
    .flat_map(|(kind, routes)| routes.iter().map(move |route| (kind, *route)))
}

impl<'a> GatewayIndex<'a> {
    pub(crate) fn new(gateways: &[Gateway<'a>]) -> Self {
        Self(gateways.iter().map(|gateway| gateway.name).zip(0..).collect())
    }

    /// Returns the references of a route to our Gateways, each with the Gateway's position.
    pub(crate) fn parents(&self, route: &'a Value) -> impl Iterator<Item = (&'a Value, usize)> {
        items(&route["spec"], "parentRefs").filter_map(move |parent| {
            let name = grants::target(parent, Name::of(route).namespace, GROUP, "Gateway")?;
            Some((parent, *self.0.get(&name)?))
        })
    }
}

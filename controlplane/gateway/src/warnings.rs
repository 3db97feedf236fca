//! Predicts, when a Gateway or a route is written, which of its parts will not be served as they are written.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use trierarch_api::admission::ingress::{awaits_certificates, unusable_endpoints};
use trierarch_api::json::{has, items, str_field, texts};
use trierarch_api::resources::{NAMESPACES, SECRETS, SERVICES};
use trierarch_api::{GroupResource, Snapshot};
use trierarch_routing::RESERVED_HEADERS;

use crate::grants;
use crate::input::{
    BACKEND_TLS_POLICIES, GATEWAY_CLASSES, GATEWAYS, GROUP, GRPC_ROUTES, HTTP_ROUTES, Lookup, Name, Objects,
    REFERENCE_GRANTS, TLS_ROUTES,
};
use crate::model::{Filter, Gateway, Route};
use crate::resolve::resolve;
use crate::route::IGNORED_FIELDS;

const WARNING_CHARS_MAX: usize = 400;

struct SnapshotLookup<'a>(&'a dyn Snapshot);

impl SnapshotLookup<'_> {
    fn get(&self, resource: &GroupResource, namespace: &str, name: &str) -> Option<Cow<'_, Value>> {
        Some(Cow::Owned(Value::clone(
            &self.0.get(resource, namespace, name)?.value(),
        )))
    }
}

impl Lookup for SnapshotLookup<'_> {
    fn namespace(&self, name: &str) -> Option<Cow<'_, Value>> {
        self.get(&NAMESPACES, "", name)
    }

    fn service(&self, name: Name<'_>) -> Option<Cow<'_, Value>> {
        self.get(&SERVICES, name.namespace, name.name)
    }

    fn unusable_endpoints(&self, service: &Value) -> Option<String> {
        unusable_endpoints(self.0, service)
    }
}

/// Returns the warnings for a Gateway of our classes, or for a route of such a Gateway. The object is resolved without
/// the other routes, so the limits of a namespace count only its own share.
pub fn warnings(snapshot: &dyn Snapshot, resource: &GroupResource, object: &Value) -> Vec<String> {
    if ![GATEWAYS, HTTP_ROUTES, GRPC_ROUTES, TLS_ROUTES].contains(resource) {
        return Vec::new();
    }
    let parents = items(&object["spec"], "parentRefs")
        .filter_map(|parent| grants::target(parent, Name::of(object).namespace, GROUP, "Gateway"));
    let (mut found, mut gateways) = (Vec::new(), Vec::new());
    for parent in BTreeSet::from_iter(parents) {
        match snapshot.get(&GATEWAYS, parent.namespace, parent.name) {
            Some(gateway) => gateways.push(gateway.value()),
            None => found.push(format!("Gateway {parent} does not exist yet")),
        }
    }
    let lists = [GATEWAY_CLASSES, BACKEND_TLS_POLICIES].map(|listed| {
        let values = Vec::from_iter(snapshot.list(&listed, None).iter().map(|stored| stored.value()));
        (listed, values)
    });
    // The parents count too, because their listeners may use certificates of other namespaces.
    let referrers = gateways.iter().map(Arc::as_ref).chain([object]);
    let namespaces = BTreeSet::from_iter(referrers.flat_map(|referrer| grants::named_namespaces(&referrer["spec"])));
    let stored = (namespaces.into_iter()).flat_map(|namespace| snapshot.list(&REFERENCE_GRANTS, Some(namespace)));
    let granted = (REFERENCE_GRANTS, Vec::from_iter(stored.map(|grant| grant.value())));
    let parents = (GATEWAYS, gateways);
    let objects = Objects::collect(|wanted| {
        match lists
            .iter()
            .chain([&parents, &granted])
            .find(|(listed, _)| listed == wanted)
        {
            _ if wanted == resource => vec![object],
            Some((_, values)) => values.iter().map(Arc::as_ref).collect(),
            None => Vec::new(),
        }
    });
    let resolution = resolve(&objects, &SnapshotLookup(snapshot));
    if *resource == GATEWAYS {
        for gateway in &resolution.gateways {
            found.extend(of_gateway(gateway));
            found.extend(missing_certificates(snapshot, gateway));
        }
    }
    found.extend(resolution.routes.iter().flat_map(of_route));
    let printable = |text: String| format!("{:.WARNING_CHARS_MAX$}", text.replace(char::is_control, " "));
    found.into_iter().map(printable).collect()
}

fn of_gateway(gateway: &Gateway<'_>) -> Vec<String> {
    let whole = (gateway.rejection.iter()).map(|problem| format!("the Gateway is not accepted: {}", problem.message));
    let listeners = gateway.declared.iter().filter_map(|listener| {
        let why = &listener.rejection.as_ref()?.message;
        Some(format!("listener {} is not accepted: {why}", listener.name))
    });
    whole.chain(listeners).collect()
}

fn missing_certificates(snapshot: &dyn Snapshot, gateway: &Gateway<'_>) -> Vec<String> {
    let names = gateway.listeners.iter().flat_map(|listener| &listener.certificates);
    let is_missing = |name: &&Name<'_>| snapshot.get(&SECRETS, name.namespace, name.name).is_none();
    let missing = BTreeSet::from_iter(
        names
            .filter(|_| !awaits_certificates(gateway.object))
            .filter(is_missing),
    );
    let message = |name| format!("Secret {name} does not exist yet, so it provides no certificate");
    missing.into_iter().map(message).collect()
}

pub(crate) fn of_route(route: &Route<'_>) -> Vec<String> {
    let (findings, mut found) = (&route.findings, Vec::new());
    for (parent, outcome) in &findings.parents {
        if let Err(problem) = outcome {
            let name = str_field(parent, "name");
            found.push(format!(
                "the route is not attached to Gateway {name}: {}",
                problem.message
            ));
        }
    }
    let rejection = findings.rejection.iter().map(|problem| &problem.message);
    found.extend(rejection.map(|why| format!("the route is not accepted, so its requests get status 500: {why}")));
    let invalid = findings.invalid_rules.iter().map(|problem| &problem.message);
    found.extend(
        invalid
            .filter(|why| {
                findings
                    .rejection
                    .as_ref()
                    .is_none_or(|rejection| rejection.message != **why)
            })
            .map(|why| format!("a match is dropped, or its rule responds with status 500: {why}")),
    );
    let shares = || route.rules.iter().flat_map(|rule| &rule.backends);
    if let Some(problem) = &findings.unresolved {
        found.push(format!("a reference cannot be used: {}", problem.message));
    } else if shares().any(|share| share.backend.is_none()) {
        found.push("the BackendTLSPolicy of a backend is invalid, so its requests get status 500".to_owned());
    }
    for (index, rule) in items(&route.object["spec"], "rules").enumerate() {
        let ignored = IGNORED_FIELDS.into_iter().filter(|field| has(rule, field));
        found.extend(ignored.map(|field| format!("rules[{index}]: {field} is not supported, and is ignored")));
        if items(rule, "backendRefs").all(|reference| reference["weight"] == 0)
            && items(rule, "filters").all(|filter| filter["type"] != "RequestRedirect")
        {
            found.push(format!(
                "rules[{index}] has neither a backend with a weight nor a redirect, so its requests get status 500"
            ));
        }
    }
    let of_rules = route.rules.iter().flat_map(|rule| &rule.filters);
    let filters = of_rules.chain(shares().flat_map(|share| &share.filters));
    found.extend(filters.filter_map(of_filter));
    found
}

fn of_filter(filter: &Filter<'_>) -> Option<String> {
    match filter {
        Filter::RequestHeaders(changes) | Filter::ResponseHeaders(changes) => {
            let names = |list| items(changes, list).map(|header| str_field(header, "name"));
            let is_reserved = |name: &&str| RESERVED_HEADERS.iter().any(|other| name.eq_ignore_ascii_case(other));
            let mut not_set = names("add").chain(texts(changes, "remove"));
            let name = (names("set").find(is_reserved))
                .or_else(|| not_set.find(|name| is_reserved(name) || name.eq_ignore_ascii_case("host")))?;
            Some(format!("the change of the header {name} is ignored"))
        }
        Filter::Redirect(settings) | Filter::Rewrite(settings) => {
            let [whole, prefix] =
                ["replaceFullPath", "replacePrefixMatch"].map(|key| str_field(&settings["path"], key));
            let has_group = |path: &str| {
                ["$1", "$2", "${", r"\1", r"\2"]
                    .iter()
                    .any(|group| path.contains(group))
            };
            if prefix.contains(['?', '#']) {
                Some(format!("? and # in the new prefix {prefix} are percent-encoded"))
            } else if whole.contains('#') && matches!(filter, Filter::Rewrite(_)) {
                Some(format!(
                    "a request has no fragment, so # in the new path {whole} is percent-encoded"
                ))
            } else {
                let path = [whole, prefix].into_iter().find(|path| has_group(path))?;
                Some(format!("groups are not replaced in the new path {path}"))
            }
        }
        Filter::Cors(_) | Filter::Mirror { .. } => None,
    }
}

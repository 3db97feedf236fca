//! Reads the objects through which requests enter the cluster, and links to their sites.

use std::collections::BTreeSet;

use maud::{Markup, html};
use serde_json::Value;
use trierarch_api::json::{at, items, or};

use crate::model::data::Data;
use crate::model::site::{self, GATEWAY_GROUP, ROUTE_KINDS, Site};

/// Reads a kind of the Gateway API. The result is empty if the cluster lacks the kind or the user may not list it.
fn read<'d>(data: &'d Data, namespace: &str, kind: &str) -> Vec<&'d Value> {
    let name = format!("{kind}.{GATEWAY_GROUP}");
    let Some(resource) = data.discovery().ok().and_then(|all| all.resource(&name).ok()) else {
        return Vec::new();
    };
    let path = resource.collection_path(Some(namespace).filter(|name| !name.is_empty()));
    data.objects(&path).unwrap_or_default()
}

pub fn routes<'d>(data: &'d Data, namespace: &str) -> Vec<&'d Value> {
    ROUTE_KINDS
        .iter()
        .flat_map(|kind| read(data, namespace, kind))
        .collect()
}

/// Returns the Gateways of the namespaces in which some routes have their parents.
pub fn gateways<'d>(data: &'d Data, routes: &[&Value]) -> Vec<&'d Value> {
    /// With more namespaces than this, one watch of all namespaces replaces a watch for each.
    const WATCHES_MAX: usize = 4;
    let mut namespaces = BTreeSet::new();
    for route in routes {
        for parent in items(&route["spec"], "parentRefs") {
            namespaces.insert(or(at(parent, "/namespace"), at(route, "/metadata/namespace")));
        }
    }
    if namespaces.len() > WATCHES_MAX {
        return read(data, "", "Gateway");
    }
    namespaces
        .into_iter()
        .flat_map(|namespace| read(data, namespace, "Gateway"))
        .collect()
}

/// Shows a host. The site opens in a new tab, which learns nothing about the UI.
pub fn link(site: &Site) -> Markup {
    html! {
        @if let Some(url) = &site.url {
            a.site href=(url) target="_blank" rel="noopener noreferrer" {
                (url.trim_start_matches("http://").trim_end_matches('/'))
            }
        } @else {
            span { (or(&site.host, "Any host")) }
        }
    }
}

/// Shows the first `max` hosts of some Ingresses and routes.
pub fn links(entries: &[&Value], gateways: &[&Value], max: usize) -> Markup {
    let sites: BTreeSet<Site> = entries.iter().flat_map(|entry| site::sites(entry, gateways)).collect();
    html! {
        @for site in sites.iter().take(max) { (link(site)) " " }
        @if sites.len() > max { small { "and " (sites.len() - max) " more" } " " }
    }
}

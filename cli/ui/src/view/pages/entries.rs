//! What the lists of Ingresses, Gateways and routes have in common.

use maud::{Markup, html};
use trierarch_kubectl::Resource;

use super::resources::{listable_resources, title};
use crate::model::address::object_link;
use crate::model::site::{GATEWAY_GROUP, ROUTE_KINDS};
use crate::view::input::Input;
use crate::view::sites;

const SITES_SHOWN_MAX: usize = 20;

/// Returns tabs for those of the kinds that the cluster has, and links to the sites. Other lists get nothing.
pub fn heading(input: &Input<'_>, resource: &Resource, namespace: &str) -> Markup {
    if position(resource).is_none() {
        return html! {};
    }
    let discovery = input.data.discovery().into_iter();
    let mut kinds = Vec::from_iter(
        discovery
            .flat_map(listable_resources)
            .filter(|each| position(each).is_some()),
    );
    kinds.sort_by_key(|each| position(each));
    let path = resource.collection_path(Some(namespace).filter(|name| !name.is_empty()));
    let entries = match resource.kind.as_str() {
        "Ingress" | "HTTPRoute" => input.data.objects(&path).unwrap_or_default(),
        _ => Vec::new(),
    };
    html! {
        @if kinds.len() > 1 {
            nav.tabs aria-label="Ingresses, Gateways and routes" {
                @for each in &kinds {
                    a href=(object_link(&each.group_resource(), "", ""))
                        aria-current=[(each.kind == resource.kind).then_some("page")] { (title(each)) }
                }
            }
        }
        @if !entries.is_empty() {
            div #sites .pairs {
                span.muted { "Sites" }
                (sites::links(&entries, &sites::gateways(input.data, &entries), SITES_SHOWN_MAX))
            }
        }
    }
}

/// Returns the position of a resource's tab, if it has one.
fn position(resource: &Resource) -> Option<usize> {
    match (resource.group.as_str(), resource.kind.as_str()) {
        ("networking.k8s.io", "Ingress") => Some(0),
        (GATEWAY_GROUP, "Gateway") => Some(1),
        (GATEWAY_GROUP, kind) => Some(2 + ROUTE_KINDS.iter().position(|route| *route == kind)?),
        _ => None,
    }
}

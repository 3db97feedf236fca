//! The list of all kinds, and the objects of one kind.

use std::collections::BTreeSet;
use std::sync::Arc;

use maud::{Markup, html};
use trierarch_history::Target;
use trierarch_kubectl::{Discovery, Resource};

use super::entries;
use crate::model::address::{matches_filter, object_link};
use crate::model::site::GATEWAY_GROUP;
use crate::view::input::Input;
use crate::view::layout::{NAVIGATION, Page};
use crate::view::{controls, paging, parts, table};

/// Returns the preferred version of each resource that can be listed.
pub fn listable_resources(discovery: &Discovery) -> impl Iterator<Item = &Arc<Resource>> {
    let mut seen = BTreeSet::new();
    discovery
        .resources
        .iter()
        .filter(move |resource| resource.allows("list") && seen.insert(resource.group_resource()))
}

/// Returns the plural in the spelling of the kind, such as `NetworkPolicies`.
pub fn title(resource: &Resource) -> String {
    let mut kind = resource.kind.chars();
    resource
        .plural
        .chars()
        .map(|letter| {
            kind.next()
                .filter(|own| own.eq_ignore_ascii_case(&letter))
                .unwrap_or(letter)
        })
        .collect()
}

/// Returns the navigation link under which a resource's pages appear.
pub fn section(resource: &Resource) -> &'static str {
    let own = object_link(&resource.group_resource(), "", "");
    let fallback = if matches!(resource.group.as_str(), "apps" | "batch") {
        "/workloads"
    } else if resource.group == GATEWAY_GROUP {
        "/resources/ingresses.networking.k8s.io"
    } else {
        "/resources"
    };
    NAVIGATION
        .iter()
        .flat_map(|(_, links)| *links)
        .map(|link| link.0)
        .find(|path| *path == own)
        .unwrap_or(fallback)
}

pub fn index(input: &Input<'_>, discovery: &Discovery) -> Page {
    let text = |resource: &Resource| {
        format!(
            "{} {} {}",
            resource.kind,
            resource.group_resource(),
            resource.short_names.join(" ")
        )
    };
    let resources =
        listable_resources(discovery).filter(|resource| matches_filter(&text(resource), input.parameter("filter")));
    let rows = html! {
        @for resource in resources {
            tr {
                td { a href=(object_link(&resource.group_resource(), "", "")) { (title(resource)) } }
                td { (resource.api_version()) }
                td { @if resource.namespaced { "Namespace" } @else { "Cluster" } }
                td.muted { (resource.short_names.join(", ")) }
            }
        }
    };
    let content = html! {
        (parts::list_heading(input, "All kinds", &html! {}))
        div.card { (parts::simple_table(&["Kind", "API version", "Scope", "Short names"], &rows)) }
    };
    Page::new("All kinds", "/resources", content)
}

pub fn list(input: &Input<'_>, resource: &Arc<Resource>, namespace: &str) -> Page {
    let name = resource.group_resource();
    let objects = if input.is_set("deleted") {
        input
            .data
            .deleted(resource, namespace)
            .map(|targets| deleted(input, &name, targets))
    } else {
        let objects = input
            .data
            .table(&resource.collection_path(Some(namespace).filter(|name| !name.is_empty())));
        objects.map(|objects| table::render(input, &name, objects, resource.namespaced && namespace.is_empty()))
    };
    let controls = html! {
        (parts::toggle(input, "wide", "All columns"))
        (parts::toggle(input, "deleted", "Recently deleted"))
        (controls::create(input, &name))
    };
    let content = html! {
        (parts::list_heading(input, &title(resource), &controls))
        (entries::heading(input, resource, namespace))
        div.card { (parts::or_placeholder(objects)) }
    };
    Page::new(&title(resource), section(resource), content)
}

fn deleted(input: &Input<'_>, resource: &str, targets: &[Target]) -> Markup {
    let targets: Vec<_> = targets
        .iter()
        .filter(|target| matches_filter(&target.name, input.parameter("filter")))
        .collect();
    if targets.is_empty() {
        return parts::empty("No deleted objects were found in the history.");
    }
    let (shown, pager) = paging::select(input, &targets, paging::TABLE_ROWS);
    let rows = html! {
        @for target in shown {
            @let namespace = target.namespace.as_deref().unwrap_or_default();
            tr { td { a href=(object_link(resource, namespace, &target.name)) { (target.name) } } td { (namespace) } }
        }
    };
    html! { (parts::simple_table(&["Deleted object", "Namespace"], &rows)) (pager) }
}

//! The results of the search dialog: pages, kinds, and the objects of the common kinds.

use maud::{Markup, html};

use super::input::Input;
use super::layout::NAVIGATION;
use super::pages::listable_resources;
use crate::model::address::{matches_filter, object_link};

const SEARCHED_RESOURCES: [&str; 13] = [
    "deployments.apps",
    "statefulsets.apps",
    "daemonsets.apps",
    "cronjobs.batch",
    "jobs.batch",
    "services",
    "ingresses.networking.k8s.io",
    "nodes",
    "namespaces",
    "persistentvolumeclaims",
    "configmaps",
    "secrets",
    "pods",
];
const RESULTS_MAX: usize = 12;

struct Match {
    name: String,
    detail: String,
    link: String,
    /// Whether a word of the query is the name or a short name.
    is_exact: bool,
}

/// Returns the options of the result list. Call this before rendering the page, whose sources would count as loading.
pub fn results(input: &Input<'_>, query: &str) -> Markup {
    let matches = find(input, query);
    let is_loading = input.data.is_loading();
    html! {
        @for (index, found) in matches.iter().take(RESULTS_MAX).enumerate() {
            a id={ "result-" (index) } role="option" tabindex="-1" href=(found.link) {
                span { (found.name) } small { (found.detail) }
            }
        }
        @if is_loading {
            div #searching .muted role="option" aria-disabled="true" { "Searching…" }
        } @else if matches.is_empty() {
            div.muted role="option" aria-disabled="true" { "Nothing was found." }
        }
    }
}

fn find(input: &Input<'_>, query: &str) -> Vec<Match> {
    let mut matches = Vec::new();
    let mut offer = |name: &str, aliases: &[String], detail: &str, link: &dyn Fn() -> String| {
        let is_exact = query.split_whitespace().any(|word| word.eq_ignore_ascii_case(name))
            || aliases.iter().any(|alias| alias == query);
        if (is_exact || matches.len() < RESULTS_MAX)
            && matches_filter(&format!("{name} {detail} {}", aliases.join(" ")), query)
        {
            matches.push(Match {
                name: name.to_owned(),
                detail: detail.to_owned(),
                link: link(),
                is_exact,
            });
        }
    };
    for (path, label, _) in NAVIGATION.iter().flat_map(|(_, links)| *links) {
        offer(label, &[], "Page", &|| (*path).to_owned());
    }
    if let (Ok(discovery), Ok(selected)) = (input.data.discovery(), input.namespace()) {
        for resource in SEARCHED_RESOURCES
            .iter()
            .filter_map(|name| discovery.resource(name).ok())
        {
            let table = input
                .data
                .table(&resource.collection_path(Some(selected).filter(|name| !name.is_empty())));
            for (namespace, name) in table.iter().flat_map(|table| table.rows.keys()) {
                let detail = if namespace.is_empty() {
                    resource.kind.clone()
                } else {
                    format!("{} in {namespace}", resource.kind)
                };
                offer(name, &[], &detail, &|| {
                    object_link(&resource.group_resource(), namespace, name)
                });
            }
        }
        for resource in listable_resources(discovery) {
            let detail = format!("Kind in {}", resource.api_version());
            offer(&resource.plural, &resource.short_names, &detail, &|| {
                object_link(&resource.group_resource(), "", "")
            });
        }
    }
    matches.sort_by_key(|found| !found.is_exact);
    matches
}

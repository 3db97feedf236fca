//! Selects the page for an address.

mod backups;
mod changes;
mod components;
mod entries;
mod events;
mod images;
mod object;
mod overview;
mod resources;
mod workloads;

use std::sync::Arc;

use maud::html;
use trierarch_kubectl::Resource;

pub use self::resources::listable_resources;
use super::input::Input;
use super::layout::Page;
use super::parts;
use crate::model::data::Loaded;
use crate::model::object_id::ObjectId;
use crate::model::source::Missing;

pub fn select(input: &Input<'_>) -> Page {
    route(input).unwrap_or_else(|missing| {
        let title = if missing == Missing::Loading {
            "Loading"
        } else {
            "Cannot show this page"
        };
        Page::new(
            title,
            "",
            html! { h1 { (title) } (parts::or_placeholder(Err(missing))) },
        )
    })
}

fn route(input: &Input<'_>) -> Loaded<Page> {
    let resource =
        |name| -> Loaded<Arc<Resource>> { Ok(input.data.discovery()?.resource(name).map_err(anyhow::Error::new)?) };
    let segments: Vec<&str> = input.address.segments.iter().map(String::as_str).collect();
    Ok(match segments[..] {
        [] => overview::page(input, input.namespace()?),
        ["workloads"] => workloads::page(input, input.namespace()?),
        ["events"] => events::page(input, input.namespace()?),
        ["changes"] => changes::page(input, input.namespace()?),
        ["images"] => images::page(input, input.namespace()?),
        ["backups"] => backups::page(input, input.namespace()?),
        ["components"] => components::page(input),
        ["resources"] => resources::index(input, input.data.discovery()?),
        ["resources", kind] => resources::list(input, &resource(kind)?, input.namespace()?),
        ["resources", kind, name] => object::page(input, &ObjectId::new(resource(kind)?, "", name)?)?,
        ["resources", kind, namespace, name] => object::page(input, &ObjectId::new(resource(kind)?, namespace, name)?)?,
        _ => return Err(Missing::Failed(None, "There is no page at this address.".to_owned())),
    })
}

pub fn without_cluster() -> Page {
    let content = html! {
        h1 { "No cluster is configured" }
        p { "Start a cluster, and then start the UI again with its kubeconfig:" }
        pre.card.padded { "trierarch up\nexport KUBECONFIG=$(trierarch kubeconfig)\ntrierarch ui" }
        p { "The lessons of the " a href="/lab" { "election lab" } " need no cluster." }
    };
    Page::new("No cluster", "", content)
}

//! The HTML document, and the navigation and toolbar around every page.

use actix_web::HttpResponse;
use maud::{DOCTYPE, Markup, html};

use super::icon::Icon;

/// A link's path, label and icon.
type Link = (&'static str, &'static str, Icon);

/// The links of the navigation, by heading.
pub const NAVIGATION: [(&str, &[Link]); 3] = [
    (
        "Cluster",
        &[
            ("/", "Overview", Icon::Overview),
            ("/workloads", "Workloads", Icon::Workload),
            ("/events", "Events", Icon::Events),
            ("/changes", "Changes", Icon::Clock),
            ("/images", "Images", Icon::Image),
            ("/backups", "Backups", Icon::Volume),
            ("/components", "Components", Icon::List),
        ],
    ),
    (
        "Resources",
        &[
            ("/resources/pods", "Pods", Icon::Pod),
            ("/resources/services", "Services", Icon::Service),
            ("/resources/ingresses.networking.k8s.io", "Ingresses", Icon::Ingress),
            ("/resources/persistentvolumeclaims", "Volume claims", Icon::Volume),
            ("/resources/configmaps", "ConfigMaps", Icon::File),
            ("/resources/secrets", "Secrets", Icon::Lock),
            ("/resources/nodes", "Nodes", Icon::Node),
            ("/resources/namespaces", "Namespaces", Icon::Folder),
            ("/resources", "All kinds", Icon::List),
        ],
    ),
    ("Raft", &[("/lab", "Election lab", Icon::Lab)]),
];

/// The part of a page that is inside the frame.
pub struct Page {
    pub title: String,
    /// The path of the navigation link that is marked as current.
    pub section: String,
    pub content: Markup,
}

impl Page {
    pub fn new(title: &str, section: &str, content: Markup) -> Self {
        Self {
            title: title.to_owned(),
            section: section.to_owned(),
            content,
        }
    }
}

/// Responds with a page that updates itself with its own scripts, which `head` loads.
pub fn static_page(page: &Page, head: &Markup) -> HttpResponse {
    html_response(&document(page, head, false))
}

/// Responds with an empty frame, which the live connection then fills.
pub fn live_page() -> HttpResponse {
    let content = html! { noscript { "The Trierarch UI needs JavaScript." } };
    html_response(&document(&Page::new("Loading", "", content), &html! {}, true))
}

/// Returns a document that shows only a message, for a browser that is not signed in.
pub fn message_document(title: &str, text: &str) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head { (common_head(title)) }
            body {
                main.message { img src="/assets/icon.svg" alt="" width="44" height="44"; h1 { (title) } p { (text) } }
            }
        }
    }
}

pub fn html_response(document: &Markup) -> HttpResponse {
    HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        .body(document.0.clone())
}

fn common_head(title: &str) -> Markup {
    html! {
        meta charset="utf-8";
        meta name="viewport" content="width=device-width, initial-scale=1";
        title { (title) " · Trierarch" }
        link rel="icon" href="/assets/icon.svg";
        script src="/assets/theme.js" {}
        @for name in ["theme", "layout", "components", "pages", "actions", "streams"] {
            link rel="stylesheet" href={ "/assets/" (name) ".css" };
        }
    }
}

fn document(page: &Page, head: &Markup, is_live: bool) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head { (common_head(&page.title)) script type="module" src="/assets/app.js" {} (head) }
            body data-live[is_live] {
                a.skip href="#main" { "Skip to the content" }
                div #offline role="alert" {}
                div #app { (frame(page, &html! {}, &html! {})) }
                dialog #dialog aria-labelledby="dialog-title" {}
                dialog #search aria-label="Search" {
                    input #query type="text" role="combobox" aria-expanded="true" aria-controls="results"
                        aria-label="Search" placeholder="Search objects, kinds and pages" autocomplete="off";
                    div #results role="listbox" aria-label="Results" {}
                }
                div #toast role="status" {}
            }
        }
    }
}

/// Returns the page with the navigation, the toolbar and a banner about the connection.
pub fn frame(page: &Page, toolbar: &Markup, banner: &Markup) -> Markup {
    html! {
        nav.sidebar aria-label="Main" {
            a.brand href="/" { img src="/assets/icon.svg" alt="" width="26" height="26"; "Trierarch" }
            @for (heading, links) in NAVIGATION {
                p { (heading) }
                @for (path, label, icon) in links {
                    a href=(path) aria-current=[(page.section == *path).then_some("page")] { (icon) (label) }
                }
            }
        }
        header.topbar {
            button #open-search type="button" aria-keyshortcuts="/ Control+K" { (Icon::Search) "Search" kbd { "/" } }
            context-picker.row {}
            (toolbar)
            button #theme .quiet type="button" aria-label="Switch between light and dark" { (Icon::Theme) }
        }
        main #main tabindex="-1" {
            div #banner role="alert" { (banner) }
            div #content { (page.content) }
        }
    }
}

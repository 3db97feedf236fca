//! Data that the tests of several modules use.

use std::sync::Arc;

use trierarch_session::discovery::{Discovery, Resource};

/// Returns the discovery data of a small server.
pub fn sample_discovery() -> Discovery {
    let mut discovery = Discovery::default();
    for (group, version, kind, plural, short_name, category) in [
        ("", "v1", "Pod", "pods", "po", Some("all")),
        ("", "v1", "Service", "services", "svc", Some("all")),
        ("", "v1", "Event", "events", "ev", None),
        ("", "v1", "Namespace", "namespaces", "ns", None),
        ("apps", "v1", "Deployment", "deployments", "deploy", Some("all")),
        ("apps", "v1beta1", "Deployment", "deployments", "deploy", Some("all")),
        ("events.k8s.io", "v1", "Event", "events", "ev", None),
        ("networking.k8s.io", "v1", "Ingress", "ingresses", "ing", None),
    ] {
        let resource = Resource {
            group: group.to_owned(),
            version: version.to_owned(),
            kind: kind.to_owned(),
            plural: plural.to_owned(),
            singular: kind.to_lowercase(),
            short_names: vec![short_name.to_owned()],
            categories: Vec::from_iter(category.map(str::to_owned)),
            verbs: vec!["list".to_owned(), "get".to_owned()],
            subresources: vec!["status".to_owned()],
            namespaced: kind != "Namespace",
        };
        discovery.versions.push(resource.api_version());
        discovery.resources.push(Arc::new(resource));
    }

    discovery.versions.dedup();
    discovery
}

use serde_json::json;

use super::*;

/// Returns the discovery data of a small server.
pub(crate) fn sample_discovery() -> Discovery {
    let resource = |plural: &str, kind: &str, short: &[&str], categories: &[&str], scope: &str| {
        json!({"resource": plural, "responseKind": {"kind": kind}, "singularResource": kind.to_lowercase(), "scope": scope,
            "verbs": ["list", "get"], "shortNames": short, "categories": categories, "subresources": [{"subresource": "status"}]})
    };
    let mut discovery = Discovery::default();
    discovery.add_aggregated(&json!({"items": [{"metadata": {}, "versions": [{"version": "v1", "resources": [
        resource("pods", "Pod", &["po"], &["all"], "Namespaced"), resource("services", "Service", &["svc"], &["all"], "Namespaced"),
        resource("events", "Event", &["ev"], &[], "Namespaced"), resource("namespaces", "Namespace", &["ns"], &[], "Cluster")]}]}]}));
    discovery.add_aggregated(&json!({"items": [
        {"metadata": {"name": "apps"}, "versions": [{"version": "v1", "resources": [resource("deployments", "Deployment", &["deploy"], &["all"], "Namespaced")]},
            {"version": "v1beta1", "resources": [resource("deployments", "Deployment", &["deploy"], &["all"], "Namespaced")]}]},
        {"metadata": {"name": "events.k8s.io"}, "versions": [{"version": "v1", "resources": [resource("events", "Event", &["ev"], &[], "Namespaced")]}]},
        {"metadata": {"name": "networking.k8s.io"}, "versions": [{"version": "v1", "resources": [resource("ingresses", "Ingress", &["ing"], &[], "Namespaced")]}]}]}));
    discovery
}

#[test]
fn names_resolve_to_resources() {
    let discovery = sample_discovery();
    for (word, expected) in [
        ("po", "v1 pods"),
        ("pod", "v1 pods"),
        ("Pods", "v1 pods"),
        ("deploy", "apps/v1 deployments"),
        ("deployments.apps", "apps/v1 deployments"),
        ("deployments.v1beta1.apps", "apps/v1beta1 deployments"),
        ("events", "v1 events"),
        ("events.events.k8s.io", "events.k8s.io/v1 events"),
        ("ev.v1.events.k8s.io", "events.k8s.io/v1 events"),
        ("ingress.networking", "networking.k8s.io/v1 ingresses"),
    ] {
        let found = discovery.resource(word).expect(word);
        assert_eq!(format!("{} {}", found.api_version(), found.plural), expected, "{word}");
    }
    assert_eq!(
        discovery.resource("zzz").expect_err("no such").to_string(),
        "the server doesn't have a resource type \"zzz\""
    );
}

#[test]
fn categories_hold_each_resource_once() {
    let all: Vec<String> = sample_discovery()
        .category_or_resource("all")
        .expect("a category")
        .iter()
        .map(|resource| resource.group_resource())
        .collect();
    assert_eq!(all, ["pods", "services", "deployments.apps"]);
}

#[test]
#[expect(deprecated, reason = "the released method must keep its results")]
fn resource_paths() {
    let discovery = sample_discovery();
    let path_of =
        |word: &str, namespace: Option<&str>, name: &str| discovery.resource(word).expect(word).path(namespace, name);
    assert_eq!(path_of("po", Some("shop"), "a b"), "/api/v1/namespaces/shop/pods/a%20b");
    assert_eq!(path_of("deploy", None, ""), "/apis/apps/v1/deployments");
    assert_eq!(path_of("ns", Some("ignored"), "x"), "/api/v1/namespaces/x");
}

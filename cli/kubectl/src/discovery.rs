//! API discovery: the server's groups, versions and resources, and the resolution of resource names from the command
//! line.
//!
//! `Spec:` aggregated discovery (`apidiscovery.k8s.io/v2`), with the legacy discovery documents as a fallback.

use std::sync::Arc;

use serde_json::Value;
use trierarch_client::Request;

use super::errors::NoResource;
use super::path_segment::Name;
use super::print::name;
use super::session::Session;

const AGGREGATED_ACCEPT: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// One resource type in one API version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resource {
    /// The API group, which is empty for the core group.
    pub group: String,
    /// The API version, such as `v1`.
    pub version: String,
    /// The kind, such as `Pod`.
    pub kind: String,
    /// The plural name, such as `pods`.
    pub plural: String,
    /// The singular name, such as `pod`.
    pub singular: String,
    /// The short names, such as `po`.
    pub short_names: Vec<String>,
    /// The categories, such as `all`.
    pub categories: Vec<String>,
    /// The API verbs that the resource supports.
    pub verbs: Vec<String>,
    /// The subresources, such as `status`, `scale` and `log`.
    pub subresources: Vec<String>,
    /// Whether its objects live in namespaces.
    pub namespaced: bool,
}

impl Resource {
    /// Returns the `apiVersion`, such as `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.clone()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// Returns the prefix that commands print before an object's name, such as `pod` or `deployment.apps`.
    pub fn kind_name(&self) -> String {
        name::kind(&self.api_version(), &self.kind)
    }

    /// Returns the name that error messages use, such as `pods` or `deployments.apps`.
    pub fn group_resource(&self) -> String {
        if self.group.is_empty() {
            self.plural.clone()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }

    /// Returns whether the resource supports an API verb.
    pub fn allows(&self, verb: &str) -> bool {
        self.verbs.iter().any(|supported| supported == verb)
    }

    /// Returns the URL path of an object.
    pub(crate) fn object_path(&self, namespace: Option<&str>, name: &Name) -> String {
        format!("{}/{}", self.collection_path(namespace), escape(name))
    }

    /// Returns the URL path of all objects in a namespace, or in all namespaces. This is internal to Trierarch.
    #[doc(hidden)]
    pub fn collection_path(&self, namespace: Option<&str>) -> String {
        let mut path = if self.group.is_empty() {
            format!("/api/{}", self.version)
        } else {
            format!("/apis/{}/{}", self.group, self.version)
        };
        if self.namespaced
            && let Some(namespace) = namespace
        {
            path.push_str("/namespaces/");
            path.push_str(&escape(namespace));
        }
        path.push('/');
        path.push_str(&self.plural);
        path
    }
}

/// Percent-encodes a URL path segment or query value.
pub fn escape(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            out.push(char::from(byte));
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
    out
}

/// All resources and API versions that a server serves.
#[derive(Debug, Default)]
pub struct Discovery {
    /// The resources in the server's order: groups by priority, and preferred versions first.
    pub resources: Vec<Arc<Resource>>,
    /// Every version of every group, such as `apps/v1` and `v1`.
    pub versions: Vec<String>,
}

impl Discovery {
    /// Fetches the discovery documents from the server.
    ///
    /// # Errors
    /// Returns an error if the request for `/api` or `/apis` fails.
    pub async fn fetch(session: &Session) -> anyhow::Result<Self> {
        let request = |path: &str| Request {
            accept: Some(AGGREGATED_ACCEPT.to_owned()),
            ..Request::get(path)
        };
        let (core, groups) = futures::try_join!(session.json(request("/api")), session.json(request("/apis")))?;
        let mut found = Self::default();
        for document in [&core, &groups] {
            if document["kind"] == "APIGroupDiscoveryList" {
                found.add_aggregated(document);
            } else {
                found.add_legacy(session, document).await?;
            }
        }
        Ok(found)
    }

    fn add_aggregated(&mut self, document: &Value) {
        for group in document["items"].as_array().into_iter().flatten() {
            let group_name = text(&group["metadata"]["name"]);
            for version in group["versions"].as_array().into_iter().flatten() {
                let version_name = text(&version["version"]);
                self.versions.push(group_version(&group_name, &version_name));
                for entry in version["resources"].as_array().into_iter().flatten() {
                    self.resources.push(Arc::new(Resource {
                        group: group_name.clone(),
                        version: version_name.clone(),
                        kind: text(&entry["responseKind"]["kind"]),
                        plural: text(&entry["resource"]),
                        singular: text(&entry["singularResource"]),
                        short_names: texts(&entry["shortNames"]),
                        categories: texts(&entry["categories"]),
                        verbs: texts(&entry["verbs"]),
                        subresources: entry["subresources"]
                            .as_array()
                            .into_iter()
                            .flatten()
                            .map(|sub| text(&sub["subresource"]))
                            .collect(),
                        namespaced: entry["scope"] == "Namespaced",
                    }));
                }
            }
        }
    }

    async fn add_legacy(&mut self, session: &Session, document: &Value) -> anyhow::Result<()> {
        let mut versions: Vec<(String, String)> = texts(&document["versions"])
            .into_iter()
            .map(|version| (String::new(), version))
            .collect();
        for group in document["groups"].as_array().into_iter().flatten() {
            for version in group["versions"].as_array().into_iter().flatten() {
                versions.push((text(&group["name"]), text(&version["version"])));
            }
        }
        for (group, version) in versions {
            self.versions.push(group_version(&group, &version));
            let path = if group.is_empty() {
                format!("/api/{version}")
            } else {
                format!("/apis/{group}/{version}")
            };
            // An unavailable aggregated API server hides only its own group.
            if let Ok(list) = session.json(Request::get(path)).await {
                self.add_resource_list(&group, &version, &list);
            }
        }
        Ok(())
    }

    fn add_resource_list(&mut self, group: &str, version: &str, list: &Value) {
        let entries = list["resources"].as_array().map(Vec::as_slice).unwrap_or_default();
        for entry in entries.iter().filter(|entry| !text(&entry["name"]).contains('/')) {
            let plural = text(&entry["name"]);
            let prefix = format!("{plural}/");
            let subresources = entries
                .iter()
                .filter_map(|other| other["name"].as_str()?.strip_prefix(&prefix).map(str::to_owned))
                .collect();
            self.resources.push(Arc::new(Resource {
                group: group.to_owned(),
                version: version.to_owned(),
                kind: text(&entry["kind"]),
                singular: text(&entry["singularName"]),
                short_names: texts(&entry["shortNames"]),
                categories: texts(&entry["categories"]),
                verbs: texts(&entry["verbs"]),
                namespaced: entry["namespaced"] == true,
                subresources,
                plural,
            }));
        }
    }

    /// Resolves a resource name such as `po`, `pods`, `Pod`, `deployments.apps` or `deployments.v1.apps`.
    ///
    /// # Errors
    /// Returns [`NoResource`] if no resource matches.
    pub fn resource(&self, word: &str) -> Result<Arc<Resource>, NoResource> {
        let lower = word.to_lowercase();
        let mut parts = lower.splitn(3, '.');
        let (name, second, third) = (parts.next().unwrap_or_default(), parts.next(), parts.next());
        let matches = |resource: &Resource, name: &str| {
            resource.plural == name
                || resource.singular == name
                || resource.kind.to_lowercase() == name
                || resource.short_names.iter().any(|short| short == name)
        };
        let exact = |group: &str, version: Option<&str>| {
            self.resources
                .iter()
                .find(|resource| {
                    matches(resource, name)
                        && resource.group == group
                        && version.is_none_or(|version| resource.version == version)
                })
                .cloned()
        };
        let found = match (second, third) {
            (None, _) => {
                // Full names take precedence over the short names of an earlier group.
                let full = |resource: &&Arc<Resource>| {
                    resource.plural == name || resource.singular == name || resource.kind.to_lowercase() == name
                };
                self.resources
                    .iter()
                    .find(full)
                    .or_else(|| self.resources.iter().find(|resource| matches(resource, name)))
                    .cloned()
            }
            (Some(second), None) => exact(second, None),
            (Some(second), Some(third)) => {
                exact(third, Some(second)).or_else(|| exact(&format!("{second}.{third}"), None))
            }
        };
        let found = found.or_else(|| {
            // The group may be abbreviated, as in `ingresses.networking`.
            let group = lower.split_once('.')?.1;
            self.resources
                .iter()
                .find(|resource| matches(resource, name) && resource.group.starts_with(group))
                .cloned()
        });
        // A server may leave singular names empty.
        found
            .filter(|_| !name.is_empty())
            .ok_or_else(|| NoResource(word.to_owned()))
    }

    /// Returns the resource for an object's `apiVersion` and `kind`.
    pub fn by_kind(&self, api_version: &str, kind: &str) -> Option<Arc<Resource>> {
        self.resources
            .iter()
            .find(|resource| resource.kind == kind && resource.api_version() == api_version)
            .cloned()
    }

    /// Returns the resources in the category `word`, or else the single resource of that name.
    ///
    /// # Errors
    /// Returns [`NoResource`] if `word` is neither a category nor a resource.
    pub fn category_or_resource(&self, word: &str) -> Result<Vec<Arc<Resource>>, NoResource> {
        let mut in_category: Vec<Arc<Resource>> = Vec::new();
        for resource in &self.resources {
            let known = in_category
                .iter()
                .any(|existing| existing.group == resource.group && existing.plural == resource.plural);
            if !known && resource.categories.iter().any(|category| category == word) && resource.allows("list") {
                in_category.push(Arc::clone(resource));
            }
        }
        if in_category.is_empty() {
            Ok(vec![self.resource(word)?])
        } else {
            Ok(in_category)
        }
    }
}

fn group_version(group: &str, version: &str) -> String {
    if group.is_empty() {
        version.to_owned()
    } else {
        format!("{group}/{version}")
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().map(text).collect()
}

#[cfg(test)]
pub mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the discovery data of a small server.
    pub fn sample_discovery() -> Discovery {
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
        let path_of = |word: &str, namespace: Option<&str>, name: &str| {
            discovery.resource(word).expect(word).path(namespace, name)
        };
        assert_eq!(path_of("po", Some("shop"), "a b"), "/api/v1/namespaces/shop/pods/a%20b");
        assert_eq!(path_of("deploy", None, ""), "/apis/apps/v1/deployments");
        assert_eq!(path_of("ns", Some("ignored"), "x"), "/api/v1/namespaces/x");
    }
}

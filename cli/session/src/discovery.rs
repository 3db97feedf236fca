//! API discovery: the server's groups, versions and resources, and the resolution of resource names from the command
//! line.
//!
//! `Spec:` aggregated discovery (`apidiscovery.k8s.io/v2`), with the legacy discovery documents as a fallback.

use std::sync::Arc;

use serde_json::Value;

use crate::errors::NoResource;
use crate::path_segment::{Name, escape};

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
        qualified_kind(&self.api_version(), &self.kind)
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

    /// Internal: returns the URL path of an object.
    #[doc(hidden)]
    pub fn object_path(&self, namespace: Option<&str>, name: &Name) -> String {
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

/// Returns the lower-case kind with its group, such as `pod` or `deployment.apps`.
pub fn qualified_kind(api_version: &str, kind: &str) -> String {
    let kind = kind.to_lowercase();
    match api_version.split_once('/') {
        Some((group, _)) if !group.is_empty() => format!("{kind}.{group}"),
        _ => kind,
    }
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
    pub(crate) fn add_aggregated(&mut self, document: &Value) {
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

    pub(crate) fn add_resource_list(&mut self, group: &str, version: &str, list: &Value) {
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

/// Returns each group and version that a legacy discovery document lists.
pub(crate) fn legacy_versions(document: &Value) -> Vec<(String, String)> {
    let mut versions: Vec<(String, String)> = texts(&document["versions"])
        .into_iter()
        .map(|version| (String::new(), version))
        .collect();
    for group in document["groups"].as_array().into_iter().flatten() {
        for version in group["versions"].as_array().into_iter().flatten() {
            versions.push((text(&group["name"]), text(&version["version"])));
        }
    }
    versions
}

pub(crate) fn group_version(group: &str, version: &str) -> String {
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
pub(crate) mod tests;

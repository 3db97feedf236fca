//! Identifies one object in the API.

use std::sync::Arc;

use anyhow::ensure;
use trierarch_history::Target;
use trierarch_kubectl::Resource;

use super::address::object_link;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectId {
    pub resource: Arc<Resource>,
    /// Empty if the resource is not namespaced.
    pub namespace: String,
    pub name: String,
}

impl ObjectId {
    /// # Errors
    /// Returns an error if the path would name something else than one object, such as the whole collection.
    pub fn new(resource: Arc<Resource>, namespace: &str, name: &str) -> anyhow::Result<Self> {
        let is_segment = |text| !matches!(text, "" | "." | "..");
        ensure!(is_segment(name), "{name:?} is not a valid name");
        ensure!(
            !resource.namespaced || is_segment(namespace),
            "{namespace:?} is not a valid namespace"
        );
        let namespace = if resource.namespaced { namespace } else { "" };
        Ok(Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            resource,
        })
    }

    pub fn api_path(&self) -> String {
        let collection = self.resource.collection_path(Some(&self.namespace));
        format!("{collection}/{}", trierarch_kubectl::escape(&self.name))
    }

    pub fn link(&self) -> String {
        object_link(&self.resource.group_resource(), &self.namespace, &self.name)
    }

    /// Returns the kind, or an empty string for a custom kind, which may have the same name as a built-in one.
    pub fn built_in_kind(&self) -> &str {
        built_in_kind(&self.resource)
    }

    pub fn has_subresource(&self, name: &str) -> bool {
        self.resource.subresources.iter().any(|subresource| subresource == name)
    }

    pub fn history_target(&self) -> Target {
        history_target(&self.resource, &self.namespace, &self.name)
    }
}

impl std::fmt::Display for ObjectId {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} {}", self.resource.kind, self.name)
    }
}

/// Returns the kind of a resource, or an empty string if it is a custom one.
pub fn built_in_kind(resource: &Resource) -> &str {
    if !resource.group.contains('.') || resource.group.ends_with(".k8s.io") {
        &resource.kind
    } else {
        ""
    }
}

/// Returns the target for an object's history, or for that of the collection if `name` is empty.
pub fn history_target(resource: &Resource, namespace: &str, name: &str) -> Target {
    Target {
        api_version: resource.api_version(),
        kind: resource.kind.clone(),
        plural: resource.plural.clone(),
        namespace: (resource.namespaced && !namespace.is_empty()).then(|| namespace.to_owned()),
        name: name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_never_names_a_collection_or_its_parent() {
        let pods = Arc::new(Resource {
            version: "v1".into(),
            plural: "pods".into(),
            namespaced: true,
            ..Resource::default()
        });
        for (namespace, name) in [("a", ""), ("a", "."), ("a", ".."), ("", "b"), ("..", "b")] {
            assert!(ObjectId::new(Arc::clone(&pods), namespace, name).is_err());
        }
        assert_eq!(
            ObjectId::new(pods, "a", "../b").unwrap().api_path(),
            "/api/v1/namespaces/a/pods/..%2Fb"
        );
    }
}

//! An object of the application, and how it is read from a file.

use std::fmt;

use serde_json::Value;
use trierarch_api::json::{at, has, items, or};

const REQUIRED_KEYS: [&str; 3] = ["apiVersion", "kind", "metadata"];
/// The API groups of other tools' configuration files, which look like manifests.
const TOOL_GROUPS: [&str; 5] = [
    "backstage.io",
    "k3d.io",
    "kind.x-k8s.io",
    "kustomize.config.k8s.io",
    "skaffold",
];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    pub group: String,
    pub kind: String,
    /// The default namespace if the manifest names none, even for a kind without namespaces.
    pub namespace: String,
    pub name: String,
}

impl Id {
    pub fn group_kind(&self) -> (&str, &str) {
        (&self.group, &self.kind)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dot = if self.group.is_empty() { "" } else { "." };
        write!(out, "{}{dot}{}/{}", self.kind.to_lowercase(), self.group, self.name)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Manifest {
    pub id: Id,
    pub object: Value,
    /// The path of the file.
    pub source: String,
}

impl Manifest {
    pub fn new(object: Value, source: &str, default_namespace: &str) -> Self {
        let id = Id {
            group: group(&object).to_owned(),
            kind: at(&object, "/kind").to_owned(),
            namespace: or(at(&object, "/metadata/namespace"), default_namespace).to_owned(),
            name: at(&object, "/metadata/name").to_owned(),
        };
        Self {
            id,
            object,
            source: source.to_owned(),
        }
    }

    /// Returns the JSON pointer of the value that has the `metadata` and `spec` of the object's pods.
    pub fn template_pointer(&self) -> Option<&'static str> {
        match self.id.group_kind() {
            ("", "Pod") => Some(""),
            ("apps", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet")
            | ("", "ReplicationController")
            | ("batch", "Job") => Some("/spec/template"),
            ("batch", "CronJob") => Some("/spec/jobTemplate/spec/template"),
            _ => None,
        }
    }

    pub fn template(&self) -> Option<&Value> {
        self.object.pointer(self.template_pointer()?)
    }

    pub fn images(&self) -> impl Iterator<Item = &str> {
        self.template().into_iter().flat_map(template_images)
    }

    /// Returns whether the object's pods keep data, as those of a database do.
    pub fn is_stateful(&self) -> bool {
        let mut volumes = self
            .template()
            .into_iter()
            .flat_map(|pod| items(&pod["spec"], "volumes"));
        self.id.group_kind() == ("apps", "StatefulSet") || volumes.any(|volume| has(volume, "persistentVolumeClaim"))
    }

    /// Returns whether a change deletes the object and creates it again, because few of its fields can be updated.
    pub fn is_recreated(&self) -> bool {
        matches!(self.id.group_kind(), ("", "Pod") | ("batch", "Job"))
    }
}

pub fn template_images(pod: &Value) -> impl Iterator<Item = &str> {
    let containers = items(&pod["spec"], "initContainers").chain(items(&pod["spec"], "containers"));
    containers.map(|container| at(container, "/image"))
}

/// Returns the key that is missing or misspelt in a document that otherwise looks like a manifest.
fn missing_key(document: &Value) -> Option<&'static str> {
    let members = document
        .as_object()
        .filter(|_| !TOOL_GROUPS.contains(&group(document)))?;
    let has_similar = |key: &str| members.keys().any(|other| other.eq_ignore_ascii_case(key));
    let missing = REQUIRED_KEYS.into_iter().find(|key| !has(document, key))?;
    let is_meant = match missing {
        // Lists and configuration files, such as a kubeconfig, have no metadata.
        "metadata" => ["metadata", "spec", "data", "stringData"].into_iter().any(has_similar),
        _ => REQUIRED_KEYS.into_iter().filter(|key| has_similar(key)).count() >= 2,
    };
    is_meant.then_some(missing)
}

fn group(object: &Value) -> &str {
    at(object, "/apiVersion").split_once('/').map_or("", |(group, _)| group)
}

/// Returns the objects in a file. Unless the user has named the file, it may be any other YAML or JSON file, which has
/// no objects.
pub fn parse(text: &str, is_named: bool) -> anyhow::Result<Vec<Value>> {
    let lower_case = text.to_ascii_lowercase();
    let mentions = |key: &str| lower_case.contains(&key.to_ascii_lowercase());
    if !is_named && REQUIRED_KEYS.into_iter().filter(|key| mentions(key)).count() < 2 {
        return Ok(Vec::new());
    }
    let must_parse = is_named || mentions("apiVersion") && mentions("kind");
    let documents = match trierarch_kubectl::documents(text) {
        Err(_other_format) if !must_parse => return Ok(Vec::new()),
        documents => documents?,
    };
    if let Some(key) = documents.iter().find_map(missing_key) {
        anyhow::bail!("{key} is missing or misspelt: correct it, or select the manifests with -f");
    }
    let is_manifest = |document: &Value| {
        has(document, "apiVersion")
            && has(document, "kind")
            && (has(document, "metadata") || has(document, "items"))
            && !TOOL_GROUPS.contains(&group(document))
    };
    let mut objects = Vec::new();
    if is_named || documents.iter().any(is_manifest) {
        for document in documents {
            objects.extend(trierarch_kubectl::document_objects(document)?);
        }
    }
    Ok(objects)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_manifests_are_read_unless_the_file_is_named() {
        for other in [
            "services: {web: {build: .}}",
            "not: [valid",
            "kind: [metadata",
            "apiVersion: v2\nname: chart\ndescription: a kind of shop",
            "apiVersion: skaffold/v4beta1\nkind: Config\nmetadata: {name: shop}",
            "apiVersion: v1\nkind: Config\nclusters: []",
        ] {
            assert!(parse(other, false).unwrap().is_empty(), "{other}");
        }
        assert!(parse("services: {}", true).is_err());
        let service = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\n";
        assert_eq!(parse(service, false).unwrap().len(), 1);
        assert!(parse(&format!("{service}spec: [1"), false).is_err());
        assert!(parse(&format!("{service}---\nkind: Pod"), false).is_err());
    }

    #[test]
    fn a_misspelt_key_is_an_error() {
        for (text, key) in [
            ("apiversion: v1\nkind: ConfigMap", "apiVersion"),
            ("kind: ConfigMap\nmetadata: {name: a}", "apiVersion"),
            ("apiVersion: v1\nknd: ConfigMap\nmetadata: {name: a}", "kind"),
            (
                "apiVersion: v1\nkind: ConfigMap\nmetdata: {name: a}\ndata: {}",
                "metadata",
            ),
        ] {
            assert!(parse(text, false).unwrap_err().to_string().starts_with(key), "{text}");
        }
    }
}

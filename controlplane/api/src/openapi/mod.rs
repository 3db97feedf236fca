//! OpenAPI documents for the served kinds (`Spec:` Kubernetes "OpenAPI"; OpenAPI Specification 3.0, Swagger 2.0).
//!
//! Structure, list types and defaults come from the built-in schema table, and descriptions from `k8s-openapi`. A
//! document is generated when a client requests it. The caller caches its bytes, and nothing else stays in memory.

mod custom;
mod definitions;
mod descriptions;
pub mod gnostic;
mod paths;

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use crate::model::kind::{Kind, Registry};

/// The version of the OpenAPI specification that a document follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpenApiVersion {
    /// Swagger 2.0: `definitions`.
    V2,
    /// OpenAPI 3.0: `components.schemas`.
    V3,
}

impl OpenApiVersion {
    fn reference(self, name: &str) -> Value {
        match self {
            Self::V2 => json!({"$ref": format!("#/definitions/{name}")}),
            Self::V3 => json!({"$ref": format!("#/components/schemas/{name}")}),
        }
    }
}

/// The types that every group version references in addition to its own kinds.
const COMMON: &[&str] = &[
    "meta.v1.DeleteOptions",
    "meta.v1.ObjectMeta",
    "meta.v1.Status",
    "meta.v1.Patch",
    "meta.v1.APIResourceList",
];

fn info() -> Value {
    json!({"title": "Kubernetes", "version": crate::VERSION})
}

/// Returns the Swagger 2.0 document for all served kinds (`/openapi/v2`).
pub fn v2(registry: &Registry) -> Value {
    let served = registry.served();
    let kinds: Vec<&Kind> = served.iter().map(AsRef::as_ref).collect();
    let (paths, schemas) = paths_and_schemas(&kinds, OpenApiVersion::V2);
    json!({"swagger": "2.0", "info": info(), "paths": paths, "definitions": schemas})
}

/// Returns the OpenAPI 3.0 document for one group version (`/openapi/v3/api/v1`, `/openapi/v3/apis/GROUP/VERSION`), or
/// `None` if it has no served kinds.
pub fn v3(registry: &Registry, group: &str, version: &str) -> Option<Value> {
    let served = registry.served();
    let kinds: Vec<&Kind> = served
        .iter()
        .map(AsRef::as_ref)
        .filter(|kind| kind.group == group && kind.version == version)
        .collect();
    if kinds.is_empty() {
        return None;
    }
    let (paths, schemas) = paths_and_schemas(&kinds, OpenApiVersion::V3);
    Some(json!({"openapi": "3.0.0", "info": info(), "paths": paths, "components": {"schemas": schemas}}))
}

/// Returns the paths under `/openapi/v3` with their group and version, such as `("api/v1", "", "v1")` and
/// `("apis/apps/v1", "apps", "v1")`.
pub fn v3_paths(registry: &Registry) -> Vec<(String, String, String)> {
    let versions: BTreeSet<(String, String)> = registry
        .served()
        .iter()
        .map(|kind| (kind.group.to_string(), kind.version.to_string()))
        .collect();
    versions
        .into_iter()
        .map(|(group, version)| {
            let path = if group.is_empty() {
                format!("api/{version}")
            } else {
                format!("apis/{group}/{version}")
            };
            (path, group, version)
        })
        .collect()
}

fn paths_and_schemas(kinds: &[&Kind], openapi_version: OpenApiVersion) -> (Map<String, Value>, Map<String, Value>) {
    let mut all = Map::new();
    let mut wanted: BTreeSet<String> = COMMON.iter().map(|name| (*name).to_owned()).collect();
    for kind in kinds {
        paths::add_kind(kind, openapi_version, &mut all, &mut wanted);
    }
    (all, definitions::reachable(kinds, wanted, openapi_version))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Collects the target of every `$ref` in a value.
    fn references(value: &Value, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(map) => {
                if let Some(target) = map.get("$ref").and_then(Value::as_str) {
                    found.insert(target.rsplit('/').next().unwrap_or_default().to_owned());
                }
                map.values().for_each(|inner| references(inner, found));
            }
            Value::Array(list) => list.iter().for_each(|inner| references(inner, found)),
            _ => {}
        }
    }

    #[test]
    fn every_reference_resolves() {
        let registry = Registry::with_builtins();
        let mut documents: Vec<(Value, &str)> = vec![(v2(&registry), "/definitions")];
        for (_, group, version) in v3_paths(&registry) {
            documents.push((
                v3(&registry, &group, &version).expect("the path is listed"),
                "/components/schemas",
            ));
        }
        for (document, schemas) in documents {
            let mut found = BTreeSet::new();
            references(&document, &mut found);
            assert!(found.len() > 5, "a document refers to its schemas");
            let known = document
                .pointer(schemas)
                .and_then(Value::as_object)
                .expect("there are schemas");
            let unresolved: Vec<_> = found.iter().filter(|name| !known.contains_key(*name)).collect();
            assert!(unresolved.is_empty(), "{unresolved:?}");
        }
    }

    #[test]
    fn every_kind_has_a_description() {
        let registry = Registry::with_builtins();
        let document = v2(&registry);
        for kind in registry.served() {
            let group_version_kind = json!({"group": kind.group, "version": kind.version, "kind": kind.kind});
            let definitions = document["definitions"].as_object().expect("there are definitions");
            let found = definitions.values().find(|definition| {
                definition["x-kubernetes-group-version-kind"]
                    .as_array()
                    .is_some_and(|kinds| kinds.contains(&group_version_kind))
            });
            let described = found.is_some_and(|definition| definition["description"].is_string());
            assert!(described, "{}: add it to descriptions.rs", kind.kind);
        }
    }

    #[test]
    fn documents_contain_the_extensions_that_kubectl_uses() {
        let document = v3(&Registry::with_builtins(), "apps", "v1").expect("apps/v1 has served kinds");
        let patch = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];
        assert_eq!(
            patch["x-kubernetes-group-version-kind"],
            json!({"group": "apps", "version": "v1", "kind": "Deployment"})
        );
        assert!(
            patch["parameters"]
                .as_array()
                .expect("a list")
                .iter()
                .any(|parameter| parameter["name"] == "fieldValidation")
        );
        let list = document["paths"]["/apis/apps/v1/deployments"].to_string();
        for phrase in ["list of returned", "Watch for changes to the described resources"] {
            assert!(list.contains(phrase), "scripts search for {phrase:?}");
        }
        let schemas = &document["components"]["schemas"];
        let deployment = &schemas["io.k8s.api.apps.v1.Deployment"];
        assert_eq!(deployment["x-kubernetes-group-version-kind"][0]["kind"], "Deployment");
        assert!(
            deployment["description"]
                .as_str()
                .is_some_and(|text| text.contains("Deployment"))
        );
        let containers = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
        assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
        assert_eq!(containers["x-kubernetes-list-map-keys"], json!(["name"]));
        assert!(containers["description"].as_str().is_some_and(|text| !text.is_empty()));
        assert!(v3(&Registry::with_builtins(), "nowhere", "v1").is_none());
    }
}

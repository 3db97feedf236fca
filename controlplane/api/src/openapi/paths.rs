//! Generates the OpenAPI paths and operations of each kind.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::OpenApiVersion;
use crate::model::kind::{Kind, Subresource, Verb};
use crate::model::schema;

/// The query parameters of list and watch requests (`Spec:` meta/v1 ListOptions).
const LIST_PARAMETERS: &[(&str, &str, &str)] = &[
    (
        "allowWatchBookmarks",
        "boolean",
        "Requests watch events of type BOOKMARK.",
    ),
    (
        "continue",
        "string",
        "The token from a previous response, to retrieve the next page of a list.",
    ),
    (
        "fieldSelector",
        "string",
        "Filters the list of returned objects by their fields.",
    ),
    (
        "labelSelector",
        "string",
        "Filters the list of returned objects by their labels.",
    ),
    ("limit", "integer", "The maximum number of objects to return."),
    (
        "resourceVersion",
        "string",
        "The resource version to list at, or to start a watch from.",
    ),
    (
        "resourceVersionMatch",
        "string",
        "How resourceVersion is applied: Exact or NotOlderThan.",
    ),
    (
        "sendInitialEvents",
        "boolean",
        "Starts a watch with an event for each existing object.",
    ),
    ("timeoutSeconds", "integer", "The timeout of the request, in seconds."),
    (
        "watch",
        "boolean",
        "Watch for changes to the described resources instead of listing them.",
    ),
];
/// The query parameters of write requests (`Spec:` meta/v1 CreateOptions, UpdateOptions).
const WRITE_PARAMETERS: &[(&str, &str, &str)] = &[
    (
        "dryRun",
        "string",
        "If set to All, the request is processed but no change is stored.",
    ),
    (
        "fieldManager",
        "string",
        "The name of the field manager that makes the change.",
    ),
    (
        "fieldValidation",
        "string",
        "How to handle unknown and duplicate fields: Ignore, Warn or Strict.",
    ),
];
/// The query parameters of delete requests (`Spec:` meta/v1 DeleteOptions).
const DELETE_PARAMETERS: &[(&str, &str, &str)] = &[
    (
        "dryRun",
        "string",
        "If set to All, the request is processed but no change is stored.",
    ),
    (
        "gracePeriodSeconds",
        "integer",
        "The time in seconds that the object gets to terminate gracefully.",
    ),
    (
        "propagationPolicy",
        "string",
        "The deletion policy for dependent objects: Orphan, Background or Foreground.",
    ),
];
const FORCE: (&str, &str, &str) = (
    "force",
    "boolean",
    "Makes an apply take ownership of conflicting fields from other managers.",
);

struct OperationBuilder<'a> {
    kind: &'a Kind,
    version: OpenApiVersion,
}

/// Adds the paths of `kind` to `all`, and the types that they reference to `wanted`.
pub(super) fn add_kind(kind: &Kind, form: OpenApiVersion, all: &mut Map<String, Value>, wanted: &mut BTreeSet<String>) {
    let builder = OperationBuilder { kind, version: form };
    let base = if kind.group.is_empty() {
        format!("/api/{}", kind.version)
    } else {
        format!("/apis/{}/{}", kind.group, kind.version)
    };
    let collection = if kind.namespaced_scope() {
        format!("{base}/namespaces/{{namespace}}/{}", kind.plural)
    } else {
        format!("{base}/{}", kind.plural)
    };
    let [object_schema, list] = super::custom::names(kind);
    let mut operations = Map::new();
    if kind.allows(Verb::List) {
        operations.insert(
            "get".to_owned(),
            builder.operation("list", LIST_PARAMETERS, None, &list),
        );
    }
    if kind.allows(Verb::Create) {
        operations.insert(
            "post".to_owned(),
            builder.operation("post", WRITE_PARAMETERS, Some(&object_schema), &object_schema),
        );
    }
    if kind.allows(Verb::DeleteCollection) {
        operations.insert(
            "delete".to_owned(),
            builder.operation(
                "deletecollection",
                &[LIST_PARAMETERS, DELETE_PARAMETERS].concat(),
                None,
                STATUS,
            ),
        );
    }
    builder.add(all, &collection, operations);
    if kind.namespaced_scope() && kind.allows(Verb::List) {
        let mut operations = Map::new();
        operations.insert(
            "get".to_owned(),
            builder.operation("list", LIST_PARAMETERS, None, &list),
        );
        builder.add(all, &format!("{base}/{}", kind.plural), operations);
    }
    if kind.allows(Verb::Get) {
        let item = format!("{collection}/{{name}}");
        builder.add(all, &item, builder.item_operations(&object_schema));
        for subresource in kind.subresources {
            let path = format!("{item}/{}", subresource.as_str());
            builder.add(
                all,
                &path,
                builder.subresource_operations(*subresource, &object_schema, wanted),
            );
        }
    }
}

const STATUS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";
const PATCH: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";
const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";

impl OperationBuilder<'_> {
    fn add(&self, all: &mut Map<String, Value>, path: &str, mut operations: Map<String, Value>) {
        if operations.is_empty() {
            return;
        }
        let mut parameters = Vec::new();
        for name in ["name", "namespace"] {
            if path.contains(&format!("{{{name}}}")) {
                let mut parameter = json!({"name": name, "in": "path", "required": true, "description": format!("{name} of the object")});
                self.set_parameter_type(&mut parameter, "string");
                parameters.push(parameter);
            }
        }
        if !parameters.is_empty() {
            operations.insert("parameters".to_owned(), Value::Array(parameters));
        }
        all.insert(path.to_owned(), Value::Object(operations));
    }

    fn set_parameter_type(&self, parameter: &mut Value, kind: &str) {
        match self.version {
            OpenApiVersion::V2 => {
                parameter["type"] = json!(kind);
                parameter["uniqueItems"] = json!(true);
            }
            OpenApiVersion::V3 => parameter["schema"] = json!({"type": kind, "uniqueItems": true}),
        }
    }

    fn operation(
        &self,
        action: &str,
        parameters: &[(&str, &str, &str)],
        body: Option<&str>,
        response_schema: &str,
    ) -> Value {
        let kind = self.kind;
        let mut query: Vec<Value> = parameters
            .iter()
            .map(|(name, kind, description)| {
                let mut parameter = json!({"name": name, "in": "query", "description": description});
                self.set_parameter_type(&mut parameter, kind);
                parameter
            })
            .collect();
        // kubectl selects its patch type from this list. Custom resources do not support strategic merge patch.
        let patch_media = &PATCH_MEDIA[..PATCH_MEDIA.len() - usize::from(kind.custom.is_some())];
        let media = ["application/json", "application/yaml"];
        let mut operation = json!({
            "description": format!("{action} {}", kind.kind),
            "tags": [format!("{}_{}", if kind.group.is_empty() { "core" } else { &kind.group }, kind.version)],
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind": {"group": kind.group, "version": kind.version, "kind": kind.kind},
        });
        match self.version {
            OpenApiVersion::V2 => {
                if let Some(body) = body {
                    query.push(
                        json!({"name": "body", "in": "body", "required": true, "schema": self.version.reference(body)}),
                    );
                }
                operation["consumes"] = if body == Some(PATCH) {
                    json!(patch_media)
                } else {
                    json!(["*/*"])
                };
                operation["produces"] = json!(media);
                operation["responses"] =
                    json!({"200": {"description": "OK", "schema": self.version.reference(response_schema)}});
            }
            OpenApiVersion::V3 => {
                if let Some(body) = body {
                    let types: &[&str] = if body == PATCH { patch_media } else { &["*/*"] };
                    let content: Map<String, Value> = types
                        .iter()
                        .map(|media| ((*media).to_owned(), json!({"schema": self.version.reference(body)})))
                        .collect();
                    operation["requestBody"] = json!({"content": content});
                }
                let content: Map<String, Value> = media
                    .iter()
                    .map(|media| {
                        (
                            (*media).to_owned(),
                            json!({"schema": self.version.reference(response_schema)}),
                        )
                    })
                    .collect();
                operation["responses"] = json!({"200": {"description": "OK", "content": content}});
            }
        }
        if !query.is_empty() {
            operation["parameters"] = Value::Array(query);
        }
        operation
    }

    fn item_operations(&self, object_schema: &str) -> Map<String, Value> {
        let mut operations = Map::new();
        let mut put = |verb: Verb, method: &str, operation: Value| {
            if self.kind.allows(verb) {
                operations.insert(method.to_owned(), operation);
            }
        };
        put(Verb::Get, "get", self.operation("get", &[], None, object_schema));
        put(
            Verb::Update,
            "put",
            self.operation("put", WRITE_PARAMETERS, Some(object_schema), object_schema),
        );
        put(
            Verb::Patch,
            "patch",
            self.operation(
                "patch",
                &[WRITE_PARAMETERS, &[FORCE]].concat(),
                Some(PATCH),
                object_schema,
            ),
        );
        put(
            Verb::Delete,
            "delete",
            self.operation("delete", DELETE_PARAMETERS, Some(DELETE_OPTIONS), STATUS),
        );
        operations
    }

    fn subresource_operations(
        &self,
        subresource: Subresource,
        object_schema: &str,
        wanted: &mut BTreeSet<String>,
    ) -> Map<String, Value> {
        let mut use_type = |name: &str| {
            wanted.insert(name.to_owned());
            schema::openapi_name(name)
        };
        let object = match subresource {
            Subresource::Scale => use_type("autoscaling.v1.Scale"),
            _ => object_schema.to_owned(),
        };
        let mut operations = Map::new();
        match subresource {
            Subresource::Binding | Subresource::Eviction | Subresource::Token => {
                let body = use_type(match subresource {
                    Subresource::Binding => "core.v1.Binding",
                    Subresource::Eviction => "policy.v1.Eviction",
                    _ => "authentication.v1.TokenRequest",
                });
                operations.insert(
                    "post".to_owned(),
                    self.operation("post", WRITE_PARAMETERS, Some(&body), &body),
                );
            }
            // These subresources are byte streams, so the document only records that the operation exists.
            Subresource::Log
            | Subresource::Exec
            | Subresource::Attach
            | Subresource::PortForward
            | Subresource::Proxy => {
                operations.insert("get".to_owned(), self.operation("connect", &[], None, STATUS));
            }
            _ => {
                operations.insert("get".to_owned(), self.operation("get", &[], None, &object));
                operations.insert(
                    "put".to_owned(),
                    self.operation("put", WRITE_PARAMETERS, Some(&object), &object),
                );
                operations.insert(
                    "patch".to_owned(),
                    self.operation("patch", &[WRITE_PARAMETERS, &[FORCE]].concat(), Some(PATCH), &object),
                );
            }
        }
        operations
    }
}

const PATCH_MEDIA: &[&str] = &[
    "application/apply-patch+yaml",
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
];

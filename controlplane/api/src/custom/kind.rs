//! Builds the [`Kind`]s of a CustomResourceDefinition.

use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use serde_json::{Value, json};

use super::definition::{Definition, Version, version_rank};
use crate::constraints::Node;
use crate::model::kind::{GroupResource, Kind, Scope, Subresource};
use crate::model::object::Object;
use crate::model::rules::{self, RequestFacts, Rules};
use crate::values::conditions::is_condition_true;
use crate::values::json::{at, has, number, or, str_field};
use crate::values::json_path;

/// One version of a definition.
#[derive(Debug)]
pub struct Custom {
    pub definition: Arc<Object>,
    pub head: Arc<Definition>,
    index: usize,
    node: OnceLock<Arc<Node>>,
}

const WITHOUT_STATUS: Rules = Rules {
    prepare_create: rules::as_given,
    prepare_update: update_generation,
    has_generation: true,
    unconditional_update: false,
    own_fields: true,
    ..Rules::PLAIN
};

const WITH_STATUS: Rules = Rules {
    prepare_create: rules::drop_status,
    prepare_update: |new, old, facts| {
        rules::keep_status(new, old, facts);
        update_generation(new, old, facts);
    },
    prepare_status: |new, old, _| {
        let sent = std::mem::replace(new, old.clone());
        rules::copy_field(new, &sent, "status");
        rules::copy_field(&mut new["metadata"], &sent["metadata"], "managedFields");
    },
    ..WITHOUT_STATUS
};

fn update_generation(new: &mut Value, old: &Value, _: &RequestFacts) {
    rules::bump_generation(new, old, rules::differ_beyond_metadata(new, old));
}

/// Returns one kind for each version of a definition, or none if the definition is not established.
pub fn kinds_of(definition: &Arc<Object>) -> Vec<Kind> {
    let Some(head) = definition
        .view::<Definition>()
        .ok()
        .filter(|head| is_condition_true(&head.status.conditions, "Established"))
    else {
        return Vec::new();
    };
    let name = |field: &str| str_field(&head.status.accepted_names, field).to_owned().into();
    let resource = GroupResource {
        group: head.spec.group.clone().into(),
        resource: str_field(&head.spec.names, "plural").to_owned().into(),
    };
    let kind_for_version = |(index, version): (usize, &Version)| Kind {
        group: resource.group.clone(),
        version: version.name.clone().into(),
        kind: name("kind"),
        plural: resource.resource.clone(),
        singular: name("singular"),
        scope: if head.spec.scope == "Cluster" {
            Scope::Cluster
        } else {
            Scope::Namespaced
        },
        subresources: match ["status", "scale"].map(|which| has(&version.subresources, which)) {
            [true, true] => &[Subresource::Status, Subresource::Scale],
            [true, false] => &[Subresource::Status],
            [false, true] => &[Subresource::Scale],
            [false, false] => &[],
        },
        stored_as: (!version.storage).then(|| resource.clone()),
        rules: if has(&version.subresources, "status") {
            WITH_STATUS
        } else {
            WITHOUT_STATUS
        },
        custom: Some(Arc::new(Custom {
            definition: Arc::clone(definition),
            head: Arc::clone(&head),
            index,
            node: OnceLock::new(),
        })),
        ..Kind::cluster("", "", "", "", "")
    };
    head.spec.versions.iter().enumerate().map(kind_for_version).collect()
}

impl Custom {
    pub fn version(&self) -> &Version {
        &self.head.spec.versions[self.index]
    }

    /// Returns this version's `openAPIV3Schema`. Parses the definition on every call.
    pub(crate) fn json_schema(&self) -> Value {
        Arc::unwrap_or_clone(self.definition.value())["spec"]["versions"][self.index]["schema"]["openAPIV3Schema"]
            .take()
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        self.node.get_or_init(|| Arc::new(Node::root(&self.json_schema())))
    }

    /// Returns whether a stored object can be served in this version without changes. An object that is older than the
    /// definition may lack defaults.
    pub fn shows_as_stored(&self, object: &Object) -> bool {
        let start = [
            r#"{"apiVersion":""#,
            &self.head.spec.group,
            "/",
            &self.version().name,
            "\"",
        ];
        object.resource_version > self.definition.resource_version
            && start
                .iter()
                .try_fold(&object.stored().0[..], |rest, part| rest.strip_prefix(part.as_bytes()))
                .is_some()
    }

    pub(crate) fn deprecation(&self, kind: &str) -> Option<String> {
        let (this_version, group) = (
            Some(self.version()).filter(|version| version.deprecated)?,
            &self.head.spec.group,
        );
        let preferred_versions = self.head.spec.versions.iter().filter(|other| {
            other.served && !other.deprecated && version_rank(&other.name) > version_rank(&this_version.name)
        });
        let advice = preferred_versions
            .max_by_key(|other| version_rank(&other.name))
            .map(|other| format!("; use {group}/{} {kind}", other.name));
        Some(this_version.deprecation_warning.clone().unwrap_or_else(|| {
            format!(
                "{group}/{} {kind} is deprecated{}",
                this_version.name,
                advice.unwrap_or_default()
            )
        }))
    }

    pub(crate) fn field(&self, object: &Value, name: &str) -> Option<String> {
        let path = self
            .version()
            .selectable_fields
            .iter()
            .map(|field| str_field(field, "jsonPath"))
            .find(|path| path.strip_prefix('.') == Some(name))?;
        Some(json_path::first(path, object).map(json_path::text).unwrap_or_default())
    }

    fn printer_columns(&self) -> &[Value] {
        static AGE: OnceLock<[Value; 1]> = OnceLock::new();
        match &*self.version().additional_printer_columns {
            [] => {
                AGE.get_or_init(|| [json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"})])
            }
            stated => stated,
        }
    }

    pub(crate) fn columns(&self) -> Vec<Value> {
        let column_definition = |column: &Value| {
            json!({
                "name": column["name"], "type": column["type"], "format": str_field(column, "format"),
                "description": or(str_field(column, "description"), str_field(column, "jsonPath")), "priority": number(column, "priority"),
            })
        };
        std::iter::once(rules::NAME_COLUMN.to_json())
            .chain(self.printer_columns().iter().map(column_definition))
            .collect()
    }

    pub(crate) fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let cell = |column: &Value| match (
            str_field(column, "type"),
            json_path::first(str_field(column, "jsonPath"), object).unwrap_or(&Value::Null),
        ) {
            ("date", Value::String(time)) => crate::values::age::since(time, now).into(),
            ("string", value) if !value.is_null() => json_path::text(value).into(),
            ("integer" | "number", value @ Value::Number(_)) | ("boolean", value @ Value::Bool(_)) => value.clone(),
            _ => Value::Null,
        };
        std::iter::once(at(object, "/metadata/name").into())
            .chain(self.printer_columns().iter().map(cell))
            .collect()
    }
}

//! CustomResourceDefinition and APIService. [`crate::custom`] implements the behaviour of definitions.

use jiff::Timestamp;
use serde_json::Value;

use crate::custom::{new_schemas, status, validate};
use crate::kinds::row::{CREATED_COLUMN, STATUS, cells, cluster, first_true_condition, join_or};
use crate::model::kind::Kind;
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, NameRule, Rules, count_generation, drop_status};
use crate::values::age::age;
use crate::values::conditions::HasConditions;
use crate::values::json::{at, count, ensure_object, fill, flag, has, items, str_field, texts, unset};
use crate::values::problem::{Path, Problems};

pub(crate) const CATEGORIES: &[&str] = &["api-extensions"];

pub(crate) fn kinds() -> Vec<Kind> {
    vec![
        Kind {
            short_names: &["crd", "crds"],
            categories: CATEGORIES,
            subresources: STATUS,
            ..cluster("apiextensions.k8s.io/v1", "CustomResourceDefinition", DEFINITION)
        },
        Kind {
            categories: CATEGORIES,
            subresources: STATUS,
            ..cluster("apiregistration.k8s.io/v1", "APIService", API_SERVICE)
        },
    ]
}

const DEFINITION: Rules = Rules {
    default: |definition| {
        let names = ensure_object(ensure_object(definition, "spec"), "names");
        if let Some(kind) = names["kind"]
            .as_str()
            .filter(|kind| !kind.is_empty())
            .map(str::to_owned)
        {
            fill(names, "singular", kind.to_lowercase());
            fill(names, "listKind", kind + "List");
        }
        if let Some(conversion) = definition.pointer_mut("/spec/conversion")
            && !has(&conversion["webhook"], "clientConfig")
            && count(&conversion["webhook"], "conversionReviewVersions") == 0
        {
            unset(conversion, "webhook");
        }
    },
    prepare_create: |definition, facts| {
        drop_status(definition, facts);
        status::record_stored_version(definition);
    },
    prepare_update: |new, old, facts| {
        count_generation(new, old, facts);
        status::record_stored_version(new);
    },
    parts: Some(&[
        (
            "apiextensions.v1.CustomResourceDefinition",
            |definition, _, problems| validate::definition(definition, problems),
        ),
        ("apiextensions.v1.CustomResourceDefinitionSpec", validate::spec),
        ("apiextensions.v1.CustomResourceDefinitionNames", validate::kind_names),
        ("apiextensions.v1.CustomResourceSubresourceScale", validate::scale),
        ("apiextensions.v1.CustomResourceConversion", validate::conversion),
    ]),
    validate_create: |definition, problems| new_schemas::validate(definition, &Value::Null, problems),
    validate_update: |new, old, problems| {
        new_schemas::validate(new, old, problems);
        let [plural, before] = [new, old].map(|definition| at(definition, "/spec/names/plural"));
        if plural != before {
            problems.invalid(&Path::new("spec.names.plural"), plural, "field is immutable");
        }
        let [kind, before] = [new, old].map(|definition| at(definition, "/spec/names/kind"));
        if kind != before && first_true_condition(old, &["Established"]).is_some() {
            problems.invalid(&Path::new("spec.names.kind"), kind, "field is immutable");
        }
    },
    has_generation: true,
    unconditional_update: false,
    columns: &[
        NAME_COLUMN,
        Column::text("Scope"),
        Column::text("Versions"),
        CREATED_COLUMN,
        Column::wide("Group", "string", ""),
        Column::wide("Kind", "string", ""),
        Column::wide("ShortNames", "string", ""),
        Column::wide("Established", "boolean", ""),
    ],
    cells: definition_cells,
    ..Rules::PLAIN
};

const API_SERVICE: Rules = Rules {
    parts: Some(&[]),
    prepare_create: |service, facts| {
        drop_status(service, facts);
        if service["spec"]["service"].is_null() {
            service["status"] = serde_json::json!({"conditions": [{
                "type": "Available", "status": "True", "lastTransitionTime": crate::decode::time_text(facts.now),
                "reason": "Local", "message": "Local APIServices are always available",
            }]});
        }
    },
    validate_create: validate_api_service_name,
    validate_update: |new, old, problems| {
        if new["spec"] != old["spec"] {
            validate_api_service_name(new, problems);
        }
    },
    name: NameRule::PathSegment,
    unconditional_update: false,
    columns: &[
        NAME_COLUMN,
        Column::text("Service"),
        Column::text("Available"),
        AGE_COLUMN,
    ],
    cells: |object, now| {
        let service = object["spec"]
            .get("service")
            .map(|service| format!("{}/{}", str_field(service, "namespace"), str_field(service, "name")));
        let available = object
            .condition("Available")
            .map(|condition| match str_field(condition, "status") {
                "True" => "True".to_owned(),
                other => format!("{other} ({})", str_field(condition, "reason")),
            });
        cells![
            object,
            service.as_deref().unwrap_or("Local"),
            available.as_deref().unwrap_or("Unknown"),
            age(object, now)
        ]
    },
    ..Rules::PLAIN
};

fn validate_api_service_name(service: &Value, problems: &mut Problems) {
    let (name, wanted) = (
        at(service, "/metadata/name"),
        format!("{}.{}", at(service, "/spec/version"), at(service, "/spec/group")),
    );
    if at(service, "/spec/group").is_empty() && at(service, "/spec/version") != "v1" {
        problems.required(&Path::new("spec.group"), "only v1 may have an empty group");
    }
    if name != wanted {
        problems.invalid(
            &Path::new("metadata.name"),
            name,
            format!("must be `spec.version+\".\"+spec.group`: {wanted:?}"),
        );
    }
}

fn definition_cells(definition: &Value, _: Timestamp) -> Vec<Value> {
    let spec = &definition["spec"];
    let served = items(spec, "versions").filter(|version| flag(version, "served"));
    let mut versions: Vec<String> = served
        .map(|version| str_field(version, "name").to_owned() + if flag(version, "storage") { "(storage)" } else { "" })
        .collect();
    versions.sort();
    cells![
        definition,
        str_field(spec, "scope"),
        versions.join(","),
        at(definition, "/metadata/creationTimestamp"),
        str_field(spec, "group"),
        at(spec, "/names/kind"),
        join_or(texts(&spec["names"], "shortNames"), ""),
        first_true_condition(definition, &["Established"]).is_some()
    ]
}

//! The rules of StorageClasses and VolumeAttributesClasses.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::source::require;
use crate::contracts::{kept, volumes};
use crate::kinds::field::Field;
use crate::kinds::{node_labels, own_annotations};
use crate::values::json::{count, has, set};
use crate::values::names;
use crate::values::problem::{Path, Problems};

const PARAMETERS_MAX: usize = 512;
const MAP_BYTES_MAX: usize = 256 << 10;

pub(super) fn default(class: &mut Value) {
    for (field, value) in [("reclaimPolicy", "Delete"), ("volumeBindingMode", "Immediate")] {
        if !has(class, field) {
            set(class, field, value);
        }
    }
}

/// Checks how long a class of the built-in provisioner keeps the data of deleted claims.
fn check_keep_time(class: &Value, problems: &mut Problems) {
    if let Some(text) = class["parameters"][kept::TIME_PARAMETER].as_str()
        && kept::parse_time(text).is_none()
    {
        let path = Path::new("parameters").key(kept::TIME_PARAMETER);
        problems.invalid(&path, text, format!("must be {}", kept::TIME_FORM));
    }
}

pub(super) fn validate(class: &Value, problems: &mut Problems) {
    if class["provisioner"] == volumes::BUILT_IN {
        check_keep_time(class, problems);
    }
    let class = Field::root(class);
    check_provisioner(class.get("provisioner"), problems);
    check_parameters(class, problems);
    if !class.get("reclaimPolicy").text().is_empty() {
        class.get("reclaimPolicy").check_one_of(&["Delete", "Retain"], problems);
    }
    class
        .get("volumeBindingMode")
        .check_one_of(&["Immediate", "WaitForFirstConsumer"], problems);
    let mut terms = BTreeSet::new();
    for term in class.items("allowedTopologies") {
        let labels = validate_topology(term, problems);
        // Kubernetes reports an empty term as a duplicate too.
        if labels.is_empty() || !terms.insert(labels) {
            problems.duplicate(&term.path().child("matchLabelExpressions"), "");
        }
    }
}

/// Validates a term of `allowedTopologies`, and returns the values that it allows for each label.
fn validate_topology<'v>(term: Field<'v, '_>, problems: &mut Problems) -> BTreeMap<&'v str, BTreeSet<&'v str>> {
    let mut labels = BTreeMap::new();
    for expression in term.items("matchLabelExpressions") {
        let (key, mut values) = (expression.get("key"), BTreeSet::new());
        require(expression, &["values"], problems);
        expression
            .items("values")
            .for_each(|value| value.check_unique(&mut values, problems));
        key.check_format(names::qualified_name, problems);
        if labels.insert(key.text(), values).is_some() {
            problems.duplicate(&key.path(), key.text());
        }
    }
    labels
}

fn check_provisioner(name: Field<'_, '_>, problems: &mut Problems) {
    Field::at(&name.text().to_lowercase().into(), &name.path()).check_required(names::qualified_name, problems);
}

fn check_parameters(class: Field<'_, '_>, problems: &mut Problems) {
    let parameters = class.get("parameters");
    if count(class.value, "parameters") > PARAMETERS_MAX {
        return problems.too_long(&parameters.path(), PARAMETERS_MAX);
    }
    if has(parameters.value, "") {
        problems.invalid(&parameters.path(), "", "field can not be empty.");
    }
    check_map_size(class, "parameters", problems);
}

pub(super) fn check_map_size(holder: Field<'_, '_>, name: &str, problems: &mut Problems) {
    let bytes: usize = holder
        .entries(name)
        .map(|(key, value)| key.len() + value.text().len())
        .sum();
    if bytes > MAP_BYTES_MAX {
        problems.too_long(&holder.path().child(name), MAP_BYTES_MAX);
    }
}

pub(super) fn validate_update(new: &Value, old: &Value, problems: &mut Problems) {
    own_annotations::validate("StorageClass", new, old, problems);
    let immutable = ["parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"];
    Field::root(new).check_unchanged(old, &immutable, problems);
}

pub(super) fn warnings(class: &Value) -> Vec<String> {
    let (class, mut warnings) = (Field::root(class), kept::annotation_warnings(class));
    for term in class.items("allowedTopologies") {
        for expression in term.items("matchLabelExpressions") {
            let key = expression.get("key");
            warnings
                .extend(node_labels::node_label_deprecation(key.text()).map(|why| format!("{}: {why}", key.path())));
        }
    }
    warnings
}

pub(super) fn validate_attributes_class(class: &Value, problems: &mut Problems) {
    check_provisioner(Field::of(class, "driverName"), problems);
    check_parameters(Field::root(class), problems);
    if count(class, "parameters") == 0 {
        problems.required(&Path::new("parameters"), "must contain at least one key/value pair");
    }
}

pub(super) fn validate_attributes_class_update(new: &Value, old: &Value, problems: &mut Problems) {
    for field in ["driverName", "parameters"]
        .into_iter()
        .filter(|field| new[field] != old[field])
    {
        problems.forbidden(&Path::new(field), format!("updates to {field} are forbidden."));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_time_to_keep_data_must_be_a_duration() {
        for (time, is_valid) in [("0", true), ("7d", true), ("-1h", false), ("a day", false)] {
            let parameter = json!({"parameters": {kept::TIME_PARAMETER: time}});
            let annotation = json!({"metadata": {"annotations": {kept::TIME_ANNOTATION: time}}});
            for mut class in [parameter, annotation] {
                class["provisioner"] = json!(volumes::BUILT_IN);
                let mut problems = Problems::default();
                check_keep_time(&class, &mut problems);
                own_annotations::validate("StorageClass", &class, &Value::Null, &mut problems);
                assert_eq!(problems.is_empty(), is_valid, "{class}");
            }
        }
    }
}

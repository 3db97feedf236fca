//! Lease.

use serde_json::Value;

use crate::contracts::{departure, scale_to_zero};
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, Rules, as_given, as_given_update};
use crate::values::age;
use crate::values::json::{has, number, str_field};
use crate::values::problem::{Path, Problems};

/// The rules for Leases.
pub const RULES: Rules = Rules {
    prepare_create: as_given,
    prepare_update: as_given_update,
    validate,

    columns: &[
        NAME_COLUMN,
        Column::new("Holder", "string", "The identity of the lease's holder."),
        AGE_COLUMN,
    ],
    cells: |object, now| {
        vec![
            crate::kinds::text(object, &["metadata", "name"]).into(),
            str_field(&object["spec"], "holderIdentity").into(),
            age::age(object, now).into(),
        ]
    },
    create_on_update: true,
    unconditional_update: false,
    volatile,
    ..Rules::PLAIN
};

/// Returns whether a change is only a renewal, which updates the time and the holder's status annotations. Changes to
/// the holder or the duration must be durable.
fn volatile(before: Option<&Value>, after: Option<&Value>) -> bool {
    let (Some(before), Some(after)) = (before, after) else {
        return false;
    };
    durable_fields(before) == durable_fields(after)
}

fn durable_fields(lease: &Value) -> Value {
    let mut durable = lease.clone();
    let fields: [(&[&str], &[&str]); 3] = [
        (&["spec"], &["renewTime"]),
        (&["metadata"], &["managedFields", "resourceVersion"]),
        (
            &["metadata", "annotations"],
            &[departure::APPLIED, scale_to_zero::REPORT],
        ),
    ];
    for (parent, names) in fields {
        let parent = parent.iter().try_fold(&mut durable, |value, name| value.get_mut(name));
        if let Some(parent) = parent.and_then(Value::as_object_mut) {
            parent.retain(|name, _| !names.contains(&name.as_str()));
        }
    }
    durable
}

fn validate(lease: &Value, problems: &mut Problems) {
    let (spec, path) = (&lease["spec"], Path::new("spec"));
    if has(spec, "leaseDurationSeconds") && number(spec, "leaseDurationSeconds") <= 0 {
        problems.invalid(
            &path.child("leaseDurationSeconds"),
            number(spec, "leaseDurationSeconds"),
            "must be greater than 0",
        );
    }
    if has(spec, "leaseTransitions") && number(spec, "leaseTransitions") < 0 {
        problems.invalid(
            &path.child("leaseTransitions"),
            number(spec, "leaseTransitions"),
            "must be greater than or equal to 0",
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_renewal_is_volatile() {
        let old_lease = json!({
            "metadata": {"name": "n1", "uid": "u", "resourceVersion": "7", "annotations": {departure::APPLIED: "5", "kept": "yes"}},
            "spec": {"holderIdentity": "n1", "leaseDurationSeconds": 4, "renewTime": "2026-01-01T00:00:00.000000Z"},
        });
        let is_volatile_change = |path: &str, value: Value| {
            let mut lease = old_lease.clone();
            *lease.pointer_mut(path).unwrap() = value;
            volatile(Some(&old_lease), Some(&lease))
        };
        assert!(is_volatile_change(
            "/spec/renewTime",
            json!("2026-01-01T00:00:01.000000Z")
        ));
        assert!(is_volatile_change("/metadata/resourceVersion", json!("8")));
        assert!(is_volatile_change(
            "/metadata/annotations/trierarch.io~1services-applied",
            json!("6")
        ));
        assert!(!is_volatile_change("/metadata/annotations/kept", json!("no")));
        assert!(!is_volatile_change("/spec/holderIdentity", json!("n2")));
        assert!(!is_volatile_change("/spec/leaseDurationSeconds", json!(5)));
        assert!(!volatile(None, Some(&old_lease)));
        assert!(!volatile(Some(&old_lease), None));
        let mut first = old_lease.clone();
        first["metadata"]["managedFields"] = json!([{"manager": "agent", "time": "2026-01-01T00:00:01Z"}]);
        assert!(volatile(Some(&old_lease), Some(&first)));
    }
}

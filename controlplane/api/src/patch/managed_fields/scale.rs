//! Translates the ownership of `spec.replicas` between the `scale` subresource and its parent object.

use serde_json::Value;

use super::{Managers, Owned};
use crate::patch::merge::field_set::FieldSet;

pub use crate::deprecated::managed_fields_scale::*;

/// The API version of every Scale object.
pub const API_VERSION: &str = "autoscaling/v1";

/// The path of the replica count in a Scale and in every built-in kind.
pub(crate) const REPLICAS: &[&str] = &["spec", "replicas"];

fn owns(owned: &Owned, path: &[&str]) -> bool {
    owned.fields.intersects(&FieldSet::of_fields(&[path]))
}

/// Returns the Scale's `managedFields`: the parent's managers that own its replica count.
///
/// The parent's replica count is at `path`.
pub fn of_parent_at(parent: Option<&Value>, api_version: &str, path: &[&str]) -> Option<Value> {
    let mut managers = Managers::parse(parent).ok()?;
    managers.remove_other_groups(api_version);
    managers.0.retain(|_, owned| owns(owned, path));
    for owned in managers.0.values_mut() {
        owned.api_version = API_VERSION.to_owned();
        owned.fields = FieldSet::of_fields(&[REPLICAS]);
    }
    managers.to_value()
}

/// Returns the parent's `managedFields` after a write to its `scale` subresource.
///
/// The parent's replica count is at `path`.
pub fn to_parent_at(parent: Option<&Value>, scale: Option<&Value>, api_version: &str, path: &[&str]) -> Option<Value> {
    let mut managers = Managers::parse(parent).unwrap_or_default();
    let mut scale_managers = Managers::parse(scale).unwrap_or_default();
    managers.remove_other_groups(api_version);
    scale_managers.0.retain(|_, owned| owns(owned, REPLICAS));
    managers.0.retain(|id, owned| {
        let mut scale_id = id.clone();
        if !scale_id.api_version.is_empty() {
            scale_id.api_version = API_VERSION.to_owned();
        }
        if owns(owned, path) && scale_managers.0.remove(&scale_id).is_none() {
            owned.fields.subtract(&FieldSet::of_fields(&[path]));
        }
        !owned.fields.is_empty()
    });
    for (mut id, _) in scale_managers.0 {
        if !id.api_version.is_empty() {
            id.api_version = api_version.to_owned();
        }
        let empty_entry = Owned {
            api_version: api_version.to_owned(),
            time: None,
            fields: FieldSet::default(),
        };
        managers
            .0
            .entry(id)
            .or_insert(empty_entry)
            .fields
            .unite(&FieldSet::of_fields(&[path]));
    }
    managers.to_value()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn entry(manager: &str, operation: &str, version: &str, subresource: &str, fields: Value) -> Value {
        let mut entry = json!({"manager": manager, "operation": operation, "apiVersion": version, "fieldsType": "FieldsV1", "fieldsV1": fields});
        if !subresource.is_empty() {
            entry["subresource"] = subresource.into();
        }
        entry
    }

    #[test]
    fn scaling_takes_ownership_of_replicas_only() {
        let parent = json!([
            entry(
                "one",
                "Apply",
                "apps/v1",
                "",
                json!({"f:spec": {"f:replicas": {}, "f:selector": {}}})
            ),
            entry("two", "Update", "apps/v1", "", json!({"f:spec": {"f:paused": {}}})),
        ]);
        let scale = of_parent_at(Some(&parent), "apps/v1", REPLICAS).unwrap();
        assert_eq!(
            scale,
            json!([entry(
                "one",
                "Apply",
                "autoscaling/v1",
                "",
                json!({"f:spec": {"f:replicas": {}}})
            )])
        );
        // Ownership is unchanged.
        assert_eq!(
            to_parent_at(Some(&parent), Some(&scale), "apps/v1", REPLICAS).unwrap(),
            parent
        );
        let after_takeover = json!([entry(
            "scaler",
            "Update",
            "autoscaling/v1",
            "scale",
            json!({"f:spec": {"f:replicas": {}}})
        )]);
        assert_eq!(
            to_parent_at(Some(&parent), Some(&after_takeover), "apps/v1", REPLICAS).unwrap(),
            json!([
                entry("one", "Apply", "apps/v1", "", json!({"f:spec": {"f:selector": {}}})),
                entry(
                    "scaler",
                    "Update",
                    "apps/v1",
                    "scale",
                    json!({"f:spec": {"f:replicas": {}}})
                ),
                entry("two", "Update", "apps/v1", "", json!({"f:spec": {"f:paused": {}}})),
            ])
        );
    }

    #[test]
    fn an_updater_that_owned_the_replicas_keeps_its_entry() {
        let parent = json!([entry(
            "two",
            "Update",
            "apps/v1",
            "",
            json!({"f:spec": {"f:paused": {}, "f:replicas": {}}})
        )]);
        let scale = of_parent_at(Some(&parent), "apps/v1", REPLICAS).unwrap();
        assert_eq!(
            to_parent_at(Some(&parent), Some(&scale), "apps/v1", REPLICAS).unwrap(),
            parent
        );
    }
}

//! Decides how `managedFields` change when an object moves from client-side to server-side apply.
//!
//! While the client-side manager shares a field, removing that field from the file has no effect. Such a manager is
//! recognised by its ownership of the last-applied annotation.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use trierarch_api::json::{at, items};
use trierarch_api::merge::field_set::FieldSet;

use crate::last_applied::{self, ANNOTATION};

/// Returns the object to apply so that the annotation has an owner after the migration, unless it has one already.
pub fn annotation_claim(live: &Value) -> Option<Value> {
    if !annotation_owners(live, "Apply").is_empty() {
        return None;
    }

    let text = last_applied::text(live)?;
    let metadata = &live["metadata"];
    let mut claim = json!({"apiVersion": live["apiVersion"], "kind": live["kind"]});
    claim["metadata"] = json!({"name": metadata["name"], "annotations": {ANNOTATION: text}});
    if let Some(namespace) = metadata.get("namespace") {
        claim["metadata"]["namespace"] = namespace.clone();
    }
    Some(claim)
}

/// Returns the JSON patch that gives the fields of client-side managers to `manager`, if there are any.
pub fn ownership_patch(live: &Value, manager: &str) -> anyhow::Result<Option<Value>> {
    let owners = annotation_owners(live, "Update");
    let (retired, mut entries): (Vec<Value>, Vec<Value>) = items(&live["metadata"], "managedFields")
        .cloned()
        .partition(|entry| is_main(entry, "Update") && owners.contains(at(entry, "/manager")));
    let Some(first) = retired.first() else { return Ok(None) };

    let position = entries
        .iter()
        .position(|entry| is_main(entry, "Apply") && entry["manager"] == manager)
        .unwrap_or(entries.len());
    if position == entries.len() {
        entries.push(first.clone());
    }

    let successor = &mut entries[position];
    let mut fields = fields_of(successor)?;
    // The paths of another API version may mean other fields.
    for entry in retired
        .iter()
        .filter(|entry| entry["apiVersion"] == successor["apiVersion"])
    {
        fields.unite(&fields_of(entry)?);
    }
    successor["fieldsV1"] = fields.to_value();
    successor["manager"] = json!(manager);
    successor["operation"] = json!("Apply");

    Ok(Some(json!([
        {"op": "replace", "path": "/metadata/managedFields", "value": entries},
        {"op": "replace", "path": "/metadata/resourceVersion", "value": live["metadata"]["resourceVersion"]},
    ])))
}

fn fields_of(entry: &Value) -> anyhow::Result<FieldSet> {
    FieldSet::parse(&entry["fieldsV1"]).map_err(anyhow::Error::msg)
}

/// Returns whether the entry records this operation on the object itself, and not on a subresource.
fn is_main(entry: &Value, operation: &str) -> bool {
    entry["operation"] == operation && at(entry, "/subresource").is_empty()
}

fn annotation_owners<'a>(live: &'a Value, operation: &str) -> BTreeSet<&'a str> {
    let key = format!("f:{ANNOTATION}");
    items(&live["metadata"], "managedFields")
        .filter(|entry| entry["operation"] == operation)
        .filter(|entry| entry["fieldsV1"]["f:metadata"]["f:annotations"][&key].is_object())
        .map(|entry| at(entry, "/manager"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_of_the_annotation_loses_its_fields() {
        let key = format!("f:{ANNOTATION}");
        let mut fields = json!({"f:metadata": {"f:annotations": {key: {}}}, "f:old": {}});
        let other = json!({"manager": "operator", "operation": "Update", "fieldsV1": {"f:other": {}}});
        let mut live = last_applied::with_annotation(&json!({}));
        live["metadata"]["managedFields"] = json!([
            {"manager": "ci", "operation": "Update", "fieldsV1": fields},
            {"manager": "ci", "operation": "Apply", "fieldsV1": {"f:new": {}}},
            other,
        ]);
        assert!(annotation_claim(&live).is_some());

        let entries = ownership_patch(&live, "ci").unwrap().unwrap()[0]["value"].clone();
        fields["f:new"] = json!({});
        assert_eq!(
            entries,
            json!([{"manager": "ci", "operation": "Apply", "fieldsV1": fields}, other])
        );

        live["metadata"]["managedFields"] = entries;
        assert_eq!(ownership_patch(&live, "ci").unwrap(), None);
        assert_eq!(annotation_claim(&live), None);
    }
}

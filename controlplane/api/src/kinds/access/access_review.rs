//! Validates the selectors of SubjectAccessReviews and their variants.

use serde_json::Value;

use crate::kinds::field::Field;
use crate::values::names;
use crate::values::problem::Problems;

/// Validates the field and label selectors of a review. Unknown operators are allowed, because a newer server may send
/// them.
pub fn validate_selectors(review: &Value, problems: &mut Problems) {
    let attributes = Field::of(review, "spec.resourceAttributes");
    for name in ["fieldSelector", "labelSelector"] {
        let Some(selector) = attributes.find(name) else {
            continue;
        };
        let (raw, requirements) = (selector.get("rawSelector"), selector.get("requirements"));
        match (raw.text().len(), requirements.count()) {
            (0, 0) => {
                let why = format!(
                    "when {} is specified, requirements or rawSelector is required",
                    selector.path()
                );
                requirements.required(&why, problems);
            }
            (1.., 1..) => raw.invalid("may not specified at the same time as requirements", problems),
            _ => {}
        }
        for requirement in selector.items("requirements") {
            let (key, values) = (requirement.get("key"), requirement.get("values"));
            match (requirement.get("operator").text(), values.count()) {
                ("In" | "NotIn", 0) => {
                    values.required("must be specified when `operator` is 'In' or 'NotIn'", problems)
                }
                ("Exists" | "DoesNotExist", 1..) => values.forbidden(
                    "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
                    problems,
                ),
                _ => {}
            }
            if name == "labelSelector" {
                key.check_format(names::qualified_name, problems);
                requirement
                    .items("values")
                    .for_each(|value| value.check_format(names::label_value, problems));
            } else if key.text().is_empty() {
                key.required("must be specified", problems);
            }
        }
    }
}

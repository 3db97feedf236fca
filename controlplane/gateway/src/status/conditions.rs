//! Merges our conditions into a stored status.

use serde_json::{Value, json};
use trierarch_api::json::{items, number, str_field};

use crate::fields::Problem;
use crate::input::CONTROLLER_NAME;

/// The types that we set only while they are true.
const TRANSIENT_TYPES: [&str; 2] = ["PartiallyInvalid", "OverlappingTLSConfig"];
/// Messages quote the object, and a route repeats them for each parent.
const MESSAGE_CHARS_MAX: usize = 1024;

#[derive(Clone)]
pub(super) struct Condition {
    kind: &'static str,
    status: &'static str,
    reason: &'static str,
    message: String,
}

impl Condition {
    pub(super) fn new(kind: &'static str, status: &'static str, reason: &'static str, message: &str) -> Self {
        Self {
            kind,
            status,
            reason,
            message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
        }
    }

    /// Returns a condition that is true unless there is a problem.
    pub(super) fn unless(kind: &'static str, problem: Option<&Problem>) -> Self {
        match problem {
            Some(problem) => Self::new(kind, "False", problem.reason, &problem.message),
            None => Self::new(kind, "True", kind, ""),
        }
    }
}

/// Writes the conditions of one object.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) object: &'a Value,
    pub(super) now: &'a str,
}

impl Writer<'_> {
    /// Returns `stored` as an object with these conditions. Other fields and types, and their order, are kept.
    pub(super) fn merge(self, stored: &Value, conditions: &[Condition]) -> Value {
        let mut merged = Vec::from_iter(items(stored, "conditions").cloned());
        merged.retain(|old| {
            let kind = str_field(old, "type");
            !TRANSIENT_TYPES.contains(&kind) || conditions.iter().any(|new| new.kind == kind)
        });
        for condition in conditions {
            let old = merged.iter_mut().find(|old| old["type"] == condition.kind);
            let unchanged = old.as_ref().filter(|old| old["status"] == condition.status);
            let new = json!({
                "type": condition.kind,
                "status": condition.status,
                "reason": condition.reason,
                "message": condition.message,
                "observedGeneration": number(&self.object["metadata"], "generation"),
                "lastTransitionTime": unchanged.and_then(|old| old["lastTransitionTime"].as_str()).unwrap_or(self.now),
            });
            match old {
                Some(old) => *old = new,
                None => merged.push(new),
            }
        }
        with_field(stored, "conditions", merged.into())
    }

    /// Returns the status with our entries in `list` replaced by `wanted`, whose references are stored under `key`.
    /// Entries keep their order, so that two controllers do not keep rewriting the list.
    pub(super) fn merge_entries(
        self,
        (list, key): (&str, &str),
        limit: usize,
        wanted: impl Iterator<Item = (Value, Vec<Condition>)>,
    ) -> Value {
        let stored = &self.object["status"];
        let wanted = Vec::from_iter(wanted.take(limit));
        let is_ours = |entry: &Value| entry["controllerName"] == CONTROLLER_NAME;
        if wanted.is_empty() && !items(stored, list).any(is_ours) {
            return stored.clone();
        }
        let mut entries = Vec::from_iter(items(stored, list).cloned());
        entries.retain(|entry| !is_ours(entry) || wanted.iter().any(|(reference, _)| entry[key] == *reference));
        for (reference, conditions) in wanted {
            if let Some(entry) = entries
                .iter_mut()
                .find(|entry| is_ours(entry) && entry[key] == reference)
            {
                *entry = self.merge(entry, &conditions);
            } else if entries.len() < limit {
                entries.push(self.merge(&json!({key: reference, "controllerName": CONTROLLER_NAME}), &conditions));
            }
        }
        with_field(stored, list, entries.into())
    }
}

fn with_field(object: &Value, key: &str, value: Value) -> Value {
    let mut fields = object.as_object().cloned().unwrap_or_default();
    fields.insert(key.to_owned(), value);
    fields.into()
}

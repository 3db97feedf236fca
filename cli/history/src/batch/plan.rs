//! Decides what is written to take back changes of several objects, and which later changes that would overwrite.

use std::collections::BTreeMap;

use serde_json::Value;
use trierarch_api::json::at;

use crate::changes::record::Record;
use crate::content::{apply_difference, is_same, is_terminating};
use crate::error::Error;
use crate::namespace::{self, Stage};
use crate::plan::Plan;
use crate::target::Target;
use crate::{command, helm, managers, safeguards};

/// The first and the last of the changes of one object that are taken back.
struct Span<'a> {
    first: &'a Record,
    last: &'a Record,
}

/// Adds the steps that take back `undone`, and returns the conflicts with `others`. `objects` has the current objects.
pub(super) fn add_steps(
    plan: &mut Plan,
    undone: &[Record],
    others: &[Record],
    objects: &BTreeMap<Target, Option<Value>>,
) -> Result<Vec<String>, Error> {
    let is_release = |object: &Option<Value>| object.as_ref().and_then(helm::status).is_some();
    // The record of an upgrade stays, so the earlier records must stay superseded.
    let is_upgrade = undone
        .iter()
        .any(|record| record.before.is_none() && is_release(&record.after));
    let (mut conflicts, mut created, mut controlled) = (Vec::new(), Vec::new(), 0);
    for span in spans(undone) {
        let target = &span.first.target;
        let current = objects.get(target).and_then(Option::as_ref);
        let Some(wanted) = &span.first.before else {
            created.extend(current.map(|_| target.to_string()));
            continue;
        };
        if current.is_some_and(is_terminating) && !namespace::is_created_by_controller(wanted) {
            return Err(Error::Terminating(target.clone()));
        }
        let later = || {
            others
                .iter()
                .filter(|other| other.target == *target && other.revision > span.first.revision)
        };
        match (&span.last.after, current) {
            (Some(_), Some(_)) if is_upgrade && is_release(&span.first.before) => {}
            (None, _) if namespace::is_created_by_controller(wanted) => controlled += 1,
            (Some(changed), Some(current)) => {
                plan.warnings.extend(safeguards::move_advice(wanted, changed));
                let after = apply_difference(changed, wanted, current);
                if !is_same(&after, current) {
                    let is_superseded =
                        |other: &Record| other.revision > span.last.revision && is_same(current, changed);
                    let mut overwritten =
                        later().filter(|other| !is_superseded(other) && overlaps(other, changed, wanted, current));
                    conflicts.extend(overwritten.next_back().map(conflict));
                    plan.update(target, current, managers::with_those_of(wanted, after));
                }
            }
            (None, Some(current))
                if namespace::is_default_account(target) && namespace::is_unmodified_account(current) =>
            {
                let after = apply_difference(current, wanted, current);
                plan.update(target, current, managers::with_those_of(wanted, after));
            }
            (None, Some(current)) => {
                if !is_same(current, wanted) {
                    plan.warnings
                        .push(format!("{target} exists again, and is left as it is."));
                }
                let former_volume = wanted["spec"]["volumeName"].as_str();
                let is_restored = |name: &str| {
                    [name, trierarch_api::kept::name_for(name).as_str()]
                        .iter()
                        .any(|name| current["spec"]["volumeName"] == *name)
                };
                if former_volume.is_some_and(|name| !is_restored(name)) {
                    plan.warnings.extend(command::replaced_claim_advice(target));
                }
            }
            (Some(_), None) if namespace::is_created_by_controller(wanted) => controlled += 1,
            (changed, None) => {
                if let Some(other) = later().next_back() {
                    conflicts.push(conflict(other));
                } else if changed.is_some() {
                    conflicts.push(format!("{target} has been deleted since."));
                }
                namespace::add_deleted(plan, target, &span.deleted_version(wanted));
            }
        }
    }
    if !created.is_empty() {
        plan.warnings.push(format!(
            "These objects were created and stay, because undo never deletes: {}.",
            created.join(", ")
        ));
    }
    if controlled > 0 {
        plan.warnings.push(format!(
            "Objects that controllers had created ({controlled}) are left for them to create again."
        ));
    }
    Ok(conflicts)
}

/// Returns the span of each object, in the order in which the objects are written.
fn spans(undone: &[Record]) -> Vec<Span<'_>> {
    let mut spans = BTreeMap::new();
    for record in undone {
        let span = spans.entry(&record.target).or_insert(Span {
            first: record,
            last: record,
        });
        span.last = record;
    }
    let mut spans: Vec<Span<'_>> = spans.into_values().collect();
    spans.sort_by_cached_key(|Span { first, .. }| {
        let created = first
            .before
            .as_ref()
            .map(|object| at(object, "/metadata/creationTimestamp").to_owned());
        // A claim binds to its volume only if that exists.
        (Stage::of(&first.target), first.target.namespace.is_some(), created)
    });
    spans
}

impl Span<'_> {
    /// Returns the content of `wanted`, with the assigned fields and the status that the object had last.
    fn deleted_version(&self, wanted: &Value) -> Value {
        let latest = self.last.after.as_ref().or(self.last.before.as_ref()).unwrap_or(wanted);
        let mut version = apply_difference(latest, wanted, latest);
        safeguards::keep_directory_state(latest, &mut version);
        managers::with_those_of(wanted, version)
    }
}

/// Returns whether another change and the return from `changed` to `wanted` affect the same field, in which case the
/// result depends on their order.
fn overlaps(other: &Record, changed: &Value, wanted: &Value, current: &Value) -> bool {
    let (Some(before), Some(after)) = (&other.before, &other.after) else {
        return true;
    };
    let undo = |object: &Value| apply_difference(changed, wanted, object);
    let repeat = |object: &Value| apply_difference(before, after, object);
    !is_same(&undo(&repeat(current)), &repeat(&undo(current)))
}

fn conflict(other: &Record) -> String {
    let Record {
        target,
        author,
        revision,
        ..
    } = other;
    let verb = if other.after.is_some() { "changed" } else { "deleted" };
    format!("{target} was {verb} later by {author:?}, at revision {revision}.")
}

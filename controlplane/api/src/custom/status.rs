//! Computes the status of a CustomResourceDefinition: its accepted names and whether it is established. This is part of
//! the write, so clients need not wait for a controller.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::definition::Definition;
use super::{DEFINITIONS, FINALIZER};
pub use crate::deprecated::custom_status::*;
use crate::model::kind::Registry;
use crate::model::rules::copy_field;
use crate::model::snapshot::Snapshot;
use crate::values::conditions::is_condition_true;
use crate::values::json::{at, ensure_object, items, push, str_field, texts};
use crate::values::names;

/// The resource names and kind names that are already in use in a definition's group.
#[derive(Default)]
pub struct UsedNames([BTreeSet<String>; 2]);

/// For each name field: the index of the set in which it must be unique, and the condition reason for a conflict.
const NAME_FIELDS: [(&str, usize, &str); 5] = [
    ("plural", 0, "PluralConflict"),
    ("singular", 0, "SingularConflict"),
    ("shortNames", 0, "ShortNamesConflict"),
    ("kind", 1, "KindConflict"),
    ("listKind", 1, "ListKindConflict"),
];

fn name_values<'a>(names: &'a Value, field: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    names[field].as_str().into_iter().chain(texts(names, field))
}

impl UsedNames {
    /// Collects the names that are used in the group, excluding those of the definition `name`.
    pub fn excluding(name: &str, snapshot: &dyn Snapshot, registry: &Registry) -> Self {
        fn group_of(name: &str) -> &str {
            name.split_once('.').unwrap_or_default().1
        }
        let mut taken = Self::default();
        let others = snapshot
            .list(&DEFINITIONS, None)
            .into_iter()
            .filter(|other| other.name != name && group_of(&other.name) == group_of(name));
        for head in others.filter_map(|other| other.view::<Definition>().ok()) {
            for (field, set, _) in NAME_FIELDS {
                taken.0[set].extend(name_values(&head.status.accepted_names, field).map(str::to_owned));
            }
        }
        for kind in registry
            .of_group(group_of(name))
            .iter()
            .filter(|kind| kind.custom.is_none())
        {
            taken.0[0].insert(kind.plural.to_string());
            taken.0[1].insert(kind.kind.to_string());
        }
        taken
    }
}

/// Accepts the definition's names that do not conflict, and updates its conditions.
pub fn accept_names(definition: &mut Value, taken: &UsedNames, now: Timestamp) {
    let wanted = definition["spec"]["names"].clone();
    // Validation reports an invalid name in the spec, and should not report it again in the status.
    let fields = NAME_FIELDS.iter().map(|(field, ..)| *field).chain(["categories"]);
    if fields
        .flat_map(|field| name_values(&wanted, field))
        .any(|name| !names::dns1035_label(&name.to_ascii_lowercase()).is_empty())
    {
        return;
    }
    let accepted = ensure_object(ensure_object(definition, "status"), "acceptedNames");
    let mut conflict = None;
    copy_field(accepted, &wanted, "categories");
    for (field, set, reason) in NAME_FIELDS {
        match name_values(&wanted, field).find(|name| taken.0[set].contains(*name)) {
            Some(name) => conflict = Some((reason, format!("{name:?} is already in use"))),
            None => copy_field(accepted, &wanted, field),
        }
    }
    let (reason, message) = conflict
        .as_ref()
        .map_or(("NoConflicts", "no conflicts found"), |(reason, message)| {
            (reason, message)
        });
    set_condition(definition, "NamesAccepted", conflict.is_none(), (reason, message), now);
    if !is_condition_true(&definition["status"]["conditions"], "Established") {
        let why = if conflict.is_none() {
            ("InitialNamesAccepted", "the initial names have been accepted")
        } else {
            ("NotAccepted", "not all names are accepted")
        };
        set_condition(definition, "Established", conflict.is_none(), why, now);
    }
}

/// Adds the current storage version to `status.storedVersions`.
pub(crate) fn record_stored_version(definition: &mut Value) {
    let stored = items(&definition["spec"], "versions")
        .find(|version| version["storage"] == true)
        .map(|version| str_field(version, "name").to_owned());
    if let Some(stored) =
        stored.filter(|stored| !texts(&definition["status"], "storedVersions").any(|known| known == stored))
    {
        push(ensure_object(definition, "status"), "storedVersions", stored);
    }
}

/// Adds the cleanup finalizer and the `Terminating` condition on the first delete request.
pub fn terminate(definition: &mut Value, now: Timestamp) {
    if !at(definition, "/metadata/deletionTimestamp").is_empty() {
        return;
    }
    if !texts(&definition["metadata"], "finalizers").any(|name| name == FINALIZER) {
        push(ensure_object(definition, "metadata"), "finalizers", FINALIZER);
    }
    let why = (
        "InstanceDeletionPending",
        "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
    );
    set_condition(definition, "Terminating", true, why, now);
}

fn set_condition(definition: &mut Value, name: &str, is_true: bool, (reason, message): (&str, &str), now: Timestamp) {
    let status = ensure_object(definition, "status");
    let mut new = json!({"type": name, "status": if is_true { "True" } else { "False" }, "reason": reason, "message": message, "lastTransitionTime": crate::codec::decode::time_text(now)});
    let Some(index) = items(status, "conditions").position(|old| old["type"] == name) else {
        return push(status, "conditions", new);
    };
    let old = &mut status["conditions"][index];
    if old["status"] == new["status"] {
        copy_field(&mut new, old, "lastTransitionTime");
    }
    *old = new;
}

//! Validates the annotations in which Trierarch keeps the state of a PersistentVolume. A value that is already stored
//! is not checked, so that it does not block other changes.

use serde_json::Value;

use crate::backups::{LAST_BACKUP, LastBackup};
use crate::transfer::{self, DIRECTORY_RESTORING, Transfer};
use crate::values::problem::{Path, Problems};
use crate::volumes::{DIRECTORY_CREATED, DIRECTORY_PENDING, DIRECTORY_STATE};

const DIRECTORY_STATES: &[&str] = &[DIRECTORY_CREATED, DIRECTORY_PENDING, DIRECTORY_RESTORING];

/// Checks only the transfer, because a kept or saved volume is created with the other annotations of a stored one.
pub(super) fn validate_create(volume: &Value, problems: &mut Problems) {
    validate_transfer(volume, &Value::Null, problems);
}

pub(super) fn validate_update(new: &Value, old: &Value, problems: &mut Problems) {
    validate_transfer(new, old, problems);

    if let Some(state) = changed(new, old, DIRECTORY_STATE).filter(|state| !DIRECTORY_STATES.contains(state)) {
        problems.not_supported(
            &Path::new("metadata.annotations").key(DIRECTORY_STATE),
            state,
            DIRECTORY_STATES,
        );
    }
    if let Some(text) = changed(new, old, LAST_BACKUP).filter(|_| LastBackup::of_volume(new).is_none()) {
        let message = "must be a JSON object with the target, name and time of a backup";
        problems.invalid(&Path::new("metadata.annotations").key(LAST_BACKUP), text, message);
    }
}

fn validate_transfer(new: &Value, old: &Value, problems: &mut Problems) {
    if let Some(text) = changed(new, old, transfer::ANNOTATION)
        && let Err(error) = Transfer::read(new)
    {
        let message = format!("must be the state of a move or restore, as trierarch move writes it: {error}");
        problems.invalid(
            &Path::new("metadata.annotations").key(transfer::ANNOTATION),
            text,
            &message,
        );
    }
}

fn changed<'a>(new: &'a Value, old: &Value, key: &str) -> Option<&'a str> {
    let text = new["metadata"]["annotations"][key].as_str();
    text.filter(|text| old["metadata"]["annotations"][key] != *text)
}

//! Derives the state of each claim of a Restore from the claim and its volume.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use trierarch_api::backups::{
    ClaimProgress, Overwrite, PROVISIONED_FOR, RestoreRecord, RestoreSpec, RestoredClaim, read_part, restore_of,
};
use trierarch_api::json::{at, str_field};
use trierarch_api::transfer::{COMPLETED, DIRECTORY_RESTORING, Phase, Transfer, unreadable};
use trierarch_api::volumes::{CLAIMS, DIRECTORY_STATE, VOLUMES};
use trierarch_api::{Object, Snapshot};

/// The annotation of a volume with the ID of the last overwrite that was started. It is written together with the
/// transfer and outlives it, so no overwrite starts twice.
pub(super) const STARTED: &str = trierarch_api::annotations::STARTED_OVERWRITE;
pub(super) const OTHER_CLAIM_FAILED: &str = "another claim of the same pod could not be overwritten";

pub(super) enum State {
    /// The client has yet to create the claim.
    Absent,
    /// This new claim has no volume yet.
    Unbound(Arc<Object>),
    /// The overwrite of this volume has yet to start.
    Due(Arc<Object>),
    Running(Arc<Object>, Box<Transfer>),
    Complete,
    Failed(String),
}

impl State {
    /// Whether the cluster is working on the claim.
    pub(super) fn is_active(&self) -> bool {
        matches!(self, Self::Unbound(_) | Self::Due(_) | Self::Running(..))
    }

    /// Returns the error of a claim that has ended, which is empty after a success.
    pub(super) fn result(&self) -> Option<&str> {
        match self {
            Self::Complete => Some(""),
            Self::Failed(error) => Some(error),
            _ => None,
        }
    }

    pub(super) fn progress(&self, entry: &RestoredClaim, namespace: &str) -> ClaimProgress {
        let claim = &entry.claim;
        let mut progress = ClaimProgress::default();
        progress.claim.clone_from(claim);
        progress.is_overwrite = entry.overwrite.is_some();
        progress.is_complete = matches!(self, Self::Complete);
        progress.has_failed = matches!(self, Self::Failed(_));
        progress.message = match self {
            Self::Absent => "waiting for the claim to be created".to_owned(),
            Self::Unbound(_) => {
                format!("waiting for a node and a volume (see trierarch why pvc/{claim} -n {namespace})")
            }
            Self::Due(_) => "waiting for the leader".to_owned(),
            Self::Running(_, transfer) => {
                (progress.done_bytes, progress.total_bytes) = (transfer.done_bytes, transfer.total_bytes);
                transfer.message.clone()
            }
            Self::Complete => String::new(),
            Self::Failed(error) => error.clone(),
        };
        progress
    }
}

pub(super) fn annotation<'a>(object: &'a Value, name: &str) -> &'a str {
    str_field(&object["metadata"]["annotations"], name)
}

/// Returns the key of an overwrite in [`RestoreRecord::results`].
pub(super) fn result_key(entry: &RestoredClaim) -> Option<String> {
    Some(format!("{}/{}", entry.overwrite.as_ref()?.transfer, entry.claim))
}

/// Returns the volume that is bound to a claim.
pub(super) fn volume_of(claim: &Object, view: &dyn Snapshot) -> Option<Arc<Object>> {
    view.get(&VOLUMES, "", at(&claim.value(), "/spec/volumeName"))
        .filter(|volume| volume.value()["spec"]["claimRef"]["uid"] == claim.uid.0)
}

/// Whether a volume has a transfer that a new one must not replace.
pub(super) fn is_busy(volume: &Value) -> bool {
    annotation(volume, DIRECTORY_STATE) == DIRECTORY_RESTORING
        || unreadable(volume).is_some()
        || Transfer::of(volume).is_some_and(|transfer| transfer.phase != Phase::Failed)
}

/// Fails if the spec or the status of a Restore cannot be read, so that the states of its claims are unknown.
pub(super) fn check_readable(restore: &Object) -> Result<(), String> {
    read_part::<RestoreSpec>(&restore.value(), "spec")?;
    read_part::<RestoreRecord>(&restore.value(), "status").map(drop)
}

pub(super) fn is_finished(restore: &Object, view: &dyn Snapshot) -> bool {
    check_readable(restore).is_ok() && of(restore, view).iter().all(|(_, state)| state.result().is_some())
}

/// Returns the claims of a Restore with their states.
pub(super) fn of(restore: &Object, view: &dyn Snapshot) -> Vec<(RestoredClaim, State)> {
    let (spec, record) = (RestoreSpec::of(restore), RestoreRecord::of(restore));
    let mut states = Vec::new();
    for entry in spec.claims {
        let claim = view.get(&CLAIMS, &spec.namespace, &entry.claim);
        let result = result_key(&entry).and_then(|key| record.results.get(&key));
        let state = match (result, &entry.overwrite, claim) {
            (Some(error), ..) if error.is_empty() => State::Complete,
            (Some(error), ..) => State::Failed(error.clone()),
            (None, Some(overwrite), claim) => of_overwrite(overwrite, claim.as_deref(), view),
            (None, None, Some(claim)) => of_new_claim(&restore.name, claim, view),
            (None, None, None) => State::Absent,
        };
        states.push((entry, state));
    }
    let failed: BTreeSet<String> = states
        .iter()
        .filter(|(_, state)| matches!(state, State::Failed(_)))
        .filter_map(|(entry, _)| Some(entry.overwrite.as_ref()?.transfer.clone()))
        .collect();
    for (entry, state) in &mut states {
        let is_in_failed_group = entry
            .overwrite
            .as_ref()
            .is_some_and(|overwrite| failed.contains(&overwrite.transfer));
        if is_in_failed_group && matches!(state, State::Due(_)) {
            *state = State::Failed(OTHER_CLAIM_FAILED.to_owned());
        }
    }
    states
}

/// Returns a volume's transfer. An unreadable one counts as the running transfer `id`, with the error as its step.
fn transfer_of(volume: &Value, id: &str) -> Option<Transfer> {
    Transfer::of(volume).or_else(|| {
        let mut unknown = Transfer::default();
        unknown.message = unreadable(volume)?;
        unknown.id = id.to_owned();
        unknown.phase = Phase::Stopping;
        Some(unknown)
    })
}

fn of_new_claim(restore: &str, claim: Arc<Object>, view: &dyn Snapshot) -> State {
    let failed = |why: &str| State::Failed(format!("{why}: delete the claim, and restore it again"));
    let value = claim.value();
    if claim.deletion_timestamp.is_some() {
        return State::Failed("the claim is being deleted".to_owned());
    }
    if restore_of(&value) != Some(restore) {
        return failed("the claim was not created from this backup");
    }
    if at(&value, "/spec/volumeName").is_empty() {
        return State::Unbound(claim);
    }
    let volume = volume_of(&claim, view).filter(|volume| annotation(&volume.value(), PROVISIONED_FOR) == restore);
    let Some(volume) = volume else {
        return failed("the claim's volume is missing, or was not filled from this backup");
    };
    if annotation(&volume.value(), DIRECTORY_STATE) != DIRECTORY_RESTORING {
        return State::Complete;
    }
    match transfer_of(&volume.value(), "") {
        Some(transfer) => State::Running(volume, Box::new(transfer)),
        None => failed("the transfer of the claim's volume was removed"),
    }
}

fn of_overwrite(overwrite: &Overwrite, claim: Option<&Object>, view: &dyn Snapshot) -> State {
    let deleted = || State::Failed("the claim was deleted".to_owned());
    let Some(volume) = view.get(&VOLUMES, "", &overwrite.volume) else {
        return deleted();
    };
    let value = volume.value();
    if annotation(&value, COMPLETED) == overwrite.transfer {
        return State::Complete;
    }
    let has_claim = value["spec"]["claimRef"]["uid"] == overwrite.claim_uid
        && claim.is_some_and(|claim| claim.uid.0 == overwrite.claim_uid && claim.deletion_timestamp.is_none());
    match transfer_of(&value, &overwrite.transfer).filter(|transfer| transfer.id == overwrite.transfer) {
        Some(transfer) if transfer.phase == Phase::Failed => {
            State::Failed(format!("the data was not replaced: {}", transfer.message))
        }
        Some(transfer) => State::Running(volume, Box::new(transfer)),
        None if !has_claim => deleted(),
        None if annotation(&value, STARTED) != overwrite.previous || is_busy(&value) => {
            State::Failed("the transfer was cancelled, or another move or restore has taken its place".to_owned())
        }
        None => State::Due(volume),
    }
}

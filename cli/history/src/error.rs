//! The reasons why history cannot be read or a change cannot be undone.

use trierarch_api::Reason;

use crate::command;
use crate::target::Target;
use crate::versions::Reach;

/// An error of this crate. Its text is complete without a chain of sources.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Request(#[from] trierarch_client::Error),
    #[error(
        "the server keeps no history of {0}: it is not a Trierarch master, runs an older release, or does not store \
         this resource itself"
    )]
    Unsupported(Target),
    #[error("{0} does not exist, and no deletion of it is recorded: {1}")]
    NotFound(Target, Reach),
    #[error("{0} has no earlier version to restore: {1}")]
    NoEarlierVersion(Target, Reach),
    #[error("no user has changed {0} since it was created, and undo does not delete objects{advice}", advice = claim_advice(.0))]
    OnlyCreated(Target),
    #[error("{0} has no version at revision {1}: choose a revision from its history that is not a deletion")]
    NoSuchRevision(Target, u64),
    #[error("{0} already matches revision {1}, so there is nothing to restore{advice}", advice = claim_advice(.0))]
    Unchanged(Target, u64),
    #[error("{0} is still being deleted, which cannot be cancelled: wait until it is gone, and then undo")]
    Terminating(Target),
    #[error(
        "{0} was deleted and then created again: to restore the former contents that it lacks, run `trierarch undo {0} \
         --to-revision {1}`"
    )]
    NamespaceRecreated(Target, u64),
    #[error("the namespace {0} does not exist: create it, or restore it with `trierarch undo namespace/{0}`")]
    NamespaceMissing(String),
    #[error("{0} has changed since the undo was prepared, so it was left as it is: check its history and try again")]
    Changed(Target),
    /// Some steps of a plan succeeded, and others failed or were not attempted.
    #[error("restored only {} of {total} objects:\n  {}\n{advice}", restored.len(), failures.join("\n  "))]
    Incomplete {
        /// A line for each restored object.
        restored: Vec<String>,
        /// A line for each failed step.
        failures: Vec<String>,
        total: usize,
        /// How to restore the rest.
        advice: String,
    },
}

fn claim_advice(target: &Target) -> String {
    command::replaced_claim_advice(target).map_or_else(String::new, |advice| format!(". {advice}"))
}

pub(crate) fn is_forbidden(error: &trierarch_client::Error) -> bool {
    error.reason() == Some(Reason::Forbidden)
}

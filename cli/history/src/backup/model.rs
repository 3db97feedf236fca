//! The inputs and results of a restore.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::target::Target;

/// The annotation with the backup's name, by which a repeated restore recognises its claims and owned objects.
pub(super) const RESTORED_FROM: &str = trierarch_api::annotations::RESTORED_FROM;

/// What the user has asked for.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// The namespace that gets the objects.
    pub namespace: String,
    /// Whether the user has named that namespace as the destination, so that it may be unrelated to the backup.
    pub is_namespace_confirmed: bool,
    /// If this is not empty, only these claims are restored.
    pub claims: Vec<String>,
    /// Whether to replace the data of existing claims.
    pub overwrite_data: bool,
    /// Whether to create empty claims for data that cannot be restored, and to accept a weaker Pod Security level.
    pub force: bool,
}

/// The writes of one restore.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Plan {
    /// The claims that are created with data from the backup.
    pub filled: Vec<String>,
    /// The existing claims whose data is replaced.
    pub overwritten: Vec<String>,
    /// The claims that still wait for the data of an earlier run, each with the name of its Restore.
    pub resumed: BTreeMap<String, String>,
    /// Sentences that say what does not come back, or comes back changed.
    pub warnings: Vec<String>,
    /// What cannot be restored, and why.
    pub failures: Vec<String>,
    pub(super) backup: String,
    /// The namespace, unless it exists.
    pub(super) namespace: Option<Step>,
    pub(super) definitions: Vec<Step>,
    pub(super) steps: Vec<Step>,
    /// The objects that are left out because the cluster does not serve their kinds.
    pub(super) unserved: Vec<Target>,
}

/// What has happened to the objects of a plan.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Summary {
    pub created: usize,
    pub existing: usize,
    /// The claims that should have got data, but could not be created.
    pub missing_claims: Vec<String>,
    pub failures: Vec<String>,
}

/// The reasons why a restore does not begin.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    #[error(transparent)]
    Request(#[from] trierarch_client::Error),
    #[error("nothing was changed, because {}", .0.join(", and because "))]
    Refused(Vec<String>),
}

/// The creation of one object.
#[derive(Clone, Debug, Default)]
pub(super) struct Step {
    pub(super) target: Target,
    /// The body of the request, without owner references.
    pub(super) object: Value,
    /// The UID that the object has in the backup.
    pub(super) former_uid: String,
    /// The owner references as they are in the backup.
    pub(super) owners: Vec<Value>,
    /// An object with only the `managedFields` of the backup, if that has them.
    pub(super) managers: Value,
    /// The claims that must exist first.
    pub(super) needs: BTreeSet<String>,
    /// A released volume that is reserved for this claim before the claim is created.
    pub(super) volume: Option<Value>,
    /// Whether this claim existed when the plan was made, so that the plan has no data for a new one.
    pub(super) must_exist: bool,
}

/// What the cluster has before the restore.
#[derive(Clone, Debug, Default)]
pub(super) struct Cluster {
    pub(super) namespace: Option<Value>,
    /// The served resources, in the namespace that gets the objects.
    pub(super) collections: Vec<Target>,
    /// The claims of that namespace by name.
    pub(super) claims: BTreeMap<String, Value>,
    /// The claims that name a Restore which has not filled them yet.
    pub(super) unfilled: BTreeSet<String>,
    /// The storage classes, if the user may list them.
    pub(super) classes: Option<Vec<Value>>,
    /// The volumes of the claims whose data is not in the backup, by name.
    pub(super) volumes: BTreeMap<String, Value>,
}

pub(super) fn name(object: &Value) -> &str {
    trierarch_api::json::at(object, "/metadata/name")
}

pub(super) fn is_claim(object: &Value) -> bool {
    crate::content::group_kind(object) == ("", "PersistentVolumeClaim")
}

/// Returns whether a restore of this backup has created the object.
pub(super) fn is_restored_from(object: &Value, backup: &str) -> bool {
    object["metadata"]["annotations"][RESTORED_FROM] == backup
}

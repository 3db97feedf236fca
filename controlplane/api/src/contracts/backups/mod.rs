//! Backups of namespaces: their kinds, and the routes that masters serve for them. The repository is the only record of
//! which backups exist. See `docs/decisions/volume-data.md`.
//!
//! | Route | Permission in the group [`GROUP`] | Body | Response |
//! |---|---|---|---|
//! | `GET` [`ALL_PATH`] | `list backups` in all namespaces | | [`Listing`] |
//! | `GET` [`path`] | `list backups` | | [`Listing`] |
//! | `POST` [`path`] | `create backups` | [`CreateRequest`] | Lines of [`Update`] |
//! | `DELETE` [`path`]`/NAME` | `delete backups` | | Lines of [`Update`] |
//! | `POST` [`path`]`/NAME/verify` | `create backups/verify` | | Lines of [`Update`] |
//! | `GET` [`path`]`/NAME/contents` | `get backups/contents` | | [`Contents`] |
//! | `POST` [`path`]`/NAME/restore` | `create backups/restore`, in both namespaces | [`RestoreRequest`] | Lines of [`Update`] |
//! | `GET` [`restore_path`] | `create backups/restore` | | [`RestoreStatus`] |
//! | `POST` [`TARGETS_PATH`]`/NAME/open` | `update backuptargets` | | Lines of [`Update`] |
//!
//! The query parameter `target` selects one target. The backups of an earlier namespace of the same name, or of another
//! cluster, need the permission in all namespaces.

mod installation;
mod restore;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::installation::installation;
pub use self::restore::{
    Overwrite, PROVISIONED_FOR, RestoreRecord, RestoreSpec, RestoredClaim, restore_name, restore_of,
};
use crate::GroupResource;

pub mod state;

pub const GROUP: &str = "backup.trierarch.io";
pub const VERSION: &str = "v1";
/// The cluster-scoped kind BackupTarget: [`TargetSpec`] and [`TargetStatus`].
pub const TARGETS: GroupResource = GroupResource::new(GROUP, "backuptargets");
/// The namespaced kind BackupSchedule: [`ScheduleSpec`] and [`ScheduleStatus`].
pub const SCHEDULES: GroupResource = GroupResource::new(GROUP, "backupschedules");
/// The cluster-scoped kind [`RESTORE_KIND`], in which a master records a restore that it has authorized.
pub const RESTORES: GroupResource = GroupResource::new(GROUP, "restores");
/// The kind in the `dataSourceRef` of a claim that is filled from a backup.
pub const RESTORE_KIND: &str = "Restore";

/// The namespace of the targets' Secrets.
pub const SECRET_NAMESPACE: &str = "kube-system";
/// The key of the repository's password in a target's Secret.
pub const PASSWORD_KEY: &str = "password";
/// The key of the S3 server's CA certificates in a target's Secret.
pub const CA_KEY: &str = "ca.crt";
/// The keys of a target's Secret that restic gets as environment variables.
pub const S3_KEYS: [&str; 4] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
];

/// The annotation of a PersistentVolume whose value is a [`LastBackup`] as JSON.
pub const LAST_BACKUP: &str = crate::annotations::LAST_BACKUP;
/// The label or annotation that leaves an object out of backups if it is `true`.
pub const EXCLUDE: &str = crate::annotations::BACKUP_EXCLUDE;

/// Internal: the fields of a BackupSchedule's spec that say how many backups are kept.
#[doc(hidden)]
pub const KEEP_FIELDS: [&str; 4] = ["keepLast", "keepDaily", "keepWeekly", "keepMonthly"];
/// Internal: the values of [`KEEP_FIELDS`] for a schedule that sets none of them.
#[doc(hidden)]
pub const KEEP_DEFAULT: [u32; 4] = [3, 7, 4, 0];

pub const ALL_PATH: &str = "/trierarch/v1/backups";
pub const TARGETS_PATH: &str = "/trierarch/v1/backuptargets";

/// Returns the route of a namespace's backups.
pub fn path(namespace: &str) -> String {
    format!("/trierarch/v1/namespaces/{namespace}/backups")
}

/// Returns the route of a restore into a namespace.
pub fn restore_path(namespace: &str, restore: &str) -> String {
    format!("/trierarch/v1/namespaces/{namespace}/restores/{restore}")
}

/// Internal: decodes the `spec` or the `status` of an object of these kinds. Only a missing one gives the default.
///
/// # Errors
/// Returns a message for users if the part is damaged, or has the form of a later release.
#[doc(hidden)]
pub fn read_part<T: serde::de::DeserializeOwned + Default>(object: &Value, part: &str) -> Result<T, String> {
    let decoded = Option::<T>::deserialize(&object[part]).map(Option::unwrap_or_default);
    decoded.map_err(|error| {
        format!("its {part} cannot be read ({error}): upgrade Trierarch if a later release wrote it, or correct it")
    })
}

/// Where backups are stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct TargetSpec {
    /// An absolute path that is the same directory on all masters and nodes, or `s3:URL/BUCKET[/PREFIX]`.
    pub location: String,
    /// The Secret in [`SECRET_NAMESPACE`].
    pub secret_name: String,
    /// The namespaces that may use the target. If the list is empty, all may.
    pub namespaces: Vec<String>,
    /// The default is 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups_per_namespace_max: Option<u32>,
}

/// What is known about a target.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct TargetStatus {
    /// The ID of the repository that was first found or created at `location`.
    pub repository_id: String,
    /// The location to which `repository_id` belongs.
    pub location: String,
    /// Why the repository could not be used the last time. It is empty after a success.
    pub error: String,
}

/// When a namespace is backed up, and which backups are kept.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct ScheduleSpec {
    /// If it is empty, the target of the schedule's last backup is used, or else the oldest one that the namespace may use.
    pub target: String,
    /// A schedule as in a CronJob.
    pub schedule: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    pub suspend: bool,
    /// The number of newest backups to keep. The newest one is always kept.
    pub keep_last: u32,
    /// The number of days for which the last backup of the day is kept.
    pub keep_daily: u32,
    pub keep_weekly: u32,
    pub keep_monthly: u32,
}

impl ScheduleSpec {
    /// Internal: returns the values of [`KEEP_FIELDS`] that are in effect.
    #[doc(hidden)]
    pub fn retention(&self) -> [u32; 4] {
        match [self.keep_last, self.keep_daily, self.keep_weekly, self.keep_monthly] {
            [0, 0, 0, 0] => KEEP_DEFAULT,
            counts => counts,
        }
    }
}

/// The results of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct ScheduleStatus {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_attempt_time: Option<Timestamp>,
    /// The time at which the last successful backup began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_success_time: Option<Timestamp>,
    pub last_backup: String,
    /// The earliest scheduled time for which no backup has succeeded. It is in the past while a backup is running or failing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_time: Option<Timestamp>,
    pub is_running: bool,
    /// Why the last attempt, or the removal of old backups, failed. It is empty after a success.
    pub error: String,
    /// The warnings of the last backup.
    pub warnings: Vec<String>,
}

/// The newest backup that holds the data of a volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct LastBackup {
    pub target: String,
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<Timestamp>,
}

/// The description of a backup that a listing gives.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Backup {
    /// A name such as `20300131-120000-k3f9`, which is unique in the repository.
    pub name: String,
    pub namespace: String,
    pub namespace_uid: String,
    pub target: String,
    /// The time at which the backup began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<Timestamp>,
    /// The BackupSchedule that took the backup, if any.
    pub schedule: String,
    pub objects: u64,
    pub claims: u64,
    /// The size of the files in all claims.
    pub bytes: u64,
    /// The snapshot with the objects. It is saved last, so a backup without it is incomplete.
    pub snapshot: String,
}

/// The backups that a user may see, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Listing {
    pub backups: Vec<Backup>,
    /// Why targets could not be read. Their backups are missing from the list.
    pub errors: Vec<String>,
    /// The targets in which the namespace may store new backups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<String>,
}

/// The data of a claim in a backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClaimData {
    pub claim: String,
    /// The node on which the data was.
    pub node: String,
    pub snapshot: String,
    pub bytes: u64,
    pub files: u64,
}

/// An image in a backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Image {
    /// The name in the registry of the cluster.
    pub name: String,
    pub digest: String,
}

/// What a backup holds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Contents {
    /// The version of this record, which is 1.
    pub format: u32,
    pub backup: Backup,
    /// The Namespace object.
    pub namespace: Value,
    /// The CustomResourceDefinitions of the custom kinds among `objects`.
    pub definitions: Vec<Value>,
    /// The objects as they were stored, with their UIDs, owners and status. Managed fields may be missing.
    pub objects: Vec<Value>,
    pub claims: Vec<ClaimData>,
    pub images: Vec<Image>,
    /// What the backup has left out, such as the data of other storage classes.
    pub warnings: Vec<String>,
}

/// A request for a backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct CreateRequest {
    /// It may be empty if the namespace can use exactly one target.
    pub target: String,
}

/// A request to prepare the restore of data and images. The client creates the objects, with its own rights.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct RestoreRequest {
    /// The namespace that gets the data. It must exist.
    pub namespace: String,
    /// The claims that the client will create, or has created, with the restore in their `dataSourceRef`.
    pub claims: Vec<String>,
    /// The existing claims whose data is replaced.
    pub overwrite: Vec<String>,
    /// The node for the data. If it is empty, the scheduler or the leader chooses.
    pub node: String,
    /// Whether to delete pods that have no controller or are protected by a PodDisruptionBudget.
    pub force: bool,
    /// Whether to leave out the backup's images, as a restore of selected claims does.
    pub without_images: bool,
}

/// The state of one claim of a restore.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClaimProgress {
    pub claim: String,
    /// Whether the data of an existing claim is replaced. Otherwise the claim is a new one.
    pub is_overwrite: bool,
    pub is_complete: bool,
    /// Whether the leader has stopped trying.
    pub has_failed: bool,
    /// The current step or the last error.
    pub message: String,
    pub done_bytes: u64,
    pub total_bytes: u64,
}

/// The state of a restore.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct RestoreStatus {
    pub claims: Vec<ClaimProgress>,
}

/// One line in the response of a long operation. A line is sent at least every few seconds. The last one has `error` or
/// `is_done`. The operation stops if the client disconnects.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Update {
    /// The current step in words for users.
    pub step: String,
    pub done_bytes: u64,
    /// Zero means that the total is unknown.
    pub total_bytes: u64,
    /// Warnings that have not been sent yet.
    pub warnings: Vec<String>,
    pub error: String,
    pub is_done: bool,
    /// The backup that was created or verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// The name of the Restore that was prepared.
    pub restore: String,
}

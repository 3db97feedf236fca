//! The kind Restore, in which a master records which data it has allowed a namespace to get.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{GROUP, RESTORE_KIND};
use crate::Object;
use crate::contracts::transfer::Source;
use crate::values::json::str_field;

/// The annotation of a PersistentVolume with the name of the Restore for which it was provisioned.
pub const PROVISIONED_FOR: &str = crate::annotations::PROVISIONED_FOR_RESTORE;

/// A restore of one backup into one namespace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct RestoreSpec {
    pub target: String,
    pub backup: String,
    /// The time of the backup, unless the restore is a copy into another namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_time: Option<Timestamp>,
    /// The namespace that gets the data.
    pub namespace: String,
    pub namespace_uid: String,
    /// The time of the latest request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_time: Option<Timestamp>,
    pub claims: Vec<RestoredClaim>,
}

/// A claim that gets data from the backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct RestoredClaim {
    pub claim: String,
    pub snapshot: String,
    pub bytes: u64,
    /// The node on which the data was when it was backed up.
    pub original_node: String,
    /// The node for the data. If it is empty, the scheduler or the leader chooses.
    pub node: String,
    /// Claims with the same value are used together, so they need the same node.
    pub group: String,
    /// Without this, the claim is a new one that names the Restore in its `dataSourceRef`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overwrite: Option<Overwrite>,
}

/// The replacement of an existing claim's data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Overwrite {
    pub claim_uid: String,
    /// The name of the PersistentVolume.
    pub volume: String,
    /// The ID of the transfer.
    pub transfer: String,
    /// The ID of the volume's last overwrite at the time of the request. The transfer starts only while it is the last.
    pub previous: String,
    pub force: bool,
}

/// The status of a Restore. The progress of running transfers is in their volumes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct RestoreRecord {
    /// The time since which no claim has been waiting for data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_time: Option<Timestamp>,
    /// The overwrites that have ended, by `TRANSFER/CLAIM`. The value is the error, which is empty after a success.
    pub results: BTreeMap<String, String>,
}

impl RestoreSpec {
    /// Returns the spec of a Restore. An invalid one names no namespace and no claim.
    pub fn of(restore: &Object) -> Self {
        Self::deserialize(&restore.value()["spec"]).unwrap_or_default()
    }

    /// Returns the data that a claim gets.
    pub fn source(&self, claim: &RestoredClaim) -> Source {
        Source {
            target: self.target.clone(),
            backup: self.backup.clone(),
            claim: claim.claim.clone(),
            snapshot: claim.snapshot.clone(),
            bytes: claim.bytes,
            backup_time: self.backup_time,
        }
    }
}

impl RestoreRecord {
    /// Returns the status of a Restore.
    pub fn of(restore: &Object) -> Self {
        Self::deserialize(&restore.value()["status"]).unwrap_or_default()
    }
}

/// Returns the name of the Restore of a backup into the namespace with this UID.
pub fn restore_name(target: &str, backup: &str, namespace_uid: &str) -> String {
    let digits = format!("{:x}", Sha256::digest([target, backup, namespace_uid].join("/")));
    format!("restore-{}", &digits[..32])
}

/// Returns the name of the Restore that a claim has as its data source, if any.
pub fn restore_of(claim: &Value) -> Option<&str> {
    let source = &claim["spec"]["dataSourceRef"];
    (source["apiGroup"] == GROUP && source["kind"] == RESTORE_KIND).then(|| str_field(source, "name"))
}

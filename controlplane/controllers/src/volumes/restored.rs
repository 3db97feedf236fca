//! Provisions the volume of a claim whose data source is a Restore. Such a claim never gets an empty or a foreign volume.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trierarch_api::backups::{PROVISIONED_FOR, RESTORES, RestoreSpec, RestoredClaim};
use trierarch_api::failures::NO_RESTORE;
use trierarch_api::kept::namespace_uid;
use trierarch_api::transfer::{self, DIRECTORY_RESTORING, Transfer};
use trierarch_api::volumes::{BUILT_IN, DIRECTORY_STATE};
use trierarch_api::{Object, Snapshot};

use super::built_in;
use crate::action::Plan;
use crate::resources::NODES;

/// The permission of a claim to get data from a backup.
pub(super) struct Grant {
    restore: String,
    spec: RestoreSpec,
    entry: RestoredClaim,
}

impl Grant {
    /// Looks up what a Restore grants to a claim. Only the Restore counts, because a tenant can write anything in a claim.
    pub(super) fn find(restore: &str, claim: &Object, class: &Value, view: &dyn Snapshot) -> Result<Self, String> {
        let spec = view
            .get(&RESTORES, "", restore)
            .map(|restore| RestoreSpec::of(&restore));
        let spec = spec
            .filter(|spec| spec.namespace_uid == namespace_uid(view, &claim.namespace))
            .unwrap_or_default();
        let is_for_claim = |entry: &&RestoredClaim| entry.claim == claim.name && entry.overwrite.is_none();
        let Some(entry) = spec.claims.iter().find(is_for_claim).cloned() else {
            return Err(format!(
                "this claim gets its data from a backup, but {NO_RESTORE} {restore:?} lists it: run trierarch \
                 backup restore again, or create the claim without dataSource and dataSourceRef to start with an \
                 empty volume"
            ));
        };
        if class["provisioner"] != BUILT_IN {
            return Err(format!(
                "a claim that gets its data from a backup needs an existing StorageClass with the provisioner {BUILT_IN}"
            ));
        }
        Ok(Self {
            restore: restore.to_owned(),
            spec,
            entry,
        })
    }

    /// Returns the node that the user has asked for, if it still exists.
    pub(super) fn node(&self, view: &dyn Snapshot) -> Option<&str> {
        view.get(&NODES, "", &self.entry.node).map(|_| self.entry.node.as_str())
    }

    /// Creates the volume together with the transfer that fills it, so that it never exists without one.
    pub(super) fn provision(&self, claim: &Object, class: &Value, node: &str) -> Plan {
        let mut fill = Transfer::default();
        fill.id = format!("{:x}", Sha256::digest(&claim.uid.0)).chars().take(16).collect();
        fill.volumes = vec![built_in::volume_name(claim)];
        fill.node = node.to_owned();
        fill.source = Some(self.spec.source(&self.entry));
        let annotations = json!({
            DIRECTORY_STATE: DIRECTORY_RESTORING, PROVISIONED_FOR: self.restore, (transfer::ANNOTATION): fill.to_annotation(),
        });
        built_in::provision(claim, class, node, annotations)
    }
}

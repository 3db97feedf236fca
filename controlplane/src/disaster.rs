//! Disaster recovery for a master's data directory: restores it from a backup, or makes the last surviving master a
//! cluster of its own. No master may run on the directory meanwhile.
//!
//! A backup contains the cluster's CAs and keys, encrypted with the server join token, because the credentials of
//! clients, agents and pods are invalid without them. The key that protects the Secrets is among them, so
//! the token is also needed to restore those.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use trierarch_api::cluster_network::ClusterNetwork;
use trierarch_api::{GroupResource, ObjectKey};
use trierarch_client::JoinToken;
use trierarch_images::private;
use trierarch_primitives::stored;
use trierarch_raft::backup::{self, BackupHeader};
use trierarch_raft::recover::{self, Survivor};
use trierarch_raft::{Op, View, restore};

pub use crate::deprecated::disaster::*;
use crate::encryption;
use crate::identity::{Bundle, pki};
use crate::join::{self, Membership};

/// Selects the CAs and keys of a restored cluster.
#[derive(Clone, Debug)]
pub enum Identity {
    /// Keeps the old cluster's CAs and keys, which this token decrypts. Kubeconfigs, agent certificates and service
    /// account tokens stay valid.
    Kept(JoinToken),
    /// Generates new CAs and keys. Every client, agent and pod needs new credentials.
    New,
}

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct Restored {
    pub header: BackupHeader,
    /// The objects that were not restored because they were encrypted with the old identity's key.
    pub lost: Vec<ObjectKey>,
    /// Descriptions of the providers that the master's EncryptionConfiguration must contain.
    pub providers: Vec<String>,
}

/// Restores a backup into `data_dir`, which becomes the data directory of the first master of a new cluster.
/// Also returns the backup's network settings. Earlier releases stored none.
///
/// # Errors
/// Fails if the backup is invalid, the token does not decrypt its keys, or `data_dir` already contains a master.
pub fn restore_with_network(
    file: &Path,
    data_dir: &Path,
    identity: &Identity,
    progress: &mut dyn FnMut(u64, u64),
) -> anyhow::Result<(Restored, Option<ClusterNetwork>)> {
    if stored::exists(&join::membership_path(data_dir))? || stored::exists(&pki::bundle_path(data_dir))? {
        bail!(
            "{} already contains a master's data: restore into a new directory",
            data_dir.display()
        );
    }
    let attachment = backup::header(file)?.attachment;
    let mut bundle = match identity {
        Identity::Kept(token) => {
            let sealed =
                std::str::from_utf8(&attachment).context("the backup does not contain the cluster's CAs and keys")?;
            Bundle::open(sealed, token).context("the token does not belong to the cluster that was backed up, or the token has been rotated since; the backup needs the server token that was current when it was taken")?
        }
        Identity::New => Bundle::create(crate::clock::now())?,
    };
    // A new cluster ID keeps surviving members of the old cluster from being accepted as members of this one.
    bundle.cluster_id = uuid::Uuid::new_v4().to_string();
    private::create_dir(data_dir).with_context(|| format!("cannot create {}", data_dir.display()))?;
    let mut outcome = encryption::restore::Outcome::default();
    let mut network = None;
    let header = restore::restore_with(file, &store_dir(data_dir), &bundle.cluster_id, progress, &mut |view| {
        network = trierarch_apiserver::network::stored(view).map_err(|error| error.message)?;
        let new_bundle = matches!(identity, Identity::New).then_some(&bundle);
        outcome = encryption::restore::examine(view, new_bundle).map_err(|error| format!("{error:#}"))?;
        let mut ops = match identity {
            Identity::New => delete_join_tokens(view, &outcome.lost),
            Identity::Kept(_) => Vec::new(),
        };
        ops.append(&mut outcome.ops);
        Ok(ops)
    })?;
    pki::save_bundle(data_dir, &bundle)?;
    join::save_membership(
        data_dir,
        &Membership {
            id: header.node_id,
            joined: true,
        },
    )?;
    let restored = Restored {
        header,
        lost: outcome.lost,
        providers: outcome.providers.into_iter().collect(),
    };
    Ok((restored, network))
}

/// Returns the operations that delete the old cluster's join tokens for agents, other than those that are `lost`.
fn delete_join_tokens(view: &View, lost: &[ObjectKey]) -> Vec<Op> {
    let prefix = ObjectKey::bytes_of(&GroupResource::new("", "secrets"), "kube-system", "bootstrap-token-");
    view.range(&prefix, None)
        .filter(|record| ObjectKey::parse(&record.key).is_none_or(|key| !lost.contains(&key)))
        .map(|record| Op::Delete {
            key: record.key.clone(),
        })
        .collect()
}

/// Reports the state that recovering the master in `data_dir` would keep.
///
/// # Errors
/// Fails if the master is still running or `data_dir` contains no master.
pub fn inspect(data_dir: &Path) -> anyhow::Result<Survivor> {
    Ok(recover::inspect(&store_dir(data_dir))?)
}

/// Makes the master in `data_dir` the only member of its cluster.
///
/// # Errors
/// Fails if the master is still running or `data_dir` contains no master.
pub fn recover(data_dir: &Path) -> anyhow::Result<Survivor> {
    let mut bundle = pki::load_bundle(data_dir)?
        .with_context(|| format!("{} is not a master's data directory", data_dir.display()))?;
    bundle.cluster_id = uuid::Uuid::new_v4().to_string();
    let survivor = recover::recover(&store_dir(data_dir), &bundle.cluster_id)?;
    // If the recovery is interrupted here, it must be run again.
    pki::save_bundle(data_dir, &bundle)?;
    join::save_membership(
        data_dir,
        &Membership {
            id: survivor.node_id,
            joined: true,
        },
    )?;
    Ok(survivor)
}

/// Reads `member.json`. If the file is damaged or missing although the store belongs to a member, writes it again.
pub(crate) fn load_or_repair_membership(data_dir: &Path) -> anyhow::Result<Option<Membership>> {
    let loaded = join::load_membership(data_dir);
    if let Ok(Some(membership)) = loaded {
        return Ok(Some(membership));
    }
    let Ok(member) = inspect(data_dir) else {
        return loaded.context(
            "the master's ID is lost, and its store does not have it either: move the data directory away, and join the \
             cluster again or restore a backup",
        );
    };
    let membership = Membership {
        id: member.node_id,
        joined: true,
    };
    join::save_membership(data_dir, &membership)?;
    tracing::warn!(path = %join::membership_path(data_dir).display(), "Rebuilt a damaged or missing file from the store");
    Ok(Some(membership))
}

fn store_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("store")
}

//! Does the node's part of a transfer when its PersistentVolumes change.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use trierarch_api::json::at;
use trierarch_api::kept::is_kept;
use trierarch_api::transfer::is_restoring;
use trierarch_client::{Reflected, Reflector};
use trierarch_supervision::{self as supervision, Component, StartError};

use super::{incoming, is_in_place, root, seals, undo};
use crate::storage::built_in::{self, claimed_bytes};
use crate::storage::context::StorageContext;
use crate::threads;

const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The names of the PersistentVolumes of failed transfers, by the transfers' IDs.
type Failures = BTreeMap<String, Vec<String>>;

/// Puts incoming directories in place, makes seals final, undoes failed transfers, and wakes the pods that wait for a
/// volume. This is a component of its own, because measuring or removing a directory can take long.
///
/// If a PersistentVolume is deleted while the component is down, its incoming directory is reported as an orphan.
pub(crate) struct Transfers {
    context: Arc<StorageContext>,
    volumes: Reflector<Value>,
    previous: Arc<Reflected<Value>>,
    /// The directories that were last settled, each with whether it was being restored and whether it was kept.
    settled: Vec<(PathBuf, bool, bool)>,
    /// The names of the PersistentVolumes that have been deleted since then.
    deleted: Vec<String>,
    undone: Failures,
}

pub(crate) enum Message {
    /// A PersistentVolume has changed, or the pause after an error has passed.
    Reconcile,
}

impl Component for Transfers {
    type Input = (Arc<StorageContext>, Reflector<Value>);
    type Message = Message;

    const TIME_LIMIT: Duration = built_in::DIRECTORY_TIME_LIMIT;

    async fn start((context, volumes): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        volumes.ready().await;
        actor.on_change(volumes.changes(), || Message::Reconcile);
        actor.notify(Message::Reconcile);

        Ok(Self {
            context,
            previous: volumes.objects(),
            volumes,
            settled: Vec::new(),
            deleted: Vec::new(),
            undone: Failures::new(),
        })
    }

    async fn handle(&mut self, Message::Reconcile: Message, actor: &supervision::Context<Message>) {
        let current = self.volumes.objects();
        let gone = self.previous.iter().filter(|(key, _)| !current.contains_key(*key));
        self.deleted
            .extend(gone.map(|(_, volume)| at(volume, "/metadata/name").to_owned()));
        let local = built_in::local_volumes(&self.context, current.values());
        let failed = failures(current.values());
        self.previous = current;

        let settled = self.settle_changes(local).await;
        if let Err(error) = &settled {
            tracing::warn!(%error, "Could not complete the transfer of a volume; will retry");
        }

        let undone = self.undo_new_failures(failed).await;
        if let Err(error) = &undone {
            tracing::warn!(%error, "Could not undo the transfer of a volume; will retry");
        }

        let outcome = settled.and(undone);
        actor.record(&outcome);
        match outcome {
            Ok(()) => actor.cancel_timer(&Message::Reconcile),
            Err(_) => actor.after(RETRY_PAUSE, Message::Reconcile),
        }
    }
}

impl Transfers {
    async fn settle_changes(&mut self, local: Vec<(Arc<Value>, PathBuf)>) -> io::Result<()> {
        let states: Vec<_> = local
            .iter()
            .map(|(volume, directory)| (directory.clone(), is_restoring(volume), is_kept(volume)))
            .collect();
        if states != self.settled {
            self.context.volume_changes.send_replace(());
        } else if self.deleted.is_empty() {
            return Ok(());
        }

        let deleted = self.deleted.clone();
        self.change_directories(move |root| settle(root, &local, &deleted))
            .await?;
        self.settled = states;
        self.deleted.clear();
        Ok(())
    }

    async fn undo_new_failures(&mut self, failed: Failures) -> io::Result<()> {
        if failed == self.undone {
            return Ok(());
        }

        let transfers = failed.clone();
        let outcome = self.change_directories(move |root| undo_failed(root, &transfers)).await;
        self.context.volume_changes.send_replace(());
        outcome.map(|()| self.undone = failed)
    }

    /// Calls `work` with the directory of all volumes, on a thread for which a restart waits.
    async fn change_directories(&self, work: impl FnOnce(&Path) -> io::Result<()> + Send + 'static) -> io::Result<()> {
        let root = root(&self.context);
        let hold = supervision::hold_restart();
        let running = threads::run(move || {
            let _hold = hold;
            work(&root)
        });
        running.await.map_err(io::Error::other)?
    }
}

/// Returns the failed transfers in which this node had a part.
fn failures<'a>(outlines: impl Iterator<Item = &'a Arc<Value>>) -> Failures {
    let mut failed = Failures::new();
    for volume in outlines.filter(|volume| volume["transfer"]["hasFailed"] == true) {
        let names = failed.entry(at(volume, "/transfer/id").to_owned()).or_default();
        names.push(at(volume, "/metadata/name").to_owned());
    }
    failed
}

/// Does what the leader's abort would have done if the node had not been out of service.
fn undo_failed(root: &Path, failed: &Failures) -> io::Result<()> {
    let mut outcome = Ok(());
    for (id, names) in failed {
        let in_place: io::Result<Vec<bool>> = names.iter().map(|name| is_in_place(root, id, name)).collect();
        outcome = outcome.and(match in_place {
            Ok(in_place) if !in_place.contains(&true) => undo(root, id),
            other => other.map(drop),
        });
    }
    outcome
}

/// `local` has the node's PersistentVolumes, and `deleted` the names of those in the cluster that were just deleted.
fn settle(root: &Path, local: &[(Arc<Value>, PathBuf)], deleted: &[String]) -> io::Result<()> {
    let mut outcome = Ok(());
    for (handle, record) in incoming::list(root)? {
        let directory = root.join(handle);
        let is_ready = |(volume, path): &&(Arc<Value>, PathBuf)| *path == directory && !is_restoring(volume);
        if let Some((volume, _)) = local.iter().find(is_ready) {
            outcome = outcome.and(incoming::adopt(&directory, claimed_bytes(volume)));
        } else if deleted.contains(&record.volume) {
            outcome = outcome.and(incoming::discard(&directory));
        }
    }
    for (_, directory) in local.iter().filter(|(volume, _)| is_kept(volume)) {
        let still_names = |name: &str| {
            let mut users = local.iter().filter(|(_, path)| path == directory);
            users.any(|(volume, _)| at(volume, "/metadata/name") == name)
        };
        outcome = outcome.and(seals::finalize(directory, still_names));
    }
    outcome
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio_util::sync::CancellationToken;
    use trierarch_api::transfer::DIRECTORY_RESTORING;
    use trierarch_api::volumes::{DIRECTORY_CREATED, DIRECTORY_STATE};
    use trierarch_backup::session::Volume;

    use super::*;

    #[test]
    fn an_incoming_directory_waits_until_its_volume_is_ready_or_deleted() {
        let temporary = tempfile::tempdir().unwrap();
        let root = &temporary.path().join("volumes");
        for name in ["a", "b"] {
            let volume: Volume = serde_json::from_value(json!({"name": name, "handle": name})).unwrap();
            let scratch = incoming::prepare(root, &volume).unwrap();
            incoming::commit(root, "id", &volume, scratch.path(), &CancellationToken::new()).unwrap();
        }
        let local = |state: &str| {
            let volume = json!({"metadata": {"name": "a", "annotations": {DIRECTORY_STATE: state}}});
            [(Arc::new(volume), root.join("a"))]
        };
        settle(root, &local(DIRECTORY_RESTORING), &[]).unwrap();
        assert_eq!(incoming::list(root).unwrap().len(), 2);
        settle(root, &local(DIRECTORY_CREATED), &["b".to_owned()]).unwrap();
        assert!(root.join("a").is_dir() && !root.join("b").exists() && incoming::list(root).unwrap().is_empty());
    }

    #[test]
    fn a_failed_transfer_is_undone_unless_its_directory_is_in_place() {
        let (temporary, running) = (tempfile::tempdir().unwrap(), CancellationToken::new());
        let root = &temporary.path().join("volumes");
        let outlines = [("a", true), ("b", false), ("c", true)].map(|(name, has_failed)| {
            let volume: Volume =
                serde_json::from_value(json!({"name": name, "handle": format!("new-{name}")})).unwrap();
            let scratch = incoming::prepare(root, &volume).unwrap();
            incoming::commit(root, name, &volume, scratch.path(), &running).unwrap();
            seals::add(&root.join(name), name, name, &running).unwrap();
            Arc::new(json!({"metadata": {"name": name}, "transfer": {"id": name, "hasFailed": has_failed}}))
        });
        std::fs::create_dir(root.join("c-c")).unwrap();
        undo_failed(root, &failures(outlines.iter())).unwrap();
        let is_unsealed = |name: &str| seals::ensure_unsealed(&root.join(name), name).is_ok();
        assert_eq!(["a", "b", "c"].map(is_unsealed), [true, false, false]);
        assert_eq!(incoming::directories(root).unwrap().len(), 2);
    }

    #[test]
    fn a_transfer_is_not_undone_if_its_directory_cannot_be_read() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path();
        seals::add(&root.join("a"), "t", "a", &CancellationToken::new()).unwrap();
        // A link to itself fails even for root.
        std::os::unix::fs::symlink("a-t", root.join("a-t")).unwrap();

        undo_failed(root, &Failures::from([("t".to_owned(), vec!["a".to_owned()])])).unwrap_err();
        seals::ensure_unsealed(&root.join("a"), "a").unwrap_err();
    }
}

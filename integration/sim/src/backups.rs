//! Takes backups at random moments and checks them: an intact file is restored as a new Raft group, and a truncated
//! file must be rejected.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use parking_lot::Mutex;
use trierarch_raft::backup::{self, BackupError, BackupHeader};
use trierarch_raft::{Committed, NodeId, Revision, Store, restore};

use crate::clients::txn;
pub use crate::deprecated::backups::*;
use crate::disk::Disk;
use crate::event::{Event, Request, Write, digest_of_view};
use crate::machine::Machine;
use crate::member::Member;
use crate::network::{Network, NetworkConditions};
use crate::trace::Recorder;
use crate::world::{TICK_MS, World};

/// A restored group must serve its first requests within this time.
const RESTORE_TIMEOUT_MS: u64 = 10_000;
/// The pause between two chunks of a backup, so that faults can occur while it is being taken.
const CHUNK_PAUSE: Duration = Duration::from_millis(3);

/// A backup in progress.
pub struct PendingBackup {
    request_id: u64,
    path: PathBuf,
    /// The header that the member reported, set once the whole file is written.
    header: Arc<Mutex<Option<BackupHeader>>>,
    token: Arc<()>,
}

impl PendingBackup {
    /// Starts a backup of `member` into the file at `path`. Returns `None` if the member is not running.
    pub fn begin(world: &World, member: NodeId, id: u64, path: PathBuf) -> Option<Self> {
        let running = world.members.get(&member)?;
        let store = running.store()?.clone();
        world.recorder.record(Event::Asked {
            question: id,
            member,
            what: Request::Backup,
        });
        let (header, token) = (Arc::new(Mutex::new(None)), Arc::new(()));
        let (slot, task_token, file) = (Arc::clone(&header), Arc::clone(&token), path.clone());
        running.spawn(async move {
            let _token = task_token;
            // a member without quorum also takes a backup, and marks it as incomplete
            if let Ok(taken) = write_backup(&store, &file).await {
                *slot.lock() = Some(taken);
            }
        });
        Some(Self {
            request_id: id,
            path,
            header,
            token,
        })
    }

    /// Returns whether the backup has finished, successfully or not.
    pub fn is_finished(&self) -> bool {
        Arc::strong_count(&self.token) == 1
    }

    /// Verifies the file, and restores it if it is intact.
    ///
    /// # Errors
    /// Returns an error if a finished backup fails verification, has the wrong header or cannot be restored, or if an
    /// unfinished one fails with an unexpected error.
    pub fn check(self, world: &World, write: Write) -> anyhow::Result<()> {
        let verified = backup::verify(&self.path, &mut |_, _| {});
        let header = self.header.lock().take();
        match (header, verified) {
            // the member may have died after writing the whole file but before reporting the header
            (told, Ok(header)) => {
                if told.is_some_and(|told| told != header) {
                    bail!(
                        "backup {} has the header {header:?}, which differs from the one that its member reported",
                        self.request_id
                    );
                }
                world.recorder.record(Event::BackedUp {
                    question: self.request_id,
                    revision: header.revision,
                    complete: header.complete,
                });
                self.restore(world, &header, write)
            }
            (Some(_), Err(error)) => {
                Err(error).with_context(|| format!("backup {} failed verification", self.request_id))
            }
            (None, Err(BackupError::Damaged { .. } | BackupError::Foreign(_) | BackupError::File { .. })) => {
                world.note(format!("backup {} was not finished and is rejected", self.request_id));
                Ok(())
            }
            (None, Err(error)) => Err(error).with_context(|| format!("backup {} was not finished", self.request_id)),
        }
    }

    fn restore(self, world: &World, header: &BackupHeader, write: Write) -> anyhow::Result<()> {
        let id = header.node_id;
        let root = self.path.with_extension("restored");
        // a separate recorder keeps the restored member's events out of the run's trace
        let recorder = Recorder::default();
        let mut rng = crate::rng::Rng::new(self.request_id);
        let network = Network::new(rng.split(), NetworkConditions::normal(&world.plan));
        let machine = Arc::new(Machine::new(
            id,
            network.clone(),
            Arc::new(Disk::new(rng.split(), 1)),
            recorder.clone(),
        ));
        let mut member = Member::new(id, &root, machine, network, recorder.clone(), world.plan.clone());
        let store_dir = member.directory();
        std::fs::create_dir_all(store_dir.parent().context("the store directory has no parent")?)?;
        let restored = restore::restore_with(
            &self.path,
            &store_dir,
            crate::member::CLUSTER,
            &mut |_, _| {},
            &mut |_| Ok(Vec::new()),
        );
        restored.with_context(|| format!("backup {} cannot be restored", self.request_id))?;
        member.start()?;
        let (state_digest, next) = read_and_write(&mut member, &recorder, write)?;
        world.recorder.record(Event::Restored {
            question: self.request_id,
            revision: header.revision,
            digest: state_digest,
            // Beyond the minimum, the number of skipped revisions depends on the real clock.
            next: next.min(header.revision + restore::REVISIONS_SKIPPED + 1),
        });
        Ok(())
    }
}

/// Returns the digest of a restored member's state, and the revision of its first write.
fn read_and_write(member: &mut Member, recorder: &Recorder, write: Write) -> anyhow::Result<(u64, Revision)> {
    let store = member.store().context("the restored member is not running")?.clone();
    let response = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&response);
    member.spawn(async move {
        let timeout = Duration::from_millis(RESTORE_TIMEOUT_MS);
        let digest = store.linearizable_view(timeout).await.map(|view| digest_of_view(&view));
        let written = store.txn(txn(&write), timeout).await;
        *slot.lock() = Some((digest, written));
    });
    for _ in 0..RESTORE_TIMEOUT_MS / TICK_MS {
        recorder.set_now_ms(recorder.now_ms() + TICK_MS);
        member.run_for(Duration::from_millis(TICK_MS));
        recorder.take();
        if let Some((digest, written)) = response.lock().take() {
            return match (digest?, written?) {
                (shown, Committed::At(revision)) => Ok((shown, revision)),
                (_, refused) => bail!("the first write to a restored group returned {refused:?}"),
            };
        }
    }
    bail!("a restored group did not respond in time")
}

async fn write_backup(store: &Store, path: &Path) -> anyhow::Result<BackupHeader> {
    let stream = store.backup(bytes::Bytes::from_static(b"beside the state")).await?;
    let header = stream.header().clone();
    let mut file = std::fs::File::create(path)?;
    for chunk in stream {
        file.write_all(&chunk?)?;
        tokio::time::sleep(CHUNK_PAUSE).await;
    }
    file.sync_all()?;
    Ok(header)
}

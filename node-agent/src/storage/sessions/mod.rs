//! The agent's end of the sessions in which a master has it back up, restore, send or receive volumes.

mod backup;
mod connection;
mod copy;
mod follow;
pub(super) mod incoming;
mod recovery;
pub(super) mod registry;
pub(crate) mod restic;
mod restore;
mod scratch;
pub(super) mod seals;
mod volume_users;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use trierarch_api::transfer;
use trierarch_backup::session::{Operation, Outcome, Progress, Request, Volume};
use trierarch_client::Reflector;
use trierarch_primitives::atomic_file::{self, Durability, Mode};
use trierarch_tree_copy::Monitor;

use self::connection::Link;
pub(crate) use self::follow::Transfers;
pub(crate) use self::recovery::SessionRecovery;
use self::scratch::Scratch;
use self::volume_users::users;
use super::claim::validate_name;
use super::context::StorageContext;
use super::usage::shares_file_system;
use crate::node::status::read_memory_and_disk;
use crate::threads;

/// The interval at which the progress of blocking work is read.
const MONITOR_INTERVAL: Duration = Duration::from_millis(250);
/// How much may be written between two checks of the free space.
const SPACE_MARGIN_BYTES: u64 = 16 << 20;

/// Reports the progress of an operation. The session sends the latest value at a fixed interval.
#[derive(Clone, Default)]
pub(crate) struct Reporter(Arc<parking_lot::Mutex<Progress>>);

impl Reporter {
    pub(crate) fn report(&self, step: &str, done_bytes: u64, total_bytes: u64) {
        let mut progress = self.0.lock();
        step.clone_into(&mut progress.step);
        (progress.done_bytes, progress.total_bytes) = (done_bytes, total_bytes);
    }
}

/// Serves one session of a master.
pub(crate) async fn serve(context: &Arc<StorageContext>, pods: &Reflector<Pod>, stream: impl AsyncRead + AsyncWrite) {
    connection::serve(stream, |request, link| Box::pin(run(context, pods, request, link))).await;
}

async fn run(
    context: &Arc<StorageContext>,
    pods: &Reflector<Pod>,
    request: Request,
    link: Link,
) -> anyhow::Result<Outcome> {
    validate(&request)?;
    if request.operation == Operation::Abort {
        return abort(context, request).await;
    }
    let ticket = context.sessions.enter(&request)?;
    let (request, stopped, reporter) = (&request, &ticket.stopped, link.reporter.clone());
    let work = Box::pin(async {
        reporter.report("waiting for other operations on the node", 0, 0);
        ticket.turn().await;
        reporter.report("starting", 0, 0);
        match request.operation {
            Operation::BackUp => Box::pin(backup::run(context, pods, request, &reporter)).await,
            Operation::Restore => Box::pin(restore::run(context, request, &reporter, stopped)).await,
            Operation::Send => Box::pin(copy::send(context, request, link, stopped)).await,
            Operation::Receive => Box::pin(copy::receive(context, request, link, stopped)).await,
            Operation::Seal => seal(context, request, &reporter, stopped)
                .await
                .map(|()| Outcome::default()),
            _ => bail!("its release does not support this operation: upgrade the node"),
        }
    });
    let outcome = tokio::select! {
        outcome = work => Some(outcome),
        () = stopped.cancelled() => None,
    };
    outcome.context("the operation was aborted or replaced, or its volume is being deleted")?
}

/// Checks every name that becomes part of a path or of a command.
fn validate(request: &Request) -> anyhow::Result<()> {
    let is_id_byte = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    ensure!(
        (1..=253).contains(&request.id.len()) && request.id.bytes().all(is_id_byte),
        "{:?} is not a valid ID",
        request.id
    );
    if request.operation == Operation::Abort {
        return Ok(());
    }
    ensure!(!request.volumes.is_empty(), "the request names no volume");
    let mut handles = BTreeSet::new();
    for volume in &request.volumes {
        validate_name(&volume.name)?;
        validate_name(&volume.handle)?;
        ensure!(handles.insert(&volume.handle), "{} is named twice", volume.handle);
        if matches!(request.operation, Operation::BackUp | Operation::Restore) {
            validate_name(&volume.claim)?;
        }
        if request.operation == Operation::Restore {
            validate_name(&volume.snapshot)?;
        }
    }
    Ok(())
}

/// Refuses new users of the directories, and waits until no pod uses them. A missing directory is sealed too, so that a
/// restore can replace it.
async fn seal(
    context: &StorageContext,
    request: &Request,
    reporter: &Reporter,
    stopped: &CancellationToken,
) -> anyhow::Result<()> {
    reporter.report("waiting for the pods to stop", 0, 0);
    for volume in &request.volumes {
        let (path, stopped) = (root(context).join(&volume.handle), stopped.clone());
        let (id, name) = (request.id.clone(), volume.name.clone());
        threads::run(move || seals::add(&path, &id, &name, &stopped))
            .await?
            .with_context(|| format!("cannot seal the directory {}", volume.handle))?;
    }
    volume_users::wait_until_unused(context, &request.volumes).await;
    Ok(())
}

async fn abort(context: &Arc<StorageContext>, request: Request) -> anyhow::Result<Outcome> {
    context.sessions.abort(&request.id).await;
    let (root, id) = (root(context), request.id);
    let mut outcome = Outcome::default();
    outcome.volumes = request.volumes;
    let undone = threads::run(move || {
        for volume in std::mem::take(&mut outcome.volumes) {
            if is_in_place(&root, &id, &volume.name)? {
                outcome.volumes.push(volume);
            }
        }
        if outcome.volumes.is_empty() {
            undo(&root, &id)?;
        }
        io::Result::Ok(outcome)
    })
    .await;
    context.volume_changes.send_replace(());
    undone?.context("cannot undo the transfer")
}

/// Returns whether a volume has been switched to the directory that a transfer has made on this node. Such a transfer
/// is aborted only if the cluster's store was restored, and must not be undone.
fn is_in_place(root: &Path, id: &str, volume: &str) -> io::Result<bool> {
    let handle = transfer::handle(volume, id);
    Ok(validate_name(&handle).is_ok() && root.join(handle).try_exists()?)
}

/// Undoes the seals of a transfer, and removes its incoming directories.
fn undo(root: &Path, id: &str) -> io::Result<()> {
    seals::undo(root, id).and(incoming::discard_transfer(root, id))
}

/// Returns the directory that contains the volumes' directories.
fn root(context: &StorageContext) -> PathBuf {
    context.config.data_dir.join("volumes")
}

/// Returns the existing directory of a volume.
///
/// # Errors
/// Fails for an invalid handle, a missing directory, or one that a completed transfer has replaced.
fn directory(context: &StorageContext, volume: &Volume) -> anyhow::Result<PathBuf> {
    validate_name(&volume.handle)?;
    let path = root(context).join(&volume.handle);
    ensure!(
        path.is_dir(),
        "the directory {} of PersistentVolume {} is missing",
        path.display(),
        volume.name
    );
    seals::ensure_current(&path, &volume.name)?;
    Ok(path)
}

/// Fails if writing `bytes` more below `volumes/` would put the node under disk pressure.
fn ensure_space(context: &StorageContext, bytes: u64) -> anyhow::Result<()> {
    let (root, config) = (root(context), &context.config);
    let path = if root.exists() { &root } else { &config.data_dir };
    let disk = read_memory_and_disk(path);
    // Only the file system of the data directory causes disk pressure.
    let reserved_bytes = if shares_file_system(&config.data_dir, path) {
        config.reserves.disk_threshold(disk.disk_bytes)
    } else {
        0
    };
    let available_bytes = disk
        .disk_free_bytes
        .saturating_sub(reserved_bytes)
        .max(0)
        .unsigned_abs();
    // A size of zero means that the disk could not be read.
    ensure!(
        disk.disk_bytes == 0 || bytes <= available_bytes,
        "not enough disk space in {}: {} MiB more are needed, and {} MiB can be used without causing disk pressure",
        root.display(),
        bytes.div_ceil(1 << 20),
        available_bytes >> 20
    );
    Ok(())
}

/// Runs blocking work on a thread, and reports its progress under `step`. Dropping the future cancels the monitor.
async fn monitored<T: Send + 'static>(
    reporter: &Reporter,
    step: &str,
    work: impl FnOnce(&Monitor) -> io::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    struct CancelOnDrop(Arc<Monitor>);
    impl Drop for CancelOnDrop {
        fn drop(&mut self) {
            self.0.cancel();
        }
    }
    let monitor = CancelOnDrop(Arc::default());
    let shared = Arc::clone(&monitor.0);
    let mut running = Box::pin(threads::run(move || work(&shared)));
    loop {
        let (done_bytes, total_bytes) = monitor.0.progress();
        reporter.report(step, done_bytes, total_bytes);
        if let Ok(outcome) = tokio::time::timeout(MONITOR_INTERVAL, &mut running).await {
            return outcome?.with_context(|| format!("failed while {step}"));
        }
    }
}

/// Fails if the session has been stopped. A thread can outlive its session, so it calls this under the lock that an
/// abort takes, before it makes a lasting change.
fn ensure_running(stopped: &CancellationToken) -> io::Result<()> {
    if stopped.is_cancelled() {
        return Err(io::Error::other("the operation was stopped"));
    }
    Ok(())
}

fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Writes a file that survives a power failure.
fn write_record(path: &Path, record: &impl Serialize) -> io::Result<()> {
    let (temporary, bytes) = (path.with_added_extension("new"), serde_json::to_vec(record)?);
    atomic_file::write_via(&temporary, path, &bytes, Mode::OwnerOnly, Durability::Synced)
}

/// Removes a file of [`write_record`], if it exists.
fn remove_record(path: &Path) -> io::Result<()> {
    let _usually_absent = fs::remove_file(path.with_added_extension("new"));
    match fs::remove_file(path) {
        Err(error) if is_absent(&error) => Ok(()),
        removed => removed.and_then(|()| path.parent().map_or(Ok(()), sync_directory)),
    }
}

/// Returns whether an error means that a file does not exist, which is also so if its name is too long.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename)
}

/// Returns each `HANDLE` for which `folder` has a file `.HANDLE.EXTENSION`.
fn recorded_handles(folder: &Path, extension: &str) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut handles = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        let handle = name
            .to_str()
            .and_then(|name| name.strip_prefix('.')?.strip_suffix(extension)?.strip_suffix('.'));
        handles.extend(handle.filter(|handle| validate_name(handle).is_ok()).map(str::to_owned));
    }
    Ok(handles)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_that_could_leave_the_volumes_directory_are_refused() {
        let is_valid = |id: &str, field: &str, value: &str| {
            let mut volume = json!({"name": "pv", "claim": "data", "handle": "pv-1", "snapshot": "0a"});
            volume[field] = value.into();
            let request = json!({"operation": "Restore", "id": id, "volumes": [volume]});
            validate(&serde_json::from_value(request).unwrap()).is_ok()
        };
        assert!(is_valid("a-1", "name", "other"));
        for value in ["", "..", "a/b", ".scratch", "--option"] {
            for field in ["name", "claim", "handle", "snapshot"] {
                assert!(!is_valid("a", field, value), "{field} {value}");
            }
        }
        assert!(!is_valid("", "name", "pv") && !is_valid("../a", "name", "pv"));
    }
}

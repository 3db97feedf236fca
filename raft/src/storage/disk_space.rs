//! Handles a nearly full disk: the member accepts only writes with a raised [`Priority`], reports the reason, and
//! transfers leadership.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinHandle;

use crate::command::{Command, Priority};
use crate::core::Core;
use crate::network::messages::{Request, Response};
use crate::records;
use crate::runtime::task;
use crate::runtime::timer::Timer;

/// The disk counts as full below this much free space, so that in-flight writes still fit.
const FREE_BYTES_MIN: u64 = 48 << 20;
/// The disk reserve grows only from space beyond this, so that refilling it never makes the disk count as full.
const REFILL_ABOVE_BYTES: u64 = 64 << 20;
/// No write is accepted with less space than this, the reserve included.
const USABLE_BYTES_MIN: u64 = 512 << 10;
/// The interval between checks of a disk that is being written to or is full.
pub(crate) const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Makes this member refuse new transactions while its disk is nearly full. Runs until the store closes, and checks the
/// disk only while it is being written to or is full.
pub(crate) async fn watch_disk(core: Arc<Core>) {
    let mut appended_at_last_check = None;
    let mut transfer_task: Option<JoinHandle<()>> = None;
    let mut reserve_task: Option<JoinHandle<()>> = None;
    let timer = Timer::new(&core.config.environment);
    let Some(append_signal) = core.log.open().map(|log| log.append_signal()) else {
        return;
    };
    loop {
        let appended = core.appended_bytes.load(Ordering::Relaxed);
        let full = core.disk_full.lock().is_some();
        if full || appended_at_last_check != Some(appended) {
            appended_at_last_check = Some(appended);
            let is_full = update_disk_full(&core);
            if core.config.reserve_bytes_max > 0 && reserve_task.as_ref().is_none_or(JoinHandle::is_finished) {
                reserve_task = Some(task::spawn(maintain_reserve(Arc::clone(&core), is_full)));
            }
            // Run the transfer in its own task, because it may still be in progress when space becomes available again.
            if is_full
                && core.leadership.borrow().established
                && transfer_task.as_ref().is_none_or(JoinHandle::is_finished)
            {
                transfer_task = Some(task::spawn(transfer_leadership(Arc::clone(&core))));
            }
        }
        let next = async {
            timer.after(DISK_CHECK_INTERVAL).await;
            // Appended entries take space even if they are never committed.
            while core.disk_full.lock().is_none()
                && appended_at_last_check == Some(core.appended_bytes.load(Ordering::Relaxed))
            {
                append_signal.notified().await;
            }
        };
        if core.closing.run_until_cancelled(next).await.is_none() {
            return;
        }
    }
}

/// Checks the disk, records the result, and returns whether the disk is full.
fn update_disk_full(core: &Core) -> bool {
    let full_reason = check_free_space(core);
    let was_full = std::mem::replace(&mut *core.disk_full.lock(), full_reason.clone()).is_some();
    match &full_reason {
        Some(reason) if !was_full => tracing::warn!(
            reason,
            "The disk is full, this member accepts only deletions and heartbeats"
        ),
        None if was_full => {
            tracing::info!(path = %core.config.data_dir.display(), "The disk has enough free space again")
        }
        _ => {}
    }
    full_reason.is_some()
}

/// Refills the disk reserve if there is enough free space. On a full disk, flushes the state with space from the
/// reserve before RocksDB tries to flush without it.
async fn maintain_reserve(core: Arc<Core>, is_full: bool) {
    let (reserve, shared) = (Arc::clone(core.config.environment.reserve()), Arc::clone(&core.shared));
    let work = move || {
        if !is_full {
            reserve.refill(REFILL_ABOVE_BYTES);
        } else if let Some(db) = shared.db().ok().filter(|db| db.is_near_flush())
            && let Err(error) = db.flush()
        {
            tracing::warn!(%error, "Could not flush the state to the full disk");
        }
    };
    // This fails only when the store closes.
    drop(core.config.environment.blocking(work).await);
}

/// Transfers leadership to a voter with free disk space. Cancelled when the store closes.
async fn transfer_leadership(core: Arc<Core>) {
    tokio::select! {
        () = core.transfer_to_voter_with_free_space() => {}
        () = core.closing.cancelled() => {}
    }
}

/// Polls the disk until it has enough free space.
pub(crate) async fn wait_for_free_space(core: &Core) {
    while check_free_space(core).is_some() {
        tokio::time::sleep(DISK_CHECK_INTERVAL).await;
    }
}

/// Checks the free space now, and returns the reason for refusing writes if the disk is full.
pub(crate) fn check_free_space(core: &Core) -> Option<String> {
    match core.config.environment.free_bytes(&core.config.data_dir) {
        Ok(free_bytes) => disk_full(free_bytes, &core.config.data_dir),
        Err(error) => {
            tracing::warn!(path = %core.config.data_dir.display(), %error, "Could not determine the free disk space");
            None
        }
    }
}

/// Returns the reason for refusing writes if `free_bytes` is below the minimum.
fn disk_full(free_bytes: u64, path: &Path) -> Option<String> {
    (free_bytes < FREE_BYTES_MIN).then(|| {
        format!(
            "the disk of {} has {} MiB free, below the {} MiB minimum; free up disk space",
            path.display(),
            free_bytes >> 20,
            FREE_BYTES_MIN >> 20
        )
    })
}

/// Returns the lowest priority that a full disk still accepts. `usable_bytes` are the free bytes and those that the
/// reserve holds.
fn lowest_accepted_priority(usable_bytes: u64, reserve_target_bytes: u64) -> Option<Priority> {
    match usable_bytes.checked_sub(USABLE_BYTES_MIN)? {
        spare if spare > reserve_target_bytes / 4 => Some(Priority::Maintenance),
        _ => Some(Priority::Deletion),
    }
}

fn priority_of(command: &Bytes) -> Priority {
    match records::decode_shared(command) {
        Ok(Command::Txn { txn, .. } | Command::Volatile { txn, .. }) => txn.id.priority(),
        _ => Priority::Normal,
    }
}

impl Core {
    /// Returns why the disk is too full for an encoded command, if it is.
    pub(crate) fn refusal_for_lack_of_space(&self, command: &Bytes) -> Option<String> {
        let (environment, reserve) = (&self.config.environment, self.config.environment.reserve());
        // Check now. Otherwise ordinary writes would use up the reserve before the next periodic check.
        if reserve.take_alarm() {
            update_disk_full(self);
        }
        let reason = self.disk_full.lock().clone()?;
        let usable_bytes = environment
            .free_bytes(&self.config.data_dir)
            .unwrap_or(0)
            .saturating_add(reserve.held_bytes());
        match lowest_accepted_priority(usable_bytes, reserve.target_bytes()) {
            Some(lowest) if priority_of(command) >= lowest => None,
            Some(_) => Some(format!("{reason} (deletions are still accepted)")),
            None => Some(reason),
        }
    }

    /// Returns the response to [`Request::TakesWrites`]: whether this member has enough disk space for writes.
    pub(crate) fn handle_takes_writes(&self) -> Response {
        self.disk_full.lock().clone().map_or(Response::Done, Response::Failed)
    }

    /// Transfers leadership to a voter with free disk space, if there is one.
    async fn transfer_to_voter_with_free_space(self: &Arc<Self>) {
        let responses = self.query_voters(&self.metrics(), &Request::TakesWrites).await;
        if let Some((id, _)) = responses.into_iter().find(|(_, response)| *response == Response::Done) {
            let handed = self.transfer_as_leader(Some(id)).await;
            tracing::info!(node = id, ?handed, "The disk is full; requested a leadership transfer");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_quarter_of_the_reserve_is_for_deletions() {
        let accepted = [30 << 20, 17 << 20, 16 << 20, 1 << 20, 1 << 18]
            .map(|usable_bytes| lowest_accepted_priority(usable_bytes, 64 << 20));
        let (maintenance, deletion) = (Some(Priority::Maintenance), Some(Priority::Deletion));
        assert_eq!(accepted, [maintenance, maintenance, deletion, deletion, None]);
    }

    #[test]
    fn the_disk_full_message_includes_the_path_and_advice() {
        let path = std::path::Path::new("/data");
        assert_eq!(disk_full(FREE_BYTES_MIN, path), None);
        let reason = disk_full(FREE_BYTES_MIN - 1, path).unwrap();
        assert_eq!(
            reason,
            "the disk of /data has 47 MiB free, below the 48 MiB minimum; free up disk space"
        );
    }
}

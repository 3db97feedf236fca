//! Restarts the Raft core to change its timers, and controls when it may start elections. [`super::raft_core`] explains
//! why a restart is needed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use tokio::sync::oneshot;

use crate::core::Core;
use crate::experiment::Timers;
use crate::log::LogStore;
use crate::network::client::ClientFactory;
use crate::runtime::raft_core::{Raft, raft_config};
use crate::types::StoreError;

/// How long the old core may take to release the state machine.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Core {
    /// Switches Raft to `timers` until `expires_at`, and returns once they are in effect. The caller must hold
    /// `lifecycle_lock`.
    ///
    /// # Errors
    /// Returns [`StoreError::Closed`] if the store is closing, and [`StoreError::ReadOnly`] if Raft had already stopped
    /// or could not be restarted.
    pub(crate) async fn apply_timers(
        self: &Arc<Self>,
        timers: Timers,
        expires_at: Option<Instant>,
    ) -> Result<(), StoreError> {
        let before = self.raft_core.timers();
        if before
            != (Timers {
                pre_vote: before.pre_vote,
                ..timers
            })
        {
            self.step_down_and_restart(timers).await?;
        }
        self.raft().runtime_config().pre_vote(timers.pre_vote);
        *self.raft_core.timers.lock() = (timers, expires_at);
        Ok(())
    }

    async fn step_down_and_restart(self: &Arc<Self>, timers: Timers) -> Result<(), StoreError> {
        let has_stopped = self.read_only.lock().is_some();
        if !has_stopped && self.leadership.borrow().leader == Some(self.config.node_id) {
            // if no member can take over, the others elect a leader as they do after a crash
            let handed_over = self.transfer_as_leader(None).await;
            tracing::debug!(?handed_over, "Restarting Raft with new timer settings");
        }
        self.restart_raft(timers).await
    }

    /// Replaces the core with a new one, which does not start as leader. The caller must hold `lifecycle_lock`.
    ///
    /// # Errors
    /// Returns the same errors as [`Core::apply_timers`].
    async fn restart_raft(self: &Arc<Self>, timers: Timers) -> Result<(), StoreError> {
        if let Some(reason) = self.read_only.lock().clone() {
            return Err(StoreError::ReadOnly(reason));
        }
        let log = self
            .log
            .open()
            .filter(|_| !self.closing.is_cancelled())
            .ok_or(StoreError::Closed)?;
        self.raft_core.is_between_cores.store(true, Ordering::Release);
        let started = self.start_new_core(timers, log).await;
        match &started {
            Ok(raft) => {
                self.raft_core.raft.send_replace(raft.clone());
            }
            Err(reason) => {
                self.read_only.lock().get_or_insert_with(|| reason.clone());
                // wake the tasks that wait for the next core, so that they learn that there is none
                self.raft_core.raft.send_modify(|_| {});
            }
        }
        self.raft_core.is_between_cores.store(false, Ordering::Release);
        started.map_err(StoreError::ReadOnly)?;
        self.enable_elections_if_allowed();
        Ok(())
    }

    /// Shuts down the core, waits until it has released the state machine, and starts a new core with elections
    /// disabled.
    ///
    /// The future is boxed so that openraft's core is not compiled again in every crate that writes to the store.
    #[inline(never)]
    fn start_new_core(&self, timers: Timers, log: LogStore) -> BoxFuture<'_, Result<Raft, String>> {
        Box::pin(async move {
            let failed = |error: &dyn std::fmt::Display| format!("could not restart Raft: {error}");
            self.raft().shutdown().await.map_err(|error| failed(&error))?;
            let returned = std::mem::replace(&mut *self.raft_core.state_machine.lock(), oneshot::channel().1);
            let returned = tokio::time::timeout(TIMEOUT, returned)
                .await
                .map_err(|_elapsed| failed(&"the state machine is still in use"))?;
            let (state_machine, next) = returned.map_err(|error| failed(&error))?.lend();
            // the next core assumes that everything in the log is durable
            log.sync_all().await.map_err(|error| failed(&error))?;
            self.raft_core.core_applied.send_replace(None);
            *self.raft_core.state_machine.lock() = next;
            let config = raft_config(&self.config, timers, false).map_err(|error| failed(&error))?;
            let factory = ClientFactory {
                peers: Arc::clone(&self.peers),
            };
            Raft::new(self.config.node_id, Arc::new(config), factory, log, state_machine)
                .await
                .map_err(|error| failed(&error))
        })
    }

    /// Enables elections if the election timer is needed, unless fault injection pauses this member or its log may have
    /// lost entries that a candidate needs. Disables them otherwise.
    pub(crate) fn enable_elections_if_allowed(&self) {
        // the lock keeps two concurrent calls from overwriting each other
        let _timers = self.raft_core.timers.lock();
        let may_elect = self.raft_core.needs_election_timer.load(Ordering::Relaxed)
            && !self.faults().is_paused()
            && self.may_vote_for(self.log.last());
        self.raft().runtime_config().elect(may_elect);
    }

    /// Sets whether openraft's election timer has to run.
    pub(crate) fn set_election_timer(&self, is_needed: bool) {
        if self.raft_core.needs_election_timer.swap(is_needed, Ordering::Relaxed) != is_needed {
            self.enable_elections_if_allowed();
        }
    }
}

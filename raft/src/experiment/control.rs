//! Starts and ends experiments on a running member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::{ExperimentError, Experiments, Fault, FaultKind, Timers, TimersChange, TimersInForce};
use crate::config::StoreConfig;
use crate::core::Core;
use crate::events::Event;
use crate::runtime::clock;
use crate::runtime::task;

/// The reason reported when an experiment reaches its time limit.
const EXPIRED: &str = "expired";

impl Core {
    /// Returns the active faults and the timers in effect on this member.
    pub(crate) fn experiments(&self) -> Experiments {
        Experiments {
            faults: self.faults().list(),
            timers: self.raft_core.timers_in_force(),
        }
    }

    /// Injects a fault, which expires after its `for_ms`. `by` is the requesting user.
    ///
    /// # Errors
    /// Returns [`ExperimentError::Invalid`] if the fault fails validation, and [`ExperimentError::TooMany`] if the
    /// member already has the maximum number of faults.
    pub(crate) fn begin_fault(self: &Arc<Self>, fault: Fault, by: &str) -> Result<Fault, ExperimentError> {
        let (metrics, own_id) = (self.metrics(), self.config.node_id);
        let peers: BTreeSet<_> = metrics
            .membership_config
            .nodes()
            .map(|(id, _)| *id)
            .filter(|id| *id != own_id)
            .collect();
        let fault = fault.validated(own_id, &peers).map_err(ExperimentError::Invalid)?;
        let active_fault = self.faults().begin(fault).ok_or(ExperimentError::TooMany)?;
        tracing::warn!(user = by, fault = %active_fault, for_ms = active_fault.for_ms, "An experiment began");
        self.config
            .environment
            .emit(metrics.current_term, || Event::FaultBegan {
                fault: active_fault.clone(),
                by: by.to_owned(),
            });
        if active_fault.kind == FaultKind::Pause {
            self.enable_elections_if_allowed();
        }
        let (core, id, duration) = (
            Arc::clone(self),
            active_fault.id.unwrap_or_default(),
            Duration::from_millis(active_fault.for_ms),
        );
        task::spawn(async move {
            let why = tokio::select! {
                () = tokio::time::sleep(duration) => EXPIRED,
                // End the fault on shutdown, so that callers waiting for a pause to end do not wait forever.
                () = core.closing.cancelled() => "the member is shutting down",
            };
            // A user may already have cleared the fault.
            core.end_fault_with_reason(id, why);
        });
        Ok(active_fault)
    }

    /// Clears a fault before it expires.
    ///
    /// # Errors
    /// Returns [`ExperimentError::NotFound`] if there is no such fault, for example because it has expired.
    pub(crate) fn end_fault(&self, id: u64, by: &str) -> Result<Fault, ExperimentError> {
        self.end_fault_with_reason(id, &format!("ended by {by}"))
            .ok_or(ExperimentError::NotFound(id))
    }

    /// Clears all active faults and returns them.
    pub(crate) fn end_faults(&self, by: &str) -> Vec<Fault> {
        let why = format!("ended by {by}");
        self.faults()
            .list()
            .into_iter()
            .filter_map(|fault| self.end_fault_with_reason(fault.id?, &why))
            .collect()
    }

    fn end_fault_with_reason(&self, id: u64, why: &str) -> Option<Fault> {
        let ended = self.faults().end(id)?;
        tracing::warn!(fault = %ended, why, "An experiment ended");
        if ended.kind == FaultKind::Pause {
            self.enable_elections_if_allowed();
        }
        let term = self.metrics().current_term;
        self.config.environment.emit(term, || Event::FaultEnded {
            fault: ended.clone(),
            why: why.to_owned(),
        });
        Some(ended)
    }

    /// Overrides the Raft timers for `change.for_ms` milliseconds.
    ///
    /// # Errors
    /// Returns [`ExperimentError::Invalid`] if the timers fail validation, or the error that prevented Raft from
    /// continuing with them.
    pub(crate) async fn change_timers(
        self: &Arc<Self>,
        change: TimersChange,
        by: &str,
    ) -> Result<TimersInForce, ExperimentError> {
        let timers = change
            .validated(self.config.timers())
            .map_err(ExperimentError::Invalid)?;
        let duration = Duration::from_millis(change.for_ms);
        let mut current_generation = self.raft_core.lifecycle_lock.lock().await;
        self.apply_timers(timers, Some(clock::now() + duration)).await?;
        *current_generation += 1;
        let generation = *current_generation;
        drop(current_generation);
        self.report_timers_changed(timers, by);
        let core = Arc::clone(self);
        task::spawn(async move {
            tokio::select! {
                () = tokio::time::sleep(duration) => {}
                () = core.closing.cancelled() => return,
            }
            let current_generation = core.raft_core.lifecycle_lock.lock().await;
            // A later override has its own expiry task.
            if *current_generation != generation {
                return;
            }
            let configured = core.config.timers();
            match core.apply_timers(configured, None).await {
                Ok(()) => core.report_timers_changed(configured, EXPIRED),
                Err(error) => tracing::error!(%error, "Could not restore the configured Raft timers"),
            }
        });
        Ok(self.raft_core.timers_in_force())
    }

    fn report_timers_changed(&self, timers: Timers, why: &str) {
        tracing::warn!(?timers, why, "Timers have changed");
        let term = self.metrics().current_term;
        self.config.environment.emit(term, || Event::TimersChanged {
            timers,
            why: why.to_owned(),
        });
    }
}

impl StoreConfig {
    /// Returns the configured timers, which apply whenever no experiment overrides them.
    pub(crate) fn timers(&self) -> Timers {
        Timers {
            heartbeat_ms: super::millis(self.heartbeat),
            election_min_ms: super::millis(self.election_min),
            election_max_ms: super::millis(self.election_max),
            pre_vote: self.pre_vote,
        }
    }
}

//! Tracks the running sessions, and decides which of them wait, stop or are refused.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use anyhow::{bail, ensure};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use trierarch_backup::session::{Operation, Request};

/// The maximum number of sessions, including those that wait. Aborts do not count.
const SESSIONS_MAX: usize = 128;
/// The maximum number of sessions that run restic at a time, each of which can need hundreds of MiB.
const RESTIC_SESSIONS_MAX: usize = 2;
/// The number of aborted IDs that are remembered.
const ABORTED_MAX: usize = 1024;

/// The sessions of an agent.
pub(crate) struct Registry(watch::Sender<State>);

/// A session's place in the registry, which it leaves when this is dropped.
pub(super) struct Ticket<'a> {
    registry: &'a Registry,
    entry: Arc<Entry>,
    /// Is cancelled when the session has to stop, or has ended.
    pub(super) stopped: CancellationToken,
}

#[derive(Default)]
struct State {
    /// Whether the leftovers of an earlier agent have been dealt with.
    is_open: bool,
    /// The sessions in the order of their arrival.
    entries: Vec<Arc<Entry>>,
    /// Those of the sessions that have got their turn.
    running: Vec<Arc<Entry>>,
    aborted: VecDeque<String>,
    /// The directories whose removal has begun and not yet succeeded.
    removing: BTreeSet<String>,
}

struct Entry {
    id: String,
    operation: Operation,
    namespace: String,
    handles: BTreeSet<String>,
    stopped: CancellationToken,
}

impl Entry {
    fn replaces(&self, older: &Self) -> bool {
        let fills = |entry: &Self| matches!(entry.operation, Operation::Restore | Operation::Receive);
        let is_repetition = self.id == older.id && self.operation == older.operation;
        (is_repetition || (fills(self) && fills(older))) && !self.handles.is_disjoint(&older.handles)
    }

    fn waits_for(&self, older: &Self) -> bool {
        // A namespace must not take all sessions of restic, and one backup could thaw a pod that another has frozen.
        self.replaces(older) || (self.runs_restic() && older.runs_restic() && self.namespace == older.namespace)
    }

    fn runs_restic(&self) -> bool {
        matches!(self.operation, Operation::BackUp | Operation::Restore)
    }
}

impl State {
    fn admit(&mut self, entry: &Arc<Entry>) -> anyhow::Result<()> {
        ensure!(!self.aborted.contains(&entry.id), "{} has been aborted", entry.id);
        if let Some(handle) = entry.handles.intersection(&self.removing).next() {
            bail!("the directory {handle} is being deleted");
        }
        ensure!(
            self.entries.len() < SESSIONS_MAX,
            "it already has {SESSIONS_MAX} operations on volumes: try again later"
        );
        for older in self.entries.iter().filter(|older| entry.replaces(older)) {
            older.stopped.cancel();
        }
        self.entries.push(Arc::clone(entry));
        self.give_turns();
        Ok(())
    }

    fn is_running(&self, entry: &Arc<Entry>) -> bool {
        self.running.iter().any(|other| Arc::ptr_eq(other, entry))
    }

    /// Lets the sessions run that have nothing to wait for, oldest first.
    fn give_turns(&mut self) {
        for (index, entry) in self.entries.iter().enumerate() {
            let restic_sessions = self.running.iter().filter(|other| other.runs_restic()).count();
            let must_wait = self.entries[..index].iter().any(|older| entry.waits_for(older))
                || (entry.runs_restic() && restic_sessions >= RESTIC_SESSIONS_MAX);
            if self.is_open && !must_wait && !self.is_running(entry) {
                self.running.push(Arc::clone(entry));
            }
        }
    }

    fn leave(&mut self, entry: &Arc<Entry>) {
        self.entries.retain(|other| !Arc::ptr_eq(other, entry));
        self.running.retain(|other| !Arc::ptr_eq(other, entry));
        self.give_turns();
    }
}

impl Default for Registry {
    fn default() -> Self {
        Self(watch::Sender::new(State::default()))
    }
}

impl Registry {
    pub(super) fn is_open(&self) -> bool {
        self.0.borrow().is_open
    }

    /// Lets sessions run.
    pub(super) fn open(&self) {
        self.0.send_modify(|state| {
            state.is_open = true;
            state.give_turns();
        });
    }

    /// Adds a session, and stops those that it replaces.
    pub(super) fn enter(&self, request: &Request) -> anyhow::Result<Ticket<'_>> {
        let entry = Arc::new(Entry {
            id: request.id.clone(),
            operation: request.operation,
            namespace: request.namespace.clone(),
            handles: request.volumes.iter().map(|volume| volume.handle.clone()).collect(),
            stopped: CancellationToken::new(),
        });
        let mut admitted = Ok(());
        self.0.send_modify(|state| admitted = state.admit(&entry));
        admitted.map(|()| Ticket {
            registry: self,
            stopped: entry.stopped.clone(),
            entry,
        })
    }

    /// Stops the sessions with this ID, and refuses later ones.
    pub(super) async fn abort(&self, id: &str) {
        self.0.send_modify(|state| {
            state.aborted.retain(|other| other != id);
            state.aborted.push_front(id.to_owned());
            state.aborted.truncate(ABORTED_MAX);
        });
        self.stop(|entry| entry.id == id).await;
    }

    /// Stops the sessions that use a directory, and refuses later ones until [`Self::end_removal`].
    pub(crate) async fn begin_removal(&self, handle: &str) {
        self.0.send_modify(|state| state.removing.extend([handle.to_owned()]));
        self.stop(|entry| entry.handles.contains(handle)).await;
    }

    pub(crate) fn end_removal(&self, handle: &str) {
        self.0
            .send_modify(|state| state.removing.retain(|other| other != handle));
    }

    async fn stop(&self, is_affected: impl Fn(&Entry) -> bool + Sync) {
        self.wait_for(|state| {
            let affected = Vec::from_iter(state.entries.iter().filter(|entry| is_affected(entry)));
            affected.iter().for_each(|entry| entry.stopped.cancel());
            affected.is_empty()
        })
        .await;
    }

    async fn wait_for(&self, mut is_reached: impl FnMut(&State) -> bool) {
        let mut states = self.0.subscribe();
        loop {
            let is_done = is_reached(&states.borrow_and_update());
            if is_done || states.changed().await.is_err() {
                return;
            }
        }
    }
}

impl Ticket<'_> {
    /// Waits until the session may run.
    pub(super) async fn turn(&self) {
        self.registry.wait_for(|state| state.is_running(&self.entry)).await;
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.stopped.cancel();
        self.registry.0.send_modify(|state| state.leave(&self.entry));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use serde_json::json;

    use super::*;

    fn enter<'a>(registry: &'a Registry, operation: &str, id: &str, handle: &str) -> anyhow::Result<Ticket<'a>> {
        let request = json!({"operation": operation, "id": id, "volumes": [{"handle": handle}]});
        registry.enter(&serde_json::from_value(request).unwrap())
    }

    fn runs(ticket: &Ticket<'_>) -> bool {
        ticket.turn().now_or_never().is_some()
    }

    #[test]
    fn a_repeated_session_runs_when_the_older_one_has_ended() {
        let registry = Registry::default();
        let older = enter(&registry, "Send", "a", "v").unwrap();
        assert!(!runs(&older));
        registry.open();
        let other = enter(&registry, "Seal", "a", "v").unwrap();
        let newer = enter(&registry, "Send", "a", "v").unwrap();
        assert!(older.stopped.is_cancelled() && !other.stopped.is_cancelled() && runs(&other) && !runs(&newer));
        drop(older);
        assert!(runs(&newer));
    }

    #[test]
    fn backups_of_a_namespace_take_turns_and_restic_is_limited() {
        let registry = Registry::default();
        registry.open();
        let tickets = [("BackUp", "a"), ("BackUp", "b"), ("Restore", "c"), ("Receive", "d")]
            .map(|(operation, name)| enter(&registry, operation, name, name).unwrap());
        assert_eq!(tickets.each_ref().map(runs), [true, false, false, true]);
    }

    #[test]
    fn an_abort_or_a_removal_stops_sessions_and_refuses_later_ones() {
        let registry = Registry::default();
        let [aborted, removed] = ["a", "b"].map(|name| enter(&registry, "Send", name, name).unwrap());
        assert!(registry.abort("a").now_or_never().is_none());
        assert!(aborted.stopped.is_cancelled() && !removed.stopped.is_cancelled());
        drop(aborted);
        assert!(registry.abort("a").now_or_never().is_some() && enter(&registry, "Seal", "a", "a").is_err());

        assert!(registry.begin_removal("b").now_or_never().is_none() && removed.stopped.is_cancelled());
        assert!(enter(&registry, "BackUp", "c", "b").is_err());
        registry.end_removal("b");
        assert!(enter(&registry, "BackUp", "c", "b").is_ok());
    }

    #[test]
    fn sessions_that_wait_for_their_namespace_do_not_delay_other_namespaces() {
        let registry = Registry::default();
        registry.open();
        let sessions = [
            ("BackUp", "a", "1"),
            ("BackUp", "a", "2"),
            ("Restore", "a", "3"),
            ("Restore", "b", "4"),
            ("Restore", "c", "5"),
        ];
        let [first, others @ ..] = sessions.map(|(operation, namespace, id)| {
            let request =
                json!({"operation": operation, "id": id, "namespace": namespace, "volumes": [{"handle": id}]});
            registry.enter(&serde_json::from_value(request).unwrap()).unwrap()
        });
        assert!(runs(&first));
        assert_eq!(others.each_ref().map(runs), [false, false, true, false]);
        drop(first);
        assert_eq!(others.each_ref().map(runs), [true, false, true, false]);
    }
}

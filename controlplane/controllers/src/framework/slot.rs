//! What the actors on the controllers' thread share. Each controller has a slot, which its current runner occupies.
//!
//! The dispatcher calls `wake` through the slot. A message for each change and controller would cost far more than the
//! call, which usually finds nothing to do.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use actix::{Message, Recipient};
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use trierarch_api::snapshot::Change;
use trierarch_api::{ObjectKey, Snapshot};

use super::factory::Factory;
use super::panics::isolate;
use super::reconciler::Reconciler;
use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::index::Index;
use crate::work_queue::WorkQueue;

pub(super) struct Shared {
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) slots: Vec<Rc<Slot>>,
    pub(super) index: RefCell<Index>,
    /// Without the dispatcher, the index and the controllers' state are outdated, so nothing may be decided.
    pub(super) is_dispatching: Cell<bool>,
    /// Notified when a full pass begins, and when one of its plans has completed.
    pub(super) full_pass: watch::Sender<()>,
}

pub(super) struct Slot {
    pub(super) factory: Factory,
    pub(super) gauges: Arc<Gauges>,
    /// The number of resyncs that wait for a scan of the controller's keys.
    pub(super) scans_wanted: Cell<u64>,
    clock: Clock,
    running: RefCell<Option<Running>>,
}

/// The part of a slot that other threads read, and that outlives a restart of the whole group.
#[derive(Default)]
pub(super) struct Gauges {
    /// The dispatcher fills the queue and the runner empties it.
    pub(super) queue: Mutex<WorkQueue>,
    pub(super) remembered: AtomicUsize,
    has_run: AtomicBool,
}

pub(super) type ControllerCell = Rc<RefCell<Box<dyn Reconciler>>>;

/// One run of a controller.
pub(super) struct Running {
    pub(super) controller: ControllerCell,
    pub(super) kicks: Recipient<Kick>,
    pub(super) turns: Recipient<ContinueFullPass>,
}

/// Wakes the runner. The dispatcher sends it after adding keys to the queue.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Kick;

/// Lets the runner reconcile keys of the [full pass](super::full_pass) for this long. The result is false if the runner
/// could not start any. At most one such message is pending for all runners together.
#[derive(Message)]
#[rtype(result = "bool")]
pub(super) struct ContinueFullPass(pub(super) Duration);

impl Slot {
    pub(super) fn new(factory: Factory, gauges: Arc<Gauges>, clock: Clock) -> Self {
        Self {
            factory,
            gauges,
            scans_wanted: Cell::new(0),
            clock,
            running: RefCell::new(None),
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        (self.clock)()
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, WorkQueue> {
        self.gauges.queue.lock()
    }

    pub(super) fn occupy(&self, running: Running) {
        self.running.replace(Some(running));
    }

    pub(super) fn vacate(&self) {
        self.running.replace(None);
        *self.queue() = WorkQueue::default();
        self.gauges.remembered.store(0, Ordering::Relaxed);
    }

    /// Lets the controller work, now that both its runner and the dispatcher have started.
    pub(super) fn resume(&self) {
        let Some(running) = &*self.running.borrow() else { return };
        if self.gauges.has_run.swap(true, Ordering::Relaxed) {
            running.controller.borrow_mut().resume();
        }
        self.kick();
    }

    pub(super) fn count_remembered(&self) {
        if let Some(running) = &*self.running.borrow() {
            let count = running.controller.borrow().remembered();
            self.gauges.remembered.store(count, Ordering::Relaxed);
        }
    }

    /// Queues the keys that a change affects. `deleted` is the object's key if the change is a deletion.
    pub(super) fn dispatch(&self, change: &Change, deleted: Option<&ObjectKey>, view: &dyn Snapshot) {
        let Some(running) = &*self.running.borrow() else { return };

        // Reconcile a deleted object once more, which cancels its timer.
        let mut keys = Vec::from_iter(deleted.filter(|key| self.queue().may_have_timer(key)).cloned());
        let object = change.new.as_deref().or(change.old.as_deref());
        isolate(self.factory.name(), object, || {
            running.controller.borrow_mut().wake(change, view, &mut keys)
        });
        self.wake(keys);
    }

    /// Queues keys and wakes the runner.
    pub(super) fn wake(&self, keys: Vec<ObjectKey>) {
        if keys.is_empty() {
            return;
        }

        let now = self.now();
        let mut queue = self.queue();
        for key in keys {
            queue.add_since(key, Some(now));
        }
        drop(queue);
        self.kick();
    }

    /// Queues keys for the full pass: first those that the `recent` changes affect, and then all others unless finding
    /// them needs a scan.
    pub(super) fn resync(&self, view: &dyn Snapshot, recent: &[Change]) {
        let Some(running) = &*self.running.borrow() else { return };
        let mut controller = running.controller.borrow_mut();
        let name = self.factory.name();

        let mut keys = Vec::new();
        let mut seen = HashSet::new();
        let mut affected = Vec::new();
        for change in recent {
            isolate(name, change.new.as_deref(), || {
                controller.wake(change, view, &mut affected)
            });
            keys.extend(affected.drain(..).filter(|key| seen.insert(key.clone())));
        }

        if controller.scans_for_keys() {
            self.scans_wanted.set(self.scans_wanted.get() + 1);
        } else {
            isolate(name, None, || affected = controller.all(view));
            keys.extend(affected.into_iter().filter(|key| !seen.contains(key)));
        }
        self.gauges.remembered.store(controller.remembered(), Ordering::Relaxed);

        let mut queue = self.queue();
        // The deletions of these objects may be among the dropped changes.
        keys.extend(queue.keys_with_timers());
        queue.add_to_backlog(keys);
    }

    /// Gives the runner a turn at the full pass. Returns whether it has started any key.
    pub(super) async fn give_turn(&self, length: Duration) -> bool {
        let turns = self.running.borrow().as_ref().map(|running| running.turns.clone());
        let Some(turns) = turns else { return false };
        matches!(turns.send(ContinueFullPass(length)).await, Ok(true))
    }

    /// If the mailbox is full, the runner will look at its queue anyway.
    fn kick(&self) {
        if let Some(running) = &*self.running.borrow()
            && let Err(error) = running.kicks.try_send(Kick)
        {
            let controller = self.factory.name();
            tracing::trace!(controller, %error, "Skipped waking the runner because its mailbox is full or closed");
        }
    }
}

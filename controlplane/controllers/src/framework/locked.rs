//! Makes a [`Controller`] of a [`Reconciler`] that starts no jobs, for tests and for the adapters in `deprecated.rs`.

use parking_lot::Mutex;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use trierarch_api::snapshot::Change;
use trierarch_api::{ObjectKey, Snapshot};

use super::controller::{Context, Controller};
use super::decision::FollowUp;
use super::reconciler::Reconciler;
use crate::action::Plan;

pub(crate) struct Locked {
    inner: Mutex<Box<dyn Reconciler>>,
    /// A plan cannot queue other keys, so they become alarms.
    further_keys: Mutex<Option<UnboundedSender<ObjectKey>>>,
}

impl Locked {
    #[cfg(test)]
    pub(crate) fn new(inner: impl Reconciler) -> Self {
        Self::from_box(Box::new(inner))
    }

    pub(crate) fn from_box(inner: Box<dyn Reconciler>) -> Self {
        Self {
            inner: Mutex::new(inner),
            further_keys: Mutex::default(),
        }
    }
}

impl Controller for Locked {
    fn name(&self) -> &'static str {
        self.inner.lock().name()
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        self.inner.lock().all(view)
    }

    fn scans_for_keys(&self) -> bool {
        self.inner.lock().scans_for_keys()
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        self.inner.lock().wake(change, view, keys);
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let decision = self.inner.lock().decide(key, context);
        for follow_up in decision.follow_ups {
            if let (FollowUp::Reconcile(key), Some(sender)) = (follow_up, &*self.further_keys.lock()) {
                let _the_caller_may_have_stopped = sender.send(key);
            }
        }
        decision.plan
    }

    fn alarms(&self) -> Option<UnboundedReceiver<ObjectKey>> {
        self.inner.lock().alarms().or_else(|| {
            let (sender, receiver) = mpsc::unbounded_channel();
            *self.further_keys.lock() = Some(sender);
            Some(receiver)
        })
    }

    fn remembered(&self) -> usize {
        self.inner.lock().remembered()
    }
}

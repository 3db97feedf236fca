//! The trait of the controllers that keep no state, and the inputs of a decision.

use std::sync::Arc;

use jiff::Timestamp;
use tokio::sync::mpsc;
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot};

use crate::action::Plan;
use crate::perform::Failure;

/// The inputs of a reconciliation.
pub struct Context<'a> {
    /// All objects at one revision.
    pub view: &'a dyn Snapshot,
    /// The current time.
    pub now: Timestamp,
    /// The failure of the last plan for this key, if it failed.
    pub failure: Option<&'a Failure>,
}

impl Context<'_> {
    pub(crate) fn get(&self, key: &ObjectKey) -> Option<Arc<Object>> {
        self.view.get(&key.resource, &key.namespace, &key.name)
    }
}

/// A controller, which lists its keys, maps changes to keys, and computes a plan for one key.
pub trait Controller: Send + Sync + 'static {
    /// Returns the controller's name, as Kubernetes uses it in Events.
    fn name(&self) -> &'static str;
    /// Returns the keys of all objects that this controller reconciles, for the initial sync and for resyncs.
    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey>;
    /// Returns whether [`Controller::all`] visits a great many objects, such as all pods. It is then called on another
    /// thread while the controller already handles changes, so it must have no side effects.
    fn scans_for_keys(&self) -> bool {
        false
    }
    /// Maps a change to the objects that it may affect, and appends their keys to `keys`. The caller queues them for
    /// reconciliation. An extra key only costs time, but a missing key is a bug.
    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>);
    /// Reconciles the object with this key: computes the writes that it needs and returns them as a plan, which the
    /// caller executes. It has no side effects, except on the controller's own record of earlier observations.
    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan;
    /// Returns a channel of keys to reconcile because of events outside the API. It is called once, before the first
    /// reconciliation.
    fn alarms(&self) -> Option<mpsc::UnboundedReceiver<ObjectKey>> {
        None
    }
    /// Returns how many entries the controller keeps about objects between decisions, for the gauge
    /// `trierarch_live_objects`.
    fn remembered(&self) -> usize {
        0
    }
}

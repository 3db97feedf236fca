//! The trait of the controllers that keep state or start jobs. The runner sees every controller through it.

use std::any::Any;

use tokio::sync::mpsc::UnboundedReceiver;
use trierarch_api::snapshot::Change;
use trierarch_api::{ObjectKey, Snapshot};

use super::controller::Context;
use super::decision::Decision;

/// Internal: a controller that owns its state. [`Controller`](crate::Controller) documents the common methods.
///
/// The state is lost in a crash and when another master becomes the leader.
#[doc(hidden)]
pub trait Reconciler: Any + Send {
    fn name(&self) -> &'static str;

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey>;

    /// If this is true, `all` is called on another thread, on a new instance.
    fn scans_for_keys(&self) -> bool {
        false
    }

    fn wake(&mut self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>);

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision;

    /// Tells the controller that `wake` was not called for a while, because it or the dispatcher had crashed.
    fn resume(&mut self) {}

    fn alarms(&self) -> Option<UnboundedReceiver<ObjectKey>> {
        None
    }

    fn remembered(&self) -> usize {
        0
    }
}

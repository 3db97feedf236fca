//! The work that a follower does in advance, so that its scheduler starts quickly when it becomes the leader.

use std::sync::Arc;

use jiff::Timestamp;
use trierarch_api::Snapshot;

use crate::core::{Config, Core, PODS, isolate, resources};

/// A core without pending pods has no timers, so the time does not matter.
const ANY_TIME: Timestamp = Timestamp::UNIX_EPOCH;

/// The nodes and the placed pods of a recent snapshot. Reading them takes seconds in a large cluster, so use it on a
/// thread that may block.
#[non_exhaustive]
pub struct Standby {
    snapshot: Arc<dyn Snapshot>,
    core: Core,
}

impl Standby {
    /// Reads a snapshot. With an `earlier` result, this visits only the objects that have changed since, and `config`
    /// is not used.
    pub fn prepare(earlier: Option<Self>, snapshot: Arc<dyn Snapshot>, config: Config) -> Self {
        let core = earlier
            .and_then(|earlier| earlier.advance(&*snapshot))
            .unwrap_or_else(|| {
                let mut core = Core::without_label_copies(config);
                core.resync(&*snapshot, ANY_TIME);
                core.forget_pending();
                core
            });
        Self { snapshot, core }
    }

    /// Returns a core for `view` that is ready to schedule, or `None` if the caller must read the whole snapshot.
    pub(crate) fn into_core(self, view: &dyn Snapshot, now: Timestamp) -> Option<Core> {
        let mut core = self.advance(view)?;
        core.read_pending(view, now);
        Some(core)
    }

    fn advance(mut self, view: &dyn Snapshot) -> Option<Core> {
        for resource in resources() {
            for mut change in view.changes_since(&*self.snapshot, &resource)? {
                // Only a leader reads the pending pods.
                change.new.take_if(|new| resource == PODS && new.pod().node.is_empty());
                let object = change.new.as_deref().or(change.old.as_deref());
                if object.is_some_and(|object| !isolate(object, || self.core.changed(&change, ANY_TIME))) {
                    return None;
                }
            }
        }
        Some(self.core)
    }
}

//! Creates a controller for each run of its actor.

use std::sync::Arc;

use tokio::sync::mpsc::UnboundedReceiver;
use trierarch_api::snapshot::Change;
use trierarch_api::{ObjectKey, Snapshot};

use super::controller::{Context, Controller};
use super::decision::Decision;
use super::reconciler::Reconciler;

/// Internal: an entry in a list of controllers.
#[doc(hidden)]
#[derive(Clone)]
pub struct Factory {
    name: &'static str,
    create: Arc<dyn Fn() -> Box<dyn Reconciler> + Send + Sync>,
}

struct Stateless(Arc<dyn Controller>);

impl Factory {
    /// Declares a controller with state. `create` must be cheap, and is called once here for the name.
    pub fn new<R: Reconciler>(create: impl Fn() -> R + Send + Sync + 'static) -> Self {
        Self {
            name: create().name(),
            create: Arc::new(move || -> Box<dyn Reconciler> { Box::new(create()) }),
        }
    }

    /// Declares a controller that never changes, so that every run can use the same instance.
    pub fn stateless(controller: impl Controller) -> Self {
        Self::shared(Arc::new(controller))
    }

    pub(crate) fn shared(controller: Arc<dyn Controller>) -> Self {
        Self::new(move || Stateless(Arc::clone(&controller)))
    }

    /// Returns the name of the controller, which is also that of its component.
    pub fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn create(&self) -> Box<dyn Reconciler> {
        (self.create)()
    }
}

impl Reconciler for Stateless {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        self.0.all(view)
    }

    fn scans_for_keys(&self) -> bool {
        self.0.scans_for_keys()
    }

    fn wake(&mut self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        self.0.wake(change, view, keys);
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        self.0.decide(key, context).into()
    }

    fn alarms(&self) -> Option<UnboundedReceiver<ObjectKey>> {
        self.0.alarms()
    }

    fn remembered(&self) -> usize {
        self.0.remembered()
    }
}

//! Confines a panic to the object that causes it, and reports the objects for which that keeps happening.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use trierarch_api::{Object, ObjectKey};
use trierarch_supervision::{Reporter, panic_text};

/// A controller is failing after this many consecutive panics for one key.
const PANICS_IN_A_ROW: u32 = 3;

/// The keys whose last reconciliation panicked, with the number of consecutive panics.
#[derive(Default)]
pub(super) struct Panics(BTreeMap<ObjectKey, u32>);

impl Panics {
    pub(super) fn record(&mut self, key: &ObjectKey, error: &str, reporter: &Reporter) {
        let count = self.0.entry(key.clone()).or_default();
        *count = count.saturating_add(1);

        let path = format!("{}/{}", key.namespace, key.name);
        let problem = format!(
            "reconciling {} {} panicked: {error}",
            key.resource,
            path.trim_start_matches('/')
        );
        if *count >= PANICS_IN_A_ROW {
            reporter.set_problem(Some(&problem));
        } else {
            reporter.note_error(&problem);
        }
    }

    /// Records that a key was reconciled without a panic.
    pub(super) fn forget(&mut self, key: &ObjectKey, reporter: &Reporter) {
        if self.0.remove(key).is_some() && self.0.values().all(|count| *count < PANICS_IN_A_ROW) {
            reporter.set_problem(None);
        }
    }
}

/// Runs a step of the dispatcher, which all controllers share, and logs its panic instead of passing it on.
pub(crate) fn isolate(controller: &str, object: Option<&Object>, step: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(step)) {
        tracing::error!(
            controller,
            kind = object.map(|object| &*object.kind.kind),
            namespace = object.map(|object| &*object.namespace),
            name = object.map(|object| &*object.name),
            error = panic_text(&*panic),
            "Finding the objects to reconcile panicked"
        );
    }
}

//! Type-checks each ValidatingAdmissionPolicy and writes the warnings to its status.

use std::sync::Arc;

use serde_json::json;
use trierarch_api::admission::type_check;
use trierarch_api::resources::VALIDATING_POLICIES;
use trierarch_api::snapshot::Change;
use trierarch_api::{ObjectKey, Registry, Snapshot};

use crate::action::{Plan, StatusWrite};
use crate::keys;
use crate::runner::{Context, Controller};

pub(crate) struct PolicyStatus(pub(crate) Arc<Registry>);

impl Controller for PolicyStatus {
    fn name(&self) -> &'static str {
        "validatingadmissionpolicy-status-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        keys::all(view, &VALIDATING_POLICIES, None)
    }

    fn wake(&self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        keys.extend(keys::changed(change, &VALIDATING_POLICIES));
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let unchecked = context
            .get(key)
            .filter(|policy| policy.value()["status"]["observedGeneration"] != policy.generation);
        let status = unchecked.and_then(|policy| {
            let warnings = type_check::warnings(&policy.value()["spec"], &self.0);
            StatusWrite::with(
                &policy,
                json!({"observedGeneration": policy.generation, "typeChecking": {"expressionWarnings": warnings}}),
            )
        });
        Plan {
            status,
            ..Plan::nothing()
        }
    }
}

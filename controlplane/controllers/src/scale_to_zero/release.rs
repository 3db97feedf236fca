//! Finds out whether Helm is installing, upgrading or rolling back the release of a Deployment. Helm then waits for
//! `spec.replicas` ready pods, so the Deployment must not be idle.

use jiff::Timestamp;
use serde_json::Value;
pub(super) use trierarch_api::resources::SECRETS;
use trierarch_api::{Object, Snapshot};

use crate::action::Plan;

const OWNER_LABEL: &str = "owner";
/// A Helm process that is killed leaves its release pending for ever.
const PENDING_SECONDS_MAX: i64 = 3600;

/// A Helm release. Helm stores each of its revisions in a Secret, before it changes any other object.
#[derive(PartialEq)]
pub(super) struct Release {
    name: String,
    /// The namespaces that may contain the Secrets. Flux uses that of its HelmRelease.
    namespaces: Vec<String>,
}

impl Release {
    pub(super) fn of(deployment: &Value) -> Option<Self> {
        let metadata = &deployment["metadata"];
        let namespaces = [
            &metadata["annotations"]["meta.helm.sh/release-namespace"],
            &metadata["labels"]["helm.toolkit.fluxcd.io/namespace"],
        ];
        let mut namespaces = Vec::from_iter(namespaces.into_iter().filter_map(Value::as_str).map(str::to_owned));
        namespaces.dedup();
        Some(Self {
            name: metadata["annotations"]["meta.helm.sh/release-name"]
                .as_str()?
                .to_owned(),
            namespaces,
        })
    }

    pub(super) fn is_pending_in(&self, secret: &Object) -> bool {
        is_pending(secret)
            && secret.labels.get("name") == Some(&self.name)
            && self.namespaces.contains(&secret.namespace)
    }

    /// Returns whether Helm is working on the release. If so, `timer` is set to the time when that is no longer assumed.
    pub(super) fn is_in_progress(&self, view: &dyn Snapshot, now: Timestamp, timer: &mut Plan) -> bool {
        self.namespaces
            .iter()
            .flat_map(|namespace| view.list(&SECRETS, Some(namespace)))
            .filter(|secret| self.is_pending_in(secret))
            .any(|secret| !timer.has_passed(secret.creation_timestamp, PENDING_SECONDS_MAX, now))
    }
}

/// Returns whether a Secret holds a revision on which Helm is working.
pub(super) fn is_pending(secret: &Object) -> bool {
    secret.labels.get(OWNER_LABEL).is_some_and(|owner| owner == "helm")
        && secret
            .labels
            .get("status")
            .is_some_and(|status| status.starts_with("pending-"))
}

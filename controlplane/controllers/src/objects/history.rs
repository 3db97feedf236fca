//! The history of a StatefulSet's or DaemonSet's pod templates, stored as ControllerRevisions in the format that
//! `kubectl rollout` reads.

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::json::number;
use trierarch_api::{Object, Snapshot};

use crate::action::{Action, Plan, controller_reference};
use crate::resources::REVISIONS;
use crate::{children, names};

/// The pod label that identifies the pod's revision.
pub(crate) const LABEL: &str = "controller-revision-hash";

pub(crate) struct History {
    /// The revision that holds the owner's current template.
    pub(crate) newest: Arc<Object>,
    /// The other revisions, oldest first.
    pub(crate) older: Vec<Arc<Object>>,
}

impl History {
    /// Reads the revision history of `owner`.
    ///
    /// # Errors
    /// Returns a plan that must be performed first, until the newest revision holds the owner's template. The plan is
    /// empty if the owner is being deleted.
    pub(crate) fn load(view: &dyn Snapshot, owner: &Object) -> Result<Self, Box<Plan>> {
        if owner.deletion_timestamp.is_some() {
            return Err(Box::default());
        }
        let mut older = children::claim(view, owner, &REVISIONS, &|_| true)?;
        older.sort_by_key(|revision| number(&revision.value(), "revision"));
        let (value, next_revision) = (
            owner.value(),
            older
                .last()
                .map_or(0, |last| number(&last.value(), "revision"))
                .saturating_add(1),
        );
        let mut data = json!({"spec": {"template": value["spec"]["template"]}});
        data["spec"]["template"]["$patch"] = "replace".into();
        let action = match older.iter().rposition(|revision| revision.value()["data"] == data) {
            Some(index) if index + 1 == older.len() => {
                return Ok(Self {
                    newest: older.remove(index),
                    older,
                });
            }
            Some(index) => Action::merge(&older[index], json!({"revision": next_revision})),
            None => {
                // The hash includes the owner's UID, because a revision of a deleted owner with the same name may still
                // exist.
                let hash = names::derived(
                    &names::derived("", &[&data.to_string()]),
                    &[&owner.uid.0, &next_revision.to_string()],
                );
                let mut labels = value["spec"]["template"]["metadata"]["labels"].clone();
                labels[LABEL] = hash.as_str().into();
                let metadata = json!({
                    "name": format!("{}-{hash}", format!("{:.52}", owner.name).trim_end_matches('.')), "labels": labels,
                    "annotations": value["metadata"]["annotations"], "ownerReferences": [controller_reference(owner)],
                });
                Action::create(
                    REVISIONS,
                    &owner.namespace,
                    json!({"metadata": metadata, "revision": next_revision, "data": data}),
                )
            }
        };
        Err(Box::new(vec![action].into()))
    }

    /// Returns deletes for the unused revisions that exceed `revisionHistoryLimit`.
    pub(crate) fn prune(&self, spec: &Value, is_used: &dyn Fn(&Object) -> bool) -> Vec<Action> {
        let unused = self.older.iter().rev().filter(|revision| !is_used(revision));
        unused
            .skip(children::as_count(&spec["revisionHistoryLimit"]).unwrap_or(usize::MAX))
            .map(|revision| Action::delete(revision))
            .collect()
    }
}

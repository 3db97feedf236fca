//! Performs StorageVersionMigrations. The stored objects themselves show what is left to do, so a new leader continues
//! where the last one stopped.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use trierarch_api::custom::DEFINITIONS;
use trierarch_api::json::{at, items};
use trierarch_api::resources::MIGRATIONS;
use trierarch_api::snapshot::Change;
use trierarch_api::{GroupResource, Kind, Object, ObjectKey, Registry, Snapshot, Subresource, Verb};

use crate::action::{Action, Plan, StatusWrite};
use crate::cluster::PatchKind;
use crate::runner::{Context, Controller};
use crate::{conditions, keys};

const BATCH_MAX: usize = 500;
/// The pause between batches, and between looks for a missing resource.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause after a failed write. A shorter one would override the runner's backoff,
/// and each attempt reads all objects.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(15);
/// How long a migration waits for its resource to be defined.
const MISSING_RESOURCE_SECONDS: i64 = 60;

pub(crate) struct StorageMigrations(pub(crate) Arc<Registry>);

impl Controller for StorageMigrations {
    fn name(&self) -> &'static str {
        "storage-version-migrator-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        keys::all(view, &MIGRATIONS, None)
    }

    fn wake(&self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        // The spec is immutable, and a report of progress must not cut the pause short.
        keys.extend(keys::changed(change, &MIGRATIONS).filter(|_| change.old.is_none()));
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let Some(migration) = context.get(key).filter(|migration| !has_ended(&migration.value())) else {
            return plan;
        };
        let value = migration.value();
        let mut status = Value::from(value["status"].as_object().cloned().unwrap_or_default());
        plan.requeue_in(context.failure.map_or(PAUSE, |_| PAUSE_AFTER_FAILURE));
        if let Some(kind) = self.storage_kind(&value) {
            plan.actions = advance(&kind, &mut status, context);
        } else if plan.has_passed(migration.creation_timestamp, MISSING_RESOURCE_SECONDS, context.now) {
            let why = (
                "StorageVersionMigrationFailed",
                "the resource does not exist, or the masters do not store it",
            );
            end(&mut status, "Failed", why, context);
        } else {
            return plan;
        }
        plan.status = StatusWrite::with(&migration, status);
        plan
    }
}

impl StorageMigrations {
    fn storage_kind(&self, migration: &Value) -> Option<Arc<Kind>> {
        let resource = GroupResource {
            group: at(migration, "/spec/resource/group").to_owned().into(),
            resource: at(migration, "/spec/resource/resource").to_owned().into(),
        };
        let storage = self.0.versions(&resource).first()?.storage();
        self.0.by_storage(&storage).filter(|kind| kind.allows(Verb::Patch))
    }
}

fn has_ended(migration: &Value) -> bool {
    items(&migration["status"], "conditions")
        .any(|each| each["status"] == "True" && (each["type"] == "Succeeded" || each["type"] == "Failed"))
}

fn end(status: &mut Value, outcome: &str, why: (&str, &str), context: &Context<'_>) {
    conditions::set(
        status,
        "Running",
        false,
        ("MigrationCompleted", "Migration completed"),
        context.now,
    );
    conditions::set(status, outcome, true, why, context.now);
}

/// Returns the next writes of a migration to `kind`, and records the progress in `status`.
fn advance(kind: &Kind, status: &mut Value, context: &Context<'_>) -> Vec<Action> {
    if status["resourceVersion"].is_null() {
        status["resourceVersion"] = context.view.revision().to_string().into();
    }
    // A built-in resource has only ever had one storage version.
    let definition = kind
        .custom
        .as_ref()
        .and_then(|custom| context.view.get(&DEFINITIONS, "", &custom.definition.name));
    let Some((actions, progress)) = definition.and_then(|definition| remaining_work(kind, &definition, context)) else {
        end(
            status,
            "Succeeded",
            ("StorageVersionMigrationSucceeded", "Migration completed"),
            context,
        );
        return Vec::new();
    };
    let error = context
        .failure
        .map(|failure| format!("; transient error: {}", failure.message));
    let message = format!("The migration is running, {progress}{}", error.unwrap_or_default());
    conditions::set(status, "Running", true, ("MigrationRunning", &message), context.now);
    actions
}

/// Returns the next writes and a description of the progress, or `None` if the migration is complete.
fn remaining_work(kind: &Kind, definition: &Object, context: &Context<'_>) -> Option<(Vec<Action>, String)> {
    // The registry may be newer than the snapshot, so the version comes from the snapshot's definition.
    let value = definition.value();
    let version = items(&value["spec"], "versions").find(|version| version["storage"] == true)?["name"].as_str()?;
    let (api_version, objects) = (
        format!("{}/{version}", kind.group),
        context.view.list(&kind.storage(), None),
    );
    let outdated = Vec::from_iter(objects.iter().filter(|object| !is_stored_as(object, &api_version)));
    if !outdated.is_empty() {
        let rewrites = outdated
            .iter()
            .take(BATCH_MAX)
            .map(|object| Action::merge(object, json!({})));
        let progress = format!("{}/{} objects not yet migrated", outdated.len(), objects.len());
        return Some((rewrites.collect(), progress));
    }
    let mut status = value["status"].clone();
    if status["storedVersions"] == json!([version]) {
        return None;
    }
    status["storedVersions"] = json!([version]);
    let why = (
        "MigrationSucceeded",
        "The migration has succeeded and the stored versions have been updated",
    );
    conditions::set(&mut status, "StorageMigrating", false, why, context.now);
    let update = Action::Patch {
        key: definition.key(),
        kind: PatchKind::Merge,
        patch: json!({"metadata": {"resourceVersion": definition.resource_version.to_string()}, "status": status}),
        subresource: Some(Subresource::Status),
    };
    Some((vec![update], format!("{} objects verified migrated", objects.len())))
}

fn is_stored_as(object: &Object, api_version: &str) -> bool {
    // The keys are sorted, so `apiVersion` nearly always comes first.
    match object.stored().0.strip_prefix(br#"{"apiVersion":""#) {
        Some(rest) => rest.split(|byte| *byte == b'"').next() == Some(api_version.as_bytes()),
        None => object.value_without_caching()["apiVersion"] == api_version,
    }
}

//! Restores the data of claims. A master records an authorized request in a Restore ([`request`]). The provisioner
//! gives its new claims their volumes, and the leader chooses nodes, starts overwrites and deletes it ([`plan`]).

mod groups;
mod plan;
mod request;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::json;
use trierarch_api::backups::{Contents, RESTORES, RestoreRequest, RestoreSpec, RestoreStatus, restore_name};
use trierarch_api::json::at;
use trierarch_api::kept::namespace_uid;
use trierarch_api::snapshot::Change;
use trierarch_api::transfer::{self, Phase, Transfer};
use trierarch_api::volumes::{CLAIMS, VOLUMES};
use trierarch_api::{ApiError, ObjectKey, Reason, Snapshot};
use trierarch_apiserver::User;
use trierarch_apiserver::clock::Deadline;
use trierarch_apiserver::local::DeleteOptions;
use trierarch_apiserver::message::request_info::RequestInfo;
use trierarch_controllers::resources::NAMESPACES;
use trierarch_controllers::{Context, Controller, Factory, Plan};

use super::routes::Reporter;
use super::{Services, images, transfers};

const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a request is recorded again after a concurrent change to its Restore.
const ATTEMPTS_MAX: usize = 5;

struct Restores;

/// Checks a request, restores the images, and records the request. Returns the name of the Restore.
pub(super) async fn prepare(
    services: &Services,
    user: &User,
    contents: &Contents,
    request: &RestoreRequest,
    reporter: &Reporter,
) -> anyhow::Result<String> {
    Box::pin(authorize_overwrites(services, user, request)).await?;
    let fresh_view = || Box::pin(services.server.fresh_snapshot(Deadline::after(READ_TIMEOUT)));
    let decide =
        |view: &dyn Snapshot| request::decide(view, contents, request, crate::clock::now(), &transfers::new_id);
    // An invalid request must change nothing, not even images.
    let authorized_uid = decide(&fresh_view().await?)?.spec.namespace_uid;
    if !request.without_images {
        Box::pin(images::restore(services, user, contents, reporter)).await?;
    }
    let mut attempts = 1;
    loop {
        let decision = decide(&fresh_view().await?)?;
        anyhow::ensure!(
            decision.spec.namespace_uid == authorized_uid,
            "the namespace {} was replaced during the restore",
            request.namespace
        );
        match record(services, &decision).await {
            Ok(name) => {
                for warning in decision.warnings {
                    reporter.warn(warning);
                }
                return Ok(name);
            }
            Err(error)
                if attempts < ATTEMPTS_MAX
                    && matches!(
                        error.reason,
                        Reason::Conflict | Reason::AlreadyExists | Reason::NotFound
                    ) =>
            {
                attempts += 1;
            }
            Err(error) => return Err(error).context("cannot record the restore"),
        }
    }
}

/// An overwrite takes the data from a claim and deletes its pods, so it needs the rights to do that directly.
async fn authorize_overwrites(services: &Services, user: &User, request: &RestoreRequest) -> anyhow::Result<()> {
    let claims = request
        .overwrite
        .iter()
        .map(|claim| ("persistentvolumeclaims", claim.as_str()));
    let mut deletions: Vec<(&str, &str)> = claims.collect();
    if !deletions.is_empty() {
        deletions.push(("pods", ""));
    }
    for (resource, name) in deletions {
        let info = RequestInfo {
            is_resource: true,
            verb: "delete".to_owned(),
            version: "v1".to_owned(),
            namespace: request.namespace.clone(),
            resource: resource.to_owned(),
            name: name.to_owned(),
            ..RequestInfo::default()
        };
        let server = &services.server;
        let verdict = server.with_external(|| server.authorize(user, &info)).await;
        verdict.context("overwriting a claim needs the right to delete it and the namespace's pods")?;
    }
    Ok(())
}

async fn record(services: &Services, decision: &request::Decision) -> Result<String, ApiError> {
    let spec = &decision.spec;
    let name = restore_name(&spec.target, &spec.backup, &spec.namespace_uid);
    if let Some(finished) = &decision.displaced {
        let options = DeleteOptions {
            uid: Some(finished.uid.0.clone()),
            resource_version: Some(finished.resource_version),
            ..DeleteOptions::default()
        };
        services.local.delete(&finished.key(), options).await?;
    }
    if let Some(earlier) = &decision.earlier {
        let mut object = Arc::unwrap_or_clone(earlier.value());
        object["spec"] = json!(spec);
        services.local.update(&earlier.key(), object, None).await?;
    } else {
        let object = json!({"metadata": {"name": name}, "spec": spec});
        services.local.create(&RESTORES, "", object).await?;
    }
    Ok(name)
}

/// Returns the progress of a restore into `namespace`.
pub(super) fn status(services: &Services, namespace: &str, name: &str) -> Result<RestoreStatus, ApiError> {
    status_in(&services.server.snapshot(), namespace, name)
}

fn status_in(view: &dyn Snapshot, namespace: &str, name: &str) -> Result<RestoreStatus, ApiError> {
    let restore = view
        .get(&RESTORES, "", name)
        .filter(|restore| RestoreSpec::of(restore).namespace_uid == namespace_uid(view, namespace))
        .ok_or_else(|| ApiError::not_found(&RESTORES, name))?;
    let mut status = RestoreStatus::default();
    status.claims = state::of(&restore, view)
        .iter()
        .map(|(entry, state)| state.progress(entry, namespace))
        .collect();
    Ok(status)
}

/// Returns the names of the backups that unfinished restores need. It omits restores that cannot be read.
pub(super) fn needed_backups(services: &Services) -> BTreeSet<String> {
    needed_in(&services.server.snapshot())
}

/// Returns the names of the backups that must not be deleted.
///
/// # Errors
/// Fails if an object that may need a backup is damaged, or its encryption key is unavailable.
pub(super) fn checked_needed_backups(snapshot: &dyn Snapshot) -> anyhow::Result<BTreeSet<String>> {
    let needed = needed_in(snapshot);

    let is_complete = [RESTORES, VOLUMES]
        .iter()
        .all(|resource| !snapshot.has_unreadable(resource, None));
    anyhow::ensure!(
        is_complete && !snapshot.has_failed_read(),
        "cannot check which backups are being restored, because a Restore, claim or volume cannot be read: see the \
         master's log"
    );
    Ok(needed)
}

fn needed_in(view: &dyn Snapshot) -> BTreeSet<String> {
    let mut needed = BTreeSet::new();
    for restore in view.list(&RESTORES, None) {
        if !state::is_finished(&restore, view) {
            needed.insert(at(&restore.value(), "/spec/backup").to_owned());
        }
    }
    // A transfer continues even if its Restore is deleted.
    for volume in view.list(&VOLUMES, None) {
        let volume = volume.value();
        if transfer::unreadable(&volume).is_some() {
            // Any string in the annotation may be the name of its backup.
            needed.extend(
                state::annotation(&volume, transfer::ANNOTATION)
                    .split('"')
                    .map(str::to_owned),
            );
        }
        let running = Transfer::of(&volume)
            .filter(|transfer| transfer.phase != Phase::Failed && volume["status"]["phase"] != "Released");
        needed.extend(running.and_then(|transfer| transfer.source).map(|source| source.backup));
    }
    needed
}

pub(super) fn controller() -> Factory {
    Factory::stateless(Restores)
}

impl Controller for Restores {
    fn name(&self) -> &'static str {
        "restore-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&RESTORES, None).iter().map(|restore| restore.key()).collect()
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource == RESTORES {
            keys.extend(change.new.iter().map(|restore| restore.key()));
        } else if change.resource == CLAIMS || change.resource == VOLUMES || change.resource == NAMESPACES {
            keys.extend(self.all(view));
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let Some(restore) = context.view.get(&RESTORES, "", &key.name) else {
            return Plan::nothing();
        };
        plan::plan(&restore, context.view, context.now, &|namespace, claims, preferred| {
            transfers::choose_node(context.view, namespace, claims, preferred, "")
        })
    }
}

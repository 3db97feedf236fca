//! Client-side apply: patches an object with the differences between its file, its previous file and its live state.

use std::time::Duration;

use serde_json::Value;
use trierarch_api::Reason;
use trierarch_client::PatchKind;
use trierarch_console::output::note;
use trierarch_session::Session;

use crate::commands::patch::patch_locally;
use crate::deletion::Deletion;
use crate::errors::{self, with_source};
use crate::mutate::{self, DryRun};
use crate::recreate::Recreation;
use crate::select::FetchedObject;
use crate::waiting::DELETION_TIMEOUT;
use crate::{last_applied, three_way};

/// The default field manager.
pub const MANAGER: &str = "kubectl-client-side-apply";
/// The number of attempts for a patch that conflicts with another client's concurrent change.
const PATCH_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The settings of a client-side apply.
pub struct ClientSide<'a> {
    pub dry_run: DryRun,
    pub manager: &'a str,
    pub validation: &'a str,
    pub overwrite: bool,
    /// Whether an object that cannot be patched is recreated, with `deletion` and `timeout`.
    pub force: bool,
    pub deletion: Deletion<'a>,
    pub timeout: Duration,
}

impl ClientSide<'_> {
    /// Returns the settings of an `apply` without other flags.
    pub fn new(dry_run: DryRun) -> Self {
        Self {
            dry_run,
            manager: MANAGER,
            validation: "Strict",
            overwrite: true,
            force: false,
            deletion: Deletion::default(),
            timeout: DELETION_TIMEOUT,
        }
    }

    /// Returns the stored object and the operation to report, such as `created`.
    pub async fn apply(&self, session: &Session, target: &FetchedObject) -> anyhow::Result<(Value, &'static str)> {
        let modified = last_applied::with_annotation(&target.object);
        let source = target.source.as_deref();
        let mut live = match session.get(&target.path()).await {
            Ok(live) => live,
            Err(error) if errors::has_reason(&error, Reason::NotFound) => {
                return Ok((self.create(session, target, modified).await?, "created"));
            }
            Err(error) => {
                let subject = error_subject(target);
                return Err(with_source(
                    error,
                    &format!("retrieving current configuration of:\n{subject}\nfrom server for:"),
                    source,
                ));
            }
        };
        warn_if_never_applied(target, &live);

        let mut attempt = 1;
        loop {
            let (kind, mut patch) =
                three_way::for_resource(&target.resource, &last_applied::read(&live), &modified, &live);
            if patch.as_object().is_some_and(serde_json::Map::is_empty) {
                return Ok((live, "unchanged"));
            }
            if !self.overwrite {
                refuse_overwrite(target, &live, kind, &patch)?;
            }
            if self.dry_run == DryRun::Client {
                return Ok((patch_locally(&target.resource, &live, kind, &patch)?, "configured"));
            }
            if three_way::replaces_a_list(&patch) {
                patch["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
            }
            let error = match mutate::patch(session, &target.path(), &self.query(), kind, &patch).await {
                Ok(stored) => return Ok((stored, "configured")),
                Err(error) => error,
            };
            if errors::has_reason(&error, Reason::Conflict) && attempt < PATCH_ATTEMPTS {
                attempt += 1;
                tokio::time::sleep(RETRY_DELAY).await;
                live = session.get(&target.path()).await?;
                continue;
            }
            if self.force
                && (errors::has_reason(&error, Reason::Conflict) || errors::has_reason(&error, Reason::Invalid))
            {
                return Ok((
                    Box::pin(self.recreate(session, target, &live, modified)).await?,
                    "configured",
                ));
            }
            let error = with_source(error, "patching", source);
            let operation = format!("applying patch:\n{patch}\nto:\n{}\nfor:", error_subject(target));
            return Err(with_source(error, &operation, source));
        }
    }

    /// Creates an object that does not exist yet, and returns it as it was stored.
    pub async fn create(&self, session: &Session, target: &FetchedObject, mut object: Value) -> anyhow::Result<Value> {
        last_applied::remove_nulls(&mut object);
        if self.dry_run == DryRun::Client {
            return Ok(object);
        }
        mutate::create(session, &target.collection_path(), &self.query(), &object)
            .await
            .map_err(|error| with_source(error, "creating", target.source.as_deref()))
    }

    /// Deletes the live object and creates the new one.
    pub async fn recreate(
        &self,
        session: &Session,
        target: &FetchedObject,
        live: &Value,
        mut new: Value,
    ) -> anyhow::Result<Value> {
        last_applied::remove_nulls(&mut new);
        let recreation = Recreation {
            target,
            live,
            new: &new,
            field_manager: self.manager,
            validation: self.validation,
        };
        recreation.run(session, self.deletion, self.timeout).await
    }

    fn query(&self) -> String {
        mutate::query(self.dry_run, self.manager, self.validation)
    }
}

fn warn_if_never_applied(target: &FetchedObject, live: &Value) {
    if last_applied::text(live).is_none() {
        note(format!(
            "Warning: resource {}/{} is missing the {} annotation which is required by kubectl apply. kubectl apply \
             should only be used on resources created declaratively by either kubectl create --save-config or \
             kubectl apply. The missing annotation will be patched automatically.",
            target.resource.plural,
            target.name,
            last_applied::ANNOTATION
        ));
    }
}

/// Implements `--overwrite=false`.
fn refuse_overwrite(target: &FetchedObject, live: &Value, kind: PatchKind, patch: &Value) -> anyhow::Result<()> {
    let patched = patch_locally(&target.resource, live, kind, patch)?;
    let mut fields = three_way::overwritten_fields(&last_applied::read(live), live, &patched);
    // For a built-in kind, the real kubectl counts the annotation too, and so refuses every changed file.
    fields.retain(|field| kind == PatchKind::Strategic || !field.ends_with(last_applied::ANNOTATION));
    anyhow::ensure!(
        fields.is_empty(),
        "the patch of {} conflicts with changes made from original to current, and --overwrite is false: {}",
        target.title(),
        fields.join(", ")
    );
    Ok(())
}

/// Formats the lines that identify the object in an error message.
fn error_subject(target: &FetchedObject) -> String {
    let version = if target.resource.group.is_empty() {
        format!("/{}", target.resource.version)
    } else {
        target.resource.api_version()
    };
    let namespace = target.namespace.as_deref().unwrap_or_default();
    format!(
        "Resource: \"{version}, Resource={}\", GroupVersionKind: \"{version}, Kind={}\"\nName: {:?}, Namespace: {namespace:?}",
        target.resource.plural, target.resource.kind, target.name
    )
}

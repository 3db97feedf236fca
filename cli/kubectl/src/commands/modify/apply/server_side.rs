//! Server-side apply: sends the file, and takes over the fields of an earlier client-side apply.

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_client::PatchKind;
use trierarch_console::output::note;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;

use super::{client_side, migration};
use crate::mutate::{self, DryRun};
use crate::select::FetchedObject;
use crate::{errors, last_applied};

/// The default field manager. Only for this one does the server keep the last-applied annotation up to date.
const MANAGER: &str = "kubectl";
const MIGRATION_ATTEMPTS: u32 = 5;

/// The flags that choose between client-side and server-side apply.
#[derive(clap::Args, Debug)]
pub struct ModeArgs {
    /// Use server-side apply instead of computing the patch on the client
    #[arg(long, bool_flag(false))]
    pub server_side: bool,
    /// With --server-side, take ownership of fields that other managers own
    #[arg(long, bool_flag(false))]
    pub force_conflicts: bool,
    /// Name of the field manager [default: kubectl-client-side-apply, or kubectl with --server-side]
    #[arg(long)]
    pub field_manager: Option<String>,
}

impl ModeArgs {
    pub fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.server_side || !self.force_conflicts,
            "--force-conflicts only works with --server-side"
        );
        Ok(())
    }

    pub fn manager(&self) -> &str {
        let default = if self.server_side {
            MANAGER
        } else {
            client_side::MANAGER
        };
        self.field_manager.as_deref().unwrap_or(default)
    }
}

/// The settings of a server-side apply.
pub struct ServerSide<'a> {
    pub dry_run: DryRun,
    pub manager: &'a str,
    pub validation: &'a str,
    /// Whether fields of other managers are taken over.
    pub force: bool,
    /// What the subresource appends to the object's path.
    pub suffix: String,
}

impl ServerSide<'_> {
    /// Sends the apply request alone, without a migration.
    pub async fn send(&self, session: &Session, target: &FetchedObject) -> anyhow::Result<Value> {
        let query = format!("{}&force={}", self.query(self.manager), self.force);
        mutate::patch(
            session,
            &(target.path() + &self.suffix),
            &query,
            PatchKind::Apply,
            &target.object,
        )
        .await
    }

    /// Applies the object and returns it as it was stored. A failed migration is only a warning.
    pub async fn apply(&self, session: &Session, target: &FetchedObject) -> anyhow::Result<Value> {
        let mut stored = match self.send(session, target).await {
            Err(error) if errors::has_reason(&error, Reason::Conflict) => bail!("{}", conflict_message(&error)),
            outcome => outcome?,
        };

        // The file of a subresource describes only a part of the object, so it must not inherit the other fields.
        if self.suffix.is_empty()
            && last_applied::text(&stored).is_some()
            && let Err(error) = Box::pin(self.migrate(session, target, &mut stored)).await
        {
            note(format!(
                "Warning: {} was applied, but its migration to server-side apply failed: {error:#}",
                target.title()
            ));
        }
        Ok(stored)
    }

    async fn migrate(&self, session: &Session, target: &FetchedObject, stored: &mut Value) -> anyhow::Result<()> {
        let path = target.path();
        if self.manager == MANAGER
            && let Some(claim) = migration::annotation_claim(stored)
        {
            let query = self.query("kubectl-last-applied");
            *stored = mutate::patch(session, &path, &query, PatchKind::Apply, &claim).await?;
        }

        for _ in 0..MIGRATION_ATTEMPTS {
            let Some(patch) = migration::ownership_patch(stored, self.manager)? else {
                return Ok(());
            };
            match mutate::patch(session, &path, &self.query(self.manager), PatchKind::Json, &patch).await {
                Err(error) if errors::has_reason(&error, Reason::Conflict) => *stored = session.get(&path).await?,
                outcome => {
                    *stored = outcome?;
                    // This removes the inherited fields that the file no longer has.
                    *stored = self.send(session, target).await.context("cannot apply it again")?;
                    return Ok(());
                }
            }
        }
        bail!("other clients keep changing the object: apply it again")
    }

    fn query(&self, manager: &str) -> String {
        mutate::query(self.dry_run, manager, self.validation)
    }
}

/// Returns the message for a field ownership conflict, with the ways to resolve it.
fn conflict_message(error: &anyhow::Error) -> String {
    let message = errors::as_api_error(error)
        .map(|api_error| api_error.message.clone())
        .unwrap_or_default();
    format!(
        "{message}\nPlease review the fields above--they currently have other managers. Here\n\
         are the ways you can resolve this warning:\n\
         * If you intend to manage all of these fields, please re-run the apply\n\
         \x20 command with the `--force-conflicts` flag.\n\
         * If you do not intend to manage all of the fields, please edit your\n\
         \x20 manifest to remove references to the fields that should keep their\n\
         \x20 current managers.\n\
         * You may co-own fields by updating your manifest to match the existing\n\
         \x20 value; in this case, you'll become the manager if the other manager(s)\n\
         \x20 stop managing the field (remove it from their configuration).\n\
         See https://kubernetes.io/docs/reference/using-api/server-side-apply/#conflicts"
    )
}

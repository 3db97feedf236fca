//! The flags and the request of all commands that create objects.

use serde_json::Value;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;

use crate::last_applied;
use crate::mutate::{self, DryRun, DryRunArgs, Report, ValidateArgs};
use crate::print::OutputArgs;

/// Flags shared by the commands that create objects.
#[derive(clap::Args, Clone, Debug)]
pub struct Common {
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    #[command(flatten)]
    pub validate: ValidateArgs,
    /// Save the configuration in the last-applied annotation, as apply does
    #[arg(long, bool_flag(false))]
    pub save_config: bool,
    /// Name of the field manager that owns the created fields
    #[arg(long, default_value = "kubectl-create")]
    pub field_manager: String,
}

/// Creates objects as the flags in [`Common`] specify.
pub struct Creation {
    pub dry_run: DryRun,
    pub report: Report,
    query: String,
    save_config: bool,
}

impl Creation {
    /// Parses the flags.
    pub fn new(common: &Common) -> anyhow::Result<Self> {
        let dry_run = common.dry_run.parse()?;
        Ok(Self {
            dry_run,
            report: Report::new(&common.output, dry_run)?,
            query: mutate::query(dry_run, &common.field_manager, common.validate.parse()?),
            save_config: common.save_config,
        })
    }

    /// Creates an object and returns it as it was stored. A client-side dry run returns what it would have sent.
    pub async fn send(&self, session: &Session, collection: &str, mut object: Value) -> anyhow::Result<Value> {
        if self.save_config {
            object = last_applied::with_annotation(&object);
        }
        if self.dry_run == DryRun::Client {
            return Ok(object);
        }
        mutate::create(session, collection, &self.query, &object).await
    }
}

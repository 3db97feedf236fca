//! `trierarch backup`: backs up and restores namespaces with their data.

mod list;
mod restore;
mod routes;
mod schedule;
mod selection;
mod target;

use std::borrow::Cow;

use anyhow::{Context as _, anyhow};
use http::Method;
use serde_json::json;
use trierarch_api::backups::{self, Backup};
use trierarch_client::Request;
use trierarch_console::terminal::escaped;
use trierarch_session::globals::Globals;
use trierarch_session::{Session, escape};

use self::selection::Selection;
use crate::flags::refuse_empty_namespace;
use crate::output::{counted, say, size};

/// Arguments of `backup`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
A backup holds the objects, volumes and images of one namespace. To back up the cluster's store, use
`trierarch raft backup`.

Examples:
  trierarch backup target add main s3://bucket/prefix   set where backups are stored
  trierarch backup create -n shop                       back up a namespace now
  trierarch backup schedule -n shop --cron '0 3 * * *'  back it up every night
  trierarch backup restore -n shop                      restore its newest backup
  trierarch backup restore -n shop --to-namespace test  restore a copy
  trierarch backup restore -A                           restore all namespaces in a new cluster")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    globals: Globals,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Add, list or remove the places where backups are stored
    #[command(subcommand)]
    Target(target::Action),
    /// Back up a namespace now
    Create(Selection),
    /// List the backups, oldest first, and the state of the schedules
    #[command(alias = "ls")]
    List(list::Args),
    /// Restore a namespace, or some of its claims
    Restore(restore::Args),
    /// Check a backup by reading all of its data
    Verify {
        /// Name of the backup [default: the newest]
        name: Option<String>,
        #[command(flatten)]
        selection: Selection,
    },
    /// Delete a backup permanently
    Delete {
        /// Name of the backup
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: String,
        #[command(flatten)]
        selection: Selection,
    },
    /// Create or change a schedule that backs up a namespace
    Schedule(schedule::Args),
}

/// Runs `backup`.
///
/// # Errors
/// Fails if a request or an operation fails, or if a restore is incomplete.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(Box::pin(dispatch(args))).map_err(|error| {
        let text = format!("{error:#}");
        match escaped(&text) {
            Cow::Borrowed(_) => error,
            Cow::Owned(safe) => anyhow!(safe),
        }
    })
}

async fn dispatch(args: &Args) -> anyhow::Result<()> {
    if !matches!(args.action, Action::List(_) | Action::Target(target::Action::List)) {
        refuse_empty_namespace(&args.globals)?;
    }
    let session = &Session::open(&args.globals)?;
    match &args.action {
        Action::Target(action) => Box::pin(target::run(session, action)).await,
        Action::Create(selection) => Box::pin(create(session, selection.target.as_deref())).await,
        Action::List(args) => Box::pin(list::run(session, args)).await,
        Action::Restore(args) => Box::pin(restore::run(session, args)).await,
        Action::Verify { name, selection } => {
            Box::pin(verify(session, name.as_deref(), selection.target.as_deref())).await
        }
        Action::Delete { name, selection } => Box::pin(delete(session, name, selection.target.as_deref())).await,
        Action::Schedule(args) => Box::pin(schedule::run(session, args)).await,
    }
}

async fn create(session: &Session, target: Option<&str>) -> anyhow::Result<()> {
    let path = backups::path(&escape(&session.namespace));
    let request = Request::json(Method::POST, path, &json!({"target": target.unwrap_or_default()}));
    let state = "the backup is complete only if `trierarch backup list` shows it";
    let done = routes::follow(session, request, state).await?;
    let backup = done.backup.context("the master did not name the backup")?;
    say(format!("backup/{} created: {}", backup.name, describe(&backup)))
}

async fn verify(session: &Session, name: Option<&str>, target: Option<&str>) -> anyhow::Result<()> {
    let (name, target) = routes::named_or_newest(session, name, target).await?;
    let path = routes::backup_path(&session.namespace, &name, "/verify", target.as_deref());
    let request = Request::json(Method::POST, path, &json!({}));
    routes::follow(session, request, "the backup has not been verified").await?;
    say(format!("backup/{name} verified"))
}

async fn delete(session: &Session, name: &str, target: Option<&str>) -> anyhow::Result<()> {
    let request = Request {
        method: Method::DELETE,
        ..Request::get(routes::backup_path(&session.namespace, name, "", target))
    };
    let state = "the backup still exists if `trierarch backup list` shows it";
    routes::follow(session, request, state).await?;
    say(format!("backup/{name} deleted"))
}

fn describe(backup: &Backup) -> String {
    let (objects, claims) = (counted(backup.objects, "object"), counted(backup.claims, "claim"));
    format!("{objects}, and {} in {claims}", size(backup.bytes))
}

#[cfg(test)]
mod tests {
    use clap::Args as _;

    use super::*;

    #[test]
    fn contradictory_and_incomplete_commands_are_refused() {
        for (words, is_valid) in [
            ("target add main /backups --password-file f --namespaces a,b", true),
            ("target add main", false),
            ("create -n shop --target main", true),
            ("list -A -o json", true),
            ("list -o yaml", false),
            ("verify", true),
            ("delete", false),
            ("schedule --cron @daily --keep-last 3", true),
            ("restore b -n shop --claim a --claim b --overwrite-data --no-wait", true),
            ("restore -A --dry-run", true),
            ("restore -A b", false),
            ("restore -A --to-namespace copy", false),
            ("restore -A --claim a", false),
        ] {
            let command = Args::augment_args(clap::Command::new("backup"));
            let parsed = command.try_get_matches_from(["backup"].into_iter().chain(words.split(' ')));
            assert_eq!(parsed.is_ok(), is_valid, "{words}");
        }
    }
}

//! `trierarch backup list`: shows the backups and the state of the schedules.

use anyhow::ensure;
use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::backups::{self, Backup, ScheduleStatus};
use trierarch_api::json::{at, items};
use trierarch_console::clock;
use trierarch_console::output::{emit, line, note};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::output::time_cell;

use super::routes::{self, collection, find};
use super::selection::Selection;
use crate::output::{age, say, size, table};

/// Arguments of `backup list`.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// List the backups of all namespaces, including deleted ones
    #[arg(short = 'A', long, bool_flag(false))]
    all_namespaces: bool,
    #[command(flatten)]
    selection: Selection,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json", "name"])]
    output: Option<String>,
}

pub(super) async fn run(session: &Session, args: &Args) -> anyhow::Result<()> {
    let namespace = (!args.all_namespaces).then_some(session.namespace.as_str());
    let listing = routes::list(session, namespace, args.selection.target.as_deref()).await?;
    match args.output.as_deref() {
        Some("json") => {
            let text = serde_json::to_string_pretty(&listing)?;
            line(trierarch_console::json::for_terminal(&text))?;
        }
        Some(_) => listing.backups.iter().try_for_each(|backup| say(&backup.name))?,
        None => {
            if !listing.backups.is_empty() {
                emit(&backup_table(&listing.backups))?;
            } else if listing.errors.is_empty() {
                note("No backups were found.");
                if namespace.is_some() {
                    note(routes::EARLIER_NAMESPACE);
                }
            }
            match find(session, &collection(namespace, &backups::SCHEDULES.resource)).await {
                Ok(Some(list)) if items(&list, "items").next().is_some() => {
                    emit(&format!("\n{}", schedule_table(&list, clock::now())))?;
                }
                Ok(_) => {}
                Err(error) => note(format!("Warning: Cannot read the schedules: {error}")),
            }
        }
    }
    let errors = listing.errors.join("; ");
    ensure!(errors.is_empty(), "the list is incomplete: {errors}");
    Ok(())
}

fn backup_table(backups: &[Backup]) -> String {
    let row = |backup: &Backup| {
        [
            backup.name.clone(),
            backup.namespace.clone(),
            backup.target.clone(),
            backup.schedule.clone(),
            backup.objects.to_string(),
            backup.claims.to_string(),
            size(backup.bytes),
            age(backup.time),
        ]
    };
    let header = "NAME\tNAMESPACE\tTARGET\tSCHEDULE\tOBJECTS\tCLAIMS\tSIZE\tAGE";
    table(header, backups.iter().map(row))
}

fn schedule_table(list: &Value, now: Timestamp) -> String {
    let row = |schedule: &Value| {
        let status = backups::read_part(schedule, "status").unwrap_or_else(|problem| {
            let mut status = ScheduleStatus::default();
            status.error = problem;
            status
        });
        [
            at(schedule, "/metadata/name").to_owned(),
            at(schedule, "/metadata/namespace").to_owned(),
            at(schedule, "/spec/schedule").to_owned(),
            status.last_backup.clone(),
            state(schedule["spec"]["suspend"] == true, &status, now),
        ]
    };
    table(
        "SCHEDULE\tNAMESPACE\tCRON\tLAST BACKUP\tSTATE",
        items(list, "items").map(row),
    )
}

fn state(is_suspended: bool, status: &ScheduleStatus, now: Timestamp) -> String {
    match status.due_time {
        _ if is_suspended => "suspended".to_owned(),
        _ if !status.error.is_empty() => format!("failed: {}", status.error),
        _ if status.is_running => "running".to_owned(),
        Some(due) if due < now => format!("due since {}", time_cell(Some(due))),
        Some(due) => format!("next at {}", time_cell(Some(due))),
        None => "waiting".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_schedule_shows_its_state_on_one_line() {
        let now = "2030-01-02T00:00:00Z".parse().unwrap();
        for (status, expected) in [
            (json!(null), "waiting"),
            (
                json!({"dueTime": "2030-01-03T00:00:00Z"}),
                "next at 2030-01-03T00:00:00Z",
            ),
            (
                json!({"dueTime": "2030-01-01T00:00:00Z"}),
                "due since 2030-01-01T00:00:00Z",
            ),
            (json!({"isRunning": true}), "running"),
            (json!({"error": "full\n\u{1b}[2J"}), "failed: full\\n^[[2J"),
        ] {
            let text = schedule_table(&json!({"items": [{"status": status}]}), now);
            assert!(text.trim_end().ends_with(expected), "{text}");
            assert_eq!(text.lines().count(), 2);
        }
    }
}

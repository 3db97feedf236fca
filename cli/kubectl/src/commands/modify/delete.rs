//! `delete`: deletes objects and waits until they no longer exist.

use anyhow::bail;
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_console::output::{emit, note};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::deletion::{DeleteArgs, Deletion};
use crate::errors::{self, with_source};
use crate::mutate::{self, DryRun, DryRunArgs};
use crate::select::{self, DEFAULT_PAGE_SIZE, FetchedObject, ListFilter, ObjectSelection, Selector, Targets};
use crate::waiting;

/// Arguments of `delete`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl delete -f app.yaml                  the objects in a file
  kubectl delete pod a b                      by name
  kubectl delete deploy,svc -l app=shop       by label
  kubectl delete pods --all                   every object of a type in the namespace
  kubectl delete pod a --now                  with a grace period of one second
  kubectl delete pod a --grace-period=0 --force   without waiting for the node to stop the pod")]
pub struct Args {
    /// Objects to delete: TYPE NAME..., TYPE/NAME..., or TYPE with -l or --all
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    /// Label selector to filter on, such as app=shop
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Field selector to filter on, such as status.phase=Running
    #[arg(long)]
    pub field_selector: Option<String>,
    /// Delete all objects of the given type in the namespace
    #[arg(long, bool_flag(false))]
    pub all: bool,
    /// Select objects in all namespaces
    #[arg(short = 'A', long, bool_flag(false))]
    pub all_namespaces: bool,
    #[command(flatten)]
    pub delete: DeleteArgs,
    /// Use a grace period of one second (same as --grace-period=1)
    #[arg(long, bool_flag(false))]
    pub now: bool,
    /// Treat a missing object as successfully deleted [default: true with --all or a selector]
    #[arg(long, optional_bool_flag())]
    pub ignore_not_found: Option<bool>,
    /// Output format: name prints only TYPE/NAME
    #[arg(short, long)]
    pub output: Option<String>,
    /// Send a DELETE request to this raw API path
    #[arg(long, value_name = "PATH")]
    #[arg(conflicts_with_all = ["what", "selector", "field_selector", "all", "all_namespaces", "interactive"])]
    #[arg(conflicts_with_all = ["grace_period", "force", "now", "cascade", "timeout", "ignore_not_found", "output"])]
    pub raw: Option<String>,
    /// Prompt for confirmation before deleting
    #[arg(short, long, bool_flag(false))]
    pub interactive: bool,
}

impl Args {
    fn validate(&mut self) -> anyhow::Result<()> {
        if let Some(output_format) = self
            .output
            .as_deref()
            .filter(|form| !form.is_empty() && *form != "name")
        {
            bail!("unexpected -o output mode: {output_format}. We only support '-o name'");
        }
        if self.now && self.delete.grace_period != -1 {
            bail!("--now and --grace-period cannot be specified together");
        }
        if self.now {
            self.delete.grace_period = 1;
        }
        if self.delete.grace_period > 0 && self.delete.force {
            bail!("--force and --grace-period greater than 0 cannot be specified together");
        }
        if self.delete.grace_period == 0 && !self.delete.force {
            // Without --force, the API server must still wait for the node to confirm termination.
            self.delete.grace_period = 1;
        } else if self.delete.force && self.delete.grace_period < 0 {
            self.delete.grace_period = 0;
        }
        if self.delete.grace_period == 0 && self.delete.force {
            note(
                "Warning: Immediate deletion does not wait for confirmation that the running resource has been terminated. The resource may continue to run on the cluster indefinitely.",
            );
        }
        Ok(())
    }
}

/// Runs `kubectl delete`.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl. One failed deletion does not stop the others.
pub async fn run(session: &Session, mut args: Args) -> anyhow::Result<()> {
    let dry_run = args.dry_run.parse()?;
    if let Some(path) = &args.raw {
        return crate::raw::send(session, http::Method::DELETE, path, &args.files, dry_run).await;
    }
    args.validate()?;
    let deletion = args.delete.deletion(dry_run)?;
    let timeout = args.delete.timeout()?;
    let filter = ListFilter {
        labels: args.selector.as_deref().and_then(Selector::labels),
        fields: args.field_selector.as_deref().and_then(Selector::fields),
        all_namespaces: args.all_namespaces,
        all: args.all,
        chunk: DEFAULT_PAGE_SIZE,
    };
    let ignore_missing = args.ignore_not_found.unwrap_or(filter.replaces_names());
    let (targets, mut failures) = find_targets(session, &args, &filter).await?;
    if args.interactive {
        errors::aggregate(std::mem::take(&mut failures))?;
    }
    if args.interactive && !targets.is_empty() && !prompt_for_confirmation(&targets)? {
        return emit("deletion is cancelled\n");
    }

    let mut warned = false;
    let mut deleted = Vec::new();
    let no_targets = targets.is_empty();
    for target in targets {
        if session.namespace_given && !args.all_namespaces && !target.resource.namespaced && !warned {
            note("Warning: deleting cluster-scoped resources, not scoped to the provided namespace");
            warned = true;
        }
        if dry_run == DryRun::Client {
            emit(&deletion_message(args.output.as_deref(), deletion, &target))?;
            deleted.push((target, Value::Null));
            continue;
        }
        match session.json(deletion.request(&target)).await {
            Ok(response) => {
                emit(&deletion_message(args.output.as_deref(), deletion, &target))?;
                deleted.push((target, response));
            }
            Err(error) if ignore_missing && errors::has_reason(&error, Reason::NotFound) => {}
            Err(error) => failures.push(with_source(error, "deleting", target.source.as_deref())),
        }
    }
    if !failures.is_empty() {
        return errors::aggregate(failures);
    }
    if no_targets {
        return emit("No resources found\n");
    }
    if args.delete.wait.unwrap_or(true) && dry_run == DryRun::No {
        for (target, delete_response) in &deleted {
            let uid = uid_of(delete_response);
            let wait_result = waiting::until_gone(session, target, uid.as_deref(), timeout).await;
            match wait_result {
                Err(error)
                    if errors::has_reason(&error, Reason::Forbidden)
                        || errors::has_reason(&error, Reason::MethodNotAllowed) => {}
                // The object's CustomResourceDefinition was deleted too.
                Err(error) if errors::has_reason(&error, Reason::NotFound) => {}
                outcome => outcome?,
            }
        }
    }
    Ok(())
}

async fn find_targets(
    session: &Session,
    args: &Args,
    filter: &ListFilter,
) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
    let (wanted, mut failures) = Targets::new(&args.what, &args.files, filter)
        .by_file_labels()
        .resolve_each(session)
        .await?;
    // An object specified by name does not have to be fetched before it is deleted.
    let mut found = Vec::new();
    let mut lists = Vec::new();
    for selection in wanted {
        match selection {
            ObjectSelection::One {
                resource,
                namespace,
                name,
                source,
            } => {
                found.push(FetchedObject {
                    resource,
                    namespace,
                    name,
                    object: Value::Null,
                    source,
                });
            }
            list @ ObjectSelection::All { .. } => lists.push(list),
        }
    }
    let (listed, list_failures) = select::fetch(session, lists, filter).await;
    found.extend(listed);
    failures.extend(list_failures);
    Ok((found, failures))
}

fn prompt_for_confirmation(targets: &[FetchedObject]) -> anyhow::Result<bool> {
    let names: String = targets.iter().map(|target| target.title() + "\n").collect();
    emit(&format!(
        "You are about to delete the following {} resource(s):\n{names}Do you want to continue? (y/N): ",
        targets.len()
    ))?;
    let mut input = String::new();
    std::io::stdin().read_line(&mut input)?;
    Ok(input.trim().eq_ignore_ascii_case("y"))
}

/// Returns the line that reports a deletion, for the value of `-o`.
pub fn deletion_message(output: Option<&str>, deletion: Deletion<'_>, target: &FetchedObject) -> String {
    if output == Some("name") {
        return format!("{}\n", target.title());
    }
    let forced = if deletion.grace_period_seconds == 0 {
        "force "
    } else {
        ""
    };
    let namespace_suffix = target
        .namespace
        .as_ref()
        .map(|namespace| format!(" from {namespace} namespace"))
        .unwrap_or_default();
    format!(
        "{} {:?} {forced}deleted{namespace_suffix}{}\n",
        target.resource.kind_name(),
        target.name,
        mutate::suffix(deletion.dry_run)
    )
}

/// Returns the UID of the deleted object, so that the caller does not wait for a new object with the same name.
fn uid_of(response: &Value) -> Option<String> {
    response["details"]["uid"]
        .as_str()
        .or_else(|| response["metadata"]["uid"].as_str())
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn uid_is_read_from_a_status_or_an_object() {
        assert_eq!(
            uid_of(&json!({"kind": "Status", "details": {"uid": "u"}})).as_deref(),
            Some("u")
        );
        assert_eq!(
            uid_of(&json!({"kind": "Pod", "metadata": {"uid": "v"}})).as_deref(),
            Some("v")
        );
        assert_eq!(uid_of(&json!({})), None);
    }
}

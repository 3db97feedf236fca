//! `trierarch backup restore`: restores namespaces or claims, and waits for their data.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use http::Method;
use serde_json::{Value, json};
use trierarch_api::backups::{self, Backup, ClaimProgress, Contents, Image, RestoreStatus};
use trierarch_api::conditions::HasConditions;
use trierarch_api::json::flag;
use trierarch_api::names::dns_label;
use trierarch_client::{Error as ClientError, Request};
use trierarch_console::output::note;
use trierarch_console::progress::Display;
use trierarch_history::backup::{self as objects, Options, Plan};
use trierarch_history::shell_word;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::output::cell;
use trierarch_session::{Session, escape};

use super::routes;
use super::selection::Selection;
use crate::output::{counted, say};

const POLL_PAUSE: Duration = Duration::from_millis(500);
/// How long the state of a restore may be unreadable, as during a change of leader.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// Arguments of `backup restore`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Objects that exist are left as they are. If a restore fails or is interrupted, run it again with the backup's name to \
continue it.")]
pub(super) struct Args {
    /// Name of the backup [default: the newest]
    name: Option<String>,
    /// Restore the newest backup of every namespace, except those whose names start with kube-
    #[arg(short = 'A', long, bool_flag(false), conflicts_with_all = ["name", "to_namespace", "claim"])]
    all_namespaces: bool,
    /// Restore a copy into this namespace, or confirm a restore into a new namespace of the same name
    #[arg(long, value_name = "NAME")]
    to_namespace: Option<String>,
    /// Restore only this claim. Can be repeated
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    claim: Vec<String>,
    /// Replace the data of existing claims. Their pods are restarted, and the former data becomes a kept volume
    #[arg(long, bool_flag(false))]
    overwrite_data: bool,
    /// Put the data on this node
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// Create empty claims for data that is not in the backup, accept a weaker Pod Security level, and with
    /// --overwrite-data, also delete pods that have no controller or are protected by a PodDisruptionBudget
    #[arg(long, bool_flag(false))]
    force: bool,
    /// Show what would be restored, and change nothing
    #[arg(long, bool_flag(false))]
    dry_run: bool,
    /// Do not wait for the data. Pods still start only when their data is complete
    #[arg(long, bool_flag(false))]
    no_wait: bool,
    #[command(flatten)]
    selection: Selection,
}

/// A restore whose objects have been written.
struct Started {
    backup: Backup,
    namespace: String,
    /// The claims that wait for data, each with the name of its Restore.
    claims: BTreeMap<String, String>,
    created: usize,
    existing: usize,
    failures: Vec<String>,
}

pub(super) async fn run(session: &Session, args: &Args) -> anyhow::Result<()> {
    let target = args.selection.target.as_deref();
    if let Some(node) = &args.node {
        Box::pin(check_node(session, node)).await?;
    }
    if !args.all_namespaces {
        if let Some(problem) = args.to_namespace.as_deref().and_then(|name| dns_label(name).pop()) {
            bail!("invalid value for --to-namespace: {problem}");
        }
        let (name, target) = routes::named_or_newest(session, args.name.as_deref(), target).await?;
        let started = Box::pin(start(session, args, &session.namespace, &name, target.as_deref())).await;
        let is_copy = args
            .to_namespace
            .as_ref()
            .is_some_and(|name| *name != session.namespace);
        let started = started.map_err(|error| {
            let text = format!("{error:#}");
            if is_copy && text.contains("is forbidden") {
                anyhow!("{text}\nA copy needs the rights of an administrator in both namespaces.")
            } else {
                error
            }
        })?;
        return Box::pin(finish(session, args, started)).await;
    }
    ensure!(!session.namespace_given, "pass either --namespace or --all-namespaces");
    let mut newest = Vec::new();
    for backups in by_namespace(routes::complete_list(session, None, target).await?) {
        newest.extend(objects::default_backup(&session.client, &backups).await?);
    }
    sort_newest_first(&mut newest);
    ensure!(
        !newest.is_empty(),
        "no backups were found: see `trierarch backup target list`"
    );
    let (mut running, mut failed) = (Vec::new(), Vec::new());
    let mut fail = |namespace: &str, error: anyhow::Error| {
        note(format!("Error in the namespace {namespace}: {error:#}"));
        failed.push(namespace.to_owned());
    };
    // All objects come first, so that the data of all namespaces is restored at the same time.
    for backup in &newest {
        routes::announce(backup);
        match Box::pin(start(
            session,
            args,
            &backup.namespace,
            &backup.name,
            Some(&backup.target),
        ))
        .await
        {
            Ok(started) => running.push((&backup.namespace, started)),
            Err(error) => fail(&backup.namespace, error),
        }
    }
    for (namespace, started) in running {
        if let Err(error) = Box::pin(finish(session, args, started)).await {
            fail(namespace, error);
        }
    }
    ensure!(
        failed.is_empty(),
        "the restore of these namespaces is incomplete: {}",
        failed.join(", ")
    );
    Ok(())
}

/// Fails before anything is written if the node cannot get data. The master checks it too, but only once the namespace
/// exists, which is the only check for a user who may not read nodes.
async fn check_node(session: &Session, name: &str) -> anyhow::Result<()> {
    let node = match session
        .client
        .get::<Value>(&format!("/api/v1/nodes/{}", escape(name)))
        .await
    {
        Err(error) if error.reason().is_some_and(|reason| reason.code() == 403) => return Ok(()),
        Err(error) if error.is_not_found() => bail!("the node {name} does not exist"),
        result => result?,
    };
    ensure!(takes_data(&node), "the node {name} is not ready, or is cordoned");
    Ok(())
}

fn takes_data(node: &Value) -> bool {
    node.is_ready() && !flag(&node["spec"], "unschedulable")
}

/// An image name keeps the digest that is restored first, which should be the most recent one.
fn sort_newest_first(backups: &mut [Backup]) {
    backups.sort_by_key(|backup| Reverse(backup.time));
}

/// Returns the backups of each namespace. The new cluster has its own system namespaces.
fn by_namespace(backups: Vec<Backup>) -> Vec<Vec<Backup>> {
    let mut groups = BTreeMap::<String, Vec<Backup>>::new();
    for backup in backups {
        groups.entry(backup.namespace.clone()).or_default().push(backup);
    }
    groups.retain(|namespace, _| {
        let is_system = namespace.starts_with("kube-");
        if is_system {
            note(format!(
                "The system namespace {namespace} is skipped. To restore it, name it with -n."
            ));
        }
        !is_system
    });
    groups.into_values().collect()
}

/// Returns a line for each image that a restore of `claims`, or of everything, would add.
fn preview_images(images: &[Image], claims: &[String]) -> Vec<String> {
    let line = |Image { name, digest, .. }: &Image| {
        format!("image {name} ({digest}) would be restored, unless its name exists")
    };
    images.iter().filter(|_| claims.is_empty()).map(line).collect()
}

/// Writes the objects, and has a master begin to restore the data.
async fn start(
    session: &Session,
    args: &Args,
    source: &str,
    name: &str,
    target: Option<&str>,
) -> anyhow::Result<Started> {
    let contents = routes::read(session, routes::backup_path(source, name, "/contents", target)).await?;
    let contents: Contents = serde_json::from_value(contents).context("cannot decode the backup")?;
    ensure!(
        contents.format <= 1,
        "the backup is from a newer release: upgrade this program"
    );
    let mut options = Options::default();
    options.namespace = args.to_namespace.as_deref().unwrap_or(source).to_owned();
    options.is_namespace_confirmed = args.to_namespace.is_some();
    options.claims.clone_from(&args.claim);
    (options.overwrite_data, options.force) = (args.overwrite_data, args.force);
    let client = &session.client;
    let plan = Box::pin(objects::prepare(client, &contents, &options)).await?;
    for warning in &plan.warnings {
        note(format!("Warning: {warning}"));
    }
    let mut started = Started {
        backup: contents.backup,
        namespace: options.namespace,
        claims: plan.resumed.clone(),
        created: 0,
        existing: 0,
        failures: plan.failures.clone(),
    };
    if args.dry_run {
        Box::pin(objects::preview(client, &plan))
            .await?
            .iter()
            .chain(&preview_images(&contents.images, &args.claim))
            .try_for_each(say)?;
        return Ok(started);
    }
    // A closed pipe must not stop the restore between two objects.
    let report = |text: String| drop(say(text));
    let failures = Box::pin(objects::create_namespace(client, &plan, &report)).await;
    started
        .failures
        .extend(failures.context("cannot create the namespace and its definitions")?);
    let restore = Box::pin(request_data(session, args, &started, &plan)).await?;
    let summary = Box::pin(objects::create_objects(client, &plan, &restore, &report)).await;
    for claim in plan.filled.iter().chain(&plan.overwritten) {
        if !summary.missing_claims.contains(claim) {
            started.claims.insert(claim.clone(), restore.clone());
        }
    }
    (started.created, started.existing) = (summary.created, summary.existing);
    started.failures.extend(summary.failures);
    Ok(started)
}

/// Has a master restore the images and authorize the data. Returns the name of the Restore.
async fn request_data(session: &Session, args: &Args, started: &Started, plan: &Plan) -> anyhow::Result<String> {
    let backup = &started.backup;
    let target = Some(backup.target.as_str()).filter(|target| !target.is_empty());
    let path = routes::backup_path(&backup.namespace, &backup.name, "/restore", target);
    let body = json!({
        "namespace": started.namespace, "claims": Vec::from_iter(plan.filled.iter().chain(plan.resumed.keys())),
        "overwrite": plan.overwritten, "node": args.node.as_deref().unwrap_or_default(), "force": args.force,
        "withoutImages": !args.claim.is_empty(),
    });
    let state = if plan.overwritten.is_empty() {
        "no objects have been created in the namespace: run the command again"
    } else {
        "the data may already be being replaced, but no objects have been created: run the command again"
    };
    let request = Request::json(Method::POST, path, &body);
    Ok(routes::follow(session, request, state).await?.restore)
}

/// Waits for the data and prints the summary.
async fn finish(session: &Session, args: &Args, mut started: Started) -> anyhow::Result<()> {
    let total = started.claims.len();
    let mut failed = 0;
    if !args.dry_run && !args.no_wait {
        let mut display = Display::new();
        let result = Box::pin(wait(session, &started, &mut display)).await;
        display.clear();
        let failures = result.with_context(|| {
            format!(
                "cannot follow the restore, which continues in the cluster: to wait for it, run `{}`",
                resume_command(session, args, &started)
            )
        })?;
        failed = failures.len();
        started.failures.extend(failures);
    }
    if !args.dry_run {
        let data = if args.no_wait {
            "is being restored"
        } else {
            "was restored"
        };
        say(format!(
            "backup/{} in the namespace {}: {} created, {} existed, and the data of {} {data}",
            started.backup.name,
            started.namespace,
            counted(started.created, "object"),
            started.existing,
            counted(total - failed, "claim"),
        ))?;
    }
    if started.failures.is_empty() {
        return Ok(());
    }
    let failures = started.failures.join("\n  ");
    ensure!(!args.dry_run, "the restore would be incomplete:\n  {failures}");
    let caution = if args.overwrite_data {
        " That replaces the data of the existing claims again."
    } else {
        ""
    };
    bail!(
        "the restore is incomplete:\n  {failures}\nRemove the causes, and continue with `{}`.{caution}",
        resume_command(session, args, &started)
    )
}

/// Returns the command that continues a restore. It names the backup, because a schedule may take a newer one.
fn resume_command(session: &Session, args: &Args, started: &Started) -> String {
    let (backup, globals) = (&started.backup, &session.globals);
    let kubeconfig = globals
        .kubeconfig
        .as_ref()
        .map(|path| path.to_string_lossy().into_owned());
    let mut words = vec!["trierarch", "backup", "restore", &backup.name, "-n", &backup.namespace];
    for (flag, value) in [
        ("--to-namespace", &args.to_namespace),
        ("--node", &args.node),
        ("--target", &args.selection.target),
        ("--context", &globals.context),
        ("--kubeconfig", &kubeconfig),
    ] {
        words.extend(value.iter().flat_map(|value| [flag, value.as_str()]));
    }
    words.extend(args.claim.iter().flat_map(|claim| ["--claim", claim.as_str()]));
    words.extend(args.overwrite_data.then_some("--overwrite-data"));
    words.extend(args.force.then_some("--force"));
    Vec::from_iter(words.into_iter().map(shell_word)).join(" ")
}

/// Waits until each claim has its data or has failed, and returns the failures.
async fn wait(session: &Session, started: &Started, display: &mut Display) -> anyhow::Result<Vec<String>> {
    let mut last_response = tokio::time::Instant::now();
    loop {
        match Box::pin(read_progress(session, started)).await {
            Ok(claims) => {
                last_response = tokio::time::Instant::now();
                let Some((step, done_bytes, total_bytes)) = progress(&claims) else {
                    let failed = claims.iter().filter(|claim| !claim.is_complete);
                    return Ok(Vec::from_iter(failed.map(|claim| {
                        format!("the data of the claim {:?}: {}", claim.claim, claim.message)
                    })));
                };
                display.show(&step, done_bytes, total_bytes);
            }
            Err(error) => {
                let is_final = error.reason().is_some_and(|reason| matches!(reason.code(), 401 | 403));
                if is_final || last_response.elapsed() > OUTAGE_MAX {
                    return Err(error.into());
                }
            }
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

async fn read_progress(session: &Session, started: &Started) -> Result<Vec<ClaimProgress>, ClientError> {
    let (mut statuses, mut claims) = (BTreeMap::<&str, RestoreStatus>::new(), Vec::new());
    for (claim, restore) in &started.claims {
        let status = match statuses.remove(restore.as_str()) {
            Some(status) => status,
            None => {
                let path = backups::restore_path(&escape(&started.namespace), &escape(restore));
                session.client.get(&path).await?
            }
        };
        let found = status.claims.iter().find(|state| state.claim == *claim).cloned();
        claims
            .push(found.ok_or_else(|| ClientError::Decode(format!("the restore does not list the claim {claim:?}")))?);
        statuses.insert(restore, status);
    }
    Ok(claims)
}

/// Returns the step and the bytes to show, or `None` if no claim is still waiting.
fn progress(claims: &[ClaimProgress]) -> Option<(String, u64, u64)> {
    let waiting = claims.iter().find(|claim| !claim.is_complete && !claim.has_failed)?;
    let done = |claim: &ClaimProgress| {
        if claim.is_complete {
            claim.total_bytes
        } else {
            claim.done_bytes
        }
    };
    let message = trierarch_api::json::or(&waiting.message, "waiting");
    Some((
        cell(Some(&format!("{}: {message}", waiting.claim))),
        claims.iter().map(done).sum(),
        claims.iter().map(|claim| claim.total_bytes).sum(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_means_the_namespaces_of_the_user_with_the_newest_backup_first() {
        let backups = json!([
            {"name": "1", "namespace": "shop"}, {"name": "2", "namespace": "default", "time": "2030-01-01T00:00:00Z"},
            {"name": "3", "namespace": "kube-system"}, {"name": "4", "namespace": "shop", "time": "2030-01-02T00:00:00Z"},
        ]);
        let groups = by_namespace(serde_json::from_value(backups).unwrap());
        let mut newest = Vec::from_iter(groups.into_iter().filter_map(|mut group| group.pop()));
        sort_newest_first(&mut newest);
        assert_eq!(
            Vec::from_iter(newest.iter().map(|backup| backup.name.as_str())),
            ["4", "2"]
        );
    }

    #[test]
    fn a_dry_run_lists_the_images_unless_claims_are_named() {
        let images: Vec<Image> = serde_json::from_value(json!([{"name": "web:1", "digest": "sha256:1"}])).unwrap();
        assert_eq!(
            preview_images(&images, &[]),
            ["image web:1 (sha256:1) would be restored, unless its name exists"]
        );
        assert!(preview_images(&images, &["data".to_owned()]).is_empty());
    }

    #[test]
    fn the_wait_ends_when_every_claim_is_complete_or_has_failed() {
        let claims: Vec<ClaimProgress> = serde_json::from_value(json!([
            {"claim": "a", "isComplete": true, "totalBytes": 10},
            {"claim": "b", "hasFailed": true},
            {"claim": "c", "message": "restoring", "doneBytes": 1, "totalBytes": 5},
        ]))
        .unwrap();
        assert_eq!(progress(&claims), Some(("c: restoring".to_owned(), 11, 15)));
        assert_eq!(progress(&claims[..2]), None);
    }

    #[test]
    fn only_a_ready_and_schedulable_node_takes_data() {
        for (ready, is_cordoned, expected) in [("True", false, true), ("True", true, false), ("Unknown", false, false)]
        {
            let conditions = json!([{"type": "Ready", "status": ready}]);
            let node = json!({"spec": {"unschedulable": is_cordoned}, "status": {"conditions": conditions}});
            assert_eq!(takes_data(&node), expected);
        }
    }
}

//! `trierarch move`: asks the leader to move claims to another node, and follows its progress.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};
use trierarch_api::failures::CANCELLED;
use trierarch_api::json::{at, flag, items};
use trierarch_api::kept;
use trierarch_api::transfer::{self, ANNOTATION, COMPLETED, Phase, Transfer};
use trierarch_api::volumes::{built_in_node, is_reserved_for};
use trierarch_client::{Error, PatchKind};
use trierarch_console::output::{line, note};
use trierarch_console::progress::Display;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::globals::Globals;
use trierarch_session::output::cell;
use trierarch_session::{Session, escape};

use crate::flags::refuse_empty_namespace;

const VOLUMES: &str = "/api/v1/persistentvolumes";
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// The number of polls after which the command gives up on masters that do not react or cannot be reached.
const POLLS_MAX: u32 = 240;
/// The number of polls after which the command says what it is waiting for.
const POLLS_QUIET: u32 = 20;
/// How often a write is attempted while other writes change the volume.
const WRITE_ATTEMPTS: u32 = 10;

/// Arguments of `move`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
The data is copied while the pods run. The pods are then evicted, the last changes are copied, and the pods start on the \
new node. Claims that share a pod move together. The move continues if you interrupt this command. It needs rights on \
PersistentVolumes, and works only for the built-in storage class.

Examples:
  trierarch move data-db-0 -n shop             move a claim to a suitable node
  trierarch move data-db-0 -n shop --to n2     move it to the node n2
  trierarch move --from n1                     move all claims of the node n1
  trierarch move data-db-0 -n shop --cancel    cancel a move")]
pub struct Args {
    /// Name of the PersistentVolumeClaim
    #[arg(required_unless_present = "from", conflicts_with = "from")]
    claim: Option<String>,
    /// Move all claims of this node, in all namespaces unless you pass -n
    #[arg(long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    from: Option<String>,
    /// Node that gets the data (default: a node that suits the pods)
    #[arg(long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// Delete pods even if they have no controller or a PodDisruptionBudget protects them
    #[arg(long, bool_flag(false))]
    force: bool,
    /// Return as soon as the move is requested
    #[arg(long, bool_flag(false), conflicts_with = "from")]
    no_wait: bool,
    /// Cancel the move, and leave the data where it is
    #[arg(long, bool_flag(false), conflicts_with_all = ["to", "force"])]
    cancel: bool,
    #[command(flatten)]
    globals: Globals,
}

/// Runs `move`.
///
/// # Errors
/// Fails if a claim cannot be moved, or a request fails.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(Box::pin(dispatch(args)))
}

async fn dispatch(args: &Args) -> anyhow::Result<()> {
    refuse_empty_namespace(&args.globals)?;
    let session = Session::open(&args.globals)?;
    if let Some(node) = &args.from {
        return Box::pin(move_all(&session, args, node)).await;
    }
    let given = args.claim.as_deref().unwrap_or_default();
    let mut prefixes = ["pvc/", "persistentvolumeclaim/"].into_iter();
    let name = prefixes.find_map(|prefix| given.strip_prefix(prefix)).unwrap_or(given);
    ensure!(
        !name.is_empty(),
        "the name of the claim is empty: name one, or pass --from"
    );
    let namespace = escape(&session.namespace);
    let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{}", escape(name));
    let claim: Value = session.client.get(&path).await?;
    ensure!(
        claim["status"]["phase"] == "Bound",
        "the claim {name:?} is not bound, so it has no data to move"
    );
    let volume: Value = session.client.get(&volume_path(at(&claim, "/spec/volumeName"))).await?;
    ensure!(
        built_in_node(&volume).is_some() && is_reserved_for(&volume, &claim),
        "the claim {name:?} is not of the built-in storage class, so its storage driver decides where the data is"
    );
    Box::pin(move_or_cancel(&session, args, volume)).await
}

async fn move_all(session: &Session, args: &Args, node: &str) -> anyhow::Result<()> {
    let object: Value = session.client.get(&format!("/api/v1/nodes/{}", escape(node))).await?;
    ensure!(args.to.as_deref() != Some(node), "--from and --to name the same node");
    if !args.cancel && !flag(&object["spec"], "unschedulable") {
        note(format!(
            "Warning: New claims can still be placed on {node}. To prevent that, run: kubectl cordon {node}"
        ));
    }
    let (mut tried, mut failures) = (Vec::<Value>::new(), 0);
    loop {
        // A move takes along the claims that share a pod, so the list is read again after each.
        let list: Value = session.client.get(VOLUMES).await?;
        let is_selected = |volume: &&Value| {
            built_in_node(volume) == Some(node)
                && (!session.namespace_given || at(volume, "/spec/claimRef/namespace") == session.namespace)
        };
        let (bound, unbound): (Vec<&Value>, Vec<&Value>) = items(&list, "items")
            .filter(is_selected)
            .partition(|volume| volume["status"]["phase"] == "Bound");
        let is_due = |volume: &&Value| {
            let may_be_moving = Transfer::active(volume).is_some() || transfer::unreadable(volume).is_some();
            !tried.contains(&volume["metadata"]["name"]) && (!args.cancel || may_be_moving)
        };
        let Some(volume) = bound.iter().copied().find(is_due) else {
            if args.cancel {
                ensure!(!tried.is_empty(), "no claim of node {node} is being moved");
                ensure!(failures == 0, "not every move was cancelled");
                return Ok(());
            }
            if !unbound.is_empty() {
                note(format!(
                    "Kept or released volumes that stay on {node}: {}. See trierarch kept list and kubectl get pv.",
                    unbound.len()
                ));
            }
            let remaining = Vec::from_iter(bound.iter().copied().map(claim_of));
            ensure!(
                remaining.is_empty(),
                "these claims remain on node {node}: {}",
                remaining.join(", ")
            );
            let scope = if session.namespace_given {
                " of this namespace"
            } else {
                ""
            };
            return line(format!("No claim{scope} has its data on node {node}."));
        };
        tried.push(volume["metadata"]["name"].clone());
        if let Err(error) = Box::pin(move_or_cancel(session, args, volume.clone())).await {
            failures += 1;
            note(format!("error: {error:#}"));
        }
    }
}

fn volume_path(name: &str) -> String {
    format!("{VOLUMES}/{}", escape(name))
}

fn claim_of(volume: &Value) -> String {
    let [namespace, name] = ["/spec/claimRef/namespace", "/spec/claimRef/name"].map(|pointer| at(volume, pointer));
    cell(Some(&format!("{namespace}/{name}")))
}

/// Returns the transfer to write to a volume. `id` is the ID for a new move.
fn wanted_transfer(args: &Args, volume: &Value, id: &str) -> anyhow::Result<Transfer> {
    if let Some(problem) = transfer::unreadable(volume) {
        bail!(problem);
    }
    match (Transfer::active(volume), args.cancel) {
        _ if transfer::is_restoring(volume) => bail!("it is being restored from a backup"),
        (None, true) => bail!("it is not being moved"),
        (Some(current), true) if current.phase == Phase::Switched => bail!("it already uses its new directory"),
        (Some(mut current), true) => {
            if current.phase != Phase::Aborting {
                (current.phase, current.message) = (Phase::Aborting, CANCELLED.to_string());
            }
            Ok(current)
        }
        (Some(current), false) if current.phase == Phase::Aborting => bail!("{}", undoing(&current)),
        (Some(_), false) => bail!("it is already being moved or restored: wait for that, or pass --cancel"),
        (None, false) => {
            let mut request = Transfer::default();
            (request.id, request.node, request.force) =
                (id.to_owned(), args.to.clone().unwrap_or_default(), args.force);
            Ok(request)
        }
    }
}

fn undoing(transfer: &Transfer) -> String {
    let nodes = [transfer.node.as_str(), transfer.former_node.as_str()];
    format!(
        "a failed transfer is being undone ({}), which needs these nodes to respond, or to be deleted or marked as out of service: {}",
        transfer.message,
        nodes.join(" ").trim()
    )
}

/// Sets or removes the transfer of a volume, unless the volume has changed.
async fn annotate(session: &Session, volume: &Value, transfer: Option<&Transfer>) -> Result<Value, Error> {
    let annotations = json!({ANNOTATION: transfer.map(Transfer::to_annotation)});
    let patch =
        json!({"metadata": {"resourceVersion": volume["metadata"]["resourceVersion"], "annotations": annotations}});
    let path = volume_path(at(volume, "/metadata/name"));
    session.client.patch(&path, PatchKind::Merge, &patch).await
}

async fn move_or_cancel(session: &Session, args: &Args, mut volume: Value) -> anyhow::Result<()> {
    let (claim, path) = (claim_of(&volume), volume_path(at(&volume, "/metadata/name")));
    let failed = || {
        format!(
            "cannot {} {claim}",
            if args.cancel { "cancel the move of" } else { "move" }
        )
    };
    let new_id = format!("{:012x}", RandomState::new().hash_one(&path) >> 16);
    let mut attempts = 1..WRITE_ATTEMPTS;
    let id = loop {
        let transfer = wanted_transfer(args, &volume, &new_id).with_context(failed)?;
        match Box::pin(annotate(session, &volume, Some(&transfer))).await {
            Ok(_) => break transfer.id,
            Err(error) if error.is_conflict() && attempts.next().is_some() => {
                volume = session.client.get(&path).await?
            }
            Err(error) => return Err(error).with_context(failed),
        }
        // The write may have been applied, and then repeated on another master.
        if Transfer::of(&volume).is_some_and(|transfer| transfer.id == new_id) {
            break new_id;
        }
    };
    if args.no_wait {
        let what = if args.cancel { "cancellation" } else { "move" };
        return line(format!(
            "{claim}: {what} requested; the events of the claim show the result"
        ));
    }
    match (
        Box::pin(follow(session, &path, &id)).await.with_context(failed)?,
        args.cancel,
    ) {
        (None, false) => Box::pin(summarize(session, &id)).await,
        (None, true) => bail!("the move of {claim} was completed before it could be cancelled"),
        (Some(why), false) => bail!("cannot move {claim}: {why}"),
        (Some(_), true) => line(format!("{claim}: move cancelled")),
    }
}

/// Shows the progress of a transfer until it ends. Returns the cause if it has failed.
async fn follow(session: &Session, path: &str, id: &str) -> anyhow::Result<Option<String>> {
    let (mut display, mut errors, mut last, mut polls) = (Display::new(), 0, Phase::Requested, 0);
    loop {
        tokio::time::sleep(POLL_PAUSE).await;
        let volume = match session.client.get::<Value>(path).await {
            Ok(volume) => volume,
            Err(error) if error.is_not_found() => bail!("its volume has been deleted"),
            Err(error) => {
                errors += 1;
                ensure!(
                    errors < POLLS_MAX,
                    "the move may still continue, but its state cannot be read: {error}"
                );
                display.show("waiting for a master", 0, 0);
                continue;
            }
        };
        if volume["metadata"]["annotations"][COMPLETED] == id {
            return Ok(None);
        }
        if let Some(problem) = transfer::unreadable(&volume) {
            bail!("the move may still continue, but {problem}");
        }
        let transfer = Transfer::of(&volume).filter(|transfer| transfer.id == id);
        let transfer = transfer.context("the request has been removed or replaced")?;
        polls = if transfer.phase == last { polls + 1 } else { 0 };
        (errors, last) = (0, transfer.phase);
        match transfer.phase {
            Phase::Failed => return Ok(Some(transfer.message)),
            Phase::Requested | Phase::Aborting if polls < POLLS_QUIET => {}
            Phase::Requested if polls < POLLS_MAX => display.show("waiting for the leader to react", 0, 0),
            Phase::Requested => match Box::pin(annotate(session, &volume, None)).await {
                Err(error) if error.is_conflict() => {}
                Err(error) => {
                    return Err(error).context("the masters do not react, and the request cannot be withdrawn");
                }
                Ok(_) => bail!(
                    "the masters do not react, so the request was withdrawn: run trierarch health, and check that they are upgraded"
                ),
            },
            Phase::Aborting if polls < POLLS_MAX => display.show(&undoing(&transfer), 0, 0),
            Phase::Aborting => bail!("{}", undoing(&transfer)),
            _ => display.show(&transfer.message, transfer.done_bytes, transfer.total_bytes),
        }
    }
}

/// Prints the new node and the kept volume of each claim of a completed move.
async fn summarize(session: &Session, id: &str) -> anyhow::Result<()> {
    let mut polls = 0..POLLS_MAX;
    let list = loop {
        let is_unfinished = |volume: &Value| Transfer::of(volume).is_some_and(|transfer| transfer.id == id);
        match (session.client.get::<Value>(VOLUMES).await, polls.next()) {
            (Ok(list), poll) if poll.is_none() || !items(&list, "items").any(is_unfinished) => break list,
            (Err(error), None) => return Err(error).context("the move is complete, but the volumes cannot be listed"),
            _ => tokio::time::sleep(POLL_PAUSE).await,
        }
    };
    for volume in items(&list, "items").filter(|volume| volume["metadata"]["annotations"][COMPLETED] == id) {
        let name = transfer::kept_name(at(volume, "/metadata/name"), id);
        let is_kept = |other: &Value| {
            other["metadata"]["name"] == name
                && kept::is_intact(other)
                && kept::expiry(other) > Some(trierarch_console::clock::now())
        };
        let former = if items(&list, "items").any(is_kept) {
            format!("is kept as {name}")
        } else {
            "is being deleted".to_owned()
        };
        line(format!(
            "{} moved to node {}; its former directory {former}",
            claim_of(volume),
            cell(built_in_node(volume))
        ))?;
        Box::pin(warn_of_skipped_entries(session, volume, id)).await;
    }
    Ok(())
}

/// Prints the claim's event about entries that the move has not copied, if there is one.
async fn warn_of_skipped_entries(session: &Session, volume: &Value, id: &str) {
    let path = format!(
        "/api/v1/namespaces/{}/events?fieldSelector=reason%3D{}",
        escape(at(volume, "/spec/claimRef/namespace")),
        transfer::NOT_COPIED
    );
    // The move has succeeded, even if the user may not read events.
    let events: Value = session.client.get(&path).await.unwrap_or_default();
    for event in items(&events, "items") {
        let message = at(event, "/message");
        if event["involvedObject"]["uid"] == volume["spec"]["claimRef"]["uid"] && message.contains(id) {
            note(format!("Warning: {}: {}", claim_of(volume), cell(Some(message))));
        }
    }
}

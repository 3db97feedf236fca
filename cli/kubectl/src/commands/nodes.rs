//! `cordon`, `uncordon`, `drain` and `taint`: control which nodes can run pods.

use std::time::Duration;

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_client::{PatchKind, Request};
use trierarch_console::output::{line, note};
use trierarch_console::{clock, duration};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::deletion::Deletion;
use crate::drain::DrainConcerns;
use crate::mutate::{self, DryRun, DryRunArgs, ManagerArgs, Report, ValidateArgs};
use crate::print::OutputArgs;
use crate::select::{self, DEFAULT_PAGE_SIZE, FetchedObject, ListFilter, Selector, Targets};
use crate::{errors, waiting};

/// The delay before retrying an eviction that a disruption budget has blocked.
const EVICTION_RETRY_DELAY: Duration = Duration::from_secs(5);
const NODE_TYPES: [&str; 3] = ["node", "nodes", "no"];
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Arguments of `cordon` and `uncordon`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl cordon n1          mark a node as unschedulable
  kubectl uncordon n1        mark the node as schedulable again")]
pub struct CordonArgs {
    /// Names of the nodes
    pub nodes: Vec<String>,
    /// Label selector for the nodes, such as disk=ssd
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
}

async fn find_nodes(
    session: &Session,
    verb: &'static str,
    names: &[String],
    selector: Option<&str>,
    all: bool,
    chunk: u32,
) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
    if names.is_empty() && selector.is_none() && !all {
        return Err(errors::Usage {
            verb,
            message: format!("error: USAGE: {verb} NODE [flags]"),
        }
        .into());
    }

    let selector = selector.and_then(Selector::labels);
    if names.is_empty() && selector.is_none() && !all {
        bail!("You must provide one or more resources by argument or filename.");
    }
    if !names.is_empty() && selector.is_some() {
        bail!("error: cannot specify both a node name and a --selector option");
    }

    let filter = ListFilter {
        labels: selector,
        all,
        chunk,
        ..ListFilter::default()
    };
    let names = names.iter().map(|name| node_name(name).unwrap_or(name));
    let words: Vec<String> = ["nodes"].into_iter().chain(names).map(str::to_owned).collect();
    Targets::new(&words, &FileArgs::default(), &filter).find(session).await
}

/// Returns the name in an argument such as `node/n1`.
fn node_name(word: &str) -> Option<&str> {
    let (kind, name) = word.split_once('/')?;
    NODE_TYPES.contains(&kind).then_some(name)
}

/// Cordons or uncordons nodes.
///
/// # Errors
/// Returns the errors for all nodes, worded as in kubectl. One failure does not stop the remaining nodes.
pub async fn cordon(session: &Session, args: CordonArgs, unschedulable: bool) -> anyhow::Result<()> {
    let dry_run = args.dry_run.parse()?;
    let (found, failures) = find_nodes(
        session,
        if unschedulable { "cordon" } else { "uncordon" },
        &args.nodes,
        args.selector.as_deref(),
        false,
        DEFAULT_PAGE_SIZE,
    )
    .await?;
    errors::aggregate(failures)?;
    let mut failures = Vec::new();
    for node in &found {
        if let Err(error) = set_unschedulable(session, node, unschedulable, dry_run).await {
            failures.push(error);
        }
    }
    errors::aggregate(failures)
}

async fn set_unschedulable(
    session: &Session,
    node: &FetchedObject,
    unschedulable: bool,
    dry_run: DryRun,
) -> anyhow::Result<()> {
    let operation = if unschedulable { "cordoned" } else { "uncordoned" };
    let suffix = mutate::suffix(dry_run);
    if (node.object["spec"]["unschedulable"] == true) == unschedulable {
        return line(format!("{} already {operation}{suffix}", node.title()));
    }
    if dry_run != DryRun::Client {
        let value = if unschedulable { Value::Bool(true) } else { Value::Null };
        let patch = json!({"spec": {"unschedulable": value}});
        mutate::patch(
            session,
            &node.path(),
            &mutate::query(dry_run, "", ""),
            PatchKind::Strategic,
            &patch,
        )
        .await?;
    }
    line(format!("{} {operation}{suffix}", node.title()))
}

/// Arguments of `drain`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl drain n1 --ignore-daemonsets             evict a node's pods before maintenance
  kubectl drain n1 --ignore-daemonsets --delete-emptydir-data --force")]
pub struct DrainArgs {
    /// Names of the nodes
    pub nodes: Vec<String>,
    /// Label selector for the nodes, such as disk=ssd
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Label selector for the pods to evict, such as app=shop
    #[arg(long)]
    pub pod_selector: Option<String>,
    /// Also evict pods that no controller manages; these pods are not recreated
    #[arg(long, bool_flag(false))]
    pub force: bool,
    /// Skip pods that a DaemonSet manages
    #[arg(long, bool_flag(false))]
    pub ignore_daemonsets: bool,
    /// Also evict pods with emptyDir volumes; the data in these volumes is lost
    #[arg(long, bool_flag(false))]
    pub delete_emptydir_data: bool,
    /// Seconds that each pod gets to terminate gracefully; a negative value uses the pod's own grace period
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    pub grace_period: i64,
    /// Maximum time to wait for each node, such as 30s or 5m; 0s means one year
    #[arg(long, default_value = "0s")]
    pub timeout: String,
    /// Delete pods instead of evicting them, which bypasses PodDisruptionBudgets
    #[arg(long, bool_flag(false))]
    pub disable_eviction: bool,
    /// Stop waiting for a pod this many seconds after its grace period has ended; 0 keeps waiting
    #[arg(long, value_name = "SECONDS", default_value_t = 0, allow_negative_numbers = true)]
    pub skip_wait_for_delete_timeout: i64,
    /// Number of nodes or pods to fetch in one request; 0 fetches all at once
    #[arg(long, default_value_t = DEFAULT_PAGE_SIZE)]
    pub chunk_size: u32,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
}

/// The action that `drain` takes for a pod.
#[derive(Debug, PartialEq, Eq)]
enum DrainAction {
    Evict,
    Skip,
    Warn(&'static str),
    Block(&'static str),
}

fn drain_action(pod: &Value, args: &DrainArgs) -> DrainAction {
    let concerns = DrainConcerns::of(pod);
    if concerns.is_mirror {
        return DrainAction::Skip;
    }
    if concerns.is_daemon {
        return if args.ignore_daemonsets {
            DrainAction::Warn("ignoring DaemonSet-managed Pods")
        } else {
            DrainAction::Block("cannot delete DaemonSet-managed Pods (use --ignore-daemonsets to ignore)")
        };
    }
    if concerns.has_local_data && !args.delete_emptydir_data {
        return DrainAction::Block("cannot delete Pods with local storage (use --delete-emptydir-data to override)");
    }
    if concerns.is_unmanaged {
        return if args.force {
            DrainAction::Warn("deleting Pods that declare no controller")
        } else {
            DrainAction::Block("cannot delete Pods that declare no controller (use --force to override)")
        };
    }
    DrainAction::Evict
}

/// Cordons nodes and evicts their pods.
///
/// # Errors
/// Returns the errors for all nodes, worded as in kubectl. If any pod blocks the drain of a node, no pod on that node
/// is evicted.
pub async fn drain(session: &Session, args: DrainArgs) -> anyhow::Result<()> {
    let dry_run = args.dry_run.parse()?;
    if args
        .pod_selector
        .as_ref()
        .is_some_and(|text| trierarch_api::LabelSelector::parse(text).is_err())
    {
        bail!("--pod-selector=<pod_selector> must be a valid label selector");
    }
    let timeout = match duration::parse(&args.timeout)? {
        Duration::ZERO => MAX_TIMEOUT,
        limit => limit,
    };
    let (found, failures) = find_nodes(
        session,
        "drain",
        &args.nodes,
        args.selector.as_deref(),
        false,
        args.chunk_size,
    )
    .await?;
    errors::aggregate(failures)?;
    let mut failures = Vec::new();
    for node in &found {
        set_unschedulable(session, node, true, dry_run).await?;
    }
    for node in &found {
        match tokio::time::timeout(timeout, drain_node(session, node, &args, dry_run)).await {
            Ok(Ok(())) => line(format!("{} drained{}", node.title(), mutate::suffix(dry_run)))?,
            Ok(Err(error)) => {
                note(format!(
                    "error: unable to drain node {:?} due to error: {error:#}, continuing command...",
                    node.name
                ));
                failures.push(error);
            }
            Err(_elapsed) => failures.push(anyhow::anyhow!(
                "error when draining node {:?}: global timeout reached: {}",
                node.name,
                args.timeout
            )),
        }
    }
    if !failures.is_empty() && !found.is_empty() {
        note("There are pending nodes to be drained:");
        for node in &found {
            note(format!(" {}", node.name));
        }
    }
    errors::aggregate(failures)
}

async fn drain_node(session: &Session, node: &FetchedObject, args: &DrainArgs, dry_run: DryRun) -> anyhow::Result<()> {
    let filter = ListFilter {
        labels: args.pod_selector.as_deref().and_then(Selector::labels),
        fields: Selector::fields(&format!("spec.nodeName={}", node.name)),
        chunk: args.chunk_size,
        ..ListFilter::default()
    };
    let mut list = select::list(session, "/api/v1/pods", &filter, None, "").await?;
    let pods = list["items"].as_array_mut().map(std::mem::take).unwrap_or_default();
    let title = |pod: &Value| {
        format!(
            "{}/{}",
            pod["metadata"]["namespace"].as_str().unwrap_or_default(),
            pod["metadata"]["name"].as_str().unwrap_or_default()
        )
    };
    let mut groups: Vec<(bool, &'static str, Vec<String>)> = Vec::new();
    let mut to_evict = Vec::new();
    for pod in pods {
        if remaining_wait(&pod, args.skip_wait_for_delete_timeout, clock::now()) == Some(Duration::ZERO) {
            continue;
        }
        let (blocks_drain, text) = match drain_action(&pod, args) {
            DrainAction::Skip => continue,
            DrainAction::Evict => {
                to_evict.push(pod);
                continue;
            }
            DrainAction::Warn(text) => (false, text),
            DrainAction::Block(text) => (true, text),
        };
        match groups.iter_mut().find(|(_, known, _)| *known == text) {
            Some((_, _, names)) => names.push(title(&pod)),
            None => groups.push((blocks_drain, text, vec![title(&pod)])),
        }
        if !blocks_drain && !text.starts_with("ignoring") {
            to_evict.push(pod);
        }
    }
    let messages = |blocking: bool| -> Vec<String> {
        groups
            .iter()
            .filter(|(kind, ..)| *kind == blocking)
            .map(|(_, text, names)| format!("{text}: {}", names.join(", ")))
            .collect()
    };
    let blockers = messages(true);
    if !blockers.is_empty() {
        bail!("[{}]", blockers.join(", "));
    }
    let warnings = messages(false);
    if !warnings.is_empty() {
        note(format!("Warning: {}", warnings.join("; ")));
    }
    let pod_resource = session.discovery().await?.resource("pods")?;
    let mut waiting_for = Vec::new();
    for pod in to_evict {
        let text = |field: &str| pod["metadata"][field].as_str().unwrap_or_default().to_owned();
        let (namespace, name) = (text("namespace"), text("name"));
        let operation = if args.disable_eviction { "deleting" } else { "evicting" };
        line(format!("{operation} pod {namespace}/{name}{}", mutate::suffix(dry_run)))?;
        if dry_run == DryRun::Client {
            continue;
        }
        let uid = text("uid");
        let target = FetchedObject::new(pod_resource.clone(), pod)?;
        evict_or_delete(session, args, &target, dry_run).await?;
        waiting_for.push((target, uid));
    }
    if dry_run != DryRun::No {
        return Ok(());
    }
    for (target, uid) in waiting_for {
        if !Box::pin(await_deletion(
            session,
            &target,
            &uid,
            args.skip_wait_for_delete_timeout,
        ))
        .await?
        {
            continue;
        }
        line(format!(
            "pod/{} {}",
            target.name,
            if args.disable_eviction { "deleted" } else { "evicted" }
        ))?;
    }
    Ok(())
}

/// Returns how much longer a terminating pod is awaited, or `None` if there is no limit.
fn remaining_wait(pod: &Value, limit_seconds: i64, now: jiff::Timestamp) -> Option<Duration> {
    let due: jiff::Timestamp = pod["metadata"]["deletionTimestamp"].as_str()?.parse().ok()?;
    let seconds = (due.as_second() - now.as_second()).saturating_add(limit_seconds);
    (limit_seconds > 0).then(|| Duration::from_secs(seconds.max(0).unsigned_abs()))
}

/// Returns whether the pod disappeared within the limit of `--skip-wait-for-delete-timeout`.
async fn await_deletion(session: &Session, pod: &FetchedObject, uid: &str, limit_seconds: i64) -> anyhow::Result<bool> {
    let mut remaining = None;
    if limit_seconds > 0 {
        match session.get(&pod.path()).await {
            Err(error) if errors::has_reason(&error, Reason::NotFound) => return Ok(true),
            outcome => remaining = remaining_wait(&outcome?, limit_seconds, clock::now()),
        }
    }

    let gone = Box::pin(waiting::until_gone(session, pod, Some(uid), MAX_TIMEOUT));
    match tokio::time::timeout(remaining.unwrap_or(MAX_TIMEOUT), gone).await {
        Ok(outcome) => outcome.map(|()| true),
        Err(_elapsed) => Ok(false),
    }
}

async fn evict_or_delete(
    session: &Session,
    args: &DrainArgs,
    pod: &FetchedObject,
    dry_run: DryRun,
) -> anyhow::Result<()> {
    let deletion = Deletion {
        grace_period_seconds: args.grace_period,
        dry_run,
        ..Deletion::default()
    };
    if args.disable_eviction {
        return session.send(deletion.request(pod)).await.map(drop);
    }

    let path = pod.path();
    let name: &str = &pod.name;
    let namespace = pod.namespace.as_deref().unwrap_or_default();
    let options = deletion.options();
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name, "namespace": namespace}, "deleteOptions": options});
    loop {
        match session
            .json(Request::json(http::Method::POST, format!("{path}/eviction"), &eviction))
            .await
        {
            Ok(_) => return Ok(()),
            Err(error) if errors::has_reason(&error, Reason::NotFound) => return Ok(()),
            Err(error) if errors::has_reason(&error, Reason::TooManyRequests) => {
                note(format!(
                    "error when evicting pods/{name:?} -n {namespace:?} (will retry after 5s): {error:#}"
                ));
                tokio::time::sleep(EVICTION_RETRY_DELAY).await;
            }
            Err(error) => bail!("error when evicting pods/{name:?} -n {namespace:?}: {error:#}"),
        }
    }
}

/// Arguments of `taint`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl taint node n1 gpu=yes:NoSchedule        schedule only pods that tolerate the taint
  kubectl taint node n1 gpu=no:NoSchedule --overwrite
  kubectl taint node n1 gpu:NoSchedule-           remove the taint
  kubectl taint node n1 gpu-                      remove all taints with this key")]
pub struct TaintArgs {
    /// node NAME..., followed by KEY[=VALUE]:EFFECT to set a taint, or KEY- or KEY:EFFECT- to remove it
    #[arg(value_name = "WHAT")]
    pub words: Vec<String>,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    #[command(flatten)]
    pub manager: ManagerArgs,
    #[command(flatten)]
    pub validate: ValidateArgs,
    /// Allow existing taints to be overwritten
    #[arg(long, bool_flag(false))]
    pub overwrite: bool,
    /// Label selector for the nodes, such as disk=ssd
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Select all nodes
    #[arg(long, bool_flag(false))]
    pub all: bool,
}

/// A change of a node's taints.
#[derive(Debug, PartialEq)]
enum Change {
    Set { key: String, value: String, effect: String },
    Remove { key: String, effect: String },
}

fn parse_change(word: &str) -> anyhow::Result<Change> {
    let is_invalid_effect = |effect: &str| !["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect);
    if let Some(rest) = word.strip_suffix('-') {
        let (key, effect) = rest.split_once(':').unwrap_or((rest, ""));
        // Without an effect, all taints with the key are removed, so neither `KEY:-` nor `KEY=VALUE-` may mean that.
        if key.is_empty() || (key.contains('=') && !rest.contains(':')) {
            bail!("invalid taint spec: {rest}");
        }
        let key = key.split('=').next().unwrap_or_default();
        if rest.contains(':') && is_invalid_effect(effect) {
            bail!(
                "invalid taint effect: {effect}, unsupported taint effect\nSee 'kubectl taint -h' for help and examples"
            );
        }
        return Ok(Change::Remove {
            key: key.to_owned(),
            effect: effect.to_owned(),
        });
    }
    let Some((pair, effect)) = word.rsplit_once(':') else {
        bail!("invalid taint spec: {word}, format must be <key>=<value>:<effect> or <key>:<effect>")
    };
    if is_invalid_effect(effect) {
        bail!("invalid taint effect: {effect}, unsupported taint effect\nSee 'kubectl taint -h' for help and examples");
    }
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    Ok(Change::Set {
        key: key.to_owned(),
        value: value.to_owned(),
        effect: effect.to_owned(),
    })
}

/// Refuses a change that concerns the same taint as another change that sets it.
fn check_conflicts(changes: &[Change]) -> anyhow::Result<()> {
    for change in changes {
        let Change::Set {
            key: set_key,
            effect: set_effect,
            ..
        } = change
        else {
            continue;
        };
        let overlapping =
            changes
                .iter()
                .filter(|(Change::Set { key, effect, .. } | Change::Remove { key, effect })| {
                    key == set_key && (effect.is_empty() || effect == set_effect)
                });
        if overlapping.count() > 1 {
            bail!("can not modify the taint {set_key}:{set_effect} twice in the same command");
        }
    }
    Ok(())
}

/// Returns the taints after the changes, and the operation to report, such as "tainted".
fn apply_changes(
    present: &[Value],
    changes: &[Change],
    overwrite: bool,
    node: &str,
) -> anyhow::Result<(Vec<Value>, &'static str)> {
    let mut taints = present.to_vec();
    let (mut set, mut removed) = (false, false);
    let mut existing = Vec::new();
    for change in changes {
        match change {
            Change::Set { key, value, effect } => {
                set = true;
                let mut taint = json!({"key": key, "effect": effect});
                if !value.is_empty() {
                    taint["value"] = json!(value);
                }
                match taints
                    .iter_mut()
                    .find(|taint| taint["key"] == key.as_str() && taint["effect"] == effect.as_str())
                {
                    Some(_) if !overwrite => existing.push(format!("{key}:{effect}")),
                    Some(old) => *old = taint,
                    None => taints.push(taint),
                }
            }
            Change::Remove { key, effect } => {
                let before = taints.len();
                taints.retain(|taint| {
                    taint["key"] != key.as_str() || !effect.is_empty() && taint["effect"] != effect.as_str()
                });
                if taints.len() == before {
                    let full = if effect.is_empty() {
                        key.clone()
                    } else {
                        format!("{key}:{effect}")
                    };
                    bail!("taint {full:?} not found");
                }
                removed = true;
            }
        }
    }
    if !existing.is_empty() {
        bail!(
            "node {node} already has {} taint(s) with same effect(s) and --overwrite is false",
            existing.join(", ")
        );
    }
    Ok((
        taints,
        if overwrite || (set && removed) {
            "modified"
        } else if removed {
            "untainted"
        } else {
            "tainted"
        },
    ))
}

/// Sets and removes taints.
///
/// # Errors
/// Returns the errors for all nodes, worded as in kubectl. One failure does not stop the remaining nodes.
pub async fn taint(session: &Session, args: TaintArgs) -> anyhow::Result<()> {
    let dry_run = args.dry_run.parse()?;
    let report = Report::new(&args.output, dry_run)?;
    let query = mutate::query(dry_run, args.manager.or("kubectl-taint"), args.validate.parse()?);
    let Some((kind, rest)) = args.words.split_first() else {
        bail!("at least one taint update is required")
    };
    let rest = if node_name(kind).is_some() {
        args.words.as_slice()
    } else if NODE_TYPES.contains(&kind.as_str()) {
        rest
    } else {
        bail!("invalid resource type {kind}, only node types are supported")
    };
    let first = rest
        .iter()
        .position(|word| word.contains([':', '=']) || word.ends_with('-'))
        .unwrap_or(rest.len());
    let (names, words) = rest.split_at(first);
    if node_name(kind).is_some() && names.iter().any(|name| node_name(name).is_none()) {
        bail!("write either node NAME... or node/NAME for each node");
    }
    if words.is_empty() {
        bail!("at least one taint update is required");
    }
    if names.is_empty() && args.selector.is_none() && !args.all {
        bail!("at least one resource name must be specified since 'all' parameter is not set");
    }
    let changes: Vec<Change> = words
        .iter()
        .map(|word| parse_change(word))
        .collect::<anyhow::Result<_>>()?;
    check_conflicts(&changes)?;
    let (found, mut failures) = find_nodes(
        session,
        "taint",
        names,
        args.selector.as_deref(),
        args.all,
        DEFAULT_PAGE_SIZE,
    )
    .await?;
    for node in found {
        let present = node.object["spec"]["taints"].as_array().cloned().unwrap_or_default();
        let outcome = async {
            let (taints, operation) = apply_changes(&present, &changes, args.overwrite, &node.name)?;
            let mut object = node.object.clone();
            if dry_run == DryRun::Client {
                object["spec"]["taints"] = json!(taints);
            } else {
                let patch =
                    json!({"metadata": {"resourceVersion": node.object["metadata"]["resourceVersion"]}, "spec": {"taints": taints}});
                object =
                    mutate::patch(session, &node.path(), &query, PatchKind::Merge, &patch).await?;
            }
            anyhow::Ok((object, operation))
        }
        .await;
        match outcome {
            Ok((object, word)) => report.show(&object, word)?,
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overdue_pod_is_not_awaited() {
        let pod = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let now = "2026-01-01T00:00:10Z".parse().unwrap();
        let waits = [0, 5, 30].map(|limit| remaining_wait(&pod, limit, now).map(|wait| wait.as_secs()));

        assert_eq!(waits, [None, Some(0), Some(20)]);
    }

    #[test]
    fn taints_are_set_and_removed() {
        let changes = |words: &[&str]| {
            words
                .iter()
                .map(|word| parse_change(word).expect("a change"))
                .collect::<Vec<_>>()
        };
        let present = [json!({"key": "a", "value": "1", "effect": "NoSchedule"})];
        let (taints, word) = apply_changes(&present, &changes(&["b=2:NoExecute"]), false, "n").expect("allowed");
        assert_eq!(
            (taints.len(), &taints[1], word),
            (2, &json!({"key": "b", "value": "2", "effect": "NoExecute"}), "tainted")
        );
        assert_eq!(
            apply_changes(&present, &changes(&["a-"]), false, "n").expect("allowed"),
            (Vec::new(), "untainted")
        );
        let error = apply_changes(&present, &changes(&["a=2:NoSchedule"]), false, "n")
            .expect_err("refused")
            .to_string();
        assert_eq!(
            error,
            "node n already has a:NoSchedule taint(s) with same effect(s) and --overwrite is false"
        );
        assert!(
            apply_changes(&present, &changes(&["z-"]), false, "n").is_err()
                && parse_change("a=b").is_err()
                && parse_change("a:Nope").is_err()
        );
    }

    #[test]
    fn unmanaged_daemon_set_and_empty_dir_pods_block_a_drain() {
        let args = |words: &str| {
            use clap::Parser as _;
            #[derive(clap::Parser)]
            struct Line {
                #[command(flatten)]
                args: DrainArgs,
            }
            Line::try_parse_from(words.split(' ')).expect("flags").args
        };
        let owned =
            |kind: &str| json!({"metadata": {"ownerReferences": [{"kind": kind, "controller": true}]}, "spec": {}});
        assert_eq!(drain_action(&owned("ReplicaSet"), &args("drain")), DrainAction::Evict);
        assert!(matches!(
            drain_action(&owned("DaemonSet"), &args("drain")),
            DrainAction::Block(_)
        ));
        assert!(matches!(
            drain_action(&owned("DaemonSet"), &args("drain --ignore-daemonsets")),
            DrainAction::Warn(_)
        ));
        assert!(matches!(
            drain_action(&json!({}), &args("drain")),
            DrainAction::Block(_)
        ));
        assert!(matches!(
            drain_action(
                &json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}}),
                &args("drain")
            ),
            DrainAction::Skip
        ));
        let mut scratch = owned("ReplicaSet");
        scratch["spec"]["volumes"] = json!([{"emptyDir": {}}]);
        assert!(matches!(drain_action(&scratch, &args("drain")), DrainAction::Block(_)));
        assert_eq!(
            drain_action(&scratch, &args("drain --delete-emptydir-data")),
            DrainAction::Evict
        );
    }
}

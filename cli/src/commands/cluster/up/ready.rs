//! Waits until a cluster is ready and reports the progress.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::conditions::HasConditions;
use trierarch_client::{Client, Request, kubeconfig};
use trierarch_controlplane::join::load_membership;

use super::now;
use crate::cluster::check::PodsCannotRun;
use crate::cluster::data_dir_option;
use crate::cluster::masters::ClusterMasters;
use crate::cluster::supervisor::{self, SupervisorCommand};
use crate::cluster::topology::Topology;
use crate::commands::raft::members;

/// The interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The error text for `EOPNOTSUPP`, which the kernel returns for a link type whose module is not loaded.
const NOT_SUPPORTED: &str = "(os error 95)";
/// The errors with which a kernel refuses namespaces, links and cgroups: that one, `EPERM`, `EACCES` and `EROFS`.
const REFUSALS: [&str; 4] = [NOT_SUPPORTED, "(os error 1)", "(os error 13)", "(os error 30)"];
/// How long to wait for an unreachable master once everything else is ready.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between checks for removed masters while the cluster is not ready.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// So many masters have a corrupt store that the rest cannot form a quorum.
#[derive(Debug, thiserror::Error)]
#[error("the stores of {} are damaged; see {log}", .masters.join(", "))]
pub struct QuorumLost {
    masters: Vec<String>,
    log: String,
}

/// The time at which `up` began to start the cluster.
#[derive(Clone, Copy, Debug)]
pub struct StartTime {
    /// The monotonic time, for measuring durations.
    pub at: Instant,
    /// The wall-clock time, for distinguishing new Lease renewals from those of an earlier run.
    pub time: Timestamp,
}

/// Prints each change in readiness. On a terminal, the line is overwritten.
struct Progress {
    line: String,
    terminal: bool,
    started: Instant,
}

impl Progress {
    fn show(&mut self, text: &str) {
        if text == self.line {
            return;
        }
        let seconds = now().duration_since(self.started).as_secs_f64();
        if self.terminal {
            eprint!("\r\x1b[K{seconds:6.1} s  {text}");
            let _ignored = std::io::stderr().flush();
        } else {
            eprintln!("{seconds:6.1} s  {text}");
        }
        text.clone_into(&mut self.line);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.terminal && !self.line.is_empty() {
            eprintln!();
        }
    }
}

/// The readiness of a cluster at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Readiness {
    /// Whether a master serves the API.
    api_ready: bool,
    /// The number of masters that are voters.
    voters: usize,
    /// The number of nodes that are ready and have renewed their Lease since the start.
    nodes: usize,
}

impl Readiness {
    fn text(&self, topology: &Topology) -> String {
        if !self.api_ready {
            return "waiting for a master".to_owned();
        }
        let Self { voters, nodes, .. } = self;
        format!(
            "masters: {voters} of {} in quorum, nodes: {nodes} of {} ready",
            topology.active_masters().count(),
            topology.nodes.len()
        )
    }

    /// Returns `true` if everything is ready, except possibly a master that the quorum does not need.
    fn is_usable(&self, topology: &Topology) -> bool {
        self.api_ready && self.voters >= topology.active_masters().count() && self.nodes >= topology.nodes.len()
    }
}

/// Waits until the masters and nodes are ready. A master with a corrupt store is replaced if the others form a quorum,
/// and one that is no longer a member is stopped. Returns the topology without those that were stopped.
///
/// # Errors
/// Returns [`QuorumLost`] if too many stores are corrupt. Also fails if the supervisor exits, or if the cluster is not
/// ready after `time_limit`; that error says what was missing.
pub async fn wait(topology: &Topology, began: StartTime, time_limit: Duration) -> anyhow::Result<Topology> {
    let mut topology = topology.clone();
    let mut progress = Progress {
        line: String::new(),
        terminal: std::io::stderr().is_terminal(),
        started: began.at,
    };
    let (client, _) = kubeconfig::client(&[topology.kubeconfig()], None, "trierarch-up")?;
    let mut cluster = ClusterMasters::find(&topology.data_dir).await?;
    let process = crate::cluster::saved::supervisor(&topology).context("the supervisor exited immediately")?;
    let mut text = "no master is reachable".to_owned();
    let (mut usable_since, mut removals_checked_at, mut has_served) = (None, now(), false);
    let ready = async {
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        loop {
            ticks.tick().await;
            if !process.is_alive() {
                let log = topology.log("supervisor");
                let log_text = std::fs::read_to_string(&log).unwrap_or_default();
                let reason = last_error(&log_text).unwrap_or("the supervisor exited");
                let hint = if reason.contains(NOT_SUPPORTED) {
                    "; a kernel module is missing: try modprobe -a bridge veth"
                } else {
                    ""
                };
                let error = anyhow!("{reason}{hint}; see {}", log.display());
                let is_refused = REFUSALS.iter().any(|refusal| reason.contains(refusal));
                return Err(if is_refused { PodsCannotRun(error).into() } else { error });
            }
            let readiness = check_readiness(&client, began.time).await;
            has_served |= readiness.api_ready;
            text = readiness.text(&topology);
            progress.show(&text);
            let damaged = supervisor::send_command(&topology, &SupervisorCommand::Status)
                .await
                .map(|report| report.damaged)
                .unwrap_or_default();
            if !has_majority(cluster.masters.len(), damaged.len()) {
                let log = topology.data_dir.join("log").display().to_string();
                return Err(QuorumLost {
                    masters: damaged.into_iter().collect(),
                    log,
                }
                .into());
            }
            if !readiness.is_usable(&topology) {
                if now().duration_since(removals_checked_at) > REMOVAL_CHECK_INTERVAL {
                    for name in removed_masters(&topology, &cluster).await {
                        eprintln!("{}", members::stop_removed(&topology, &name).await?);
                        cluster.masters.retain(|master| master.name != name);
                        topology.removed_masters.insert(name);
                    }
                    removals_checked_at = now();
                }
                continue;
            }
            if !damaged.is_empty() {
                replace_damaged_masters(&cluster, &damaged, time_limit).await?;
                continue;
            }
            // Members from an earlier run are listed as voters even if they are not running, so query each one.
            let responses =
                futures::future::join_all(cluster.masters.iter().map(|master| cluster.status(master))).await;
            if responses.iter().all(Result::is_ok) {
                return Ok(());
            }
            if now().duration_since(*usable_since.get_or_insert_with(now)) > STRAGGLER_TIMEOUT {
                eprintln!("A master is unreachable; the others continue without it. See trierarch raft status");
                return Ok(());
            }
        }
    };
    let outcome = tokio::time::timeout(time_limit, ready).await;
    match outcome {
        Ok(outcome) => outcome.map(|()| topology),
        Err(_elapsed) => {
            let is_member = |host| matches!(load_membership(&topology.master_dir(host)), Ok(Some(_)));
            let advice = match !has_served && topology.masters.iter().any(is_member) {
                true => format!(
                    "\nIf most masters have lost their data, see trierarch raft recover{}",
                    data_dir_option(&topology.data_dir)
                ),
                false => String::new(),
            };
            bail!(
                "not ready after {} s: {text}; the logs are in {}{advice}",
                time_limit.as_secs(),
                topology.data_dir.join("log").display()
            )
        }
    }
}

/// Returns the masters that were removed from the Raft group without the supervisor's knowledge, such as through the API
/// or by an earlier release.
async fn removed_masters(topology: &Topology, cluster: &ClusterMasters) -> Vec<String> {
    let joined = topology.active_masters().filter_map(|host| {
        let membership = load_membership(&topology.master_dir(host)).ok()??;
        membership.joined.then(|| (host.name.clone(), membership.id))
    });
    let mut joined: Vec<(String, u64)> = joined.collect();
    let current_status = cluster.masters.iter().map(|master| {
        Box::pin(async move {
            // After this linearizable read, the master knows every member that had joined before.
            let client = cluster.quick_client(master)?;
            client.get::<Value>("/api/v1/namespaces/default").await?;
            client.get::<trierarch_raft::Status>("/raft/v1/status").await
        })
    });
    let Ok((status, _slower)) = futures::future::select_ok(current_status).await else {
        return Vec::new();
    };
    joined.retain(|(_, id)| status.members.iter().all(|member| member.id != *id));
    joined.into_iter().map(|(name, _)| name).collect()
}

/// Returns the error that a process exited with, if it is the last line of its log.
fn last_error(log: &str) -> Option<&str> {
    log.lines().last()?.strip_prefix("error: ")
}

fn has_majority(masters: usize, damaged: usize) -> bool {
    (masters - damaged.min(masters)) * 2 > masters
}

async fn replace_damaged_masters(
    cluster: &ClusterMasters,
    damaged: &BTreeSet<String>,
    time_limit: Duration,
) -> anyhow::Result<()> {
    for name in damaged {
        eprintln!("The store of {name} is damaged: moving it aside and rebuilding {name} from the other masters");
        members::replace(cluster, name, time_limit.as_secs()).await?;
    }
    Ok(())
}

async fn check_readiness(client: &Client, since: Timestamp) -> Readiness {
    let request = Request {
        timeout: Some(Duration::from_secs(2)),
        ..Request::get("/readyz")
    };
    if !client
        .raw(request)
        .await
        .is_ok_and(|response| response.status.is_success())
    {
        return Readiness::default();
    }
    let status: Value = client.get("/raft/v1/status").await.unwrap_or_default();
    let nodes: Value = client.get("/api/v1/nodes").await.unwrap_or_default();
    let leases: Value = client
        .get("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases")
        .await
        .unwrap_or_default();
    Readiness {
        api_ready: true,
        voters: items(&status, "members")
            .filter(|member| member["role"] == "Voter")
            .count(),
        nodes: items(&nodes, "items")
            .filter(|node| node.is_ready() && is_alive(&node["metadata"]["name"], &leases, since))
            .count(),
    }
}

fn items<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value[field].as_array().into_iter().flatten()
}

/// Returns `true` if the node has renewed its Lease since `since`. The Ready condition is not enough: it stays true
/// after a cluster restart until the masters notice missing renewals.
fn is_alive(node: &Value, leases: &Value, since: Timestamp) -> bool {
    let mut node_leases = items(leases, "items").filter(|lease| lease["metadata"]["name"] == *node);
    node_leases.any(|lease| {
        lease["spec"]["renewTime"]
            .as_str()
            .and_then(|time| time.parse::<Timestamp>().ok())
            .is_some_and(|time| time >= since)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lease_renewal_must_be_newer_than_the_start() {
        let leases =
            json!({"items": [{"metadata": {"name": "n1"}, "spec": {"renewTime": "2026-12-21T05:00:00.123456Z"}}]});
        let alive = |name: &str, since: &str| is_alive(&json!(name), &leases, since.parse().expect("a time"));
        assert!(alive("n1", "2026-12-21T05:00:00Z"));
        assert!(!alive("n1", "2026-12-21T05:00:01Z"));
        assert!(!alive("n2", "2026-12-21T05:00:00Z"));
    }

    #[test]
    fn an_error_is_reported_only_from_the_last_log_line() {
        let log = "2026-12-21T05:00:00Z  INFO trierarch: began\nerror: no bridge: not supported\n";
        assert_eq!(last_error(log), Some("no bridge: not supported"));
        assert_eq!(
            last_error("error: of an earlier run\n2026-12-21T05:00:00Z  INFO trierarch: began\n"),
            None
        );
    }

    #[test]
    fn damaged_masters_are_replaced_only_if_a_quorum_remains() {
        for (masters, damaged, expected) in [
            (3, 0, true),
            (3, 1, true),
            (3, 2, false),
            (1, 0, true),
            (1, 1, false),
            (5, 2, true),
            (5, 3, false),
        ] {
            assert_eq!(has_majority(masters, damaged), expected, "{damaged} of {masters}");
        }
    }
}

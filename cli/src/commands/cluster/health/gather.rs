//! Collects the state of this host and its cluster for the health checks. State that cannot be collected becomes a
//! failed check and does not stop the other checks.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use trierarch_client::Client;

use super::checks::{self, Check, Outcome};
use super::kernel;
use crate::cluster::masters::ClusterMasters;
use crate::machine::{Instance, Role};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs every check that is possible from this host.
pub async fn all(data_dir: &Path) -> Vec<Check> {
    let (mut checks, mut node) = (Vec::new(), None);
    for role in [Role::Server, Role::Agent] {
        match Instance::find(data_dir, role) {
            Ok(None) => {}
            Ok(Some(part)) => {
                checks.extend(component_checks(&part));
                node = Some(part).filter(|_| role == Role::Agent);
            }
            Err(error) => {
                checks.push(Outcome::failure(format!("{error:#}"), "run this as root").for_subject(role.command_name()))
            }
        }
    }
    if matches!(crate::cluster::load(data_dir), Ok(Some(_))) {
        checks.extend(disk(data_dir));
        checks.extend(kernel::memory_controller());
    }
    let api_result = match (ClusterMasters::find(data_dir).await, node) {
        (Ok(reach), _) => cluster(&reach, &mut checks).await,
        (Err(_no_administrator), Some(node)) => own_node(&node).await.map(|check| checks.push(check)),
        (Err(error), None) => Err(error),
    };
    if let Err(error) = api_result {
        checks.push(
            Outcome::failure(
                format!("{error:#}"),
                "start the masters, and allow traffic to their TCP ports 6443 and 6444",
            )
            .for_subject("API"),
        );
    }
    checks
}

/// Checks the resources that a server or agent can run out of. The process does not have to be running.
pub(super) fn limits(instance: &Instance) -> Vec<Check> {
    let mut checks = instance
        .data_dir
        .ancestors()
        .find(|path| path.exists())
        .map(disk)
        .unwrap_or_default();
    checks.extend(kernel::all(instance));
    checks
}

fn component_checks(instance: &Instance) -> Vec<Check> {
    let command_name = instance.role.command_name();
    let mut checks = limits(instance);
    if let Ok(backup_error) = std::fs::read_to_string(instance.data_dir.join(trierarch_controlplane::backups::FAILURE))
    {
        checks.push(
            Outcome::failure(
                backup_error,
                "make the --backup-to directory writable; the backup is retried every minute",
            )
            .for_subject("backups"),
        );
    }
    match instance.process() {
        Some(process) => {
            checks.push(Outcome::Good.for_subject(format!("trierarch {command_name}")));
            checks.extend(
                open_files(process.pid)
                    .map(|outcome| outcome.for_subject(format!("open files of trierarch {command_name}"))),
            );
        }
        None => {
            let restart_advice = if instance.is_service {
                format!(
                    "systemctl start trierarch-{command_name}; journalctl -u trierarch-{command_name} shows why it exited"
                )
            } else {
                "start it again".to_owned()
            };
            checks
                .push(Outcome::failure("not running", restart_advice).for_subject(format!("trierarch {command_name}")));
        }
    }
    if UdpSocket::bind((instance.address, 0)).is_err() {
        let address_advice = match instance.role {
            Role::Server => {
                "unless the address is forwarded to this machine, restart trierarch server without --advertise or with the new address"
            }
            Role::Agent => "restart trierarch agent without --address or with the new address",
        };
        checks.push(
            Outcome::Warning {
                problem: "not assigned to this machine".to_owned(),
                fix: address_advice.to_owned(),
            }
            .for_subject(format!("address {}", instance.address)),
        );
    }
    if instance.role == Role::Agent {
        let kernel = crate::cluster::check::check_nftables().and_then(|()| crate::cluster::cgroup::check());
        checks.push(
            kernel
                .map_or_else(
                    |error| Outcome::failure("pods cannot run", format!("{error:#}")),
                    |()| Outcome::Good,
                )
                .for_subject("nftables and cgroups"),
        );
        let forwards = kernel::sysctl("net.ipv4.ip_forward") == Some(1);
        checks.push(
            if forwards {
                Outcome::Good
            } else {
                Outcome::failure("pods have no network connectivity", "sysctl net.ipv4.ip_forward=1")
            }
            .for_subject("forwarding"),
        );
    }
    checks
}

fn disk(directory: &Path) -> Vec<Check> {
    let subject = |what: &str| format!("{what} of {}", directory.display());
    let disk = match nix::sys::statvfs::statvfs(directory) {
        Ok(disk) => disk,
        Err(error) => return vec![Outcome::failure(error.to_string(), "mount it").for_subject(subject("disk"))],
    };
    let used = disk.blocks().saturating_sub(disk.blocks_free());
    vec![
        checks::limit(
            used,
            used + disk.blocks_available(),
            "free disk space: nodes evict pods and masters reject writes when the disk is full",
        )
        .for_subject(subject("disk")),
        checks::limit(
            disk.files().saturating_sub(disk.files_free()),
            disk.files(),
            "remove small files: du --inodes finds them",
        )
        .for_subject(subject("inodes")),
    ]
}

fn open_files(pid: i32) -> Option<Outcome> {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let soft_limit = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()?;
    let used = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as u64;
    Some(checks::limit(
        used,
        soft_limit,
        "raise LimitNOFILE in its systemd unit, or ulimit -n",
    ))
}

async fn cluster(cluster_masters: &ClusterMasters, checks: &mut Vec<Check>) -> anyhow::Result<()> {
    let statuses = futures::future::join_all(
        cluster_masters
            .masters
            .iter()
            .map(|master| cluster_masters.status(master)),
    )
    .await;
    let mut healthy_client: Option<Client> = None;
    for (master, status) in cluster_masters.masters.iter().zip(&statuses) {
        let outcome = checks::master(&master.name, status.as_ref().map_err(ToString::to_string));
        if outcome == Outcome::Good && healthy_client.is_none() {
            healthy_client = Some(cluster_masters.client(master, TIMEOUT)?);
        }
        checks.push(outcome.for_subject(format!("master {} at {}", master.name, master.address)));
    }
    checks.push(checks::redundancy(cluster_masters.masters.len()).for_subject("number of masters"));
    let Some(client) = healthy_client else { return Ok(()) };
    let (nodes, leases): (Value, Value) = (client.get("/api/v1/nodes").await?, client.get(LEASES).await?);
    let (leases, now) = (by_name(&leases), jiff::Timestamp::now());
    for (name, node) in by_name(&nodes) {
        checks.push(
            checks::node(node, leases.get(name).unwrap_or(&&Value::Null), now).for_subject(format!("node {name}")),
        );
    }
    Ok(())
}

fn by_name(list: &Value) -> BTreeMap<&str, &Value> {
    list["items"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|object| Some((object["metadata"]["name"].as_str()?, object)))
        .collect()
}

/// Checks this host's node. A node's credentials can read only its own Node object.
async fn own_node(instance: &Instance) -> anyhow::Result<Check> {
    let node = instance
        .client()
        .await?
        .get(&format!("/api/v1/nodes/{}", instance.name))
        .await?;
    Ok(checks::node(&node, &Value::Null, jiff::Timestamp::now()).for_subject(format!("node {}", instance.name)))
}

//! Collects the state of this host and its cluster for the health checks. State that cannot be collected becomes a
//! failed check and does not stop the other checks.

use std::net::UdpSocket;
use std::path::Path;
use std::time::Duration;

use trierarch_network::Family;

use super::checks::{self, Check, Outcome};
use super::{advice, kernel, remote};
use crate::cluster::masters::{ClusterMasters, Master};
use crate::machine::{Instance, Role};

/// How long the checks of this machine may take. They read the data directory, whose disk may hang.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(15);

/// The checks of this machine, and what runs on it.
#[derive(Default)]
struct Local {
    checks: Vec<Check>,
    master: Option<Instance>,
    node: Option<Instance>,
}

/// Runs every check that is possible from this host.
pub async fn all(data_dir: &Path) -> Vec<Check> {
    let directory = data_dir.to_owned();
    let work = trierarch_agent::threads::run(move || local(&directory));
    let Local {
        mut checks,
        master,
        node,
    } = match tokio::time::timeout(LOCAL_TIMEOUT, work).await {
        Ok(Ok(local)) => local,
        Ok(Err(error)) => return vec![Outcome::failure(error.to_string(), "try again").for_subject("this machine")],
        Err(_elapsed) => {
            let problem = format!(
                "it did not respond within {} s, so nothing was checked",
                LOCAL_TIMEOUT.as_secs()
            );
            return vec![
                Outcome::failure(problem, checks::SLOW_DISK_FIX).for_subject(format!("disk of {}", data_dir.display())),
            ];
        }
    };
    // With `$KUBECONFIG`, the cluster in question may be another one.
    let own_master = master
        .filter(|_| !crate::machine::is_kubeconfig_env_set())
        .and_then(|master| {
            Some(Master {
                address: master.servers.first()?.trim_start_matches("https://").to_owned(),
                name: master.name,
            })
        });
    let failure = |error: anyhow::Error| Outcome::failure(format!("{error:#}"), advice::for_error(&error));
    match ClusterMasters::find(data_dir).await {
        Ok(cluster) => checks.extend(remote::cluster(&cluster, own_master).await),
        Err(error) => {
            match own_master {
                Some(Master { name, address }) => {
                    checks.push(failure(error).for_subject(format!("master {name} at {address}")))
                }
                None if node.is_none() => checks.push(failure(error).for_subject("API")),
                // A node has no administrator's credentials.
                None => {}
            }
            if let Some(node) = node {
                let found = remote::own_node(&node).await;
                checks.extend(found.unwrap_or_else(|error| vec![failure(error).for_subject("API")]));
            }
        }
    }
    checks
}

fn local(data_dir: &Path) -> Local {
    let mut local = Local::default();
    for (role, found) in [(Role::Server, &mut local.master), (Role::Agent, &mut local.node)] {
        match Instance::find(data_dir, role) {
            Ok(instance) => *found = instance,
            Err(error) => {
                let is_denied = !nix::unistd::geteuid().is_root();
                let fix = if is_denied {
                    "run this as root"
                } else {
                    "restart the service, which writes the file again"
                };
                local
                    .checks
                    .push(Outcome::failure(format!("{error:#}"), fix).for_subject(role.command_name()));
            }
        }
        local.checks.extend(found.iter().flat_map(component_checks));
    }
    if let Ok(Some(topology)) = crate::cluster::load(data_dir) {
        let supervisor = match crate::cluster::saved::supervisor(&topology) {
            Some(_) => Outcome::Good,
            None => Outcome::failure(
                format!(
                    "not running, so the API is not available at 127.0.0.1:{}",
                    topology.port
                ),
                format!("run trierarch up{}", crate::cluster::data_dir_option(data_dir)),
            ),
        };
        local
            .checks
            .push(supervisor.for_subject("supervisor of the local cluster"));
        local.checks.extend(disk(data_dir));
        local
            .checks
            .extend(kernel::memory_controller().filter(|_| !topology.is_simulated()));
    }
    local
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
    checks.extend(sync_speed(&instance.data_dir));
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
            let status = std::fs::read_to_string(format!("/proc/{}/status", process.pid)).unwrap_or_default();
            checks.push(checks::process(process.pid, &status).for_subject(format!("trierarch {command_name}")));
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
    for address in instance
        .addresses()
        .filter(|address| UdpSocket::bind((*address, 0)).is_err())
    {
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
            .for_subject(format!("address {address}")),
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
        checks.extend(instance.networks.settings().families().map(forwarding));
    }
    checks
}

fn forwarding(family: Family) -> Check {
    let setting = family.select("net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding");
    let outcome = match (crate::cluster::requirements::families([family]), family) {
        (Err(error), _) => Outcome::failure("pods have no IPv6 connectivity", error.to_string()),
        _ if kernel::sysctl(setting) == Some(1) => Outcome::Good,
        (_, Family::V4) => Outcome::failure("pods have no network connectivity", format!("sysctl {setting}=1")),
        (_, Family::V6) => Outcome::failure(
            "pods have no IPv6 connectivity",
            format!("restart trierarch agent, which sets {setting}=1 and keeps the routes from router advertisements"),
        ),
    };
    outcome.for_subject(family.select("forwarding", "IPv6 forwarding"))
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

/// Measures how long the disk takes to flush. Nothing is written.
fn sync_speed(directory: &Path) -> Option<Check> {
    let file = std::fs::File::open(directory.join(crate::machine::RECORD_FILE)).ok()?;
    let sync = || {
        let began = tokio::time::Instant::now();
        file.sync_all().ok().map(|()| began.elapsed())
    };
    // The first sync may also write data that other programs left.
    let shortest = sync()?.min(sync()?);
    Some(checks::disk_speed(shortest)?.for_subject(format!("speed of {}", directory.display())))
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

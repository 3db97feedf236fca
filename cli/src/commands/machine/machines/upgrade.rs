//! `trierarch machines upgrade`: replaces the program on one machine at a time. What remains to be done follows from
//! what the machines run, so an interrupted upgrade can be continued from any master.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use jiff::Timestamp;
use serde_json::Value;
use trierarch_client::{Client, Request};
use trierarch_console::output::note;

use super::remote::{Program, Remote};
use super::survey::{self, Machines};
use crate::invocation::block_on;
use crate::machine::{Instance, Role, service};

/// How long the cluster may take to look healthy before a machine is touched. A busy follower lags now and then.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long restarted services must keep running once they are healthy.
const SETTLE_TIME: Duration = Duration::from_secs(5);
const LOCK: &str = "/run/trierarch-upgrade.lock";

/// Arguments of `machines upgrade`.
#[derive(clap::Args, Debug)]
#[group(id = "upgrade")]
#[command(after_help = "\
Run the new program on a master. It upgrades the followers, then the leader, then the other nodes, and stops at the first
failure. Run it again to continue.")]
pub struct Args {
    /// Data directory of this machine's master
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    data_dir: PathBuf,
    /// Program to install (repeatable, once for each architecture) [default: this program]
    #[arg(long, value_name = "FILE")]
    program: Vec<PathBuf>,
    /// SSH user, who must be root or have passwordless sudo [default: as in your SSH configuration]
    #[arg(long)]
    user: Option<String>,
    /// SSH destination of a machine, named by its node or its address (repeatable) [default: its address]
    #[arg(long, value_name = "MACHINE=[USER@]HOST", value_parser = destination)]
    ssh: Vec<(String, String)>,
    /// Leave out a machine, named by its node or, without a node, by its address (repeatable)
    #[arg(long, value_name = "MACHINE")]
    skip: Vec<String>,
    /// Seconds to wait for the cluster to be healthy after each machine
    #[arg(long, default_value_t = 180, value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,
    /// Run all checks, with a temporary copy of the program on each machine, and print the order
    #[arg(long)]
    dry_run: bool,
}

fn destination(text: &str) -> Result<(String, String), &'static str> {
    let (machine, host) = text
        .split_once('=')
        .ok_or("expected MACHINE=[USER@]HOST, such as n1=admin@n1.lan")?;
    Ok((machine.to_owned(), host.to_owned()))
}

/// A machine that does not run the new program yet.
struct Target<'a> {
    address: IpAddr,
    name: String,
    remote: Remote,
    program: &'a Program,
    /// Where its program is installed.
    path: String,
    /// Whether an earlier run stopped at this machine.
    is_unfinished: bool,
}

struct Upgrade<'a> {
    args: &'a Args,
    master: Instance,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    let upgrade = Upgrade {
        args,
        master: Instance::master(&args.data_dir)?,
    };
    let lock = std::fs::File::create(LOCK).with_context(|| format!("cannot create {LOCK}"))?;
    lock.try_lock().context("another upgrade is running")?;
    let mut programs: Vec<Program> = Vec::new();
    for path in &args.program {
        let program = Program::read(path)?;
        let is_first = programs.iter().all(|other| other.architecture != program.architecture);
        ensure!(is_first, "two programs are for {}", program.architecture);
        programs.push(program);
    }
    if programs.is_empty() {
        programs.push(Program::own()?);
    }
    let mut pending = upgrade.targets(&programs).context("no machine was changed")?;
    let outcome = upgrade
        .prepare(&mut pending)
        .context("no machine was changed")
        .and_then(|()| {
            if args.dry_run && !pending.is_empty() {
                println!("Would upgrade, in this order: {}", names(&pending));
                return Ok(());
            }
            upgrade.roll(&mut pending)
        });
    for target in &pending {
        let _the_next_run_overwrites_it = target.remote.call("discard", &[]);
    }
    outcome
}

fn names(targets: &[Target]) -> String {
    match targets {
        [] => "none".to_owned(),
        _ => Vec::from_iter(targets.iter().map(|target| target.name.as_str())).join(", "),
    }
}

impl Upgrade<'_> {
    /// Finds out what each machine runs.
    fn targets<'a>(&self, programs: &'a [Program]) -> anyhow::Result<Vec<Target<'a>>> {
        let Args { skip, ssh, user, .. } = self.args;
        let machines = block_on(async {
            let client = self.master.client().await?;
            let machines = survey::machines(&client, skip).await?;
            for name in skip
                .iter()
                .filter(|name| machines.values().all(|machine| machine.name != **name))
            {
                let node = client.get::<Value>(&format!("/api/v1/nodes/{name}")).await;
                node.with_context(|| format!("--skip {name}"))?;
            }
            Ok(machines)
        })?;
        let is_named =
            |address: &IpAddr, name: &String| machines[address].name == *name || address.to_string() == *name;
        for (name, _) in ssh {
            let is_known = skip.contains(name) || machines.keys().any(|address| is_named(address, name));
            ensure!(is_known, "--ssh: the cluster has no machine {name}");
        }
        let mut targets = Vec::new();
        for (&address, machine) in machines.iter().filter(|(_, machine)| !skip.contains(&machine.name)) {
            let name = machine.name.clone();
            let destination = match (ssh.iter().find(|(name, _)| is_named(&address, name)), user) {
                (Some((_, host)), Some(user)) if !host.contains('@') => Some(format!("{user}@{host}")),
                (Some((_, host)), _) => Some(host.clone()),
                _ if address == self.master.address => None,
                (None, Some(user)) => Some(format!("{user}@{address}")),
                (None, None) => Some(address.to_string()),
            };
            let remote = Remote {
                destination,
                roles: machine.roles.clone(),
            };
            let facts = remote
                .call("probe", &[])
                .with_context(|| format!("cannot upgrade {name} (see --user, --ssh and --skip)"))?;
            let architecture = facts.get("architecture");
            let program =
                (programs.iter().find(|program| program.architecture == architecture)).with_context(|| {
                    format!("{name} needs a program for {architecture}: pass --program for each architecture")
                })?;
            let is_unfinished = facts.get("unfinished") == "yes";
            if is_unfinished || facts.all("digest").iter().any(|digest| *digest != program.digest) {
                let path = facts.get("path").to_owned();
                targets.push(Target {
                    address,
                    name,
                    remote,
                    program,
                    path,
                    is_unfinished,
                });
            } else {
                println!("{name}: up to date");
            }
        }
        Ok(targets)
    }

    /// Checks the cluster, and that the program runs on every machine.
    fn prepare(&self, pending: &mut [Target]) -> anyhow::Result<()> {
        let machines = self.check_and_sort(pending)?;
        if voters(&machines) < 3 && pending.iter().any(|target| target.remote.roles.contains(&Role::Server)) {
            note("With fewer than three masters, the API is unavailable while one restarts.");
        }
        for target in pending {
            target.remote.stage(target.program).context(target.name.clone())?;
            println!("{}: the new program runs there", target.name);
        }
        Ok(())
    }

    /// Checks that the cluster can spare the first machine. The order may change, because the leader may.
    fn check_and_sort(&self, pending: &mut [Target]) -> anyhow::Result<Machines> {
        self.retry(CHECK_TIMEOUT, async |client| {
            let machines = survey::machines(client, &self.args.skip).await?;
            for target in &*pending {
                ensure!(
                    machines.contains_key(&target.address),
                    "{} has left the cluster",
                    target.name
                );
            }
            pending.sort_by_key(|target| survey::turn(&machines[&target.address], target.is_unfinished));
            let to_repair = pending.first().filter(|target| target.is_unfinished);
            survey::check(&machines, to_repair.map(|target| target.address))?;
            Ok(machines)
        })
    }

    fn roll(&self, pending: &mut Vec<Target>) -> anyhow::Result<()> {
        let mut done = Vec::new();
        while !pending.is_empty() {
            let stopped = |error: anyhow::Error, state: String, untouched: &[Target]| {
                anyhow!(
                    "{error:#}\n\nUpgraded: {}\nUnchanged: {}\n{state}Fix the cause and run the command again to continue.",
                    names(&done),
                    names(untouched)
                )
            };
            self.relieve_next(pending)
                .map_err(|error| stopped(error, String::new(), pending))?;
            let target = &pending[0];
            println!("{}: restarting with the new {}", target.name, target.path);
            self.restart(target)
                .map_err(|error| stopped(error, describe_failed(target), &pending[1..]))?;
            println!("{}: upgraded", target.name);
            done.push(pending.remove(0));
        }
        let skipped = if self.args.skip.is_empty() {
            ""
        } else {
            " that were not skipped"
        };
        println!("All machines{skipped} run the new program.");
        Ok(())
    }

    /// Chooses the next machine, and moves the leadership away from it.
    fn relieve_next(&self, pending: &mut [Target]) -> anyhow::Result<()> {
        let machines = self.check_and_sort(pending)?;
        if !machines[&pending[0].address].is_leader || voters(&machines) == 1 {
            return Ok(());
        }
        self.retry(CHECK_TIMEOUT, async |client| {
            let transfer = Request {
                method: http::Method::POST,
                path: "/raft/v1/transfer".to_owned(),
                ..Request::default()
            };
            client
                .request(transfer)
                .await
                .map(drop)
                .context("cannot transfer the leadership")
        })
    }

    fn restart(
        &self,
        Target {
            name, remote, program, ..
        }: &Target,
    ) -> anyhow::Result<()> {
        let mut arguments = vec![program.digest.as_str()];
        for role in &remote.roles {
            arguments.push(service::unit_text(*role));
        }
        let started = remote.call("upgrade", &arguments)?;
        for unit in started.all("edited") {
            note(format!("{name}: {unit} has settings of its own, and was not updated"));
        }
        let restarted_at: Timestamp = started.get("time").parse().context("cannot read the machine's clock")?;
        for pause in [Duration::ZERO, SETTLE_TIME] {
            block_on(async {
                tokio::time::sleep(pause).await;
                Ok(())
            })?;
            self.retry(Duration::from_secs(self.args.timeout.into()), async |client| {
                survey::check(&survey::machines(client, &self.args.skip).await?, None)?;
                // A node stays Ready for a while without an agent. Both times are from the node's clock.
                if remote.roles.contains(&Role::Agent) {
                    let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{name}");
                    let lease: Value = client.get(&path).await?;
                    let renewed_at: Timestamp = lease["spec"]["renewTime"].as_str().unwrap_or_default().parse()?;
                    ensure!(renewed_at > restarted_at, "the new agent of {name} has not reported");
                }
                Ok(())
            })?;
        }
        let pids = started.all("pid");
        let is_stable = !pids.contains(&"0") && remote.call("processes", &[])?.all("pid") == pids;
        ensure!(is_stable, "a service of {name} exited after its restart");
        remote.call("finish", &[]).map(drop)
    }

    /// Repeats `attempt` until it succeeds, and returns its last error after `timeout`.
    fn retry<T>(
        &self,
        timeout: Duration,
        mut attempt: impl AsyncFnMut(&Client) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        block_on(async {
            let (client, deadline) = (self.master.client().await?, tokio::time::Instant::now() + timeout);
            loop {
                match attempt(&client).await {
                    Err(_) if tokio::time::Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
                    outcome => return outcome,
                }
            }
        })
    }
}

fn voters(machines: &Machines) -> usize {
    machines.values().filter(|machine| machine.is_voter).count()
}

/// Describes the state of the machine at which the upgrade stopped.
fn describe_failed(
    Target {
        name,
        remote,
        program,
        path,
        ..
    }: &Target,
) -> String {
    // The services restart in turn, as in `upgrade` of remote.sh.
    let restarts: String = remote
        .roles
        .iter()
        .map(|role| format!(" && systemctl restart trierarch-{}", role.command_name()))
        .collect();
    let state = match remote.call("probe", &[]) {
        Ok(facts) if facts.all("digest").contains(&program.digest.as_str()) => {
            format!("has the new program. To go back, run there:\n  mv {path}.previous {path}{restarts}")
        }
        Ok(_) => "still has its old program".to_owned(),
        Err(_) => return format!("Failed: {name}, which does not respond and may have either program\n"),
    };
    let log = remote
        .call("log", &[])
        .map(|log| log.all("line").join("\n  "))
        .unwrap_or_default();
    format!("Failed: {name}, which {state}\nIts log ends with:\n  {log}\n")
}

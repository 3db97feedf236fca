//! Fault injection tests of the store: power cuts, disks that fail, corrupt data, are full or are slow, network
//! partitions, and a paused leader. Clients write during each fault. No acknowledged write may be lost, the history
//! must be linearizable, and the cluster must recover on its own within a time limit.
//!
//! ```text
//! cargo test --workspace --test store_faults -- [PART OF A STEP'S NAME] [--long] [--seed N]
//! ```
//!
//! The masters keep their stores on `trierarch-faultfs` file systems, and their simulated hosts reboot after a power
//! cut. The short form, which CI runs, injects each fault a few times, and `--long` injects it many times. Environment
//! variables: `KUBECTL`, `TRIERARCH_BINARY`.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test runner prints its results"
)]

mod away;
mod disks;
mod links;
mod machines;
mod power;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use trierarch_integration::cluster::{Cluster, fail};
use trierarch_integration::load::Load;
use trierarch_integration::steps::Steps;
use trierarch_integration::traces::HostResources;
use trierarch_integration::wait::{now, until};

use crate::machines::Machines;

const NAME: &str = "flt";
const NETWORK: &str = "10.152.0.0";
const PORT: &str = "7552";
const MASTERS: [&str; 3] = ["m1", "m2", "m3"];
/// The timeout for any condition. It is long enough for a busy host, so exceeding it indicates a bug.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The time limit for recovery after a fault has ended. A voter that may have lost log entries waits for 10 s.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of clients that write during a fault.
const CLIENTS: usize = 6;
/// A client counts as writing normally after this many acknowledged writes.
const MIN_WRITES: usize = 5;
/// The minimum duration of a sustained fault: several election timeouts.
const FAULT_DURATION: Duration = Duration::from_secs(3);

/// The state that the steps share.
struct World {
    cluster: Cluster,
    machines: Machines,
    random: StdRng,
    long: bool,
}

/// The command-line options.
struct Options {
    long: bool,
    seed: u64,
    /// Only the steps whose names contain this text run.
    filter: Option<String>,
}

impl Options {
    /// Parses the arguments after the program name. The options of the standard test harness are ignored.
    fn read(mut words: impl Iterator<Item = String>) -> Result<Self> {
        let mut options = Self {
            long: false,
            seed: rand::random(),
            filter: None,
        };
        while let Some(word) = words.next() {
            match word.as_str() {
                "--long" => options.long = true,
                "--seed" => {
                    options.seed = words
                        .next()
                        .and_then(|number| number.parse().ok())
                        .context("--seed needs a number")?
                }
                other if other.starts_with('-') => {}
                _ => options.filter = options.filter.or(Some(word)),
            }
        }
        Ok(options)
    }
}

fn main() -> ExitCode {
    if !nix::unistd::geteuid().is_root() {
        eprintln!("this test needs root: it creates network namespaces, mounts and cgroups");
        return ExitCode::FAILURE;
    }
    let data_dir = PathBuf::from("/var/tmp/trierarch-test").join(NAME);
    let started =
        Options::read(std::env::args().skip(1)).and_then(|options| Ok((start(&data_dir, &options)?, options)));
    let ((world, before), options) = match started {
        Ok(started) => started,
        Err(error) => {
            println!("test up ... FAILED\n     {error:#}\ntest result: FAILED. 0 passed; 1 failed");
            return ExitCode::FAILURE;
        }
    };
    println!("     --seed {} repeats the random choices of this run", options.seed);
    let mut steps = Steps::with_filter(world, options.filter);
    steps
        .step("power_cuts_of_one_machine_lose_nothing_acknowledged", power::of_one)
        .step("power_cuts_of_all_machines_lose_nothing_acknowledged", power::of_all)
        .step("a_failed_sync_stops_only_the_affected_member", disks::failed_sync)
        .step("flipped_bits_are_detected_and_never_served", disks::flipped_bits)
        .step("a_full_disk_on_the_leader_blocks_no_client", disks::full_on_the_leader)
        .step(
            "full_disks_everywhere_are_read_only_and_recover",
            disks::full_everywhere,
        )
        .step("a_slow_disk_blocks_no_client", disks::slow)
        .step(
            "an_isolated_follower_does_not_disrupt_the_cluster",
            links::cut_off_follower,
        )
        .step("an_isolated_leader_is_replaced", links::cut_off_leader)
        .step(
            "an_isolated_leader_rejects_writes_and_linearizable_reads",
            links::leader_with_clients_only,
        )
        .step("a_paused_leader_serves_no_stale_reads", links::paused_leader)
        .step("a_member_that_was_away_catches_up", away::catches_up)
        .step("packet_loss_only_slows_the_cluster_down", links::lost_packets)
        .always("down_leaves_nothing", |world| {
            world.machines.switch_off()?;
            world.cluster.down()?;
            world.machines.restore_boot_id()?;
            before.compare(&HostResources::of(NAME))
        });
    steps.finish()
}

/// Removes what an earlier run may have left, and starts the cluster.
fn start(data_dir: &Path, options: &Options) -> Result<(World, HostResources)> {
    machines::enter_mount_namespace()?;
    Cluster::remove_leftovers(data_dir)?;
    let before = HostResources::of(NAME);
    let machines = Machines::new(data_dir)?;
    let up = [
        "--network",
        NETWORK,
        "--port",
        PORT,
        "--nodes",
        "1",
        "--node-cpus",
        "1",
        "--node-memory",
        "1Gi",
        "--timeout",
        "120",
    ];
    let cluster = Cluster::up(NAME, data_dir, &up)?;
    Ok((
        World {
            cluster,
            machines,
            random: StdRng::seed_from_u64(options.seed),
            long: options.long,
        },
        before,
    ))
}

impl World {
    /// Returns the number of repetitions for the short or the long form.
    fn rounds(&self, short: u32, long: u32) -> u32 {
        if self.long { long } else { short }
    }

    /// Waits until all members are healthy, and returns the leader and one follower.
    fn leader_and_follower(&self) -> Result<(&'static str, &'static str)> {
        let leader = self.cluster.wait_until_stable(TIMEOUT)?;
        let leader = MASTERS
            .into_iter()
            .find(|master| *master == leader)
            .context("the leader is not one of the known masters")?;
        let follower = MASTERS
            .into_iter()
            .find(|master| *master != leader)
            .context("three masters have two followers")?;
        Ok((leader, follower))
    }
}

/// Runs `inject_fault` while clients write through the shared API address, and then checks the clients' history.
fn under_load(
    world: &mut World,
    label: &str,
    inject_fault: impl FnOnce(&mut World, &Load) -> Result<()>,
) -> Result<()> {
    world.cluster.wait_until_stable(TIMEOUT)?;
    let load = Load::start(&world.cluster.kubeconfig(), label, CLIENTS)?;
    run_with_load(world, load, label, inject_fault)
}

/// Like [`under_load`], with a load that the caller has just started.
fn run_with_load(
    world: &mut World,
    load: Load,
    label: &str,
    inject_fault: impl FnOnce(&mut World, &Load) -> Result<()>,
) -> Result<()> {
    let began = now();
    until("every client writes", TIMEOUT, || {
        load.all_clients_wrote(MIN_WRITES, began)
    })?;
    let fault_result = inject_fault(world, &load);
    let fault_ended_at = now();
    let healed = fault_result.and_then(|()| {
        until("every client to write after the fault", RECOVERY_TIMEOUT, || {
            load.all_clients_wrote(MIN_WRITES, fault_ended_at)
        })?;
        world.cluster.wait_until_stable(RECOVERY_TIMEOUT)
    });
    // Checks the history even if recovery failed, because lost data may be the cause.
    let longest = load.longest_gap(began, now());
    let findings = load.finish().context("the load")?;
    let check_result = findings.check();
    let summary = match (healed, check_result) {
        (Ok(_), checked) => checked?,
        (Err(error), Ok(_)) => return Err(error),
        (Err(error), Err(violations)) => return Err(error.context(format!("{violations:#}"))),
    };
    println!(
        "     longest gap of a writing client {} ms; {summary}",
        longest.as_millis()
    );
    check_on_every_master(&world.cluster, label, findings.history.created())
}

/// Checks that every master has every acknowledged object.
fn check_on_every_master(cluster: &Cluster, label: &str, acknowledged: &BTreeSet<String>) -> Result<()> {
    for master in MASTERS {
        let listed = cluster.kubectl(&[
            &server_option(cluster, master)?,
            "get",
            "configmaps",
            "-l",
            &format!("run={label}"),
            "-o",
            "name",
        ])?;
        let stored: BTreeSet<&str> = listed
            .lines()
            .filter_map(|line| line.strip_prefix("configmap/"))
            .collect();
        let lost: Vec<&String> = acknowledged
            .iter()
            .filter(|name| !stored.contains(name.as_str()))
            .collect();
        ensure!(lost.is_empty(), "acknowledged and lost on {master}: {lost:?}");
    }
    Ok(())
}

/// Returns the kubectl option that sends requests to one specific master.
fn server_option(cluster: &Cluster, master: &str) -> Result<String> {
    Ok(format!("--server={}", cluster.server(master)?))
}

/// Returns the `/readyz` response of a master that is not ready. kubectl prints the body of an error response only with
/// `-v=8`.
fn readiness_error(cluster: &Cluster, master: &str) -> Result<String> {
    fail(&mut cluster.kubectl_command(&[&server_option(cluster, master)?, "-v=8", "get", "--raw", "/readyz"]))
}

/// Waits until `duration` has passed since `since`.
fn wait_until_elapsed(since: std::time::Instant, duration: Duration) -> Result<()> {
    until("the fault's duration to pass", TIMEOUT, || {
        ensure!(since.elapsed() >= duration, "it is not over");
        Ok(())
    })?;
    Ok(())
}

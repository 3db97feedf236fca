//! Tests of workloads while masters or nodes are unavailable. The scenarios mostly wait, so they run concurrently, each
//! on its own cluster.
//!
//! A command-line argument selects the scenarios whose names contain it. With `--long`, the masters stay down for
//! longer than every timeout.
#![allow(clippy::print_stdout, reason = "a test runner prints its results")]

mod database;
mod disk;
mod floating;
mod lost_node;
mod masters_away;
#[path = "../applications/scenario.rs"]
mod scenario;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Result, anyhow};
use trierarch_integration::cluster::{Cluster, succeed};
use trierarch_integration::small_disk::SmallDisk;
use trierarch_integration::steps::Steps;

use crate::scenario::Scenario;

type Step = fn(&Scenario<'_>) -> Result<()>;

/// This scenario runs only with `--long`, or when an argument selects it.
const LONG_ONLY: &str = "a_floating_address_leaves_a_failed_node";
/// Each scenario with its number of masters.
const SCENARIOS: [(&str, &str, Step); 6] = [
    (
        "workloads_survive_the_reboot_of_a_single_master",
        "1",
        masters_away::reboot,
    ),
    ("workloads_survive_a_lost_quorum", "3", masters_away::lost_quorum),
    (
        "workloads_survive_a_full_disk_on_the_master",
        "1",
        masters_away::full_disk,
    ),
    (
        "a_hung_node_loses_only_the_pod_that_opted_in_and_no_committed_row",
        "1",
        lost_node::hung_agent,
    ),
    (
        "a_node_that_is_cut_off_unmounts_and_one_whose_watchdog_fails_is_reset",
        "1",
        lost_node::cut_off_and_reset,
    ),
    (LONG_ONLY, "1", floating::failover),
];
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const STORE_MIB: u64 = 1024;

fn store_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("masters/m1/store")
}

/// Returns the address in the cluster's network whose last octet is `host`. Masters start at 11, and nodes at 21.
fn address(cluster: &Cluster, host: u8) -> Result<Ipv4Addr> {
    let [a, b, c, _] = cluster.address("m1")?.octets();
    Ok(Ipv4Addr::new(a, b, c, host))
}

fn run_scenario(number: usize, masters: &str, step: Step, shop: &str) -> Result<()> {
    let name = format!("out{number}");
    let data_dir = Path::new("/var/tmp/trierarch-test").join(&name);
    SmallDisk::detach(&store_dir(&data_dir));
    Cluster::remove_leftovers(&data_dir)?;
    // The first master has its own disk, so that it can run out of space while the nodes have plenty.
    let store = SmallDisk::mount(&data_dir.join("m1.ext4"), STORE_MIB, &store_dir(&data_dir))?;
    let (network, port) = (format!("10.131.{}.0", 111 + number), (16711 + number).to_string());
    let options = [
        "--masters",
        masters,
        "--nodes",
        "3",
        "--network",
        &network,
        "--port",
        &port,
        "--node-cpus",
        "1",
        "--timeout",
        "120",
    ];
    let cluster = Cluster::up(&name, &data_dir, &options)?;
    succeed(&mut cluster.trierarch(&["image", "build", "-t", "shop:1", shop]))?;
    let outcome = Scenario::run_step(&cluster, "test".to_owned(), step);
    drop(store);
    outcome?;
    drop(cluster);
    Cluster::remove_leftovers(&data_dir)
}

fn main() -> Result<ExitCode> {
    let shop = &(std::env::var("CARGO_MANIFEST_DIR")? + "/../docs/demo/shop");
    succeed(&mut Command::new(format!("{shop}/prepare")))?;
    let filter = std::env::args()
        .skip(1)
        .find(|argument| !argument.starts_with('-'))
        .unwrap_or_default();
    let is_short = filter.is_empty() && !std::env::args().any(|argument| argument == "--long");
    let mut steps = Steps::with_filter((), None);
    std::thread::scope(|scope| {
        let chosen = SCENARIOS
            .into_iter()
            .enumerate()
            .filter(|(_, (name, ..))| name.contains(&filter) && !(is_short && *name == LONG_ONLY));
        let running: Vec<_> = chosen
            .map(|(number, (name, masters, step))| {
                (name, scope.spawn(move || run_scenario(number, masters, step, shop)))
            })
            .collect();
        for (name, thread) in running {
            steps.always(name, |()| {
                thread.join().map_err(|_panic| anyhow!("the scenario panicked"))?
            });
        }
    });
    Ok(steps.finish())
}

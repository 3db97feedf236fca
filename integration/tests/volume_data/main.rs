//! Tests backups, restores and moves of volumes on a real cluster, with the real restic, PostgreSQL, SQLite and MinIO.
//!
//! The suite runs in a network namespace without a route to other machines. It shares its cluster set-up and the basic
//! steps of a case with the suite `why`.
#![allow(clippy::print_stdout, reason = "a test runner prints its results")]

mod application;
mod backups;
#[allow(dead_code, reason = "the suite `why` uses the rest")]
#[path = "../why/case.rs"]
mod case;
mod databases;
mod disasters;
mod failures;
mod files;
#[allow(dead_code, reason = "the suite `why` uses the rest")]
#[path = "../why/fixture.rs"]
mod fixture;
mod kills;
#[allow(dead_code, reason = "the suite `why` uses the rest")]
#[path = "../why/objects.rs"]
mod objects;
mod released;
mod s3;
mod schedules;
mod tenants;
mod tree;
mod volumes;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;

use anyhow::{Result, anyhow};
use clap::Parser;
use trierarch_integration::cluster::{Cluster, succeed};
use trierarch_integration::small_disk::SmallDisk;
use trierarch_integration::steps::{Steps, is_selected};
use trierarch_integration::wait::now;
use trierarch_integration::{named, offline};

use crate::backups::Target;
use crate::case::Case;
use crate::fixture::Fixture;

const CLUSTER: &str = "vd";
const OPTIONS: &str = "--masters 1 --network 10.131.103.0 --port 16703 --node-cpus 2 --node-memory 2Gi --timeout 120";
/// The test's own address in the cluster's network.
const HOST_ADDRESS: &str = "10.131.103.1";
/// The directory for repositories and other files that masters and nodes share.
const SHARED: &str = "/var/tmp/trierarch-test/vd-shared";
/// The number of cases that run at a time. One of them only waits for a schedule, and restic keeps the others busy.
const CONCURRENCY: usize = 4;
/// The number of lines that a failure shows of each log.
const LOG_LINES: usize = 12;

type Test = (&'static str, fn(&Case<'_>) -> Result<()>);

/// The slowest cases come first.
const CONCURRENT: &[Test] = named![
    schedules::retention,
    databases::postgresql,
    databases::sqlite,
    files::copy_and_overwrite,
    failures::damaged_pack,
    released::backup_and_kept_volume,
    tenants::own_namespace,
    tenants::other_namespace,
    tenants::earlier_namespace,
    schedules::failure_is_visible,
    failures::full_target,
    failures::wrong_password,
];

/// These cases disturb the whole cluster, so they run one after the other. The last one leaves it with one node.
const SEQUENTIAL: &[Test] = named![
    kills::during_a_backup,
    kills::during_a_restore,
    kills::during_a_move,
    disasters::lost_machine,
];
/// This case replaces the cluster.
const LOST_CLUSTER: &str = "disasters::lost_cluster";

#[derive(Parser)]
struct Args {
    /// Run only the cases whose names contain one of these words
    words: Vec<String>,
    /// Number of times that each database is backed up, restored and moved
    #[arg(long, default_value_t = 1)]
    rounds: u32,
}

static ARGS: LazyLock<Args> = LazyLock::new(Args::parse);

fn main() -> Result<ExitCode> {
    let words = &ARGS.words;
    offline::enter()?;
    let (data_dir, small) = (Path::new(SHARED).with_file_name(CLUSTER), shared(failures::SMALL));
    Cluster::remove_leftovers(&data_dir)?;
    SmallDisk::detach(&small);
    if Path::new(SHARED).exists() {
        std::fs::remove_dir_all(SHARED)?;
    }
    // Nodes may not see mounts that are made after their start.
    let disk = SmallDisk::mount(&shared("small.ext4"), failures::SMALL_MIB, &small)?;
    std::fs::write(backups::password_file(), "the password of the test\n")?;

    let fixture = Fixture::start_with(CLUSTER, OPTIONS)?;
    succeed(&mut Target::MAIN.add_directory(&fixture))?;
    let mut steps = Steps::with_filter((), None);
    let run = |test: &Test| Case::run(&fixture, test).map_err(|error| with_logs(&fixture, &error));
    steps.concurrently(CONCURRENT, words, CONCURRENCY, run);
    steps.concurrently(SEQUENTIAL, words, 1, run);
    if is_selected(LOST_CLUSTER, words) {
        let start = now();
        let outcome = disasters::lost_cluster(fixture);
        steps.record(LOST_CLUSTER, outcome, start.elapsed());
    } else {
        drop(fixture);
    }

    drop(disk);
    Cluster::remove_leftovers(&data_dir)?;
    std::fs::remove_dir_all(SHARED)?;
    Ok(steps.finish())
}

fn shared(name: &str) -> PathBuf {
    Path::new(SHARED).join(name)
}

/// Adds the running transfers and the last warnings of the master and the agents to an error.
fn with_logs(fixture: &Fixture, error: &anyhow::Error) -> anyhow::Error {
    let mut lines = vec![format!("{error:#}")];
    for volume in volumes::all(fixture).unwrap_or_default() {
        if !volume.transfer.is_null() {
            lines.push(format!("transfer in {}: {}", volume.namespace, volume.transfer));
        }
    }
    for component in ["m1", "n1", "n2"] {
        let log = fixture.cluster.log(component).unwrap_or_default();
        let warnings = Vec::from_iter(
            log.lines()
                .filter(|line| line.contains("WARN") || line.contains("ERROR")),
        );
        let last = &warnings[warnings.len().saturating_sub(LOG_LINES)..];
        lines.extend(last.iter().map(|line| format!("{component}: {line}")));
    }
    anyhow!(lines.join("\n"))
}

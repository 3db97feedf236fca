//! Tests that a cluster keeps its state across power cuts at any moment, a killed supervisor, `stop`, changed options
//! of `up` and corrupt stores, and that it starts from the data directory of the first release.
//!
//! ```text
//! cargo test --workspace --test restarts -- [PART OF A STEP'S NAME] [--cuts N] [--seed N]
//! ```
//!
//! Environment variables: `KUBECTL`, `TRIERARCH_BINARY`.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test runner prints its results"
)]

mod changes;
mod machine;
mod older;
mod pods;
mod power;
mod restore;
mod rotation;
mod shutdown;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use trierarch_integration::cluster::{Cluster, succeed};
use trierarch_integration::steps::Steps;
use trierarch_integration::traces::HostResources;

const NAME: &str = "rs";
const NETWORK: &str = "10.153.0.0";
const PORT: &str = "7553";
/// The timeout for any condition. It is long enough for a busy host, so exceeding it indicates a bug.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The command-line options.
struct Options {
    cuts: u32,
    seed: u64,
    /// Only the steps whose names contain this text run.
    filter: Option<String>,
}

impl Options {
    /// Parses the arguments after the program name. The options of the standard test harness are ignored.
    fn read(mut words: impl Iterator<Item = String>) -> Result<Self> {
        let mut options = Self {
            cuts: 5,
            seed: rand::random(),
            filter: None,
        };
        while let Some(word) = words.next() {
            let mut number = || {
                words
                    .next()
                    .and_then(|number| number.parse().ok())
                    .with_context(|| format!("{word} needs a number"))
            };
            match word.as_str() {
                "--cuts" => options.cuts = u32::try_from(number()?)?,
                "--seed" => options.seed = number()?,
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
    let options = match Options::read(std::env::args().skip(1))
        .and_then(|options| machine::enter_mount_namespace().map(|()| options))
    {
        Ok(options) => options,
        Err(error) => {
            println!("test options ... FAILED\n     {error:#}\ntest result: FAILED. 0 passed; 1 failed");
            return ExitCode::FAILURE;
        }
    };
    println!("     --seed {} repeats the random choices of this run", options.seed);
    let (cuts, mut random) = (options.cuts, StdRng::seed_from_u64(options.seed));
    let mut steps = Steps::with_filter((), options.filter);
    steps
        .step("power_cuts_at_any_moment_lose_nothing_acknowledged", |()| {
            power::cuts(&fresh_data_dir("power")?, cuts, &mut random)
        })
        .step(
            "pods_and_their_volumes_survive_rotations_a_killed_supervisor_and_a_stop",
            |()| pods::survive_restarts(&fresh_data_dir("pods")?),
        )
        .step("stop_terminates_pods_gracefully", |()| {
            shutdown::in_order(&fresh_data_dir("shutdown")?)
        })
        .step("changed_options_are_applied_or_refused", |()| {
            changes::options(&fresh_data_dir("options")?)
        })
        .step("damaged_and_removed_masters_are_replaced", |()| {
            changes::damaged_master(&fresh_data_dir("damaged")?)
        })
        .step("backups_are_restored_across_rotations", |()| {
            restore::across_rotations(&fresh_data_dir("restore")?)
        })
        .step("unusable_data_is_quarantined_only_on_request", |()| {
            changes::unusable(&fresh_data_dir("unusable")?)
        })
        .step("the_data_directory_of_the_first_version_is_resumed", |()| {
            older::first_version(&fresh_data_dir("older")?)
        });
    steps.finish()
}

/// Returns the data directory for a step, after removing what an earlier run may have left.
fn fresh_data_dir(step: &str) -> Result<PathBuf> {
    let data_dir = PathBuf::from("/var/tmp/trierarch-test").join(NAME).join(step);
    Cluster::remove_leftovers(&data_dir)?;
    std::fs::create_dir_all(data_dir.parent().context("the data directory has no parent")?)?;
    Ok(data_dir)
}

/// The options of `up` for a new cluster with one node.
const UP_OPTIONS: [&str; 12] = [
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

/// Runs `up` on an existing cluster. With empty `options`, the cluster resumes with its previous settings.
fn up_again(cluster: &Cluster, options: &[&str]) -> Result<String> {
    let mut command = cluster.trierarch(&["up"]);
    if !options.contains(&"--timeout") {
        command.args(["--timeout", "120"]);
    }
    let logged = || {
        let log = cluster.log("supervisor").unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        format!(
            "the supervisor logged\n{}",
            lines[lines.len().saturating_sub(10)..].join("\n")
        )
    };
    succeed(command.args(options)).with_context(logged)
}

/// Kills all processes of the cluster at once, and waits until they have exited.
fn kill_everything() -> Result<()> {
    HostResources::kill_processes(NAME, TIMEOUT)
}

/// Takes the cluster down, and checks that nothing is left on the host.
fn finish(cluster: Cluster, data_dir: &Path) -> Result<()> {
    finish_on(cluster, data_dir, ())
}

/// Like [`finish`], for a cluster on a simulated host, which is dropped after the cluster is down.
fn finish_on<M>(mut cluster: Cluster, data_dir: &Path, machine: M) -> Result<()> {
    cluster.down()?;
    drop(machine);
    let left = HostResources::of(NAME);
    ensure!(left.is_empty(), "down left {left:#?}");
    let _best_effort = std::fs::remove_dir_all(data_dir);
    Ok(())
}

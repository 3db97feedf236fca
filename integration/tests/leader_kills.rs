//! Repeatedly kills or pauses the leader, or transfers leadership, under an API write load. No acknowledged write may
//! be lost, operations on shared objects must be linearizable, watches must resume, and the gap in writes must be
//! short.
//!
//! ```text
//! cargo test --workspace --test leader_kills -- [--kills 5] [--pauses 1] [--transfers 2] [--clients 6]
//! ```
//!
//! Clients are spread over all masters, so in each round some lose only the leader and others lose the master that they
//! are connected to.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test runner prints its results"
)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use trierarch_integration::cluster::{Cluster, succeed};
use trierarch_integration::history::percentile;
use trierarch_integration::load::Load;
use trierarch_integration::wait::{now, until};
use trierarch_integration::watching::BackgroundWatch;

const NAME: &str = "lk";
const NETWORK: &str = "10.131.78.0";
const PORT: &str = "16649";
/// The timeout for each condition, long enough for a heavily loaded host.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The number of acknowledged writes after which a client counts as working.
const WRITES_MIN: usize = 5;
/// How long a paused leader stays paused: enough for several elections.
const PAUSE: Duration = Duration::from_secs(3);
/// The target after a leader kill is a p99 of 1 s. The test fails only at three times that, because the host has other
/// load.
const GAP_MAX: Duration = Duration::from_secs(3);

/// The fault injected on the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Killed,
    Paused,
    Transferred,
}

struct Options {
    rounds: Vec<Fault>,
    clients: usize,
}

impl Options {
    /// Parses the arguments that follow the program name. Options of the standard test runner are ignored.
    fn read(words: impl Iterator<Item = String>) -> Result<Self> {
        let (mut kills, mut pauses, mut transfers, mut clients) = (5, 1, 2, 6);
        let mut words = words;
        while let Some(word) = words.next() {
            let count_to_set = match word.as_str() {
                "--kills" => &mut kills,
                "--pauses" => &mut pauses,
                "--transfers" => &mut transfers,
                "--clients" => &mut clients,
                _ => continue,
            };
            *count_to_set = words
                .next()
                .and_then(|number| number.parse().ok())
                .with_context(|| format!("{word} needs a number"))?;
        }
        let rounds = [
            (Fault::Transferred, transfers),
            (Fault::Killed, kills),
            (Fault::Paused, pauses),
        ];
        Ok(Self {
            rounds: rounds
                .into_iter()
                .flat_map(|(fault, count)| std::iter::repeat_n(fault, count))
                .collect(),
            clients,
        })
    }
}

fn main() -> ExitCode {
    if !nix::unistd::geteuid().is_root() {
        eprintln!("this test needs root: it creates network namespaces, mounts and cgroups");
        return ExitCode::FAILURE;
    }
    let outcome = Options::read(std::env::args().skip(1)).and_then(|options| run(&options));
    let (word, passed, failed) = if outcome.is_ok() {
        ("ok", 1, 0)
    } else {
        ("FAILED", 0, 1)
    };
    match outcome {
        Ok(()) => println!("test writes_survive_leader_failures ... ok"),
        Err(error) => println!("test writes_survive_leader_failures ... FAILED\n     {error:#}"),
    }
    println!("\ntest result: {word}. {passed} passed; {failed} failed; 0 ignored; 0 measured; 0 filtered out");
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Injects one fault and returns each client's longest gap between acknowledged writes, in ascending order.
fn inject_fault(cluster: &Cluster, load: &Load, fault: Fault) -> Result<Vec<Duration>> {
    let leader = cluster.wait_until_stable(TIMEOUT)?;
    let pid = Pid::from_raw(cluster.pid(&leader)?);
    let injected_at = now();
    match fault {
        Fault::Killed => kill(pid, Signal::SIGKILL)?,
        Fault::Paused => kill(pid, Signal::SIGSTOP)?,
        Fault::Transferred => drop(succeed(&mut cluster.trierarch(&["raft", "transfer"]))?),
    }
    let settled = until("every client to write again", TIMEOUT, || {
        load.all_clients_wrote(WRITES_MIN, injected_at)
    });
    if fault == Fault::Paused {
        let resumed = until("the end of the pause", TIMEOUT, || {
            ensure!(injected_at.elapsed() >= PAUSE, "the pause is not over");
            Ok(())
        });
        kill(pid, Signal::SIGCONT)?;
        resumed?;
        until("every client to write after the pause", TIMEOUT, || {
            load.all_clients_wrote(WRITES_MIN, injected_at + PAUSE)
        })?;
    }
    settled?;
    let mut gaps = load.gaps(injected_at, now());
    gaps.sort_unstable();
    Ok(gaps)
}

fn run(options: &Options) -> Result<()> {
    let data_dir = PathBuf::from("/var/tmp/trierarch-test").join(NAME);
    Cluster::remove_leftovers(&data_dir)?;
    let mut cluster = Cluster::up(NAME, &data_dir, &["--network", NETWORK, "--port", PORT])?;
    let watches: Vec<BackgroundWatch> = (0..6)
        .map(|_| BackgroundWatch::config_maps(&cluster.kubeconfig(), NAME))
        .collect::<Result<_>>()?;
    for watch in &watches {
        until("the watches' first lists", TIMEOUT, || {
            ensure!(watch.lists() == 1, "{} lists", watch.lists());
            Ok(())
        })?;
    }
    let load = Load::start(&cluster.kubeconfig(), NAME, options.clients)?;
    let began = now();
    until("every client to write", TIMEOUT, || {
        load.all_clients_wrote(WRITES_MIN, began)
    })?;
    let mut gaps: Vec<(Fault, Duration)> = Vec::new();
    let mut all_client_gaps: Vec<Duration> = Vec::new();
    for (round, fault) in options.rounds.iter().enumerate() {
        let client_gaps =
            inject_fault(&cluster, &load, *fault).with_context(|| format!("round {} ({fault:?})", round + 1))?;
        let longest = client_gaps.last().copied().unwrap_or_default();
        let per_client: Vec<String> = client_gaps.iter().map(|gap| gap.as_millis().to_string()).collect();
        println!(
            "     round {} of {}: {fault:?}, longest gap {} ms; per client: {}",
            round + 1,
            options.rounds.len(),
            longest.as_millis(),
            per_client.join(" ")
        );
        gaps.push((*fault, longest));
        if *fault == Fault::Killed {
            all_client_gaps.extend(client_gaps);
        }
    }
    let findings = load.finish()?;
    for fault in [Fault::Transferred, Fault::Killed, Fault::Paused] {
        let mut sorted: Vec<Duration> = gaps
            .iter()
            .filter(|(gap_fault, _)| *gap_fault == fault)
            .map(|(_, gap)| *gap)
            .collect();
        sorted.sort_unstable();
        if let [least, ..] = sorted[..] {
            let [p50, p90, p99] = [50, 90, 99].map(|percent| percentile(&sorted, percent).as_millis());
            let (least, most) = (least.as_millis(), percentile(&sorted, 100).as_millis());
            println!(
                "     {fault:?} {} times: longest gap of a writing client, ms: min {least}, p50 {p50}, p90 {p90}, p99 {p99}, max {most}",
                sorted.len()
            );
        }
    }
    all_client_gaps.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent| percentile(&all_client_gaps, percent).as_millis());
    println!(
        "     Killed, gaps of all {} clients: p50 {p50}, p99 {p99}",
        options.clients
    );
    println!("     {}", findings.check()?);
    for watch in &watches {
        until("every write in every watch", TIMEOUT, || {
            let seen = watch.seen();
            let missing = findings
                .history
                .created()
                .iter()
                .filter(|name| !seen.contains(*name))
                .count();
            ensure!(missing == 0, "{missing} were not seen; errors: {:?}", watch.errors());
            Ok(())
        })?;
        ensure!(
            watch.lists() == 1,
            "a watch had to list again instead of resuming: {} lists, {:?}",
            watch.lists(),
            watch.errors()
        );
    }
    let longest = gaps
        .iter()
        .filter(|(fault, _)| *fault == Fault::Killed)
        .map(|(_, gap)| *gap)
        .max()
        .unwrap_or_default();
    ensure!(longest <= GAP_MAX, "a client could not write for {longest:?}");
    cluster.down()?;
    Ok(())
}

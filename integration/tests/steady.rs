//! Checks that CPU load causes no spurious elections. While all cores are busy, three masters with the default timers
//! must keep their leader and term, and clients must keep writing with linearizable results.
//!
//! ```text
//! cargo test --workspace --test steady -- [--minutes 0.33] [--clients 3]
//! ```
//!
//! CI runs the short form; `integration/long steady` runs for an hour. The requirement is that no election happens
//! during a period, so the test waits for the whole period. If the host itself stalled for as long as a leader lease (a
//! thread with Raft's priority could not run), an election proves nothing, and the period is retried a few times.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test runner prints its results"
)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use trierarch_integration::busy::{CpuLoad, load_average};
use trierarch_integration::cluster::Cluster;
use trierarch_integration::elections::{Leadership, Listener};
use trierarch_integration::load::Load;
use trierarch_integration::stalls::StallDetector;
use trierarch_integration::wait::{now, until};

const NAME: &str = "std";
const NETWORK: &str = "10.131.83.0";
const PORT: &str = "16744";
/// The timeout for each condition, long enough for a heavily loaded host.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The number of acknowledged writes after which a client counts as working.
const WRITES_MIN: usize = 5;
/// The interval between progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The length of a leader lease. After a longer host stall, a live leader is indistinguishable from a dead one.
const STALL_MAX: Duration = Duration::from_millis(300);
/// The maximum number of attempts.
const ATTEMPTS: usize = 3;
/// The minimum CPU utilization for the run to be meaningful.
const BUSY_PERCENT_MIN: f64 = 90.0;

struct Options {
    minutes: f64,
    clients: usize,
}

impl Options {
    /// Parses the arguments that follow the program name. Options of the standard test runner are ignored.
    fn read(mut words: impl Iterator<Item = String>) -> Result<Self> {
        let mut options = Self {
            minutes: 0.33,
            clients: 3,
        };
        while let Some(word) = words.next() {
            match word.as_str() {
                "--minutes" => options.minutes = number(&word, words.next())?,
                "--clients" => options.clients = number(&word, words.next())?,
                _ => {}
            }
        }
        ensure!(
            options.minutes.is_finite() && options.minutes > 0.0,
            "--minutes needs a number above 0"
        );
        Ok(options)
    }
}

fn number<T: FromStr>(option: &str, word: Option<String>) -> Result<T> {
    word.and_then(|word| word.parse().ok())
        .with_context(|| format!("{option} needs a number"))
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
        Ok(()) => println!("test cpu_load_causes_no_election ... ok"),
        Err(error) => println!("test cpu_load_causes_no_election ... FAILED\n     {error:#}"),
    }
    println!("\ntest result: {word}. {passed} passed; {failed} failed; 0 ignored; 0 measured; 0 filtered out");
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs [`attempt`], and retries a failure if the host stalled.
fn run(options: &Options) -> Result<()> {
    let mut left = ATTEMPTS;
    loop {
        let stalls = StallDetector::start()?;
        let outcome = attempt(options);
        let stalled = stalls.longest();
        let priority = if stalls.is_realtime() {
            "Raft's priority"
        } else {
            "normal priority"
        };
        println!(
            "     an idle thread with {priority} woke up at most {} ms late",
            stalled.as_millis()
        );
        left -= 1;
        match outcome {
            Err(error) if stalled >= STALL_MAX && left > 0 => {
                println!(
                    "     the host stalled for longer than a leader lease; retrying after this failure: {error:#}"
                );
            }
            outcome => return outcome,
        }
    }
}

fn attempt(options: &Options) -> Result<()> {
    let data_dir = PathBuf::from("/var/tmp/trierarch-test").join(NAME);
    Cluster::remove_leftovers(&data_dir)?;
    let mut cluster = Cluster::up(NAME, &data_dir, &["--network", NETWORK, "--port", PORT, "--nodes", "1"])?;
    cluster.wait_until_stable(TIMEOUT)?;
    let load = Load::start(&cluster.kubeconfig(), NAME, options.clients)?;
    let loaded = now();
    until("every client to write", TIMEOUT, || {
        load.all_clients_wrote(WRITES_MIN, loaded)
    })?;

    let leadership = Leadership::read(&cluster.raft_status()?)?;
    let mut listener = Listener::start(
        &mut cluster.trierarch(&["raft", "events", "-f", "-o", "json"]),
        leadership.clone(),
    )?;
    let (busy, began) = (CpuLoad::every_core()?, now());
    println!(
        "     master {} leads in term {}; load average {:.1}",
        leadership.leader,
        leadership.term,
        load_average()?
    );
    let period = Duration::from_secs_f64(options.minutes * 60.0);
    let mut reported = began;
    while began.elapsed() < period {
        let report = REPORT_INTERVAL.min(period.saturating_sub(reported - began));
        let (events_so_far, _) = until("the end of the period", TIMEOUT + REPORT_INTERVAL, || {
            ensure!(reported.elapsed() >= report, "the period is not over");
            listener.summary()
        })?;
        let gap = load.longest_gap(reported, now());
        println!(
            "     {:.1} of {} minutes: load average {:.1}; longest gap of a writing client {} ms; {}; {} election events",
            began.elapsed().as_secs_f64() / 60.0,
            options.minutes,
            load_average()?,
            gap.as_millis(),
            events_so_far.summary(),
            events_so_far.upheavals.len()
        );
        reported = now();
    }
    let (percent, events) = (busy.percent()?, listener.summary()?);
    let gap = load.longest_gap(began, now());
    until("every client to keep writing", TIMEOUT, || {
        load.all_clients_wrote(WRITES_MIN, reported)
    })?;
    // the masters may be queried at different moments while the load continues, so only the leader and term are
    // compared
    let status = cluster.raft_status()?;
    drop(busy);
    let findings = load.finish()?;
    println!(
        "     {} minutes, cores busy for {percent:.1} % of the time; longest gap of a writing client {} ms; {}",
        options.minutes,
        gap.as_millis(),
        events.summary()
    );
    println!("     {}", findings.check()?);
    ensure!(
        events.upheavals.is_empty(),
        "the leadership of {leadership:?} did not last:\n{}",
        events.upheavals.join("\n")
    );
    let after = Leadership::read(&status)?;
    ensure!(after == leadership, "{leadership:?} has become {after:?}");
    ensure!(
        percent >= BUSY_PERCENT_MIN,
        "the cores were busy for {percent:.1} % of the time only"
    );
    cluster.down()?;
    Ok(())
}

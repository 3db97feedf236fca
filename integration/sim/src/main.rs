//! `trierarch-sim`: runs many seeds, each in its own process, or replays one seed.

use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use clap::Parser;
use trierarch_sim::{links, run};

const SEEDS_DEFAULT: u64 = 300;

/// Simulate a Raft group under injected faults and check its invariants.
#[derive(Parser)]
struct Arguments {
    /// Try the graphs of working links instead of random faults. The seed also selects the case.
    #[arg(long, conflicts_with = "record")]
    links: bool,
    /// Number of seeds to run (default: 300, or with --links the number of cases).
    #[arg(long)]
    seeds: Option<u64>,
    /// Run only every Nth of these seeds.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    every: u64,
    /// First seed to run.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of seeds to run in parallel (default: one per core).
    #[arg(long)]
    jobs: Option<usize>,
    /// Run only this seed, in this process.
    #[arg(long)]
    seed: Option<u64>,
    /// Print every event.
    #[arg(long)]
    trace: bool,
    /// Directory in which to save sample frames that members send each other.
    #[arg(long, requires = "seed")]
    record: Option<std::path::PathBuf>,
    /// Name of a deliberate bug to enable in all members.
    #[cfg(feature = "planted")]
    #[arg(long, value_parser = parse_bug)]
    bug: Option<trierarch_raft::planted::Bug>,
    /// Print the members' log messages at this level and above.
    #[arg(long)]
    log: Option<tracing_subscriber::filter::LevelFilter>,
}

#[expect(clippy::print_stdout, reason = "prints the program's output")]
fn show(line: &str) {
    println!("{line}");
}

#[cfg(feature = "planted")]
fn parse_bug(name: &str) -> Result<trierarch_raft::planted::Bug, String> {
    let bugs = trierarch_raft::planted::Bug::ALL;
    bugs.into_iter()
        .find(|bug| format!("{bug:?}") == name)
        .ok_or_else(|| format!("expected one of {bugs:?}"))
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    #[cfg(feature = "planted")]
    if let Some(bug) = arguments.bug {
        trierarch_raft::planted::plant(bug);
    }
    match arguments.seed {
        Some(seed) => run_one(seed, &arguments),
        None => run_many(&arguments),
    }
}

fn run_one(seed: u64, arguments: &Arguments) -> ExitCode {
    if let Some(level) = arguments.log {
        tracing_subscriber::fmt()
            .with_max_level(level)
            .without_time()
            .with_ansi(false)
            .init();
    }
    let trace = arguments.trace.then_some(show as fn(&str));
    let outcome = if arguments.links {
        let (summary, outcome) = links::run(seed, trace);
        show(&format!("seed {seed}: {summary}"));
        outcome
    } else {
        run::run(seed, trace, arguments.record.clone())
    };
    show(&format!(
        "seed {seed}: {} events, {} committed entries and {} lost entries in {} ms, trace {:016x}",
        outcome.events, outcome.entries, outcome.lost, outcome.simulated_ms, outcome.digest
    ));
    let Some(failure) = outcome.failure else {
        return ExitCode::SUCCESS;
    };
    let mode = if arguments.links { " --links" } else { "" };
    show(&format!(
        "seed {seed} FAILED: {failure}\nreplay: cargo run -p trierarch-sim --{mode} --seed {seed} --trace"
    ));
    ExitCode::FAILURE
}

/// Runs each seed in its own process.
fn run_many(arguments: &Arguments) -> ExitCode {
    let (next, failed) = (AtomicU64::new(arguments.from), AtomicU64::new(0));
    let seeds = match arguments.seeds {
        Some(seeds) => seeds,
        None if arguments.links => links::count(),
        None => SEEDS_DEFAULT,
    };
    let end = arguments.from + seeds;
    let jobs = arguments
        .jobs
        .unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(arguments.every, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    match run_in_child_process(seed, arguments.links) {
                        Ok(report) if arguments.links => report.lines().take(1).for_each(show),
                        Ok(_) => {}
                        Err(report) => {
                            failed.fetch_add(1, Ordering::Relaxed);
                            show(&report);
                        }
                    }
                }
            });
        }
    });
    let failed = failed.load(Ordering::Relaxed);
    show(&format!("{} seeds, {failed} failed", seeds.div_ceil(arguments.every)));
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn run_in_child_process(seed: u64, tries_links: bool) -> Result<String, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let output = Command::new(program)
        .args(["--seed", &seed.to_string()])
        .args(tries_links.then_some("--links"))
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("seed {seed}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let (stdout_text, stderr_text) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    Err(format!("{stdout_text}{stderr_text}seed {seed}: {}", output.status))
}

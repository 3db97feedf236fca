//! `trierarch raft lab`: runs leader election experiments.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use trierarch_console::whole_file;
use trierarch_lab::experiment::Experiment;
use trierarch_lab::render;
use trierarch_lab::report::Report;

use crate::invocation::Exit;
use crate::lab::{processes, simulated};

/// The exit code for an experiment that ran to completion but had a prediction that did not hold.
const EXIT_PREDICTION_FAILED: u8 = 3;
const LOOPBACK_NETWORK: Ipv4Addr = Ipv4Addr::new(127, 151, 0, 0);

/// Subcommands of `raft lab`.
#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Run an experiment and report the results
    Run(RunArgs),
    /// Validate an experiment file
    Check {
        /// Path of the experiment file
        file: PathBuf,
    },
}

/// Arguments of `raft lab run`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch raft lab run 02-leader-crash.yaml --html crash.html
                                    run real masters in network namespaces and write an HTML report
  trierarch raft lab run 02-leader-crash.yaml --simulate --seed 7
                                    run in the simulator; the same seed gives the same report
  trierarch raft lab run 04-split-vote.yaml --simulate --replay split.html
                                    write a file that replays the run in a browser

The exit code is 0 when all predictions held, 3 when one did not, and 1 when the experiment could not be run.
The file format, and ten example experiments with explanations:
  docs/lab/README.md in the source, or /usr/share/doc/trierarch/lab/README.md")]
pub struct RunArgs {
    /// Path of the experiment file
    pub file: PathBuf,
    /// Run in the simulator instead of with real processes
    #[arg(long)]
    pub simulate: bool,
    /// Run the real masters on loopback addresses instead of in network namespaces, so that no privileges are needed
    #[arg(long, conflicts_with_all = ["simulate", "network"])]
    pub loopback: bool,
    /// Random seed for the simulator; the same seed gives the same report
    #[arg(long, default_value_t = 1, requires = "simulate")]
    pub seed: u64,
    /// Number of times to run the experiment [default: the value in the file]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub repetitions: Option<u32>,
    /// Write an HTML report with charts to this file
    #[arg(long)]
    pub html: Option<PathBuf>,
    /// Write a self-contained HTML file that replays the run, event by event
    #[arg(long, value_name = "FILE")]
    pub replay: Option<PathBuf>,
    /// Write all recorded observations to this file as JSON
    #[arg(long)]
    pub json: Option<PathBuf>,
    /// Name of the experiment's cluster: 1 to 6 lower case letters and digits
    #[arg(long, default_value = "lab", conflicts_with = "simulate")]
    pub name: String,
    /// Data directory of the experiment's temporary cluster [default: /var/lib/trierarch-lab, or
    /// ~/.local/share/trierarch-lab for users other than root]
    #[arg(long = "lab-dir", conflicts_with = "simulate")]
    pub lab_dir: Option<PathBuf>,
    /// Network of the experiment's masters, a /24
    #[arg(long, default_value_t = Ipv4Addr::new(10, 151, 0, 0), conflicts_with = "simulate")]
    pub network: Ipv4Addr,
}

/// Runs a `raft lab` subcommand.
///
/// # Errors
/// Fails if the file is invalid or the experiment cannot be run. Returns exit code 3 if a prediction did not hold.
pub fn run(action: &Action) -> anyhow::Result<()> {
    match action {
        Action::Run(args) => run_experiment(args),
        Action::Check { file } => {
            let (experiment, _) = read(file)?;
            println!(
                "{}: {} steps, {} predictions",
                experiment.title,
                experiment.timeline.len(),
                experiment.expect.len()
            );
            Ok(())
        }
    }
}

fn read(file: &Path) -> anyhow::Result<(Experiment, String)> {
    let path = file.display();
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {path}"))?;
    let experiment = Experiment::read(&text)
        .map_err(|error| anyhow::anyhow!(trierarch_api::decode::explain_yaml_error(&text, &error)))
        .with_context(|| path.to_string())?;
    Ok((experiment, text))
}

fn run_experiment(args: &RunArgs) -> anyhow::Result<()> {
    let (mut experiment, source) = read(&args.file)?;
    experiment.repetitions = args.repetitions.unwrap_or(experiment.repetitions);
    let recording = if args.simulate {
        simulated::run_experiment(&args.file, args.seed, experiment.repetitions)?
    } else {
        let default_dir = crate::rootless::default_data_dir().with_file_name("trierarch-lab");
        let data_dir = std::path::absolute(args.lab_dir.as_ref().unwrap_or(&default_dir))?;
        let location = processes::LabLocation {
            name: args.name.clone(),
            data_dir,
            network: if args.loopback { LOOPBACK_NETWORK } else { args.network },
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()?;
        crate::invocation::block_on_runtime(
            &runtime,
            processes::run_experiment(&experiment, &location, |progress| eprintln!("{progress}")),
        )?
    };
    let report = Report::new(experiment, recording);
    print!("{}", render::text::render(&report));
    let write = |path: &Option<PathBuf>, text: &dyn Fn() -> anyhow::Result<String>| match path {
        Some(path) => whole_file::write(path, 0o666, |file| Ok(file.write_all(text()?.as_bytes())?))
            .with_context(|| format!("cannot write {}", path.display())),
        None => Ok(()),
    };
    write(&args.html, &|| Ok(render::page::render(&report, &source)))?;
    write(&args.replay, &|| Ok(render::player::page(&report, &source)))?;
    write(&args.json, &|| Ok(render::json(&report)?))?;
    if report.held {
        return Ok(());
    }
    Err(Exit {
        code: EXIT_PREDICTION_FAILED,
        text: "not all predictions held".to_owned(),
    }
    .into())
}

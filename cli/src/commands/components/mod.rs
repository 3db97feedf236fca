//! `trierarch components`: lists the supervised components of masters and nodes, and crashes one as an experiment.

mod crash;
pub mod machines;
mod table;

use std::path::PathBuf;

use anyhow::ensure;

use crate::cluster::masters::ClusterMasters;

/// Arguments of `components`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch components                  the components of all masters and nodes
  trierarch components m1 n2 -o json    those of two machines, as JSON
  trierarch components crash m1 audit   an experiment: crash one, and wait until it is back

A MACHINE is a name, master/NAME or node/NAME. If this machine has no cluster created by trierarch up, the masters are
found through $KUBECONFIG, and their member IDs work as names too.")]
pub struct Args {
    /// Data directory of the cluster
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Masters and nodes to show [default: all]
    #[arg(value_name = "MACHINE")]
    pub machines: Vec<String>,
    /// Output format
    #[arg(short, long, value_parser = ["table", "json"], default_value = "table")]
    pub output: String,
    /// Subcommand to run
    #[command(subcommand)]
    pub action: Option<Action>,
}

/// Subcommands of `components`.
#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Crash a component and wait until it is back; experiments must be enabled
    Crash(crash::Args),
}

/// Runs `components`.
///
/// # Errors
/// Fails if a name is unknown, if none of the machines responds, or if a crashed component does not return.
pub fn run(args: &Args) -> anyhow::Result<()> {
    ensure!(
        args.action.is_none() || (args.machines.is_empty() && args.output == "table"),
        "crash takes no --output, and its machine follows it: trierarch components crash MACHINE NAME"
    );

    let data_dir = std::path::absolute(&args.data_dir)?;
    crate::invocation::block_on(async {
        let cluster = ClusterMasters::find(&data_dir).await?;
        match &args.action {
            Some(Action::Crash(args)) => Box::pin(crash::run(&cluster, args)).await,
            None => Box::pin(list(&cluster, args)).await,
        }
    })
}

async fn list(cluster: &ClusterMasters, args: &Args) -> anyhow::Result<()> {
    let found = machines::find(cluster, &args.machines).await?;
    let reports = machines::reports(&found.machines).await;
    if args.output == "json" {
        println!("{}", serde_json::to_string_pretty(&reports)?);
    } else {
        print!("{}", table::render(&reports, trierarch_console::clock::now()));
    }

    ensure!(
        reports.iter().any(|report| report.error.is_none()),
        "no machine has listed its components"
    );
    found.nodes_error.map_or(Ok(()), Err)
}

//! `trierarch join-token`: prints the commands with which other machines join the cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::machine::{Instance, Role, join_command};

/// How long to wait for the stored ranges.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `join-token`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Data directory of this machine's master
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Print only the command for nodes, with a new token that expires after this time, such as 1h
    #[arg(long, value_parser = trierarch_console::duration::parse)]
    pub ttl: Option<Duration>,
}

/// Returns this machine's master with the cluster's current ranges. If the cluster does not respond, the master's own
/// options remain, and a machine that joins with them learns an added IPv6 range afterwards.
pub(super) fn master(data_dir: &Path) -> anyhow::Result<Instance> {
    let mut master = Instance::master(data_dir).map_err(|error| match crate::cluster::load(data_dir) {
        Ok(Some(_)) => anyhow::anyhow!(
            "{} holds a local cluster, which other machines cannot join: add nodes to it with trierarch stop and \
             trierarch up --nodes N, or create a cluster of real machines with trierarch server --init",
            data_dir.display()
        ),
        _ => error,
    })?;
    let stored = crate::invocation::block_on(async {
        let client = master.client().await?;
        tokio::time::timeout(TIMEOUT, crate::commands::network::settings::get(&client)).await?
    });
    master.networks.follow(stored.ok());
    Ok(master)
}

/// Prints the join commands.
///
/// # Errors
/// Fails if this machine is not a master.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let master = master(&args.data_dir)?;
    match args.ttl {
        None => println!("{}", join_command::instructions(&master)?),
        Some(Duration::ZERO) => {
            anyhow::bail!("--ttl must be greater than zero: omit it for a token that never expires")
        }
        Some(lifetime) => {
            let token = crate::invocation::block_on(join_command::expiring_token(&master, lifetime))?;
            println!("{} --token {token}", join_command::command(&master, Role::Agent));
        }
    }
    Ok(())
}

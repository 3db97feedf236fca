//! `trierarch network`: shows and changes the network settings of a running cluster.

mod add_ipv6;
mod encryption;
pub(super) mod settings;
mod status;

use std::path::{Path, PathBuf};

use trierarch_client::Client;
use trierarch_network::Family;

/// Arguments of `network`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
If this machine has no cluster created by trierarch up and is not a master, the cluster is found through $KUBECONFIG.")]
pub struct Args {
    /// Data directory of the cluster
    #[arg(long, global = true, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    data_dir: PathBuf,
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Show the address ranges, whether pod traffic is encrypted, and the state of each node
    Status {
        /// Output format
        #[arg(short, long, value_parser = ["table", "json"], default_value = "table")]
        output: String,
    },
    /// Add IPv6 to a running IPv4 cluster, without restarting its pods. This cannot be undone
    AddIpv6(add_ipv6::Args),
    /// Declare whether your network routes the pods' IPv6 range to the nodes
    Ipv6Routing {
        /// With on, traffic that leaves the cluster keeps the pod's IPv6 address; with off, it gets the node's
        state: Switch,
    },
    /// Turn the encryption of pod and Service traffic between nodes on or off
    Encryption(encryption::Args),
    /// Replace the WireGuard keys of nodes
    RotateKeys(encryption::RotateArgs),
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Switch {
    On,
    Off,
}

/// Runs a `network` subcommand.
///
/// # Errors
/// Fails if no master is reachable, a master rejects the change, or the nodes do not apply it in time.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let data_dir = std::path::absolute(&args.data_dir)?;
    let is_simulated = crate::cluster::simulated::is_in(&data_dir);
    anyhow::ensure!(
        !is_simulated,
        "the cluster in {} has simulated nodes, which have no pod network",
        data_dir.display()
    );

    crate::invocation::block_on(async {
        let (client, _) = super::cluster::user::connect_as(&data_dir, "trierarch-network")?;
        match &args.action {
            Action::Status { output } => status::run(&client, output == "json").await,
            Action::Encryption(args) => encryption::set(&client, args).await,
            Action::RotateKeys(args) => encryption::rotate_keys(&client, args).await,
            Action::AddIpv6(args) => add_ipv6::run(&client, &data_dir, args).await,
            Action::Ipv6Routing { state } => set_ipv6_routing(&client, &data_dir, *state == Switch::On).await,
        }
    })
}

async fn set_ipv6_routing(client: &Client, data_dir: &Path, is_routed: bool) -> anyhow::Result<()> {
    let local = crate::cluster::load(data_dir)?.filter(|_| is_routed);
    settings::update(client, |network| {
        anyhow::ensure!(
            network.has(Family::V6),
            "the cluster has no IPv6: add it with trierarch network add-ipv6"
        );
        network.ipv6_routed = is_routed;
        local
            .iter()
            .try_for_each(|topology| crate::cluster::check::check_ipv6(topology, network))
    })
    .await?;
    match is_routed {
        true => println!(
            "New IPv6 connections that leave the cluster keep the pod's address. Your router needs a route to each \
             node's pod range: trierarch network status lists them."
        ),
        false => println!("New IPv6 connections that leave the cluster get the node's address."),
    }
    Ok(())
}

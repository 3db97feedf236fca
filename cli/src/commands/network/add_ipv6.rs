//! `trierarch network add-ipv6`: makes a running IPv4 cluster dual-stack.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use trierarch_api::cluster_network::{ClusterNetwork, Ranges};
use trierarch_client::Client;
use trierarch_network::Family;

use super::settings;
use super::status::NodeRow;
use crate::cluster::supervisor::{self, SupervisorCommand};
use crate::cluster::topology::Topology;
use crate::machine::networks;

const EXPOSURE: &str = "\
Warning: Ingresses and Gateways become reachable at the nodes' IPv6 addresses, which are often public. Check your
router's firewall. An Ingress's deny list with only IPv4 ranges refuses no IPv6 client.";
const NEXT_STEPS: &str = r#"New pods get an address of each family. Existing pods and Services keep their IPv4 addresses, and a Service has only
IPv4 unless it asks for more. To give them IPv6 too:
  kubectl rollout restart deployment NAME
  kubectl patch service NAME -p '{"spec":{"ipFamilyPolicy":"RequireDualStack"}}'"#;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// IPv6 range for pods [default: fd00:10:244::/56]
    #[arg(long)]
    pod_cidr: Option<Ranges>,
    /// IPv6 range for Services [default: fd00:10:96::/112]
    #[arg(long)]
    service_cidr: Option<Ranges>,
    /// How long to wait for the nodes
    #[arg(long, default_value = "2m", value_parser = trierarch_console::duration::parse)]
    timeout: Duration,
}

pub(super) async fn run(client: &Client, data_dir: &Path, args: &Args) -> anyhow::Result<()> {
    let stored = settings::get(client).await?;
    let wanted = with_ipv6(stored, args)?;
    if let Some(topology) = crate::cluster::load(data_dir)?.filter(|_| wanted != stored) {
        add_local_addresses(&topology, &wanted).await?;
        eprintln!("Waiting for the nodes to report their IPv6 addresses ...");
        settings::wait_for_nodes(client, args.timeout, |node| {
            let row = NodeRow::new(node, &stored);
            row.ipv6_address
                .is_none()
                .then(|| row.pending.unwrap_or("reports no IPv6 address".to_owned()))
        })
        .await
        .context("IPv6 was not added")?;
    }
    let network = settings::update(client, |network| with_ipv6(*network, args).map(|new| *network = new)).await?;
    println!(
        "The cluster has {} for pods and {} for Services.",
        network.pod_cidrs, network.service_cidrs
    );
    eprintln!("{EXPOSURE}\nWaiting for the nodes ...");
    settings::wait_for_nodes(client, args.timeout, |node| NodeRow::new(node, &network).pending)
        .await
        .map_err(|error| {
            anyhow!("{error}\nThe change is stored, and they apply it when they can: see trierarch network status")
        })?;
    println!("All nodes use IPv6.\n\n{NEXT_STEPS}");
    Ok(())
}

/// Gives the masters and nodes of a local cluster IPv6 addresses.
async fn add_local_addresses(topology: &Topology, network: &ClusterNetwork) -> anyhow::Result<()> {
    topology.check_settings(network).map_err(|problem| anyhow!(problem))?;
    crate::cluster::check::check_ipv6(topology, network)?;
    match supervisor::send_command(topology, &SupervisorCommand::AddIpv6Addresses).await {
        Err(error) if error.is::<supervisor::UnknownCommand>() => {
            bail!("the cluster was started by an earlier release: run trierarch stop and trierarch up first")
        }
        outcome => outcome.map(drop),
    }
}

/// Returns the settings with the IPv6 ranges. If they already have those, nothing changes.
fn with_ipv6(mut network: ClusterNetwork, args: &Args) -> anyhow::Result<ClusterNetwork> {
    ensure!(
        network.primary_family() == Family::V4,
        "the cluster was created with IPv6"
    );
    let defaults = networks::defaults(Family::V6);
    for (option, ranges, given, default) in [
        ("--pod-cidr", &mut network.pod_cidrs, args.pod_cidr, defaults.pod_cidrs),
        (
            "--service-cidr",
            &mut network.service_cidrs,
            args.service_cidr,
            defaults.service_cidrs,
        ),
    ] {
        let (ipv4, present) = (Ranges::from(ranges.primary()), ranges.get(Family::V6));
        let given = given.or(present.map(Ranges::from)).unwrap_or(default);
        let ipv6 = given
            .get(Family::V6)
            .with_context(|| format!("{option} {given} is not an IPv6 range, such as {default}"))?;
        let both = ipv4.with(ipv6).map_err(|problem| anyhow!(problem))?;
        ensure!(
            (given == both || given == ipv6.into()) && present.is_none_or(|present| present == ipv6),
            "{option} {given}: the cluster uses {ranges}, which cannot be replaced or reordered"
        );
        *ranges = both;
    }
    // The IPv4 ranges may be from a release that did not check them.
    let [pods, services] =
        [network.pod_cidrs, network.service_cidrs].map(|ranges| ranges.get(Family::V6).map_or(ranges, Ranges::from));
    ClusterNetwork::new(pods, services)
        .validate()
        .map_err(|problem| anyhow!(problem))?;
    Ok(network)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(network: ClusterNetwork, pods: &str) -> anyhow::Result<ClusterNetwork> {
        with_ipv6(
            network,
            &Args {
                pod_cidr: pods.parse().ok(),
                service_cidr: None,
                timeout: Duration::ZERO,
            },
        )
    }

    #[test]
    fn ipv6_is_appended_once_and_nothing_is_replaced() {
        let [ipv4, ipv6] = Family::ALL.map(networks::defaults);
        let both = networks::for_test("10.244.0.0/16,fd01::/56", "10.96.0.0/16,fd00:10:96::/112");
        for (network, pods) in [
            (ipv4, "fd01::/56"),
            (ipv4, "10.244.0.0/16,fd01::/56"),
            (both, "fd01::/56"),
            (both, ""),
        ] {
            assert_eq!(add(network, pods).unwrap(), both);
        }
        for (network, pods, expected) in [
            (ipv4, "10.1.0.0/16", "not an IPv6 range"),
            (ipv4, "fd01::/56,10.244.0.0/16", "reordered"),
            (ipv4, "fd01::/120", "too small"),
            (ipv4, "fd00:10:96::/56", "overlaps"),
            (both, "fd02::/56", "cannot be replaced"),
            (ipv6, "", "created with IPv6"),
        ] {
            let error = add(network, pods).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}

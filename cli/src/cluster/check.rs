//! Preflight checks: find what would prevent a cluster from starting on this host, before anything is created.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use trierarch_api::cluster_network::ClusterNetwork;
use trierarch_network::surroundings::{self, Conflict};
use trierarch_network::{Block, Cidr, Family};

use super::{requirements, simulated};
use crate::cluster::resume::ClusterOverrides;
use crate::cluster::topology::{NETWORKS, PORTS, PREFIX_LENGTH, Topology};
use crate::rootless::ports;

/// The minimum free space on the data directory's file system.
const DISK_FREE_MIN_BYTES: u64 = 512 << 20;

/// This machine lacks something that real nodes need, and simulated ones do not.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct PodsCannotRun(pub(crate) anyhow::Error);

/// Chooses a free network and port for a new cluster, unless the user specified them.
///
/// # Errors
/// Fails if the host's routes cannot be read or every candidate network is in use.
pub fn fill_defaults(overrides: &ClusterOverrides) -> anyhow::Result<ClusterOverrides> {
    let network = match overrides.network {
        Some(network) => network,
        None => {
            let destinations = surroundings::destinations().context("cannot read this machine's routes")?;
            surroundings::free_network(&destinations, &NETWORKS, PREFIX_LENGTH)
                .context("all default cluster networks are in use on this machine: choose a /24 with --network")?
        }
    };
    // A rootless cluster has other candidates: see `ports::assign`.
    let port = match crate::rootless::is_inside() {
        true => overrides.port,
        false => overrides
            .port
            .or_else(|| PORTS.into_iter().find(|port| ports::is_free(*port))),
    };
    Ok(ClusterOverrides {
        network: Some(network),
        port,
        ..overrides.clone()
    })
}

/// Checks for problems that would make the start fail later. No part of this cluster may be running.
///
/// # Errors
/// Returns the first problem found, with advice on how to fix it.
pub fn check(topology: &Topology) -> anyhow::Result<()> {
    if topology.is_simulated() {
        requirements::loopback()?;
        simulated::check(topology)?;
    } else {
        requirements::check()
            .and_then(|()| check_nftables())
            .map_err(PodsCannotRun)?;
    }
    if !ports::is_free(topology.port) {
        bail!(
            "port {} on 127.0.0.1 is taken: choose another with --port",
            topology.port
        );
    }
    if !topology.is_simulated() {
        check_network(topology)?;
    }
    check_disk(topology)
}

fn check_network(topology: &Topology) -> anyhow::Result<()> {
    let destinations = surroundings::destinations().context("cannot read this machine's routes")?;
    if surroundings::has_link(&topology.bridge).context("cannot list this machine's network interfaces")? {
        bail!(
            "network interface {} already exists: a cluster with this name is running from another data directory; choose another --name",
            topology.bridge
        );
    }
    let network = Cidr::new(topology.gateway, PREFIX_LENGTH)
        .context("the cluster network is not a valid CIDR")?
        .masked();
    if let Conflict::Takes(link) = surroundings::conflict(&destinations, network) {
        bail!("network {network} is in use on this machine (link {link}): choose another with --network");
    }
    if topology.settings().has(Family::V6) {
        check_ipv6(topology, &topology.settings())?;
    }
    Ok(())
}

fn check_disk(topology: &Topology) -> anyhow::Result<()> {
    // Use the nearest existing ancestor. The data directory is not created yet, so that a failed check leaves nothing
    // behind.
    let existing = topology
        .data_dir
        .ancestors()
        .find(|path| path.exists())
        .unwrap_or(Path::new("/"));
    let file_system = nix::sys::statvfs::statvfs(existing)
        .with_context(|| format!("cannot read the free disk space of {}", existing.display()))?;
    let free = file_system.blocks_available() * file_system.fragment_size();
    if free < DISK_FREE_MIN_BYTES {
        bail!(
            "{} has {} MiB free, {} MiB are needed: free some space or choose another --data-dir",
            topology.data_dir.display(),
            free >> 20,
            DISK_FREE_MIN_BYTES >> 20
        );
    }
    Ok(())
}

/// Checks that the host has IPv6, and that it does not already use what it must route to the cluster.
///
/// # Errors
/// Returns the first problem found, with advice on how to fix it.
pub fn check_ipv6(topology: &Topology, network: &ClusterNetwork) -> anyhow::Result<()> {
    requirements::families([Family::V6])?;
    let mut destinations = surroundings::destinations_of().context("cannot read this machine's routes")?;
    destinations.retain(|destination| destination.link != topology.bridge);
    let pods = network
        .pod_cidrs
        .iter()
        .find_map(Block::from_net)
        .filter(|_| network.ipv6_routed);
    let subnet = super::addresses::ipv6(topology.gateway).masked();
    for (block, option) in [(subnet, "--network")].into_iter().chain(pods.zip(Some("--pod-cidr"))) {
        if let Conflict::Takes(link) = surroundings::conflict_of(&destinations, block) {
            bail!(
                "network {block} is in use on this machine (link {link}): free it, or create a cluster with another {option}"
            );
        }
    }
    Ok(())
}

/// Checks that nftables is usable on this host.
///
/// # Errors
/// Fails, with advice on how to fix it, if `nft` or kernel support is missing.
pub fn check_nftables() -> anyhow::Result<()> {
    match which("nft") {
        Some(nft) => requirements::nf_tables(&nft),
        None => bail!(
            "the program nft is missing: install it with {}",
            crate::rootless::install_command(&[crate::rootless::Package::Nftables])
        ),
    }
}

/// Finds a program in `PATH`, `/usr/sbin` or `/sbin`.
pub fn which(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .map(|folder| folder.join(program))
        .find(|file| file.is_file())
}

//! A local cluster that needs no privileges. Its masters are real, and listen on loopback addresses. Its nodes are
//! simulated.

pub(crate) mod node;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};

use super::topology::Topology;
use super::{data_dir_option, kept_volumes};

/// The masters' ports. Another program may have taken the usual ones on all addresses of the machine.
pub(super) const API_PORT: u16 = 26443;
pub(super) const PEER_PORT: u16 = 26444;

pub(crate) const NO_POD_NETWORK: &str =
    "simulated nodes have no pod network: omit the options for IPv6, encryption and address ranges";

impl Topology {
    /// Returns whether the masters and nodes use the host's loopback addresses instead of network namespaces.
    pub(crate) fn is_simulated(&self) -> bool {
        self.gateway.is_loopback()
    }
}

/// Returns whether `data_dir` has a simulated cluster.
pub(crate) fn is_in(data_dir: &Path) -> bool {
    matches!(super::load(data_dir), Ok(Some(cluster)) if cluster.is_simulated())
}

/// Returns a loopback network in which no other cluster is running.
pub(crate) fn free_network() -> anyhow::Result<Ipv4Addr> {
    let is_free =
        |second: &u8| (11..=15).all(|last| TcpListener::bind((Ipv4Addr::new(127, *second, 0, last), API_PORT)).is_ok());
    let second = (131..=138).find(is_free).with_context(|| {
        format!(
            "cannot listen on port {API_PORT} in any network from 127.131.0.0 to 127.138.0.0: \
             stop another simulated cluster, or the program that uses this port"
        )
    })?;
    Ok(Ipv4Addr::new(127, second, 0, 0))
}

/// Checks that a simulated cluster can start.
pub(super) fn check(topology: &Topology) -> anyhow::Result<()> {
    ensure!(topology.network_settings.is_none(), NO_POD_NETWORK);
    ensure!(
        !kept_volumes::are_kept(&topology.data_dir),
        "{} holds the volumes of an earlier cluster, which simulated nodes cannot use: choose another --data-dir",
        topology.data_dir.display()
    );

    let addresses = |host| -> [SocketAddr; 2] { [topology.api_address(host), topology.peer_address(host)] };
    for address in topology.active_masters().flat_map(addresses) {
        TcpListener::bind(address)
            .with_context(|| format!("cannot listen on {address}, which another simulated cluster may be using"))?;
    }
    Ok(())
}

/// Adds the command for a simulated cluster to the reason why a real one cannot start, unless `data_dir` has a cluster.
pub(crate) fn offer(cause: anyhow::Error, data_dir: &Path) -> anyhow::Error {
    if !matches!(super::load(data_dir), Ok(None)) {
        return cause;
    }
    anyhow!(
        "{cause:#}\nTo try kubectl, the web UI and elections without running pods, start three real masters with \
         simulated nodes:\n    {} up --simulate{}",
        crate::invocation::program(),
        data_dir_option(data_dir)
    )
}

/// Adds the option that needs no privileges to the reason why an experiment cannot start.
pub(crate) fn offer_loopback(cause: &anyhow::Error) -> anyhow::Error {
    anyhow!("{cause:#}\nWith --loopback, the experiment runs real masters without any privileges.")
}

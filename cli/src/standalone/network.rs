//! The network of standalone containers: a dedicated bridge, one address per container, and published ports. There is
//! one such network per host. It is created for the first container and removed with the last.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};
use trierarch_network::bridge::{Attachment, Bridge};
use trierarch_network::{Cidr, HostPort, NetnsRef, Protocol, firewall, surroundings};
use trierarch_primitives::atomic_file::{self, Durability, Mode};

use super::options::format_port;
use super::published::HostSocket;
use crate::cluster::check::which;
use crate::rootless::{Package, install_command};

const BRIDGE: &str = "tri-run";
/// Candidate subnets. The first one that does not conflict with the host's routes is used. Podman and Docker use
/// similar ranges.
const NETWORKS: [Ipv4Addr; 5] = [
    Ipv4Addr::new(10, 89, 0, 0),
    Ipv4Addr::new(10, 90, 0, 0),
    Ipv4Addr::new(10, 91, 0, 0),
    Ipv4Addr::new(172, 29, 0, 0),
    Ipv4Addr::new(172, 28, 0, 0),
];
const PREFIX_LENGTH: u8 = 16;
/// The directory for state that does not survive a reboot.
const STATE_DIR: &str = "/run/trierarch";

/// The addresses and host ports allocated to containers.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Allocations {
    /// The subnet. Defaults to the first of [`NETWORKS`] in files written by earlier versions.
    #[serde(default = "first_network")]
    network: Ipv4Addr,
    containers: BTreeMap<String, Entry>,
}

fn first_network() -> Ipv4Addr {
    NETWORKS[0]
}

impl Default for Allocations {
    fn default() -> Self {
        Self {
            network: first_network(),
            containers: BTreeMap::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    address: Ipv4Addr,
    ports: Vec<HostPort>,
}

impl Allocations {
    /// Returns the bridge's address with the subnet's prefix length.
    fn gateway(&self) -> anyhow::Result<Cidr> {
        Cidr::new(Ipv4Addr::from(u32::from(self.network) + 1), PREFIX_LENGTH)
            .context("the container network has an invalid subnet")
    }

    /// Returns the lowest unallocated address.
    fn free_address(&self) -> Option<Ipv4Addr> {
        let first = u32::from(self.network) + 2;
        let last = (u32::from(self.network) | ((1 << (32 - PREFIX_LENGTH)) - 1)) - 1;
        (first..=last)
            .map(Ipv4Addr::from)
            .find(|address| !self.containers.values().any(|entry| entry.address == *address))
    }

    /// Returns the container that already publishes this host port.
    fn port_owner(&self, port: &HostPort) -> Option<&str> {
        let is_wildcard = |port: &HostPort| port.host_ip.is_none_or(|ip| ip.is_unspecified());
        let conflicts = |other: &HostPort| {
            (other.protocol, other.host_port) == (port.protocol, port.host_port)
                && (is_wildcard(other) || is_wildcard(port) || other.host_ip == port.host_ip)
        };
        self.containers
            .iter()
            .find(|(_, entry)| entry.ports.iter().any(conflicts))
            .map(|(id, _)| id.as_str())
    }

    /// Returns every published port with the container address that it forwards to.
    fn published(&self) -> Vec<(Ipv4Addr, HostPort)> {
        self.containers
            .values()
            .flat_map(|entry| entry.ports.iter().map(move |port| (entry.address, port.clone())))
            .collect()
    }
}

/// The allocations, under an exclusive file lock.
struct LockedAllocations {
    path: PathBuf,
    allocations: Allocations,
    _lock: File,
}

impl LockedAllocations {
    fn open(dir: &Path) -> anyhow::Result<Self> {
        trierarch_runtime::private::create_dir(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let lock = File::create(dir.join("run-network.lock")).and_then(|file| file.lock().map(|()| file));
        let lock = lock.with_context(|| format!("cannot lock the container network state in {}", dir.display()))?;
        let path = dir.join("run-network.json");
        let stored = match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).with_context(|| format!("{} is corrupt", path.display()))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Allocations::default(),
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        };
        Ok(Self {
            path,
            allocations: stored,
            _lock: lock,
        })
    }

    fn save(&self) -> anyhow::Result<()> {
        let bytes = serde_json::to_vec(&self.allocations)?;
        atomic_file::write(&self.path, &bytes, Mode::Umask, Durability::Unsynced)
            .with_context(|| format!("cannot write {}", self.path.display()))
    }
}

/// Returns the address at which a container with this address reaches the host.
pub fn gateway_of(address: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::from((u32::from(address) & (u32::MAX << (32 - PREFIX_LENGTH))) + 1)
}

fn veth_name(id: &str) -> String {
    format!("tri-r-{}", &id[..id.len().min(8)])
}

/// Returns whether a process on the host already listens on a port that is to be published.
fn is_port_in_use(port: &HostPort) -> bool {
    let address = (port.host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED), port.host_port);
    match port.protocol {
        Protocol::Udp => UdpSocket::bind(address).is_err(),
        _ => TcpListener::bind(address).is_err(),
    }
}

/// Connects a container's network namespace to the bridge, assigns an address and publishes its ports.
///
/// # Errors
/// Fails if a port is in use or the network cannot be configured. The changes are then rolled back.
pub async fn join(id: &str, netns: NetnsRef, ports: &[HostPort]) -> anyhow::Result<Ipv4Addr> {
    if which("nft").is_none() {
        bail!(
            "the container network needs the program nft: use --network none, or run {}",
            install_command(&[Package::Nftables])
        );
    }

    let mut locked = LockedAllocations::open(Path::new(STATE_DIR))?;
    for port in ports {
        if let Some(holder) = locked.allocations.port_owner(port) {
            bail!(
                "cannot publish {}: the port is in use by container {holder}",
                format_port(port)
            );
        }
        if crate::rootless::has_inner_network() {
            // The container's monitor opens the port again, but it cannot report an error.
            HostSocket::open(port).await?;
        } else if is_port_in_use(port) {
            bail!("cannot publish {}: the port is in use on the host", format_port(port));
        }
    }
    if locked.allocations.containers.is_empty()
        && !surroundings::has_link(BRIDGE).context("cannot list the host's network interfaces")?
    {
        let destinations = surroundings::destinations().context("cannot list the host's routes")?;
        let free = surroundings::free_network(&destinations, &NETWORKS, PREFIX_LENGTH);
        locked.allocations.network =
            free.context("all candidate subnets for containers are in use on this host; try --network host")?;
    }
    let address = locked
        .allocations
        .free_address()
        .context("the container network has no free address")?;
    locked.allocations.containers.insert(
        id.to_owned(),
        Entry {
            address,
            ports: ports.to_vec(),
        },
    );
    // Save first, so that a later command can clean up after a crash.
    locked.save()?;
    let setup = async {
        let (gateway, ports) = (locked.allocations.gateway()?, locked.allocations.published());
        let bridge = Bridge::ensure_published(BRIDGE, gateway, ports)
            .await
            .context("cannot create the container bridge")?;
        if let Err(error) = firewall::allow_forwarding(BRIDGE).await {
            // Only warn, because the container may not need external access.
            eprintln!(
                "Warning: containers may be unable to reach other hosts: {:#}",
                anyhow::Error::from(error)
            );
        }
        let attachment = Attachment {
            link: veth_name(id),
            netns,
            interface: "eth0".to_owned(),
            ip: address,
        };
        bridge
            .attach(attachment)
            .await
            .context("cannot connect the container to its network")
    };
    if let Err(error) = setup.await {
        // The cause, such as a kernel without nf_tables, may also make the rollback fail. The address is released
        // anyway, because every later command would otherwise repeat the rollback and fail.
        if let Err(cleanup_error) = disconnect(&mut locked, id).await {
            tracing::warn!(
                container = id,
                error = format!("{cleanup_error:#}"),
                "Could not roll back the container's network"
            );
            locked.save()?;
        }
        return Err(error);
    }
    Ok(address)
}

/// Disconnects a container, and removes the network if it was the last one. Does nothing if the container is not
/// connected.
///
/// # Errors
/// Fails if the network configuration or the state file cannot be changed.
pub async fn leave(id: &str) -> anyhow::Result<()> {
    let mut locked = LockedAllocations::open(Path::new(STATE_DIR))?;
    disconnect(&mut locked, id).await
}

async fn disconnect(locked: &mut LockedAllocations, id: &str) -> anyhow::Result<()> {
    if locked.allocations.containers.remove(id).is_none() {
        return Ok(());
    }
    Bridge::detach(&veth_name(id))
        .await
        .context("cannot remove the container's network interface")?;
    if locked.allocations.containers.is_empty() {
        let rules_removed = firewall::remove_rules(BRIDGE).await;
        let bridge_removed = Bridge::remove(BRIDGE).await;
        rules_removed.context("cannot remove the containers' rules from the host's firewall")?;
        bridge_removed.context("cannot remove the container bridge")?;

        std::fs::remove_file(&locked.path).with_context(|| format!("cannot remove {}", locked.path.display()))?;
        return Ok(());
    }
    Bridge::ensure_published(BRIDGE, locked.allocations.gateway()?, locked.allocations.published())
        .await
        .context("cannot update the container network")?;
    locked.save()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::standalone::options::parse_published_port;

    fn allocations_of(entries: &[(&str, u8, &[&str])]) -> Allocations {
        let entry = |last: u8, ports: &[&str]| Entry {
            address: Ipv4Addr::new(10, 89, 0, last),
            ports: ports
                .iter()
                .map(|port| parse_published_port(port).expect("a port"))
                .collect(),
        };
        Allocations {
            network: first_network(),
            containers: entries
                .iter()
                .map(|(id, last, ports)| ((*id).to_owned(), entry(*last, ports)))
                .collect(),
        }
    }

    #[test]
    fn the_lowest_free_address_is_allocated() {
        assert_eq!(Allocations::default().free_address(), Some(Ipv4Addr::new(10, 89, 0, 2)));
        assert_eq!(
            allocations_of(&[("a", 2, &[]), ("b", 4, &[])]).free_address(),
            Some(Ipv4Addr::new(10, 89, 0, 3))
        );
    }

    #[test]
    fn a_host_port_is_allocated_once() {
        let allocations = allocations_of(&[("a", 2, &["8080:80", "127.0.0.1:9090:90"])]);
        for (port, holder) in [
            ("8080:1", Some("a")),
            ("127.0.0.1:8080:1", Some("a")),
            ("8080:1/udp", None),
            ("9090:1", Some("a")),
            ("127.0.0.2:9090:1", None),
        ] {
            assert_eq!(
                allocations.port_owner(&parse_published_port(port).expect("a port")),
                holder,
                "{port}"
            );
        }
        assert_eq!(allocations.published().len(), 2);
    }

    #[test]
    fn allocations_are_saved_and_reloaded() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut locked = LockedAllocations::open(dir.path()).expect("opened");
        locked.allocations = allocations_of(&[("a", 2, &["53:53/udp"])]);
        locked.save().expect("saved");
        drop(locked);
        assert_eq!(
            LockedAllocations::open(dir.path()).expect("opened").allocations,
            allocations_of(&[("a", 2, &["53:53/udp"])])
        );
    }

    #[test]
    fn link_names_fit_the_kernel_length_limit() {
        assert_eq!(veth_name("0123456789ab"), "tri-r-01234567");
        assert!(veth_name("0123456789ab").len() <= 15);
    }
}

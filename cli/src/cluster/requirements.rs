//! Checks the host capabilities that every cluster needs and that a container or a restricted shell may lack. Each one
//! is probed without leaving anything behind.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail};
use nix::sched::{CloneFlags, unshare};
use trierarch_network::Family;

use crate::cluster::{cgroup, open_files};

/// The timeout for a loopback connection, which either succeeds immediately or never.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Checks network namespaces, cgroups, the open file limit and the loopback interface.
///
/// # Errors
/// Returns the first missing requirement, with advice on how to fix it.
pub fn check() -> anyhow::Result<()> {
    if let Err(error) = network_namespace() {
        bail!(
            "cannot create the network namespaces that masters and nodes need ({error}): start this container with --privileged"
        );
    }
    cgroup::check()?;
    open_files::check()?;
    loopback()
}

/// Checks that the loopback interface is up.
pub(super) fn loopback() -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").context("cannot listen on 127.0.0.1")?;
    if TcpStream::connect_timeout(&listener.local_addr()?, TIMEOUT).is_err() {
        bail!("cannot connect to 127.0.0.1: bring up the loopback interface with ip link set lo up");
    }
    Ok(())
}

/// Checks that the host has not disabled one of these families.
///
/// # Errors
/// Fails with advice on how to enable IPv6.
pub fn families(families: impl IntoIterator<Item = Family>) -> anyhow::Result<()> {
    if families.into_iter().all(|family| family == Family::V4) {
        return Ok(());
    }
    let advice = match std::fs::read("/proc/thread-self/net/if_inet6") {
        Err(_) => "remove ipv6.disable=1 from the kernel's command line and reboot, or run modprobe ipv6",
        Ok(addresses) if addresses.is_empty() => {
            "run sysctl net.ipv6.conf.all.disable_ipv6=0, and remove that setting from /etc/sysctl.d"
        }
        Ok(_) => return Ok(()),
    };
    bail!("the cluster needs IPv6, which is disabled on this machine: {advice}")
}

/// Checks that the kernel supports nftables.
///
/// # Errors
/// Fails, with advice on how to fix it, if `nft list tables` fails.
pub fn nf_tables(nft: &Path) -> anyhow::Result<()> {
    let output = Command::new(nft)
        .args(["list", "tables"])
        .output()
        .with_context(|| format!("cannot run {}", nft.display()))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!(
            "this kernel has no nf_tables ({}): try modprobe nf_tables, on the host if this is a container",
            stderr.trim()
        );
    }
    Ok(())
}

/// Tries to create a network namespace, in a thread that exits immediately.
fn network_namespace() -> nix::Result<()> {
    std::thread::spawn(|| unshare(CloneFlags::CLONE_NEWNET))
        .join()
        .unwrap_or(Err(nix::Error::EAGAIN))
}

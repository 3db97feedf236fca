//! Lets a node's traffic through the firewall of its host, such as that of Docker, ufw or firewalld.
//!
//! A drop in any chain is final, so each chain that refuses packets by default needs a rule of ours. That rule only
//! accepts a mark and never changes. Our own table decides which packets carry the mark while they pass those chains.
//! On a host without such a chain, nothing is added.

mod chains;
mod placement;
mod table;

use std::io;
use std::os::fd::AsFd as _;

use ipnet::IpNet;
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;
use tokio::io::Interest;
use tokio::sync::watch;

use self::table::TABLE;
pub use self::table::{Cluster, Traffic};
use crate::Family;
use crate::address::nft_family;
use crate::firewall::{
    DEBOUNCE_DELAY, FIREWALLD, NFTABLES_CHANGES, POLL_INTERVAL, TRUSTED_ZONE_OPTION, has_legacy_filter,
};
use crate::nft::{self, NftError};

pub use crate::deprecated::node_firewall::*;

/// Adds or repairs the rules, and returns whether the host needs any. This call blocks.
///
/// # Errors
/// Returns an error if the rules cannot be listed or a chain cannot be changed. The other chains are still updated.
pub fn open_for(traffic: &Traffic) -> Result<bool, NftError> {
    let tables = nft::list(&["list", "tables"])?;
    let mut outcome = Ok(false);
    for &(pods, services) in &traffic.ranges {
        outcome =
            open_family(&tables, pods, &traffic.text(pods, services)).and_then(|is_needed| Ok(outcome? || is_needed));
    }
    // The cluster loses a family when an earlier backup is restored.
    for family in Family::ALL {
        if has_table(&tables, family) && traffic.ranges.iter().all(|(pods, _)| Family::of(pods.addr()) != family) {
            outcome = close_family(&tables, family, None).and(outcome);
        }
    }
    outcome
}

fn open_family(tables: &str, pods: IpNet, script: &str) -> Result<bool, NftError> {
    let family = Family::of(pods.addr());
    let chains = chains::list(tables, family)?;
    let is_needed = chains.iter().any(|chain| chain.place.is_some());
    if is_needed {
        nft::load(script)?;
    }
    let mut outcome = Ok(is_needed);
    for chain in chains.iter().filter(|chain| !chain.is_locked_by_firewalld()) {
        outcome = chain.put_rule(chain.place, family).and(outcome);
    }
    if chains.iter().any(chains::Chain::is_locked_by_firewalld) && trusted_zone("query", pods, &[]).is_err() {
        trusted_zone("add", pods, &[])?;
        tracing::warn!(
            "Added the pod network to the trusted zone, because firewalld has locked its rules; \
             add the cluster's machines too, or set NftablesTableOwner=no in firewalld.conf"
        );
    }
    if !is_needed && has_table(tables, family) {
        nft::remove_table_of(family, TABLE)?;
    }
    outcome
}

/// Removes what [`open_for`] added. Needs no saved state and is idempotent. This call blocks.
///
/// # Errors
/// Returns an error if the rules cannot be listed or removed.
pub fn close_for(pod_ranges: &[IpNet]) -> Result<(), NftError> {
    let tables = nft::list(&["list", "tables"])?;
    for family in Family::ALL {
        let pods = pod_ranges
            .iter()
            .copied()
            .find(|range| Family::of(range.addr()) == family);
        // The caller may not know that the cluster has gained a family.
        if pods.is_some() || has_table(&tables, family) {
            close_family(&tables, family, pods)?;
        }
    }
    Ok(())
}

fn has_table(tables: &str, family: Family) -> bool {
    tables.contains(&format!("table {} {TABLE}", nft_family(family)))
}

fn close_family(tables: &str, family: Family, pods: Option<IpNet>) -> Result<(), NftError> {
    let chains = chains::list(tables, family)?;
    chains.iter().try_for_each(|chain| chain.put_rule(None, family))?;
    if !has_table(tables, family) {
        return Ok(());
    }
    // A permanent entry is the administrator's.
    if chains.iter().any(chains::Chain::is_locked_by_firewalld)
        && let Some(pods) = pods.or_else(|| loaded_pod_range(family))
        && trusted_zone("query", pods, &[]).is_ok()
        && trusted_zone("query", pods, &["--permanent"]).is_err()
    {
        trusted_zone("remove", pods, &[])?;
    }
    nft::remove_table_of(family, TABLE)
}

/// Reads the pod range from our table, whose first forwarding rule begins with it.
fn loaded_pod_range(family: Family) -> Option<IpNet> {
    let chain = nft::list(&["list", "chain", nft_family(family), TABLE, "forward"]).ok()?;
    chain.split_whitespace().find_map(|word| word.parse().ok())
}

fn trusted_zone(verb: &str, source: IpNet, options: &[&str]) -> Result<String, NftError> {
    let action = format!("--{verb}-source={}", source.trunc());
    nft::run(FIREWALLD, &[options, &[TRUSTED_ZONE_OPTION, &action]].concat(), "")
}

/// Calls [`open_for`] whenever the cluster or another program's rules change, until the sender is dropped.
///
/// # Errors
/// Returns an error if nftables' notifications cannot be received.
pub async fn maintain_for(mut cluster: watch::Receiver<impl Clone + Into<Traffic>>) -> io::Result<()> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.add_membership(NFTABLES_CHANGES)?;
    socket.set_non_blocking(true)?;
    // A duplicate of the socket, in a type that Tokio can wait for.
    let readiness = tokio::net::UdpSocket::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    let foreign_change = || {
        drain(&socket)
            .then_some(true)
            .ok_or(io::Error::from(io::ErrorKind::WouldBlock))
    };
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    poll.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut last_problem = None;
    loop {
        drain(&socket);
        let wanted: Traffic = cluster.borrow_and_update().clone().into();
        let families = Vec::from_iter(wanted.ranges.iter().map(|(pods, _)| Family::of(pods.addr())));
        let outcome = tokio::task::spawn_blocking(move || open_for(&wanted)).await?;
        let problem = outcome.as_ref().err().map(ToString::to_string);
        if problem.is_some() && problem != last_problem {
            tracing::warn!(
                problem,
                "Could not update the host's firewall; pod traffic may be dropped"
            );
        }
        last_problem = problem;
        poll.reset();
        let mut is_due = false;
        while !is_due {
            is_due = tokio::select! {
                changed = cluster.changed() => match changed {
                    Ok(()) => !matches!(outcome, Ok(false)),
                    Err(_) => return Ok(()),
                },
                changed = readiness.async_io(Interest::READABLE, foreign_change) => changed?,
                _ = poll.tick() => outcome.is_err() || families.iter().copied().any(has_legacy_filter),
            };
        }
        tokio::time::sleep(DEBOUNCE_DELAY).await;
    }
}

/// Reads the pending notifications, and returns whether any may concern another program's table.
fn drain(socket: &Socket) -> bool {
    /// `NFT_MSG_NEWGEN` of the nftables subsystem, which ends each transaction.
    const NEW_GENERATION: [u8; 2] = 0x0a0f_u16.to_ne_bytes();
    // The first attribute of every other message is the name of its table.
    let is_ours = |message: &&[u8]| {
        message[4..6] == NEW_GENERATION || message.get(24..).is_some_and(|name| name.starts_with(b"trierarch"))
    };
    let (mut buffer, mut is_foreign) = ([0_u8; 8192], false);
    loop {
        match socket.recv(&mut &mut buffer[..], 0) {
            Ok(length) => {
                is_foreign |= !crate::netlink::split(&buffer[..length]).is_ok_and(|all| all.iter().all(is_ours))
            }
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => is_foreign = true,
            Err(_) => return is_foreign,
        }
    }
}

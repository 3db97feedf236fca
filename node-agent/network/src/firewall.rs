//! Rules in the host's firewall that allow traffic forwarded from a network interface (a "link", such as the nodes'
//! bridge), and the replies to it.
//!
//! Docker and ufw block forwarding with the policy of the iptables `FORWARD` chain, and firewalld with a rule at the
//! end of its own chain. A drop in any of these chains is final, so an accept rule in our own table is not enough: it
//! must be inserted into each of them. Docker, libvirt and flannel insert their rules there too. New inbound
//! connections to the link are still subject to the firewall, except on published ports.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use netlink_sys::protocols::NETLINK_NETFILTER;

use crate::Family;
use crate::address::nft_family;
use crate::netlink::{ChangeMonitor, NetlinkError};
use crate::nft::{self, NftError};

pub use crate::deprecated::firewall::*;

/// The delay after a change notification, because other programs change their rules in several steps.
pub(crate) const DEBOUNCE_DELAY: Duration = Duration::from_secs(1);
/// The interval between checks. Legacy iptables sends no change notifications.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The netlink multicast group for nftables changes: `NFNLGRP_NFTABLES` from linux/netfilter/nfnetlink.h.
pub(crate) const NFTABLES_CHANGES: u32 = 7;

/// The firewalld client, and the option for the zone that accepts all traffic.
pub(crate) const FIREWALLD: &str = "firewall-cmd";
pub(crate) const TRUSTED_ZONE_OPTION: &str = "--zone=trusted";

/// An error from reading or changing the host's firewall.
#[derive(Debug, thiserror::Error)]
pub enum FirewallError {
    #[error("cannot list the host's firewall rules")]
    Look(#[source] NftError),
    #[error("cannot update the rules for {link} in chain {chain} of the host's firewall")]
    Open {
        link: String,
        chain: String,
        source: NftError,
    },
    #[error("cannot watch the host's firewall for changes")]
    Watch(#[source] NetlinkError),
    #[error("network task panicked or was cancelled")]
    Task(#[from] tokio::task::JoinError),
}

/// A chain that filters forwarded packets.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Chain {
    /// Such as `ip filter FORWARD`.
    name: String,
    drops_by_default: bool,
}

/// Allows traffic from the interface, replies to it, and connections to its published ports, in every chain that may
/// block them. Idempotent.
///
/// # Errors
/// Returns an error if the rules cannot be listed, or if a chain cannot be changed. In the second case the other chains
/// are still updated.
pub async fn allow_forwarding(link: &str) -> Result<(), FirewallError> {
    allow_forwarding_of(Family::V4, link).await
}

/// Like [`allow_forwarding`], for one family. Chains that filter both families are updated with IPv4, which a bridge
/// always has.
///
/// # Errors
/// Returns the same errors as [`allow_forwarding`].
pub async fn allow_forwarding_of(family: Family, link: &str) -> Result<(), FirewallError> {
    let link = link.to_owned();
    tokio::task::spawn_blocking(move || allow_forwarding_blocking(family, &link)).await?
}

/// Removes the rules that [`allow_forwarding_of`] added for any family.
///
/// # Errors
/// Returns an error if the rules cannot be listed or removed.
pub async fn remove_rules(link: &str) -> Result<(), FirewallError> {
    let link = link.to_owned();
    tokio::task::spawn_blocking(move || remove_rules_blocking(&link)).await?
}

/// Restores the rules whenever another program changes the firewall, for example when Docker starts after the cluster.
/// Returns only on error.
///
/// The rules are those of [`allow_forwarding_of`].
///
/// # Errors
/// Returns an error if subscribing to nftables change notifications fails.
pub async fn maintain_rules_of(family: Family, link: &str) -> Result<std::convert::Infallible, FirewallError> {
    let changes =
        Arc::new(ChangeMonitor::subscribe(NETLINK_NETFILTER, &[NFTABLES_CHANGES]).map_err(FirewallError::Watch)?);
    let mut last_reported = String::new();
    loop {
        let problem = allow_forwarding_of(family, link)
            .await
            .err()
            .map(|error| format!("{:#}", ErrorWithSources(&error)))
            .unwrap_or_default();
        if !problem.is_empty() && problem != last_reported {
            tracing::warn!(
                problem,
                "Cannot update the host's firewall; traffic from the nodes to other hosts may be dropped"
            );
        }
        last_reported = problem;
        let monitor = Arc::clone(&changes);
        tokio::task::spawn_blocking(move || monitor.wait(POLL_INTERVAL)).await?;
        tokio::time::sleep(DEBOUNCE_DELAY).await;
        changes.drain();
    }
}

/// Displays an error followed by its sources.
struct ErrorWithSources<'a>(&'a dyn std::error::Error);

impl std::fmt::Display for ErrorWithSources<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)?;
        let mut source = self.0.source();
        while let Some(cause) = source {
            write!(f, ": {cause}")?;
            source = cause.source();
        }
        Ok(())
    }
}

fn allow_forwarding_blocking(family: Family, link: &str) -> Result<(), FirewallError> {
    let mut last_error = None;
    for chain in forward_chains(family, &nft::list(&["list", "chains"]).map_err(FirewallError::Look)?) {
        let rules = nft::list(&["-a", "list", "chain", &chain.name]).map_err(FirewallError::Look)?;
        if !own_rule_handles(&rules, link).is_empty() || !(chain.drops_by_default || has_rules(&rules)) {
            continue;
        }
        let outcome = match iptables_program_for(family, &chain.name) {
            Some(program) => {
                nft::run(program, &["--noflush", "--wait", "5"], &iptables_rules(link, "-I")).map(|_nothing| ())
            }
            None => nft::load(&nft_rules(&chain.name, link)).or_else(|nft_error| {
                match chain.name.starts_with("inet firewalld ") {
                    true => add_to_trusted_zone(link).map_err(|_no_better| nft_error),
                    false => Err(nft_error),
                }
            }),
        };
        last_error = outcome
            .err()
            .map(|source| FirewallError::Open {
                link: link.to_owned(),
                chain: chain.name,
                source,
            })
            .or(last_error);
    }
    if has_legacy_filter(family) {
        // A dry run of the deletion succeeds only if the rules exist.
        let program = legacy_restore_program(family);
        let rules_exist = nft::run(
            program,
            &["--noflush", "--test", "--wait", "5"],
            &iptables_rules(link, "-D"),
        )
        .is_ok();
        if !rules_exist {
            let result = nft::run(program, &["--noflush", "--wait", "5"], &iptables_rules(link, "-I"));
            let update_error = |source| FirewallError::Open {
                link: link.to_owned(),
                chain: "FORWARD".to_owned(),
                source,
            };
            last_error = result.err().map(update_error).or(last_error);
        }
    }
    last_error.map_or(Ok(()), Err)
}

fn remove_rules_blocking(link: &str) -> Result<(), FirewallError> {
    let mut text = String::new();
    let chains = nft::list(&["list", "chains"]).map_err(FirewallError::Look)?;
    for chain in Family::ALL
        .into_iter()
        .flat_map(|family| forward_chains(family, &chains))
    {
        let rules = nft::list(&["-a", "list", "chain", &chain.name]).map_err(FirewallError::Look)?;
        for handle in own_rule_handles(&rules, link) {
            let _ = writeln!(text, "delete rule {} handle {handle}", chain.name);
        }
    }
    if is_trusted(link) {
        let _gone = nft::run(
            FIREWALLD,
            &[TRUSTED_ZONE_OPTION, &format!("--remove-interface={link}")],
            "",
        );
    }
    let update_error = |source| FirewallError::Open {
        link: link.to_owned(),
        chain: "FORWARD".to_owned(),
        source,
    };
    if !text.is_empty() {
        nft::load(&text).map_err(update_error)?;
    }
    for family in Family::ALL.into_iter().filter(|family| has_legacy_filter(*family)) {
        // The rules may already be gone.
        let _gone = nft::run(
            legacy_restore_program(family),
            &["--noflush", "--wait", "5"],
            &iptables_rules(link, "-D"),
        );
    }
    Ok(())
}

/// Adds the link to firewalld's trusted zone. Newer firewalld versions lock the firewalld table against other programs.
fn add_to_trusted_zone(link: &str) -> Result<(), NftError> {
    if is_trusted(link) {
        return Ok(());
    }
    nft::run(
        FIREWALLD,
        &[TRUSTED_ZONE_OPTION, &format!("--change-interface={link}")],
        "",
    )
    .map(|_nothing| ())
}

fn is_trusted(link: &str) -> bool {
    nft::find(FIREWALLD).is_some()
        && nft::run(
            FIREWALLD,
            &[TRUSTED_ZONE_OPTION, &format!("--query-interface={link}")],
            "",
        )
        .is_ok()
}

/// Parses the output of `nft list chains` and returns the chains of other programs that filter forwarded packets.
fn forward_chains(family: Family, text: &str) -> Vec<Chain> {
    let kinds: &[&str] = family.select(&["ip ", "inet "], &["ip6 "]);
    let (mut table, mut chain, mut found) = ("", "", Vec::new());
    for line in text.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("table ") {
            table = name.trim_end_matches(['{', ' ']);
        } else if let Some(name) = line.strip_prefix("chain ") {
            chain = name.trim_end_matches(['{', ' ']);
        } else if line.starts_with("type filter hook forward ")
            && kinds.iter().any(|kind| table.starts_with(kind))
            && !table.contains(" trierarch")
        {
            found.push(Chain {
                name: format!("{table} {chain}"),
                drops_by_default: line.contains("policy drop"),
            });
        }
    }
    found
}

/// Returns the handles of this module's rules in the output of `nft -a list chain`.
fn own_rule_handles(rules: &str, link: &str) -> Vec<u64> {
    let name = format!("\"{link}\"");
    let lines = rules
        .lines()
        .filter(|line| line.contains(&name) && line.contains("accept"));
    lines
        .filter_map(|line| line.rsplit_once("# handle ")?.1.trim().parse().ok())
        .collect()
}

fn has_rules(rules: &str) -> bool {
    let is_rule = |line: &str| line.contains("# handle ") && !line.starts_with("table ") && !line.starts_with("chain ");
    rules.lines().map(str::trim).any(is_rule)
}

fn nft_rules(chain: &str, link: &str) -> String {
    format!(
        "insert rule {chain} oifname \"{link}\" ct state established,related accept\n\
         insert rule {chain} oifname \"{link}\" ct status dnat accept\n\
         insert rule {chain} iifname \"{link}\" accept\n"
    )
}

/// Like [`nft_rules`], but in the format of `iptables-restore`.
fn iptables_rules(link: &str, action: &str) -> String {
    format!(
        "*filter\n\
         {action} FORWARD -o {link} -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT\n\
         {action} FORWARD -i {link} -j ACCEPT\n\
         COMMIT\n"
    )
}

/// Returns the iptables program to use if iptables manages the chain. Such a chain must be changed through iptables,
/// because rules added with nft could make iptables reject the table.
fn iptables_program_for(family: Family, chain: &str) -> Option<&'static str> {
    let program = family
        .select(
            ["iptables-nft-restore", "iptables-restore"],
            ["ip6tables-nft-restore", "ip6tables-restore"],
        )
        .into_iter()
        .find(|program| nft::find(program).is_some());
    program.filter(|_| chain.strip_suffix(" filter FORWARD") == Some(nft_family(family)))
}

/// Returns whether legacy iptables has a filter table in this namespace. `nft` does not show those rules.
pub(crate) fn has_legacy_filter(family: Family) -> bool {
    std::fs::read_to_string(format!("/proc/thread-self/net/{}_tables_names", nft_family(family)))
        .is_ok_and(|names| names.lines().any(|name| name == "filter"))
}

fn legacy_restore_program(family: Family) -> &'static str {
    let legacy = family.select("iptables-legacy-restore", "ip6tables-legacy-restore");
    nft::find(legacy).map_or(family.select("iptables-restore", "ip6tables-restore"), |_| legacy)
}

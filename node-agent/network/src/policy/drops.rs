//! Records the packets that policies drop, in one small nftables set for each isolated pod and direction.
//!
//! Only packets that are about to be dropped update a set. The verdict is a separate rule, so it also applies when the
//! set is full. A set is named after the pod's attachment, so the next pod with the same address gets a new one.

use std::collections::{BTreeSet, HashMap};
use std::net::Ipv4Addr;

use serde_json::Value;

use super::{Direction, TABLE, TableOf, hashed_name};
use crate::Address;
use crate::nft::{self, NftError};

pub use crate::deprecated::policy_drops::*;

pub(super) const SET_PREFIX: &str = "drops";
const RETENTION_SECONDS: u64 = 600;

/// The dropped packets that have the same peer and port.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DroppedOf<A> {
    pub peer: A,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: &'static str,
    pub port: u16,
    /// The destination before this node translated it.
    pub original_address: A,
    pub packets: u64,
    /// The age of the latest packet.
    pub seconds_ago: u64,
}

pub type Dropped = DroppedOf<Ipv4Addr>;

impl<A: Address> TableOf<A> {
    /// Returns a copy that also records what it drops. `attachments` maps the pods' addresses to the IDs of their
    /// attachments. A kernel without dynamic sets rejects the copy.
    pub fn recording_drops(&self, attachments: &HashMap<A, String>) -> Self {
        let mut table = self.clone();
        for entry @ (direction, pod, chain) in &self.isolated {
            let Some(attachment) = attachments.get(pod) else {
                continue;
            };
            let Some(mut rules) = table.chains.remove(chain) else {
                continue;
            };
            let (set, peer) = (set_name(*direction, attachment), direction.peer::<A>());
            let key = format!("{peer} . meta l4proto . th dport . ct original {} daddr", A::NFT);
            let verdict = rules.pop();
            rules.push(format!(
                "meta l4proto {{ 6, 17, 132 }} update @{set} {{ {key} counter }}"
            ));
            rules.extend(verdict);
            let chain = table.add_chain(rules);
            table.sets.insert(set, BTreeSet::new());
            table.isolated.remove(entry);
            table.isolated.insert((*direction, *pod, chain));
        }
        table
    }
}

/// Returns the properties of a set. By default, the kernel would look for expired elements every second.
pub(super) fn set_properties(address: &str) -> String {
    format!(
        "type {address} . inet_proto . inet_service . {address}; flags dynamic, timeout; \
         timeout {RETENTION_SECONDS}s; gc-interval 120s; size 64;"
    )
}

fn set_name(direction: Direction, attachment: &str) -> String {
    hashed_name(SET_PREFIX, &format!("{direction:?} {attachment}"))
}

/// Reads what a table that this process has loaded has recently dropped for an attachment. This call blocks.
///
/// # Errors
/// Returns an error if the pod is not isolated in this direction, or its drops are not recorded.
pub fn read_family<A: Address>(direction: Direction, attachment: &str) -> Result<Vec<DroppedOf<A>>, NftError> {
    let set = set_name(direction, attachment);
    nft::list(&["-j", "-p", "list", "set", A::NFT, TABLE, &set]).map(|listing| parse(&listing))
}

fn parse<A: Address>(listing: &str) -> Vec<DroppedOf<A>> {
    let listing: Value = serde_json::from_str(listing).unwrap_or_default();
    let objects = listing["nftables"].as_array().into_iter().flatten();
    let elements = objects.filter_map(|object| object["set"]["elem"].as_array()).flatten();
    elements.filter_map(|element| parse_element(&element["elem"])).collect()
}

fn parse_element<A: Address>(element: &Value) -> Option<DroppedOf<A>> {
    let key = &element["val"]["concat"];
    Some(DroppedOf {
        peer: key[0].as_str()?.parse().ok()?,
        protocol: match key[1].as_u64()? {
            6 => "TCP",
            17 => "UDP",
            _ => "SCTP",
        },
        port: u16::try_from(key[2].as_u64()?).ok()?,
        original_address: key[3].as_str()?.parse().ok()?,
        packets: element["counter"]["packets"].as_u64()?,
        seconds_ago: RETENTION_SECONDS.saturating_sub(element["expires"].as_u64()? + 1),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::Table;

    const POD: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

    fn recording(attachment: &str) -> Table {
        let mut table = Table::default();
        table.isolate(Direction::Egress, POD, &BTreeSet::new());
        table.recording_drops(&[(POD, attachment.to_owned())].into())
    }

    #[test]
    fn the_verdict_is_a_separate_rule_after_the_record() {
        let table = recording("a");
        let rules = &table.chains[&table.isolated.first().unwrap().2];
        assert!(rules[2].contains("update @drops-") && rules[2].ends_with("counter }"));
        assert_eq!(rules[3..], ["drop"]);
    }

    #[test]
    fn the_next_pod_with_the_address_gets_a_new_set() {
        assert_eq!(recording("a").changes(Some(&recording("a"))), "");
        let script = recording("b").changes(Some(&recording("a")));
        for (verb, attachment) in [("add", "b"), ("delete", "a")] {
            let line = format!("{verb} set ip {TABLE} {}", set_name(Direction::Egress, attachment));
            assert!(script.contains(&line), "{script}");
        }
    }

    #[test]
    fn a_listing_is_parsed() {
        let listing = r#"{"nftables": [{"metainfo": {}}, {"set": {"elem": [{"elem": {"expires": 589,
            "val": {"concat": ["10.0.0.2", 6, 8080, "10.96.0.7"]}, "counter": {"packets": 2, "bytes": 120}}}]}}]}"#;
        let expected = Dropped {
            peer: POD,
            protocol: "TCP",
            port: 8080,
            original_address: Ipv4Addr::new(10, 96, 0, 7),
            packets: 2,
            seconds_ago: 10,
        };
        assert_eq!(parse(listing), [expected]);
    }
}

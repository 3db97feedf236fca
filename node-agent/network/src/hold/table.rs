//! The nftables table that logs packets for Services that scale to zero. It does not depend on their endpoints, so
//! scaling does not change it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use crate::nft::{self, NftError};
use crate::services::rules::Target;

pub(crate) const TABLE: &str = "trierarch-hold";
pub(super) const GROUP: u16 = 6443;
/// The mark of a released packet, which is not held a second time.
pub(crate) const RELEASED_MARK: u32 = 0x2000;

/// The Service of each address, as `NAMESPACE/NAME`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Table(pub BTreeMap<Target, String>);

impl Table {
    /// Replaces the kernel's table, or removes it if this one is empty. This call blocks.
    ///
    /// # Errors
    /// Returns an error if `nft` fails. The rules are then unchanged.
    pub fn load(&self) -> Result<(), NftError> {
        if self.0.is_empty() {
            nft::remove_table(TABLE)
        } else {
            nft::load(&self.text())
        }
    }

    fn text(&self) -> String {
        let mut text = format!("add table ip {TABLE}\ndelete table ip {TABLE}\ntable ip {TABLE} {{\n");
        for map in ["held", "used"] {
            let elements = self.0.iter().map(|((address, protocol, port), service)| {
                format!("{address} . {} . {port} : goto {map}-{service}", protocol.name())
            });
            let elements = Vec::from_iter(elements).join(", ");
            let _ = writeln!(
                text,
                "map {map} {{ type ipv4_addr . inet_proto . inet_service : verdict; elements = {{ {elements} }}; }}"
            );
        }
        for service in BTreeSet::from_iter(self.0.values()) {
            // The longest names fill the prefix, so the separator tells the two kinds of event apart.
            let (log, held) = (
                format!("log group {GROUP} queue-threshold 1 prefix"),
                service.replace('/', "!"),
            );
            let _ = writeln!(
                text,
                "chain used-{service} {{ limit rate 4/second burst 1 packets {log} \"{service}\"; }}
                 chain held-{service} {{ jump screen; limit rate 256/second burst 256 packets {log} \"{held}\"; drop; }}"
            );
        }
        // Routing would drop forged sources, but it comes later, and a released packet has lost its input link.
        let hold = "ct state new ct status & dnat == 0 ip daddr . meta l4proto . th dport vmap @held";
        let _ = write!(
            text,
            "chain screen {{ meta mark & {RELEASED_MARK} != 0 drop; tcp flags & (syn | ack) != syn reject with tcp reset; }}
             chain arriving {{
                 type filter hook prerouting priority -85
                 ct state != new accept
                 iifname \"tri*\" iifname != \"{tunnel}\" fib saddr . iif oif missing accept
                 {hold}
             }}
             chain sent {{ type filter hook output priority -85; {hold}; }}
             chain translated {{
                 type filter hook postrouting priority 0
                 ct status dnat meta l4proto {{ tcp, udp, sctp }} \
                 ct original ip daddr . meta l4proto . ct original proto-dst vmap @used
             }}
             }}\n",
            tunnel = crate::apply::TUNNEL,
        );
        text
    }
}

/// Returns whether the packet with this log prefix was dropped, and its Service.
pub(super) fn parse_prefix(prefix: &str) -> (bool, String) {
    (prefix.contains('!'), prefix.replace('!', "/"))
}

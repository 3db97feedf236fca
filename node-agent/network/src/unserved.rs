//! Rejects the packets for a floating address that no Service rule has translated. The address is on no interface, so
//! the node would otherwise forward them back to the network.

use std::net::Ipv4Addr;

use crate::nft::{self, NftError};

pub(crate) const TABLE: &str = "trierarch-unserved";

/// Replaces the addresses. Without any, the table is removed.
///
/// # Errors
/// Returns an error if `nft` fails. Nothing is changed in that case.
pub fn reject(addresses: &[Ipv4Addr]) -> Result<(), NftError> {
    if addresses.is_empty() {
        return nft::remove_table(TABLE);
    }
    let list = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(", ");
    // The chains run after destination NAT. An invalid packet is not translated although its connection may be, and a
    // reset would end that connection.
    let chains = ["prerouting", "output"].map(|hook| {
        format!(
            "\tchain {hook} {{\n\
             \t\ttype filter hook {hook} priority -80\n\
             \t\tip daddr != {{ {list} }} accept\n\
             \t\tfib daddr type local accept\n\
             \t\tct state invalid drop\n\
             \t\tct direction reply accept\n\
             \t\tmeta l4proto tcp reject with tcp reset\n\
             \t\treject\n\
             \t}}\n"
        )
    });
    nft::load(&format!(
        "add table ip {TABLE}\ndelete table ip {TABLE}\ntable ip {TABLE} {{\n{}}}\n",
        chains.concat()
    ))
}

/// Returns whether the kernel has the table.
pub fn is_loaded() -> bool {
    nft::list(&["list", "table", "ip", TABLE]).is_ok()
}

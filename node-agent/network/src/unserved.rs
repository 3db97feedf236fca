//! Rejects the packets for a floating address that no Service rule has translated. The address is on no interface, so
//! the node would otherwise forward them back to the network.

use crate::address::{AnyAddress, Family, nft_family};
use crate::nft::{self, NftError};

pub use crate::deprecated::unserved::*;

pub(crate) const TABLE: &str = "trierarch-unserved";

/// Replaces the addresses in the table of `family`. Without any, the table is removed.
///
/// Addresses of the other family are ignored.
///
/// # Errors
/// Returns an error if `nft` fails. Nothing is changed in that case.
pub fn reject_of(family: Family, addresses: &[impl AnyAddress]) -> Result<(), NftError> {
    let addresses = addresses.iter().filter(|address| Family::of(**address) == family);
    let (ip, list) = (
        nft_family(family),
        Vec::from_iter(addresses.map(ToString::to_string)).join(", "),
    );
    if list.is_empty() {
        return nft::remove_table_of(family, TABLE);
    }
    // A neighbour confirms its cache entry with a unicast solicitation, which the address's holder reads from a packet
    // socket. It must not also get an error.
    let discovery = family.select("", "\t\ticmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } drop\n");
    // The chains run after destination NAT. An invalid packet is not translated although its connection may be, and a
    // reset would end that connection.
    let chains = ["prerouting", "output"].map(|hook| {
        format!(
            "\tchain {hook} {{\n\
             \t\ttype filter hook {hook} priority -80\n\
             \t\t{ip} daddr != {{ {list} }} accept\n\
             \t\tfib daddr type local accept\n\
             {discovery}\
             \t\tct state invalid drop\n\
             \t\tct direction reply accept\n\
             \t\tmeta l4proto tcp reject with tcp reset\n\
             \t\treject\n\
             \t}}\n"
        )
    });
    nft::load(&format!(
        "add table {ip} {TABLE}\ndelete table {ip} {TABLE}\ntable {ip} {TABLE} {{\n{}}}\n",
        chains.concat()
    ))
}

/// Returns whether the kernel has the table for a family.
pub fn is_loaded_of(family: Family) -> bool {
    nft::list(&["list", "table", nft_family(family), TABLE]).is_ok()
}

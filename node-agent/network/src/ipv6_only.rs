//! Finds the sockets on `::` that refuse IPv4, which `/proc/net` does not show. `Spec:` sock_diag(7).

use std::collections::BTreeMap;
use std::io;

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST};

use crate::netlink::{self, Netlink, attributes};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const INET_DIAG_SKV6ONLY: u16 = 11;
const TCP_LISTEN: u32 = 10;
/// The size of the netlink header and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
const SOCKETS_MAX: usize = 1024;

/// Returns the TCP ports of the calling thread's namespace whose listeners on `::` all have the option `IPV6_V6ONLY`.
///
/// # Errors
/// Returns an error if the kernel lacks `tcp_diag`, or if there are too many listeners.
pub fn tcp_ports() -> io::Result<Vec<u16>> {
    let socket = Netlink::open(libc::NETLINK_SOCK_DIAG).map_err(io::Error::other)?;
    let mut request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(NLM_F_REQUEST | NLM_F_DUMP).to_ne_bytes(),
        &[0; 8],
        &[libc::AF_INET6, libc::IPPROTO_TCP, 0, 0].map(|field| field.to_le_bytes()[0]),
        &(1_u32 << TCP_LISTEN).to_ne_bytes(),
    ]
    .concat();
    request.resize(REQUEST_BYTES as usize, 0);
    socket.send(&request).map_err(io::Error::other)?;
    let (mut ports, mut count) = (BTreeMap::new(), 0);
    while count <= SOCKETS_MAX {
        let datagram = socket.receive().map_err(io::Error::other)?;
        for message in netlink::split(&datagram).map_err(io::Error::other)? {
            if message[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
                // The last message has the error number.
                if message.get(16..20) != Some(&[0; 4]) {
                    return Err(io::ErrorKind::Unsupported.into());
                }
                ports.retain(|_, is_ipv6_only| *is_ipv6_only);
                return Ok(ports.into_keys().collect());
            }
            count += 1;
            if let Some((port, is_ipv6_only)) = wildcard_listener(message) {
                *ports.entry(port).or_insert(true) &= is_ipv6_only;
            }
        }
    }
    Err(io::Error::other(format!("more than {SOCKETS_MAX} TCP sockets")))
}

/// Reads the port and the option from an `inet_diag_msg`, if its socket is bound to `::`.
fn wildcard_listener(message: &[u8]) -> Option<(u16, bool)> {
    let (socket, options) = message.get(16..)?.split_first_chunk::<72>()?;
    let (port, address) = (u16::from_be_bytes([socket[4], socket[5]]), &socket[8..24]);
    (address == [0; 16]).then(|| (port, attributes::find(options, INET_DIAG_SKV6ONLY) == Some(&[1])))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv6Addr, SocketAddr};

    use socket2::{Domain, Socket, Type};

    use crate::netns;

    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs root")]
    fn only_listeners_with_the_option_are_found_as_root() {
        let listen = |port, is_ipv6_only| {
            let socket = Socket::new(Domain::IPV6, Type::STREAM, None).unwrap();
            socket.set_only_v6(is_ipv6_only).unwrap();
            socket
                .bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())
                .unwrap();
            socket.listen(1).unwrap();
            socket
        };
        let ports = netns::run_in_netns(netns::borrow(&netns::unnamed().unwrap()), || {
            let _open = [listen(8080, true), listen(8081, false)];
            super::tcp_ports().unwrap()
        });
        assert_eq!(ports.unwrap(), [8080]);
    }
}

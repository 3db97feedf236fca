//! Holds the first packets of connections to Services that are scaled to zero, and observes the use of such Services.
//!
//! A packet that the Service rules did not translate is copied to the agent (NFLOG) and dropped. When there is an
//! endpoint, the agent sends the copy through the node's rules again, so it keeps its source address and is subject to
//! network policies. If the copy is lost, the client's retransmission takes its place.

mod packet;
mod table;

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn, sendto, setsockopt, socket, sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

pub use self::packet::Packet;
pub use self::table::Table;
pub(crate) use self::table::{RELEASED_MARK, TABLE};
use crate::netlink::{Netlink, attributes, split};
use crate::services::rules::Target;

/// The attributes of a logged packet (`Spec:` `linux/netfilter/nfnetlink_log.h`).
const INPUT_LINK: u16 = 4;
const PAYLOAD: u16 = 9;
const PREFIX: u16 = 10;

/// A packet that the rules of a [`Table`] have logged.
pub struct Event {
    /// The Service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The packet, if it was dropped.
    pub held: Option<Packet>,
}

/// Receives the events of the calling thread's network namespace.
pub struct Events {
    socket: netlink_sys::Socket,
    /// A duplicate of the socket, in a type that Tokio can wait for.
    readiness: UdpSocket,
}

impl Events {
    /// # Errors
    /// Returns an error if the kernel lacks NFLOG, or another program uses the group.
    pub fn open() -> io::Result<Self> {
        let socket = Netlink::open(libc::NETLINK_NETFILTER).and_then(|socket| socket.into_log(table::GROUP));
        let socket = socket.map_err(io::Error::other)?;
        socket.set_non_blocking(true)?;
        // Lost events need no report, because clients retransmit.
        socket.set_no_enobufs(true)?;
        let readiness = UdpSocket::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(Self { socket, readiness })
    }

    /// Waits for events, and returns a limited number of them.
    pub async fn receive(&self) -> Vec<Event> {
        let first = self
            .readiness
            .async_io(Interest::READABLE, || self.socket.recv_from_full())
            .await;
        first
            .iter()
            .flat_map(|(datagram, _)| events(datagram))
            .chain(self.pending())
            .collect()
    }

    /// Like [`Self::receive`], without waiting.
    pub fn pending(&self) -> Vec<Event> {
        let received = std::iter::from_fn(|| self.socket.recv_from_full().ok());
        received.take(512).flat_map(|(datagram, _)| events(&datagram)).collect()
    }
}

fn events(datagram: &[u8]) -> Vec<Event> {
    split(datagram).into_iter().flatten().filter_map(event).collect()
}

fn event(message: &[u8]) -> Option<Event> {
    let find = |kind| attributes::find(message.get(20..)?, kind);
    let (is_held, service) = table::parse_prefix(str::from_utf8(find(PREFIX)?).ok()?.trim_end_matches('\0'));
    let held = if is_held {
        Some(Packet::parse(find(PAYLOAD)?, find(INPUT_LINK).is_none())?)
    } else {
        None
    };
    Some(Event { service, held })
}

/// Sends held packets on their way. This call blocks.
///
/// # Errors
/// Returns an error if the sockets cannot be opened.
pub fn release(packets: &[Packet]) -> io::Result<()> {
    /// The loopback link's address is all zeros.
    const ETHERNET_HEADER: [u8; 14] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0];
    let open = |family, protocol: Option<SockProtocol>| {
        let opened = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        setsockopt(&opened, sockopt::Mark, &table::RELEASED_MARK).map(|()| opened)
    };
    let (output, input) = (
        open(AddressFamily::Inet, Some(SockProtocol::Raw))?,
        open(AddressFamily::Packet, None)?,
    );
    let loopback = nix::ifaddrs::getifaddrs()?
        .filter(|link| link.interface_name == "lo")
        .find_map(|link| link.address?.as_link_addr().copied())
        .ok_or(io::ErrorKind::NotFound)?;
    for packet in packets {
        let Some(bytes) = packet.with_checksum() else { continue };
        // Each packet must pass the hook at which it was dropped, because policies exempt what the node sends.
        let _may_be_refused_by_a_rule = if packet.is_from_node {
            let destination = SockaddrIn::from(std::net::SocketAddrV4::new(packet.target.0, 0));
            sendto(output.as_raw_fd(), &bytes, &destination, MsgFlags::MSG_DONTWAIT)
        } else {
            sendto(
                input.as_raw_fd(),
                &[&ETHERNET_HEADER, &*bytes].concat(),
                &loopback,
                MsgFlags::MSG_DONTWAIT,
            )
        };
    }
    Ok(())
}

/// Returns the Service addresses that have an open TCP connection through this node. This call blocks.
///
/// # Errors
/// Returns an error if the conntrack table cannot be read.
pub fn connected() -> io::Result<BTreeSet<Target>> {
    let targets = Netlink::open(libc::NETLINK_NETFILTER).and_then(|mut socket| socket.flows(open_connection));
    targets.map(BTreeSet::from_iter).map_err(io::Error::other)
}

/// `Spec:` `linux/netfilter/nfnetlink_conntrack.h` and `nf_conntrack_tcp.h`.
fn open_connection(flow: &[u8]) -> Option<Target> {
    // A SYN without a response stays in the table for two minutes, so it counts only as a packet.
    const SYN_RECV_TO_CLOSE_WAIT: std::ops::RangeInclusive<u8> = 2..=5;
    let at = |path: [u16; 3]| path.into_iter().try_fold(flow, attributes::find);
    let [state, address, port] = [at([4, 1, 1])?, at([1, 1, 2])?, at([1, 2, 3])?];
    let target = (
        (*address.first_chunk::<4>()?).into(),
        crate::Protocol::Tcp,
        u16::from_be_bytes(*port.first_chunk()?),
    );
    SYN_RECV_TO_CLOSE_WAIT.contains(state.first()?).then_some(target)
}

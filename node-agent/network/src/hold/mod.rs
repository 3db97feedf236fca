//! Holds the first packets of connections to Services that are scaled to zero, and observes the use of such Services.
//!
//! A packet that the Service rules did not translate is copied to the agent (NFLOG) and dropped. When there is an
//! endpoint, the agent sends the copy through the node's rules again, so it keeps its source address and is subject to
//! network policies. If the copy is lost, the client's retransmission takes its place.

mod packet;
mod table;

use std::collections::BTreeSet;
use std::io;
use std::marker::PhantomData;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sendto, setsockopt, socket, sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

pub use self::packet::{Packet, PacketOf};
pub use self::table::{MixedTable, Table};
pub(crate) use self::table::{RELEASED_MARK, TABLE};
use crate::netlink::netfilter::{End, tuple_end};
use crate::netlink::{Netlink, attributes, split};
use crate::services::rules::TargetOf;
use crate::{AnyAddress, Family};

pub use crate::deprecated::hold::*;

/// The attributes of a logged packet (`Spec:` `linux/netfilter/nfnetlink_log.h`).
const INPUT_LINK: u16 = 4;
const PAYLOAD: u16 = 9;
const PREFIX: u16 = 10;

pub type Event = EventOf<Ipv4Addr>;
pub type Events = EventsOf<Ipv4Addr>;

/// A packet that the rules of a [`Table`] have logged.
pub struct EventOf<A> {
    /// The Service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The packet, if it was dropped.
    pub held: Option<PacketOf<A>>,
}

/// Receives the events of the calling thread's network namespace.
pub struct EventsOf<A> {
    socket: netlink_sys::Socket,
    /// A duplicate of the socket, in a type that Tokio can wait for.
    readiness: UdpSocket,
    address: PhantomData<A>,
}

impl<A: AnyAddress> EventsOf<A> {
    /// # Errors
    /// Returns an error if the kernel lacks NFLOG, or another program uses the group.
    pub fn open() -> io::Result<Self> {
        let socket = Netlink::open(libc::NETLINK_NETFILTER).and_then(|socket| socket.into_log(table::GROUP));
        let socket = socket.map_err(io::Error::other)?;
        socket.set_non_blocking(true)?;
        // Lost events need no report, because clients retransmit.
        socket.set_no_enobufs(true)?;
        let readiness = UdpSocket::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(Self {
            socket,
            readiness,
            address: PhantomData,
        })
    }

    /// Waits for events, and returns a limited number of them.
    pub async fn receive(&self) -> Vec<EventOf<A>> {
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
    pub fn pending(&self) -> Vec<EventOf<A>> {
        let received = std::iter::from_fn(|| self.socket.recv_from_full().ok());
        received.take(512).flat_map(|(datagram, _)| events(&datagram)).collect()
    }
}

fn events<A: AnyAddress>(datagram: &[u8]) -> Vec<EventOf<A>> {
    split(datagram).into_iter().flatten().filter_map(event).collect()
}

fn event<A: AnyAddress>(message: &[u8]) -> Option<EventOf<A>> {
    let find = |kind| attributes::find(message.get(20..)?, kind);
    let (is_held, service) = table::parse_prefix(str::from_utf8(find(PREFIX)?).ok()?.trim_end_matches('\0'));
    let held = if is_held {
        Some(PacketOf::parse(find(PAYLOAD)?, find(INPUT_LINK).is_none())?)
    } else {
        None
    };
    Some(EventOf { service, held })
}

/// Sends held packets on their way. This call blocks.
///
/// # Errors
/// Returns an error if the sockets cannot be opened.
pub fn release_of<A: AnyAddress>(packets: &[PacketOf<A>]) -> io::Result<()> {
    Family::ALL
        .into_iter()
        .try_for_each(|family| release_family(family, packets))
}

fn release_family<A: AnyAddress>(family: Family, packets: &[PacketOf<A>]) -> io::Result<()> {
    /// The loopback link's address is all zeros.
    const ETHERNET_ADDRESSES: [u8; 12] = [0; 12];
    let packets = Vec::from_iter(packets.iter().filter(|one| Family::of(one.target.0) == family));
    if packets.is_empty() {
        return Ok(());
    }
    let (domain, ether_type) = family.select((AddressFamily::Inet, [8, 0]), (AddressFamily::Inet6, [0x86, 0xdd]));
    let open = |family, protocol: Option<SockProtocol>| {
        let opened = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        setsockopt(&opened, sockopt::Mark, &table::RELEASED_MARK).map(|()| opened)
    };
    let (output, input) = (
        open(domain, Some(SockProtocol::Raw))?,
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
            let destination = SockaddrStorage::from(SocketAddr::new(packet.target.0.into(), 0));
            sendto(output.as_raw_fd(), &bytes, &destination, MsgFlags::MSG_DONTWAIT)
        } else {
            sendto(
                input.as_raw_fd(),
                &[&ETHERNET_ADDRESSES[..], &ether_type, &bytes].concat(),
                &loopback,
                MsgFlags::MSG_DONTWAIT,
            )
        };
    }
    Ok(())
}

/// Returns the Service addresses of `families` that have an open TCP connection through this node. This call blocks.
///
/// # Errors
/// Returns an error if the conntrack table cannot be read.
pub fn connected_of<A: AnyAddress>(families: impl IntoIterator<Item = Family>) -> io::Result<BTreeSet<TargetOf<A>>> {
    let mut socket = Netlink::open(libc::NETLINK_NETFILTER).map_err(io::Error::other)?;
    let mut targets = BTreeSet::new();
    for family in families {
        targets.extend(socket.flows(family, open_connection::<A>).map_err(io::Error::other)?);
    }
    Ok(targets)
}

/// `Spec:` `linux/netfilter/nfnetlink_conntrack.h` and `nf_conntrack_tcp.h`.
fn open_connection<A: AnyAddress>(flow: &[u8]) -> Option<TargetOf<A>> {
    // A SYN without a response stays in the table for two minutes, so it counts only as a packet.
    const SYN_RECV_TO_CLOSE_WAIT: std::ops::RangeInclusive<u8> = 2..=5;
    let state = [4, 1, 1].into_iter().try_fold(flow, attributes::find)?;
    let (address, port) = tuple_end(attributes::find(flow, 1)?, End::Destination)?;
    let target = (address, crate::Protocol::Tcp, port);
    SYN_RECV_TO_CLOSE_WAIT.contains(state.first()?).then_some(target)
}

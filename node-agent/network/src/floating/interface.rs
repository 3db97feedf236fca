//! Finds the interface for an address, and sends and receives ARP frames on it.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};

use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage, bind, recvfrom, setsockopt, sockopt};
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, eth};

use super::status::Problem;
use crate::Cidr;
use crate::link::Mac;

/// Enough for the announcements of a few thousand addresses that move together.
const BUFFER_BYTES: usize = 1 << 20;

/// An Ethernet interface that has a carrier.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Interface {
    link: LinkAddr,
    pub(super) mac: Mac,
}

pub(super) struct Subnets {
    /// The machine's addresses, each with its interface if that can carry ARP.
    addresses: Vec<(Cidr, Option<Interface>)>,
    /// The MAC addresses of all interfaces.
    pub(super) macs: BTreeSet<Mac>,
}

impl Subnets {
    /// Reads the addresses, except those with the label `ignored`.
    pub(super) fn read(ignored: Option<&str>) -> nix::Result<Self> {
        let all: Vec<_> = nix::ifaddrs::getifaddrs()?.collect();
        let interface = |label: &str| {
            let mut entries = all.iter().filter(|entry| {
                label.split(':').next() == Some(&entry.interface_name)
                    && entry.flags & (InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_NOARP)
                        == InterfaceFlags::IFF_RUNNING
            });
            let link = entries.find_map(|entry| entry.address?.as_link_addr().copied())?;
            (link.hatype() == libc::ARPHRD_ETHER).then_some(Interface {
                link,
                mac: link.addr()?,
            })
        };
        let ip = |address: Option<SockaddrStorage>| Some(address?.as_sockaddr_in()?.ip());
        let wanted = all
            .iter()
            .filter(|entry| Some(entry.interface_name.as_str()) != ignored);
        let subnets = wanted.filter_map(|entry| {
            let prefix = ip(entry.netmask)?.to_bits().count_ones().try_into().ok()?;
            Some((Cidr::new(ip(entry.address)?, prefix)?, interface(&entry.interface_name)))
        });
        let macs = all.iter().filter_map(|entry| entry.address?.as_link_addr()?.addr());
        Ok(Self {
            addresses: subnets.collect(),
            macs: macs.collect(),
        })
    }

    /// Returns the first interface with the smallest subnet in which `address` can be a host, and its own address.
    pub(super) fn interface_for(&self, address: Ipv4Addr) -> Result<(Interface, Ipv4Addr), Problem> {
        if self.addresses.iter().any(|(subnet, _)| subnet.address() == address) {
            return Err(Problem::Local);
        }
        self.addresses
            .iter()
            .filter(|(subnet, _)| subnet.network() < address && address < subnet.last())
            .filter_map(|(subnet, interface)| Some((32 - subnet.prefix(), ((*interface)?, subnet.address()))))
            .min_by_key(|(host_bits, _)| *host_bits)
            .map(|(_, found)| found)
            .ok_or(Problem::NoInterface)
    }
}

/// A non-blocking packet socket.
pub(super) struct ArpSocket {
    fd: OwnedFd,
    pub(super) interface: Interface,
}

impl ArpSocket {
    pub(super) fn open(interface: Interface) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let fd = rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, Some(eth::ARP))?;
        bind(fd.as_raw_fd(), &interface.link)?;
        let _optional = setsockopt(&fd, sockopt::RcvBufForce, &BUFFER_BYTES);
        let _optional = setsockopt(&fd, sockopt::SndBufForce, &BUFFER_BYTES);
        Ok(Self { fd, interface })
    }

    pub(super) fn send(&self, frame: &[u8]) {
        let _counts_as_packet_loss = rustix::net::send(&self.fd, frame, SendFlags::empty());
    }

    /// Returns the next waiting frame. It is empty if it belongs to another host or VLAN.
    pub(super) fn receive<'a>(&self, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let (length, from) = recvfrom::<SockaddrStorage>(self.fd.as_raw_fd(), buffer).ok()?;
        let is_ours = from
            .as_ref()
            .and_then(SockaddrStorage::as_link_addr)
            .is_some_and(|from| {
                from.ifindex() == self.interface.link.ifindex() && from.pkttype() < libc::PACKET_OTHERHOST
            });
        buffer.get(..if is_ours { length } else { 0 })
    }
}

impl AsFd for ArpSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

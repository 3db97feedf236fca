//! Links, addresses, routes and neighbours of one network namespace, through rtnetlink.
//!
//! A [`Links`] is a socket in a namespace. Calls block for as long as the kernel takes, which is well below a
//! millisecond; asynchronous callers run a whole sequence of them on a blocking thread.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd, BorrowedFd};

use netlink_packet_core::{NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressScope, CacheInfo,
};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use netlink_sys::protocols::NETLINK_ROUTE;

use crate::Block;
use crate::address::{Address, AnyAddress, Family};
use crate::netlink::{Netlink, NetlinkError};

/// The protocol number that marks routes created by the agent, so that it recognizes them after a restart and leaves
/// other routes alone.
pub(crate) const OUR_ROUTE_PROTOCOL: u8 = 84;

/// The priority of the routing policy rules. It precedes those of VPNs: Tailscale's start at 5210, wg-quick's at 32764.
const RULE_PRIORITY: u32 = 1000;

/// A MAC address.
pub(crate) type Mac = [u8; 6];

/// A link as the kernel describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) alias: Option<String>,
    pub(crate) mac: Option<Mac>,
    pub(crate) mtu: u32,
    pub(crate) up: bool,
    pub(crate) controller: Option<u32>,
}

/// Both ends of a new veth pair. The peer end is created directly in `peer_netns`, so it never appears in this
/// namespace.
pub(crate) struct VethPair<'a> {
    pub(crate) name: &'a str,
    pub(crate) alias: Option<&'a str>,
    pub(crate) mac: Option<Mac>,
    pub(crate) mtu: Option<u32>,
    pub(crate) peer_name: &'a str,
    pub(crate) peer_mac: Option<Mac>,
    pub(crate) peer_netns: BorrowedFd<'a>,
}

/// A VXLAN device with learning disabled. Explicit forwarding entries determine its remote endpoints.
pub(crate) struct Vxlan<'a> {
    pub(crate) name: &'a str,
    pub(crate) id: u32,
    pub(crate) port: u16,
    pub(crate) local: IpAddr,
    pub(crate) mac: Mac,
    pub(crate) mtu: u32,
}

/// A route of the main table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route<A = Ipv4Addr> {
    pub(crate) destination: Block<A>,
    pub(crate) gateway: Option<A>,
    pub(crate) link: u32,
    /// The gateway need not lie in a subnet of the link.
    pub(crate) onlink: bool,
    pub(crate) source: Option<A>,
}

/// An IPv6 address of a link, with its state.
pub(crate) struct Ipv6Assignment {
    pub(crate) link: u32,
    pub(crate) address: Ipv6Addr,
    pub(crate) flags: AddressHeaderFlags,
}

impl Ipv6Assignment {
    /// Returns false while duplicate address detection runs, and after it has failed.
    pub(crate) fn is_usable(&self) -> bool {
        !self.flags.contains(AddressHeaderFlags::Tentative)
    }
}

/// The first next hop of an IPv6 route.
pub(crate) struct NextHop {
    pub(crate) destination: Block<Ipv6Addr>,
    pub(crate) link: u32,
    pub(crate) has_gateway: bool,
    pub(crate) metric: u32,
}

/// The links of one network namespace.
pub(crate) struct Links {
    netlink: Netlink,
}

impl Links {
    /// Opens a handle for the calling thread's namespace.
    pub(crate) fn current() -> Result<Links, NetlinkError> {
        Ok(Links {
            netlink: Netlink::open(libc::NETLINK_ROUTE)?,
        })
    }

    /// Opens a handle for the given namespace.
    pub(crate) fn inside(netns: BorrowedFd<'_>) -> Result<Links, NetlinkError> {
        Ok(Links {
            netlink: Netlink::open_in(netns, i32::try_from(NETLINK_ROUTE).expect("the protocol number is 0"))?,
        })
    }

    /// Returns the link with the given name, if it exists.
    pub(crate) fn find(&mut self, name: &str) -> Result<Option<Link>, NetlinkError> {
        let mut message = LinkMessage::default();
        message.attributes.push(LinkAttribute::IfName(name.to_owned()));
        match self
            .netlink
            .get(&format!("look up link {name}"), RouteNetlinkMessage::GetLink(message))
        {
            Ok(responses) => Ok(responses.into_iter().find_map(link_of)),
            Err(e) if e.errno() == Some(libc::ENODEV) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Returns the link with the given index, unless it is gone.
    pub(crate) fn get(&mut self, index: u32) -> Option<Link> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        let responses = self
            .netlink
            .get("look up a link", RouteNetlinkMessage::GetLink(message));
        responses.ok()?.into_iter().find_map(link_of)
    }

    /// Returns all links.
    pub(crate) fn list(&mut self) -> Result<Vec<Link>, NetlinkError> {
        let responses = self
            .netlink
            .dump("list links", RouteNetlinkMessage::GetLink(LinkMessage::default()))?;
        Ok(responses.into_iter().filter_map(link_of).collect())
    }

    /// Creates a bridge.
    pub(crate) fn create_bridge(&mut self, name: &str, alias: &str) -> Result<(), NetlinkError> {
        let mut message = LinkMessage::default();
        message.attributes.push(LinkAttribute::IfName(name.to_owned()));
        message
            .attributes
            .push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]));
        self.netlink.create(
            &format!("create bridge {name}"),
            RouteNetlinkMessage::NewLink(message),
            NLM_F_EXCL,
        )?;
        let index = self.index(name)?;
        self.set_alias(index, alias)
    }

    /// Creates a veth pair.
    pub(crate) fn create_veth(&mut self, pair: &VethPair<'_>) -> Result<(), NetlinkError> {
        let mut peer = LinkMessage::default();
        peer.attributes.push(LinkAttribute::IfName(pair.peer_name.to_owned()));
        peer.attributes
            .push(LinkAttribute::NetNsFd(pair.peer_netns.as_raw_fd()));
        peer.attributes
            .extend(pair.peer_mac.map(|mac| LinkAttribute::Address(mac.to_vec())));
        peer.attributes.extend(pair.mtu.map(LinkAttribute::Mtu));
        let mut message = LinkMessage::default();
        message.attributes.push(LinkAttribute::IfName(pair.name.to_owned()));
        message
            .attributes
            .extend(pair.mac.map(|mac| LinkAttribute::Address(mac.to_vec())));
        message.attributes.extend(pair.mtu.map(LinkAttribute::Mtu));
        message.attributes.push(LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer))),
        ]));
        self.netlink.create(
            &format!("create veth pair {}", pair.name),
            RouteNetlinkMessage::NewLink(message),
            NLM_F_EXCL,
        )?;
        let Some(alias) = pair.alias else { return Ok(()) };
        let index = self.index(pair.name)?;
        self.set_alias(index, alias)
    }

    /// Creates a VXLAN device.
    pub(crate) fn create_vxlan(&mut self, vxlan: &Vxlan<'_>) -> Result<(), NetlinkError> {
        let mut message = LinkMessage::default();
        message.attributes.push(LinkAttribute::IfName(vxlan.name.to_owned()));
        message.attributes.push(LinkAttribute::Address(vxlan.mac.to_vec()));
        message.attributes.push(LinkAttribute::Mtu(vxlan.mtu));
        let data = vec![
            InfoVxlan::Id(vxlan.id),
            match vxlan.local {
                IpAddr::V4(local) => InfoVxlan::Local(local),
                IpAddr::V6(local) => InfoVxlan::Local6(local),
            },
            InfoVxlan::Port(vxlan.port),
            InfoVxlan::Learning(false),
        ];
        message.attributes.push(LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Vxlan),
            LinkInfo::Data(InfoData::Vxlan(data)),
        ]));
        self.netlink.create(
            &format!("create VXLAN device {}", vxlan.name),
            RouteNetlinkMessage::NewLink(message),
            NLM_F_EXCL,
        )
    }

    /// Adds an address that the kernel does not choose as a source, because of its scope (IPv4) or lifetime (IPv6).
    pub(crate) fn add_passive_address(&mut self, link: u32, address: IpAddr) -> Result<(), NetlinkError> {
        let mut message = AddressMessage::default();
        message.header.family = address_family(Family::of(address));
        message.header.prefix_len = Family::of(address).bits();
        message.header.scope = AddressScope::Host;
        message.header.index = link;
        message.attributes.push(AddressAttribute::Local(address));
        if address.is_ipv6() {
            let mut lifetime = CacheInfo::default();
            lifetime.ifa_valid = u32::MAX;
            message.attributes.push(AddressAttribute::CacheInfo(lifetime));
        }
        let message = RouteNetlinkMessage::NewAddress(message);
        self.netlink
            .create(&format!("add address {address}"), message, NLM_F_REPLACE)
    }

    /// Creates a device of the kernel's WireGuard.
    pub(crate) fn create_wireguard(&mut self, name: &str) -> Result<(), NetlinkError> {
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Wireguard)]),
        ];
        let message = RouteNetlinkMessage::NewLink(message);
        self.netlink
            .create(&format!("create WireGuard device {name}"), message, NLM_F_EXCL)
    }

    /// Returns the index of a link that must exist.
    pub(crate) fn index(&mut self, name: &str) -> Result<u32, NetlinkError> {
        let missing = || NetlinkError::Refused {
            what: format!("look up link {name}"),
            source: std::io::Error::from_raw_os_error(libc::ENODEV),
        };
        Ok(self.find(name)?.ok_or_else(missing)?.index)
    }

    /// Deletes a link. Deleting one end of a veth pair also deletes the other.
    pub(crate) fn delete(&mut self, index: u32) -> Result<(), NetlinkError> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        ignore_errnos(
            self.netlink
                .change("remove a link", RouteNetlinkMessage::DelLink(message), 0),
            &[libc::ENODEV],
        )
    }

    /// Brings a link up.
    pub(crate) fn set_up(&mut self, index: u32) -> Result<(), NetlinkError> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        message.header.flags = LinkFlags::Up;
        message.header.change_mask = LinkFlags::Up;
        self.netlink
            .change("bring a link up", RouteNetlinkMessage::NewLink(message), 0)
    }

    /// Attaches a link to a bridge.
    pub(crate) fn set_controller(&mut self, index: u32, controller: u32) -> Result<(), NetlinkError> {
        self.set(
            index,
            "attach a link to a bridge",
            LinkAttribute::Controller(controller),
        )
    }

    /// Puts a link into a group, which rules can match.
    pub(crate) fn set_group(&mut self, index: u32, group: u32) -> Result<(), NetlinkError> {
        self.set(index, "set the group of a link", LinkAttribute::Group(group))
    }

    pub(crate) fn set_mtu(&mut self, index: u32, mtu: u32) -> Result<(), NetlinkError> {
        self.set(index, "set the MTU of a link", LinkAttribute::Mtu(mtu))
    }

    /// Sets the link's alias, which records its owner.
    pub(crate) fn set_alias(&mut self, index: u32, alias: &str) -> Result<(), NetlinkError> {
        self.set(
            index,
            "set the alias of a link",
            LinkAttribute::IfAlias(alias.to_owned()),
        )
    }

    /// Adds an address to a link. Succeeds if the link already has it.
    pub(crate) fn add_address<A: AnyAddress>(
        &mut self,
        index: u32,
        address: Block<A>,
        scope: AddressScope,
    ) -> Result<(), NetlinkError> {
        let mut message = AddressMessage::default();
        message.header.family = address_family(Family::of(address.address()));
        message.header.prefix_len = address.prefix();
        message.header.scope = scope;
        if address.address().to_ip().is_ipv6() {
            // Duplicate address detection would make the address unusable for a second or two.
            message.header.flags = AddressHeaderFlags::Nodad;
            if scope == AddressScope::Host {
                // The kernel ignores the scope of an IPv6 address, but it avoids a deprecated one as a source.
                let mut lifetime = CacheInfo::default();
                (lifetime.ifa_preferred, lifetime.ifa_valid) = (0, u32::MAX);
                message.attributes.push(AddressAttribute::CacheInfo(lifetime));
            }
        }
        message.header.index = index;
        message
            .attributes
            .push(AddressAttribute::Local(address.address().into()));
        message
            .attributes
            .push(AddressAttribute::Address(address.address().into()));
        let added = self.netlink.create(
            &format!("add address {address}"),
            RouteNetlinkMessage::NewAddress(message),
            NLM_F_EXCL,
        );
        ignore_errnos(added, &[libc::EEXIST])
    }

    /// Adds or renews an address that the kernel removes after `seconds`. It is not chosen as the source of connections
    /// to other hosts, because an IPv4 address has the scope of the host, and an IPv6 address is deprecated.
    pub(crate) fn lease_address(
        &mut self,
        index: u32,
        address: IpAddr,
        label: &str,
        seconds: u32,
    ) -> Result<(), NetlinkError> {
        let family = Family::of(address);
        let mut lifetime = CacheInfo::default();
        (lifetime.ifa_preferred, lifetime.ifa_valid) = (family.select(seconds, 0), seconds);
        let mut message = AddressMessage::default();
        message.header.family = address_family(family);
        message.header.prefix_len = family.bits();
        message.header.scope = AddressScope::Host;
        message.header.index = index;
        message.attributes = vec![
            AddressAttribute::Local(address),
            match family {
                Family::V4 => AddressAttribute::Label(label.to_owned()),
                Family::V6 => AddressAttribute::Flags(AddressFlags::Nodad | AddressFlags::Noprefixroute),
            },
            AddressAttribute::CacheInfo(lifetime),
        ];
        let message = RouteNetlinkMessage::NewAddress(message);
        self.netlink
            .create(&format!("add address {address}"), message, NLM_F_REPLACE)
    }

    /// Removes an address from a link. Succeeds if the link does not have it.
    pub(crate) fn delete_address<A: AnyAddress>(&mut self, index: u32, address: Block<A>) -> Result<(), NetlinkError> {
        let mut message = AddressMessage::default();
        message.header.family = address_family(Family::of(address.address()));
        message.header.prefix_len = address.prefix();
        message.header.index = index;
        message
            .attributes
            .push(AddressAttribute::Local(address.address().into()));
        let deleted = self.netlink.change(
            &format!("remove address {address}"),
            RouteNetlinkMessage::DelAddress(message),
            0,
        );
        ignore_errnos(deleted, &[libc::EADDRNOTAVAIL, libc::ENODEV])
    }

    /// Returns all addresses of one family, each with the index of its link.
    pub(crate) fn addresses<A: Address>(&mut self) -> Result<Vec<(u32, Block<A>)>, NetlinkError> {
        Ok(self
            .dump_addresses(A::FAMILY)?
            .into_iter()
            .filter_map(address_of)
            .collect())
    }

    /// Like [`Links::addresses`], for a family that is known only at run time.
    pub(crate) fn addresses_of(&mut self, family: Family) -> Result<Vec<(u32, Block<IpAddr>)>, NetlinkError> {
        let all = self
            .dump_addresses(family)?
            .into_iter()
            .filter_map(address_of::<IpAddr>);
        Ok(all.filter(|(_, address)| address.family() == family).collect())
    }

    pub(crate) fn ipv6_assignments(&mut self) -> Result<Vec<Ipv6Assignment>, NetlinkError> {
        let convert = |message| {
            let RouteNetlinkMessage::NewAddress(AddressMessage { header, .. }) = &message else {
                return None;
            };
            let flags = header.flags;
            address_of(message).map(|(link, block)| Ipv6Assignment {
                link,
                address: block.address(),
                flags,
            })
        };
        Ok(self
            .dump_addresses(Family::V6)?
            .into_iter()
            .filter_map(convert)
            .collect())
    }

    fn dump_addresses(&mut self, family: Family) -> Result<Vec<RouteNetlinkMessage>, NetlinkError> {
        let mut message = AddressMessage::default();
        message.header.family = address_family(family);
        self.netlink
            .dump("list addresses", RouteNetlinkMessage::GetAddress(message))
    }

    /// Returns the IPv6 routes of the main table, whoever created them.
    pub(crate) fn ipv6_next_hops(&mut self) -> Result<Vec<NextHop>, NetlinkError> {
        Ok(self
            .dump_routes(Family::V6)?
            .into_iter()
            .filter_map(next_hop_of)
            .collect())
    }

    fn dump_routes(&mut self, family: Family) -> Result<Vec<RouteNetlinkMessage>, NetlinkError> {
        let mut message = RouteMessage::default();
        message.header.address_family = address_family(family);
        self.netlink.dump("list routes", RouteNetlinkMessage::GetRoute(message))
    }

    /// Adds a route, replacing any route to the same destination.
    pub(crate) fn set_route<A: AnyAddress>(&mut self, route: &Route<A>) -> Result<(), NetlinkError> {
        let message = route_message(route);
        self.netlink.create(
            &format!("set route to {}", route.destination),
            RouteNetlinkMessage::NewRoute(message),
            NLM_F_REPLACE,
        )
    }

    /// Adds a route that rejects all packets to an address. It has no link, so it outlasts every link.
    pub(crate) fn prohibit(&mut self, address: IpAddr) -> Result<(), NetlinkError> {
        let mut message = route_message(&Route {
            destination: Block::host(address),
            gateway: None,
            link: 0,
            onlink: false,
            source: None,
        });
        message.header.kind = RouteType::Prohibit;

        self.netlink.create(
            &format!("prohibit packets to {address}"),
            RouteNetlinkMessage::NewRoute(message),
            NLM_F_REPLACE,
        )
    }

    /// Removes a route. Succeeds if it is already gone.
    pub(crate) fn delete_route<A: AnyAddress>(&mut self, route: &Route<A>) -> Result<(), NetlinkError> {
        let message = route_message(route);
        let deleted = self.netlink.change(
            &format!("remove route to {}", route.destination),
            RouteNetlinkMessage::DelRoute(message),
            0,
        );
        ignore_errnos(deleted, &[libc::ESRCH])
    }

    /// Returns the routes in the main table that the agent created.
    pub(crate) fn our_routes<A: Address>(&mut self) -> Result<Vec<Route<A>>, NetlinkError> {
        let responses = self.dump_routes(A::FAMILY)?;
        Ok(responses
            .into_iter()
            .filter_map(|one| our_route_of(one, A::FAMILY))
            .collect())
    }

    /// Like [`Links::our_routes`], for a family that is known only at run time.
    pub(crate) fn our_routes_of(&mut self, family: Family) -> Result<Vec<Route<IpAddr>>, NetlinkError> {
        let responses = self.dump_routes(family)?.into_iter();
        Ok(responses.filter_map(|one| our_route_of(one, family)).collect())
    }

    /// Returns the destinations of the unicast routes in all tables, each with its link index (0 for multipath
    /// routes). Skips default routes.
    pub(crate) fn destinations<A: Address>(&mut self) -> Result<Vec<(u32, Block<A>)>, NetlinkError> {
        let responses = self.dump_routes(A::FAMILY)?;
        Ok(responses.into_iter().filter_map(destination_of).collect())
    }

    /// Adds a policy rule that looks up `block` in the main table first. A VPN may have its own table that routes a
    /// larger block elsewhere.
    pub(crate) fn prefer_main_table<A: AnyAddress>(&mut self, block: Block<A>) -> Result<(), NetlinkError> {
        let added = self.netlink.create(
            &format!("add a rule for {block}"),
            RouteNetlinkMessage::NewRule(main_table_rule(block)),
            NLM_F_EXCL,
        );
        // A kernel without policy routing has no other tables.
        ignore_errnos(added, &[libc::EEXIST, libc::EOPNOTSUPP])
    }

    /// Removes the rule added by [`Links::prefer_main_table`]. Succeeds if there is no such rule.
    pub(crate) fn delete_main_table_rule<A: AnyAddress>(&mut self, block: Block<A>) -> Result<(), NetlinkError> {
        let deleted = self.netlink.change(
            &format!("remove the rule for {block}"),
            RouteNetlinkMessage::DelRule(main_table_rule(block)),
            0,
        );
        ignore_errnos(deleted, &[libc::ENOENT, libc::EOPNOTSUPP])
    }

    /// Adds a permanent neighbour entry that maps `address` to `mac` on a link.
    pub(crate) fn set_neighbour<A: AnyAddress>(
        &mut self,
        index: u32,
        address: A,
        mac: Mac,
    ) -> Result<(), NetlinkError> {
        let mut message = NeighbourMessage::default();
        message.header.family = address_family(Family::of(address));
        message.header.ifindex = index;
        message.header.state = NeighbourState::Permanent;
        message.header.kind = RouteType::Unicast;
        message
            .attributes
            .push(NeighbourAttribute::Destination(neighbour_address(address)));
        message
            .attributes
            .push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
        self.netlink.create(
            &format!("set neighbour {address}"),
            RouteNetlinkMessage::NewNeighbour(message),
            NLM_F_REPLACE,
        )
    }

    /// Removes the entry added by [`Links::set_neighbour`].
    pub(crate) fn delete_neighbour<A: AnyAddress>(&mut self, index: u32, address: A) -> Result<(), NetlinkError> {
        let mut message = NeighbourMessage::default();
        message.header.family = address_family(Family::of(address));
        message.header.ifindex = index;
        message
            .attributes
            .push(NeighbourAttribute::Destination(neighbour_address(address)));
        let deleted = self.netlink.change(
            &format!("remove neighbour {address}"),
            RouteNetlinkMessage::DelNeighbour(message),
            0,
        );
        ignore_errnos(deleted, &[libc::ENOENT])
    }

    /// Adds a forwarding database entry that makes a VXLAN device send frames for `mac` to `node`.
    pub(crate) fn set_forwarding<A: AnyAddress>(&mut self, index: u32, mac: Mac, node: A) -> Result<(), NetlinkError> {
        let message = forwarding_message(index, mac, node);
        let set = self.netlink.create(
            &format!("forward frames to {node}"),
            RouteNetlinkMessage::NewNeighbour(message),
            NLM_F_REPLACE,
        );
        ignore_errnos(set, &[libc::EEXIST])
    }

    /// Removes the entry added by [`Links::set_forwarding`].
    pub(crate) fn delete_forwarding<A: AnyAddress>(
        &mut self,
        index: u32,
        mac: Mac,
        node: A,
    ) -> Result<(), NetlinkError> {
        let message = forwarding_message(index, mac, node);
        let deleted = self.netlink.change(
            "remove a forwarding entry",
            RouteNetlinkMessage::DelNeighbour(message),
            0,
        );
        ignore_errnos(deleted, &[libc::ENOENT])
    }

    fn set(&mut self, index: u32, what: &str, attribute: LinkAttribute) -> Result<(), NetlinkError> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        message.attributes.push(attribute);
        self.netlink.change(what, RouteNetlinkMessage::NewLink(message), 0)
    }
}

pub(crate) fn address_family(family: Family) -> AddressFamily {
    family.select(AddressFamily::Inet, AddressFamily::Inet6)
}

fn route_address(address: impl AnyAddress) -> RouteAddress {
    address.to_ip().into()
}

pub(crate) fn from_route_address<A: AnyAddress>(address: &RouteAddress) -> Option<A> {
    match *address {
        RouteAddress::Inet(address) => A::from_ip(address.into()),
        RouteAddress::Inet6(address) => A::from_ip(address.into()),
        _ => None,
    }
}

fn neighbour_address(address: impl AnyAddress) -> NeighbourAddress {
    address.to_ip().into()
}

pub(crate) fn ignore_errnos(result: Result<(), NetlinkError>, ignored_errnos: &[i32]) -> Result<(), NetlinkError> {
    match result {
        Err(e) if e.errno().is_some_and(|errno| ignored_errnos.contains(&errno)) => Ok(()),
        other => other,
    }
}

fn forwarding_message<A: AnyAddress>(index: u32, mac: Mac, node: A) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = index;
    message.header.state = NeighbourState::Permanent;
    message.header.flags = NeighbourFlags::Own;
    message
        .attributes
        .push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
    message
        .attributes
        .push(NeighbourAttribute::Destination(neighbour_address(node)));
    message
}

fn route_message<A: AnyAddress>(route: &Route<A>) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = address_family(Family::of(route.destination.address()));
    message.header.destination_prefix_length = route.destination.prefix();
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Other(OUR_ROUTE_PROTOCOL);
    message.header.scope = if route.gateway.is_some() {
        RouteScope::Universe
    } else {
        RouteScope::Link
    };
    message.header.kind = RouteType::Unicast;
    if route.onlink {
        message.header.flags = RouteFlags::Onlink;
    }
    if route.destination.prefix() > 0 {
        message
            .attributes
            .push(RouteAttribute::Destination(route_address(route.destination.network())));
    }
    message.attributes.extend(
        route
            .gateway
            .map(|gateway| RouteAttribute::Gateway(route_address(gateway))),
    );
    message.attributes.extend(
        route
            .source
            .map(|source| RouteAttribute::PrefSource(route_address(source))),
    );
    if route.destination.family() == Family::V6 && route.destination.prefix() > 0 {
        // The default metric is the best one for IPv4, but 1024 for IPv6, where an advertised route would win.
        message.attributes.push(RouteAttribute::Priority(1));
    }
    message.attributes.push(RouteAttribute::Oif(route.link));
    message
}

fn main_table_rule<A: AnyAddress>(block: Block<A>) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = address_family(Family::of(block.address()));
    message.header.dst_len = block.prefix();
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.action = RuleAction::ToTable;
    message
        .attributes
        .push(RuleAttribute::Destination(block.network().into()));
    message.attributes.push(RuleAttribute::Priority(RULE_PRIORITY));
    message
        .attributes
        .push(RuleAttribute::Protocol(RouteProtocol::Other(OUR_ROUTE_PROTOCOL)));
    message
}

fn next_hop_of(message: RouteNetlinkMessage) -> Option<NextHop> {
    let RouteNetlinkMessage::NewRoute(RouteMessage { header, attributes, .. }) = message else {
        return None;
    };
    let (mut destination, mut link, mut has_gateway, mut metric) = (Ipv6Addr::UNSPECIFIED, 0, false, 0);
    for attribute in attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = from_route_address(&address)?,
            RouteAttribute::Oif(index) => link = index,
            RouteAttribute::Gateway(_) => has_gateway = true,
            RouteAttribute::MultiPath(hops) => (link, has_gateway) = (hops.first()?.interface_index, true),
            RouteAttribute::Priority(priority) => metric = priority,
            _ => {}
        }
    }
    let destination = Block::new(destination, header.destination_prefix_length)?;
    is_main_route(&header, Family::V6).then_some(NextHop {
        destination,
        link,
        has_gateway,
        metric,
    })
}

/// Returns whether an entry of a dump is a unicast route of the main table. A dump also has the cached path MTUs, and a
/// kernel without IPv6 responds with the routes of all other families.
fn is_main_route(header: &RouteHeader, family: Family) -> bool {
    header.table == RouteHeader::RT_TABLE_MAIN
        && header.kind == RouteType::Unicast
        && header.address_family == address_family(family)
        && !header.flags.contains(RouteFlags::Cloned)
}

fn destination_of<A: Address>(message: RouteNetlinkMessage) -> Option<(u32, Block<A>)> {
    let RouteNetlinkMessage::NewRoute(message) = message else {
        return None;
    };
    if message.header.kind != RouteType::Unicast || message.header.destination_prefix_length == 0 {
        return None;
    }
    let (mut destination, mut link) = (None, 0);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = from_route_address(address),
            RouteAttribute::Oif(index) => link = *index,
            _ => {}
        }
    }
    Some((
        link,
        Block::new(destination?, message.header.destination_prefix_length)?,
    ))
}

fn link_of(message: RouteNetlinkMessage) -> Option<Link> {
    let RouteNetlinkMessage::NewLink(message) = message else {
        return None;
    };
    let mut link = Link {
        index: message.header.index,
        name: String::new(),
        alias: None,
        mac: None,
        mtu: 0,
        up: message.header.flags.contains(LinkFlags::Up),
        controller: None,
    };
    for attribute in message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name = name,
            LinkAttribute::IfAlias(alias) => link.alias = Some(alias),
            LinkAttribute::Address(mac) => link.mac = mac.try_into().ok(),
            LinkAttribute::Mtu(mtu) => link.mtu = mtu,
            LinkAttribute::Controller(index) => link.controller = Some(index),
            _ => {}
        }
    }
    Some(link)
}

fn address_of<A: AnyAddress>(message: RouteNetlinkMessage) -> Option<(u32, Block<A>)> {
    let RouteNetlinkMessage::NewAddress(message) = message else {
        return None;
    };
    let address = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(address) => A::from_ip(*address),
        // An IPv6 address has the attribute `Local` only if it has a peer, and then it comes first.
        AddressAttribute::Address(address @ IpAddr::V6(_)) => A::from_ip(*address),
        _ => None,
    })?;
    Some((message.header.index, Block::new(address, message.header.prefix_len)?))
}

fn our_route_of<A: AnyAddress>(message: RouteNetlinkMessage, family: Family) -> Option<Route<A>> {
    let RouteNetlinkMessage::NewRoute(message) = message else {
        return None;
    };
    if message.header.protocol != RouteProtocol::Other(OUR_ROUTE_PROTOCOL) || !is_main_route(&message.header, family) {
        return None;
    }
    let (mut destination, mut gateway, mut link, mut source) = (A::from_ip(family.unspecified())?, None, 0, None);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = from_route_address(address)?,
            RouteAttribute::Gateway(address) => gateway = from_route_address(address),
            RouteAttribute::PrefSource(address) => source = from_route_address(address),
            RouteAttribute::Oif(index) => link = *index,
            _ => {}
        }
    }
    let destination = Block::new(destination, message.header.destination_prefix_length)?;
    Some(Route {
        destination,
        gateway,
        link,
        onlink: message.header.flags.contains(RouteFlags::Onlink),
        source,
    })
}

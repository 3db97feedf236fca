//! The machines of the test cluster, with their names and addresses.

use std::fmt;
use std::net::Ipv4Addr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Machine {
    Master(u8),
    Node(u8),
}

pub(crate) const MASTERS: [Machine; 3] = [Machine::Master(1), Machine::Master(2), Machine::Master(3)];
pub(crate) const NODES: [Machine; 2] = [Machine::Node(1), Machine::Node(2)];
/// The spare machines are members of the cluster only during the steps that add them.
pub(crate) const SPARE_MASTER: Machine = Machine::Master(4);
pub(crate) const SPARE_NODE: Machine = Machine::Node(3);
/// The permanent members of the cluster.
pub(crate) const MEMBERS: [Machine; 5] = [MASTERS[0], MASTERS[1], MASTERS[2], NODES[0], NODES[1]];
/// The test's own address on the switch.
pub(crate) const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 158, 0, 254);

impl Machine {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        MEMBERS.into_iter().chain([SPARE_MASTER, SPARE_NODE])
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::all().find(|machine| machine.to_string() == name)
    }

    pub(crate) fn is_master(self) -> bool {
        matches!(self, Self::Master(_))
    }

    /// Returns the machine's first address, and the one that it can change to.
    pub(crate) fn addresses(self) -> [Ipv4Addr; 2] {
        let [a, b, c, _] = GATEWAY.octets();
        let host = match self {
            Self::Master(number) => 10 + number,
            Self::Node(number) => 20 + number,
        };
        [host, 100 + host].map(|host| Ipv4Addr::new(a, b, c, host))
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Master(number) => write!(f, "m{number}"),
            Self::Node(number) => write!(f, "n{number}"),
        }
    }
}

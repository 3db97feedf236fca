//! The settings of a node that its Service rules depend on.

use std::net::Ipv4Addr;

use crate::Cidr;

/// The node-specific inputs to the Service rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceRulesConfig {
    /// The node addresses on which NodePorts are served.
    pub node_ips: Vec<Ipv4Addr>,
    /// The CIDR of all pods. Traffic from it to a Service keeps its source address.
    pub cluster_cidr: Cidr,
    /// The CIDR of Service addresses. Packets to an unassigned address in it are rejected.
    pub service_cidr: Cidr,
    /// Service addresses that the node serves itself, such as the DNS address. Packets to them are not translated.
    pub local_ips: Vec<Ipv4Addr>,
}

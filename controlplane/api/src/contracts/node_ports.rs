//! Decides which LoadBalancer Service may use each port on the nodes' addresses. The Ingresses of the built-in class
//! compete for their ports as one party.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;

use super::{address_range, claims, ingress};
use crate::model::object::Object;
#[doc(inline)]
pub use crate::model::resources::SERVICES;
use crate::model::snapshot::Snapshot;
use crate::values::conditions::HasConditions;
use crate::values::json::{at, has, items, number, str_field};

/// The type of the condition whose message lists the node addresses that were assigned to a Service. If the status has
/// different addresses, another controller set them, and they are left unchanged.
pub const ASSIGNED_CONDITION: &str = crate::annotations::NODE_ADDRESSES_CONDITION;

/// A port on the nodes' addresses. SCTP counts as TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Port {
    pub number: u16,
    pub is_udp: bool,
}

/// The user of a port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Holder {
    #[default]
    Ingresses,
    /// A Service, as `NAMESPACE/NAME`.
    Service(String),
}

/// The ports that one Service or Ingress requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortRequest {
    /// Whether the object requests the nodes' addresses. If not, it has no ports.
    pub is_active: bool,
    pub holder: Holder,
    created: Option<Timestamp>,
    /// Each port with the revision of its claim. The revision is 0 if no other object requested the port at that time,
    /// or if the claim was made by a release that kept no record.
    pub ports: BTreeMap<Port, u64>,
    /// The NodePorts of a Service of any type. They are served on the same addresses.
    pub node_ports: Vec<Port>,
}

/// The holder of each requested port.
pub struct PortHolders<'a>(HashMap<Port, &'a Holder>);

impl Port {
    /// Reads an entry of a Service's `spec.ports`.
    pub fn read(port: &Value) -> Self {
        Self {
            number: number(port, "port").try_into().unwrap_or_default(),
            is_udp: port["protocol"] == "UDP",
        }
    }

    /// Returns whether the API server, Raft, the agent or VXLAN uses this port.
    pub fn is_cluster_port(self) -> bool {
        matches!((self.number, self.is_udp), (6443 | 6444 | 10250, false) | (8472, true))
    }

    /// Returns whether a Service on this port would make a host unreachable for the cluster or for SSH.
    pub fn is_reserved(self) -> bool {
        self.is_cluster_port() || (self.number, self.is_udp) == (22, false)
    }

    /// Returns whether the Ingress proxy listens on this port.
    pub fn is_ingress_port(self) -> bool {
        !self.is_udp && ingress::PORTS.contains(&self.number)
    }

    /// Returns the port's name in the [record of claims](claims).
    pub fn claim_name(self) -> String {
        format!("{}/{}", self.number, if self.is_udp { "UDP" } else { "TCP" })
    }
}

/// Returns the addresses in the status of a Service or an Ingress, separated by commas.
pub fn published_addresses(object: &Value) -> String {
    let entries = items(&object["status"]["loadBalancer"], "ingress");
    Vec::from_iter(entries.map(|entry| entry["ip"].as_str().unwrap_or("?"))).join(",")
}

/// Returns the addresses that were last assigned to a Service, in the format of [`published_addresses`].
pub fn assigned_addresses(service: &Value) -> &str {
    service
        .condition(ASSIGNED_CONDITION)
        .map_or("", |condition| str_field(condition, "message"))
}

impl PortRequest {
    /// Reads an Ingress if `is_ingress` is set, and otherwise a Service.
    pub fn read(object: &Value, is_ingress: bool) -> Self {
        let spec = &object["spec"];
        let (holder, is_active, mut ports) = if is_ingress {
            let ports = ingress::PORTS.map(|number| Port { number, is_udp: false });
            (Holder::Ingresses, ingress::is_ours(object), ports.into())
        } else {
            let name = [at(object, "/metadata/namespace"), at(object, "/metadata/name")].join("/");
            let published = published_addresses(object);
            let is_floating = address_range::is_ingress_service(object)
                || (published.is_empty() && address_range::condition(object).is_some());
            let is_active = spec["type"] == "LoadBalancer"
                && !has(spec, "loadBalancerClass")
                && !is_floating
                && ["", assigned_addresses(object)].contains(&published.as_str());
            (
                Holder::Service(name),
                is_active,
                Vec::from_iter(items(spec, "ports").map(Port::read)),
            )
        };
        ports.retain(|_| is_active);
        let node_port = |port: &Value| {
            let number = number(port, "nodePort").try_into().ok().filter(|number| *number > 0)?;
            Some(Port {
                number,
                ..Port::read(port)
            })
        };
        let recorded = claims::read(object);
        let health_port = serde_json::json!({"nodePort": spec["healthCheckNodePort"]});
        Self {
            is_active,
            node_ports: items(spec, "ports")
                .chain([&health_port])
                .filter_map(node_port)
                .collect(),
            holder,
            created: at(object, "/metadata/creationTimestamp").parse().ok(),
            ports: ports
                .into_iter()
                .map(|port| (port, recorded.get(&port.claim_name()).copied().unwrap_or(0)))
                .collect(),
        }
    }

    /// Returns whether the object neither requests the nodes' addresses nor has a NodePort.
    pub fn is_empty(&self) -> bool {
        !self.is_active && self.node_ports.is_empty()
    }

    /// Like [`Self::read`], but caches the result on the stored object.
    pub fn of(object: &Object) -> Arc<Self> {
        object.derived(|| Self::read(&object.value_without_caching(), object.kind.is(&ingress::INGRESSES)))
    }
}

/// Returns the Services and Ingresses that request the nodes' addresses or have NodePorts.
pub fn requesters(snapshot: &dyn Snapshot) -> Vec<(Arc<Object>, Arc<PortRequest>)> {
    [SERVICES, ingress::INGRESSES]
        .iter()
        .flat_map(|resource| snapshot.list(resource, None))
        .map(|object| (Arc::clone(&object), PortRequest::of(&object)))
        .filter(|(_, request)| !request.is_empty())
        .collect()
}

impl<'a> PortHolders<'a> {
    /// Gives each port to its earliest claim.
    pub fn new(requests: impl IntoIterator<Item = &'a PortRequest>) -> Self {
        let (mut requests, mut holders) = (Vec::from_iter(requests), Self(HashMap::new()));
        requests.sort_by_key(|request| request.created);
        // Earlier releases served the oldest object whose ports were all free. It must keep them after an upgrade.
        let mut waiting = Vec::new();
        for request in requests.iter().copied() {
            let is_free = |(port, revision): (&Port, &u64)| *revision > 0 || holders.blocker(*port, request).is_none();
            let has_precedence = request.ports.iter().all(is_free);
            for (port, revision) in &request.ports {
                if has_precedence && *revision == 0 {
                    holders.0.insert(*port, &request.holder);
                } else {
                    waiting.push((*revision, *port, &request.holder));
                }
            }
        }
        // A NodePort keeps out the claims that found it in use, but does not take a port from an earlier claim.
        for request in requests {
            for port in &request.node_ports {
                holders.0.entry(*port).or_insert(&request.holder);
            }
        }
        waiting.sort_by_key(|(revision, ..)| *revision);
        for (_, port, holder) in waiting {
            holders.0.entry(port).or_insert(holder);
        }
        holders
    }

    /// Returns the holder of a port, if any object requests it.
    pub fn holder(&self, port: Port) -> Option<&'a Holder> {
        self.0.get(&port).copied()
    }

    fn blocker(&self, port: Port, request: &PortRequest) -> Option<String> {
        if port.is_reserved() {
            return Some("a system service".to_owned());
        }
        Some(match self.holder(port).filter(|holder| **holder != request.holder)? {
            Holder::Ingresses => "Ingresses".to_owned(),
            Holder::Service(name) => format!("Service {name}"),
        })
    }

    /// Returns a message that describes the conflict, if one of the requested ports is taken.
    pub fn conflict(&self, request: &PortRequest) -> Option<String> {
        request.ports.keys().find_map(|port| {
            let blocker = self.blocker(*port, request)?;
            Some(format!(
                "port {} is already used on the nodes by {blocker}",
                port.number
            ))
        })
    }
}

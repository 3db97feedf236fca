//! The former names and signatures of public items, which keep working. No product code uses them.
//!
//! Each module below holds the former names of one public module, which re-exports them.

pub(crate) mod resolv {
    #[deprecated = "renamed to `ReloadingFile`"]
    pub use crate::resolv::ReloadingFile as Followed;
}

pub(crate) mod services_tracer {
    use crate::ServiceRulesConfig;
    use crate::services::rules::RuleSet;
    use crate::services::tracer::{Packet, TraceContext, Verdict, trace_of};

    #[deprecated = "renamed to `TraceContext`"]
    pub use crate::services::tracer::TraceContext as World;
    #[deprecated = "renamed to `Verdict`"]
    pub use crate::services::tracer::Verdict as Fate;

    #[deprecated = "use `trace_of`"]
    pub fn trace(
        rules: &RuleSet,
        node: &ServiceRulesConfig,
        packet: Packet,
        context: &mut TraceContext<'_>,
    ) -> Verdict {
        trace_of(rules, node, packet, context)
    }
}

impl crate::Bridge {
    #[deprecated = "renamed to `ensure_in_netns`"]
    pub async fn ensure_apart(
        name: &str,
        address: crate::Cidr,
        netns: &std::path::Path,
        inner: std::net::Ipv4Addr,
    ) -> Result<crate::Bridge, crate::BridgeError> {
        Self::ensure_in_netns(name, address, netns, inner).await
    }
}

pub(crate) mod firewall {
    use crate::Family;
    use crate::firewall::{FirewallError, maintain_rules_of};

    #[deprecated = "use `maintain_rules_of`"]
    #[allow(deprecated, reason = "the former name of an adapter")]
    pub use self::maintain_rules as keep_open;
    #[deprecated = "renamed to `allow_forwarding`"]
    pub use crate::firewall::allow_forwarding as open;
    #[deprecated = "renamed to `remove_rules`"]
    pub use crate::firewall::remove_rules as close;

    #[deprecated = "use `maintain_rules_of`"]
    pub async fn maintain_rules(link: &str) -> Result<std::convert::Infallible, FirewallError> {
        maintain_rules_of(Family::V4, link).await
    }
}

pub(crate) mod dns_answer {
    use hickory_proto::op::Message;

    use crate::dns::answer::{Decision, decide_of};
    use crate::dns::zone::Zone;

    /// Decides how to handle `query`.
    pub fn decide(zone: &Zone, query: &Message, ttl_seconds: u32) -> Decision {
        decide_of(zone, query, ttl_seconds)
    }
}

pub(crate) mod hold {
    use std::collections::BTreeSet;
    use std::io;

    use crate::Family;
    use crate::hold::{Packet, connected_of, release_of};
    use crate::services::rules::Target;

    #[deprecated = "use `release_of`"]
    pub fn release(packets: &[Packet]) -> io::Result<()> {
        release_of(packets)
    }

    #[deprecated = "use `connected_of`"]
    pub fn connected() -> io::Result<BTreeSet<Target>> {
        connected_of([Family::V4])
    }
}

pub(crate) mod node_firewall {
    use std::io;

    use tokio::sync::watch;

    use crate::Cidr;
    use crate::nft::NftError;
    use crate::node_firewall::{Cluster, close_for, maintain_for, open_for};

    #[deprecated = "use `open_for`"]
    pub fn open(cluster: &Cluster) -> Result<bool, NftError> {
        open_for(&cluster.clone().into())
    }

    #[deprecated = "use `close_for`"]
    pub fn close(pods: Cidr) -> Result<(), NftError> {
        close_for(&[pods.net()])
    }

    #[deprecated = "use `maintain_for`"]
    pub async fn maintain(cluster: watch::Receiver<Cluster>) -> io::Result<()> {
        maintain_for(cluster).await
    }
}

pub(crate) mod pod_routes {
    use std::net::Ipv4Addr;
    use std::path::Path;

    use crate::PodNetworkError;
    use crate::pod_routes::restore_family;

    #[deprecated = "use `restore_family`"]
    pub fn restore(state_dir: &Path, node_ip: Ipv4Addr) -> Result<(), PodNetworkError> {
        restore_family(state_dir, node_ip.into())
    }
}

pub(crate) mod policy_drops {
    use crate::nft::NftError;
    use crate::policy::Direction;
    use crate::policy::drops::{Dropped, read_family};

    #[deprecated = "use `read_family`"]
    pub fn read(direction: Direction, attachment: &str) -> Result<Vec<Dropped>, NftError> {
        read_family(direction, attachment)
    }
}

pub(crate) mod remove {
    use std::net::Ipv4Addr;

    use crate::remove::node_with;
    use crate::{Cidr, PodNetworkError};

    #[deprecated = "use `node_with`"]
    pub fn node(cluster_cidr: Cidr, cluster_dns: Ipv4Addr) -> Result<(), PodNetworkError> {
        node_with(&[cluster_cidr.net()], cluster_dns.into())
    }
}

pub(crate) mod services_diff {
    use std::net::Ipv4Addr;

    use crate::services::diff::{Change, diff_of, stale_of, udp_targets_changed_of};
    use crate::services::rules::{Backend, RuleSet};

    /// Returns the changes that turn `old` into `new`. The list is empty if they are equal.
    pub fn diff(old: &RuleSet, new: &RuleSet) -> Vec<Change> {
        diff_of(old, new)
    }

    /// Returns whether the endpoints of any UDP target differ. Conntrack entries for removed endpoints must then be
    /// deleted, because UDP does not detect that a peer is gone.
    pub fn udp_targets_changed(old: &RuleSet, new: &RuleSet) -> bool {
        udp_targets_changed_of(old, new)
    }

    /// Returns whether a UDP flow's conntrack entry should be deleted: its destination is a Service in the old or new
    /// rules, and no new rule would send it to its current backend.
    pub fn stale(old: &RuleSet, new: &RuleSet, node_ips: &[Ipv4Addr], to: Backend, reply_source: Backend) -> bool {
        stale_of(old, new, node_ips, to, reply_source)
    }
}

pub(crate) mod services_rules {
    use crate::services::rules::{Backend, RuleSet, rules_of, usable_of};
    use crate::{Endpoint, ServiceRulesConfig, ServiceSnapshot};

    #[deprecated = "use `rules_of`"]
    pub fn rules(snapshot: &ServiceSnapshot, node: &ServiceRulesConfig) -> RuleSet {
        rules_of(snapshot, node)
    }

    #[deprecated = "use `usable_of`"]
    pub fn usable<'a>(endpoints: impl Iterator<Item = &'a Endpoint> + Clone) -> Vec<Backend> {
        usable_of(endpoints)
    }
}

pub(crate) mod services_text {
    use crate::services::rules::Rule;
    use crate::services::text::rule_text_of;

    /// Returns a rule in `nft` syntax.
    pub fn rule_text(rule: &Rule) -> String {
        rule_text_of(rule)
    }
}

pub(crate) mod unserved {
    use std::net::Ipv4Addr;

    use crate::Family;
    use crate::nft::NftError;
    use crate::unserved::{is_loaded_of, reject_of};

    #[deprecated = "use `reject_of`"]
    pub fn reject(addresses: &[Ipv4Addr]) -> Result<(), NftError> {
        reject_of(Family::V4, addresses)
    }

    #[deprecated = "use `is_loaded_of`"]
    pub fn is_loaded() -> bool {
        is_loaded_of(Family::V4)
    }
}

mod apply {
    use std::net::Ipv4Addr;

    use crate::apply::{PeerNode, PodAttachmentOf};
    use crate::{
        AnyAddress, Cidr, HostPort, Peer, PodAddress, PodAttachment, PodNetwork, PodNetworkConfig, PodNetworkError,
    };

    impl PodNetwork {
        #[deprecated = "use `open_with`"]
        pub async fn open(config: PodNetworkConfig) -> Result<PodNetwork, PodNetworkError> {
            Self::open_with(config.into()).await
        }

        /// Returns the range from which pods get their addresses.
        pub fn pod_cidr(&self) -> Cidr {
            self.pod_cidr_of().unwrap_or(Cidr::host(Ipv4Addr::UNSPECIFIED))
        }

        #[deprecated = "use `source_addresses_of`"]
        pub fn source_addresses(&self) -> [Ipv4Addr; 2] {
            self.source_addresses_of().unwrap_or([Ipv4Addr::UNSPECIFIED; 2])
        }

        /// The IPv4 form of [`Self::attach_all`].
        pub async fn attach(&self, pod: &PodAttachment) -> Result<PodAddress, PodNetworkError> {
            let id = pod.id.clone();
            let host_ports = pod.host_ports.iter().map(HostPort::to_ip).collect();
            let ips = self
                .attach_all(PodAttachmentOf {
                    id: id.clone(),
                    netns: pod.netns.clone(),
                    host_ports,
                })
                .await?;
            let ip = ips
                .into_iter()
                .find_map(Ipv4Addr::from_ip)
                .unwrap_or(Ipv4Addr::UNSPECIFIED);
            Ok(PodAddress { id, ip })
        }

        /// The IPv4 form of [`Self::set_peer_nodes`].
        pub async fn set_peers(&self, peers: &[Peer]) -> Result<(), PodNetworkError> {
            let convert = |peer: &Peer| PeerNode::new(vec![peer.node_ip.into()], vec![peer.pod_cidr.to_ip()]);
            self.set_peer_nodes(peers.iter().map(convert).collect()).await
        }
    }
}

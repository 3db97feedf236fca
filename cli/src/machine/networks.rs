//! The options for a cluster's address ranges, and the checks that they and a machine's addresses must pass.

use std::net::IpAddr;

use anyhow::{anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use trierarch_api::cluster_network::{ClusterNetwork, Ranges};
use trierarch_network::Family;

const POD_CIDR: &str = "10.244.0.0/16";
const SERVICE_CIDR: &str = "10.96.0.0/16";
const POD_CIDR_IPV6: &str = "fd00:10:244::/56";
const SERVICE_CIDR_IPV6: &str = "fd00:10:96::/112";
const DOMAIN: &str = "cluster.local";

/// The network settings that must be the same on all machines of a cluster.
#[derive(clap::Args, Clone, Debug, Serialize, Deserialize)]
pub struct Networks {
    /// IP address range for pods, in CIDR notation. For dual-stack, an IPv4 and an IPv6 range, separated by a comma;
    /// the first has the primary family
    #[arg(long, default_value = POD_CIDR)]
    pub pod_cidr: Ranges,
    /// IP address range for Services, in CIDR notation, with the same families as --pod-cidr
    #[arg(long, default_value = SERVICE_CIDR)]
    pub service_cidr: Ranges,
    /// DNS domain of the cluster
    #[arg(long, default_value = DOMAIN)]
    pub cluster_domain: String,
}

/// The settings of a new cluster that `trierarch network` can change later.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct InitialSettings {
    /// In a new cluster, do not masquerade the pods' IPv6 traffic, because your network routes their range; see also
    /// trierarch network ipv6-routing
    #[arg(long)]
    pub ipv6_routed: bool,
    /// In a new cluster, send pod and Service traffic between nodes through WireGuard; see also trierarch network
    /// encryption
    #[arg(long)]
    pub encrypt_pod_traffic: bool,
}

impl InitialSettings {
    pub fn apply(self, mut network: ClusterNetwork) -> ClusterNetwork {
        (network.ipv6_routed, network.encrypted) = (self.ipv6_routed, self.encrypt_pod_traffic);
        network
    }

    /// Returns the flags that create a cluster with the settings of `network`.
    pub fn flags(network: &ClusterNetwork) -> impl Iterator<Item = &'static str> + use<> {
        let flags = [
            (network.ipv6_routed, "--ipv6-routed"),
            (network.encrypted, "--encrypt-pod-traffic"),
        ];
        flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag))
    }
}

impl Networks {
    pub fn settings(&self) -> ClusterNetwork {
        ClusterNetwork::new(self.pod_cidr, self.service_cidr)
    }

    /// Returns the address of the cluster's DNS server.
    pub fn dns_address(&self) -> IpAddr {
        self.settings().dns_address()
    }

    /// Takes the ranges that the cluster has stored. If only IPv4 is involved, the options keep their effect.
    pub fn follow(&mut self, stored: Option<ClusterNetwork>) {
        if let Some(stored) = stored.map(|stored| self.settings().following(stored)) {
            (self.pod_cidr, self.service_cidr) = (stored.pod_cidrs, stored.service_cidrs);
        }
    }

    /// Returns the command-line options whose values differ from the defaults.
    pub(super) fn options(&self) -> impl Iterator<Item = String> {
        let domain = (self.cluster_domain != DOMAIN).then(|| format!("--cluster-domain={}", self.cluster_domain));
        range_options(&self.settings()).into_iter().chain(domain)
    }
}

/// Returns the default ranges of one family.
pub fn defaults(family: Family) -> ClusterNetwork {
    let texts = family.select([POD_CIDR, SERVICE_CIDR], [POD_CIDR_IPV6, SERVICE_CIDR_IPV6]);
    let [pods, services] = texts.map(|text| text.parse().expect("the default is valid"));
    ClusterNetwork::new(pods, services)
}

/// Returns the options that select the ranges of `network`, without those that are the defaults.
pub fn range_options(network: &ClusterNetwork) -> Vec<String> {
    let all = named_ranges(network)
        .into_iter()
        .zip(named_ranges(&defaults(Family::V4)));
    all.filter(|(own, default)| own != default)
        .map(|((option, ranges), _)| format!("{option}={ranges}"))
        .collect()
}

/// Returns the ranges of pods and Services, each with its option.
pub fn named_ranges(network: &ClusterNetwork) -> [(&'static str, Ranges); 2] {
    [
        ("--pod-cidr", network.pod_cidrs),
        ("--service-cidr", network.service_cidrs),
    ]
}

/// Names the families of a cluster for the user.
pub fn describe_families(network: &ClusterNetwork) -> String {
    match network.families().count() {
        1 => format!("{} only", network.primary_family()),
        _ => format!("dual-stack, {} first", network.primary_family()),
    }
}

/// Checks the ranges, and that a machine with these `addresses` can use them. An existing IPv4 cluster always passes,
/// because earlier releases accepted any ranges.
pub fn check(network: &ClusterNetwork, addresses: &[IpAddr], is_new_cluster: bool) -> anyhow::Result<()> {
    if !is_new_cluster && !network.uses_ipv6() {
        return Ok(());
    }
    network.validate().map_err(|problem| anyhow!(problem))?;
    for (option, ranges) in named_ranges(network) {
        if let Some(address) = addresses.iter().find(|address| ranges.contains(**address)) {
            bail!(
                "{option} {ranges} contains this machine's address {address}: the ranges of pods and Services must not \
                 overlap the machines' network"
            );
        }
    }
    if let Some(address) = addresses.first() {
        let (own, primary) = (Family::of(*address), network.primary_family());
        ensure!(
            own == primary,
            "{address} is an {own} address, but the cluster's primary family is {primary}: use an {primary} address, or \
             begin --pod-cidr and --service-cidr with {own} ranges, such as {} and {}",
            defaults(own).pod_cidrs,
            defaults(own).service_cidrs
        );
    }
    Ok(())
}

#[cfg(test)]
pub(crate) fn for_test(pods: &str, services: &str) -> ClusterNetwork {
    ClusterNetwork::new(pods.parse().unwrap(), services.parse().unwrap())
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &str =
        r#"{"pod_cidr":"10.9.0.0/16","service_cidr":"10.96.0.0/16","cluster_domain":"cluster.local"}"#;

    #[test]
    fn options_give_way_to_stored_ranges_only_if_ipv6_is_involved() {
        let mut networks: Networks = serde_json::from_str(RELEASED).unwrap();
        networks.follow(Some(defaults(Family::V4)));
        assert_eq!(serde_json::to_string(&networks).unwrap(), RELEASED);
        for stored in [
            for_test("10.9.0.0/16,fd01::/56", "10.96.0.0/16,fd02::/112"),
            defaults(Family::V4),
        ] {
            networks.follow(Some(stored));
            assert_eq!(networks.settings(), stored);
        }
    }

    #[test]
    fn mistakes_are_refused_except_in_an_existing_ipv4_cluster() {
        for (pods, services, address, expected) in [
            ("10.0.0.0/8", SERVICE_CIDR, "192.0.2.1", "overlaps"),
            (
                POD_CIDR,
                SERVICE_CIDR,
                "10.96.7.1",
                "--service-cidr 10.96.0.0/16 contains",
            ),
            (POD_CIDR, SERVICE_CIDR, "fd00::1", "such as fd00:10:244::/56"),
            (POD_CIDR_IPV6, SERVICE_CIDR, "192.0.2.1", "same IP families"),
            (POD_CIDR_IPV6, SERVICE_CIDR_IPV6, "fd00:10:244::1", "contains"),
            (POD_CIDR_IPV6, SERVICE_CIDR_IPV6, "192.0.2.1", "use an IPv6 address"),
        ] {
            let outcome = |is_new| check(&for_test(pods, services), &[address.parse().unwrap()], is_new);
            let error = outcome(true).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert_eq!(outcome(false).is_err(), pods == POD_CIDR_IPV6, "{error}");
        }
    }
}

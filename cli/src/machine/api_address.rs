//! The option `--api-address` of `up` and `server`.

use anyhow::{Context as _, ensure};
use trierarch_controlplane::api_address::Setting;
use trierarch_network::floating;

use super::{Networks, options};
use crate::cluster::topology::Topology;

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct ApiAddressOption {
    /// Unused IPv4 address in the masters' subnet at which a healthy master serves the API. The cluster keeps the
    /// address until you replace it, or remove it with the value none
    #[arg(long, value_name = "ADDRESS")]
    api_address: Option<Setting>,
}

impl ApiAddressOption {
    /// Returns the checked option of a master. The interfaces are checked only if `is_setup`, because an unplugged
    /// cable must not prevent a later start.
    pub fn check(self, networks: &Networks, is_setup: bool) -> anyhow::Result<Option<Setting>> {
        if let Some(Setting(Some(address))) = self.api_address {
            ensure!(
                !networks.pod_cidr.contains(address) && !networks.service_cidr.contains(address),
                "--api-address {address} is in --pod-cidr or --service-cidr: use a free address of the masters' subnet"
            );
            if is_setup {
                floating::own_address_near(address).with_context(|| format!("cannot use --api-address {address}"))?;
            }
        }
        Ok(self.api_address)
    }

    /// Passes the option to the masters of a local cluster.
    pub fn apply(self, topology: &mut Topology) -> anyhow::Result<()> {
        let Some(Setting(address)) = self.api_address else {
            return Ok(());
        };
        let [a, b, c, _] = topology.gateway.octets();
        // Masters and nodes that are added later need their addresses too.
        let is_free = |[network @ .., host]: [u8; 4]| network == [a, b, c] && matches!(host, 3..=10 | 71..=254);
        ensure!(
            address.is_none_or(|address| is_free(address.octets())),
            "--api-address must be in the cluster's network and end in 3 to 10 or 71 to 254, such as {a}.{b}.{c}.10"
        );
        let value = address.map_or("none".to_owned(), |address| address.to_string());
        topology.server_args = options::without(topology.server_args.drain(..), &[], &["--api-address"]);
        topology.server_args.push(format!("--api-address={value}"));
        Ok(())
    }
}

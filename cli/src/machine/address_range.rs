//! The option `--load-balancer-range` of `up` and `server`.

use anyhow::{Context as _, anyhow, bail};
use serde_json::Value;
use trierarch_api::address_range::{AddressRange, NAMESPACE, RANGE_SERVICE};
use trierarch_client::{PatchKind, kubeconfig};

use super::Networks;
use crate::cluster::topology::Topology;

#[derive(clap::Args, Clone, Debug)]
pub struct RangeOption {
    /// Unused addresses in the nodes' network for LoadBalancer Services, Gateways and Ingresses, as FIRST-LAST or a CIDR
    /// (repeatable). The cluster keeps the range until you replace it, or remove it with the value none
    #[arg(long, value_name = "RANGE")]
    load_balancer_range: Vec<AddressRange>,
}

impl RangeOption {
    /// Returns the union of the given ranges, or `None` if the option is absent.
    pub fn range(&self) -> anyhow::Result<Option<AddressRange>> {
        let parts = Vec::from_iter(self.load_balancer_range.iter().map(ToString::to_string));
        if parts.len() > 1 && self.load_balancer_range.iter().any(AddressRange::is_empty) {
            bail!("--load-balancer-range none removes the range, and cannot be combined with other values");
        }
        let range = (!parts.is_empty()).then(|| parts.join(",").parse());
        range
            .transpose()
            .map_err(|why| anyhow!("invalid --load-balancer-range: {why}"))
    }

    /// Like [`Self::range`], but fails if the range overlaps the networks of pods or Services.
    pub fn outside(&self, networks: &Networks) -> anyhow::Result<Option<AddressRange>> {
        let range = self.range()?;
        for (option, network) in [
            ("--pod-cidr", networks.pod_cidr),
            ("--service-cidr", networks.service_cidr),
        ] {
            if range
                .iter()
                .flat_map(AddressRange::addresses)
                .any(|address| network.contains(*address))
            {
                bail!("--load-balancer-range overlaps {option} {network}: use free addresses of the nodes' network");
            }
        }
        Ok(range)
    }

    /// Checks that the nodes of a local cluster can announce the range.
    pub fn check(&self, topology: &Topology) -> anyhow::Result<()> {
        let ([a, b, c, _], range) = (topology.gateway.octets(), self.range()?.unwrap_or_default());
        // The host and the switch have the first two addresses. The leader skips those of masters and nodes.
        let usable = [a, b, c, 3]..=[a, b, c, 254];
        match range
            .addresses()
            .iter()
            .find(|address| !usable.contains(&address.octets()))
        {
            Some(address) => bail!(
                "--load-balancer-range contains {address}, which is not a free address of the cluster's network \
                 {a}.{b}.{c}.0/24: use for example {a}.{b}.{c}.200-{a}.{b}.{c}.250"
            ),
            None => Ok(()),
        }
    }

    /// Stores the range, if one is given, in a running local cluster.
    pub async fn store(&self, topology: &Topology) -> anyhow::Result<()> {
        let Some(range) = self.range()? else { return Ok(()) };
        let (client, _) = kubeconfig::client(&[topology.kubeconfig()], None, "trierarch-up")?;
        let path = format!("/api/v1/namespaces/{NAMESPACE}/services/{RANGE_SERVICE}?fieldManager=trierarch&force=true");
        let stored = client
            .patch::<Value>(&path, PatchKind::Apply, &range.to_service())
            .await;
        stored
            .map(drop)
            .context("the cluster is up, but --load-balancer-range could not be stored")
    }
}

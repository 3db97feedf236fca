//! The list of the controllers that the leader runs.

use std::net::IpAddr;
use std::sync::Arc;

use jiff::Timestamp;
use trierarch_apiserver::{ApiServer, Local, User};
use trierarch_controllers::autoscaler::Autoscaling;
use trierarch_controllers::floating_addresses::{AddressAllocator, IsIpReserved};
use trierarch_controllers::node_ipam::NodeIpam;
use trierarch_controllers::node_lifecycle::NodeLiveness;
use trierarch_controllers::{Cluster, Config, Factory};
use trierarch_raft::Term;

use crate::bootstrap::ClusterSettings;
use crate::identity::{Authority, Bundle, Purpose, ReservedOf};
use crate::rotation::NodeCredentials;
use crate::short_periods::ShortPeriods;
use crate::signer::Signer;
use crate::token_secrets::TokenSecrets;
use crate::volume_data::{self, Files, Services};
use crate::{autoscaler_metrics, masters};

/// What the controllers of one term need.
pub(crate) struct Inputs<'a> {
    pub(crate) server: &'a Arc<ApiServer>,
    pub(crate) config: &'a Config,
    /// The CA that signs agents' certificates.
    pub(crate) authority: &'a Authority,
    pub(crate) settings: &'a ClusterSettings,
    pub(crate) bundle: Option<&'a Bundle>,
    /// Backups, restores and moves of volumes run only with these.
    pub(crate) files: Option<&'a Arc<Files>>,
    pub(crate) periods: ShortPeriods,
    pub(crate) term: Term,
    pub(crate) cluster: &'a Arc<dyn Cluster>,
    pub(crate) liveness: &'a NodeLiveness,
    pub(crate) elected_at: Timestamp,
}

/// Returns the controllers that need only the cluster, and those that need the master's keys, store or API server.
pub(crate) fn factories(inputs: &Inputs<'_>) -> anyhow::Result<Vec<Factory>> {
    let server = inputs.server;
    let liveness = inputs.liveness.clone();
    let mut factories = trierarch_controllers::factories(inputs.cluster, liveness, inputs.config, inputs.elected_at);

    if server.network(&server.store().view())?.is_some() {
        let server = Arc::clone(server);
        let ipam = Factory::stateless(NodeIpam::following(move || {
            server.network(&server.store().view()).ok()?
        }));
        factories.retain(|fixed| fixed.name() != ipam.name());
        factories.push(ipam);
    }

    factories.push(signer(inputs));
    factories.push(floating_addresses(inputs));
    factories.push(Factory::stateless(TokenSecrets {
        server: Arc::clone(server),
        ca_pem: inputs.config.root_ca_pem.clone(),
    }));
    if let Some(rotated) = inputs.bundle.filter(|bundle| bundle.rotation.generation > 0) {
        factories.push(Factory::stateless(NodeCredentials::new(rotated)?));
    }
    factories.push(autoscalers(inputs));

    if let Some(files) = inputs.files {
        factories.extend(volume_data::controllers(&Services {
            server: Arc::clone(server),
            local: Local::new(Arc::clone(server), User::system(volume_data::USER)).fenced(inputs.term),
            files: Arc::clone(files),
        }));
    }
    Ok(factories)
}

fn signer(inputs: &Inputs<'_>) -> Factory {
    let server = Arc::clone(inputs.server);
    let settings = inputs.settings.clone();
    let signer = Signer::for_any_family(inputs.authority.clone(), move || {
        masters::ensure_readable(server.store())?;
        Ok(reserved(&server, &settings))
    });

    let chain = inputs
        .bundle
        .map(|bundle| bundle.cross_certificates_pem(Purpose::Cluster));
    Factory::stateless(
        signer
            .with_chain(chain.unwrap_or_default())
            .with_periods(inputs.periods),
    )
}

fn floating_addresses(inputs: &Inputs<'_>) -> Factory {
    let server = Arc::clone(inputs.server);
    let settings = inputs.settings.clone();
    let read_reserved = move || -> IsIpReserved {
        let reserved = reserved(&server, &settings);
        Box::new(move |address| reserved.address_reserved_for(address).is_some())
    };
    Factory::new(move || AddressAllocator::new(read_reserved.clone()))
}

fn autoscalers(inputs: &Inputs<'_>) -> Factory {
    let server = Arc::clone(inputs.server);
    let registry = inputs.cluster.registry();
    Factory::new(move || Autoscaling::new(Arc::clone(&registry), autoscaler_metrics::source(Arc::clone(&server))))
}

/// Returns the names and addresses of the masters, and the cluster's current ranges.
fn reserved(server: &ApiServer, settings: &ClusterSettings) -> ReservedOf<IpAddr> {
    let mut reserved = masters::reserved(server.store(), settings).into_any_family();
    if let Ok(Some(network)) = server.network(&server.store().view()) {
        let ranges = network.pod_cidrs.iter().chain(network.service_cidrs.iter());
        reserved.networks = ranges.map(|range| (range.addr(), range.prefix_len())).collect();
    }
    reserved
}

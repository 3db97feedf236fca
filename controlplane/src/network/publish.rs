//! Keeps the settings' ConfigMap and the default ServiceCIDR equal to the settings in effect.

use std::sync::Arc;

use serde_json::json;
use trierarch_api::admission::network_settings::read;
use trierarch_api::cluster_network::{CONFIG_MAP, ClusterNetwork, KEY, NAMESPACE};
use trierarch_api::service_cidr::{self, SERVICE_CIDRS};
use trierarch_api::{ApiError, Snapshot};
use trierarch_apiserver::local::{DeleteOptions, Patch};
use trierarch_apiserver::{ApiServer, Local, network};
use trierarch_controllers::resources::CONFIG_MAPS;
use trierarch_supervision::{Component, Context, StartError};

use crate::rounds::{Round, Rounds};

/// The number of rounds after which a failed write is repeated.
const RETRY_ROUNDS: usize = 10;

/// Publishes the settings for a new leader. A failure matters only if the options of a new cluster would be lost.
pub(crate) async fn at_start(server: &ApiServer, local: &Local) -> Result<(), ApiError> {
    let outcome = publish(server, local).await;
    let view = server.store().view();
    let is_needed = server
        .network(&view)?
        .is_some_and(|network| network.excludes_older_members());
    if is_needed && network::stored(&view)?.is_none() {
        outcome
    } else {
        Ok(())
    }
}

/// The component that publishes the settings in each round.
pub(crate) struct Publisher {
    server: Arc<ApiServer>,
    local: Local,
    rounds_to_skip: usize,
}

impl Component for Publisher {
    type Input = (Arc<ApiServer>, Local, Rounds);
    type Message = Round;

    async fn start((server, local, rounds): Self::Input, context: &Context<Round>) -> Result<Self, StartError> {
        rounds.subscribe(context, || Round::Began);
        Ok(Self {
            server,
            local,
            rounds_to_skip: 0,
        })
    }

    async fn handle(&mut self, Round::Began: Round, context: &Context<Round>) {
        if self.rounds_to_skip > 0 {
            self.rounds_to_skip -= 1;
            return;
        }

        match publish(&self.server, &self.local).await {
            Ok(()) => context.succeeded(),
            Err(error) if error.reason.code() == 409 => {}
            Err(error) => {
                tracing::warn!(%error, "Could not publish the cluster's network settings, retrying");
                context.failed(&error);
                self.rounds_to_skip = RETRY_ROUNDS;
            }
        }
    }
}

pub(super) async fn publish(server: &ApiServer, local: &Local) -> Result<(), ApiError> {
    let snapshot = server.snapshot();
    let Some(network) = server.network(&snapshot.view)? else {
        return Ok(());
    };
    write_config_map(&snapshot, local, network).await?;
    let ranges = network.service_cidrs;
    if ranges.iter().count() > 1
        && let Some(default) = snapshot.get(&SERVICE_CIDRS, "", "kubernetes")
        && service_cidr::networks(&default.value()) == [ranges.primary()]
    {
        let cidrs = Vec::from_iter(ranges.iter().map(|range| range.to_string()));
        local
            .patch(&default.key(), Patch::Merge, json!({"spec": {"cidrs": cidrs}}), None)
            .await?;
    }
    Ok(())
}

/// The ConfigMap differs if the leader's IPv4 options have changed, or after a write through an older master.
async fn write_config_map(snapshot: &dyn Snapshot, local: &Local, network: ClusterNetwork) -> Result<(), ApiError> {
    let mut wanted = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": CONFIG_MAP},
        "data": {KEY: network.to_json()},
    });
    let Some(stored) = snapshot.get(&CONFIG_MAPS, NAMESPACE, CONFIG_MAP) else {
        return local.create(&CONFIG_MAPS, NAMESPACE, wanted).await.map(drop);
    };
    if read(&stored.value()) == Ok(network) {
        return Ok(());
    }
    if stored.value()["immutable"] == true {
        local.delete(&stored.key(), DeleteOptions::default()).await?;
        local.create(&CONFIG_MAPS, NAMESPACE, wanted).await?;
    } else {
        wanted["metadata"]["resourceVersion"] = stored.resource_version.to_string().into();
        local.update(&stored.key(), wanted, None).await?;
    }
    tracing::warn!(
        settings = network.to_json(),
        "Replaced network settings that were not in effect"
    );
    Ok(())
}

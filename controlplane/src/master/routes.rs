//! The routes of a master that are not part of the Kubernetes API.

use std::sync::Arc;

use trierarch_apiserver::config::Extra;
use trierarch_client::JoinToken;
use trierarch_images::registry::Registry;
use trierarch_raft::Store;

use super::config::Config;
use crate::encryption::Encryption;
use crate::identity::Pki;
use crate::join::JoinService;
use crate::raft_api::RaftApi;
use crate::{audit, registry, rotation, volume_data};

/// The size limit for JSON requests between masters. They are small, and some are read before the sender is
/// authenticated.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// What the routes share with the master's components.
pub(super) struct Routes {
    pub pki: Arc<Pki>,
    pub encryption: Arc<Encryption>,
    pub images: Registry,
    pub files: Arc<volume_data::Files>,
}

impl Routes {
    /// Returns the function that adds the routes on each of the API server's threads.
    pub(super) fn into_extra(self, store: &Store, config: &Config, token: &JoinToken) -> Extra {
        let bundle = &self.pki.bundle;
        let join_service = JoinService::with_network(store.clone(), bundle.clone(), token, Some(config.network));
        let raft_api = RaftApi::named(
            Some(config.name.clone()),
            store.clone(),
            bundle.clone(),
            config.experiments,
            config.handover.as_deref(),
        );
        let audit_endpoint = audit::Endpoint {
            bundles: self.pki.bundles(),
            name: config.name.clone(),
        };

        Arc::new(move |routes, api| {
            routes.app_data(actix_web::web::JsonConfig::default().limit(MESSAGE_BYTES_MAX));
            join_service.mount(routes);
            registry::mount(routes, api, &self.images, &self.files.replication);
            self.files.replication.mount(routes, api);
            volume_data::mount(routes, api, &self.files);
            self.encryption.mount(routes);
            rotation::mount(routes, api, &self.pki);
            raft_api.mount(routes);
            audit_endpoint.mount(routes);
        })
    }
}

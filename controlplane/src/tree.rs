//! The master's supervision tree. Components start in this order, and stop in the reverse order. One that fails is
//! restarted with its children, unless its line says otherwise.

use std::sync::Arc;

use trierarch_api::address_range::AddressRange;
use trierarch_apiserver::server::Prepared;
use trierarch_supervision::{Child, OnFailure};

use crate::address_range::RangeWriter;
use crate::api_address::{ApiAddress, Candidacy};
use crate::backups::{self, StoreBackups};
use crate::encryption::{Encryption, Maintenance, Proposals};
use crate::endpoints::MasterEndpoints;
use crate::identity::renewal::Renewal;
use crate::leadership::bootstrap::Bootstrap;
use crate::leadership::handover::Handover;
use crate::leadership::leader::{Leader, LeaderChildren, LeaderInputs};
use crate::leadership::parts::{LeaderTerm, Setup};
use crate::leadership::role::{RoleSupervisor, Roles};
use crate::pings::Pinger;
use crate::replication::{ClaimPublisher, ContentFetcher, NameFollower, Replication};
use crate::rounds::{JumpDetector, RoundTimer};
use crate::store::StoreMonitor;
use crate::{extension_probes, extension_servers, network, rotation, standby};

/// What the components of a master keep across their restarts.
pub(crate) struct Inputs {
    pub server: Prepared,
    pub leadership: Setup,
    pub api_address: Arc<ApiAddress>,
    pub encryption: Arc<Encryption>,
    pub replication: Arc<Replication>,
    pub credentials: rotation::Credentials,
    pub load_balancer_range: Option<AddressRange>,
    pub backups: Arc<backups::Setup>,
}

pub(crate) fn master(inputs: Inputs) -> Vec<Child> {
    let api = Arc::clone(inputs.server.api());
    let store = api.store();
    let mut children = vec![
        // The service manager restarts the master from its on-disk state.
        Child::new::<StoreMonitor>("store", store.clone()).on_failure(OnFailure::EndProcess),
        leadership(inputs.leadership),
    ];
    // These end with `api-server`, which is vital.
    children.extend(trierarch_apiserver::components::children(&inputs.server));
    children.extend([
        // A stopping master hands over its leadership, and then withdraws the address while the API server stops.
        Child::new::<Candidacy>("api-address", (inputs.api_address, Arc::clone(&api))),
        Child::new::<Handover>("leadership-handover", store.clone()),
        Child::group("encryption", move || encryption(&inputs.encryption)),
        Child::group("image-repair", move || image_repair(&inputs.replication)),
        Child::new::<Renewal>("certificate-renewal", Arc::clone(&inputs.credentials.pki)),
        Child::new::<rotation::Follower>("credential-rotation", inputs.credentials),
        Child::new::<RangeWriter>("address-range", (Arc::clone(&api), inputs.load_balancer_range)),
        Child::new::<StoreBackups>("store-backups", inputs.backups),
    ]);
    children
}

pub(crate) fn leadership(setup: Setup) -> Child {
    let roles = Roles {
        setup,
        on_follower,
        on_leader,
    };
    Child::new::<RoleSupervisor>("leadership", roles)
}

fn on_follower(setup: &Setup) -> Vec<Child> {
    let updater = standby::Updater {
        server: Arc::clone(&setup.parts.server),
        periods: setup.periods,
        standby: Arc::clone(&setup.standby),
    };
    vec![Child::new::<standby::Updater>("standby", updater)]
}

fn on_leader(term: &LeaderTerm) -> Vec<Child> {
    vec![
        Child::new::<Bootstrap>("bootstrap", term.clone()),
        Child::new::<Leader>("leader", (term.clone(), leader as LeaderChildren)).after("bootstrap"),
    ]
}

fn leader(inputs: LeaderInputs) -> Vec<Child> {
    vec![
        // Each of these two has its own thread. `controller_list.rs` names the controllers.
        inputs.controllers.child(),
        inputs.scheduler.child(),
        // The rest share this timer.
        Child::new::<RoundTimer>("leader-timer", inputs.rounds),
        Child::new::<JumpDetector>("clock-jumps", inputs.jumps),
        Child::new::<Pinger>("pings", inputs.pings),
        Child::new::<MasterEndpoints>("master-endpoints", inputs.endpoints),
        Child::new::<network::publish::Publisher>("network-settings", inputs.network),
        Child::new::<extension_probes::Prober>("extension-probes", inputs.probes),
        Child::new::<extension_servers::Lister>("extension-objects", inputs.extension_servers),
    ]
}

pub(crate) fn encryption(encryption: &Arc<Encryption>) -> Vec<Child> {
    vec![
        Child::new::<Maintenance>("encryption-keys", Arc::clone(encryption)),
        Child::new::<Proposals>("encryption-proposals", Arc::clone(encryption)),
    ]
}

pub(crate) fn image_repair(replication: &Arc<Replication>) -> Vec<Child> {
    vec![
        Child::new::<NameFollower>("image-names", Arc::clone(replication)),
        Child::new::<ClaimPublisher>("image-claims", Arc::clone(replication)).after("image-names"),
        Child::new::<ContentFetcher>("image-content", Arc::clone(replication)).after("image-names"),
    ]
}

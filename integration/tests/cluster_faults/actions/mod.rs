//! The faults and operations that a schedule can contain. Each is one [`Action`] and an entry in one of two tables.

mod backups;
mod components;
mod credentials;
mod damage;
mod disk;
mod members;
mod mirror;
mod network;
mod process;
mod volume_data;
mod wireguard;
mod workloads;

use anyhow::Result;

pub(crate) use self::backups::Backup;
pub(crate) use self::process::{CLOCK_JUMP, UPGRADE};
use crate::machine::Machine;
use crate::schedule::Step;
use crate::world::World;

pub(crate) const FAULTS: &[&Action] = &[
    &process::KILL,
    &process::PAUSE,
    &process::POWER_CUT,
    &process::CLOCK_JUMP,
    &components::CRASH_COMPONENTS,
    &network::PARTITION,
    &network::LOSS,
    &network::FIREWALL,
    &network::NEW_ADDRESS,
    &disk::SLOW,
    &disk::FULL,
    &damage::DAMAGE,
    &damage::DAMAGE_RECORD,
    &workloads::ODD_POD,
    &mirror::PARTIAL_MIRROR,
];

pub(crate) const OPERATIONS: &[&Action] = &[
    &workloads::ROLLOUT,
    &workloads::DRAIN,
    &workloads::PUSH,
    &workloads::UNDO,
    &workloads::WAKE,
    &volume_data::BACK_UP_DATA,
    &volume_data::MOVE_CLAIM,
    &volume_data::DELETE_CLAIM_AND_UNDO,
    &credentials::ROTATE_TOKEN,
    &credentials::ROTATE_KEY,
    &credentials::ROTATE_CA,
    &credentials::ROTATE_ENCRYPTION,
    &wireguard::ROTATE_NODE_KEYS,
    &wireguard::SWITCH_ENCRYPTION,
    &backups::BACKUP,
    &backups::RESTORE,
    &backups::RECOVER,
    &members::LEAD,
    &members::ADD_MASTER,
    &members::REMOVE_MASTER,
    &members::REPLACE_MASTER,
    &members::ADD_NODE,
    &members::DELETE_NODE,
    &process::UPGRADE,
];

type Function = fn(&World, &Step) -> Result<()>;

/// A fault or an operation. The generator and the checker use its description, and the runner calls its functions.
pub(crate) struct Action {
    pub(crate) name: &'static str,
    /// The machines of which a step chooses one. Empty if the action concerns the whole cluster.
    pub(crate) targets: &'static [Machine],
    pub(crate) variants: &'static [&'static str],
    pub(crate) effect: Effect,
    pub(crate) stops: Stops,
    /// The resources that no other step may use at the same time.
    pub(crate) needs: &'static [Resource],
    /// The resources that other steps may share, but not need.
    pub(crate) shares: &'static [Resource],
    /// How often the generator chooses the action, relative to the others.
    pub(crate) weight: usize,
    /// The usual time for `begin`, `end` and the recovery.
    pub(crate) work_seconds: u64,
    pub(crate) begin: Function,
    /// Is called after the step's hold time. It ends the fault, or takes the repair steps of the manual.
    pub(crate) end: Option<Function>,
}

/// Which machines may fail to work during a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    None,
    /// The target may fail. A node must nevertheless work as long as it is Ready.
    Outage,
    /// The target may fail, and a node may be too slow although it is Ready.
    Degraded,
    AllMasters,
}

/// Which containers of the site may stop because of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stops {
    Nothing,
    OnTarget,
    App(&'static str),
    /// Those of the app that the step's variant names.
    Variant,
    Everything,
}

/// Something over which steps can conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    /// The target's master or agent.
    Process,
    /// The target's link.
    Network,
    /// The target's disks.
    Disk,
    /// The target's clock.
    Clock,
    /// The quorum's ability to lose one master permanently. A step on a node does not use it.
    Membership,
    Credentials,
    /// The placement and the templates of the site's pods.
    Site,
    /// The stored objects and their history, which a restore replaces.
    Store,
    /// The ledger's claim and its copies. The test creates the ledger only if a step needs this.
    Ledger,
    /// The nodes' kept volumes, which disk pressure deletes. A step on a master does not use them.
    KeptVolumes,
    /// The encryption of pod traffic, and the nodes' keys.
    Tunnel,
}

impl Action {
    /// The defaults for the fields that an action does not set.
    const PLAIN: Self = Self {
        name: "",
        targets: &[],
        variants: &[],
        effect: Effect::None,
        stops: Stops::Nothing,
        needs: &[],
        shares: &[],
        weight: 1,
        work_seconds: 6,
        begin: |_, _| Ok(()),
        end: None,
    };

    pub(crate) fn needs_encryption(&self) -> bool {
        self.needs.contains(&Resource::Tunnel)
    }

    pub(crate) fn needs_ledger(&self) -> bool {
        self.needs.contains(&Resource::Ledger)
    }
}

impl PartialEq for Action {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl std::fmt::Debug for Action {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Resource {
    /// Returns whether steps with these targets mean the same thing by this resource.
    pub(crate) fn is_common_to(self, targets: [Option<Machine>; 2]) -> bool {
        match self {
            Self::Process | Self::Network | Self::Disk | Self::Clock => targets[0] == targets[1],
            Self::Membership => targets.into_iter().flatten().all(Machine::is_master),
            Self::KeptVolumes => !targets.into_iter().flatten().any(Machine::is_master),
            Self::Credentials | Self::Site | Self::Store | Self::Ledger | Self::Tunnel => true,
        }
    }
}

pub(crate) fn all() -> impl Iterator<Item = &'static Action> {
    FAULTS.iter().chain(OPERATIONS).copied()
}

//! Runs transfers: moves of volumes, and restores into new or existing ones. See `docs/decisions/volume-data.md`.
//!
//! [`plan`] decides each step from the stored objects, so the next leader can continue after any write. One [`task`] for
//! each transfer performs the steps.

mod nodes;
mod plan;
mod sessions;
mod task;
#[cfg(test)]
mod tests;
mod turns;
pub(super) mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trierarch_api::snapshot::Change;
use trierarch_api::transfer::Transfer;
use trierarch_api::volumes::VOLUMES;
use trierarch_api::{ObjectKey, Snapshot};
use trierarch_controllers::events::Recorder;
use trierarch_controllers::{Context, Decision, Factory, FollowUp, Job, Reconciler};

pub(super) use self::nodes::{choose_node, is_ready};
use self::plan::{Reached, Step};
use self::turns::Turns;
use super::Services;

/// What a task shares with its operations.
struct Shared {
    services: Services,
    turns: Arc<Turns>,
    recorder: Recorder,
}

struct Transfers {
    services: Services,
    turns: Arc<Turns>,
    /// The IDs of the transfers that have a task, each with the volumes that have changed since it started.
    running: BTreeMap<String, BTreeSet<ObjectKey>>,
}

pub(super) fn controller(services: Services) -> Factory {
    Factory::new(move || Transfers {
        services: services.clone(),
        turns: Arc::new(Turns::new()),
        running: BTreeMap::new(),
    })
}

/// Returns a random transfer ID.
pub(super) fn new_id() -> String {
    format!("{:012x}", rand::random::<u64>() >> 16)
}

fn volume_key(name: &str) -> ObjectKey {
    ObjectKey::new(VOLUMES, "", name)
}

impl Reconciler for Transfers {
    fn name(&self) -> &'static str {
        "volume-transfer-controller"
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        let volumes = view.list(&VOLUMES, None);
        let transferred = volumes.iter().filter(|volume| Transfer::of(&volume.value()).is_some());
        transferred.map(|volume| volume.key()).collect()
    }

    fn wake(&mut self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource != VOLUMES {
            return;
        }
        for volume in change.old.iter().chain(&change.new) {
            if let Some(transfer) = Transfer::of(&volume.value()) {
                keys.push(volume.key());
                keys.extend(transfer.volumes.iter().map(|name| volume_key(name)));
            } else if trierarch_api::transfer::unreadable(&volume.value()).is_some() {
                // It is unknown which other volumes wait for this one.
                keys.extend(self.all(view));
            }
        }
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let mut decision = Decision::default();
        let volume = context.view.get(&VOLUMES, "", &key.name);
        let Some(transfer) = volume.and_then(|volume| Transfer::of(&volume.value())) else {
            return decision;
        };

        if let Some(changed) = self.running.get_mut(&transfer.id) {
            changed.insert(key.clone());
        } else if !matches!(
            plan::next(context.view, &transfer.id, &Reached::Nothing, context.now),
            Step::Idle
        ) {
            decision.follow_ups.push(FollowUp::Start(self.job(transfer.id.clone())));
            self.running.insert(transfer.id, BTreeSet::new());
        }
        decision
    }

    fn remembered(&self) -> usize {
        self.running.len()
    }
}

impl Transfers {
    fn job(&self, id: String) -> Job {
        let services = self.services.clone();
        let turns = Arc::clone(&self.turns);
        let task_id = id.clone();
        let work = move |recorder| {
            task::run(
                Arc::new(Shared {
                    services,
                    turns,
                    recorder,
                }),
                task_id,
            )
        };

        Job::new(work, move |this: &mut Self, _: Option<()>| {
            // A change may have come between the task's last decision and this message.
            let changed = this.running.remove(&id).unwrap_or_default();
            changed.into_iter().map(FollowUp::Reconcile).collect()
        })
    }
}

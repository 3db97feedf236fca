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

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use trierarch_api::snapshot::Change;
use trierarch_api::transfer::Transfer;
use trierarch_api::volumes::VOLUMES;
use trierarch_api::{ObjectKey, Snapshot};
use trierarch_controllers::{Action, Context, Controller, Plan, Report};

pub(super) use self::nodes::{choose_node, is_ready};
use self::plan::{Reached, Step};
use self::turns::Turns;
use super::Services;

/// What the controller shares with its tasks.
struct Shared {
    services: Services,
    turns: Turns,
    reports: Mutex<Vec<Report>>,
    alarm: mpsc::UnboundedSender<ObjectKey>,
}

impl Shared {
    /// Has the controller record an Event.
    fn record(&self, report: Report) {
        self.reports.lock().push(report);
        let _has_stopped = self.alarm.send(volume_key(""));
    }
}

struct Transfers {
    shared: Arc<Shared>,
    alarms: Mutex<Option<mpsc::UnboundedReceiver<ObjectKey>>>,
    /// The tasks by the IDs of their transfers.
    tasks: Mutex<BTreeMap<String, JoinHandle<()>>>,
}

pub(super) fn controller(services: Services) -> Arc<dyn Controller> {
    let (alarm, alarms) = mpsc::unbounded_channel();
    Arc::new(Transfers {
        shared: Arc::new(Shared {
            services,
            turns: Turns::new(),
            reports: Mutex::default(),
            alarm,
        }),
        alarms: Mutex::new(Some(alarms)),
        tasks: Mutex::default(),
    })
}

/// Returns a random transfer ID.
pub(super) fn new_id() -> String {
    format!("{:012x}", rand::random::<u64>() >> 16)
}

fn volume_key(name: &str) -> ObjectKey {
    ObjectKey::new(VOLUMES, "", name)
}

impl Controller for Transfers {
    fn name(&self) -> &'static str {
        "volume-transfer-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        let volumes = view.list(&VOLUMES, None);
        let transferred = volumes.iter().filter(|volume| Transfer::of(&volume.value()).is_some());
        transferred.map(|volume| volume.key()).collect()
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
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

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let mut tasks = self.tasks.lock();
        // The tasks run on this thread, so none is between its last decision and its end.
        tasks.retain(|_, task| !task.is_finished());
        let volume = context.view.get(&VOLUMES, "", &key.name);
        if let Some(transfer) = volume.and_then(|volume| Transfer::of(&volume.value()))
            && !tasks.contains_key(&transfer.id)
            && !matches!(
                plan::next(context.view, &transfer.id, &Reached::Nothing, context.now),
                Step::Idle
            )
        {
            let task = tokio::spawn(task::run(Arc::clone(&self.shared), transfer.id.clone()));
            tasks.insert(transfer.id, task);
        }
        let reports = std::mem::take(&mut *self.shared.reports.lock());
        Vec::from_iter(reports.into_iter().map(Action::Record)).into()
    }

    fn alarms(&self) -> Option<mpsc::UnboundedReceiver<ObjectKey>> {
        self.alarms.lock().take()
    }

    fn remembered(&self) -> usize {
        self.tasks.lock().values().filter(|task| !task.is_finished()).count()
    }
}

impl Drop for Transfers {
    fn drop(&mut self) {
        self.tasks.get_mut().values().for_each(JoinHandle::abort);
    }
}

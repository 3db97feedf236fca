//! Follows the CSIDriver objects for the periodic work that they request: updates of the node's volume limit, and
//! republishing. The objects are watched only while a driver runs on the node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use trierarch_api::json::flag;
use trierarch_client::Reflector;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::messages::NodeInfo;
use super::plugins::Plugin;
use super::rpc::call;
use crate::storage::context::StorageContext;

const PATH: &str = "/apis/storage.k8s.io/v1/csidrivers";
const PERIOD_SECONDS_MIN: u64 = 10;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the current spec of a CSIDriver, or the defaults for a driver that has no object.
pub(super) async fn spec(context: &StorageContext, name: &str) -> anyhow::Result<Value> {
    match context.client().get::<Value>(&format!("{PATH}/{name}")).await {
        Err(error) if error.is_not_found() => Ok(json!({"volumeLifecycleModes": ["Persistent"]})),
        found => Ok(found?["spec"].take()),
    }
}

pub(super) fn update_period(spec: &Value) -> Option<Duration> {
    let seconds = spec["nodeAllocatableUpdatePeriodSeconds"].as_u64()?;
    Some(Duration::from_secs(seconds.clamp(PERIOD_SECONDS_MIN, u32::MAX.into())))
}

/// Asks the driver for its limit of volumes, and has a changed limit written to the CSINode.
pub(super) async fn refresh_limit(context: &StorageContext, plugin: &Plugin) {
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, call(&plugin.endpoint, "csi.v1.Node/NodeGetInfo", &())).await;
    match response.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(NodeInfo { volumes_max, .. }) => {
            if plugin.volumes_max.swap(volumes_max, Ordering::Relaxed) != volumes_max {
                context.plugins.limit_changed.notify_one();
            }
        }
        Err(error) => {
            let error = format!("{error:#}");
            tracing::warn!(
                name = plugin.name,
                error,
                "Could not update a CSI driver's volume limit"
            );
        }
    }
}

/// Refreshes the volume limits of the running drivers, and lists those that require republishing.
pub(crate) struct Drivers {
    context: Arc<StorageContext>,
    /// The CSIDriver objects, while a driver runs.
    objects: Option<Reflector<Value>>,
    refreshed: BTreeMap<String, Instant>,
}

pub(crate) enum Message {
    /// The running drivers or a CSIDriver object have changed, or the refresh of a limit is due.
    Reconcile,
}

impl Component for Drivers {
    type Input = Arc<StorageContext>;
    type Message = Message;

    async fn start(context: Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        actor.on_change(context.plugins.running.subscribe(), || Message::Reconcile);
        actor.notify(Message::Reconcile);

        Ok(Self {
            context,
            objects: None,
            refreshed: BTreeMap::new(),
        })
    }

    async fn handle(&mut self, Message::Reconcile: Message, actor: &supervision::Context<Message>) {
        let context = &self.context;
        let has_drivers = !context.plugins.running.borrow().is_empty();
        actor.cancel_timer(&Message::Reconcile);

        // A new version of a driver may be able to expand the volumes that are already published.
        if has_drivers || self.objects.is_some() {
            context.claim_used.notify_one();
        }

        if !has_drivers {
            self.objects = None;
            self.refreshed.clear();
            set_republishing(context, BTreeSet::new());
            actor.succeeded();
            return;
        }

        let objects = self.objects.get_or_insert_with(|| {
            let objects = Reflector::<Value>::start(context.client().clone(), PATH);
            actor.on_change(objects.changes(), || Message::Reconcile);
            objects
        });
        // After a restart, a cache that is still empty must not interrupt the republishing.
        if *objects.changes().borrow() == 0 {
            return;
        }

        if let Some(due) = step(context, objects, &mut self.refreshed).await {
            actor.at(due, Message::Reconcile);
        }
        actor.succeeded();
    }
}

/// Refreshes the limits that are due, and returns when the next one is. `refreshed` has the last time for each driver.
async fn step(
    context: &StorageContext,
    drivers: &Reflector<Value>,
    refreshed: &mut BTreeMap<String, Instant>,
) -> Option<Instant> {
    let plugins = context.plugins.running.borrow().clone();
    let (before, mut republishing, mut due) = (std::mem::take(refreshed), BTreeSet::new(), Vec::new());
    for plugin in plugins.values() {
        let driver = drivers.get("", &plugin.name).unwrap_or_default();
        if flag(&driver["spec"], "requiresRepublish") {
            republishing.insert(plugin.name.clone());
        }
        let Some(period) = update_period(&driver["spec"]) else {
            continue;
        };
        let last = match before.get(&plugin.name) {
            Some(last) if last.elapsed() < period => *last,
            _ => {
                refresh_limit(context, plugin).await;
                Instant::now()
            }
        };
        refreshed.insert(plugin.name.clone(), last);
        due.push(last + period);
    }
    set_republishing(context, republishing);
    due.into_iter().min()
}

fn set_republishing(context: &StorageContext, drivers: BTreeSet<String>) {
    if *context.plugins.republishing.borrow() != drivers {
        context.plugins.republishing.send_replace(drivers);
    }
}

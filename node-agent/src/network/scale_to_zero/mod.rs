//! The node's part of [scale to zero](trierarch_api::scale_to_zero): holds the requests for marked Services that have
//! no usable endpoint, and reports the use of these Services in the node's Lease.

mod ledger;
mod marked;
mod monitor;

use std::sync::Arc;

use trierarch_network::services::mixed::ServiceSnapshot;
use trierarch_network::{Family, hold};

use self::marked::Applied;
pub(crate) use self::marked::{Marked, TargetPort, target_ports};
pub(crate) use self::monitor::{Channels, Input, Monitor};
use crate::context::NodeContext;
use crate::task;

pub(super) struct ScaleToZero {
    families: Vec<Family>,
    /// The kernel's table, if it is known.
    table: Option<hold::MixedTable>,
    prepared: Applied,
    monitor: Channels,
}

impl ScaleToZero {
    pub(super) fn new(context: &NodeContext, monitor: Channels) -> Self {
        Self {
            families: context.addressing.node_families(),
            table: None,
            prepared: Applied::default(),
            monitor,
        }
    }

    /// Starts holding packets for the marked Services, and adjusts the inputs of the proxy and of the Service rules.
    pub(super) async fn prepare(
        &mut self,
        marked: Marked,
        proxy: &mut Arc<ServiceSnapshot>,
        rules: &mut Arc<ServiceSnapshot>,
    ) {
        let table = marked.table(rules);
        if self.table.as_ref() != Some(&table) {
            self.load(table).await;
        }
        self.prepared = marked.restrict(&self.monitor.reopened.borrow(), self.table.is_some(), proxy, rules);
    }

    async fn load(&mut self, table: hold::MixedTable) {
        let families = self.families.clone();
        let loaded = task::spawn_blocking(move || table.load(families).map(|()| table)).await;
        self.table = loaded.ok().and_then(|loaded| {
            loaded
                .inspect_err(|error| tracing::warn!(%error, "Could not load the rules for scale to zero"))
                .ok()
        });
    }

    /// Records that the Service rules and the proxy have been updated. If the rules had to be replaced, another program
    /// may have flushed all tables.
    pub(super) async fn applied(&mut self, were_replaced: bool) {
        if let Some(table) = self.table.take_if(|table| were_replaced && !table.0.is_empty()) {
            self.load(table).await;
            self.prepared.table.clone_from(&self.table);
        }
        if *self.monitor.applied.borrow() != self.prepared {
            self.monitor.applied.send_replace(self.prepared.clone());
        }
    }

    /// Makes the monitor connect to the proxy again, which may have been started or replaced. It would otherwise not
    /// learn of the requests that the new proxy holds.
    pub(super) fn proxy_updated(&self) {
        self.monitor
            .applied
            .send_if_modified(|applied| !applied.services.is_empty());
    }

    /// Returns whether the table could not be loaded yet.
    pub(super) fn must_retry(&self) -> bool {
        self.table.is_none()
    }
}

//! The work that a follower does in advance, so that its controllers start quickly when it becomes the leader.

use std::sync::Arc;

use trierarch_api::service_cidr::IP_ADDRESSES;
use trierarch_api::{GroupResource, Snapshot};

use crate::index::Index;
use crate::resources::{ENDPOINTS, EVENTS, JOBS};

/// The resources that are not indexed, but that grow with the cluster and are listed when the controllers start.
const LISTED: [GroupResource; 4] = [ENDPOINTS, IP_ADDRESSES, JOBS, EVENTS];

/// The controllers' index for a recent snapshot. Creating it takes seconds in a large cluster, so use it on a thread
/// that may block.
#[non_exhaustive]
pub struct Standby {
    snapshot: Arc<dyn Snapshot>,
    index: Index,
}

impl Standby {
    /// Indexes a snapshot. With an `earlier` result, this visits only the objects that have changed since.
    pub fn prepare(earlier: Option<Self>, snapshot: Arc<dyn Snapshot>) -> Self {
        // Reading an object decodes it, and the store keeps the result.
        for resource in &LISTED {
            let changes = earlier
                .as_ref()
                .and_then(|earlier| snapshot.changes_since(&*earlier.snapshot, resource));
            if changes.is_none() {
                snapshot.list(resource, None);
            }
        }
        let index = index_of(&*snapshot, earlier);
        Self { snapshot, index }
    }
}

/// Returns the index of `view`.
pub(crate) fn index_of(view: &dyn Snapshot, standby: Option<Standby>) -> Index {
    match standby {
        Some(Standby { snapshot, index }) => index.advance(&*snapshot, view),
        None => Index::build(view),
    }
}

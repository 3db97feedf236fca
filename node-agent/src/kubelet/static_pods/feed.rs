//! The input of the components that handle static pods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use trierarch_client::Reflector;
use trierarch_client::reflector::Publisher;

use crate::kubelet::context::Context;

/// The sources of the node's list of pods. It also holds the reported problems, so that a restart repeats no Event.
#[derive(Clone)]
pub(crate) struct Feed {
    pub(super) context: Arc<Context>,
    /// The pods that are bound to the node in the API.
    pub(super) bound: Reflector<Pod>,
    pub(super) publisher: Publisher<Pod>,
    pub(super) manifest_problems: Arc<Mutex<BTreeSet<String>>>,
    /// Why the latest write of a mirror pod has failed, by namespace and name.
    pub(super) mirror_failures: Arc<Mutex<BTreeMap<(String, String), String>>>,
}

impl Feed {
    /// Returns whether the bound pods and the Node have been read from the API.
    pub(super) fn is_ready(&self) -> bool {
        *self.bound.changes().borrow() > 0 && *self.context.nodes.changes().borrow() > 0
    }

    /// Waits until [`Feed::is_ready`].
    pub(super) async fn ready(self) {
        self.bound.ready().await;
        self.context.nodes.ready().await;
    }
}

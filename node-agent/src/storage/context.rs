//! The state that the parts of storage share.

use std::sync::Arc;

use futures::stream::{self, BoxStream};

use crate::context::NodeContext;

/// The CSI plug-ins and the usage of volumes. It dereferences to the [`NodeContext`].
pub struct StorageContext {
    node: Arc<NodeContext>,
    pub(crate) plugins: crate::storage::csi::Plugins,
    pub(crate) volume_usage: crate::storage::usage::VolumeUsage,
    pub(crate) kept_space: super::kept_space::KeptSpace,
    /// Signals that a pod has begun to use a claim, or that the drivers of the claims in use may have changed.
    pub(super) claim_used: tokio::sync::Notify,
    /// Signals that a volume for which a pod may be waiting has been restored, switched or unsealed.
    pub(crate) volume_changes: tokio::sync::watch::Sender<()>,
    pub(super) sessions: super::sessions::registry::Registry,
}

impl StorageContext {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        Self {
            node,
            plugins: Default::default(),
            volume_usage: Default::default(),
            kept_space: Default::default(),
            claim_used: Default::default(),
            volume_changes: tokio::sync::watch::Sender::new(()),
            sessions: Default::default(),
        }
    }

    /// Returns a stream of the notifications of one of the signals in this context.
    pub(super) fn notifications(self: &Arc<Self>, signal: fn(&Self) -> &tokio::sync::Notify) -> BoxStream<'static, ()> {
        Box::pin(stream::unfold(Arc::clone(self), move |context| async move {
            signal(&context).notified().await;
            Some(((), context))
        }))
    }
}

impl std::ops::Deref for StorageContext {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.node
    }
}

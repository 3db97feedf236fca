//! An address of the kubelet that stays valid when the kubelet restarts.

use std::sync::Arc;

use actix::{Message, Recipient};
use parking_lot::Mutex;

/// Leads messages of one type to the current run of the kubelet.
pub(crate) struct KubeletAddress<M: Message<Result = ()> + Send>(Arc<Mutex<Option<Recipient<M>>>>);

impl<M: Message<Result = ()> + Send + 'static> KubeletAddress<M> {
    pub(crate) fn bind(&self, kubelet: Recipient<M>) {
        *self.0.lock() = Some(kubelet);
    }

    /// Waits until the kubelet has handled the message. The message is lost if no kubelet runs.
    pub(crate) async fn send(&self, message: M) {
        let kubelet = self.0.lock().clone();
        if let Some(kubelet) = kubelet {
            let _has_ended = kubelet.send(message).await;
        }
    }
}

impl<M: Message<Result = ()> + Send> Default for KubeletAddress<M> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<M: Message<Result = ()> + Send> Clone for KubeletAddress<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

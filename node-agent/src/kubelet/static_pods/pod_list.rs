//! Publishes the static pods and the pods from the API as one list.

use std::sync::Arc;

use futures::FutureExt as _;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::feed::Feed;
use super::plan;

pub(crate) struct PodList {
    feed: Feed,
}

pub(crate) enum Message {
    /// A pod has changed, or the API has been read for the first time.
    Changed,
}

impl Component for PodList {
    type Input = Feed;
    type Message = Message;

    async fn start(feed: Feed, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        actor.on_change(feed.context.static_pods.subscribe(), || Message::Changed);
        actor.on_change(feed.bound.changes(), || Message::Changed);
        actor.wait_for(feed.clone().ready().map(|()| Message::Changed));
        // A worker may have set a status before this component started.
        actor.notify(Message::Changed);
        Ok(Self { feed })
    }

    async fn handle(&mut self, Message::Changed: Message, actor: &supervision::Context<Message>) {
        // The caches decide this. If a restart forgot it, the kubelet would take all bound pods for deleted.
        let is_ready = self.feed.is_ready();
        let bound = if is_ready {
            self.feed.bound.objects()
        } else {
            Arc::default()
        };

        let pods = plan::merge(&bound, &self.feed.context.static_pods.borrow());
        self.feed.publisher.publish(pods, is_ready);
        actor.succeeded();
    }
}

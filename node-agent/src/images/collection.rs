//! Makes the image store delete unreferenced data: layers of failed pulls and unfinished uploads.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use trierarch_client::Reflector;
use trierarch_images::Store;
use trierarch_supervision::{self as supervision, Component, StartError};

use crate::context::NodeContext;
use crate::{clock, task};

/// The interval between two collections. The first is delayed too, because a starting agent is busy starting pods.
const PERIOD: Duration = Duration::from_secs(600);

pub(crate) struct ImageCollection {
    store: Store,
}

pub(crate) enum Message {
    /// A [`PERIOD`] has passed.
    Collect,
}

impl Component for ImageCollection {
    type Input = (Arc<NodeContext>, Reflector<Pod>);
    type Message = Message;

    /// Deleting large layers from a slow disk takes minutes.
    const TIME_LIMIT: Duration = Duration::from_secs(3600);

    async fn start((context, pods): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        pods.ready().await;
        actor.every(PERIOD, || Message::Collect);
        Ok(Self {
            store: context.images.store().clone(),
        })
    }

    async fn handle(&mut self, Message::Collect: Message, actor: &supervision::Context<Message>) {
        let store = self.store.clone();
        let collect = move || {
            store
                .auto_gc(clock::system_now())
                .map_err(|error| trierarch_images::chain(&error))
        };
        let outcome = task::spawn_blocking(collect)
            .await
            .unwrap_or_else(|panic| Err(panic.to_string()));

        actor.record(&outcome);
        match outcome {
            Ok(freed) => tracing::debug!(
                blobs = freed.blobs,
                layers = freed.layers,
                bytes = freed.freed_bytes,
                "Garbage-collected unused image data"
            ),
            Err(error) => tracing::warn!(error, "Could not garbage-collect unused image data"),
        }
    }
}

//! Removes unused images when the disk fills up (`Spec:` Kubernetes "Garbage Collection", container image lifecycle).

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use nix::sys::statvfs::statvfs;
use trierarch_client::Reflector;
use trierarch_images::Store;
use trierarch_images::to_remove::{DiskUse, Policy};
use trierarch_supervision::{self as supervision, Component, StartError};

use crate::clock;
use crate::context::NodeContext;
use crate::node::reserves::Reserves;
use crate::task;

/// How often the free space is read.
const PERIOD: Duration = Duration::from_secs(30);

/// Does nothing if the node shares its content store, as those of `trierarch up` do: a shared store also holds what the
/// user has built, which cannot be pulled again.
pub(crate) struct ImageRemoval {
    context: Arc<NodeContext>,
}

pub(crate) enum Message {
    /// A [`PERIOD`] has passed since the last check.
    Check,
}

impl Component for ImageRemoval {
    type Input = (Arc<NodeContext>, Reflector<Pod>);
    type Message = Message;

    /// Deleting large images from a slow disk takes minutes.
    const TIME_LIMIT: Duration = Duration::from_secs(3600);

    async fn start((context, pods): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        if context.config.images_dir == context.config.data_dir.join("images") {
            pods.ready().await;
            actor.after(PERIOD, Message::Check);
        }
        Ok(Self { context })
    }

    async fn handle(&mut self, Message::Check: Message, actor: &supervision::Context<Message>) {
        let store = self.context.images.store().clone();
        let reserves = self.context.config.reserves.clone();
        let outcome = task::spawn_blocking(move || reclaim_space(&store, &reserves))
            .await
            .unwrap_or_else(|panic| Err(panic.to_string()));

        actor.record(&outcome);
        if let Err(error) = outcome {
            tracing::warn!(error, "Could not remove unused images");
        }
        actor.after(PERIOD, Message::Check);
    }
}

fn reclaim_space(store: &Store, reserves: &Reserves) -> Result<(), String> {
    let Ok(fs_stats) = statvfs(store.root()) else {
        return Ok(());
    };
    let bytes = |blocks: u64| blocks.saturating_mul(fs_stats.fragment_size());
    let disk = DiskUse {
        capacity_bytes: bytes(fs_stats.blocks()),
        available_bytes: bytes(fs_stats.blocks_available()),
    };

    let removed = store
        .reclaim_space(reserves.disk_for_images(disk), &Policy::default(), clock::system_now())
        .map_err(|error| trierarch_images::chain(&error))?;
    for image in &removed {
        tracing::info!(image, "Removed an unused image to free disk space");
    }
    Ok(())
}

//! Removes unused images when the disk fills up (`Spec:` Kubernetes "Garbage Collection", container image lifecycle).

use std::sync::Arc;
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use trierarch_images::Store;
use trierarch_images::to_remove::{DiskUse, Policy};

use crate::clock;
use crate::context::NodeContext;
use crate::node::reserves::Reserves;
use crate::task;

/// How often the free space is read.
const PERIOD: Duration = Duration::from_secs(30);

/// Runs until it is dropped. Returns at once if the node shares its content store, as those of `trierarch up` do: a
/// shared store also holds what the user has built, which cannot be pulled again.
pub(crate) async fn remove_unused_images(context: Arc<NodeContext>) {
    if context.config.images_dir != context.config.data_dir.join("images") {
        return;
    }
    loop {
        tokio::time::sleep(PERIOD).await;
        let store = context.images.store().clone();
        let reserves = context.config.reserves.clone();
        if let Err(error) = task::spawn_blocking(move || reclaim_space(&store, &reserves)).await {
            tracing::warn!(%error, "Could not remove unused images");
        }
    }
}

fn reclaim_space(store: &Store, reserves: &Reserves) {
    let Ok(fs_stats) = statvfs(store.root()) else { return };
    let bytes = |blocks: u64| blocks.saturating_mul(fs_stats.fragment_size());
    let disk = DiskUse {
        capacity_bytes: bytes(fs_stats.blocks()),
        available_bytes: bytes(fs_stats.blocks_available()),
    };
    match store.reclaim_space(reserves.disk_for_images(disk), &Policy::default(), clock::system_now()) {
        Ok(names) => names
            .iter()
            .for_each(|image| tracing::info!(image, "Removed an unused image to free disk space")),
        Err(error) => tracing::warn!(
            error = trierarch_images::chain(&error),
            "Could not remove unused images"
        ),
    }
}

//! Follows the image pulls of a pod. It reports their progress, and ends their back-off when a new attempt may succeed.

use std::sync::Arc;
use std::time::Duration;

use actix::{AsyncContext as _, Context as ActorContext, SpawnHandle};
use k8s_openapi::api::core::v1::Secret;
use tokio::sync::watch;
use trierarch_api::pull_progress;

use super::PodWorker;
use crate::images::arrivals::Seen;
use crate::kubelet::messages::WorkerEvent;
use crate::kubelet::pod_task;
use crate::pod::containers::find_container;
use crate::pod::observed::Waiting;
use crate::task::Task;

/// The shortest time between two reports of progress. A pull that takes less causes no additional status write.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The waiting reasons of a container whose image is not available.
const IMAGE_REASONS: [&str; 4] = [
    "ErrImagePull",
    "ImagePullBackOff",
    "ErrImageNeverPull",
    "InvalidImageName",
];

/// A container's latest attempt to get its image. It is kept while the attempt runs, and after it has failed.
pub(super) struct Pull {
    container: String,
    image: String,
    secrets: Vec<Arc<Secret>>,
    /// Set while the attempt runs.
    progress_timer: Option<SpawnHandle>,
    /// Set from the first failure on. The task wakes the worker when the receiver changes.
    arrival: Option<(watch::Receiver<Seen>, Task)>,
}

impl PodWorker {
    /// Notes with which image and credentials a container's start begins.
    pub(super) fn begin_pull(&mut self, container: &str, ctx: &mut ActorContext<Self>) {
        let (name, image) = (container.to_owned(), self.image_of(container));
        let earlier = self.take_pull(container).filter(|pull| pull.image == image);
        let mut arrival = earlier.and_then(|pull| pull.arrival);
        if let Some((seen, _)) = &mut arrival {
            seen.mark_unchanged();
        }
        let timer = ctx.run_interval(PROGRESS_INTERVAL, move |worker, ctx| worker.report_progress(&name, ctx));
        self.pulls.push(Pull {
            container: container.to_owned(),
            image,
            secrets: self.sources.pull_secrets(&self.pod),
            progress_timer: Some(timer),
            arrival,
        });
    }

    /// Waits for the image to arrive if the start has failed for lack of it.
    pub(super) fn finish_pull(&mut self, container: &str, ctx: &mut ActorContext<Self>) {
        let Some(mut pull) = self.take_pull(container) else {
            return;
        };
        if let Some(timer) = pull.progress_timer.take() {
            ctx.cancel_future(timer);
        }
        let waiting = self.live.waiting.get(container);
        if !waiting.is_some_and(|waiting| IMAGE_REASONS.contains(&waiting.reason.as_str())) {
            return self.pulls.shrink_to_fit();
        }
        if pull.arrival.is_none()
            && let Some(seen) = self.context.images.await_arrival(&pull.image)
        {
            let (mut changes, worker) = (seen.clone(), ctx.address());
            let wake =
                async move { while changes.changed().await.is_ok() && worker.send(WorkerEvent::Tick).await.is_ok() {} };
            pull.arrival = Some((seen, pod_task::spawn(wake)));
        }
        self.pulls.push(pull);
    }

    /// Ends the back-off of each failed pull whose image has arrived, or whose image name or credentials have changed.
    pub(super) fn retry_pulls(&mut self) {
        if !self.needs_sources() {
            return self.pulls.retain(|pull| pull.progress_timer.is_some());
        }
        for pull in self.pulls.iter().filter(|pull| pull.progress_timer.is_none()) {
            let has_arrived = pull
                .arrival
                .as_ref()
                .is_some_and(|(seen, _)| seen.has_changed().unwrap_or(false));
            let secrets = self.sources.pull_secrets(&self.pod);
            let has_other_credentials = secrets
                .iter()
                .map(|new| &new.data)
                .ne(pull.secrets.iter().map(|old| &old.data));
            if has_arrived || has_other_credentials || self.image_of(&pull.container) != pull.image {
                self.context.images.end_backoff(&self.pod, &pull.image);
                if let Some(waiting) = self.live.waiting.get_mut(&pull.container) {
                    waiting.retry_at = None;
                }
            }
        }
    }

    /// Returns whether an earlier attempt has failed. The waiting reason does not tell, because progress replaces it.
    pub(super) fn is_repeated_pull(&self, container: &str) -> bool {
        self.pulls
            .iter()
            .any(|pull| pull.container == container && pull.arrival.is_some())
    }

    fn report_progress(&mut self, container: &str, ctx: &mut ActorContext<Self>) {
        let shown = self.live.waiting.get(container).map(|waiting| &waiting.message);
        let shown = shown.filter(|message| pull_progress::percent(message).is_some());
        let current = self.context.images.progress(&self.image_of(container));
        if shown == current.as_ref() {
            return;
        }
        let has_init = self
            .pod
            .spec
            .iter()
            .flat_map(|spec| &spec.init_containers)
            .any(|list| !list.is_empty());
        let waiting = Waiting {
            reason: if has_init {
                "PodInitializing"
            } else {
                "ContainerCreating"
            }
            .to_owned(),
            message: current.unwrap_or_default(),
            retry_at: None,
        };
        self.live.waiting.insert(container.to_owned(), waiting);
        self.reconcile(ctx);
    }

    fn take_pull(&mut self, container: &str) -> Option<Pull> {
        let index = self.pulls.iter().position(|pull| pull.container == container)?;
        Some(self.pulls.swap_remove(index))
    }

    pub(super) fn image_of(&self, container: &str) -> String {
        let spec = self.pod.spec.as_ref();
        spec.and_then(|spec| find_container(spec, container)?.image)
            .unwrap_or_default()
    }
}

//! Publishes the volumes of CSI drivers with `requiresRepublish` again, so that the drivers can refresh their content.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;
use trierarch_client::Reflector;
use trierarch_supervision::{self as supervision, Component, Job, StartError};

use super::uid;
use crate::fence::admission;
use crate::storage::context::StorageContext;
use crate::storage::csi;

const PERIOD: Duration = Duration::from_secs(60);
/// The pause after each pass, which limits the calls that a tenant can cause by changing annotations.
const PAUSE: Duration = Duration::from_secs(1);
const CONCURRENT_PODS: usize = 8;

/// Republishes the volumes of all pods periodically, and those of one pod when its annotations change. It does nothing
/// while no driver on the node requires that.
pub(crate) struct Republisher {
    context: Arc<StorageContext>,
    pods: Reflector<Pod>,
    /// The subscription to the pods, while a driver requires republishing.
    pod_changes: Option<Job>,
    /// The annotations of each pod at the last pass, by uid.
    annotations: BTreeMap<String, Option<BTreeMap<String, String>>>,
    /// The time of the next pass over all pods.
    due: Instant,
    /// Whether a pass or the pause after it is in progress.
    is_busy: bool,
    /// Whether another pass must follow that pause.
    is_stale: bool,
}

pub(crate) enum Message {
    /// The drivers or the pods have changed, or the period has passed.
    Republish,
    /// A pass has finished.
    Republished,
    /// The [`PAUSE`] after a pass has ended.
    PauseEnded,
}

impl Component for Republisher {
    type Input = (Arc<StorageContext>, Reflector<Pod>);
    type Message = Message;

    /// A driver may let the call for every volume time out.
    const TIME_LIMIT: Duration = Duration::from_secs(3600);

    async fn start((context, pods): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        actor.on_change(context.plugins.republishing.subscribe(), || Message::Republish);
        actor.notify(Message::Republish);
        Ok(Self {
            context,
            pods,
            pod_changes: None,
            annotations: BTreeMap::new(),
            due: Instant::now(),
            is_busy: false,
            is_stale: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::Republish => self.is_stale = true,
            Message::Republished => {
                actor.succeeded();
                actor.after(PAUSE, Message::PauseEnded);
            }
            Message::PauseEnded => self.is_busy = false,
        }

        if !self.is_busy && std::mem::take(&mut self.is_stale) {
            self.begin_pass(actor);
        }
    }
}

impl Republisher {
    fn begin_pass(&mut self, actor: &supervision::Context<Message>) {
        let drivers = self.context.plugins.republishing.borrow().clone();
        if drivers.is_empty() {
            self.annotations.clear();
            if let Some(subscription) = self.pod_changes.take() {
                subscription.cancel();
            }
            actor.cancel_timer(&Message::Republish);
            return actor.succeeded();
        }

        if self.pod_changes.is_none() {
            self.pod_changes = Some(actor.on_change(self.pods.changes(), || Message::Republish));
        }
        let pods = self.take_due_pods();
        actor.at(self.due, Message::Republish);

        let context = Arc::clone(&self.context);
        self.is_busy = true;
        actor.start(async move {
            let republish_pod = |pod| Box::pin(republish(&context, pod, &drivers));
            futures::stream::iter(pods)
                .for_each_concurrent(CONCURRENT_PODS, republish_pod)
                .await;
            Message::Republished
        });
    }

    fn take_due_pods(&mut self) -> Vec<Arc<Pod>> {
        let is_due = self.due <= Instant::now();
        if is_due {
            self.due = Instant::now() + PERIOD;
        }

        let before = std::mem::take(&mut self.annotations);
        let mut pods = Vec::new();
        for pod in self.pods.objects().values() {
            let current = pod.metadata.annotations.clone();
            if is_due || before.get(&uid(pod)) != Some(&current) {
                pods.push(Arc::clone(pod));
            }
            self.annotations.insert(uid(pod), current);
        }
        pods
    }
}

async fn republish(context: &StorageContext, pod: Arc<Pod>, drivers: &BTreeSet<String>) {
    // The driver would mount the volume of a fenced pod again.
    let Ok(_guard) = admission::guard_admitted(&context.config.data_dir, &uid(&pod)) else {
        return;
    };
    csi::republish(context, &pod, drivers).await;
}

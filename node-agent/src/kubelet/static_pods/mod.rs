//! Static pods, which the node runs from files instead of from the API (`Spec:` Kubernetes "Create static Pods").
//!
//! `directory` reads the files, `plan` derives the pods from them, and `mirror` shows those pods in the API. The rest
//! of the agent gets one list of pods, in which the static pods take the place of their mirror pods.

mod directory;
mod feed;
mod manifest;
mod mirror;
mod plan;
mod pod_list;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::watch;
use trierarch_client::{Reflected, Reflector};
use trierarch_supervision::{self as supervision, Component, StartError};

use self::directory::Directory;
pub(crate) use self::feed::Feed;
pub(crate) use self::mirror::MirrorPods;
pub(crate) use self::pod_list::PodList;
use super::context::Context;
use super::effects::leftovers;
use crate::pod::origin::is_static;
use crate::task;

/// The static pods that should run, each with its latest status.
pub(super) type StaticPods = watch::Sender<Reflected<Pod>>;

/// Returns all pods of the node. The list holds the static pods from the start, and becomes ready when the pods that
/// are `bound` to the node, and the Node itself, have been read from the API. The components that take the
/// [`Feed`] keep it up to date.
pub(crate) async fn open(context: Arc<Context>, bound: Reflector<Pod>) -> (Reflector<Pod>, Feed) {
    let data_dir = context.config.data_dir.clone();
    let saved = task::spawn_blocking(move || leftovers::saved_pods(&data_dir))
        .await
        .unwrap_or_default();
    let adopted = saved
        .into_iter()
        .filter(is_static)
        .map(|pod| (plan::key(&pod), Arc::new(pod)));
    context.static_pods.send_replace(adopted.collect());
    let reported = load(&context, &mut manifest_directory(&context), &BTreeSet::new()).await;

    let initial = context.static_pods.borrow().clone();
    let (pods, publisher) = Reflector::detached(initial);
    let feed = Feed {
        context,
        bound,
        publisher,
        manifest_problems: Arc::new(Mutex::new(reported)),
        mirror_failures: Arc::default(),
    };
    (pods, feed)
}

/// Keeps the static pods in line with their files.
pub(crate) struct Manifests {
    feed: Feed,
    directory: Directory,
}

pub(crate) enum Message {
    /// The files may have changed since the last read.
    FilesChanged,
}

impl Component for Manifests {
    type Input = Feed;
    type Message = Message;

    async fn start(feed: Feed, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let directory = manifest_directory(&feed.context);
        actor.notify(Message::FilesChanged);
        Ok(Self { feed, directory })
    }

    async fn handle(&mut self, Message::FilesChanged: Message, actor: &supervision::Context<Message>) {
        let reported = self.feed.manifest_problems.lock().clone();
        let problems = load(&self.feed.context, &mut self.directory, &reported).await;
        match problems.first() {
            Some(problem) => actor.note_error(problem),
            None => actor.succeeded(),
        }
        *self.feed.manifest_problems.lock() = problems;

        actor.wait_for(self.directory.changed().map(|()| Message::FilesChanged));
    }
}

fn manifest_directory(context: &Context) -> Directory {
    let path = context.config.pod_manifest_path.clone();
    Directory::new(path.unwrap_or_else(|| context.config.data_dir.join(crate::data_dir::STATIC_PODS)))
}

/// Records the status of a static pod, unless the pod has been replaced.
pub(super) fn set_status(pods: &StaticPods, pod: &Pod) {
    pods.send_if_modified(|pods| {
        let current = pods
            .get_mut(&plan::key(pod))
            .filter(|current| current.metadata.uid == pod.metadata.uid);
        current
            .map(|current| Arc::make_mut(current).status.clone_from(&pod.status))
            .is_some()
    });
}

/// Updates the static pods from their files. Reports the problems that are not yet `reported`, and returns all.
async fn load(context: &Context, directory: &mut Directory, reported: &BTreeSet<String>) -> BTreeSet<String> {
    let (node, mut problems) = (&context.config.node_name, BTreeSet::new());
    match directory.read(node).await {
        Ok(files) => {
            context.static_pods.send_if_modified(|pods| {
                let plan = plan::plan(pods, files, || uuid::Uuid::new_v4().simple().to_string());
                problems = plan.problems;
                std::mem::replace(pods, plan.pods) != *pods
            });
        }
        Err(error) => problems.extend([format!("{error:#}")]),
    }
    for problem in problems.difference(reported) {
        tracing::warn!(error = problem, "Found a problem in the manifests of static pods");
        context.events.node(node, true, "InvalidStaticPod", problem);
    }
    problems
}

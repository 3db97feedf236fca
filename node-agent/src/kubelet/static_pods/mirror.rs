//! Keeps one mirror pod in the API for each static pod, with that pod's status.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use trierarch_api::json::at;
use trierarch_client::{Client, Error, PatchKind, Reflected, Reflector};
use trierarch_supervision::{self as supervision, Component, StartError};

use super::feed::Feed;
use crate::kubelet::worker::status_diff::status_patch;
use crate::pod::origin::{MIRROR, annotation, is_mirror};

/// The delay before a failed write is repeated, and the longest wait for the watch to show a successful one.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The least time between two rounds of writes, in case another client keeps undoing them.
const WRITE_PAUSE: Duration = Duration::from_millis(100);

type Key = (String, String);

/// A request with its body.
#[derive(Debug, PartialEq)]
pub(super) enum Write {
    Create(Value),
    PatchStatus(Value),
    Delete(Value),
}

/// Returns the next write for each mirror pod that differs from its static pod.
pub(super) fn writes(
    static_pods: &Reflected<Pod>,
    bound: &Reflected<Pod>,
    node_uid: Option<&str>,
) -> Vec<(Key, Write)> {
    let mirrors = bound.iter().filter(|(_, pod)| is_mirror(pod));
    let updates = mirrors
        .filter_map(|(key, mirror)| Some((key.clone(), update(static_pods.get(key).map(|pod| &**pod), mirror)?)));
    let missing = static_pods
        .iter()
        .filter(|(key, _)| !bound.get(key).is_some_and(|pod| is_mirror(pod)));
    updates
        .chain(missing.map(|(key, pod)| (key.clone(), Write::Create(mirror_of(pod, node_uid)))))
        .collect()
}

fn update(pod: Option<&Pod>, mirror: &Pod) -> Option<Write> {
    let identity = json!({"uid": mirror.metadata.uid});
    let is_mirrored = |pod: &&Pod| pod.metadata.uid.as_deref() == annotation(mirror, MIRROR);
    match pod.filter(is_mirrored) {
        // Only a finalizer still holds the mirror pod.
        _ if mirror.metadata.deletion_grace_period_seconds == Some(0) => None,
        Some(pod) if mirror.metadata.deletion_timestamp.is_none() => {
            let (stored, mut wanted) = (json!(mirror.status), json!(pod.status.as_ref()?));
            // The class is immutable, and a LimitRange may have given the mirror pod a different one.
            wanted["qosClass"] = stored["qosClass"].clone();
            Some(Write::PatchStatus(
                json!({"metadata": identity, "status": status_patch(&stored, &wanted)?}),
            ))
        }
        _ => Some(Write::Delete(json!({
            "apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0, "preconditions": identity,
        }))),
    }
}

fn mirror_of(pod: &Pod, node_uid: Option<&str>) -> Value {
    let mut mirror = json!(pod);
    let node = &mirror["spec"]["nodeName"];
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": node, "uid": node_uid, "controller": true});
    mirror["metadata"]["ownerReferences"] = json!([owner]);
    mirror["metadata"]["annotations"][MIRROR] = mirror["metadata"]["uid"].take();
    mirror["status"] = json!({});
    mirror
}

pub(crate) struct MirrorPods {
    feed: Feed,
    /// Whether a round of writes or the pause after it is in progress.
    is_busy: bool,
    /// Whether another round must follow that pause.
    is_stale: bool,
}

pub(crate) enum Message {
    /// A pod has changed, or a retry is due.
    Sync,
    /// A round of writes has finished.
    Written,
    /// The [`WRITE_PAUSE`] has ended.
    PauseEnded,
}

impl Component for MirrorPods {
    type Input = Feed;
    type Message = Message;

    /// While the masters are away, each write of a round times out.
    const TIME_LIMIT: Duration = Duration::from_secs(3600);

    async fn start(feed: Feed, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        feed.clone().ready().await;
        actor.on_change(feed.context.static_pods.subscribe(), || Message::Sync);
        actor.on_change(feed.bound.changes(), || Message::Sync);
        actor.notify(Message::Sync);
        Ok(Self {
            feed,
            is_busy: false,
            is_stale: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::Sync => self.is_stale = true,
            Message::Written => {
                actor.after(WRITE_PAUSE, Message::PauseEnded);

                let failure = self.feed.mirror_failures.lock().values().next().cloned();
                if let Some(failure) = failure {
                    actor.note_error(&failure);
                    actor.after(WRITE_PAUSE + RETRY_DELAY, Message::Sync);
                } else {
                    actor.succeeded();
                }
            }
            Message::PauseEnded => self.is_busy = false,
        }

        if !self.is_busy && std::mem::take(&mut self.is_stale) {
            self.begin_round(actor);
        }
    }
}

impl MirrorPods {
    fn begin_round(&mut self, actor: &supervision::Context<Message>) {
        actor.cancel_timer(&Message::Sync);

        let context = &self.feed.context;
        let node = context.nodes.get("", &context.config.node_name);
        let node_uid = node.and_then(|node| node.metadata.uid.clone());
        let pending = writes(
            &context.static_pods.borrow(),
            &self.feed.bound.objects(),
            node_uid.as_deref(),
        );
        self.feed
            .mirror_failures
            .lock()
            .retain(|failed, _| pending.iter().any(|(key, _)| key == failed));
        if pending.is_empty() {
            return actor.succeeded();
        }

        let feed = self.feed.clone();
        self.is_busy = true;
        actor.start(async move {
            for (key, write) in &pending {
                Box::pin(send_and_report(&feed, key, write, node_uid.is_some())).await;
            }
            Message::Written
        });
    }
}

async fn send_and_report(feed: &Feed, key: &Key, write: &Write, is_registered: bool) {
    let context = &feed.context;
    let Err(error) = send(context.client(), &feed.bound, key, write).await else {
        feed.mirror_failures.lock().remove(key);
        return;
    };

    let message = format!("cannot write the mirror pod {}/{}: {error}", key.0, key.1);
    let earlier = feed.mirror_failures.lock().insert(key.clone(), message.clone());
    let is_refusal = matches!(error, Error::Api(_)) && matches!(write, Write::Create(_)) && is_registered;
    if is_refusal && earlier.as_ref() != Some(&message) {
        tracing::warn!(namespace = key.0, pod = key.1, %error, "Could not create a mirror pod");
        context
            .events
            .node(&context.config.node_name, true, "FailedMirrorPod", &message);
    }
}

/// Makes a write and waits until `bound` shows it, so that it is not planned again.
async fn send(client: &Client, bound: &Reflector<Pod>, (namespace, name): &Key, write: &Write) -> Result<(), Error> {
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    let stored: Value = match write {
        Write::Create(pod) => client.create(&pods, pod).await?,
        Write::PatchStatus(patch) => {
            client
                .patch(&format!("{pods}/{name}/status"), PatchKind::Strategic, patch)
                .await?
        }
        Write::Delete(options) => return client.delete(&format!("{pods}/{name}"), Some(options)).await.map(drop),
    };
    let (version, mut changes) = (
        at(&stored, "/metadata/resourceVersion").parse().unwrap_or(0),
        bound.changes(),
    );
    drop(tokio::time::timeout(RETRY_DELAY, changes.wait_for(|_| bound.version() >= version)).await);
    Ok(())
}

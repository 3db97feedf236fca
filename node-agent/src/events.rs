//! Records Kubernetes Events in the background, and counts repeated ones.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use trierarch_client::{Client, PatchKind};

use crate::{clock, live};

/// The maximum number of queued events. Additional events are dropped, because events are best effort.
const QUEUE_CAPACITY: usize = 1024;
/// The size at which a message is truncated. Messages may quote long text from users or registries.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4096;
/// The maximum number of keys that are cached to count repetitions.
const CACHED_KEYS_MAX: usize = 4096;
/// The maximum number of events that are written concurrently.
const BATCH_SIZE: usize = 64;

enum Job {
    Write(PendingEvent),
    /// The object with this uid is gone, so its events will not repeat.
    Forget(String),
}

struct PendingEvent {
    object: Value,
    namespace: String,
    event_type: &'static str,
    reason: String,
    message: String,
}

impl PendingEvent {
    /// Returns the key that repetitions of this event share. It begins with the uid in quotes.
    fn key(&self) -> String {
        let [kind, name, uid, field] = ["kind", "name", "uid", "fieldPath"].map(|member| &self.object[member]);
        format!(
            "{uid}|{}|{kind}|{name}|{field}|{}|{}|{}",
            self.namespace, self.event_type, self.reason, self.message
        )
    }
}

/// Queues events for writing. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    queue: mpsc::Sender<Job>,
}

impl Recorder {
    /// Starts the task that writes events. The task stops when the last clone is dropped.
    pub fn start(client: Client, node: String) -> Self {
        let (queue, drafts) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(write_all(client, node, drafts));
        Self { queue }
    }

    /// Records an event about a pod, or about one of its containers.
    pub fn pod(&self, pod: &Pod, container: Option<&str>, warning: bool, reason: &str, message: impl Into<String>) {
        let meta = &pod.metadata;
        let field = container.map(|name| {
            let init = pod
                .spec
                .as_ref()
                .is_some_and(|s| s.init_containers.iter().flatten().any(|c| c.name == name));
            let ephemeral = pod
                .spec
                .as_ref()
                .is_some_and(|s| s.ephemeral_containers.iter().flatten().any(|c| c.name == name));
            let list = match (init, ephemeral) {
                (true, _) => "initContainers",
                (_, true) => "ephemeralContainers",
                _ => "containers",
            };
            format!("spec.{list}{{{name}}}")
        });
        let mut object = json!({"apiVersion": "v1", "kind": "Pod", "name": meta.name, "namespace": meta.namespace, "uid": meta.uid, "resourceVersion": meta.resource_version});
        if let Some(field) = field {
            object["fieldPath"] = json!(field);
        }
        self.record(
            object,
            meta.namespace.clone().unwrap_or_default(),
            warning,
            reason,
            message.into(),
        );
    }

    /// Records an event about the node.
    pub fn node(&self, name: &str, warning: bool, reason: &str, message: impl Into<String>) {
        let object = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": name});
        self.record(object, "default".to_owned(), warning, reason, message.into());
    }

    /// Records a warning about the object that `reference`, an `ObjectReference`, identifies.
    pub(crate) fn warn(&self, reference: Value, reason: &str, message: String) {
        let namespace = reference["namespace"].as_str().unwrap_or("default").to_owned();
        self.record(reference, namespace, true, reason, message);
    }

    /// Stops counting the repetitions of a deleted object's events.
    pub(crate) fn forget(&self, uid: &str) {
        // If the queue is full, the entries are evicted when `CACHED_KEYS_MAX` is reached.
        let _ignored = self.queue.try_send(Job::Forget(uid.to_owned()));
    }

    pub(crate) fn record(
        &self,
        mut object: Value,
        namespace: String,
        warning: bool,
        reason: &str,
        mut message: String,
    ) {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        if let Some(map) = object.as_object_mut() {
            map.retain(|_, v| !v.is_null());
        }
        let kind = if warning { "Warning" } else { "Normal" };
        let draft = PendingEvent {
            object,
            namespace,
            event_type: kind,
            reason: reason.to_owned(),
            message,
        };
        if self.queue.try_send(Job::Write(draft)).is_err() {
            tracing::debug!(reason, "Dropped an event");
        }
    }
}

/// The name of the event that was written for each key, and its count.
type WrittenEvents = HashMap<String, (String, u32)>;

async fn write_all(client: Client, node: String, mut jobs: mpsc::Receiver<Job>) {
    let (mut seen, mut batch) = (WrittenEvents::new(), Vec::new());
    while jobs.recv_many(&mut batch, BATCH_SIZE).await > 0 {
        if seen.len() > CACHED_KEYS_MAX {
            seen.clear();
        }
        // Events about one object are written in order. Different objects are written concurrently, so that they share
        // the store's fsyncs.
        let mut by_object: HashMap<String, Vec<(String, PendingEvent)>> = HashMap::new();
        let mut deleted_prefixes = Vec::new();
        for job in batch.drain(..) {
            let draft = match job {
                Job::Write(draft) => draft,
                Job::Forget(uid) => {
                    deleted_prefixes.push(format!("{}|", json!(uid)));
                    continue;
                }
            };
            let object_key = format!("{}/{}/{}", draft.namespace, draft.object["kind"], draft.object["name"]);
            by_object.entry(object_key).or_default().push((draft.key(), draft));
        }
        let writes = by_object.into_values().map(|drafts| {
            let mut object_events: WrittenEvents =
                drafts.iter().filter_map(|(key, _)| seen.remove_entry(key)).collect();
            let (client, node) = (&client, &node);
            async move {
                for (key, draft) in drafts {
                    let before = object_events.remove(&key);
                    object_events.extend(write(client, node, draft, before).await.map(|written| (key, written)));
                }
                object_events
            }
        });
        let written = futures::future::join_all(writes).await;
        seen.extend(written.into_iter().flatten());
        if !deleted_prefixes.is_empty() {
            seen.retain(|key, _| !deleted_prefixes.iter().any(|prefix| key.starts_with(prefix)));
        }
        live::EVENT_SERIES.set(seen.len());
    }
}

/// Increments the count of the event that was written `before`, or creates a new event.
async fn write(
    client: &Client,
    node: &str,
    draft: PendingEvent,
    before: Option<(String, u32)>,
) -> Option<(String, u32)> {
    let (now, collection) = (k8s_time(), format!("/api/v1/namespaces/{}/events", draft.namespace));
    if let Some((name, count)) = before {
        let patch = json!({"count": count + 1, "lastTimestamp": now});
        if client
            .patch::<Value>(&format!("{collection}/{name}"), PatchKind::Merge, &patch)
            .await
            .is_ok()
        {
            return Some((name, count + 1));
        }
    }
    let name = format!(
        "{}.{:016x}",
        draft.object["name"].as_str().unwrap_or("x"),
        clock::now().as_nanosecond() & i128::from(u64::MAX)
    );
    let event = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"name": name, "namespace": draft.namespace}, "involvedObject": draft.object,
        "reason": draft.reason, "message": draft.message, "type": draft.event_type, "count": 1, "firstTimestamp": now, "lastTimestamp": now,
        "source": {"component": "kubelet", "host": node}, "reportingComponent": "kubelet", "reportingInstance": node,
    });
    let created = client.create::<Value>(&collection, &event).await;
    created
        .inspect_err(|error| tracing::debug!(reason = draft.reason, %error, "Could not write an event"))
        .ok()
        .map(|_| (name, 1))
}

fn k8s_time() -> String {
    let now = clock::now();
    jiff::Timestamp::from_second(now.as_second()).unwrap_or(now).to_string()
}

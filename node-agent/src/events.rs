//! Records Kubernetes Events in the background, and counts repeated ones.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc};
use trierarch_client::{Client, PatchKind};
use trierarch_supervision::{self as supervision, Component, Reporter, StartError};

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

/// The receiving side of a [`Recorder`]. It outlives a restart of the [`EventWriter`], so that queued events are still
/// written, and a repetition does not become a second Event.
pub(crate) struct Backlog {
    client: Client,
    node: String,
    /// Serves only to measure the queue.
    queue: mpsc::WeakSender<Job>,
    jobs: Mutex<mpsc::Receiver<Job>>,
    written: Mutex<WrittenEvents>,
}

/// The jobs that are written together.
pub(crate) struct Batch(Vec<Job>);

/// Writes the queued events. A crash loses the batch in progress.
pub(crate) struct EventWriter(Arc<Backlog>);

pub(crate) enum Message {
    /// Events were taken from the queue.
    Received(Batch),
    /// The last recorder was dropped.
    Closed,
}

impl Recorder {
    /// Creates a recorder, and the input of the component that writes its events.
    pub(crate) fn with_backlog(client: Client, node: String) -> (Self, Arc<Backlog>) {
        let (queue, jobs) = mpsc::channel(QUEUE_CAPACITY);
        let backlog = Backlog {
            client,
            node,
            queue: queue.downgrade(),
            jobs: Mutex::new(jobs),
            written: Mutex::default(),
        };
        (Self { queue }, Arc::new(backlog))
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

impl Component for EventWriter {
    type Input = Arc<Backlog>;
    type Message = Message;

    /// Without masters, all requests of a batch may time out one after the other.
    const TIME_LIMIT: Duration = Duration::from_secs(3600);

    async fn start(backlog: Arc<Backlog>, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let queue = backlog.queue.clone();
        actor.measure_queue(move || queue.upgrade().map_or(0, |queue| QUEUE_CAPACITY - queue.capacity()));

        let writer = Self(backlog);
        writer.receive(actor);
        Ok(writer)
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        if let Message::Received(batch) = message {
            self.0.write_batch(batch, actor).await;
            self.receive(actor);
        }
    }
}

impl EventWriter {
    fn receive(&self, actor: &supervision::Context<Message>) {
        let batch = Arc::clone(&self.0).next_batch();
        actor.wait_for(batch.map(|batch| batch.map_or(Message::Closed, Message::Received)));
    }
}

impl Backlog {
    /// Waits for events. Returns `None` once the last recorder was dropped.
    pub(crate) async fn next_batch(self: Arc<Self>) -> Option<Batch> {
        let mut jobs = Vec::new();
        let count = self.jobs.lock().await.recv_many(&mut jobs, BATCH_SIZE).await;
        (count > 0).then_some(Batch(jobs))
    }

    pub(crate) async fn write_batch(&self, batch: Batch, reporter: &Reporter) {
        let mut seen = self.written.lock().await;
        if seen.len() > CACHED_KEYS_MAX {
            seen.clear();
        }
        // Events about one object are written in order. Different objects are written concurrently, so that they share
        // the store's fsyncs.
        let mut by_object: HashMap<String, Vec<(String, PendingEvent)>> = HashMap::new();
        let mut deleted_prefixes = Vec::new();
        for job in batch.0 {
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

        // Each write is recorded at once, so that a crash in the middle of a batch forgets no Event that was confirmed.
        let series = &parking_lot::Mutex::new(&mut *seen);
        let writes = by_object.into_values().map(|drafts| async move {
            for (key, draft) in drafts {
                let before = series.lock().get(&key).cloned();
                match write(&self.client, &self.node, draft, before).await {
                    Ok(written) => {
                        series.lock().insert(key, written);
                        reporter.succeeded();
                    }
                    Err(error) => {
                        series.lock().remove(&key);
                        reporter.note_error(&error);
                    }
                }
            }
        });
        futures::future::join_all(writes).await;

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
) -> Result<(String, u32), trierarch_client::Error> {
    let (now, collection) = (k8s_time(), format!("/api/v1/namespaces/{}/events", draft.namespace));
    if let Some((name, count)) = before {
        let patch = json!({"count": count + 1, "lastTimestamp": now});
        if client
            .patch::<Value>(&format!("{collection}/{name}"), PatchKind::Merge, &patch)
            .await
            .is_ok()
        {
            return Ok((name, count + 1));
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
        .map(|_| (name, 1))
}

fn k8s_time() -> String {
    let now = clock::now();
    jiff::Timestamp::from_second(now.as_second()).unwrap_or(now).to_string()
}

#[cfg(test)]
mod tests {
    use trierarch_supervision::{Child, Components};

    use super::*;

    #[actix::test]
    async fn a_repetition_after_a_crash_is_counted_in_the_same_event() {
        let (sender, mut methods) = mpsc::unbounded_channel();
        let client = crate::kubelet::tests::fake_api(move |request| {
            sender.send(request.method().clone()).unwrap();
            let hangs = request.method() == http::Method::PATCH;
            async move {
                if hangs {
                    std::future::pending::<()>().await;
                }
                json!({})
            }
        })
        .await;
        let (recorder, backlog) = Recorder::with_backlog(client, "n1".to_owned());
        let components = Components::default();
        let _tree = components.start(vec![Child::new::<EventWriter>("events", Arc::clone(&backlog))]);

        recorder.node("n1", false, "Tested", "once more");
        assert_eq!(methods.recv().await, Some(http::Method::POST));
        assert_eq!(backlog.written.lock().await.len(), 1);

        recorder.node("n1", false, "Tested", "once more");
        assert_eq!(methods.recv().await, Some(http::Method::PATCH));

        assert!(components.crash("events"));
        recorder.node("n1", false, "Tested", "once more");
        assert_eq!(methods.recv().await, Some(http::Method::PATCH));
    }
}

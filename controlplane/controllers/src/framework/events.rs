//! Writes reports as Event objects. A repeated report increments the count of the existing Event instead of creating a
//! new one.

use std::collections::HashMap;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};
use trierarch_api::{ApiError, ObjectKey};
use trierarch_supervision::{Component, Context, StartError};

use crate::action::Report;
use crate::clock::Clock;
use crate::cluster::{Cluster, PatchKind};
pub use crate::deprecated::events::*;
use crate::resources::EVENTS;

/// The maximum number of reports that wait to be written. Further reports are dropped, because Events are best effort.
const QUEUE_CAPACITY: usize = 4096;
const CACHED_EVENTS_MAX: usize = 4096;

/// Records Events on behalf of one controller.
#[derive(Clone)]
pub struct Recorder {
    pub(crate) component: &'static str,
    queue: mpsc::Sender<(&'static str, Report)>,
}

impl Recorder {
    /// Queues a report without blocking, or drops it if the queue is full.
    pub fn record(&self, report: Report) {
        if self.queue.try_send((self.component, report)).is_err() {
            tracing::debug!(controller = self.component, "Dropped an event");
        }
    }
}

/// The reports that wait and the Events that were written. They outlive a restart of the writer, which holds both locks
/// while it runs.
#[derive(Clone)]
pub(crate) struct EventQueue {
    sender: mpsc::Sender<(&'static str, Report)>,
    pub(crate) reports: Arc<Mutex<mpsc::Receiver<(&'static str, Report)>>>,
    pub(crate) log: Arc<Mutex<EventLog>>,
}

pub(crate) struct EventLog {
    cluster: Arc<dyn Cluster>,
    clock: Clock,
    seen: HashMap<(&'static str, String, &'static str, String), CachedEvent>,
    serial: u64,
}

struct CachedEvent {
    key: ObjectKey,
    count: u64,
}

/// The component that writes the reports of all controllers.
pub(super) struct EventWriter(OwnedMutexGuard<EventLog>);

pub(super) enum Message {
    /// The controller with this name has made a report.
    Reported(&'static str, Report),
}

impl EventQueue {
    pub(crate) fn new(cluster: Arc<dyn Cluster>, clock: Clock) -> Self {
        let (sender, reports) = mpsc::channel(QUEUE_CAPACITY);
        let log = EventLog {
            cluster,
            clock,
            seen: HashMap::new(),
            serial: 0,
        };

        Self {
            sender,
            reports: Arc::new(Mutex::new(reports)),
            log: Arc::new(Mutex::new(log)),
        }
    }

    /// Returns a recorder whose Events have `component` as their source.
    pub(crate) fn recorder(&self, component: &'static str) -> Recorder {
        Recorder {
            component,
            queue: self.sender.clone(),
        }
    }
}

impl Component for EventWriter {
    type Input = EventQueue;
    type Message = Message;

    async fn start(queue: EventQueue, context: &Context<Message>) -> Result<Self, StartError> {
        let EventQueue { sender, reports, log } = queue;
        context.measure_queue(move || QUEUE_CAPACITY - sender.capacity());

        let mut reports = reports.lock_owned().await;
        let reports = stream::poll_fn(move |task| reports.poll_recv(task));
        context.forward(reports.map(|(component, report)| Message::Reported(component, report)));
        Ok(Self(log.lock_owned().await))
    }

    async fn handle(&mut self, Message::Reported(component, report): Message, context: &Context<Message>) {
        match self.0.write(component, &report).await {
            Ok(()) => context.succeeded(),
            Err(error) => context.note_error(&error),
        }
    }
}

impl EventLog {
    pub(crate) async fn write(&mut self, component: &'static str, report: &Report) -> Result<(), ApiError> {
        let now = (self.clock)();
        let uid = report.about["uid"].as_str().unwrap_or_default().to_owned();
        let identity = (component, uid, report.reason, report.message.clone());
        if let Some(cached) = self.seen.get_mut(&identity) {
            cached.count += 1;
            let patch = json!({"count": cached.count, "lastTimestamp": seconds(now)});
            if self
                .cluster
                .patch(&cached.key, PatchKind::Merge, patch, None)
                .await
                .is_ok()
            {
                return Ok(());
            }
        }

        self.serial += 1;
        let event = event(component, report, now, self.serial);
        let namespace = event["metadata"]["namespace"].as_str().unwrap_or("default").to_owned();
        let created = self.cluster.create(&EVENTS, &namespace, event).await;
        let key = created
            .inspect_err(|error| tracing::debug!(controller = component, %error, "Failed to write an event"))?
            .key();

        if self.seen.len() >= CACHED_EVENTS_MAX {
            self.seen.clear();
        }
        self.seen.insert(identity, CachedEvent { key, count: 1 });
        Ok(())
    }
}

/// Builds the Event object for a report.
fn event(component: &str, report: &Report, now: Timestamp, serial: u64) -> Value {
    let involved_object = &report.about;
    let namespace = involved_object["namespace"]
        .as_str()
        .filter(|namespace| !namespace.is_empty())
        .unwrap_or("default");
    let name_suffix = now.as_nanosecond().wrapping_add(i128::from(serial));
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"name": format!("{}.{name_suffix:x}", involved_object["name"].as_str().unwrap_or_default()), "namespace": namespace},
        "involvedObject": involved_object, "reason": report.reason, "message": report.message,
        "source": {"component": component}, "reportingComponent": component, "reportingInstance": "",
        "firstTimestamp": seconds(now), "lastTimestamp": seconds(now), "count": 1,
        "type": if report.warning { "Warning" } else { "Normal" },
    })
}

/// Formats a timestamp as a `metav1.Time`: RFC 3339 text in UTC with whole seconds, such as `2024-01-02T03:04:05Z`.
pub fn seconds(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

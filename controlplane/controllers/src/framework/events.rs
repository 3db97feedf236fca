//! Writes reports as Event objects. A repeated report increments the count of the existing Event instead of creating a
//! new one.

use std::collections::HashMap;
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use trierarch_api::ObjectKey;

use crate::action::Report;
use crate::clock::Clock;
use crate::cluster::{Cluster, PatchKind};
use crate::resources::EVENTS;

/// The maximum number of reports that wait to be written. Further reports are dropped, because Events are best effort.
const QUEUE_CAPACITY: usize = 4096;
const CACHED_EVENTS_MAX: usize = 4096;

/// Records Events on behalf of one controller.
#[derive(Clone)]
pub struct Recorder {
    component: &'static str,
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

/// Creates recorders, and writes their reports until [`Recorders::stop`] is called.
pub struct Recorders {
    queue: mpsc::Sender<(&'static str, Report)>,
    writer: Mutex<Option<tokio::task::JoinHandle<()>>>,
}

impl Recorders {
    /// Starts the writer on the current runtime.
    pub fn start(cluster: Arc<dyn Cluster>, clock: Clock) -> Self {
        let (queue, reports) = mpsc::channel(QUEUE_CAPACITY);
        let writer = tokio::spawn(write_all(cluster, clock, reports));
        Self {
            queue,
            writer: Mutex::new(Some(writer)),
        }
    }

    /// Returns a recorder whose Events have `component` as their source.
    pub fn recorder(&self, component: &'static str) -> Recorder {
        Recorder {
            component,
            queue: self.queue.clone(),
        }
    }

    /// Stops the writer and drops the queued reports.
    pub fn stop(&self) {
        if let Some(writer) = self.writer.lock().take() {
            writer.abort();
        }
    }
}

struct CachedEvent {
    key: ObjectKey,
    count: u64,
}

async fn write_all(cluster: Arc<dyn Cluster>, clock: Clock, mut reports: mpsc::Receiver<(&'static str, Report)>) {
    let mut seen: HashMap<(&'static str, String, &'static str, String), CachedEvent> = HashMap::new();
    let mut serial: u64 = 0;
    while let Some((component, report)) = reports.recv().await {
        let now = clock();
        let uid = report.about["uid"].as_str().unwrap_or_default().to_owned();
        let identity = (component, uid, report.reason, report.message.clone());
        if let Some(cached) = seen.get_mut(&identity) {
            cached.count += 1;
            let patch = json!({"count": cached.count, "lastTimestamp": seconds(now)});
            if cluster.patch(&cached.key, PatchKind::Merge, patch, None).await.is_ok() {
                continue;
            }
        }
        serial += 1;
        let event = event(component, &report, now, serial);
        let namespace = event["metadata"]["namespace"].as_str().unwrap_or("default").to_owned();
        match cluster.create(&EVENTS, &namespace, event).await {
            Ok(created) => {
                if seen.len() >= CACHED_EVENTS_MAX {
                    seen.clear();
                }
                seen.insert(
                    identity,
                    CachedEvent {
                        key: created.key(),
                        count: 1,
                    },
                );
            }
            Err(error) => tracing::debug!(controller = component, error = %error, "Failed to write an event"),
        }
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

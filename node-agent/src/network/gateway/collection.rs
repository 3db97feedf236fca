//! A cache of one Gateway API resource. Unlike a reflector, it finds a version that the CRD serves, treats a missing CRD
//! as an empty list, and ignores changes of the status.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use trierarch_api::json::at;
use trierarch_client::reflector::Reflected;
use trierarch_client::{Client, Error, WatchEvent};
use trierarch_gateway::{BACKEND_TLS_POLICIES, GROUP, Name};
use trierarch_primitives::backoff;

use crate::task::Task;

/// In order of preference.
const VERSIONS: [&str; 4] = ["v1", "v1beta1", "v1alpha3", "v1alpha2"];
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest interval at which a missing CRD is looked for. Nodes may not watch CRDs.
const ABSENT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default, PartialEq)]
enum State {
    #[default]
    Unknown,
    Absent,
    Listed,
}

pub(super) struct Collection {
    shared: Arc<Shared>,
    _task: Task,
}

#[derive(Default)]
struct Shared {
    plural: String,
    objects: Mutex<Reflected<Value>>,
    state: watch::Sender<State>,
    changes: watch::Sender<u64>,
    recheck: Notify,
}

impl Collection {
    pub(super) fn start(client: Client, plural: &str) -> Self {
        let shared = Arc::new(Shared {
            plural: plural.to_owned(),
            ..Shared::default()
        });
        let _task = Task::spawn(Arc::clone(&shared).run(client));
        Self { shared, _task }
    }

    pub(super) fn objects(&self) -> Vec<Arc<Value>> {
        self.shared.objects.lock().values().cloned().collect()
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.shared.changes.subscribe()
    }

    /// Returns once the objects are known. A missing CRD for policies is looked for again, so that a new route is not
    /// served without a policy that was installed just before it.
    pub(super) async fn ready(&self) {
        let shared = &self.shared;
        if shared.plural == BACKEND_TLS_POLICIES.resource && *shared.state.borrow() == State::Absent {
            shared.state.send_replace(State::Unknown);
            shared.recheck.notify_one();
        }
        let mut state = shared.state.subscribe();
        let _has_a_sender = state.wait_for(|state| *state != State::Unknown).await;
    }
}

impl Shared {
    async fn run(self: Arc<Self>, client: Client) {
        let (mut was_missing, mut interval) = (false, RETRY_DELAY / 4);
        loop {
            match self.list(&client).await {
                Ok(Some((path, mut version))) => {
                    was_missing = false;
                    while let Ok(()) | Err(Error::Transport { .. }) = self.watch(&client, &path, &mut version).await {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
                // The served versions may have changed between the requests, so objects are not dropped at once.
                Ok(None) if !was_missing && !self.objects.lock().is_empty() => was_missing = true,
                Ok(None) => {
                    self.replace(Reflected::new(), State::Absent);
                    interval = backoff::doubled(interval, ABSENT_INTERVAL);
                    let _either = tokio::time::timeout(interval, self.recheck.notified()).await;
                    continue;
                }
                Err(error) => tracing::debug!(kind = self.plural, %error, "List failed"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the path and the resource version to watch, or `None` if no version is served.
    async fn list(&self, client: &Client) -> Result<Option<(String, String)>, Error> {
        for version in VERSIONS {
            let path = format!("/apis/{GROUP}/{version}/{}", self.plural);
            let mut list: Value = match client.get(&path).await {
                Err(error) if error.is_not_found() => continue,
                other => other?,
            };
            let items = list.get_mut("items").and_then(Value::as_array_mut);
            self.replace(items.into_iter().flatten().map(entry).collect(), State::Listed);
            return Ok(Some((path, at(&list, "/metadata/resourceVersion").to_owned())));
        }
        Ok(None)
    }

    fn replace(&self, objects: Reflected<Value>, state: State) {
        let mut current = self.objects.lock();
        if *current != objects {
            *current = objects;
            self.changes.send_modify(|count| *count += 1);
        }
        self.state.send_replace(state);
    }

    async fn watch(&self, client: &Client, path: &str, version: &mut String) -> Result<(), Error> {
        let path = format!("{path}?resourceVersion={version}&allowWatchBookmarks=true");
        let mut events = client.watch(&path).await?;
        while let Some(event) = events.next().await.transpose()? {
            at(event.object(), "/metadata/resourceVersion").clone_into(version);
            let has_changed = match event {
                WatchEvent::Added(mut object) | WatchEvent::Modified(mut object) => {
                    let (key, object) = entry(&mut object);
                    self.objects.lock().insert(key, Arc::clone(&object)) != Some(object)
                }
                WatchEvent::Deleted(mut object) => self.objects.lock().remove(&entry(&mut object).0).is_some(),
                WatchEvent::Bookmark(_) => false,
            };
            if has_changed {
                self.changes.send_modify(|count| *count += 1);
            }
        }
        Ok(())
    }
}

/// Takes the parts of an object that decide what is served.
fn entry(object: &mut Value) -> ((String, String), Arc<Value>) {
    let Name { namespace, name } = Name::of(object);
    let (key, mut kept) = ((namespace.to_owned(), name.to_owned()), json!({}));
    for field in ["apiVersion", "kind", "metadata", "spec"] {
        kept[field] = object.get_mut(field).map(Value::take).unwrap_or_default();
    }
    if let Some(metadata) = kept["metadata"].as_object_mut() {
        metadata.retain(|field, _| !["managedFields", "annotations", "resourceVersion"].contains(&field.as_str()));
    }
    (key, Arc::new(kept))
}

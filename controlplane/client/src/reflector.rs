//! A local cache of a collection, kept up to date by a watch.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt};
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch as signal;
use trierarch_api::Reason;
use trierarch_api::json_text::ListText;
use trierarch_primitives::backoff;

use crate::client::{Client, Request};
use crate::error::Error;
use crate::failover::Choice;
use crate::freshness::Tracked;
use crate::watch::WatchEvent;

/// A watch counts as working once it has sent an event, or has stayed open for this long. A server may accept a watch
/// and then send an error as its first event.
const CONFIRMATION_TIME: Duration = Duration::from_secs(1);
/// A server sends a bookmark every minute, so a watch that is silent for this long is started again.
const SILENCE_MAX: Duration = Duration::from_secs(150);
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
/// Jitter lengthens each pause by up to the same amount again.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The limit while all masters refuse the request. Thousands of nodes would otherwise overload them.
const MAX_BACKOFF_WHILE_REFUSED: Duration = Duration::from_secs(4);
/// A watch that lasts this long counts as healthy. The value is longer than a failed connection attempt takes.
const HEALTHY_WATCH_DURATION: Duration = Duration::from_secs(10);

/// The objects of a collection by `(namespace, name)`.
pub type Reflected<T> = BTreeMap<(String, String), Arc<T>>;

/// Reduces an object before it is cached.
type Trim<T> = dyn Fn(&mut T) + Send + Sync;

struct Shared<T> {
    objects: RwLock<Arc<Reflected<T>>>,
    // Counts changes. It is 0 until the first list completes.
    changes: signal::Sender<u64>,
    // The revision of the cached objects. It is updated after them, so it is never ahead.
    version: AtomicU64,
    // The keys that changed since `take_changes`, once that has been called. It is locked after `objects`.
    changed_keys: Mutex<Option<BTreeSet<(String, String)>>>,
}

impl<T> Shared<T> {
    fn replace(&self, objects: Reflected<T>) {
        let mut current = self.objects.write();
        if let Some(keys) = &mut *self.changed_keys.lock() {
            keys.extend(current.keys().chain(objects.keys()).cloned());
        }
        *current = Arc::new(objects);
    }

    fn set_version(&self, version: &str) {
        if let Ok(version) = version.parse() {
            self.version.store(version, Ordering::Release);
        }
    }
}

/// A local cache of a collection, without `managedFields`. Dropping the last clone stops the watch.
pub struct Reflector<T> {
    shared: Arc<Shared<T>>,
    _task: Option<Arc<AbortOnDrop>>,
}

impl<T> Clone for Reflector<T> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            _task: self._task.clone(),
        }
    }
}

/// Sets the contents of a cache that was created with [`Reflector::derive`].
pub struct Publisher<T>(Arc<Shared<T>>);

impl<T> Clone for Publisher<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Publisher<T> {
    /// Replaces the objects and notifies the readers. The cache becomes ready with the first set that `is_complete`.
    pub fn publish(&self, objects: Reflected<T>, is_complete: bool) {
        self.0.replace(objects);
        self.0.changes.send_modify(|count| *count += u64::from(is_complete));
    }
}

/// Internal: fills a cache from the masters, for an owner that supervises that work itself.
#[doc(hidden)]
pub trait Feed: Send + Sync {
    /// Waits for the backoff of the previous attempt, and then lists once, or watches until the watch ends.
    fn attempt(self: Arc<Self>, cursor: Cursor) -> BoxFuture<'static, Cursor>;

    /// Reports the cache as stale until an attempt succeeds.
    fn mark_interrupted(&self);

    /// Returns the receiver of [`Reflector::changes`].
    fn changes(&self) -> signal::Receiver<u64>;
}

/// Internal: what one attempt of a [`Feed`] passes to the next. The default begins with a list.
#[doc(hidden)]
pub struct Cursor {
    /// Why the attempt has failed.
    pub error: Option<String>,
    /// The resource version to watch from.
    version: Option<String>,
    pause: Option<Duration>,
    backoff: Duration,
}

impl Default for Cursor {
    fn default() -> Self {
        Self {
            error: None,
            version: None,
            pause: None,
            backoff: INITIAL_BACKOFF,
        }
    }
}

struct Collection<T> {
    client: Client,
    path: String,
    shared: Arc<Shared<T>>,
    trim: Box<Trim<T>>,
    tracked: Tracked,
}

struct AbortOnDrop(tokio::task::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Reflector<T> {
    /// Starts to list and watch the collection at `path`, which may include selectors, as in
    /// `/api/v1/pods?fieldSelector=spec.nodeName%3Dn1`. While no master is reachable, the cache keeps its last
    /// contents.
    pub fn start(client: Client, path: impl Into<String>) -> Self {
        Self::start_trimmed(client, path, Box::new(|_| {}))
    }

    /// Starts like [`Reflector::start`], and passes each object to `trim` before it is cached.
    pub fn start_trimmed(client: Client, path: impl Into<String>, trim: Box<Trim<T>>) -> Self {
        let path = path.into();
        let (cache, feed) = Self::with_feed(client, path.clone(), trim);
        cache.owning(Box::pin(list_and_watch(feed, path)))
    }

    /// Creates a cache whose contents a task computes, for example from other caches.
    pub fn derive(initial: Reflected<T>, task: impl FnOnce(Publisher<T>) -> BoxFuture<'static, ()>) -> Self {
        let (cache, publisher) = Self::detached(initial);
        cache.owning(task(publisher))
    }

    /// Internal: creates a cache of the collection at `path`, which changes only while the caller runs the feed.
    #[doc(hidden)]
    pub fn with_feed(client: Client, path: String, trim: Box<Trim<T>>) -> (Self, Arc<dyn Feed>) {
        let (cache, Publisher(shared)) = Self::detached(Reflected::new());
        let tracked = client.freshness().track(&path);
        let collection = Collection {
            client,
            path,
            shared,
            trim,
            tracked,
        };
        (cache, Arc::new(collection))
    }

    /// Internal: creates a cache that has no task, and whose contents the caller publishes.
    #[doc(hidden)]
    pub fn detached(initial: Reflected<T>) -> (Self, Publisher<T>) {
        let shared = Arc::new(Shared {
            objects: RwLock::new(Arc::new(initial)),
            changes: signal::Sender::new(0),
            version: AtomicU64::new(0),
            changed_keys: Mutex::default(),
        });
        let publisher = Publisher(Arc::clone(&shared));
        (Self { shared, _task: None }, publisher)
    }

    fn owning(self, task: BoxFuture<'static, ()>) -> Self {
        Self {
            shared: self.shared,
            _task: Some(Arc::new(AbortOnDrop(tokio::spawn(task)))),
        }
    }

    /// Returns a snapshot of the cache. This is cheap.
    pub fn objects(&self) -> Arc<Reflected<T>> {
        Arc::clone(&self.shared.objects.read())
    }

    /// Returns the keys that may have changed since the previous call, or all keys on the first call, and a snapshot
    /// with these changes. Only one reader of a cache can use this, and it must continue to call it.
    pub fn take_changes(&self) -> (BTreeSet<(String, String)>, Arc<Reflected<T>>) {
        let objects = self.shared.objects.read();
        let keys = self.shared.changed_keys.lock().replace(BTreeSet::new());
        (
            keys.unwrap_or_else(|| objects.keys().cloned().collect()),
            Arc::clone(&objects),
        )
    }

    /// Internal: makes the next [`Reflector::take_changes`] return all keys, for a reader that has lost its state.
    #[doc(hidden)]
    pub fn reset_changes(&self) {
        *self.shared.changed_keys.lock() = None;
    }

    /// Returns one object from the cache.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<T>> {
        self.shared
            .objects
            .read()
            .get(&(namespace.to_owned(), name.to_owned()))
            .cloned()
    }

    /// Returns the revision that the cache has reached. Call this before [`Reflector::objects`], so that the snapshot
    /// is at least this new.
    pub fn version(&self) -> u64 {
        self.shared.version.load(Ordering::Acquire)
    }

    /// Returns a receiver that is notified after each change or burst of changes. Its value is 0 until the first list
    /// completes.
    pub fn changes(&self) -> signal::Receiver<u64> {
        self.shared.changes.subscribe()
    }

    /// Returns once the first list is complete.
    pub async fn ready(&self) {
        let mut changes = self.changes();
        // This cannot fail, because the sender lives as long as `self`.
        let _ = changes.wait_for(|count| *count > 0).await;
    }
}

/// Lists and watches forever. After a panic, the cache counts as stale until it has been listed again.
async fn list_and_watch(feed: Arc<dyn Feed>, path: String) {
    let mut cursor = Cursor::default();
    loop {
        let attempt = AssertUnwindSafe(Arc::clone(&feed).attempt(cursor));
        cursor = attempt.catch_unwind().await.unwrap_or_else(|_panic| {
            tracing::warn!(path, "List or watch panicked and will be restarted");
            feed.mark_interrupted();
            Cursor {
                pause: Some(MAX_BACKOFF),
                ..Cursor::default()
            }
        });
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Feed for Collection<T> {
    fn attempt(self: Arc<Self>, cursor: Cursor) -> BoxFuture<'static, Cursor> {
        Box::pin(async move {
            let Self {
                client,
                path,
                shared,
                trim,
                tracked,
            } = &*self;
            if let Some(pause) = cursor.pause {
                back_off(client, pause).await;
            }

            let started_at = tokio::time::Instant::now();
            let is_watch = cursor.version.is_some();
            let mut backoff = cursor.backoff;
            let outcome = match cursor.version {
                None => list::<T>(client, path, shared, &**trim, tracked).await,
                Some(version) => watch::<T>(client, path, version, shared, &**trim, tracked, &mut backoff).await,
            };

            // Only a watch that delivers events or stays open resets the backoff. This prevents a busy loop against a
            // server that serves lists but closes every watch immediately.
            if is_watch && started_at.elapsed() > HEALTHY_WATCH_DURATION {
                backoff = INITIAL_BACKOFF;
            }
            if let Err(WatchFailure { error, .. }) = &outcome {
                tracing::debug!(path, %error, "List or watch failed");
                tracked.failed(error.to_string(), error.reason());
            }
            Cursor::after(outcome, is_watch, backoff)
        })
    }

    fn mark_interrupted(&self) {
        self.tracked.failed("its task has crashed".to_owned(), None);
    }

    fn changes(&self) -> signal::Receiver<u64> {
        self.shared.changes.subscribe()
    }
}

impl Cursor {
    /// Decides how to continue. Only a successful list is followed by no pause.
    fn after(outcome: Result<String, WatchFailure>, is_watch: bool, backoff: Duration) -> Self {
        let error = outcome.as_ref().err().map(|failure| &failure.error);
        let (backoff, backoff_max) = match error.and_then(Error::reason) {
            Some(Reason::ServiceUnavailable) => (backoff, MAX_BACKOFF_WHILE_REFUSED),
            Some(Reason::TooManyRequests) => (MAX_BACKOFF, MAX_BACKOFF),
            _ => (backoff, MAX_BACKOFF),
        };
        let must_pause = is_watch || error.is_some();

        Self {
            error: error.map(ToString::to_string),
            version: outcome.map_or_else(|failure| failure.resume_version, Some),
            pause: must_pause.then_some(backoff.min(backoff_max)),
            backoff: if must_pause {
                backoff::doubled(backoff, backoff_max)
            } else {
                backoff
            },
        }
    }
}

async fn back_off(client: &Client, pause: Duration) {
    // All clients of a master fail at the same moment, and must not retry together.
    let pause = pause.mul_f64(rand::random_range(1.0..=2.0));
    // Another request, such as the renewal of a node's Lease, may be the first to find that the masters are back.
    // The masters may also refuse only this collection, so that shortens the pause but does not remove it.
    let masters_are_back = async {
        tokio::join!(client.failover().outage_ended(), tokio::time::sleep(MAX_BACKOFF));
    };
    let _paused = tokio::time::timeout(pause, masters_are_back).await;
}

struct WatchFailure {
    error: Error,
    // The resource version to resume from, or `None` to list again.
    resume_version: Option<String>,
}

async fn list<T: DeserializeOwned + Send + Sync>(
    client: &Client,
    path: &str,
    shared: &Shared<T>,
    trim: &Trim<T>,
    tracked: &Tracked,
) -> Result<String, WatchFailure> {
    let relist_failure = |error| WatchFailure {
        error,
        resume_version: None,
    };
    let decode_failure = |error: serde_json::Error| relist_failure(Error::Decode(error.to_string()));
    let response = client.request(Request::get(path)).await.map_err(relist_failure)?;
    // The items are decoded one at a time. As one JSON tree, they would take many times the memory of the cache.
    let list = ListText::split(&response.body).map_err(decode_failure)?;
    let metadata: Value = serde_json::from_str(list.metadata).unwrap_or_default();
    let version = metadata["resourceVersion"].as_str().unwrap_or("0").to_owned();
    let mut objects = Reflected::new();
    tracked.forget_skipped(|_| true);
    for item in list.items {
        let (key, outcome) = match serde_json::from_str::<Value>(item) {
            Ok(object) => (key(&object), to_cached(object, trim)),
            Err(error) => (key_of_text(item), Err(error)),
        };
        // Without its previous version, the object would look deleted.
        let cached = outcome.map_err(|error| skip(&key, &error, tracked));
        let cached = cached.ok().or_else(|| shared.objects.read().get(&key).cloned());
        objects.extend(cached.map(|object| (key, object)));
        tokio::task::coop::consume_budget().await;
    }
    for key in trierarch_api::unreadable::listed(&metadata).map_err(decode_failure)? {
        skip(&key, &"the master cannot decode the stored object", tracked);
        let previous = shared.objects.read().get(&key).cloned();
        objects.extend(previous.map(|object| (key, object)));
    }
    shared.replace(objects);
    tracked.caught_up();
    shared.set_version(&version);
    shared.changes.send_modify(|count| *count += 1);
    Ok(version)
}

async fn watch<T: DeserializeOwned + Send + Sync>(
    client: &Client,
    path: &str,
    from_version: String,
    shared: &Shared<T>,
    trim: &Trim<T>,
    tracked: &Tracked,
    backoff: &mut Duration,
) -> Result<String, WatchFailure> {
    let separator = if path.contains('?') { '&' } else { '?' };
    let target = format!("{path}{separator}resourceVersion={from_version}&allowWatchBookmarks=true");
    let mut version = from_version;
    let has_alternatives = client.failover().choice().has_alternatives;
    let (events, server) = match client.open_watch(&target).await {
        Ok(opened) => opened,
        Err(error) => return Err(watch_failure(error, version)),
    };
    let choice = Choice {
        server,
        has_alternatives,
    };
    let mut events = std::pin::pin!(events.take_until(client.failover().changed(&choice)));
    let mut is_confirmed = false;
    loop {
        let timeout = if is_confirmed { SILENCE_MAX } else { CONFIRMATION_TIME };
        let event = match tokio::time::timeout(timeout, events.next()).await {
            Ok(Some(event)) => Some(event),
            Err(_elapsed) if !is_confirmed => None,
            Ok(None) | Err(_) => break,
        };
        if !is_confirmed && event.as_ref().is_none_or(Result::is_ok) {
            is_confirmed = true;
            tracked.caught_up();
        }
        let Some(event) = event else { continue };
        let event = match event {
            Ok(event) => event,
            Err(error) => return Err(watch_failure(error, version)),
        };
        *backoff = INITIAL_BACKOFF;
        if let Some(event_version) = event.object()["metadata"]["resourceVersion"].as_str() {
            version = event_version.to_owned();
        }
        let changed_key = key(event.object());
        let changed = match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => match to_cached(object, trim) {
                Ok(object) => Some(object),
                Err(error) => {
                    skip(&changed_key, &error, tracked);
                    shared.set_version(&version);
                    continue;
                }
            },
            WatchEvent::Deleted(_) => None,
            WatchEvent::Bookmark(_) => continue,
        };
        tracked.forget_skipped(|key| key == (&changed_key.0, &changed_key.1));
        let mut current = shared.objects.write();
        match changed {
            Some(object) => Arc::make_mut(&mut current).insert(changed_key.clone(), object),
            None => Arc::make_mut(&mut current).remove(&changed_key),
        };
        if let Some(keys) = &mut *shared.changed_keys.lock() {
            keys.insert(changed_key);
        }
        drop(current);
        shared.set_version(&version);
        shared.changes.send_modify(|count| *count += 1);
    }
    Ok(version)
}

fn watch_failure(error: Error, version: String) -> WatchFailure {
    let resume = match &error {
        // The resource version is too old or unknown to the server, so the collection must be listed again.
        Error::Api(api_error) if matches!(api_error.reason, Reason::Expired | Reason::Timeout | Reason::BadRequest) => {
            None
        }
        // A resumed watch would fail at the same event again.
        Error::Decode(_) => None,
        _ => Some(version),
    };
    WatchFailure {
        error,
        resume_version: resume,
    }
}

fn key(object: &Value) -> (String, String) {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
    (text("namespace"), text("name"))
}

/// Returns the key of an object that cannot be parsed as a whole, for example because it is nested too deeply.
fn key_of_text(json: &str) -> (String, String) {
    #[derive(Default, serde::Deserialize)]
    #[serde(default)]
    struct Names {
        namespace: String,
        name: String,
    }
    #[derive(serde::Deserialize)]
    struct Object {
        metadata: Names,
    }
    let Names { namespace, name } =
        serde_json::from_str(json).map_or_else(|_| Names::default(), |object: Object| object.metadata);
    (namespace, name)
}

fn to_cached<T: DeserializeOwned>(mut object: Value, trim: &Trim<T>) -> serde_json::Result<Arc<T>> {
    // `managedFields` makes up half of most objects, and only the API server needs it.
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    let mut typed = decode(object)?;
    trim(&mut typed);
    Ok(Arc::new(typed))
}

fn skip(key: &(String, String), error: &dyn std::fmt::Display, tracked: &Tracked) {
    tracing::warn!(namespace = key.0, name = key.1, %error, "Ignored an object that cannot be decoded");
    tracked.skipped(key, error.to_string());
}

/// Decodes an object. The API accepts a condition without a time, which some Rust types require. Such a condition is
/// dropped, because losing the whole object would, for example, remove a Service from every node.
fn decode<T: DeserializeOwned>(mut object: Value) -> serde_json::Result<T> {
    T::deserialize(&object).or_else(|error| {
        let conditions = object.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
        conditions
            .ok_or(error)?
            .retain(|condition| !condition["lastTransitionTime"].is_null());
        T::deserialize(&object)
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn a_condition_without_a_time_does_not_hide_its_object() {
        type Map<T> = std::collections::BTreeMap<String, T>;
        let conditions = serde_json::json!([{"lastTransitionTime": null}, {"lastTransitionTime": "now"}]);
        let object = serde_json::json!({"status": {"conditions": conditions}});
        let strict: Map<Map<Vec<Map<String>>>> = decode(object.clone()).unwrap();
        assert_eq!(strict["status"]["conditions"].len(), 1);
        assert_eq!(decode::<Value>(object.clone()).unwrap(), object);
    }

    /// Starts a reflector of a server that the test plays with [`respond`].
    async fn start<T: DeserializeOwned + Send + Sync + 'static>() -> (TcpListener, Client, Reflector<T>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _installed = rustls::crypto::ring::default_provider().install_default();
        let config = crate::Config {
            servers: vec![format!("http://{}", listener.local_addr().unwrap())],
            tls: Arc::new(crate::tls::insecure(None).unwrap()),
            token: None,
            user_agent: "test".to_owned(),
            timeout: Duration::from_secs(60),
        };
        let client = Client::new(config).unwrap();
        (listener, client.clone(), Reflector::start(client, "/things"))
    }

    async fn respond(listener: &TcpListener, body: &str) {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
        let response = format!(
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(response.as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn an_object_that_the_master_cannot_decode_stays_in_the_cache() {
        let (listener, _client, reflector) = start::<Value>().await;
        respond(
            &listener,
            r#"{"items":[{"metadata":{"name":"damaged"}},{"metadata":{"name":"deleted"}}]}"#,
        )
        .await;
        respond(&listener, "not an event\n").await;

        let mut list = serde_json::json!({"items": []});
        trierarch_api::unreadable::record(&mut list["metadata"], &[(String::new(), "damaged".into())]);
        respond(&listener, &list.to_string()).await;
        respond(&listener, "").await;
        assert!(reflector.get("", "damaged").is_some());
        assert!(reflector.get("", "deleted").is_none());
    }

    #[tokio::test]
    async fn an_object_that_cannot_be_decoded_affects_only_itself() {
        #[derive(serde::Deserialize)]
        struct Thing {
            size: u8,
        }
        let thing = |name: &str, size: &str| format!(r#"{{"metadata":{{"name":"{name}"}},"size":{size}}}"#);
        let list = |items: &[String]| format!(r#"{{"items":[{}]}}"#, items.join(","));
        let event = |kind: &str, object: String| format!("{{\"type\":\"{kind}\",\"object\":{object}}}\n");
        let deep = "[".repeat(200) + &"]".repeat(200);
        let (listener, client, reflector) = start::<Thing>().await;
        let report = client.freshness().subscribe();
        let state = || {
            let sizes = reflector
                .objects()
                .iter()
                .map(|((_, name), thing)| format!("{name}={}", thing.size))
                .collect::<Vec<_>>();
            let skipped = report
                .borrow()
                .undecodable
                .iter()
                .map(|object| object.name.clone())
                .collect::<Vec<_>>();
            [sizes.join(" "), skipped.join(" ")]
        };
        respond(&listener, &list(&[thing("a", "1"), thing("b", "1")])).await;
        respond(&listener, &event("MODIFIED", thing("a", &deep))).await;
        respond(
            &listener,
            &list(&[thing("a", &deep), thing("b", "2"), thing("c", "-1")]),
        )
        .await;
        respond(&listener, "").await;
        assert_eq!(state(), ["a=1 b=2", "a c"]);
        let events = [
            ("MODIFIED", thing("b", "-1")),
            ("MODIFIED", thing("a", "3")),
            ("DELETED", thing("c", "-1")),
        ];
        respond(&listener, &events.map(|(kind, object)| event(kind, object)).concat()).await;
        respond(&listener, "").await;
        assert_eq!(state(), ["a=3 b=2", "b"]);
    }

    #[tokio::test]
    async fn a_panic_makes_the_cache_stale_until_it_is_listed_again() {
        let (listener, client, untrimmed) = start::<Value>().await;
        drop(untrimmed);
        let mut report = client.freshness().subscribe();
        let trim = |thing: &mut Value| assert_ne!(thing["metadata"]["name"], "bad");
        let reflector = Reflector::<Value>::start_trimmed(client, "/things", Box::new(trim));

        respond(&listener, r#"{"items":[{"metadata":{"name":"bad"}}]}"#).await;
        report.wait_for(|report| !report.stale.is_empty()).await.unwrap();

        respond(&listener, r#"{"items":[{"metadata":{"name":"good"}}]}"#).await;
        reflector.ready().await;
        assert!(reflector.get("", "good").is_some());
        assert!(report.borrow().stale.is_empty());
    }

    #[tokio::test]
    async fn backs_off_when_the_server_closes_every_watch_immediately() {
        let started_at = tokio::time::Instant::now();
        let (listener, _client, _reflector) = start::<Value>().await;
        // The list, and four watches with pauses of 50, 100 and 200 ms between them.
        for body in ["{}", "", "", "", ""] {
            respond(&listener, body).await;
        }
        assert!(started_at.elapsed() >= Duration::from_millis(350));
    }
}

//! Handles watches, which deliver every change after a revision exactly once and in order. Watches with the same format
//! share the encoded events.
//!
//! A watch holds a position rather than a queue. Pending events are encoded only when the client reads them, unless
//! another watch has already encoded them.

pub(crate) mod initial_events;
pub(crate) mod throttle;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rand::RngExt as _;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use trierarch_api::{ApiError, Kind, Object, ObjectKey, Path, Problems, Reason, Snapshot as _, Uid, protobuf};
use trierarch_raft::{Event, EventKind, Record, WatchError, Watcher};

use crate::apiserver::ApiServer;
use crate::clock::{self, Deadline};
pub use crate::deprecated::watch::*;
use crate::handlers::former_namespace::{WatchedNamespace, oldest_allowed_after};
use crate::handlers::get;
use crate::handlers::list::Selection;
use crate::handlers::node_redaction::Redaction;
use crate::message::call::{ApiResponse, AuthorizedRequest, Body};
use crate::message::negotiate::{Encoding, Form};
use crate::message::table::{self, Include};
use crate::pipeline::encode;
use crate::storage::encryption::outage;
use crate::storage::view::{StoreSnapshot, expired, object_of};
use crate::storage::{definitions, versions};

/// The media type of a watch whose events are protobuf.
const PROTOBUF_STREAM: &str = "application/vnd.kubernetes.protobuf;stream=watch";
const BOOKMARK_EVERY: Duration = Duration::from_secs(60);
/// The time within which a bookmark follows an omitted event, so that the client can resume from the events in memory.
const BOOKMARK_AFTER_OMISSION: Duration = Duration::from_secs(15);
/// The format ID of redacted events, which no other format has.
const REDACTED_FORMAT: u32 = 1 << 15;
const SECONDS_MIN: u64 = 1800;
const SECONDS_MAX: u64 = 366 * 24 * 3600;
/// Small events are batched into chunks of about this size.
const CHUNK_BYTES: usize = 16 * 1024;
/// Events of at least this size are sent as separate chunks, so that all watches share their bytes without copying.
const UNBATCHED_BYTES_MIN: usize = 4 * 1024;
/// Initial events of at least this size are cached, so that watches that start at the same time share them too.
const SHARED_BYTES_MIN: usize = 64 * 1024;
/// The time that a client has to consume the events loaded only for its watch, while other watches wait for that memory
/// budget.
pub(crate) const TIMEOUT_WHEN_OTHERS_WAIT: Duration = Duration::from_secs(10);
/// Encoded table rows, which show ages, are shared between watches within time windows of this length.
const TABLE_SECONDS: i64 = 10;
/// The multiplier of the time window in a format ID. The lower bits identify the format itself.
const TIME_WINDOW_UNIT: u32 = 1 << 16;
/// The number of records that a watch scans for initial events before it yields to other tasks.
const SCAN_BATCH_SIZE: usize = 1000;
/// The smaller batch size for custom objects, which may need conversion first.
const CUSTOM_SCAN_BATCH_SIZE: usize = 32;

/// The type of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchEventType {
    /// The object was created or started to match the selectors.
    Added,
    /// The object changed.
    Modified,
    /// The object was deleted or no longer matches the selectors.
    Deleted,
}

impl WatchEventType {
    fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }
}

/// Returns the event type for a change, given whether the object matched the watch `before` the change and `after` it.
/// Returns `None` if no event is sent.
pub fn transition(kind: EventKind, before: Option<bool>, after: bool) -> Option<WatchEventType> {
    match (kind, before.unwrap_or(false), after) {
        (EventKind::Put, false, true) => Some(WatchEventType::Added),
        (EventKind::Put, true, true) => Some(WatchEventType::Modified),
        (EventKind::Put, true, false) => Some(WatchEventType::Deleted),
        (EventKind::Put, false, false) => None,
        (EventKind::Delete, before, after) => (before || after).then_some(WatchEventType::Deleted),
    }
}

/// Handles a watch request. The response is a stream that ends when the watch times out.
pub(crate) async fn request(authorized: &AuthorizedRequest<'_>, kind: &Arc<Kind>) -> Result<ApiResponse, ApiError> {
    let (encoding, chunks) = start(authorized, kind, true).await?;
    let stream = chunks.map(Ok).boxed();
    let content_type = match encoding {
        Encoding::Protobuf => PROTOBUF_STREAM,
        Encoding::Json | Encoding::Yaml => "application/json",
    };
    Ok(ApiResponse {
        code: 200,
        headers: vec![
            ("content-type".to_owned(), content_type.to_owned()),
            ("cache-control".to_owned(), "no-cache, private".to_owned()),
        ],
        body: Body::Changes(stream),
    })
}

/// Starts a watch and returns its encoding and its stream of chunks. Events are newline-terminated JSON or, if
/// `may_be_binary` allows it, length-prefixed protobuf. A chunk contains only whole events.
pub(crate) async fn start(
    authorized: &AuthorizedRequest<'_>,
    kind: &Arc<Kind>,
    may_be_binary: bool,
) -> Result<(Encoding, BoxStream<'static, Bytes>), ApiError> {
    start_redacted(authorized, kind, may_be_binary, None).await
}

/// Like [`start`]. With a `redaction`, events contain only the part of each object that it returns.
pub(crate) async fn start_redacted(
    authorized: &AuthorizedRequest<'_>,
    kind: &Arc<Kind>,
    may_be_binary: bool,
    redaction: Option<Redaction>,
) -> Result<(Encoding, BoxStream<'static, Bytes>), ApiError> {
    let watched_namespace = WatchedNamespace::of(authorized);
    let format = authorized.choose(true)?;
    if format.encoding == Encoding::Yaml || (format.encoding == Encoding::Protobuf && !may_be_binary) {
        return Err(crate::message::negotiate::not_acceptable());
    }
    let options = authorized.options;
    let selection = Selection::parse(options, kind)?;
    let include = Include::parse(options)?;
    let bookmarks = options.flag("allowWatchBookmarks");
    let initial = options.maybe_flag("sendInitialEvents");
    let version = options.text("resourceVersion");
    check_initial(initial, options.text("resourceVersionMatch"))?;
    let seconds = match options.integer("timeoutSeconds")? {
        Some(seconds) if seconds > 0 => u64::try_from(seconds).unwrap_or(SECONDS_MIN).min(SECONDS_MAX),
        _ => rand::rng().random_range(SECONDS_MIN..SECONDS_MIN * 2),
    };
    let namespace =
        Some(authorized.info.namespace.as_str()).filter(|namespace| !namespace.is_empty() && kind.namespaced_scope());
    let name = Some(authorized.info.name.as_str())
        .filter(|name| !name.is_empty())
        .or(selection.name())
        .map(str::to_owned);
    let prefix = match (&name, namespace, kind.namespaced_scope()) {
        (Some(name), Some(namespace), true) => ObjectKey::new(kind.storage(), namespace, name).to_bytes(),
        (Some(name), _, false) => ObjectKey::new(kind.storage(), "", name).to_bytes(),
        _ => ObjectKey::prefix(&kind.storage(), namespace),
    };
    // The token is taken before the check, so that it is cancelled if the master becomes stale right after the check.
    let connection = authorized.call.connection.as_ref().map_or(0, |slot| slot.number);
    let end = authorized.server.staleness.end_of_watch(connection);
    if authorized.server.staleness.is_stale() {
        authorized.server.view_if_recovered().await?;
    }
    let mut watch = Watch {
        end,
        server: Arc::clone(authorized.server),
        kind: Arc::clone(kind),
        namespace: watched_namespace,
        selection,
        name,
        form: if redaction.is_some() { Form::Object } else { format.form },
        redaction,
        encoding: format.encoding,
        include,
        bookmarks,
        headers_sent: false,
        deadline: Deadline::after(Duration::from_secs(seconds)),
        next_bookmark: Deadline::after(BOOKMARK_EVERY),
        watcher: None,
        queue: VecDeque::new(),
        initial: None,
        events: VecDeque::new(),
        send_deadline: None,
        paused_until: None,
        ended: false,
        last_sent_revision: 0,
        converted: HashMap::new(),
        _counted: authorized.server.live_objects.open_watch(),
    };
    match watch.initialize(authorized, &prefix, version, initial).await {
        Ok(()) => {}
        // like all later errors, these are sent as an ERROR event in the stream
        Err(error) if matches!(error.reason, Reason::Expired | Reason::Timeout) => watch.fail(&error),
        Err(error) => return Err(error),
    }
    let chunks = stream::unfold(watch, |mut watch| async move {
        watch.next().await.map(|chunk| (chunk, watch))
    });
    Ok((format.encoding, chunks.boxed()))
}

fn check_initial(initial: Option<bool>, version_match: &str) -> Result<(), ApiError> {
    let path = Path::new("resourceVersionMatch");
    let mut problems = Problems::default();
    match (initial, version_match) {
        (Some(_), "NotOlderThan") | (None, "") => return Ok(()),
        (Some(_), _) => {
            problems.forbidden(
                &path,
                "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
            );
            if !version_match.is_empty() {
                problems.not_supported(&path, version_match, &["NotOlderThan"]);
            }
        }
        (None, _) => problems.forbidden(
            &path,
            "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
        ),
    }
    Err(crate::pipeline::invalid_options("watch", &problems))
}

struct Watch {
    /// Cancelled when the server stops or becomes stale.
    end: CancellationToken,
    server: Arc<ApiServer>,
    kind: Arc<Kind>,
    /// The namespace with which the watch ends.
    namespace: Option<WatchedNamespace>,
    selection: Selection,
    name: Option<String>,
    form: Form,
    redaction: Option<Redaction>,
    encoding: Encoding,
    include: Include,
    bookmarks: bool,
    headers_sent: bool,
    deadline: Deadline,
    next_bookmark: Deadline,
    watcher: Option<Watcher>,
    /// Encoded chunks that are ready to be sent.
    queue: VecDeque<Bytes>,
    /// The initial state, until all of it has been sent.
    initial: Option<Initial>,
    /// The changes that are not encoded yet. `send_deadline` is the deadline for sending them, which applies if other
    /// watches are waiting.
    events: VecDeque<Arc<Event>>,
    send_deadline: Option<Deadline>,
    /// The watch reads no more changes before this time; see `throttle.rs`.
    paused_until: Option<Instant>,
    ended: bool,
    last_sent_revision: u64,
    /// The converted objects for the next events, by UID and revision. Contains only objects that need conversion.
    converted: HashMap<(Uid, u64), Arc<Object>>,
    _counted: crate::monitoring::live_objects::OpenWatch,
}

/// The initial state of a watch, and the key up to which it has been sent.
struct Initial {
    snapshot: StoreSnapshot,
    prefix: Bytes,
    after: Option<Bytes>,
    /// Whether a bookmark marks the end of the initial events.
    ends_with_bookmark: bool,
}

impl Watch {
    async fn initialize(
        &mut self,
        authorized: &AuthorizedRequest<'_>,
        prefix: &Bytes,
        version: &str,
        initial: Option<bool>,
    ) -> Result<(), ApiError> {
        let from = match version {
            "" | "0" => None,
            stated => Some(get::parse_version(stated)?),
        };
        let snapshot = match from {
            Some(revision) => get::snapshot_to_resume(authorized, revision).await?,
            None if version == "0" && initial != Some(true) => self.server.snapshot(),
            None => self.server.fresh_snapshot(authorized.deadline).await?,
        };
        let sends_initial_events = initial.unwrap_or(from.is_none());
        let after = match (from, sends_initial_events) {
            (Some(revision), false) => revision,
            _ => snapshot.revision(),
        };
        let namespace = self.namespace.as_mut();
        let is_removed = namespace
            .and_then(|it| it.removed_after(&self.server.store.view()))
            .is_some();
        if is_removed || oldest_allowed_after(authorized, &snapshot, after).await.is_some() {
            return Err(expired());
        }
        if sends_initial_events {
            let marked = initial == Some(true) && self.bookmarks;
            self.initial = Some(Initial {
                snapshot,
                prefix: prefix.clone(),
                after: None,
                ends_with_bookmark: marked,
            });
        }
        self.last_sent_revision = after;
        let (store, term) = (&self.server.store, self.selection.index_term(&self.kind));
        let watcher = store
            .watch(prefix, store.unchanged_upto(prefix, term.as_deref(), after))
            .await
            .map_err(|error| watch_error(&error))?;
        let watcher = match term {
            Some(term) => watcher.with_term(term),
            None => watcher,
        };
        self.watcher = Some(watcher.that_may_be_slow());
        Ok(())
    }

    /// Queues the next batch of initial events.
    fn queue_initial_events(&mut self, mut initial: Initial) {
        let mut chunk = BytesMut::new();
        let (mut last, mut has_more) = (None, false);
        let snapshot = initial.snapshot.clone();
        let (prefix, after, term) = (
            initial.prefix.clone(),
            initial.after.take(),
            self.selection.index_term(&self.kind),
        );
        let is_sent = |record: &&Arc<Record>| Some(&record.key) <= after.as_ref();
        let records = match &term {
            None => snapshot.view.range(&prefix, after.as_deref()),
            Some(term) => Box::new(snapshot.view.by_term(term, &prefix).skip_while(is_sent)),
        };
        for (count, record) in records.enumerate() {
            if count >= self.scan_batch_size() || chunk.len() >= CHUNK_BYTES || !self.queue.is_empty() {
                has_more = true;
                break;
            }
            if !self.check_key(record, &mut chunk) {
                return;
            }
            if let Some(object) = self.object(record).filter(|object| self.matches(object)) {
                let line =
                    if record.value.len() >= SHARED_BYTES_MIN && self.kind.custom.is_none() && self.redaction.is_none()
                    {
                        let id = (
                            record.key.clone(),
                            record.revision,
                            self.format_id(WatchEventType::Added),
                        );
                        self.server.initial_events.get(id, || {
                            self.encode_event(WatchEventType::Added, &object, object.resource_version)
                        })
                    } else {
                        self.encode_event(WatchEventType::Added, &object, object.resource_version)
                    };
                self.headers_sent = true;
                self.add(&mut chunk, line);
            }
            last = Some(record.key.clone());
        }
        self.flush_chunk(&mut chunk);
        if has_more {
            initial.after = last;
            self.initial = Some(initial);
            return;
        }
        if initial.ends_with_bookmark {
            let bookmark = self.bookmark(snapshot.revision(), true);
            self.queue.push_back(bookmark);
        }
    }

    /// Encodes and queues the next changes.
    fn queue_changes(&mut self) {
        let mut chunk = BytesMut::new();
        while chunk.len() < CHUNK_BYTES
            && self.queue.is_empty()
            && let Some(event) = self.events.pop_front()
        {
            let mut records = event.previous.iter().chain([&event.record]);
            if !records.all(|record| self.check_key(record, &mut chunk)) {
                return;
            }
            let Some(line) = self.encode_change(&event) else {
                continue;
            };
            if chunk.is_empty() && self.events.is_empty() {
                return self.queue.push_back(line);
            }
            if chunk.is_empty() && line.len() < UNBATCHED_BYTES_MIN {
                chunk.reserve((line.len() * (1 + self.events.len())).min(CHUNK_BYTES + line.len()));
            }
            self.add(&mut chunk, line);
        }
        self.flush_chunk(&mut chunk);
    }

    /// Returns whether the key of a record is available. If not, ends the watch after `chunk`, so that the client
    /// resumes elsewhere and misses no event.
    fn check_key(&mut self, record: &Record, chunk: &mut BytesMut) -> bool {
        let Err(error) = outage::check_record(&self.server.registry, record) else {
            return true;
        };
        self.flush_chunk(chunk);
        self.fail(&error);
        false
    }

    /// Appends an encoded event to the chunk. A large event is queued separately, after the chunk.
    fn add(&mut self, chunk: &mut BytesMut, line: Bytes) {
        if line.len() < UNBATCHED_BYTES_MIN {
            return chunk.put_slice(&line);
        }
        self.flush_chunk(chunk);
        self.queue.push_back(line);
    }

    fn flush_chunk(&mut self, chunk: &mut BytesMut) {
        if !chunk.is_empty() {
            self.queue.push_back(chunk.split().freeze());
        }
    }

    fn scan_batch_size(&self) -> usize {
        if self.kind.custom.is_some() {
            CUSTOM_SCAN_BATCH_SIZE
        } else {
            SCAN_BATCH_SIZE
        }
    }

    /// Converts these custom objects according to the current definition. On failure, ends the watch and returns
    /// `false`.
    async fn convert(&mut self, records: Vec<Arc<Record>>) -> bool {
        let snapshot = self.server.snapshot();
        // a table keeps the columns that it started with
        if let Some(current_kind) = definitions::current(&self.server.registry, &self.kind)
            .ok()
            .filter(|_| self.form != Form::Table)
        {
            self.kind = current_kind;
        }
        let (before, mut missing) = (std::mem::take(&mut self.converted), Vec::new());
        for object in records
            .iter()
            .filter_map(|record| snapshot.object(record))
            .filter(|object| versions::needs_conversion(&self.kind, object))
        {
            match before.get(&uid_and_revision(&object)) {
                Some(known) => self.converted.extend([(uid_and_revision(known), Arc::clone(known))]),
                None => missing.push(object),
            }
        }
        let converted = versions::objects(&self.server, &self.kind, &missing).await;
        match converted {
            Ok(objects) => self
                .converted
                .extend(objects.into_iter().map(|object| (uid_and_revision(&object), object))),
            Err(error) => self.fail(&error),
        }
        !self.ended
    }

    fn object(&self, record: &Record) -> Option<Arc<Object>> {
        let stored = object_of(&self.server.registry, record)?;
        Some(if self.converted.is_empty() {
            stored
        } else {
            self.converted
                .get(&uid_and_revision(&stored))
                .cloned()
                .unwrap_or(stored)
        })
    }

    fn matches(&self, object: &Object) -> bool {
        self.name.as_ref().is_none_or(|name| *name == object.name) && self.selection.matches(object)
    }

    async fn next(&mut self) -> Option<Bytes> {
        if self.send_deadline.is_some_and(Deadline::passed) && self.server.store.lets_slow_watchers_wait() {
            // close the watch; the client resumes from its last revision
            return None;
        }
        loop {
            if let Some(chunk) = self.queue.pop_front() {
                return Some(chunk);
            }
            if self.ended || self.end.is_cancelled() {
                return None;
            }
            if let Some(initial) = self.initial.take() {
                let next = || {
                    initial
                        .snapshot
                        .view
                        .range(&initial.prefix, initial.after.as_deref())
                        .take(CUSTOM_SCAN_BATCH_SIZE)
                        .cloned()
                        .collect()
                };
                if self.kind.custom.is_none() || self.convert(next()).await {
                    self.queue_initial_events(initial);
                }
                if self.queue.is_empty() {
                    tokio::task::yield_now().await;
                }
                continue;
            }
            if !self.events.is_empty() {
                self.queue_changes();
                if self.events.is_empty() && !self.queue.is_empty() {
                    self.paused_until = self.server.watch_throttle.lock().record_write(clock::monotonic());
                }
                continue;
            }
            // all events loaded for this watch have been sent
            self.send_deadline = None;
            if let Some(until) = self.paused_until.take() {
                tokio::time::sleep_until(until.into()).await;
            }
            let end = self.end.clone();
            let watcher = self.watcher.as_mut()?;
            let wait = if self.bookmarks {
                self.deadline.left().min(self.next_bookmark.left())
            } else {
                self.deadline.left()
            };
            tokio::select! {
                events = watcher.next() => match events {
                    Ok(events) => {
                        self.last_sent_revision = events.iter().map(|event| event.revision).fold(self.last_sent_revision, u64::max);
                        self.events = events.into();
                        self.send_deadline = watcher.holds_budget().then(|| Deadline::after(TIMEOUT_WHEN_OTHERS_WAIT));
                        self.stop_if_namespace_is_removed();
                        if self.kind.custom.is_some() {
                            let records = self.events.iter().flat_map(|event| event.previous.iter().chain([&event.record])).cloned().collect();
                            self.convert(records).await;
                        }
                    }
                    Err(error) => self.fail(&watch_error(&error)),
                },
                () = tokio::time::sleep(wait) => self.tick(),
                () = end.cancelled() => self.ended = true,
            }
        }
    }

    /// Ends the watch after the pending events of its own namespace, if that namespace has been removed.
    fn stop_if_namespace_is_removed(&mut self) {
        let namespace = self.namespace.as_mut();
        let Some(last_own) = namespace.and_then(|it| it.removed_after(&self.server.store.view())) else {
            return;
        };
        let is_own = |event: &&Arc<Event>| event.record.create_revision <= last_own;
        let own_count = self.events.iter().take_while(is_own).count();
        self.events.truncate(own_count);
        self.watcher = None;
    }

    fn tick(&mut self) {
        let progress = self.watcher.as_ref().map_or(0, Watcher::progress);
        if self.bookmarks {
            let bookmark = self.bookmark(progress.max(self.last_sent_revision), false);
            self.queue.push_back(bookmark);
            self.next_bookmark = Deadline::after(BOOKMARK_EVERY);
        }
        self.ended = self.deadline.passed();
    }

    /// Encodes a change for a watch that has a redaction. An omitted event is empty.
    fn encode_redacted_change(&self, event: &Event, redaction: &Redaction) -> Option<Bytes> {
        let event_type = transition(event.kind, event.previous.as_ref().map(|_| true), true)?;
        let object = self.object(&event.record)?;
        if !self.selection.is_everything() {
            let previous = event.previous.as_ref().and_then(|record| self.object(record));
            let before = previous.map(|previous| self.matches(&previous));
            let selected_type = transition(event.kind, before, self.matches(&object))?;
            // The shared encoding has another type if the object has started or ceased to match.
            if selected_type != event_type {
                return Some(self.encode_event(selected_type, &object, event.revision));
            }
        }
        if !redaction.is_same_for_other_nodes(&object) {
            return Some(self.encode_event(event_type, &object, event.revision));
        }
        let mut encoded = event.encoded.lock();
        if let Some((_, line)) = encoded.iter().find(|(id, _)| *id == REDACTED_FORMAT) {
            return Some(line.clone());
        }
        let previous = event.previous.as_ref().and_then(|record| self.object(record));
        let line = if event.kind == EventKind::Put && previous.is_some_and(|old| redaction.hides_change(&old, &object))
        {
            Bytes::new()
        } else {
            self.encode_event(event_type, &object, event.revision)
        };
        encoded.push((REDACTED_FORMAT, line.clone()));
        Some(line)
    }

    fn encode_change(&mut self, event: &Event) -> Option<Bytes> {
        if let Some(redaction) = &self.redaction {
            let line = self
                .encode_redacted_change(event, redaction)
                .filter(|line| !line.is_empty());
            if line.is_none() && self.next_bookmark.left() > BOOKMARK_AFTER_OMISSION {
                self.next_bookmark = Deadline::after(BOOKMARK_AFTER_OMISSION);
            }
            return line;
        }
        // a watch without selectors need not decode the objects if another watch has already encoded the change
        if self.kind.custom.is_none() && self.name.is_none() && self.selection.is_everything() {
            let event_type = transition(event.kind, event.previous.as_ref().map(|_| true), true)?;
            if let Some(line) = self.cached_encoding(event, self.format_id(event_type)) {
                return Some(line);
            }
        }
        let object = self.object(&event.record)?;
        let previous = event.previous.as_ref().and_then(|record| self.object(record));
        let before = previous.as_ref().map(|object| self.matches(object));
        let event_type = transition(event.kind, before, self.matches(&object))?;
        // an object that no longer matches is sent in its last matching state
        let event_object = match (event_type, event.kind, previous) {
            (WatchEventType::Deleted, EventKind::Put, Some(previous)) => previous,
            _ => object,
        };
        if self.kind.custom.is_some() && (self.form == Form::Table || !self.converted.is_empty()) {
            // not shared: other watches may use another version or another revision of the definition
            let line = self.encode_event(event_type, &event_object, event.revision);
            self.headers_sent = true;
            return Some(line);
        }
        let id = self.format_id(event_type);
        if let Some(line) = self.cached_encoding(event, id) {
            return Some(line);
        }
        let line = self.encode_event(event_type, &event_object, event.revision);
        let mut encoded = event.encoded.lock();
        encoded.retain(|(known, _)| known % TIME_WINDOW_UNIT != id % TIME_WINDOW_UNIT);
        encoded.push((id, line.clone()));
        self.headers_sent = true;
        Some(line)
    }

    /// Returns the event as another watch has already encoded it in the format `id`.
    fn cached_encoding(&mut self, event: &Event, id: u32) -> Option<Bytes> {
        let line = event.encoded.lock().iter().find(|(known, _)| *known == id)?.1.clone();
        self.headers_sent = true;
        Some(line)
    }

    /// Returns the format ID. Watches with the same ID can share encoded events.
    fn format_id(&self, event_type: WatchEventType) -> u32 {
        let form = match self.form {
            Form::Object => 0,
            Form::Metadata => 1,
            Form::Table => 2 + self.include as u32,
        };
        let id = form << 4
            | (event_type as u32) << 2
            | u32::from(self.kind.stored_as.is_some()) << 1
            | u32::from(self.encoding == Encoding::Protobuf);
        if self.form != Form::Table {
            return id;
        }
        // table rows contain ages, which depend on the time, and the first event also contains the column definitions
        let time_window =
            u32::try_from(clock::now().as_second() / TABLE_SECONDS % i64::from(u32::MAX / TIME_WINDOW_UNIT))
                .unwrap_or(0);
        time_window * TIME_WINDOW_UNIT + (id << 1 | u32::from(self.headers_sent))
    }

    fn encode_event(&self, event_type: WatchEventType, object: &Object, revision: u64) -> Bytes {
        if let Some(redaction) = &self.redaction {
            return self.frame(event_type.as_str(), &at_revision(redaction.apply(object), revision));
        }
        if self.encoding == Encoding::Protobuf {
            let value = match self.form {
                Form::Object if revision == object.resource_version => encode::shared_value(object, &self.kind),
                Form::Object => Arc::new(at_revision(encode::value_of(object, &self.kind), revision)),
                // Table has no protobuf encoding, so negotiation never chooses this combination
                Form::Metadata | Form::Table => Arc::new(at_revision(encode::partial(object), revision)),
            };
            return self.frame(event_type.as_str(), &value);
        }
        let mut out = BytesMut::with_capacity(if self.form == Form::Object {
            object.stored().0.len() + 96
        } else {
            1024
        });
        out.put_slice(format!("{{\"type\":\"{}\",\"object\":", event_type.as_str()).as_bytes());
        match self.form {
            Form::Object if revision == object.resource_version => encode::append_json(object, &self.kind, &mut out),
            Form::Object => out.put_slice(&encode::to_bytes(&at_revision(
                encode::value_of(object, &self.kind),
                revision,
            ))),
            Form::Metadata => out.put_slice(&encode::to_bytes(&at_revision(encode::partial(object), revision))),
            Form::Table => {
                let value = at_revision(encode::value_of(object, &self.kind), revision);
                let row = table::row(&self.kind, &value, self.include, clock::now());
                let meta = json!({ "resourceVersion": revision.to_string() });
                out.put_slice(&encode::to_bytes(&table::table(
                    &self.kind,
                    vec![row],
                    meta,
                    !self.headers_sent,
                )));
            }
        }
        out.put_slice(b"}\n");
        out.freeze()
    }

    fn bookmark(&self, revision: u64, initial_end: bool) -> Bytes {
        let mut metadata = json!({ "resourceVersion": revision.to_string() });
        if initial_end {
            metadata["annotations"] = json!({ "k8s.io/initial-events-end": "true" });
        }
        let object = match self.form {
            Form::Object => {
                json!({ "kind": self.kind.kind, "apiVersion": self.kind.api_version(), "metadata": metadata })
            }
            Form::Metadata => {
                json!({ "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata })
            }
            Form::Table => {
                let marker =
                    json!({ "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata });
                let mut table = table::table(
                    &self.kind,
                    Vec::new(),
                    json!({ "resourceVersion": revision.to_string() }),
                    false,
                );
                table["rows"] = json!([{ "cells": [], "object": marker }]);
                table
            }
        };
        self.frame("BOOKMARK", &object)
    }

    /// Encodes one event from a JSON value instead of from stored bytes.
    fn frame(&self, event_type: &str, object: &Value) -> Bytes {
        if self.encoding == Encoding::Protobuf {
            return Bytes::from(protobuf::watch_event(event_type, object).unwrap_or_default());
        }
        let mut line = encode::to_bytes(&json!({ "type": event_type, "object": object })).to_vec();
        line.push(b'\n');
        Bytes::from(line)
    }

    fn fail(&mut self, error: &ApiError) {
        let error_event = self.frame("ERROR", &error.to_status());
        self.queue.push_back(error_event);
        self.ended = true;
    }
}

fn uid_and_revision(object: &Object) -> (Uid, u64) {
    (object.uid.clone(), object.resource_version)
}

fn at_revision(mut value: Value, revision: u64) -> Value {
    value["metadata"]["resourceVersion"] = json!(revision.to_string());
    value
}

fn watch_error(error: &WatchError) -> ApiError {
    match error {
        WatchError::Compacted { asked, oldest } => ApiError {
            detail: format!("requested revision {asked}, but the oldest available is {oldest}"),
            ..ApiError::expired(format!("too old resource version: {asked} ({oldest})"))
        },
        WatchError::Closed => ApiError::unavailable("the server is shutting down"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_types_follow_selector_matches() {
        use EventKind::{Delete, Put};
        for (kind, before, after, expected) in [
            (Put, None, true, Some(WatchEventType::Added)),
            (Put, None, false, None),
            (Put, Some(true), true, Some(WatchEventType::Modified)),
            (Put, Some(false), true, Some(WatchEventType::Added)),
            (Put, Some(true), false, Some(WatchEventType::Deleted)),
            (Put, Some(false), false, None),
            (Delete, Some(true), true, Some(WatchEventType::Deleted)),
            (Delete, None, true, Some(WatchEventType::Deleted)),
            (Delete, Some(false), false, None),
        ] {
            assert_eq!(transition(kind, before, after), expected, "{kind:?} {before:?} {after}");
        }
    }
}

//! Encodes the objects of a list as a response body. The common formats are encoded in chunks, as the client reads
//! them.

use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::kinds::pod;
use trierarch_api::{Kind, Object, ObjectKey, object, protobuf, unreadable};
use trierarch_raft::Record;

use crate::apiserver::ApiServer;
use crate::limits::worker_pool::HEAVY_BYTES;
use crate::message::call::{ApiResponse, Body, LazyBody};
use crate::message::negotiate::{self, Encoding, Form, ResponseFormat};
use crate::message::table::{self, Include};
use crate::pipeline::encode;
use crate::server::connection::unread::PinnedSnapshot;
use crate::storage::encryption::envelope;
use crate::storage::view::object_in;

/// The chunk size for responses larger than `WHOLE_BYTES_MAX`.
const CHUNK_BYTES: usize = 32 * 1024;
const WHOLE_BYTES_MAX: usize = 128 * 1024;

/// Writes objects as a list.
#[derive(Clone)]
pub(crate) struct Writer {
    pub(crate) server: Arc<ApiServer>,
    /// The requested kind, in whose representation the objects are returned.
    pub(crate) kind: Arc<Kind>,
    pub(crate) format: ResponseFormat,
    pub(crate) include: Include,
}

/// An object encoded as a protobuf list item. It is cached with the object, because it is a tenth of the size of the
/// parsed JSON and all informers request the same bytes.
struct ProtobufItem(Box<[u8]>);

impl Writer {
    /// Returns the metadata of a complete list. As in Kubernetes, a list of custom objects always has `continue`.
    pub(crate) fn list_meta(&self, revision: u64) -> Value {
        let mut list_meta = serde_json::json!({ "resourceVersion": revision.to_string() });
        if self.kind.custom.is_some() && self.format.form == Form::Object {
            list_meta["continue"] = "".into();
        }
        list_meta
    }

    /// Builds the response for these records. Returns `None` if more than `bytes_max` bytes would have to be encoded at
    /// once.
    pub(crate) fn try_respond(
        &self,
        items: Vec<Arc<Record>>,
        list_meta: &Value,
        bytes_max: usize,
    ) -> Option<ApiResponse> {
        let omitted: Vec<(String, String)> = items
            .iter()
            .filter(|record| self.must_report(record))
            .filter_map(|record| ObjectKey::parse(&record.key))
            .map(|key| (key.namespace, key.name))
            .collect();
        let Some((namespace, name)) = omitted.first() else {
            return self.try_encode(items, list_meta, bytes_max);
        };

        let mut list_meta = list_meta.clone();
        if self.format == negotiate::JSON {
            unreadable::record(&mut list_meta, &omitted);
        }
        let warning = format!(
            "the list omits stored objects that cannot be decoded ({} in all), such as {}: see the master's log",
            omitted.len(),
            format!("{namespace}/{name}").trim_start_matches('/').escape_default()
        );
        let response = self.try_encode(items, &list_meta, bytes_max)?;
        Some(encode::set_warnings(response, vec![warning]))
    }

    /// Returns whether the response must name a record as omitted. Other formats than plain JSON decode their objects
    /// later, chunk by chunk, so they report only damage that is already known.
    fn must_report(&self, record: &Record) -> bool {
        (self.format == negotiate::JSON || record.parsed.get().is_some()) && !self.is_readable(record)
    }

    fn try_encode(&self, items: Vec<Arc<Record>>, list_meta: &Value, bytes_max: usize) -> Option<ApiResponse> {
        let Self {
            kind, format: chosen, ..
        } = self;
        let pinned = PinnedSnapshot {
            revision: items.iter().map(|record| record.revision).max().unwrap_or(0),
            bytes: items.iter().map(|record| record.value.len()).sum(),
        };
        let is_compact = chosen.encoding == Encoding::Json && !chosen.pretty;
        // chunks are encoded on the thread that serves the connection
        let is_light = || kind.custom.is_none() && items.iter().all(|record| record.value.len() < HEAVY_BYTES);
        let chunks = if *chosen == negotiate::JSON || (is_compact && is_light()) {
            self.json_chunks(items, list_meta)
        } else if pinned.bytes > bytes_max {
            return None;
        } else if (chosen.encoding, chosen.form) == (Encoding::Protobuf, Form::Object) {
            self.protobuf_chunks(&items, list_meta)
        } else {
            return Some(ApiResponse::full(
                200,
                chosen.content_type(),
                self.encode_whole(&items, list_meta),
            ));
        };
        Some(chunks.into_response(chosen.content_type(), pinned))
    }

    /// Returns the JSON of the list without items. In every format, the items are the last field.
    fn empty_list_json(&self, list_meta: &Value) -> String {
        match self.format.form {
            Form::Object => format!(
                r#"{{"kind":"{}","apiVersion":"{}","metadata":{list_meta},"items":[]}}"#,
                self.kind.list_kind(),
                self.kind.api_version()
            ),
            Form::Metadata => {
                format!(
                    r#"{{"kind":"PartialObjectMetadataList","apiVersion":"meta.k8s.io/v1","metadata":{list_meta},"items":[]}}"#
                )
            }
            Form::Table => table::table(&self.kind, Vec::new(), list_meta.clone(), true).to_string(),
        }
    }

    fn json_chunks(&self, items: Vec<Arc<Record>>, list_meta: &Value) -> ListChunks {
        let mut head = Bytes::from(self.empty_list_json(list_meta));
        let tail = head.split_off(head.len() - "]}".len());
        let (writer, now, mut items, mut is_first) = (self.clone(), crate::clock::now(), items.into_iter(), true);
        let write_item = move |out: &mut BytesMut| {
            let Some(record) = items.find(|record| writer.is_readable(record)) else {
                return false;
            };
            if !std::mem::take(&mut is_first) {
                out.put_u8(b',');
            }
            writer.json_item(&record, now, out);
            true
        };
        ListChunks {
            head,
            write_item: Box::new(write_item),
            tail: Some(tail),
        }
    }

    /// Returns whether a record's bytes are sent as they are, without decoding them.
    fn is_sent_as_stored(&self, record: &Record) -> bool {
        self.format.form == Form::Object && self.kind.stored_as.is_none() && envelope::key_id(&record.value).is_none()
    }

    /// Returns false for a damaged record, which would make the whole list unreadable. A record is not decoded only for
    /// this check, because that would cost more than the rest of the list.
    fn is_readable(&self, record: &Record) -> bool {
        let is_unchecked = record.parsed.get().is_none() && self.is_sent_as_stored(record);
        (is_unchecked && record.value.starts_with(b"{")) || object_in(&self.server.registry, record).is_some()
    }

    fn json_item(&self, record: &Record, now: Timestamp, out: &mut BytesMut) {
        let Self {
            server,
            kind,
            format: chosen,
            include,
        } = self;
        if self.is_sent_as_stored(record) {
            return object::splice(&record.value, record.split, record.revision, out);
        }
        let Some(object) = object_in(&server.registry, record) else {
            return out.put_slice(b"{}");
        };
        match chosen.form {
            Form::Object => encode::append_json(object, kind, out),
            Form::Metadata => put_partial(object, out),
            Form::Table => {
                out.put_slice(br#"{"cells":"#);
                if kind.is_pods() {
                    put_json(
                        &object
                            .derived(|| pod::TableRow::of(&object.value_without_caching()))
                            .cells(now),
                        out,
                    );
                } else {
                    put_json(&kind.cells(&self.value(object), now), out);
                }
                out.put_slice(br#","object":"#);
                match include {
                    Include::None => out.put_slice(b"null"),
                    // converting to another kind may change the annotations
                    Include::Metadata if encode::converts(kind, &object.kind) => {
                        put_json(&encode::partial_of(&self.value(object)), out)
                    }
                    Include::Metadata => put_partial(object, out),
                    Include::Object => encode::append_json(object, kind, out),
                }
                out.put_u8(b'}');
            }
        }
    }

    fn protobuf_chunks(&self, items: &[Arc<Record>], list_meta: &Value) -> ListChunks {
        let (api_version, list) = (self.kind.api_version(), self.kind.list_kind());
        let encode = |object: &Object| {
            ProtobufItem(
                protobuf::list_item(&api_version, &list, &self.value(object))
                    .unwrap_or_default()
                    .into(),
            )
        };
        let item = |object: &Object| match self.kind.stored_as {
            None => object.derived(|| encode(object)),
            Some(_) => Arc::new(encode(object)),
        };
        let items: Vec<Arc<ProtobufItem>> = self.objects(items).map(item).collect();
        let (head, tail) = protobuf::list_frame(
            &api_version,
            &list,
            list_meta,
            items.iter().map(|item| item.0.len()).sum(),
        )
        .unwrap_or_default();
        let mut items = items.into_iter();
        let write_item = move |out: &mut BytesMut| items.next().map(|item| out.put_slice(&item.0)).is_some();
        ListChunks {
            head: head.into(),
            write_item: Box::new(write_item),
            tail: Some(tail.into()),
        }
    }

    /// Encodes the whole list at once. Used for the rare formats.
    fn encode_whole(&self, items: &[Arc<Record>], list_meta: &Value) -> Bytes {
        let Self {
            kind,
            format: chosen,
            include,
            ..
        } = self;
        let objects = self.objects(items);
        let value = match chosen.form {
            Form::Object => {
                let items: Vec<Value> = objects.map(|object| Arc::unwrap_or_clone(self.value(object))).collect();
                json!({"kind": kind.list_kind(), "apiVersion": kind.api_version(), "metadata": list_meta, "items": items})
            }
            Form::Metadata => {
                let items: Vec<Value> = objects.map(encode::partial).collect();
                json!({"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1", "metadata": list_meta, "items": items})
            }
            Form::Table => {
                let now = crate::clock::now();
                let rows = objects
                    .map(|object| table::row(kind, &self.value(object), *include, now))
                    .collect();
                table::table(kind, rows, list_meta.clone(), true)
            }
        };
        encode::write(&value, *chosen)
    }

    fn objects<'a>(&'a self, items: &'a [Arc<Record>]) -> impl Iterator<Item = &'a Object> {
        items
            .iter()
            .filter_map(|record| object_in(&self.server.registry, record))
    }

    /// Returns the object as the requested kind. The parsed value is not cached: one list would otherwise leave every
    /// object in memory at ten times its size.
    fn value(&self, object: &Object) -> Arc<Value> {
        if encode::converts(&self.kind, &object.kind) {
            Arc::new(encode::value_of(object, &self.kind))
        } else {
            object.value_without_caching()
        }
    }
}

fn put_json(value: &impl serde::Serialize, out: &mut BytesMut) {
    thread_local! {
        /// A scratch buffer. JSON is serialized in many small writes, which are faster on a `Vec`.
        static TEXT: std::cell::RefCell<Vec<u8>> = const { std::cell::RefCell::new(Vec::new()) };
    }
    TEXT.with_borrow_mut(|text| {
        text.clear();
        serde_json::to_writer(&mut *text, value).expect("writing to a Vec cannot fail");
        out.put_slice(text);
    });
}

fn put_partial(object: &Object, out: &mut BytesMut) {
    out.put_slice(br#"{"apiVersion":"meta.k8s.io/v1","kind":"PartialObjectMetadata","metadata":"#);
    object.write_metadata(out);
    out.put_u8(b'}');
}

/// A list that is being encoded in chunks.
struct ListChunks {
    /// Empty once it is written.
    head: Bytes,
    /// Appends the next item and returns whether there was one.
    write_item: Box<dyn FnMut(&mut BytesMut) -> bool + Send>,
    /// `None` once the list is complete.
    tail: Option<Bytes>,
}

impl ListChunks {
    fn into_response(mut self, content_type: &str, basis: PinnedSnapshot) -> ApiResponse {
        let first = self
            .next(WHOLE_BYTES_MAX, basis.bytes.min(WHOLE_BYTES_MAX))
            .unwrap_or_default();
        if self.tail.is_none() {
            return ApiResponse::full(200, content_type, first);
        }
        let rest = std::iter::from_fn(move || self.next(CHUNK_BYTES, CHUNK_BYTES));
        let lazy_body = LazyBody {
            chunks: Box::new(std::iter::once(first).chain(rest)),
            pinned: basis,
        };
        ApiResponse {
            code: 200,
            headers: vec![("content-type".to_owned(), content_type.to_owned())],
            body: Body::Made(lazy_body),
        }
    }

    /// Returns the next chunk, which ends with the first item that makes it reach `bytes`.
    fn next(&mut self, bytes: usize, expected_bytes: usize) -> Option<Bytes> {
        self.tail.as_ref()?;
        // reserve extra capacity for the last item
        let mut out = BytesMut::with_capacity(expected_bytes + expected_bytes / 4 + 256);
        out.put_slice(&std::mem::take(&mut self.head));
        while out.len() < bytes {
            if !(self.write_item)(&mut out) {
                out.put_slice(&self.tail.take()?);
                break;
            }
        }
        Some(out.freeze())
    }
}

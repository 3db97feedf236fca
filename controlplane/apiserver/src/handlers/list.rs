//! Handles lists. All pages of a list come from one revision, and stored bytes are copied directly unless the objects
//! must be inspected.
//!
//! A short list is built on the connection's thread, and a long one on the worker pool. `list_writer.rs` encodes the
//! result.

use std::cell::Cell;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use trierarch_api::selector::LabelBloomFilter;
use trierarch_api::{
    ApiError, FieldSelector, IndexTerm, Kind, LabelSelector, Object, ObjectKey, Path, Problems, Registry, Snapshot as _,
};
use trierarch_raft::{Record, StoreError};

use crate::handlers::former_namespace::oldest_allowed_after;
use crate::handlers::get;
use crate::handlers::list_writer::Writer;
use crate::limits::worker_pool::HEAVY_BYTES;
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::message::request_info::Options;
use crate::message::table::Include;
use crate::storage::view::{StoreSnapshot, object_in, object_of, store_error};

/// The label and field selectors of a request.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    labels: LabelSelector,
    label_filter: LabelBloomFilter,
    fields: FieldSelector,
    /// The requested kind, if its selectable fields may differ from those of the stored object's kind.
    requested_kind: Option<Arc<Kind>>,
}

impl Selection {
    /// Parses `labelSelector` and `fieldSelector`.
    ///
    /// # Errors
    /// Returns 400 if a selector is invalid or uses a field that is not selectable.
    pub fn parse(options: &Options, kind: &Kind) -> Result<Self, ApiError> {
        let labels = LabelSelector::parse(options.text("labelSelector"))
            .map_err(|error| ApiError::bad_request(error.to_string()))?;
        let fields = FieldSelector::parse(options.text("fieldSelector"))
            .map_err(|error| ApiError::bad_request(error.to_string()))?;
        let empty = json!({});
        for term in fields.terms() {
            let known = matches!(term.field.as_str(), "metadata.name" | "metadata.namespace")
                || kind.field(&empty, &term.field).is_some();
            if !known {
                return Err(ApiError::bad_request(unknown_field(kind, &term.field)));
            }
        }
        Ok(Self {
            label_filter: labels.bloom_filter(),
            labels,
            fields,
            requested_kind: (kind.custom.is_some() || kind.stored_as.is_some()).then(|| Arc::new(kind.clone())),
        })
    }

    /// Returns whether the selection matches every object.
    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// Returns whether the selection matches `object`.
    pub fn matches(&self, object: &Object) -> bool {
        if !self.label_filter.may_match(object) || !self.labels.matches(&object.labels) {
            return false;
        }
        self.fields.is_everything()
            || self.fields.matches(|field| match field {
                "metadata.name" => Some(object.name.clone()),
                "metadata.namespace" => Some(object.namespace.clone()),
                other
                    if object.kind.is_pods()
                        && let Some(value) = object.pod().field(other) =>
                {
                    Some(value.to_owned())
                }
                other => match self.requested_kind.as_ref().unwrap_or(&object.kind) {
                    row if row.custom.is_none() && row.stored_as.is_some() => row.field(
                        &crate::pipeline::convert::converted(&object.kind, row, &object.value()),
                        other,
                    ),
                    row => row.field(&object.value(), other),
                },
            })
    }

    /// Returns the matching records. Each step runs over a batch of records, so that their CPU cache misses overlap.
    /// With `keeps_unreadable`, a record that cannot be decoded may match, so that the response reports it.
    fn filter_records<'a>(
        &self,
        registry: &Registry,
        records: impl Iterator<Item = &'a Arc<Record>>,
        keeps_unreadable: bool,
    ) -> impl Iterator<Item = &'a Arc<Record>> {
        const BATCH_SIZE: usize = 64;
        let mut records = records.fuse();
        let batches = std::iter::from_fn(move || {
            Some(Vec::from_iter(records.by_ref().take(BATCH_SIZE))).filter(|chunk| !chunk.is_empty())
        });
        batches.flat_map(move |some| {
            let mut objects = Vec::with_capacity(some.len());
            objects.extend(some.into_iter().map(|record| (record, object_in(registry, record))));
            objects.retain(|(_, object)| object.map_or(keeps_unreadable, |object| self.label_filter.may_match(object)));
            objects
                .into_iter()
                .filter(|(_, object)| object.is_none_or(|object| self.matches(object)))
                .map(|(record, _)| record)
        })
    }

    /// Returns the name if the field selector requires an exact `metadata.name`.
    pub fn name(&self) -> Option<&str> {
        self.fields.exact("metadata.name")
    }

    fn has_one_field_only(&self) -> bool {
        self.labels.is_everything() && self.fields.terms().len() == 1
    }

    /// Returns an index term that all matching objects have. A pod keeps it, because its node never changes.
    pub(crate) fn index_term(&self, kind: &Kind) -> Option<Bytes> {
        let node = self.node().filter(|_| kind.is_pods())?;
        Some(IndexTerm::Node(node.to_owned()).to_bytes())
    }

    fn node(&self) -> Option<&str> {
        self.fields.exact("spec.nodeName").filter(|node| !node.is_empty())
    }
}

/// Returns the error message for a field that is not selectable.
fn unknown_field(kind: &Kind, field: &str) -> String {
    if kind.rules.own_fields {
        return format!("field label not supported: {field}");
    }
    format!("{field:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"")
}

/// A continue token: the position of the next page and the revision of all pages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Continue {
    #[serde(rename = "v")]
    version: String,
    /// The revision of the first page. If it is 0, the next page is read at the latest revision.
    #[serde(rename = "rv")]
    pub revision: u64,
    /// The last key of the previous page, without the resource's prefix.
    #[serde(rename = "start")]
    pub after: String,
    /// The time of the first page, in seconds since the Unix epoch. Tokens from older masters lack it.
    #[serde(rename = "t", default, skip_serializing_if = "Option::is_none")]
    pub since: Option<i64>,
    /// The number of remaining objects, for a list without selectors. Recounting them for every page would take
    /// quadratic time.
    #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
    remaining: Option<usize>,
}

const TOKEN_VERSION: &str = "meta.k8s.io/v1";
/// The time for which a token gives a consistent list, as upstream guarantees. History is kept for longer, but each
/// later page has more changes to undo.
const TOKEN_SECONDS: i64 = 300;

impl Continue {
    /// Creates a token that continues after the key `after`, at `revision`.
    pub fn new(revision: u64, after: &str) -> Self {
        Self {
            version: TOKEN_VERSION.to_owned(),
            revision,
            after: after.to_owned(),
            since: None,
            remaining: None,
        }
    }

    /// Returns whether the token is too old to be served from history. A token does not expire while the store is still
    /// at its revision.
    fn has_expired(&self, current_revision: u64, now_seconds: i64) -> bool {
        self.revision != current_revision
            && self
                .since
                .is_some_and(|since| now_seconds.saturating_sub(since) > TOKEN_SECONDS)
    }

    /// Returns the 410 error, with a new token that continues at the same key.
    fn expired(&self) -> ApiError {
        let message = "The provided continue parameter is too old to display a consistent list result. You can start a new list without the \
                       continue parameter, or use the continue token in this response to retrieve the remainder of the results. Continuing with \
                       the provided token results in an inconsistent list - objects that were created, modified, or deleted between the time the \
                       first chunk was returned and now may show up in the list.";
        ApiError {
            continue_token: Some(Self::new(0, &self.after).encode().into()),
            ..ApiError::expired(message)
        }
    }

    /// Encodes the token for clients.
    pub fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    /// Decodes a token.
    ///
    /// # Errors
    /// Returns 400 if the token is invalid.
    pub fn decode(token: &str) -> Result<Self, ApiError> {
        let invalid_token =
            |why: &str| ApiError::bad_request(format!("invalid continue token: continue key is not valid: {why}"));
        let bytes = URL_SAFE_NO_PAD
            .decode(token.trim_end_matches('='))
            .map_err(|error| invalid_token(&error.to_string()))?;
        let decoded: Self = serde_json::from_slice(&bytes).map_err(|error| invalid_token(&error.to_string()))?;
        if decoded.version != TOKEN_VERSION {
            return Err(invalid_token(&format!(
                "server does not recognize this encoded version {:?}",
                decoded.version
            )));
        }
        Ok(decoded)
    }
}

/// A list moves to the worker pool if it must scan more records than this, or encode more than `SHORT_BYTES` at once.
const SHORT_RECORDS: usize = 2000;
/// Evaluating a selector of this length costs as much per object as all the other work.
const SHORT_SELECTOR_BYTES: usize = 256;
const SHORT_BYTES: usize = 64 * 1024;

/// The records of a list, in order, and their revision.
struct Source {
    snapshot: StoreSnapshot,
    revision: u64,
    /// Records that replace the snapshot's: either from an earlier revision or converted to another API version.
    override_records: Option<Vec<Arc<Record>>>,
    after: Option<Bytes>,
    /// [`Continue::since`], if this is not the first page.
    since: Option<i64>,
    remaining: Option<usize>,
}

/// All inputs of a list response.
struct ListQuery {
    writer: Writer,
    source: Source,
    /// The key prefix of the whole resource. `prefix` is that of the requested namespace, if there is one.
    resource_prefix: Bytes,
    prefix: Bytes,
    namespace: Option<String>,
    selection: Selection,
    limit: usize,
}

/// Handles a list request.
pub(crate) async fn request(authorized: &AuthorizedRequest<'_>, kind: &Arc<Kind>) -> Result<ApiResponse, ApiError> {
    let chosen = authorized.choose(true)?;
    let include = Include::parse(authorized.options)?;
    authorized.options.integer("timeoutSeconds")?;
    if authorized.options.get("sendInitialEvents").is_some() {
        let mut problems = Problems::default();
        problems.forbidden(
            &Path::new("sendInitialEvents"),
            "sendInitialEvents is forbidden for list",
        );
        return Err(crate::pipeline::invalid_options("list", &problems));
    }
    let writer = Writer {
        server: Arc::clone(authorized.server),
        kind: Arc::clone(kind),
        format: chosen,
        include,
    };
    let query = ListQuery::new(authorized, kind, writer).await?;
    let selector_bytes =
        authorized.options.text("labelSelector").len() + authorized.options.text("fieldSelector").len();
    if let Some(response) = query.try_respond(SHORT_RECORDS / (1 + selector_bytes / SHORT_SELECTOR_BYTES), SHORT_BYTES)
    {
        return Ok(response);
    }
    let response = async move { query.try_respond(usize::MAX, usize::MAX) };
    let response = authorized
        .server
        .heavy_workers
        .run(HEAVY_BYTES, authorized.deadline, response)
        .await?;
    response.ok_or_else(|| ApiError::internal("encoding a list hit a size limit although none was set"))
}

/// Returns the records that a list with the request's options would contain, and the metadata of that list. The caller
/// must run on the worker pool.
pub(crate) async fn select(
    authorized: &AuthorizedRequest<'_>,
    writer: &Writer,
) -> Result<(Vec<Arc<Record>>, Value), ApiError> {
    let query = ListQuery::new(authorized, &writer.kind, writer.clone()).await?;
    query
        .page(usize::MAX)
        .ok_or_else(|| ApiError::internal("scanning a list hit a size limit although none was set"))
}

impl ListQuery {
    async fn new(authorized: &AuthorizedRequest<'_>, kind: &Kind, writer: Writer) -> Result<Self, ApiError> {
        let selection = Selection::parse(authorized.options, kind)?;
        let limit = usize::try_from(authorized.options.integer("limit")?.unwrap_or(0).max(0)).unwrap_or(usize::MAX);
        let storage = kind.storage();
        let namespace = Some(authorized.info.namespace.as_str())
            .filter(|namespace| !namespace.is_empty() && kind.namespaced_scope());
        let prefix = ObjectKey::prefix(&storage, namespace);
        let resource_key_prefix = ObjectKey::prefix(&storage, None);
        let mut query = Self {
            writer,
            source: source(authorized, &prefix, &resource_key_prefix).await?,
            resource_prefix: resource_key_prefix,
            prefix,
            namespace: namespace.map(str::to_owned),
            selection,
            limit,
        };
        if kind.custom.is_some() {
            Box::pin(query.convert()).await?;
        }
        Ok(query)
    }

    /// Converts the objects that may be on the page to the requested API version.
    async fn convert(&mut self) -> Result<(), ApiError> {
        let Self {
            writer: Writer { server, kind, .. },
            source,
            prefix,
            selection,
            limit,
            ..
        } = self;
        let after = source.after.as_deref();
        let records = source
            .override_records
            .get_or_insert_with(|| source.snapshot.view.range(prefix, after).cloned().collect());
        let may_match = |object: Arc<Object>| {
            selection.labels.matches(&object.labels) && selection.name().is_none_or(|name| name == object.name)
        };
        let convert_max = if *limit > 0 && selection.fields.is_everything() {
            *limit
        } else {
            usize::MAX
        };
        let later = records
            .iter_mut()
            .filter(|record| after.is_none_or(|after| record.key[..] > *after));
        let wanted = later
            .filter(|record| object_of(&server.registry, record).is_some_and(may_match))
            .take(convert_max)
            .collect();
        crate::storage::versions::records(server, kind, wanted).await
    }

    /// Builds the response. Returns `None` if that requires scanning more than `records_max` records or encoding more
    /// than `bytes_max` bytes at once.
    fn try_respond(&self, records_max: usize, bytes_max: usize) -> Option<ApiResponse> {
        let (items, list_meta) = self.page(records_max)?;
        self.writer.try_respond(items, &list_meta, bytes_max)
    }

    /// Returns the records and the metadata of the page, unless that requires scanning more than `records_max` records.
    fn page(&self, records_max: usize) -> Option<(Vec<Arc<Record>>, Value)> {
        let page = self.select_page(records_max)?;
        let mut list_meta = self.writer.list_meta(self.source.revision);
        if let Some(last) = page.last_key.filter(|_| page.more) {
            let view = &self.source.snapshot.view;
            if view.revision() == self.source.revision {
                self.writer.server.paged_views.keep(view, crate::clock::monotonic());
            }
            let after =
                String::from_utf8_lossy(last.strip_prefix(&self.resource_prefix[..]).unwrap_or(&last)).into_owned();
            let since = self.source.since.unwrap_or_else(|| crate::clock::now().as_second());
            list_meta["continue"] = json!(
                Continue {
                    since: Some(since),
                    remaining: page.remaining,
                    ..Continue::new(self.source.revision, &after)
                }
                .encode()
            );
            if let Some(remaining) = page.remaining.filter(|remaining| *remaining > 0) {
                list_meta["remainingItemCount"] = json!(remaining);
            }
        }
        Some((page.items, list_meta))
    }
}

async fn source(
    authorized: &AuthorizedRequest<'_>,
    prefix: &Bytes,
    resource_prefix: &Bytes,
) -> Result<Source, ApiError> {
    let options = authorized.options;
    let (version, version_match, token) = (
        options.text("resourceVersion"),
        options.text("resourceVersionMatch"),
        options.text("continue"),
    );
    if !token.is_empty() {
        if !version.is_empty() && version != "0" {
            return Err(ApiError::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        if !version_match.is_empty() {
            return Err(invalid_version_match(|path, problems| {
                if version.is_empty() {
                    problems.forbidden(
                        path,
                        "resourceVersionMatch is forbidden unless resourceVersion is provided",
                    );
                }
                problems.forbidden(path, "resourceVersionMatch is forbidden when continue is provided");
            }));
        }
        return source_from_token(authorized, prefix, resource_prefix, &Continue::decode(token)?).await;
    }
    match (version, version_match) {
        ("", "") => {
            let snapshot = authorized.server.fresh_snapshot(authorized.deadline).await?;
            Ok(from_snapshot(snapshot))
        }
        ("", _) => Err(invalid_version_match(|path, problems| {
            problems.forbidden(
                path,
                "resourceVersionMatch is forbidden unless resourceVersion is provided",
            )
        })),
        ("0", "Exact") => Err(invalid_version_match(|path, problems| {
            problems.forbidden(
                path,
                "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
            )
        })),
        ("0", _) => Ok(from_snapshot(authorized.server.snapshot())),
        (version, "Exact") => {
            let revision = parse_version(version)?;
            source_at_revision(
                authorized,
                prefix,
                get::snapshot_at_least(authorized, revision).await?,
                revision,
            )
            .await
            .map_err(|error| store_error(&error))
        }
        (version, "" | "NotOlderThan") => Ok(from_snapshot(
            get::snapshot_at_least(authorized, parse_version(version)?).await?,
        )),
        (_, other) => Err(invalid_version_match(|path, problems| {
            problems.not_supported(path, other, &["Exact", "NotOlderThan", ""])
        })),
    }
}

fn parse_version(text: &str) -> Result<u64, ApiError> {
    get::parse_version(text)
        .map_err(|error| ApiError::bad_request(format!("invalid resource version: {}", error.message)))
}

/// Returns the 422 error for `resourceVersionMatch`.
fn invalid_version_match(report: impl FnOnce(&Path, &mut Problems)) -> ApiError {
    let mut problems = Problems::default();
    report(&Path::new("resourceVersionMatch"), &mut problems);
    crate::pipeline::invalid_options("list", &problems)
}

fn from_snapshot(snapshot: StoreSnapshot) -> Source {
    Source {
        revision: snapshot.revision(),
        snapshot,
        override_records: None,
        after: None,
        since: None,
        remaining: None,
    }
}

async fn source_from_token(
    authorized: &AuthorizedRequest<'_>,
    prefix: &Bytes,
    resource_prefix: &Bytes,
    token: &Continue,
) -> Result<Source, ApiError> {
    let after = Some(Bytes::from([resource_prefix, token.after.as_bytes()].concat()));
    if token.revision == 0 {
        return Ok(Source {
            after,
            ..from_snapshot(authorized.server.fresh_snapshot(authorized.deadline).await?)
        });
    }
    let snapshot = get::snapshot_at_least(authorized, token.revision).await?;
    if token.has_expired(snapshot.revision(), crate::clock::now().as_second()) {
        return Err(token.expired());
    }
    match source_at_revision(authorized, prefix, snapshot, token.revision).await {
        Ok(source) => Ok(Source {
            after,
            since: token.since,
            remaining: token.remaining,
            ..source
        }),
        Err(StoreError::Compacted { .. }) => Err(token.expired()),
        Err(other) => Err(store_error(&other)),
    }
}

/// Returns the records at `revision`, which must not be later than the snapshot's.
async fn source_at_revision(
    authorized: &AuthorizedRequest<'_>,
    prefix: &Bytes,
    snapshot: StoreSnapshot,
    revision: u64,
) -> Result<Source, StoreError> {
    let past = if snapshot.revision() == revision {
        None
    } else if let Some(oldest) = oldest_allowed_after(authorized, &snapshot, revision).await {
        return Err(StoreError::Compacted {
            asked: revision,
            oldest,
        });
    } else if let Some(view) = authorized.server.paged_views.get(revision)
        && authorized.server.store.is_in_history(revision)
    {
        return Ok(from_snapshot(authorized.server.snapshot_of(view)));
    } else {
        Some(authorized.server.store.range_at(prefix, revision).await?)
    };
    Ok(Source {
        revision,
        override_records: past,
        ..from_snapshot(snapshot)
    })
}

struct Page {
    items: Vec<Arc<Record>>,
    more: bool,
    remaining: Option<usize>,
    last_key: Option<Bytes>,
}

impl ListQuery {
    /// Selects the records of this page. Returns `None` if that requires scanning more than `records_max` records.
    fn select_page(&self, records_max: usize) -> Option<Page> {
        let Self {
            writer: Writer { server, kind, .. },
            source,
            prefix,
            selection,
            limit,
            ..
        } = self;
        let after = source.after.as_deref();
        let index_key = selection.index_term(kind).filter(|_| source.override_records.is_none());
        let exact_key = match (selection.name(), &self.namespace, kind.namespaced_scope()) {
            (Some(name), Some(namespace), true) => Some(ObjectKey::new(kind.storage(), namespace, name).to_bytes()),
            (Some(name), _, false) => Some(ObjectKey::new(kind.storage(), "", name).to_bytes()),
            _ => None,
        };
        let view = &source.snapshot.view;
        let exact_record = exact_key.map(|key| view.get(&key));
        let is_later = move |record: &&Arc<Record>| after.is_none_or(|after| record.key[..] > *after);
        let records: Box<dyn Iterator<Item = &Arc<Record>> + '_> =
            match (&source.override_records, &exact_record, &index_key) {
                (Some(past), _, _) => Box::new(past.iter().filter(is_later)),
                (None, Some(one), _) => Box::new(one.iter()),
                (None, None, Some(term)) => Box::new(view.by_term(term, prefix).filter(is_later)),
                // counting the records is cheap because it does not read them
                (None, None, None)
                    if *limit == 0
                        && records_max < usize::MAX
                        && view.range(prefix, after).nth(records_max).is_some() =>
                {
                    return None;
                }
                (None, None, None) => view.range(prefix, after),
            };
        let scanned = Cell::new(0_usize);
        let records = records.take_while(|_| {
            scanned.set(scanned.get() + 1);
            scanned.get() <= records_max
        });
        let selects_all = selection.is_everything();
        let index_decides = index_key.is_some() && kind.is_pods() && selection.has_one_field_only();
        let mut wanted: Box<dyn Iterator<Item = &Arc<Record>>> = if selects_all {
            Box::new(records)
        } else if index_decides {
            // An agent stops the pods that its list lacks, so any damage must be known before the response begins.
            Box::new(records.inspect(|record| {
                object_in(&server.registry, record);
            }))
        } else {
            // A field selector may be all that authorizes the request, which must not learn other objects' names.
            let keeps_unreadable =
                selection.fields.is_everything() || (exact_record.is_some() && source.override_records.is_none());
            Box::new(selection.filter_records(&server.registry, records, keeps_unreadable))
        };
        let items: Vec<Arc<Record>> = wanted
            .by_ref()
            .take(if *limit == 0 { usize::MAX } else { *limit })
            .cloned()
            .collect();
        let (more, remaining) = if *limit == 0 || items.len() < *limit {
            (false, None)
        } else if selects_all {
            // a client can forge the token, so only the records decide whether more follow
            let rest = match (wanted.next(), source.remaining) {
                (None, _) => 0,
                (Some(_), Some(before)) if before > items.len() => before - items.len(),
                (Some(_), _) => 1 + wanted.count(),
            };
            (rest > 0, Some(rest))
        } else {
            (wanted.next().is_some(), None)
        };
        let last_key = items.last().map(|record| record.key.clone());
        (scanned.get() <= records_max).then_some(Page {
            items,
            more,
            remaining,
            last_key,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continue_tokens_round_trip_and_invalid_ones_are_rejected() {
        let token = Continue::new(42, "default/web-1");
        assert_eq!(Continue::decode(&token.encode()), Ok(token));
        assert!(Continue::decode("???").is_err());
        assert!(Continue::decode(&URL_SAFE_NO_PAD.encode(r#"{"v":"meta.k8s.io/v9","rv":1,"start":"x"}"#)).is_err());
    }

    #[test]
    fn a_token_expires_after_five_minutes_in_which_something_was_written() {
        let token = Continue {
            since: Some(1000),
            ..Continue::new(42, "a")
        };
        assert_eq!(
            [
                token.has_expired(43, 1300),
                token.has_expired(43, 1301),
                token.has_expired(42, 9000)
            ],
            [false, true, false]
        );
        assert!(
            !Continue::new(42, "a").has_expired(43, 9000),
            "a token from an older master is valid as long as the history is kept"
        );
    }
}

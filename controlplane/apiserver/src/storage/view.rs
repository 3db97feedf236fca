//! Adapts the store for the API: decodes records to objects and converts store errors to API errors.

use std::any::Any;
use std::cmp;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use trierarch_api::failures::NoQuorum;
use trierarch_api::snapshot::Change;
use trierarch_api::{ApiError, GroupResource, IndexTerm, Kind, Object, ObjectKey, Reason, Registry, Scope, Snapshot};
use trierarch_raft::{Record, StoreError, View};

use crate::storage::encryption::{Cipher, envelope, outage};

/// All objects at one revision, backed by a view of the store.
pub struct StoreSnapshot {
    /// The underlying view of raw records.
    pub view: View,
    registry: Arc<Registry>,
    has_failed_read: AtomicBool,
}

impl Clone for StoreSnapshot {
    fn clone(&self) -> Self {
        Self {
            has_failed_read: self.has_failed_read().into(),
            ..Self::new(self.view.clone(), Arc::clone(&self.registry))
        }
    }
}

impl StoreSnapshot {
    /// Wraps a view of the store.
    pub fn new(view: View, registry: Arc<Registry>) -> Self {
        Self {
            view,
            registry,
            has_failed_read: AtomicBool::new(false),
        }
    }

    /// Returns the decoded object of a record.
    pub fn object(&self, record: &Arc<Record>) -> Option<Arc<Object>> {
        let Some(parsed) = parsed(&self.registry, record) else {
            self.has_failed_read.store(true, Ordering::Relaxed);
            return None;
        };
        // A damaged object does not count as a failed read here, because it would fail every list that contains it.
        Arc::clone(parsed).downcast().ok()
    }
}

/// Returns the object of a record, which is decoded at most once per process. If the bytes are not a valid object, logs
/// an error and returns `None`. It also returns `None` for as long as the record's encryption key is unavailable.
pub fn object_of(registry: &Registry, record: &Record) -> Option<Arc<Object>> {
    Arc::clone(parsed(registry, record)?).downcast::<Object>().ok()
}

/// Like [`object_of`], but borrows the object. Use it for scans, where reference counting costs more than most checks
/// of an object.
pub(crate) fn object_in<'a>(registry: &Registry, record: &'a Record) -> Option<&'a Object> {
    parsed(registry, record)?.downcast_ref()
}

/// Returns the object or [`Unreadable`], or `None` if the record's key is unavailable, which must not be cached.
fn parsed<'a>(registry: &Registry, record: &'a Record) -> Option<&'a Arc<dyn Any + Send + Sync>> {
    if let Some(parsed) = record.parsed.get() {
        return Some(parsed);
    }
    outage::check_record(registry, record).ok()?;
    Some(record.parsed.get_or_init(|| match parse(registry, record) {
        Ok(object) => Arc::new(object) as Arc<dyn Any + Send + Sync>,
        Err(error) => {
            tracing::error!(key = %String::from_utf8_lossy(&record.key), error, "Found an unreadable object");
            Arc::new(Unreadable)
        }
    }))
}

struct Unreadable;

fn parse(registry: &Registry, record: &Record) -> Result<Object, String> {
    let key = ObjectKey::parse(&record.key).ok_or("the key is not a valid object key")?;
    let kind = registry
        .by_storage(&key.resource)
        .unwrap_or_else(|| placeholder_kind(key));
    let value = match envelope::key_id(&record.value) {
        None => record.value.clone(),
        Some(_) => Cipher::of(registry)
            .ok_or("the object is encrypted, and this server has no keys")?
            .plain_value(record)?,
    };
    Object::decode(kind, value, record.split, record.revision).map_err(|error| error.to_string())
}

/// Returns a placeholder for a kind whose definition was deleted or is not in the registry yet. Watchers must still
/// receive events for its objects.
fn placeholder_kind(key: ObjectKey) -> Arc<Kind> {
    let scope = if key.namespace.is_empty() {
        Scope::Cluster
    } else {
        Scope::Namespaced
    };
    Arc::new(Kind {
        group: key.resource.group,
        plural: key.resource.resource,
        scope,
        ..Kind::cluster("", "", "", "", "")
    })
}

impl Snapshot for StoreSnapshot {
    fn revision(&self) -> u64 {
        self.view.revision()
    }

    fn get(&self, resource: &GroupResource, namespace: &str, name: &str) -> Option<Arc<Object>> {
        let record = self.view.get(&ObjectKey::bytes_of(resource, namespace, name))?;
        let object = self.object(&record);
        if object.is_none() {
            self.has_failed_read.store(true, Ordering::Relaxed);
        }
        object
    }

    fn has_failed_read(&self) -> bool {
        self.has_failed_read.load(Ordering::Relaxed)
    }

    fn has_unreadable(&self, resource: &GroupResource, namespace: Option<&str>) -> bool {
        let prefix = ObjectKey::prefix(resource, namespace);
        self.view
            .range(&prefix, None)
            .any(|record| object_in(&self.registry, record).is_none())
    }

    fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Object>> {
        let prefix = ObjectKey::prefix(resource, namespace);
        self.view
            .range(&prefix, None)
            .filter_map(|record| self.object(record))
            .collect()
    }

    fn all_by_term(&self, _: &Registry, term: &IndexTerm) -> Vec<Arc<Object>> {
        self.view
            .by_term(&term.to_bytes(), b"")
            .filter_map(|record| self.object(record))
            .collect()
    }

    fn by_term(&self, resource: &GroupResource, namespace: Option<&str>, term: &IndexTerm) -> Vec<Arc<Object>> {
        let prefix = ObjectKey::prefix(resource, namespace);
        self.view
            .by_term(&term.to_bytes(), &prefix)
            .filter_map(|record| self.object(record))
            .collect()
    }

    fn changes_since(&self, earlier: &dyn Snapshot, resource: &GroupResource) -> Option<Vec<Change>> {
        let earlier: &Self = earlier.as_any()?.downcast_ref()?;
        let prefix = ObjectKey::prefix(resource, None);
        let changes = differences(earlier.view.range(&prefix, None), self.view.range(&prefix, None))
            .map(|(old, new)| Change {
                resource: resource.clone(),
                revision: self.revision(),
                old: old.and_then(|record| earlier.object(record)),
                new: new.and_then(|record| self.object(record)),
            })
            .collect();
        (!earlier.has_failed_read() && !self.has_failed_read()).then_some(changes)
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }
}

/// Returns the old and the new record of each key that differs between two sequences in key order. Views share their
/// unchanged records, so these are recognised by their address, without a CPU cache miss.
fn differences<'a>(
    old: impl Iterator<Item = &'a Arc<Record>>,
    new: impl Iterator<Item = &'a Arc<Record>>,
) -> impl Iterator<Item = (Option<&'a Arc<Record>>, Option<&'a Arc<Record>>)> {
    let (mut old, mut new) = (old.peekable(), new.peekable());
    std::iter::from_fn(move || {
        loop {
            let order = match (old.peek(), new.peek()) {
                (None, None) => return None,
                (Some(_), None) => cmp::Ordering::Less,
                (None, Some(_)) => cmp::Ordering::Greater,
                (Some(before), Some(after)) if Arc::ptr_eq(before, after) => {
                    old.next();
                    new.next();
                    continue;
                }
                (Some(before), Some(after)) => before.key.cmp(&after.key),
            };
            return Some((old.next_if(|_| order.is_le()), new.next_if(|_| order.is_ge())));
        }
    })
}

/// Converts a store error to an API error.
pub fn store_error(error: &StoreError) -> ApiError {
    match error {
        StoreError::Unavailable(why) => NoQuorum { detail: why.clone() }.into_error(),
        StoreError::OutcomeUnknown => ApiError::new(
            Reason::Timeout,
            "Timeout: request did not complete within the allotted time; it is unknown whether it took effect",
        ),
        StoreError::TooLarge { asked, current } => too_large_resource_version(*asked, *current),
        StoreError::RequestTooLarge { limit_bytes, .. } => ApiError::new(
            Reason::RequestEntityTooLarge,
            format!("Request entity too large: limit is {limit_bytes}"),
        ),
        StoreError::Compacted { .. } => expired(),
        StoreError::ReadOnly(why) => ApiError::unavailable(format!("the store is read-only: {why}")),
        StoreError::Closed => ApiError::unavailable("the server is shutting down"),
    }
}

/// Returns the 410 error for a list or watch revision that has been compacted.
pub fn expired() -> ApiError {
    ApiError::expired("The resourceVersion for the provided list or watch is too old.")
}

/// Returns the 504 error for a revision that this master has not applied yet.
pub fn too_large_resource_version(requested: u64, current: u64) -> ApiError {
    ApiError {
        causes: vec![trierarch_api::status::Cause {
            reason: "ResourceVersionTooLarge".to_owned(),
            message: "Too large resource version".to_owned(),
            field: String::new(),
        }],
        retry_after_seconds: Some(1),
        ..ApiError::new(
            Reason::Timeout,
            format!("Timeout: Too large resource version: {requested}, current: {current}"),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn record(key: u8, revision: u64) -> Arc<Record> {
        Arc::new(Record {
            key: vec![key].into(),
            value: bytes::Bytes::new(),
            split: 0,
            terms: Vec::new(),
            revision,
            create_revision: 1,
            parsed: std::sync::OnceLock::new(),
        })
    }

    proptest! {
        #[test]
        fn the_differences_are_the_written_and_the_deleted_records(
            keys in prop::collection::btree_set(0_u8..20, 0..20),
            writes in prop::collection::btree_map(0_u8..20, any::<bool>(), 0..10),
        ) {
            let old = BTreeMap::from_iter(keys.iter().map(|key| (*key, record(*key, 1))));
            let (mut new, mut expected) = (old.clone(), Vec::new());
            for (key, is_put) in writes {
                let before = if is_put { new.insert(key, record(key, 2)) } else { new.remove(&key) };
                if is_put || before.is_some() {
                    expected.push((before.map(|_| (key, 1)), is_put.then_some((key, 2))));
                }
            }
            let id = |record: &Arc<Record>| (record.key[0], record.revision);
            let found = differences(old.values(), new.values()).map(|(old, new)| (old.map(id), new.map(id)));
            prop_assert_eq!(Vec::from_iter(found), expected);
        }
    }
}

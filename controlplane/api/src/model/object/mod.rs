//! Stored objects: canonical JSON bytes, with the frequently used metadata parsed once.

mod binding;
mod outline;
mod tree;

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::RwLock;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::binding::set_scheduled;
pub use self::outline::PodOutline;
pub use self::tree::evict_unused_values;
use self::tree::{CachedValue, VALUE_CACHE};
pub use crate::deprecated::object::*;
use crate::model::kind::{GroupResource, Kind, with_valid_pointer};
use crate::values::json_text::for_each_member;
use crate::values::selector::LabelBloomFilter;

/// An object's `metadata.uid`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Deserialize)]
#[serde(transparent)]
pub struct Uid(pub String);

/// The key of an object in the store: resource, namespace (empty if cluster-scoped) and name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectKey {
    /// The resource under which the object is stored.
    pub resource: GroupResource,
    /// Namespace, empty for cluster-scoped kinds.
    pub namespace: String,
    pub name: String,
}

impl ObjectKey {
    /// Creates the key of an object of `resource`.
    pub fn new(resource: GroupResource, namespace: &str, name: &str) -> Self {
        Self {
            resource,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// Encodes the key as `GROUP/PLURAL/NAMESPACE/NAME`, with an empty namespace for cluster-scoped objects. No part
    /// contains a slash, so a prefix of whole parts selects exactly one resource or one of its namespaces.
    pub fn to_bytes(&self) -> Bytes {
        Self::bytes_of(&self.resource, &self.namespace, &self.name)
    }

    /// Like [`ObjectKey::to_bytes`], without building an [`ObjectKey`] first.
    pub fn bytes_of(resource: &GroupResource, namespace: &str, name: &str) -> Bytes {
        Bytes::from([&resource.group, "/", &resource.resource, "/", namespace, "/", name].concat())
    }

    /// Returns the key prefix of all objects of a resource, or of its objects in one namespace.
    pub fn prefix(resource: &GroupResource, namespace: Option<&str>) -> Bytes {
        match namespace {
            Some(namespace) => Self::bytes_of(resource, namespace, ""),
            None => Bytes::from([&resource.group, "/", &resource.resource, "/"].concat()),
        }
    }

    /// Parses the output of [`ObjectKey::to_bytes`].
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(bytes).ok()?.splitn(4, '/');
        let (group, resource, namespace, name) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        let group = if group.is_empty() {
            with_valid_pointer("").into()
        } else {
            group.to_owned().into()
        };
        Some(Self {
            resource: GroupResource {
                group,
                resource: resource.to_owned().into(),
            },
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    }
}

/// An entry of `metadata.ownerReferences`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OwnerReference {
    /// Owner's `apiVersion`.
    #[serde(default)]
    pub api_version: String,
    /// Owner's kind.
    #[serde(default)]
    pub kind: String,
    /// Owner's name.
    #[serde(default)]
    pub name: String,
    /// Owner's uid.
    #[serde(default)]
    pub uid: Uid,
    /// Whether the owner is this object's managing controller.
    #[serde(default)]
    pub controller: Option<bool>,
    /// Whether foreground deletion of the owner waits for this object.
    #[serde(default)]
    pub block_owner_deletion: Option<bool>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct HotMetadata {
    name: String,
    namespace: String,
    uid: Uid,
    generation: i64,
    labels: Option<BTreeMap<String, String>>,
    owner_references: Option<Vec<OwnerReference>>,
    creation_timestamp: Option<jiff::Timestamp>,
    deletion_timestamp: Option<jiff::Timestamp>,
    finalizers: Option<Vec<String>>,
}

#[derive(Clone, Copy)]
enum Member {
    Metadata,
    Spec,
    Status,
}

/// A stored object. Immutable and shared.
pub struct Object {
    /// The object's kind, in its storage version.
    pub kind: Arc<Kind>,
    /// `metadata.namespace`, empty if cluster-scoped.
    pub namespace: String,
    /// `metadata.name`.
    pub name: String,
    /// `metadata.uid`.
    pub uid: Uid,
    /// The revision of the object's last change: `metadata.resourceVersion`.
    pub resource_version: u64,
    /// `metadata.generation`, 0 if absent.
    pub generation: i64,
    /// `metadata.labels`.
    pub labels: BTreeMap<String, String>,
    /// `metadata.ownerReferences`.
    pub owner_references: Vec<OwnerReference>,
    /// `metadata.creationTimestamp`.
    pub creation_timestamp: Option<jiff::Timestamp>,
    /// `metadata.deletionTimestamp`.
    pub deletion_timestamp: Option<jiff::Timestamp>,
    /// `metadata.finalizers`.
    pub finalizers: Vec<String>,
    /// Canonical JSON (sorted keys) without `resourceVersion`.
    stored: Bytes,
    /// The offset in `stored` at which `resourceVersion` is inserted.
    resource_version_offset: u32,
    views: RwLock<Vec<(TypeId, Arc<dyn Any + Send + Sync>)>>,
    /// The byte range in `stored` of each [`Member`]'s value. The range is empty if the member is missing.
    members: [Range<u32>; 3],
    pub(crate) label_filter: LabelBloomFilter,
    pod: Option<Box<PodOutline>>,
    cached_value: CachedValue,
}

/// The error returned when stored bytes cannot be decoded as an object.
#[derive(Debug, thiserror::Error)]
#[error("stored object is unreadable")]
pub struct DecodeError(#[from] serde_json::Error);

impl Object {
    /// Decodes the output of [`encode`].
    ///
    /// # Errors
    /// Returns [`DecodeError`] if the bytes are not a JSON object or its metadata has the wrong types.
    pub fn decode(kind: Arc<Kind>, stored: Bytes, split: u32, revision: u64) -> Result<Self, DecodeError> {
        let mut texts = [""; 3];
        for_each_member(&stored, |name, text| match &*name {
            _ if text == "null" => {}
            "metadata" => texts[Member::Metadata as usize] = text,
            "spec" => texts[Member::Spec as usize] = text,
            "status" => texts[Member::Status as usize] = text,
            _ => {}
        })?;
        let metadata = match texts[Member::Metadata as usize] {
            "" => HotMetadata::default(),
            text => serde_json::from_str(text)?,
        };
        let labels = metadata.labels.unwrap_or_default();
        let pod = kind.is_pods().then(|| Box::new(PodOutline::read(texts[1], texts[2])));
        let members = texts.map(|text| range_in(&stored, text));
        Ok(Self {
            kind,
            namespace: metadata.namespace,
            name: metadata.name,
            uid: metadata.uid,
            resource_version: revision,
            generation: metadata.generation,
            label_filter: LabelBloomFilter::from_labels(
                labels.iter().map(|(key, value)| (key.as_str(), value.as_str())),
            ),
            labels,
            owner_references: metadata.owner_references.unwrap_or_default(),
            creation_timestamp: metadata.creation_timestamp,
            deletion_timestamp: metadata.deletion_timestamp,
            finalizers: metadata.finalizers.unwrap_or_default(),
            stored,
            resource_version_offset: split,
            views: RwLock::default(),
            members,
            pod,
            cached_value: CachedValue::default(),
        })
    }

    /// Creates an object from JSON as if it were stored at `revision`. This is for tests and for callers that have no
    /// store.
    ///
    /// # Errors
    /// Returns [`DecodeError`] if the metadata has the wrong types.
    pub fn from_value(kind: Arc<Kind>, value: &Value, revision: u64) -> Result<Self, DecodeError> {
        let (stored, split) = encode(value);
        Self::decode(kind, stored, split, revision)
    }

    /// Returns the object's key in the store.
    pub fn key(&self) -> ObjectKey {
        ObjectKey::new(self.kind.storage(), &self.namespace, &self.name)
    }

    /// Appends the JSON that clients receive to `out`: the stored bytes with `resourceVersion` inserted. The bytes are
    /// copied only once.
    pub fn write_json(&self, out: &mut BytesMut) {
        splice(&self.stored, self.resource_version_offset, self.resource_version, out);
    }

    /// Returns the output of [`Object::write_json`] in a new buffer.
    pub fn json(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.stored.len() + 48);
        self.write_json(&mut out);
        out.freeze()
    }

    /// Appends the object's `metadata` as JSON, including `resourceVersion`.
    pub fn write_metadata(&self, out: &mut BytesMut) {
        match self.member(Member::Metadata) {
            [] => out.put_slice(b"{}"),
            metadata => splice(
                metadata,
                self.resource_version_offset
                    .saturating_sub(self.members[Member::Metadata as usize].start),
                self.resource_version,
                out,
            ),
        }
    }

    /// Returns whether both objects have the same `spec`, without parsing it.
    pub fn has_spec_of(&self, other: &Self) -> bool {
        self.member(Member::Spec) == other.member(Member::Spec)
    }

    /// Returns whether both objects have the same `status`, without parsing it.
    pub fn has_status_of(&self, other: &Self) -> bool {
        self.member(Member::Status) == other.member(Member::Status)
    }

    /// Returns the JSON of `spec`, for a reader that deserializes only a few fields. It is empty if there is none.
    pub fn spec_json(&self) -> &[u8] {
        self.member(Member::Spec)
    }

    /// Like [`Object::spec_json`], for `status`.
    pub fn status_json(&self) -> &[u8] {
        self.member(Member::Status)
    }

    fn member(&self, which: Member) -> &[u8] {
        let Range { start, end } = self.members[which as usize];
        self.stored.get(start as usize..end as usize).unwrap_or_default()
    }

    /// Returns the pre-parsed fields of a pod, or default values for any other kind.
    pub fn pod(&self) -> &PodOutline {
        self.pod.as_deref().unwrap_or(&outline::NO_POD)
    }

    /// Returns the whole object as parsed JSON, including `resourceVersion`. The value is cached while it is in use,
    /// except for a CustomResourceDefinition.
    pub fn value(&self) -> Arc<Value> {
        if self.is_definition() {
            self.parse()
        } else {
            self.cached_value.get(&VALUE_CACHE, self.stored.len(), || self.parse())
        }
    }

    /// Like [`Object::value`], for one-time access: a newly parsed value is not cached.
    pub fn value_without_caching(&self) -> Arc<Value> {
        self.cached_value.peek().unwrap_or_else(|| self.parse())
    }

    /// Like [`Object::value_without_caching`], but only `metadata.name`, `spec` and `status` are guaranteed to be
    /// present. This avoids parsing `metadata`, which is half of most objects.
    pub fn spec_and_status(&self) -> Arc<Value> {
        self.cached_value.peek().unwrap_or_else(|| {
            let mut value = serde_json::json!({"metadata": {"name": self.name}});
            for (name, which) in [("spec", Member::Spec), ("status", Member::Status)] {
                value[name] = parse_or_null(self.member(which));
            }
            Arc::new(value)
        })
    }

    /// Caches the value that the object was encoded from, which avoids parsing it later.
    pub fn cache_value(&self, value: Value) {
        if !self.is_definition() && self.cached_value.peek().is_none() {
            self.cached_value
                .get(&VALUE_CACHE, self.stored.len(), || self.with_version(value));
        }
    }

    /// Evicts the cached JSON value. Call this when a newer version replaces the object.
    pub fn evict_value(&self) {
        self.cached_value.evict();
    }

    fn is_definition(&self) -> bool {
        self.kind.is(&crate::custom::DEFINITIONS)
    }

    fn parse(&self) -> Arc<Value> {
        self.with_version(parse_or_null(&self.stored))
    }

    fn with_version(&self, mut value: Value) -> Arc<Value> {
        if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.insert(
                "resourceVersion".to_owned(),
                Value::String(self.resource_version.to_string()),
            );
        }
        Arc::new(value)
    }

    /// Returns the bytes and the `resourceVersion` offset that [`encode`] produced.
    pub fn stored(&self) -> (&Bytes, u32) {
        (&self.stored, self.resource_version_offset)
    }

    /// Returns the object as a typed struct (a `k8s-openapi` type). The result is cached per type.
    ///
    /// # Errors
    /// Returns [`DecodeError`] if the object cannot be deserialized as `T`.
    pub fn view<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Result<Arc<T>, DecodeError> {
        match self.cached_view::<T>() {
            Some(view) => Ok(view),
            None => Ok(self.cache_view(serde_json::from_slice(&self.json())?)),
        }
    }

    /// Returns a value derived from the object alone. The result of `make` is cached on the object, per type.
    pub fn derived<T: Send + Sync + 'static>(&self, make: impl FnOnce() -> T) -> Arc<T> {
        self.cached_view().unwrap_or_else(|| self.cache_view(make()))
    }

    fn cached_view<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        Arc::clone(&self.views.read().iter().find(|(id, _)| *id == TypeId::of::<T>())?.1)
            .downcast()
            .ok()
    }

    fn cache_view<T: Send + Sync + 'static>(&self, view: T) -> Arc<T> {
        let view = Arc::new(view);
        let mut views = self.views.write();
        views.reserve_exact(1);
        views.push((TypeId::of::<T>(), Arc::clone(&view) as Arc<dyn Any + Send + Sync>));
        view
    }

    /// Returns the owner reference of the object's managing controller.
    pub fn controller(&self) -> Option<&OwnerReference> {
        self.owner_references
            .iter()
            .find(|owner| owner.controller == Some(true))
    }
}

impl std::fmt::Debug for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} {}/{}@{}",
            self.kind.kind, self.namespace, self.name, self.resource_version
        )
    }
}

/// Parses JSON, or returns null if it is invalid.
fn parse_or_null(json: &[u8]) -> Value {
    // Validate UTF-8 once for the whole input instead of once per string.
    std::str::from_utf8(json)
        .ok()
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Returns the byte range of `part`, which must be empty or a subslice of `whole`.
fn range_in(whole: &[u8], part: &str) -> Range<u32> {
    let start = if part.is_empty() {
        0
    } else {
        part.as_ptr().addr() - whole.as_ptr().addr()
    };
    let [start, end] = [start, start + part.len()].map(|at| u32::try_from(at).unwrap_or(u32::MAX));
    start..end
}

/// Returns canonical JSON without `metadata.resourceVersion`, and the offset at which to insert that member. Keys are
/// sorted, so the offset is before the first `metadata` key that sorts after it.
pub fn encode(value: &Value) -> (Bytes, u32) {
    let mut out = Vec::with_capacity(2048);
    let mut split = 0;
    out.push(b'{');
    if let Some(map) = value.as_object() {
        for (index, (key, member)) in map.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            write_json(&mut out, key);
            out.push(b':');
            match (key.as_str(), member.as_object()) {
                ("metadata", Some(metadata)) => split = encode_metadata(metadata, &mut out),
                _ => write_json(&mut out, member),
            }
        }
    }
    out.push(b'}');
    (Bytes::from(out), split)
}

fn encode_metadata(metadata: &serde_json::Map<String, Value>, out: &mut Vec<u8>) -> u32 {
    let mut split = None;
    let mut first = true;
    out.push(b'{');
    for (key, member) in metadata.iter().filter(|(key, _)| *key != "resourceVersion") {
        if split.is_none() && key.as_str() > "resourceVersion" {
            split = Some(out.len());
        }
        if !first {
            out.push(b',');
        }
        first = false;
        write_json(out, key);
        out.push(b':');
        write_json(out, member);
    }
    let split = split.unwrap_or(out.len());
    out.push(b'}');
    u32::try_from(split).unwrap_or(u32::MAX)
}

fn write_json(out: &mut Vec<u8>, value: &impl serde::Serialize) {
    serde_json::to_writer(out, value).expect("JSON values with string keys always serialize into memory");
}

/// Appends `stored` to `out`, with `resourceVersion` inserted at offset `split`.
pub fn splice(stored: &[u8], split: u32, revision: u64, out: &mut BytesMut) {
    let at = split as usize;
    let (head, tail) = stored.split_at(at.min(stored.len()));
    out.reserve(stored.len() + 48);
    out.put_slice(head);
    // The insertion point follows either `{` or a complete member, which determines where a comma is needed.
    if head.last().is_some_and(|byte| *byte != b'{') {
        out.put_u8(b',');
    }
    out.put_slice(b"\"resourceVersion\":\"");
    out.put_slice(itoa::Buffer::new().format(revision).as_bytes());
    out.put_u8(b'"');
    if head.last() == Some(&b'{') && tail.first().is_some_and(|byte| *byte != b'}') {
        out.put_u8(b',');
    }
    out.put_slice(tail);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(metadata: Value) {
        let value = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"a": "b"}});
        let (stored, split) = encode(&value);
        let mut out = BytesMut::new();
        splice(&stored, split, 42, &mut out);
        let mut expected = value;
        expected["metadata"]["resourceVersion"] = json!("42");
        let read: Value = serde_json::from_slice(&out).expect("spliced bytes are JSON");
        assert_eq!(read, expected);
        assert_eq!(
            &out[..],
            serde_json::to_vec(&expected).expect("serializes").as_slice(),
            "keys stay sorted"
        );
    }

    #[test]
    fn the_resource_version_is_spliced_in_order() {
        check(json!({}));
        check(json!({"name": "x"}));
        check(json!({"uid": "u"}));
        check(json!({"name": "x", "namespace": "y", "uid": "u"}));
        check(json!({"name": "x", "resourceVersion": "7", "uid": "u"}));
        check(json!({"resourceVersion": "7"}));
    }

    #[test]
    fn members_are_found_without_parsing() {
        let object = |value: Value| {
            Object::from_value(Arc::new(Kind::namespaced("", "v1", "Pod", "pods", "pod")), &value, 7).unwrap()
        };
        let first =
            object(json!({"a\"": {"spec": 1}, "metadata": {"name": "ä", "uid": "u"}, "spec": {"nodeName": "n"}}));
        let second = object(json!({"metadata": {}, "spec": {"nodeName": "n"}, "status": {"phase": "Running"}}));
        assert!(first.has_spec_of(&second) && !first.has_status_of(&second) && !first.has_spec_of(&object(json!({}))));
        assert_eq!((first.pod().node.as_str(), &*second.pod().phase), ("n", "Running"));
        for object in [first, second] {
            let mut out = BytesMut::new();
            object.write_metadata(&mut out);
            assert_eq!(out, object.value()["metadata"].to_string());
        }
    }

    #[test]
    fn keys_round_trip_and_sort_by_namespace() {
        let key = ObjectKey::new(GroupResource::new("apps", "deployments"), "default", "web");
        assert_eq!(ObjectKey::parse(&key.to_bytes()), Some(key.clone()));
        assert!(
            key.to_bytes()
                .starts_with(&ObjectKey::prefix(&key.resource, Some("default")))
        );
        let node = ObjectKey::new(GroupResource::new("", "nodes"), "", "n1");
        assert_eq!(ObjectKey::parse(&node.to_bytes()), Some(node));
    }

    /// This fails if any crate turns on the feature `raw_value` or `arbitrary_precision` of serde_json.
    #[test]
    fn keys_that_libraries_reserve_are_plain_text() {
        let kind = Arc::new(Kind::namespaced("", "v1", "Pod", "pods", "pod"));
        for key in [
            "$serde_json::private::RawValue",
            "$serde_json::private::Number",
            "$__toml_private_datetime",
            "!tag",
            "<<",
        ] {
            let spec = json!({"containers": [], "volumes": [{"name": "v", "csi": {"driver": "d", "volumeAttributes": {key: "1"}}}]});
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"resourceVersion": "7"}, "spec": spec});
            let object = Object::from_value(Arc::clone(&kind), &pod, 7).unwrap();
            assert_eq!(*object.value(), pod, "{key}");
            assert_eq!(crate::decode::parse(&object.json()).unwrap().0, pod, "{key}");
            assert_eq!(crate::decode::parse_yaml(&object.json(), "").unwrap(), pod, "{key}");
            assert_eq!(serde_json::from_value::<Value>(pod.clone()).unwrap(), pod, "{key}");
        }
    }
}

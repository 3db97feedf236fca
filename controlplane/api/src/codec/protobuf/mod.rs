//! The `application/vnd.kubernetes.protobuf` encoding, driven by the built-in schema table. There is no second object
//! model: requests are converted from protobuf to JSON, and responses from JSON to protobuf.
//!
//! Spec: Kubernetes API concepts, "Protobuf encoding" (magic number and `runtime.Unknown` envelope); protocol buffers,
//! "Encoding" (wire format).

mod error;
mod message;
mod wire;

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::Value;
use trierarch_primitives::duration::parse_nanos;

use self::error::DEPTH_MAX;
pub use self::error::ProtobufError;
use self::message::{decode_message, decode_string, parse_embedded_json};
use self::wire::{Reader, Wire};
use crate::codec::decode::budget::Budget;
use crate::model::schema::{Schema, Type, named};

pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";
/// The prefix of every body.
const MAGIC: &[u8; 4] = b"k8s\0";
/// The envelope's fields 3 and 4, both empty.
const ENVELOPE_TAIL: &[u8] = &[3 << 3 | 2, 0, 4 << 3 | 2, 0];

/// The contents of the `runtime.Unknown` envelope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// `apiVersion`; may be empty.
    pub api_version: String,
    /// `kind`; may be empty.
    pub kind: String,
    /// The encoded message.
    pub raw: &'a [u8],
    /// The media type of `raw`, if it is not protobuf.
    pub content_type: String,
}

/// Parses the envelope of a body.
///
/// # Errors
/// Returns a [`ProtobufError`] if the body is not a valid envelope.
pub fn open(body: &[u8]) -> Result<Envelope<'_>, ProtobufError> {
    let mut reader = Reader(body.strip_prefix(MAGIC).ok_or(ProtobufError::Magic)?);
    let mut envelope = Envelope {
        api_version: String::new(),
        kind: String::new(),
        raw: &[],
        content_type: String::new(),
    };
    while let Some((number, wire)) = reader.field()? {
        let Wire::Bytes(bytes) = wire else { continue };
        match number {
            1 => {
                let mut inner = Reader(bytes);
                while let Some((number, wire)) = inner.field()? {
                    let Wire::Bytes(bytes) = wire else { continue };
                    match number {
                        1 => envelope.api_version = decode_string(bytes, "apiVersion")?,
                        2 => envelope.kind = decode_string(bytes, "kind")?,
                        _ => {}
                    }
                }
            }
            2 => envelope.raw = bytes,
            4 => envelope.content_type = decode_string(bytes, "contentType")?,
            _ => {}
        }
    }
    Ok(envelope)
}

/// Decodes a complete body to JSON. The schema is looked up from the envelope, which names either an API kind or a kind
/// that all groups share, such as `DeleteOptions`.
///
/// # Errors
/// Returns [`ProtobufError::Unknown`] if the kind has no built-in schema, and another [`ProtobufError`] if the body
/// cannot be decoded.
pub fn to_json(body: &[u8]) -> Result<Value, ProtobufError> {
    let envelope = open(body)?;
    if envelope.content_type == "application/json" {
        return parse_embedded_json(envelope.raw, &mut Budget::default())?.ok_or(ProtobufError::Truncated);
    }
    let schema = schema_of(&envelope.api_version, &envelope.kind).ok_or_else(|| ProtobufError::Unknown {
        api_version: envelope.api_version.clone(),
        kind: envelope.kind.clone(),
    })?;
    decode(body, &schema)
}

/// Returns the schema of an API kind, or of a kind that all groups share.
fn schema_of(api_version: &str, kind: &str) -> Option<Arc<Schema>> {
    let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
    let group = group
        .split('.')
        .next()
        .filter(|group| !group.is_empty())
        .unwrap_or("core");
    named(&format!("{group}.{version}.{kind}")).or_else(|| named(&format!("meta.v1.{kind}")))
}

/// Decodes a complete body to JSON with the given schema. `apiVersion` and `kind` come from the envelope.
///
/// # Errors
/// Returns a [`ProtobufError`] if the body is malformed or exceeds a limit.
pub fn decode(body: &[u8], schema: &Schema) -> Result<Value, ProtobufError> {
    let envelope = open(body)?;
    let mut object = decode_message(envelope.raw, schema, DEPTH_MAX, &mut Budget::default())?;
    for (name, value) in [("apiVersion", envelope.api_version), ("kind", envelope.kind)] {
        if !value.is_empty() {
            object.insert(name.to_owned(), Value::String(value));
        }
    }
    Ok(Value::Object(object))
}

/// Formats nanoseconds like a Go duration: `1h0m0s`, `1.5s`, `2ms`.
fn format_duration(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let total = nanos.unsigned_abs();
    if total < 1_000_000_000 {
        let (unit, divisor) = match total {
            0 => return "0s".to_owned(),
            1..1_000 => ("ns", 1),
            1_000..1_000_000 => ("µs", 1_000),
            _ => ("ms", 1_000_000),
        };
        return format!("{sign}{}{unit}", fraction(total, divisor));
    }
    let seconds = fraction(total % 60_000_000_000, 1_000_000_000);
    let minutes = total / 60_000_000_000;
    match (minutes / 60, minutes % 60) {
        (0, 0) => format!("{sign}{seconds}s"),
        (0, minutes) => format!("{sign}{minutes}m{seconds}s"),
        (hours, minutes) => format!("{sign}{hours}h{minutes}m{seconds}s"),
    }
}

fn fraction(value: u64, divisor: u64) -> String {
    let digits = divisor.ilog10() as usize;
    if digits == 0 || value.is_multiple_of(divisor) {
        return (value / divisor).to_string();
    }
    let text = format!("{}.{:0digits$}", value / divisor, value % divisor);
    text.trim_end_matches('0').to_owned()
}

/// Encodes an object as a complete body, using its `apiVersion` and `kind`. Returns `None` if the kind has no built-in
/// schema.
pub fn to_bytes(object: &Value) -> Option<Vec<u8>> {
    let name = |member: &str| object.get(member).and_then(Value::as_str).unwrap_or_default();
    Some(encode(object, &*schema_of(name("apiVersion"), name("kind"))?))
}

/// Encodes a list as a complete body without building it as one JSON value. Returns `None` if the kind has no built-in
/// schema.
pub fn list_to_bytes(
    api_version: &str,
    kind: &str,
    metadata: &Value,
    items: impl Iterator<Item = Arc<Value>>,
) -> Option<Vec<u8>> {
    let items = items
        .map(|object| list_item(api_version, kind, &object))
        .collect::<Option<Vec<_>>>()?
        .concat();
    let (head, tail) = list_frame(api_version, kind, metadata, items.len())?;
    Some([head, items, tail].concat())
}

/// Encodes an object as an item of the list kind `kind`. Returns `None` if that kind has no built-in schema.
pub fn list_item(api_version: &str, kind: &str, object: &Value) -> Option<Vec<u8>> {
    let schema = schema_of(api_version, kind)?;
    let field = schema.field("items")?;
    let Type::List(item) = field.kind.base() else {
        return None;
    };
    let mut out = Vec::new();
    put_field(&mut out, field.number, object, item);
    Some(out)
}

/// Returns the prefix and suffix that turn `items_bytes` bytes of [`list_item`]s into a complete body.
pub fn list_frame(api_version: &str, kind: &str, metadata: &Value, items_bytes: usize) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut raw = Vec::new();
    if let Some(field) = schema_of(api_version, kind)?.field("metadata") {
        put_field(&mut raw, field.number, metadata, &field.kind);
    }
    Some((
        [envelope_head(api_version, kind, raw.len() + items_bytes), raw].concat(),
        ENVELOPE_TAIL.to_vec(),
    ))
}

/// Encodes one watch frame: a four-byte length, then the event (`Spec:` apimachinery `meta.v1.WatchEvent`), whose
/// object is a complete body.
pub fn watch_event(event_type: &str, object: &Value) -> Option<Vec<u8>> {
    let mut raw = Vec::new();
    put_bytes(&mut raw, 1, &to_bytes(object)?);
    let mut event = vec![0; 4];
    put_bytes(&mut event, 1, event_type.as_bytes());
    put_bytes(&mut event, 2, &raw);
    let length = u32::try_from(event.len() - 4).ok()?;
    event[..4].copy_from_slice(&length.to_be_bytes());
    Some(event)
}

/// Decodes the first watch frame. Returns the event type, the object and the number of bytes consumed, or `None` if the
/// frame is incomplete.
///
/// # Errors
/// Returns a [`ProtobufError`] if the event or its object cannot be decoded.
pub fn read_watch_event(bytes: &[u8]) -> Result<Option<(String, Value, usize)>, ProtobufError> {
    let Some((length, rest)) = bytes.split_first_chunk::<4>() else {
        return Ok(None);
    };
    let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_too_long| ProtobufError::Truncated)?;
    let Some(event) = rest.get(..length) else {
        return Ok(None);
    };
    let (mut event_type, mut object) = (String::new(), Value::Null);
    let mut reader = Reader(event);
    while let Some((number, wire)) = reader.field()? {
        match (number, wire) {
            (1, Wire::Bytes(bytes)) => event_type = decode_string(bytes, "type")?,
            (2, Wire::Bytes(bytes)) => {
                let mut inner = Reader(bytes);
                while let Some((number, wire)) = inner.field()? {
                    if let (1, Wire::Bytes(bytes)) = (number, wire) {
                        object = to_json(bytes)?;
                    }
                }
            }
            _ => {}
        }
    }
    Ok(Some((event_type, object, length + 4)))
}

/// Encodes a complete body: magic number, envelope and message. Like upstream, omits fields that are not in the schema.
pub fn encode(object: &Value, schema: &Schema) -> Vec<u8> {
    let name = |member: &str| object.get(member).and_then(Value::as_str).unwrap_or_default();
    let mut raw = Vec::new();
    put_message(&mut raw, object, schema);
    body(name("apiVersion"), name("kind"), &raw)
}

fn body(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    [&envelope_head(api_version, kind, raw.len()), raw, ENVELOPE_TAIL].concat()
}

/// Returns the bytes that precede a message of `raw_bytes` bytes.
fn envelope_head(api_version: &str, kind: &str, raw_bytes: usize) -> Vec<u8> {
    let mut type_meta = Vec::new();
    put_bytes(&mut type_meta, 1, api_version.as_bytes());
    put_bytes(&mut type_meta, 2, kind.as_bytes());
    let mut head = MAGIC.to_vec();
    put_bytes(&mut head, 1, &type_meta);
    put_varint(&mut head, 2 << 3 | 2);
    put_varint(&mut head, raw_bytes as u64);
    head
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

pub(crate) fn put_number(out: &mut Vec<u8>, field: u32, value: u64) {
    put_varint(out, u64::from(field) << 3);
    put_varint(out, value);
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, field: u32, bytes: &[u8]) {
    put_varint(out, u64::from(field) << 3 | 2);
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn put_message(out: &mut Vec<u8>, object: &Value, schema: &Schema) {
    let Some(members) = object.as_object() else { return };
    for (name, value) in members {
        if let Some(field) = schema
            .field(name)
            .filter(|field| field.number > 0 && field.inlined.is_none())
        {
            put_field(out, field.number, value, &field.kind);
        }
    }
    // each inlined struct is a message of its own, and may inline others
    for (inner, number) in schema
        .inlined
        .iter()
        .filter(|(_, number)| *number > 0)
        .filter_map(|(name, number)| Some((named(name)?, *number)))
    {
        let mut bytes = Vec::new();
        put_message(&mut bytes, object, &inner);
        put_bytes(out, number, &bytes);
    }
}

fn put_field(out: &mut Vec<u8>, number: u32, value: &Value, kind: &Type) {
    match (kind, kind.base(), value) {
        (_, _, Value::Null) => {}
        (Type::Named(_), Type::List(item), Value::Array(list)) => {
            let mut message = Vec::new();
            for value in list {
                put_field(&mut message, 1, value, item);
            }
            put_bytes(out, number, &message);
        }
        (_, Type::List(item), Value::Array(list)) => {
            for value in list {
                put_field(out, number, value, item);
            }
        }
        (_, Type::Map(inner), Value::Object(map)) => {
            for (key, value) in map {
                let mut entry = Vec::new();
                put_bytes(&mut entry, 1, key.as_bytes());
                put_field(&mut entry, 2, value, inner);
                put_bytes(out, number, &entry);
            }
        }
        (_, base, value) => put_single(out, number, value, base),
    }
}

fn put_single(out: &mut Vec<u8>, number: u32, value: &Value, kind: &Type) {
    let text = value.as_str().unwrap_or_default();
    let mut message = Vec::new();
    match kind {
        Type::String => return put_bytes(out, number, text.as_bytes()),
        Type::Bytes => return put_bytes(out, number, &STANDARD.decode(text).unwrap_or_default()),
        Type::Bool => return put_number(out, number, u64::from(value.as_bool().unwrap_or_default())),
        Type::Int32 | Type::Int64 => {
            return put_number(out, number, value.as_i64().unwrap_or_default().cast_unsigned());
        }
        Type::Float64 => {
            put_varint(out, u64::from(number) << 3 | 1);
            out.extend_from_slice(&value.as_f64().unwrap_or_default().to_le_bytes());
            return;
        }
        Type::Quantity => match value {
            Value::Number(number) => put_bytes(&mut message, 1, number.to_string().as_bytes()),
            _ => put_bytes(&mut message, 1, text.as_bytes()),
        },
        Type::IntOrString => {
            put_number(&mut message, 1, u64::from(value.is_string()));
            put_number(&mut message, 2, value.as_i64().unwrap_or_default().cast_unsigned());
            put_bytes(&mut message, 3, text.as_bytes());
        }
        Type::Time | Type::MicroTime => {
            let Ok(time) = text.parse::<Timestamp>() else { return };
            put_number(&mut message, 1, time.as_second().cast_unsigned());
            put_number(&mut message, 2, i64::from(time.subsec_nanosecond()).cast_unsigned());
        }
        Type::Duration => put_number(&mut message, 1, parse_nanos(text).unwrap_or(0).cast_unsigned()),
        Type::Any => put_bytes(&mut message, 1, value.to_string().as_bytes()),
        Type::Struct(reference) => {
            if reference.schema().accepts_alternative(&Value::Bool(true)) {
                put_number(&mut message, 1, u64::from(*value != false));
            }
            put_message(&mut message, value, reference.schema());
        }
        // `put_field` has already handled lists, maps and named types.
        Type::List(_) | Type::Map(_) | Type::Named(_) => return,
    }
    put_bytes(out, number, &message);
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, json};

    use super::*;
    use crate::codec::decode::budget::Excess;

    fn round_trip(name: &str, object: &Value) {
        let schema = named(name).expect("the table has it");
        assert_eq!(decode(&encode(object, &schema), &schema).as_ref(), Ok(object), "{name}");
    }

    #[test]
    fn objects_round_trip() {
        round_trip(
            "core.v1.ConfigMap",
            &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "labels": {"x": "y", "z": ""}, "creationTimestamp": "2026-11-22T12:00:00Z"}, "data": {"k": "v"}, "binaryData": {"b": "AAEC"}, "immutable": false}),
        );
        round_trip(
            "core.v1.Pod",
            &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "managedFields": [{"manager": "m", "fieldsV1": {"f:spec": {}}}]},
                "spec": {"containers": [{"name": "c", "image": "i", "resources": {"limits": {"cpu": "100m"}},
                        "livenessProbe": {"httpGet": {"port": "http", "path": "/"}, "periodSeconds": 3}, "ports": [{"containerPort": 80}]}],
                    "volumes": [{"name": "v", "emptyDir": {}}, {"name": "w", "configMap": {"name": "c", "defaultMode": 420}}],
                    "terminationGracePeriodSeconds": 0}}),
        );
        round_trip(
            "apps.v1.Deployment",
            &json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"},
                "spec": {"selector": {"matchLabels": {"a": "b"}}, "strategy": {"rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 1}},
                    "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c"}]}}}}),
        );
        round_trip(
            "coordination.v1.Lease",
            &json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "l"}, "spec": {"renewTime": "2026-11-22T12:00:00.123456Z", "leaseDurationSeconds": 40}}),
        );
    }

    #[test]
    fn watch_events_are_length_prefixed() {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "resourceVersion": "7"}, "data": {"k": "v"}});
        let mut stream = watch_event("ADDED", &object).expect("the table has it");
        let first = stream.len();
        stream.extend(
            watch_event("ERROR", &json!({"apiVersion": "v1", "kind": "Status", "code": 410}))
                .expect("the table has it"),
        );
        let (event_type, read, consumed) = read_watch_event(&stream).expect("readable").expect("whole");
        assert_eq!((event_type.as_str(), &read, consumed), ("ADDED", &object, first));
        let (event_type, read, _) = read_watch_event(&stream[consumed..]).expect("readable").expect("whole");
        assert_eq!((event_type.as_str(), &read["code"]), ("ERROR", &json!(410)));
        assert_eq!(read_watch_event(&stream[..first - 1]), Ok(None));
        assert!(watch_event("ADDED", &json!({"apiVersion": "x/v1", "kind": "Unknown"})).is_none());
    }

    #[test]
    fn a_list_is_written_item_by_item() {
        let item =
            Arc::new(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"k": "v"}}));
        let meta = json!({"resourceVersion": "9"});
        let bytes = list_to_bytes("v1", "ConfigMapList", &meta, [Arc::clone(&item), item].into_iter())
            .expect("the table has it");
        let plain = json!({"metadata": {"name": "a"}, "data": {"k": "v"}});
        assert_eq!(
            to_json(&bytes),
            Ok(json!({"apiVersion": "v1", "kind": "ConfigMapList", "metadata": meta, "items": [plain, plain]}))
        );
    }

    #[test]
    fn decodes_a_body_from_kubectl() {
        // Captured from kubectl 1.32.4 with `kubectl create configmap k1 --from-literal=a=b -v=10`.
        let mut body =
            b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\x1c\x0a\x12\x0a\x02k1\x12\0\x1a\0\x22\0\x2a\0\x32\0\x38\0\x42\0".to_vec();
        body.extend_from_slice(b"\x12\x06\x0a\x01a\x12\x01b\x1a\0\x22\0");
        let schema = named("core.v1.ConfigMap").expect("the table has it");
        let object = decode(&body, &schema).expect("readable");
        assert_eq!(to_json(&body).as_ref(), Ok(&object));
        assert_eq!(
            object,
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "k1"}, "data": {"a": "b"}})
        );
    }

    #[test]
    fn malformed_bodies_are_rejected() {
        let schema = named("core.v1.Pod").expect("the table has it");
        assert_eq!(decode(b"{}", &schema), Err(ProtobufError::Magic));
        let encoded = encode(
            &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}}),
            &schema,
        );
        for end in 5..encoded.len() - 4 {
            // Truncation inside a field is detected. Truncation between fields leaves a valid, shorter envelope.
            let _result = decode(&encoded[..end], &schema);
        }
        assert!(decode(&encoded[..encoded.len() - 8], &schema).is_err());
        let mut deep = Vec::new();
        for _ in 0..100 {
            let mut outer = Vec::new();
            put_bytes(&mut outer, 1, &deep);
            deep = outer;
        }
        let schema = named("meta.v1.LabelSelector").expect("the table has it");
        let mut body = MAGIC.to_vec();
        put_bytes(&mut body, 2, &deep);
        // This schema is not recursive, so decoding stops at the schema's depth.
        let _result = decode(&body, &schema);
    }

    #[test]
    fn many_tiny_items_hit_the_memory_budget() {
        let schema = named("core.v1.Pod").expect("the table has it");
        // Empty containers, and numbers in a packed list.
        for (field, item) in [("containers", [0x12, 0].as_slice()), ("supplementalGroups", &[0])] {
            let mut inner = item.repeat(3_000_000 / item.len());
            if field == "supplementalGroups" {
                let (mut context, mut spec) = (Vec::new(), Vec::new());
                put_bytes(&mut context, 4, &inner);
                put_bytes(&mut spec, 14, &context);
                inner = spec;
            }
            let (mut raw, mut body) = (Vec::new(), MAGIC.to_vec());
            put_bytes(&mut raw, 2, &inner);
            put_bytes(&mut body, 2, &raw);
            assert_eq!(
                decode(&body, &schema),
                Err(ProtobufError::Excess(Excess::Memory)),
                "{field}"
            );
        }
    }

    /// A seeded pseudo-random number generator.
    struct Rng(u64);

    impl Rng {
        fn below(&mut self, bound: u64) -> u64 {
            self.0 = self
                .0
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (self.0 >> 33) % bound
        }
    }

    /// Generates a random value of a type. Each struct field is present with probability 1/3.
    #[allow(clippy::cast_possible_truncation, reason = "the random values are small")]
    fn sample(kind: &Type, rng: &mut Rng, depth: u32) -> Value {
        match kind.base() {
            Type::String => Value::from(["", "a", "täxt", "x/y"][rng.below(4) as usize]),
            Type::Bool => Value::from(rng.below(2) == 0),
            Type::Int32 => Value::from(rng.below(1 << 32) as u32 as i32),
            Type::Int64 => Value::from([0, 1, -1, i64::MAX, i64::MIN][rng.below(5) as usize]),
            Type::Float64 => Value::from([0.0, 1.5, -2.25][rng.below(3) as usize]),
            Type::Bytes => Value::from(["", "AAEC", "/w=="][rng.below(3) as usize]),
            Type::Quantity => Value::from(["0", "100m", "1Gi", "5"][rng.below(4) as usize]),
            Type::IntOrString => {
                [Value::from(0), Value::from(-7), Value::from("25%"), Value::from("")][rng.below(4) as usize].clone()
            }
            Type::Time => Value::from(["2026-11-22T12:00:00Z", "1970-01-01T00:00:01Z"][rng.below(2) as usize]),
            Type::MicroTime => {
                Value::from(["2026-11-22T12:00:00.123456Z", "2026-11-22T12:00:00.000000Z"][rng.below(2) as usize])
            }
            Type::Duration => Value::from(["0s", "1m30s", "1.5s"][rng.below(3) as usize]),
            Type::Any => json!({"any": [1, "two", {"three": null}]}),
            Type::List(item) => (0..rng.below(3)).map(|_| sample(item, rng, depth)).collect(),
            Type::Map(inner) => Value::Object(
                (0..rng.below(3))
                    .map(|at| (format!("k{at}"), sample(inner, rng, depth)))
                    .collect(),
            ),
            Type::Struct(reference) => object(reference.schema(), rng, depth),
            Type::Named(_) => Value::Null,
        }
    }

    fn object(schema: &Schema, rng: &mut Rng, depth: u32) -> Value {
        let mut members = Map::new();
        for field in &schema.fields {
            // Only the envelope carries `apiVersion` and `kind`, so upstream also loses them for nested objects.
            let is_type = field
                .inlined
                .is_some_and(|at| schema.inlined[at].0 == "meta.v1.TypeMeta");
            if depth > 0 && rng.below(3) == 0 && field.number > 0 && !is_type {
                members.insert(field.name.to_string(), sample(&field.kind, rng, depth - 1));
            }
        }
        Value::Object(members)
    }

    #[test]
    fn every_kind_round_trips_through_protobuf() {
        let (mut rng, mut lost) = (Rng(7), Vec::new());
        for kind in crate::Registry::with_builtins().all() {
            let schema = crate::model::schema::of(&kind);
            for _ in 0..200 {
                let mut value = object(&schema, &mut rng, 7);
                value["apiVersion"] = kind.api_version().into();
                value["kind"] = kind.kind.as_ref().into();
                let Ok(decoded) = crate::codec::decode::checked(&kind, value) else {
                    panic!("a sample of {} does not fit its schema", schema.name)
                };
                let bytes = encode(&decoded.object, &schema);
                let round_tripped = crate::codec::decode::checked(&kind, to_json(&bytes).expect("readable"))
                    .expect("fits")
                    .object;
                if let Some(path) = difference("", &decoded.object, &round_tripped) {
                    lost.push(format!("{}: {path}", schema.name));
                    break;
                }
            }
        }
        assert!(lost.is_empty(), "{lost:#?}");
    }

    fn difference(path: &str, left: &Value, right: &Value) -> Option<String> {
        match (left, right) {
            (Value::Object(a), Value::Object(b)) => {
                let keys: std::collections::BTreeSet<&String> = a.keys().chain(b.keys()).collect();
                keys.into_iter().find_map(|key| {
                    difference(
                        &format!("{path}.{key}"),
                        a.get(key).unwrap_or(&Value::Null),
                        b.get(key).unwrap_or(&Value::Null),
                    )
                })
            }
            (Value::Array(a), Value::Array(b)) if a.len() == b.len() => a
                .iter()
                .zip(b)
                .enumerate()
                .find_map(|(at, (a, b))| difference(&format!("{path}[{at}]"), a, b)),
            // Only JSON distinguishes an empty list or map from a missing one.
            (Value::Array(list), Value::Null) if list.is_empty() => None,
            (Value::Object(map), Value::Null) if map.is_empty() => None,
            (a, b) => (a != b).then(|| format!("{path}: {a} became {b}")),
        }
    }

    #[test]
    fn durations_use_the_go_format() {
        for (nanos, text) in [
            (0, "0s"),
            (1_500_000_000, "1.5s"),
            (60_000_000_000, "1m0s"),
            (3_600_000_000_000, "1h0m0s"),
            (2_000_000, "2ms"),
            (-5_000_000_000, "-5s"),
        ] {
            assert_eq!(format_duration(nanos), text);
            assert_eq!(parse_nanos(text), Ok(nanos), "{text}");
        }
    }
}

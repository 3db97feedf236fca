//! Converts a protobuf message to JSON according to its schema.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Map, Number, Value};

use super::error::ProtobufError;
use super::format_duration;
use super::wire::{Reader, Wire};
use crate::codec::decode::budget::Budget;
use crate::codec::decode::{Unreadable, micro_time, time_text};
use crate::model::schema::{Field, Schema, Type, named};

pub(super) fn decode_string(bytes: &[u8], field: &str) -> Result<String, ProtobufError> {
    String::from_utf8(bytes.to_vec()).map_err(|_invalid| ProtobufError::Utf8(field.to_owned()))
}

pub(super) fn decode_message(
    bytes: &[u8],
    schema: &Schema,
    depth: u32,
    budget: &mut Budget,
) -> Result<Map<String, Value>, ProtobufError> {
    let mut object = Map::new();
    decode_fields(
        bytes,
        schema,
        &mut object,
        depth.checked_sub(1).ok_or(ProtobufError::Depth)?,
        budget,
    )?;
    for field in &schema.fields {
        // Go encodes the zero values of non-pointer fields in protobuf, but omits them from JSON if they are
        // `omitempty`.
        if field.omit_empty && !field.pointer && object.get(field.name.as_ref()).is_some_and(is_zero) {
            object.remove(field.name.as_ref());
        }
    }
    Ok(object)
}

/// Reads the fields of a message, or of a struct inlined into it, into the same JSON object.
fn decode_fields(
    bytes: &[u8],
    schema: &Schema,
    object: &mut Map<String, Value>,
    depth: u32,
    budget: &mut Budget,
) -> Result<(), ProtobufError> {
    let mut reader = Reader(bytes);
    while let Some((number, wire)) = reader.field()? {
        let field = schema
            .fields
            .iter()
            .find(|field| field.inlined.is_none() && u64::from(field.number) == number);
        if let Some(field) = field {
            decode_field(wire, field, object, depth, budget)?;
            continue;
        }
        let inner = schema
            .inlined
            .iter()
            .find(|(_, field_number)| u64::from(*field_number) == number && number > 0)
            .and_then(|(name, _)| named(name));
        if let (Some(inner), Wire::Bytes(bytes)) = (inner, wire) {
            decode_fields(
                bytes,
                &inner,
                object,
                depth.checked_sub(1).ok_or(ProtobufError::Depth)?,
                budget,
            )?;
        }
    }
    Ok(())
}

fn decode_field(
    wire: Wire<'_>,
    field: &Field,
    object: &mut Map<String, Value>,
    depth: u32,
    budget: &mut Budget,
) -> Result<(), ProtobufError> {
    let name = field.name.as_ref();
    if !object.contains_key(name) {
        budget.member(object.len(), name)?;
    }
    match (&field.kind, field.kind.base()) {
        // A named list type is encoded as a message with an `items` field.
        (Type::Named(_), Type::List(item)) => {
            let Wire::Bytes(bytes) = wire else {
                return Err(wire_type_error(name, &wire));
            };
            object.insert(name.to_owned(), decode_items(bytes, item, name, depth, budget)?);
        }
        (_, Type::List(item)) => {
            let entry = object
                .entry(name.to_owned())
                .or_insert_with(|| Value::Array(Vec::new()));
            if let Value::Array(list) = entry {
                match (wire, item.base()) {
                    // Repeated numbers may use the packed encoding.
                    (Wire::Bytes(bytes), Type::Int32 | Type::Int64 | Type::Bool) => {
                        let mut reader = Reader(bytes);
                        while !reader.0.is_empty() {
                            budget.item()?;
                            list.push(decode_single(
                                Wire::Varint(reader.varint()?),
                                item,
                                name,
                                depth,
                                budget,
                            )?);
                        }
                    }
                    (wire, _) => {
                        budget.item()?;
                        list.push(decode_single(wire, item, name, depth, budget)?);
                    }
                }
            }
        }
        (_, Type::Map(inner)) => {
            let Wire::Bytes(bytes) = wire else {
                return Err(wire_type_error(name, &wire));
            };
            let entry = object
                .entry(name.to_owned())
                .or_insert_with(|| Value::Object(Map::new()));
            let (mut key, mut content) = (String::new(), None);
            let mut reader = Reader(bytes);
            while let Some((number, wire)) = reader.field()? {
                match (number, wire) {
                    (1, Wire::Bytes(bytes)) => key = decode_string(bytes, name)?,
                    (2, wire) => content = Some(decode_single(wire, inner, name, depth, budget)?),
                    _ => {}
                }
            }
            if let Value::Object(map) = entry {
                budget.member(map.len(), &key)?;
                map.insert(key, content.unwrap_or_else(|| zero_value(inner)));
            }
        }
        _ => {
            let content = decode_single(wire, &field.kind, name, depth, budget)?;
            // An empty `Time` means that the field is unset.
            if !content.is_null() {
                object.insert(name.to_owned(), content);
            }
        }
    }
    Ok(())
}

fn wire_type_error(field: &str, wire: &Wire<'_>) -> ProtobufError {
    ProtobufError::WireType {
        field: field.to_owned(),
        wire: wire.number(),
    }
}

fn decode_items(
    bytes: &[u8],
    item: &Type,
    name: &str,
    depth: u32,
    budget: &mut Budget,
) -> Result<Value, ProtobufError> {
    let depth = depth.checked_sub(1).ok_or(ProtobufError::Depth)?;
    let mut list = Vec::new();
    let mut reader = Reader(bytes);
    while let Some((number, wire)) = reader.field()? {
        if number == 1 {
            budget.item()?;
            list.push(decode_single(wire, item, name, depth, budget)?);
        }
    }
    Ok(Value::Array(list))
}

/// Decodes one value that is neither a plain list nor a plain map.
fn decode_single(
    wire: Wire<'_>,
    kind: &Type,
    name: &str,
    depth: u32,
    budget: &mut Budget,
) -> Result<Value, ProtobufError> {
    if let (Type::Named(_), Type::List(item), Wire::Bytes(bytes)) = (kind, kind.base(), &wire) {
        return decode_items(bytes, item, name, depth, budget);
    }
    Ok(match (kind.base(), wire) {
        (Type::String, Wire::Bytes(bytes)) => Value::String(decode_string(bytes, name)?),
        (Type::Bytes, Wire::Bytes(bytes)) => Value::String(STANDARD.encode(bytes)),
        (Type::Bool, Wire::Varint(number)) => Value::Bool(number != 0),
        (Type::Int32 | Type::Int64, Wire::Varint(number)) => Value::from(number.cast_signed()),
        (Type::Float64, Wire::Fixed64(bytes)) => {
            Number::from_f64(f64::from_le_bytes(bytes)).map_or(Value::Null, Value::Number)
        }
        (Type::Quantity, Wire::Bytes(bytes)) => Value::String(first_text(bytes, 1, name)?),
        (Type::IntOrString, Wire::Bytes(bytes)) => int_or_string(bytes, name)?,
        (Type::Time, Wire::Bytes(bytes)) => {
            decode_time(bytes)?.map_or(Value::Null, |time| Value::String(time_text(time)))
        }
        (Type::MicroTime, Wire::Bytes(bytes)) => {
            decode_time(bytes)?.map_or(Value::Null, |time| Value::String(micro_time(time)))
        }
        (Type::Duration, Wire::Bytes(bytes)) => {
            Value::String(format_duration(last_varint(bytes, 1)?.unwrap_or(0).cast_signed()))
        }
        (Type::Any, Wire::Bytes(bytes)) => decode_raw_json(bytes, budget)?,
        // A `JSONSchemaPropsOrBool` with only `allows` and no schema.
        (Type::Struct(reference), Wire::Bytes([8, allows]))
            if reference.schema().accepts_alternative(&Value::Bool(true)) =>
        {
            Value::Bool(*allows != 0)
        }
        (Type::Struct(reference), Wire::Bytes(bytes)) => {
            Value::Object(decode_message(bytes, reference.schema(), depth, budget)?)
        }
        (_, wire) => return Err(wire_type_error(name, &wire)),
    })
}

/// Returns the last varint with field number `wanted` in a message.
fn last_varint(bytes: &[u8], wanted: u64) -> Result<Option<u64>, ProtobufError> {
    let mut found = None;
    let mut reader = Reader(bytes);
    while let Some((number, wire)) = reader.field()? {
        if let (true, Wire::Varint(value)) = (number == wanted, wire) {
            found = Some(value);
        }
    }
    Ok(found)
}

fn first_text(bytes: &[u8], wanted: u64, name: &str) -> Result<String, ProtobufError> {
    let mut reader = Reader(bytes);
    while let Some((number, wire)) = reader.field()? {
        if let (true, Wire::Bytes(bytes)) = (number == wanted, wire) {
            return decode_string(bytes, name);
        }
    }
    Ok(String::new())
}

/// Spec: apimachinery `intstr`: `type` (0 for integer, 1 for string), `intVal`, `strVal`.
fn int_or_string(bytes: &[u8], name: &str) -> Result<Value, ProtobufError> {
    Ok(if last_varint(bytes, 1)? == Some(1) {
        Value::String(first_text(bytes, 3, name)?)
    } else {
        Value::from(last_varint(bytes, 2)?.unwrap_or(0).cast_signed())
    })
}

/// Decodes `seconds` and `nanos`. Returns `None` for an empty message, which is Go's zero time.
fn decode_time(bytes: &[u8]) -> Result<Option<Timestamp>, ProtobufError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let seconds = last_varint(bytes, 1)?.unwrap_or(0).cast_signed();
    let nanos = i32::try_from(last_varint(bytes, 2)?.unwrap_or(0).cast_signed()).unwrap_or(0);
    Ok(Timestamp::new(seconds, nanos).ok())
}

/// Decodes `runtime.RawExtension`, `FieldsV1` and similar types, whose first field contains JSON.
fn decode_raw_json(bytes: &[u8], budget: &mut Budget) -> Result<Value, ProtobufError> {
    let mut reader = Reader(bytes);
    while let Some((number, wire)) = reader.field()? {
        if let (1, Wire::Bytes(text)) = (number, wire) {
            return Ok(parse_embedded_json(text, budget)?.unwrap_or(Value::Null));
        }
    }
    Ok(Value::Object(Map::new()))
}

/// Parses JSON embedded in a message. Returns `None` if it is not valid JSON.
pub(super) fn parse_embedded_json(text: &[u8], budget: &mut Budget) -> Result<Option<Value>, ProtobufError> {
    match crate::codec::decode::json_within(text, budget) {
        Ok((value, _)) => Ok(Some(value)),
        Err(Unreadable::Excess(excess)) => Err(ProtobufError::Excess(excess)),
        Err(Unreadable::Syntax(_)) => Ok(None),
    }
}

fn zero_value(kind: &Type) -> Value {
    match kind.base() {
        Type::Bool => Value::Bool(false),
        Type::Int32 | Type::Int64 | Type::IntOrString | Type::Float64 => Value::from(0),
        Type::List(_) => Value::Array(Vec::new()),
        Type::Map(_) | Type::Struct(_) | Type::Any => Value::Object(Map::new()),
        Type::Quantity => Value::from("0"),
        _ => Value::from(""),
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

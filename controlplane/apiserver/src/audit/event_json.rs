//! The JSON of an audit event in the result of a search.

use std::fmt;

use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

/// The nesting depth below which an event's values are replaced. A user's object may be nested almost as deeply as the
/// JSON parser allows, and it must not make a response that wraps it unreadable.
const DEPTH_MAX: usize = 112;
const TOO_DEEP: &str = "(nested too deeply, see the log file)";

/// One event. It is kept as text, which takes a fraction of the memory of a parsed value.
#[derive(Debug)]
pub struct EventJson(Box<str>);

/// Reads a value with at most this many levels.
#[derive(Clone, Copy)]
struct Levels(usize);

impl EventJson {
    /// Returns the JSON.
    pub fn get(&self) -> &str {
        &self.0
    }
}

impl Serialize for EventJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let value: Value = serde_json::from_str(&self.0).map_err(S::Error::custom)?;
        value.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for EventJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Levels(DEPTH_MAX).deserialize(deserializer)?.to_string().into()))
    }
}

impl<'de> DeserializeSeed<'de> for Levels {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self.0.checked_sub(1) {
            Some(below) => deserializer.deserialize_any(Self(below)),
            None => IgnoredAny::deserialize(deserializer).map(|_| TOO_DEEP.into()),
        }
    }
}

impl<'de> Visitor<'de> for Levels {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(self)? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some(name) = access.next_key()? {
            members.insert(name, access.next_value_seed(self)?);
        }
        Ok(members.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deeply_nested_event_does_not_make_the_others_unreadable() {
        let plain = r#"{"a":[null,true,-1,18446744073709551615,0.5,"\n"]}"#;
        let deep = format!(r#"{{"body":{}{},"verb":"create"}}"#, "[".repeat(500), "]".repeat(500));
        let events: Vec<EventJson> = serde_json::from_str(&format!("[{deep},{plain}]")).unwrap();
        let response: Value = serde_json::from_str(&serde_json::to_string(&events).unwrap()).unwrap();
        assert!(response[0]["verb"] == "create" && events[0].get().contains(TOO_DEEP));
        assert_eq!(response[1].to_string(), plain);
    }
}

//! Splits JSON text into the texts of its members and items, without building values.
//!
//! serde_json's `RawValue` does the same, but its cargo feature makes every `Value` parser in the program interpret a
//! certain map key. The keys of users' maps must be plain text, so that feature stays off.

use std::borrow::Cow;

use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};
use serde_json::{Deserializer, Error, Result};

/// The parts of the response to a list request.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListText<'a> {
    /// The JSON of `metadata`. It is empty if the list has none.
    pub metadata: &'a str,
    /// The JSON of each item.
    pub items: Vec<&'a str>,
}

/// The text that has not been read yet. serde_json validates each key and value, and this type the punctuation.
struct Reader<'a>(&'a str);

/// A member's name, which is borrowed unless it contains an escape sequence.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> ListText<'a> {
    /// Splits a list in one pass. Its items may be nested to any depth.
    ///
    /// # Errors
    /// Fails if `json` is not a JSON object, or if its `items` are neither an array nor null.
    pub fn split(json: &'a [u8]) -> Result<Self> {
        let mut list = Self::default();
        Reader::document(json, |name, reader| {
            match &*name {
                "metadata" => list.metadata = reader.value()?,
                "items" if reader.skip("null") => {}
                "items" => reader.sequence(["[", "]"], |reader| reader.value().map(|item| list.items.push(item)))?,
                _ => drop(reader.value()?),
            }
            Ok(())
        })?;
        Ok(list)
    }
}

/// Calls `visit` with the name and the JSON of each member of an object. The JSON is a slice of `json`.
///
/// # Errors
/// Fails if `json` is not a JSON object. The members before the error have been visited.
pub fn for_each_member<'a>(json: &'a [u8], mut visit: impl FnMut(Cow<'a, str>, &'a str)) -> Result<()> {
    Reader::document(json, |name, reader| reader.value().map(|text| visit(name, text)))
}

impl<'a> Reader<'a> {
    /// Reads a whole object. `member` must read one value.
    fn document(json: &'a [u8], mut member: impl FnMut(Cow<'a, str>, &mut Self) -> Result<()>) -> Result<()> {
        let mut reader = Self(str::from_utf8(json).map_err(Error::custom)?);
        reader.sequence(["{", "}"], |reader| {
            let Name(name) = reader.parse()?;
            reader.expect(":")?;
            member(name, reader)
        })?;
        reader.skip_whitespace();
        match reader.0 {
            "" => Ok(()),
            _ => Err(Error::custom("trailing characters")),
        }
    }

    fn sequence(&mut self, [open, close]: [&str; 2], mut element: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        self.expect(open)?;
        if self.skip(close) {
            return Ok(());
        }
        loop {
            element(self)?;
            if !self.skip(",") {
                return self.expect(close);
            }
        }
    }

    fn value(&mut self) -> Result<&'a str> {
        self.skip_whitespace();
        let start = self.0;
        self.parse::<IgnoredAny>()?;
        Ok(&start[..start.len() - self.0.len()])
    }

    fn parse<T: Deserialize<'a>>(&mut self) -> Result<T> {
        let mut values = Deserializer::from_str(self.0).into_iter();
        let value = values.next().ok_or_else(|| Error::custom("unexpected end of JSON"))??;
        self.0 = &self.0[values.byte_offset()..];
        Ok(value)
    }

    fn expect(&mut self, token: &str) -> Result<()> {
        let is_found = self.skip(token).then_some(());
        is_found.ok_or_else(|| Error::custom(format_args!("expected `{token}`")))
    }

    /// Reads `token` if it comes next, and returns whether it did.
    fn skip(&mut self, token: &str) -> bool {
        self.skip_whitespace();
        self.0.strip_prefix(token).map(|rest| self.0 = rest).is_some()
    }

    fn skip_whitespace(&mut self) {
        self.0 = self.0.trim_start_matches([' ', '\t', '\n', '\r']);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, Value};

    use super::*;

    const LIST: &str = r#" {"a\"ä" : -1.5e3,"items": [ {"items":["]"]} ,null,7],"metadata":{"k":"}"}, "z":true} "#;

    #[test]
    fn a_list_is_split_into_its_items() {
        let list = ListText::split(LIST.as_bytes()).unwrap();
        assert_eq!(list.metadata, r#"{"k":"}"}"#);
        assert_eq!(list.items, [r#"{"items":["]"]}"#, "null", "7"]);
        for empty in ["{}", r#"{"items":null}"#, r#"{"items":[ ]}"#] {
            assert_eq!(ListText::split(empty.as_bytes()).unwrap(), ListText::default());
        }
        let deep = "[".repeat(1000) + &"]".repeat(1000);
        let list = format!(r#"{{"items":[{deep},1]}}"#);
        assert_eq!(ListText::split(list.as_bytes()).unwrap().items, [&*deep, "1"]);
    }

    #[test]
    fn the_members_agree_with_serde_json_after_any_damage_to_one_byte() {
        for at in 0..LIST.len() {
            for replacement in ["", ",", ":", "\"", "}", "]", "{", "\\", "1", " ", "\x0c"] {
                let json = [
                    &LIST.as_bytes()[..at],
                    replacement.as_bytes(),
                    &LIST.as_bytes()[at + 1..],
                ]
                .concat();
                let mut members = Map::<String, Value>::new();
                let outcome = for_each_member(&json, |name, text| {
                    members.insert(name.into_owned(), serde_json::from_str(text).unwrap());
                });
                let expected = serde_json::from_slice(&json).ok();
                assert_eq!(outcome.ok().map(|()| members), expected, "{}", json.escape_ascii());
            }
        }
    }
}

//! Encodes a JSON value in a negotiated media type.

use bytes::Bytes;
use serde_json::Value;
use trierarch_api::protobuf;

use crate::message::negotiate::{Encoding, ResponseFormat};

/// Encodes a value as compact JSON.
pub fn to_bytes(value: &Value) -> Bytes {
    Bytes::from(serde_json::to_vec(value).unwrap_or_default())
}

/// Encodes a value in the negotiated encoding.
pub fn write(value: &Value, format: ResponseFormat) -> Bytes {
    match format.encoding {
        // JSON is also YAML, and quotes every string.
        Encoding::Yaml if has_reserved_word(value) => Bytes::from(format!("{value:#}\n")),
        Encoding::Yaml => Bytes::from(serde_yaml::to_string(value).unwrap_or_default()),
        Encoding::Json if format.pretty => {
            let mut out = serde_json::to_vec_pretty(value).unwrap_or_default();
            out.push(b'\n');
            Bytes::from(out)
        }
        Encoding::Json => to_bytes(value),
        // negotiation chooses protobuf only for kinds that support it
        Encoding::Protobuf => Bytes::from(protobuf::to_bytes(value).unwrap_or_default()),
    }
}

/// Returns whether a value has a key or string that the YAML writer leaves unquoted, although the YAML 1.1 parsers of
/// Kubernetes' clients take it for a merge key or a boolean.
fn has_reserved_word(value: &Value) -> bool {
    let is_reserved = |text: &str| {
        let words = ["<<", "y", "n", "yes", "no", "on", "off"];
        words.iter().any(|word| text.eq_ignore_ascii_case(word))
    };
    match value {
        Value::String(text) => is_reserved(text),
        Value::Array(items) => items.iter().any(has_reserved_word),
        Value::Object(members) => members
            .iter()
            .any(|(key, member)| is_reserved(key) || has_reserved_word(member)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::message::negotiate::Form;

    #[test]
    fn a_yaml_response_keeps_keys_and_strings_as_text() {
        let format = ResponseFormat {
            encoding: Encoding::Yaml,
            form: Form::Object,
            pretty: false,
        };
        for text in ["plain", "<<", "on", "No", "y", "true", "~", "!tag", "1"] {
            for value in [json!({"data": {text: "x"}}), json!({"args": [text]})] {
                let read = trierarch_api::decode::parse_yaml(&write(&value, format), "");
                assert_eq!(read.unwrap(), value);
            }
        }
    }
}

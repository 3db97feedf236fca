//! Decodes a request body into an object of the requested kind.

use std::io;

use serde_json::Value;
use trierarch_api::merge::strategic;
use trierarch_api::{ApiError, Kind, Path, Problems, decode, protobuf, schema};

use crate::authenticate::Headers as _;
// These items were released under these paths.
#[doc(hidden)]
pub use crate::limits::request_body::BODY_BYTES_MAX;
use crate::message::call::ApiRequest;
use crate::message::negotiate::{self, BodyEncoding};
use crate::pipeline::Ctx;
pub use crate::pipeline::convert::{convert, finish};
pub use crate::pipeline::metadata::record_manager;
pub use crate::pipeline::validate::{validate_metadata, validate_metadata as validate};

/// How much of an invalid patched object an error shows. A small patch can produce a large object, and the error
/// contains it twice, escaped.
const SHOWN_BYTES_MAX: usize = 8 * 1024;

/// Decodes the object in a request body. Unknown fields are handled as `fieldValidation` specifies.
///
/// # Errors
/// Returns 400 for an invalid body and 415 for an unsupported media type.
pub fn body(ctx: &Ctx, kind: &Kind, call: &ApiRequest) -> Result<Value, ApiError> {
    let (value, warnings) = match negotiate::body_encoding(call.headers.get("content-type"))? {
        BodyEncoding::Json => decode::object(kind, &call.body, ctx.validation)?,
        BodyEncoding::Yaml => decode::object_of_yaml(kind, &call.body, ctx.validation)?,
        BodyEncoding::Protobuf => {
            let value = protobuf::to_json(&call.body)
                .map_err(|error| error.refuse(|why| decode::unrecognized(kind, &call.body, why)))?;
            decode::object_of_value(kind, &call.body, value, ctx.validation)?
        }
    };
    for warning in warnings {
        ctx.warn(warning);
    }
    ctx.audit_notes.object(&value);
    Ok(value)
}

/// Applies the checks of [`body`] to the result of a patch.
///
/// # Errors
/// Returns 422 if the patched object is invalid.
pub fn patched(ctx: &Ctx, kind: &Kind, value: Value) -> Result<Value, ApiError> {
    check_patched(ctx, kind, value, str::to_owned)
}

/// Implements [`patched`]. `explain` turns the decoder's message into the one for the client.
fn check_patched(ctx: &Ctx, kind: &Kind, value: Value, explain: fn(&str) -> String) -> Result<Value, ApiError> {
    let patched_json = truncated_json(&value);
    let to_patch_error = |error: ApiError| {
        let why = error
            .message
            .split_once(": ")
            .map_or(error.message.as_str(), |(_, why)| why);
        let mut problems = Problems::default();
        problems.invalid(&Path::new("patch"), patched_json.as_str(), explain(why));
        // Upstream's error names neither the kind nor the object.
        let unnamed_kind = Kind::cluster("", "", "", "", "");
        ApiError::invalid(&unnamed_kind, "", &problems)
    };
    let (value, warnings) = decode::checked(kind, value)
        .and_then(|decoded| decoded.finish(kind, ctx.validation))
        .map_err(to_patch_error)?;
    for warning in warnings {
        ctx.warn(warning);
    }
    Ok(value)
}

/// Like [`patched`], for a patch that can be applied twice. The result is serialized for the error message only if it
/// is rejected.
pub(crate) fn patched_by(
    ctx: &Ctx,
    kind: &Kind,
    old: &Value,
    patch: impl Fn(&Value) -> Result<Value, ApiError>,
) -> Result<Value, ApiError> {
    check_change(ctx, kind, old, patch, str::to_owned)
}

/// Like [`patched_by`], for a strategic merge patch. As in Kubernetes, its `kind` and `apiVersion` are disregarded:
/// Ansible sends those of the workload to `scale`.
pub(crate) fn patched_strategically(ctx: &Ctx, kind: &Kind, old: &Value, patch: &Value) -> Result<Value, ApiError> {
    let apply = |old: &Value| {
        let mut new = strategic::apply(&schema::of(kind), old, patch)?;
        for name in ["apiVersion", "kind"] {
            if let Some(stated) = new.get_mut(name).filter(|stated| stated.is_string()) {
                stated.clone_from(&old[name]);
            }
        }
        Ok(new)
    };
    check_change(ctx, kind, old, apply, explain_strategic_mismatch)
}

/// Starts the message for a value that should be a map or a list with Kubernetes' words, which name no field.
fn explain_strategic_mismatch(why: &str) -> String {
    let found = why
        .strip_prefix("json: cannot unmarshal ")
        .and_then(|rest| rest.split(' ').next());
    let found = match found {
        Some("array") => "slice",
        Some("object") => "map",
        Some(other) => other,
        None => return why.to_owned(),
    };

    match why.rsplit_once(" of type ") {
        Some((_, wanted)) if wanted.starts_with("map[") => format!("cannot restore map from {found}: {why}"),
        Some((_, wanted)) if wanted.starts_with("[]") => format!("cannot restore slice from {found}: {why}"),
        _ => why.to_owned(),
    }
}

fn check_change(
    ctx: &Ctx,
    kind: &Kind,
    old: &Value,
    patch: impl Fn(&Value) -> Result<Value, ApiError>,
    explain: fn(&str) -> String,
) -> Result<Value, ApiError> {
    match decode::checked_change(kind, patch(old)?, old).and_then(|decoded| decoded.finish(kind, ctx.validation)) {
        Ok((value, warnings)) => {
            warnings.into_iter().for_each(|warning| ctx.warn(warning));
            Ok(value)
        }
        Err(_told_below) => check_patched(ctx, kind, patch(old)?, explain),
    }
}

/// Returns the start of a value's JSON, without serializing the rest.
fn truncated_json(value: &Value) -> String {
    struct LimitedWriter(Vec<u8>);
    impl io::Write for LimitedWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = bytes.len().min(SHOWN_BYTES_MAX - self.0.len());
            self.0.extend_from_slice(&bytes[..taken]);
            // The caller treats a write of zero bytes as an error and stops.
            Ok(taken)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut writer = LimitedWriter(Vec::with_capacity(512));
    let is_complete = serde_json::to_writer(&mut writer, value).is_ok();
    // The limit may fall in the middle of a character.
    let length = std::str::from_utf8(&writer.0).map_or_else(|error| error.valid_up_to(), str::len);
    writer.0.truncate(length);
    let json_text = String::from_utf8(writer.0).unwrap_or_default();
    if is_complete { json_text } else { json_text + " ..." }
}

/// Decodes the request body as JSON without checking it against a kind.
///
/// # Errors
/// Returns 400 for an invalid body, 413 for one that is too large and 415 for an unsupported media type.
pub fn any_body(call: &ApiRequest) -> Result<Value, ApiError> {
    let body = match negotiate::body_encoding(call.headers.get("content-type"))? {
        BodyEncoding::Json => decode::parse(&call.body).map(|(value, _)| value),
        BodyEncoding::Yaml => decode::parse_yaml(&call.body, ""),
        BodyEncoding::Protobuf => {
            protobuf::to_json(&call.body).map_err(|error| error.refuse(|why| ApiError::bad_request(why)))
        }
    };
    require_object(body?)
}

/// Refuses arrays and scalars, because handlers set fields of the body. `null` counts as an empty object, as in Go.
fn require_object(body: Value) -> Result<Value, ApiError> {
    match body {
        Value::Object(_) | Value::Null => Ok(body),
        _ => Err(ApiError::bad_request("the request body must be an object")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn large_objects_are_truncated_in_errors() {
        let small = json!({"a": ["ä", 1, null]});
        assert_eq!(truncated_json(&small), small.to_string());
        let large = truncated_json(&json!("ä".repeat(SHOWN_BYTES_MAX)));
        // The leading quotation mark makes the limit fall in the middle of a character.
        assert_eq!(large, format!("\"{} ...", "ä".repeat(SHOWN_BYTES_MAX / 2 - 1)));
    }

    #[test]
    fn a_body_that_is_not_an_object_is_refused() {
        for body in [json!([]), json!("text"), json!(1), json!(true)] {
            assert!(require_object(body).is_err());
        }
        assert!(require_object(json!({})).is_ok() && require_object(json!(null)).is_ok());
    }
}

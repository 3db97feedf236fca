//! Handles the four patch types: JSON Patch, JSON Merge Patch, strategic merge patch and server-side apply.

use std::sync::Arc;

use serde_json::Value;
use trierarch_api::merge::apply::{self, Writer};
use trierarch_api::merge::json;
use trierarch_api::{ApiError, FieldValidation, Kind, Path, Problems, Reason, Subresource};

use crate::authenticate::Headers as _;
use crate::handlers::write::{Source, Target, object_namespace, update};
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::message::negotiate;
use crate::pipeline::{Ctx, decode, encode, invalid_options, metadata};

/// A patch's media type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// JSON Patch (RFC 6902).
    Json,
    /// JSON Merge Patch (RFC 7386).
    Merge,
    /// Strategic merge patch, which uses the schema's merge keys.
    Strategic,
    /// Server-side apply.
    Apply,
}

impl Type {
    /// Refuses a strategic merge patch of a custom resource, whose schema has no merge keys.
    pub(crate) fn check_supported(self, kind: &Kind) -> Result<(), ApiError> {
        if self != Self::Strategic || kind.custom.is_none() {
            return Ok(());
        }
        let accepted = "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";
        let why =
            format!("the body of the request was in an unknown format - accepted media types include: {accepted}");
        Err(ApiError::new(Reason::UnsupportedMediaType, why))
    }

    /// Parses a `Content-Type`.
    ///
    /// # Errors
    /// Returns 415 if it is not a patch media type.
    pub fn parse(content_type: &str) -> Result<Self, ApiError> {
        match negotiate::media_type(content_type) {
            "application/json-patch+json" => Ok(Self::Json),
            "application/merge-patch+json" => Ok(Self::Merge),
            "application/strategic-merge-patch+json" => Ok(Self::Strategic),
            "application/apply-patch+yaml" => Ok(Self::Apply),
            _ => Err(ApiError::new(
                Reason::UnsupportedMediaType,
                "415: Unsupported Media Type",
            )),
        }
    }
}

/// Handles `PATCH`.
pub(crate) async fn request(
    authorized: &AuthorizedRequest<'_>,
    kind: &Arc<Kind>,
    sub: Option<Subresource>,
) -> Result<ApiResponse, ApiError> {
    let format = authorized.choose(true)?;
    let ctx = authorized.ctx()?;
    let info = authorized.info;
    let content_type = patch_type(authorized, &ctx)?;
    let namespace = object_namespace(kind, &info.namespace);
    let change = change(
        &ctx,
        kind,
        content_type,
        sub,
        &authorized.call.body,
        namespace,
        &info.name,
    )?;
    let target = Target {
        kind,
        namespace,
        name: &info.name,
        sub,
    };
    let source = if content_type == Type::Apply {
        Source::Applied(&change)
    } else {
        Source::From(&change)
    };
    let updated = update(authorized.server, &ctx, &target, source).await?;
    Ok(encode::write_response(
        if updated.created { 201 } else { 200 },
        &updated.object,
        kind,
        format,
        &ctx,
    ))
}

/// Returns the patch type, after checking that the request's options are valid for it.
///
/// # Errors
/// Returns 415 for an unknown patch type, or 422 for invalid options.
pub(crate) fn patch_type(authorized: &AuthorizedRequest<'_>, ctx: &Ctx) -> Result<Type, ApiError> {
    let parsed_type = Type::parse(authorized.call.headers.get("content-type").unwrap_or_default())?;
    let mut problems = Problems::default();
    if parsed_type == Type::Apply && authorized.options.text("fieldManager").is_empty() {
        problems.required(&Path::new("fieldManager"), "is required for apply patch");
    }
    if parsed_type != Type::Apply && ctx.force {
        problems.forbidden(&Path::new("force"), "may not be specified for non-apply patch");
    }
    if !problems.is_empty() {
        return Err(invalid_options("patch", &problems));
    }
    Ok(parsed_type)
}

/// Parses the configuration of a server-side apply.
///
/// # Errors
/// Returns 400 if the body is invalid, or 413 if it is too large.
pub(crate) fn config(ctx: &Ctx, body: &[u8]) -> Result<Value, ApiError> {
    let (config, duplicates) =
        trierarch_api::decode::parse_yaml_strictly(body, "error decoding patch: error converting YAML to JSON: ")?;
    match ctx.validation {
        FieldValidation::Strict if !duplicates.is_empty() => {
            let why = format!(
                "error strict decoding patch: error converting YAML to JSON: yaml: unmarshal errors:\n  {}",
                duplicates.join("\n  ")
            );
            return Err(ApiError::bad_request(why));
        }
        FieldValidation::Warn => duplicates.into_iter().for_each(|text| ctx.warn(text)),
        _ => {}
    }
    Ok(config)
}

/// Parses a patch and returns a function that applies it to an object.
///
/// # Errors
/// Returns 400 if the patch cannot be parsed, or 415 for a strategic merge patch of a custom resource.
pub fn change<'a>(
    ctx: &'a Ctx,
    kind: &'a Arc<Kind>,
    patch_type: Type,
    sub: Option<Subresource>,
    body: &'a [u8],
    namespace: &'a str,
    name: &'a str,
) -> Result<impl Fn(Option<&Value>) -> Result<Value, ApiError> + Send + Sync + 'a, ApiError> {
    patch_type.check_supported(kind)?;
    let parsed = match patch_type {
        Type::Json => Value::Null,
        Type::Merge | Type::Strategic => {
            let (patch, duplicates) = json::read(body)?;
            if !patch.is_object() {
                let found = trierarch_api::decode::json_type(&patch);
                let why = format!("json: cannot unmarshal {found} into Go value of type map[string]interface {{}}");
                let prefix = if patch_type == Type::Merge {
                    "error decoding patch: "
                } else {
                    ""
                };
                return Err(ApiError::bad_request(format!("{prefix}{why}")));
            }
            if ctx.validation == FieldValidation::Warn {
                duplicates.into_iter().for_each(|duplicate| ctx.warn(duplicate));
            } else if ctx.validation == FieldValidation::Strict && !duplicates.is_empty() {
                return Err(ApiError::bad_request(trierarch_api::decode::strict_error(&duplicates)));
            }
            patch
        }
        Type::Apply => config(ctx, body)?,
    };
    Ok(move |old: Option<&Value>| match patch_type {
        Type::Json => decode::patched_by(ctx, kind, require_existing(old)?, |old| json::patch(old, body)),
        Type::Merge => decode::patched_by(ctx, kind, require_existing(old)?, |old| {
            let mut value = old.clone();
            json::merge(&mut value, &parsed);
            Ok(value)
        }),
        Type::Strategic => decode::patched_strategically(ctx, kind, require_existing(old)?, &parsed),
        Type::Apply => {
            let writer = Writer {
                manager: &ctx.field_manager,
                subresource: sub.map_or("", Subresource::as_str),
                now: ctx.now,
            };
            let mut applied = apply::apply(kind, old, &parsed, &writer, ctx.force)
                .map_err(|error| trierarch_api::decode::explain_yaml_rejection(body, error))?;
            fill_name_and_namespace(kind, &mut applied, namespace, name);
            Ok(applied)
        }
    })
}

/// Fills in the name and namespace from the path, because an apply configuration may omit them.
fn fill_name_and_namespace(kind: &Kind, object: &mut Value, namespace: &str, name: &str) {
    let metadata = metadata::of(object);
    if kind.namespaced_scope() && !metadata.contains_key("namespace") {
        metadata.insert("namespace".to_owned(), namespace.into());
    }
    if !metadata.contains_key("name") {
        metadata.insert("name".to_owned(), name.into());
    }
}

fn require_existing(old: Option<&Value>) -> Result<&Value, ApiError> {
    old.ok_or_else(|| ApiError::internal("cannot patch an object that does not exist"))
}

//! The `scale` subresource: the replica count of any workload in a common format (`Spec:` autoscaling/v1 Scale).

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::managed_fields::{self, Model, scale as managers};
use trierarch_api::merge::apply::{self, Writer};
use trierarch_api::merge::field_set::FieldSet;
use trierarch_api::merge::json as json_merge;
use trierarch_api::{ApiError, Kind, Object, Path, Problems, schema};

use crate::handlers::get;
use crate::handlers::patch::{self, Type};
use crate::handlers::write::{Source, Target, update};
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::pipeline::scale::{of as scale_of, scale_kind, with_replicas};
use crate::pipeline::{Ctx, decode, metadata};

/// Handles `GET`, `PUT` and `PATCH` of `scale`.
pub(crate) async fn request(authorized: &AuthorizedRequest<'_>, kind: &Arc<Kind>) -> Result<ApiResponse, ApiError> {
    let format = authorized.choose(false)?;
    let info = authorized.info;
    if info.verb == "get" {
        let object = get::object(authorized, kind).await?;
        return Ok(ApiResponse::document(200, &scale_of(kind, &object.value()), format));
    }
    let ctx = authorized.ctx()?;
    let object = if info.verb == "update" {
        let scale = decode::body(&ctx, &scale_kind(), authorized.call)?;
        put(
            authorized.server,
            &ctx,
            kind,
            &info.namespace,
            &info.name,
            &Change::To(&move |_| Ok(scale.clone())),
        )
        .await?
    } else {
        let patch_type = patch::patch_type(authorized, &ctx)?;
        patch_type.check_supported(kind)?;
        let body = authorized.call.body.clone();
        if patch_type == Type::Apply {
            let config = patch::config(&ctx, &body)?;
            put(
                authorized.server,
                &ctx,
                kind,
                &info.namespace,
                &info.name,
                &Change::Applied(&config),
            )
            .await?
        } else {
            let change = |scale: &Value| {
                if patch_type == Type::Json {
                    return decode::patched(&ctx, &scale_kind(), json_merge::patch(scale, &body)?);
                }
                let (patch, _) = json_merge::read(&body)?;
                if patch_type == Type::Strategic && patch.is_object() {
                    return decode::patched_strategically(&ctx, &scale_kind(), scale, &patch);
                }
                let mut scale = scale.clone();
                json_merge::merge(&mut scale, &patch);
                decode::patched(&ctx, &scale_kind(), scale)
            };
            put(
                authorized.server,
                &ctx,
                kind,
                &info.namespace,
                &info.name,
                &Change::To(&change),
            )
            .await?
        }
    };
    Ok(ApiResponse::document(200, &scale_of(kind, &object.value()), format))
}

/// A change to a Scale.
pub enum Change<'a> {
    /// A function that computes the new Scale from the current one.
    To(&'a (dyn Fn(&Value) -> Result<Value, ApiError> + Send + Sync)),
    /// A server-side apply of this configuration.
    Applied(&'a Value),
}

/// Updates an object through its Scale.
///
/// # Errors
/// Returns the same errors as an ordinary update.
pub async fn put(
    server: &crate::ApiServer,
    ctx: &Ctx,
    kind: &Arc<Kind>,
    namespace: &str,
    name: &str,
    change: &Change<'_>,
) -> Result<Arc<Object>, ApiError> {
    let apply = |old: Option<&Value>| {
        let old = old.ok_or_else(|| ApiError::not_found(&kind.group_resource(), name))?;
        let scale = changed_scale(ctx, kind, old, change)?;
        let body_name = scale["metadata"]["name"].as_str().unwrap_or_default();
        if !body_name.is_empty() && body_name != name {
            return Err(ApiError::bad_request(format!(
                "the name of the object ({body_name}) does not match the name on the URL ({name})"
            )));
        }
        let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
        if replicas < 0 {
            let mut problems = Problems::default();
            problems.invalid(
                &Path::new("spec").child("replicas"),
                replicas,
                "must be greater than or equal to 0",
            );
            return Err(ApiError::invalid(&scale_kind(), name, &problems));
        }
        let mut new = with_replicas(kind, old, &scale);
        for field in ["resourceVersion", "uid"] {
            if let Some(precondition) = scale["metadata"][field].as_str().filter(|text| !text.is_empty()) {
                new["metadata"][field] = json!(precondition);
            }
        }
        let managers = managers::to_parent_at(
            old["metadata"].get("managedFields"),
            scale["metadata"].get("managedFields"),
            &kind.api_version(),
            &kind.scale_paths()[0],
        );
        match managers {
            Some(list) => metadata::of(&mut new).insert("managedFields".to_owned(), list),
            None => metadata::of(&mut new).remove("managedFields"),
        };
        Ok(new)
    };
    let target = Target {
        kind,
        namespace,
        name,
        sub: None,
    };
    Ok(update(server, ctx, &target, Source::Applied(&apply)).await?.object)
}

/// Returns the new Scale of an object, including the `managedFields` for its replica count.
fn changed_scale(ctx: &Ctx, kind: &Kind, parent: &Value, change: &Change<'_>) -> Result<Value, ApiError> {
    let schema =
        schema::named("autoscaling.v1.Scale").ok_or_else(|| ApiError::internal("the schema for Scale is missing"))?;
    let model = Model {
        schema: &schema,
        api_version: managers::API_VERSION,
        kind: "Scale",
        reset: FieldSet::default(),
    };
    let writer = Writer {
        manager: &ctx.field_manager,
        subresource: "scale",
        now: ctx.now,
    };
    let mut old = scale_of(kind, parent);
    if let Some(list) = managers::of_parent_at(
        parent["metadata"].get("managedFields"),
        &kind.api_version(),
        &kind.scale_paths()[0],
    ) {
        metadata::of(&mut old).insert("managedFields".to_owned(), list);
    }
    let normalize = |mut scale: Value| {
        trierarch_api::decode::typed(&schema, &mut scale, &mut Vec::new()).map_err(|why| {
            ApiError::bad_request(format!("Scale in version \"v1\" cannot be handled as a Scale: {why}"))
        })?;
        Ok::<Value, ApiError>(scale)
    };
    match change {
        Change::To(change) => {
            let mut new = normalize(change(&old)?)?;
            managed_fields::track(&model, Some(&old), &mut new, &writer);
            Ok(new)
        }
        Change::Applied(config) => normalize(apply::to(&model, Some(&old), config, &writer, ctx.force)?),
    }
}

/// Returns the Scale of an object.
pub fn of(object: &Object) -> Value {
    scale_of(&object.kind, &object.value())
}

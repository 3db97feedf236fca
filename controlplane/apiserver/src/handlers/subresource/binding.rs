//! The `binding` subresource, which assigns a pod to a node exactly once.

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::resources::PODS;
use trierarch_api::{
    ApiError, GroupResource, IndexTerm, Object, ObjectKey, Subresource, decode as schema_decode, names, object,
};

use crate::apiserver::ApiServer;
use crate::handlers::write::{Source, Target, update};
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::pipeline::commit::{Expect, ExtraTxnOps, Handling, Outcome, Put, STORED_BYTES_MAX};
use crate::pipeline::{Ctx, decode, metadata};
use crate::storage::view::object_of;

/// Handles `POST` of `pods/NAME/binding`.
pub(crate) async fn request(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    let binding = body(authorized)?;
    if metadata::text(&binding, "name") != authorized.info.name {
        return Err(ApiError::bad_request(
            "name in URL does not match name in Binding object",
        ));
    }
    bind_and_respond(authorized, &authorized.info.name, &binding).await
}

/// Handles `POST` of the legacy `bindings` resource.
pub(crate) async fn legacy(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    let binding = body(authorized)?;
    let name = metadata::text(&binding, "name").to_owned();
    bind_and_respond(authorized, &name, &binding).await
}

fn body(authorized: &AuthorizedRequest<'_>) -> Result<Value, ApiError> {
    let value = decode::any_body(authorized.call)?;
    schema_decode::named("core.v1.Binding", &crate::pipeline::encode::to_bytes(&value))
}

async fn bind_and_respond(
    authorized: &AuthorizedRequest<'_>,
    name: &str,
    binding: &Value,
) -> Result<ApiResponse, ApiError> {
    let ctx = authorized.ctx()?;
    bind(authorized.server, &ctx, &authorized.info.namespace, name, binding).await?;
    let success = json!({ "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201 });
    Ok(ApiResponse::document(201, &success, authorized.choose(false)?))
}

/// Binds a pod to the node that a Binding names.
///
/// # Errors
/// Returns 404 if the pod does not exist, 409 if it already has a node, is being deleted or has scheduling gates, 400
/// if the target is not a Node, and 422 if the target has no valid name.
pub async fn bind(
    server: &ApiServer,
    ctx: &Ctx,
    namespace: &str,
    name: &str,
    binding: &Value,
) -> Result<Arc<Object>, ApiError> {
    let target_kind = binding["target"]["kind"].as_str().unwrap_or_default();
    let node = binding["target"]["name"].as_str().unwrap_or_default().to_owned();
    if !target_kind.is_empty() && target_kind != "Node" {
        return Err(ApiError::bad_request(format!(
            "Binding \"\" is invalid: target.kind: Unsupported value: {target_kind:?}: supported values: \"Node\", \"<empty>\""
        )));
    }
    if node.is_empty() {
        return Err(ApiError::new(
            trierarch_api::Reason::Invalid,
            format!("Binding {name:?} is invalid: target.name: Required value"),
        ));
    }
    if let Some(why) = names::dns_subdomain(&node).first() {
        return Err(ApiError::new(
            trierarch_api::Reason::Invalid,
            format!("Binding {name:?} is invalid: target.name: Invalid value: {node:?}: {why}"),
        ));
    }
    let kind = server
        .registry
        .by_resource("", "v1", "pods")
        .ok_or_else(ApiError::no_such_path)?;
    let now = ctx.now.to_string();
    let annotations = binding["metadata"]["annotations"].clone();
    let expected_uid = metadata::text(binding, "uid").to_owned();
    let expected_version = metadata::text(binding, "resourceVersion").to_owned();
    let change = |old: Option<&Value>| {
        let old = old.ok_or_else(|| ApiError::not_found(&PODS, name))?;
        let conflict = |why: &str| ApiError::conflict(&GroupResource::new("", "pods/binding"), name, why);
        if !metadata::text(old, "deletionTimestamp").is_empty() {
            return Err(conflict(&format!(
                "pod {name} is being deleted, cannot be assigned to a host"
            )));
        }
        if let Some(current_node) = old["spec"]["nodeName"].as_str().filter(|held| !held.is_empty()) {
            return Err(conflict(&format!(
                "pod {name} is already assigned to node {current_node:?}"
            )));
        }
        if old["spec"]["schedulingGates"]
            .as_array()
            .is_some_and(|gates| !gates.is_empty())
        {
            return Err(conflict(&format!("pod {name} has non-empty .spec.schedulingGates")));
        }
        let mut new = old.clone();
        if !expected_uid.is_empty() {
            new["metadata"]["uid"] = json!(expected_uid);
        }
        if !expected_version.is_empty() {
            new["metadata"]["resourceVersion"] = json!(expected_version);
        }
        new["spec"]["nodeName"] = json!(node);
        for (key, value) in annotations.as_object().into_iter().flatten() {
            new["metadata"]["annotations"][key] = value.clone();
        }
        object::set_scheduled(&mut new["status"], &now);
        Ok(new)
    };
    let target = Target {
        kind: &kind,
        namespace,
        name,
        sub: Some(Subresource::Binding),
    };
    Ok(update(server, ctx, &target, Source::From(&change)).await?.object)
}

/// A fast path of [`bind`] for this master's scheduler. It skips the update pipeline, none of whose steps affects the
/// common case, and falls back to [`bind`] otherwise.
pub(crate) async fn assign(
    server: &ApiServer,
    ctx: &Ctx,
    namespace: &str,
    name: &str,
    uid: &str,
    node: &str,
) -> Result<Arc<Object>, ApiError> {
    let key = ObjectKey::bytes_of(&PODS, namespace, name);
    if let Some(record) = server
        .store
        .view()
        .get(&key)
        .filter(|_| names::dns_subdomain(node).is_empty())
        && let Some(pod) = object_of(&server.registry, &record).filter(|pod| pod.uid.0 == uid)
        && let Some(encoded) = pod
            .encode_bound(node, &ctx.now.to_string())
            .filter(|(stored, _)| stored.len() <= STORED_BYTES_MAX)
    {
        let mut terms = [&record.terms[..], &[IndexTerm::Node(node.to_owned()).to_bytes()]].concat();
        terms.sort();
        let put = Put {
            kind: &pod.kind,
            key,
            encoded,
            index_keys: terms,
            expect: Expect::At(record.revision),
            handling: Handling::default(),
        };
        if let Outcome::Done(bound) = put.commit(server, ctx, ExtraTxnOps::default()).await? {
            pod.evict_value();
            return Ok(bound);
        }
    }
    let binding = json!({ "metadata": { "name": name, "uid": uid }, "target": { "kind": "Node", "name": node } });
    Box::pin(bind(server, ctx, namespace, name, &binding)).await
}

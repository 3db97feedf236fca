//! Runs admission policies and webhooks for subresources that are not views of an object: connections, bindings,
//! evictions and tokens.

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::schema::{self, Type};
use trierarch_api::{ApiError, Kind, Subresource};

use crate::message::call::AuthorizedRequest;
use crate::message::request_info::Options;
use crate::pipeline::review::{Review, Subject};
use crate::pipeline::{Ctx, decode};

pub(crate) async fn run_admission(
    authorized: &AuthorizedRequest<'_>,
    kind: &Arc<Kind>,
    target_subresource: Subresource,
) -> Result<(), ApiError> {
    let AuthorizedRequest { server, info, .. } = authorized;
    let operation = match target_subresource {
        Subresource::Attach | Subresource::Exec | Subresource::PortForward | Subresource::Proxy => "CONNECT",
        Subresource::Binding | Subresource::Eviction | Subresource::Token if info.verb == "create" => "CREATE",
        _ => return Ok(()),
    };
    let snapshot = server.snapshot();
    if !Review::is_configured(&snapshot) {
        return Ok(());
    }
    let (group, version, name) = crate::discovery::sub_kind(kind, target_subresource);
    let object_kind = &Kind {
        group: group.into(),
        version: version.into(),
        kind: name.into(),
        ..Kind::cluster("", "", "", "", "")
    };
    let (mut ctx, mut object) = match operation {
        // The query of a proxied request belongs to the backend, so it is not parsed as API options.
        "CONNECT" => (
            Ctx::new(
                authorized.user.clone(),
                "",
                &info.verb,
                &Options::default(),
                authorized.deadline,
            )?,
            options(authorized, object_kind),
        ),
        _ => (authorized.ctx()?, decode::any_body(authorized.call)?),
    };
    ctx.warnings = Arc::clone(&authorized.call.warnings);
    trierarch_api::merge::json::merge(
        &mut object,
        &json!({"apiVersion": object_kind.api_version(), "kind": object_kind.kind}),
    );
    let subject = Subject {
        operation,
        requested_kind: kind,
        object_kind,
        subresource: target_subresource.as_str(),
        namespace: &info.namespace,
        name: &info.name,
    };
    match Review::for_request(server, &ctx, &snapshot, &subject) {
        Some(review) => review.check_without_storing(&object, &Value::Null).await,
        None => Ok(()),
    }
}

/// Builds an options object, such as PodExecOptions, from the query.
fn options(authorized: &AuthorizedRequest<'_>, kind: &Kind) -> Value {
    let (query, mut object) = (authorized.options, json!({}));
    for field in &schema::of(kind).fields {
        object[&*field.name] = match (&*field.name, &field.kind) {
            ("path", _) => authorized.info.rest.as_str().into(),
            (name, _) if query.get(name).is_none() => continue,
            (name, Type::Bool) => query.flag(name).into(),
            ("ports", _) => query
                .all("ports")
                .iter()
                .flat_map(|ports| ports.split(','))
                .filter_map(|port| port.parse::<u16>().ok())
                .collect(),
            (name, Type::List(_)) => query.all(name).into(),
            (name, _) => query.text(name).into(),
        };
    }
    object
}

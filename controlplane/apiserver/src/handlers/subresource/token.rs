//! The `token` subresource, which issues service account tokens (`Spec:` authentication.k8s.io/v1 TokenRequest).
//!
//! A node requests tokens for its own pods (see `pipeline::node_restriction`), and one more token to pull images from
//! the masters' registry. This module, not the node, sets the audience, maximum lifetime and binding of that token.

use serde_json::{Value, json};
use trierarch_api::resources::SERVICE_ACCOUNTS;
use trierarch_api::{ApiError, GroupResource, Kind, Path, Problems, Snapshot as _, Subresource};

use crate::authenticate::token::{Audiences, Claims, Private, Reference};
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::message::request_info::RequestInfo;
use crate::pipeline::node_restriction::{self, NodeTokenRequest};
use crate::pipeline::{Ctx, decode, metadata};

const SECONDS_DEFAULT: i64 = 3600;
const SECONDS_MIN: i64 = 600;
const SECONDS_MAX: i64 = 1 << 32;
/// The lifetime that a pod's token volume requests. Such tokens are valid for longer than their holder is told, so that
/// old clients do not break.
const VOLUME_SECONDS: i64 = 3607;
const VOLUME_EXTENDED_SECONDS: i64 = 365 * 24 * 3600;
/// The namespace and name of the service account with which nodes pull from the masters' registry.
const PULLER: (&str, &str) = ("kube-system", "image-puller");
/// The maximum lifetime of an image pull token.
const PULLER_SECONDS_MAX: i64 = 3600;
/// The audience of image pull tokens. Only the registry accepts it; API servers do not.
pub const REGISTRY_AUDIENCE: &str = "trierarch.io/registry";

/// Handles `POST` of `serviceaccounts/NAME/token`.
pub(crate) async fn request(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    let response_format = authorized.choose(false)?;
    let (namespace, name) = (&authorized.info.namespace, &authorized.info.name);
    let mut token_request = decode::any_body(authorized.call)?;
    let spec = token_request["spec"].clone();
    let snapshot = authorized.server.fresh_snapshot(authorized.deadline).await?;
    let mut audiences: Vec<String> = spec["audiences"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|each| each.as_str().map(str::to_owned))
        .collect();
    let mut bound_ref = spec["boundObjectRef"].clone();
    let mut seconds = spec["expirationSeconds"].as_i64().unwrap_or(SECONDS_DEFAULT);
    if let Some(node) = authorized.user.node_name() {
        if (namespace.as_str(), name.as_str()) == PULLER {
            bound_ref = own_node_reference(node, &bound_ref)?;
            audiences = vec![REGISTRY_AUDIENCE.to_owned()];
            seconds = seconds.min(PULLER_SECONDS_MAX);
        } else {
            let node_request = NodeTokenRequest {
                namespace,
                account: name,
                bound: &bound_ref,
                audiences: &audiences,
            };
            let allows = |audience: &str| may_request_audience(authorized, namespace, name, audience);
            let own_audiences = &authorized.server.settings.service_account.audiences;
            let check = || node_restriction::token(&snapshot, node, &node_request, own_audiences, allows);
            authorized.server.with_external(check).await?;
        }
    }
    let account = snapshot
        .get(&SERVICE_ACCOUNTS, namespace, name)
        .ok_or_else(|| ApiError::not_found(&SERVICE_ACCOUNTS, name))?;
    check_name(&token_request, name)?;
    check_expiration(seconds)?;
    let seconds_max = authorized.server.settings.token_seconds_max.max(SECONDS_MIN);
    let shortened_warning = (seconds > seconds_max)
        .then(|| format!("requested expiration of {seconds} seconds shortened to {seconds_max} seconds"));
    seconds = seconds.min(seconds_max);
    let settings = &authorized.server.settings.service_account;
    if audiences.is_empty() {
        audiences.clone_from(&settings.audiences);
    }
    let mut private = Private {
        namespace: namespace.clone(),
        serviceaccount: Reference {
            name: name.clone(),
            uid: account.uid.0.clone(),
        },
        ..Private::default()
    };
    if !bound_ref.is_null() {
        bind(&snapshot, namespace, name, &bound_ref, &mut private)?;
    }
    if let Some(lifetime) = authorized.server.settings.pod_token_lifetime_max
        && private.pod.is_some()
        && authorized.user.node_name().is_some()
    {
        seconds = seconds.min(i64::try_from(lifetime.as_secs()).unwrap_or(i64::MAX));
    }
    let now = crate::clock::now().as_second();
    let for_volume = private.pod.is_some()
        && seconds == VOLUME_SECONDS
        && audiences.iter().all(|each| settings.audiences.contains(each));
    let lifetime = if for_volume {
        VOLUME_EXTENDED_SECONDS.min(seconds_max)
    } else {
        seconds
    };
    if for_volume {
        private.warnafter = Some(now + seconds);
    }
    let claims = Claims {
        aud: Audiences(audiences.clone()),
        exp: now + lifetime,
        iat: now,
        iss: authorized.server.tokens.issuer().to_owned(),
        jti: uuid::Uuid::new_v4().to_string(),
        nbf: now,
        sub: format!("system:serviceaccount:{namespace}:{name}"),
        private,
    };
    let token = authorized.server.tokens.sign(&claims).map_err(ApiError::internal)?;
    let expires = jiff::Timestamp::from_second(now + seconds).unwrap_or(jiff::Timestamp::MAX);
    set_type_and_metadata(authorized, &mut token_request, &account.uid.0, &spec)?;
    if !token_request["spec"].is_object() {
        token_request["spec"] = json!({});
    }
    token_request["spec"]["audiences"] = json!(audiences);
    token_request["spec"]["expirationSeconds"] = json!(seconds);
    token_request["spec"]["boundObjectRef"] = bound_ref;
    token_request["status"] = json!({ "token": token, "expirationTimestamp": expires.to_string() });
    let response = ApiResponse::document(201, &token_request, response_format);
    Ok(match shortened_warning {
        Some(warning) => response.header("warning", format!("299 - \"{warning}\"")),
        None => response,
    })
}

/// Checks that a name in the request's body is that of the service account.
fn check_name(token_request: &Value, name: &str) -> Result<(), ApiError> {
    let body_name = token_request["metadata"]["name"].as_str().unwrap_or_default();
    if !body_name.is_empty() && body_name != name {
        let mut problems = Problems::default();
        problems.invalid(
            &Path::new("metadata").child("name"),
            body_name,
            "must match the service account name if specified",
        );
        return Err(ApiError::invalid(&token_request_kind(), name, &problems));
    }
    Ok(())
}

/// Sets the type and the metadata of the response. `uid` is that of the service account, and `spec` is the one that the
/// client sent.
fn set_type_and_metadata(
    authorized: &AuthorizedRequest<'_>,
    token_request: &mut Value,
    uid: &str,
    spec: &Value,
) -> Result<(), ApiError> {
    let (namespace, name) = (&authorized.info.namespace, &authorized.info.name);
    token_request["kind"] = json!("TokenRequest");
    token_request["apiVersion"] = json!("authentication.k8s.io/v1");
    let created = crate::clock::now_seconds().to_string();
    token_request["metadata"] =
        json!({ "name": name, "namespace": namespace, "uid": uid, "creationTimestamp": created });
    token_request["metadata"]["managedFields"] = managed_fields(&authorized.ctx()?, spec);
    Ok(())
}

/// Returns the `managedFields` of a TokenRequest with this `spec`. The lifetime has a default, so it is always owned.
fn managed_fields(ctx: &Ctx, spec: &Value) -> Value {
    let kind = token_request_kind();
    let mut sent = json!({"metadata": {}, "spec": spec});
    trierarch_api::merge::json::merge(&mut sent, &json!({"spec": {"expirationSeconds": SECONDS_DEFAULT}}));
    trierarch_api::decode::normalise(&kind, &mut sent);
    metadata::record_manager(ctx, &kind, &kind, None, &mut sent, Some(Subresource::Token));
    sent["metadata"]["managedFields"].take()
}

/// Returns the reference that binds a token to the requesting node. The node may name itself or omit the reference.
fn own_node_reference(node: &str, requested: &Value) -> Result<Value, ApiError> {
    if requested.is_null() {
        return Ok(json!({ "apiVersion": "v1", "kind": "Node", "name": node }));
    }
    if requested["kind"] == "Node" && requested["name"] == node {
        return Ok(requested.clone());
    }
    Err(ApiError::forbidden(
        &SERVICE_ACCOUNTS,
        PULLER.1,
        "node requested token for pulling images that is not bound to itself",
    ))
}

/// Returns whether RBAC lets a node request an audience that its pods do not name (`Spec:` Kubernetes "Using Node
/// Authorization", additional audiences).
fn may_request_audience(authorized: &AuthorizedRequest<'_>, namespace: &str, account: &str, audience: &str) -> bool {
    let info = RequestInfo {
        is_resource: true,
        verb: "request-serviceaccounts-token-audience".to_owned(),
        version: "v1".to_owned(),
        resource: audience.to_owned(),
        namespace: namespace.to_owned(),
        name: account.to_owned(),
        ..RequestInfo::default()
    };
    authorized.server.decide(authorized.user, &info).allowed()
}

fn check_expiration(seconds: i64) -> Result<(), ApiError> {
    let mut problems = Problems::default();
    let path = Path::new("spec").child("expirationSeconds");
    if seconds < SECONDS_MIN {
        problems.invalid(&path, seconds, "may not specify a duration less than 10 minutes");
    }
    if seconds > SECONDS_MAX {
        problems.invalid(&path, seconds, "may not specify a duration larger than 2^32 seconds");
    }
    if problems.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid(&token_request_kind(), "", &problems))
    }
}

/// Returns the TokenRequest kind, for use in errors.
fn token_request_kind() -> Kind {
    Kind::namespaced(
        "authentication.k8s.io",
        "v1",
        "TokenRequest",
        "tokenrequests",
        "tokenrequest",
    )
}

fn bind(
    snapshot: &crate::storage::view::StoreSnapshot,
    namespace: &str,
    account: &str,
    bound_ref: &Value,
    private: &mut Private,
) -> Result<(), ApiError> {
    let text = |field: &str| bound_ref[field].as_str().unwrap_or_default();
    let (version, kind, name, uid) = (text("apiVersion"), text("kind"), text("name"), text("uid"));
    let is_core = !version.contains('/');
    let find = |resource: &'static str, namespace: &str| {
        let resource = GroupResource::new("", resource);
        let found = snapshot
            .get(&resource, namespace, name)
            .ok_or_else(|| ApiError::not_found(&resource, name))?;
        if !uid.is_empty() && uid != found.uid.0 {
            return Err(ApiError::conflict(
                &resource,
                name,
                &format!(
                    "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
                ),
            ));
        }
        Ok(found)
    };
    match kind {
        "Pod" if is_core => {
            let pod = find("pods", namespace)?;
            let value = pod.value();
            if value["spec"]["serviceAccountName"] != account {
                return Err(ApiError::bad_request(format!(
                    "cannot bind token for serviceaccount {account:?} to pod running with different serviceaccount name."
                )));
            }
            private.pod = Some(Reference {
                name: name.to_owned(),
                uid: pod.uid.0.clone(),
            });
            if let Some(node) = value["spec"]["nodeName"].as_str().filter(|node| !node.is_empty()) {
                let uid = snapshot
                    .get(&GroupResource::new("", "nodes"), "", node)
                    .map(|node| node.uid.0.clone())
                    .unwrap_or_default();
                private.node = Some(Reference {
                    name: node.to_owned(),
                    uid,
                });
            }
        }
        "Secret" if is_core => {
            let secret = find("secrets", namespace)?;
            private.secret = Some(Reference {
                name: name.to_owned(),
                uid: secret.uid.0.clone(),
            });
        }
        "Node" if is_core => {
            let node = find("nodes", "")?;
            private.node = Some(Reference {
                name: name.to_owned(),
                uid: node.uid.0.clone(),
            });
        }
        other => {
            let group_version = if is_core {
                format!("/{version}")
            } else {
                version.to_owned()
            };
            return Err(ApiError::bad_request(format!(
                "cannot bind token to object of type {group_version}, Kind={other}"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_pull_token_is_bound_to_the_requesting_node() {
        let own = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "u"});
        assert_eq!(own_node_reference("n1", &own).expect("itself"), own);
        assert_eq!(own_node_reference("n1", &Value::Null).expect("left out")["name"], "n1");
        assert!(own_node_reference("n2", &own).is_err());
        assert!(own_node_reference("n1", &json!({"apiVersion": "v1", "kind": "Pod", "name": "n1"})).is_err());
    }
}

//! Discovery of versions, groups and resources, in the legacy and the aggregated format (`Spec:` Kubernetes "API
//! Discovery").

pub mod openapi;
pub(crate) mod openapi_cache;

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use trierarch_api::custom::definition::version_rank;
use trierarch_api::{ApiError, Kind, Scope, Subresource, Verb, release};

use crate::aggregation::documents;
use crate::apiserver::ApiServer;
use crate::authenticate::Headers as _;
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::message::negotiate;
use crate::pipeline::encode;

/// The beginning of the version that is reported to clients. [`release::kubernetes_version`] returns all of it.
pub const GIT_VERSION: &str = "v1.37.2+trierarch";

/// The groups in order of preference. Other groups follow, sorted by name.
const ORDER: [&str; 18] = [
    "apiregistration.k8s.io",
    "apps",
    "events.k8s.io",
    "authentication.k8s.io",
    "authorization.k8s.io",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "networking.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "storage.k8s.io",
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "scheduling.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "discovery.k8s.io",
];

/// Handles `/version`.
pub(crate) fn version() -> ApiResponse {
    let body = json!({
        "major": "1",
        "minor": "37",
        "emulationMajor": "1",
        "emulationMinor": "37",
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": "36",
        "gitVersion": release::kubernetes_version(),
        "gitCommit": release::commit().unwrap_or_default(),
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "rust",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, architecture()),
    });
    ApiResponse::full(
        200,
        "application/json",
        serde_json::to_vec_pretty(&body).unwrap_or_default(),
    )
}

fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// A group's name and its kinds by version.
type Group = (String, BTreeMap<String, Vec<Arc<Kind>>>);

/// Returns the served kinds by group and version, in the order of [`ORDER`]. The core group has the empty name.
fn groups(server: &ApiServer) -> Vec<Group> {
    let mut found: BTreeMap<String, BTreeMap<String, Vec<Arc<Kind>>>> = BTreeMap::new();
    for kind in server.registry.served() {
        found
            .entry(kind.group.to_string())
            .or_default()
            .entry(kind.version.to_string())
            .or_default()
            .push(kind);
    }
    // a version without kinds is served by an extension server or by the built-in metrics API
    for (group, version) in documents::versions(server)
        .into_iter()
        .map(|(name, _)| name)
        .chain([documents::metrics_group_version()])
    {
        found.entry(group).or_default().entry(version).or_default();
    }
    let rank = |group: &str| ORDER.iter().position(|known| *known == group).unwrap_or(ORDER.len());
    let mut list: Vec<_> = found.into_iter().collect();
    list.sort_by_cached_key(|(group, versions)| {
        (
            rank(group),
            versions.values().flatten().all(|kind| kind.custom.is_some()),
        )
    });
    list
}

/// Handles `/`.
pub(crate) fn paths(server: &ApiServer) -> ApiResponse {
    let mut paths: Vec<String> = ["/.well-known/openid-configuration", "/api", "/api/v1", "/apis"]
        .map(str::to_owned)
        .to_vec();
    for (group, versions) in groups(server).into_iter().filter(|(group, _)| !group.is_empty()) {
        paths.push(format!("/apis/{group}"));
        paths.extend(versions.keys().map(|version| format!("/apis/{group}/{version}")));
    }
    paths.extend(
        [
            "/healthz",
            "/livez",
            "/metrics",
            "/openapi/v2",
            "/openapi/v3",
            "/openid/v1/jwks",
            "/readyz",
            "/version",
        ]
        .map(str::to_owned),
    );
    ApiResponse::full(
        200,
        "application/json",
        serde_json::to_vec_pretty(&json!({ "paths": paths })).unwrap_or_default(),
    )
}

/// Returns the version of aggregated discovery if the client prefers it to the legacy format.
fn aggregated_version(authorized: &AuthorizedRequest<'_>) -> Option<&'static str> {
    let accept = authorized.call.headers.get("accept").unwrap_or_default();
    for clause in negotiate::clauses(accept) {
        if clause.media != "application/json" {
            continue;
        }
        match (clause.param("g"), clause.param("v"), clause.param("as")) {
            (Some("apidiscovery.k8s.io"), Some("v2"), Some("APIGroupDiscoveryList")) => return Some("v2"),
            (None, None, None) => return None,
            _ => {}
        }
    }
    None
}

/// Handles `/api`.
pub(crate) fn api(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    if let Some(version) = aggregated_version(authorized) {
        return Ok(aggregated_response(authorized, version, &BTreeMap::new(), |group| {
            group.is_empty()
        }));
    }
    let format = authorized.choose(false)?;
    let body = json!({
        "kind": "APIVersions", "versions": ["v1"],
        "serverAddressByClientCIDRs": [{ "clientCIDR": "0.0.0.0/0", "serverAddress": authorized.server.settings.advertise }],
    });
    Ok(ApiResponse::document(200, &body, format).header("vary", "Accept"))
}

/// Handles `/apis`.
pub(crate) async fn apis(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    if let Some(version) = aggregated_version(authorized) {
        return Ok(aggregated_response(
            authorized,
            version,
            &documents::fetch(authorized.server).await,
            |group| !group.is_empty(),
        ));
    }
    let format = authorized.choose(false)?;
    let list: Vec<Value> = groups(authorized.server)
        .iter()
        .filter(|(group, _)| !group.is_empty())
        .map(|(group, versions)| group_value(group, versions))
        .collect();
    Ok(ApiResponse::document(
        200,
        &json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": list }),
        format,
    )
    .header("vary", "Accept"))
}

fn group_value(group: &str, versions: &BTreeMap<String, Vec<Arc<Kind>>>) -> Value {
    let mut names: Vec<&String> = versions.keys().collect();
    names.sort_by_key(|version| std::cmp::Reverse(version_rank(version)));
    let entries: Vec<Value> = names
        .iter()
        .map(|version| json!({ "groupVersion": format!("{group}/{version}"), "version": version }))
        .collect();
    json!({ "name": group, "versions": entries, "preferredVersion": entries.first() })
}

/// Handles `/apis/GROUP`.
pub(crate) fn group(authorized: &AuthorizedRequest<'_>, name: &str) -> Result<ApiResponse, ApiError> {
    let format = authorized.choose(false)?;
    let all = groups(authorized.server);
    let (group, versions) = all
        .iter()
        .find(|(group, _)| group == name && !group.is_empty())
        .ok_or_else(ApiError::no_such_path)?;
    let mut value = group_value(group, versions);
    value["kind"] = json!("APIGroup");
    value["apiVersion"] = json!("v1");
    Ok(ApiResponse::document(200, &value, format))
}

/// Handles `/api/v1` and `/apis/GROUP/VERSION`.
pub(crate) fn resources(
    authorized: &AuthorizedRequest<'_>,
    group: &str,
    version: &str,
) -> Result<ApiResponse, ApiError> {
    let response_format = authorized.choose(false)?;
    let kinds: Vec<Arc<Kind>> = authorized
        .server
        .registry
        .served()
        .into_iter()
        .filter(|served| served.group == group && served.version == version)
        .collect();
    if kinds.is_empty() {
        return Err(ApiError::no_such_path());
    }
    let mut list = Vec::new();
    for served_kind in &kinds {
        let mut entry = json!({
            "name": served_kind.plural, "singularName": served_kind.singular, "namespaced": served_kind.scope == Scope::Namespaced,
            "kind": served_kind.kind, "verbs": verbs(served_kind.verbs),
        });
        served_kind
            .other_names()
            .for_each(|(field, names)| entry[field] = names.into());
        if let Some(hash) = storage_version_hash(authorized.server, served_kind) {
            entry["storageVersionHash"] = hash.into();
        }
        list.push(entry);
        for sub in served_kind.subresources {
            let (sub_group, sub_version, kind) = sub_kind(served_kind, *sub);
            let mut entry = json!({
                "name": format!("{}/{}", served_kind.plural, sub.as_str()), "singularName": "",
                "namespaced": served_kind.scope == Scope::Namespaced, "kind": kind, "verbs": sub_verbs(*sub),
            });
            if sub_group != served_kind.group || sub_version != served_kind.version {
                entry["group"] = json!(sub_group);
                entry["version"] = json!(sub_version);
            }
            list.push(entry);
        }
    }
    if group.is_empty() {
        list.push(json!({ "name": "bindings", "singularName": "binding", "namespaced": true, "kind": "Binding", "verbs": ["create"] }));
    }
    list.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
    let name = if group.is_empty() {
        version.to_owned()
    } else {
        format!("{group}/{version}")
    };
    Ok(ApiResponse::document(
        200,
        &json!({ "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": name, "resources": list }),
        response_format,
    ))
}

/// Returns a value that changes with the version in which objects are stored, or `None` if they are not stored.
fn storage_version_hash(server: &ApiServer, kind: &Kind) -> Option<String> {
    let stored = server
        .registry
        .by_storage(&kind.storage())
        .filter(|_| kind.allows(Verb::Watch))?;
    let digest = Sha256::digest(format!("{}/{}/{}", stored.group, stored.version, stored.kind));
    Some(STANDARD.encode(&digest[..8]))
}

fn verbs(verbs: &[Verb]) -> Vec<&'static str> {
    let mut names: Vec<&str> = verbs.iter().map(|verb| verb.as_str()).collect();
    names.sort_unstable();
    names
}

/// Returns the group, version and kind of the object that a subresource accepts or returns.
pub(crate) fn sub_kind(parent: &Kind, sub: Subresource) -> (String, String, String) {
    let in_parent_group = |kind: &str| (parent.group.to_string(), parent.version.to_string(), kind.to_owned());
    match sub {
        Subresource::Scale => ("autoscaling".to_owned(), "v1".to_owned(), "Scale".to_owned()),
        Subresource::Eviction => ("policy".to_owned(), "v1".to_owned(), "Eviction".to_owned()),
        Subresource::Token => (
            "authentication.k8s.io".to_owned(),
            "v1".to_owned(),
            "TokenRequest".to_owned(),
        ),
        Subresource::Binding => in_parent_group("Binding"),
        Subresource::Exec => in_parent_group("PodExecOptions"),
        Subresource::Attach => in_parent_group("PodAttachOptions"),
        Subresource::PortForward => in_parent_group("PodPortForwardOptions"),
        Subresource::Proxy => in_parent_group(&format!("{}ProxyOptions", parent.kind)),
        _ => in_parent_group(&parent.kind),
    }
}

fn sub_verbs(sub: Subresource) -> &'static [&'static str] {
    match sub {
        Subresource::Status
        | Subresource::Scale
        | Subresource::EphemeralContainers
        | Subresource::Resize
        | Subresource::Approval => &["get", "patch", "update"],
        Subresource::Log => &["get"],
        Subresource::Exec | Subresource::Attach | Subresource::PortForward => &["create", "get"],
        Subresource::Proxy => &["create", "delete", "get", "patch", "update"],
        Subresource::Binding | Subresource::Eviction | Subresource::Token => &["create"],
        Subresource::Finalize => &["update"],
    }
}

fn aggregated_response(
    authorized: &AuthorizedRequest<'_>,
    version: &str,
    remote: &BTreeMap<documents::GroupVersion, Vec<Value>>,
    wanted: fn(&str) -> bool,
) -> ApiResponse {
    let items: Vec<Value> = groups(authorized.server)
        .iter()
        .filter(|(group, _)| wanted(group))
        .map(|(group, versions)| {
            let mut names: Vec<&String> = versions.keys().collect();
            names.sort_by_key(|version| std::cmp::Reverse(version_rank(version)));
            let list: Vec<Value> = names
                .iter()
                .map(|name| {
                    let resources = match &*versions[*name] {
                        [] => remote.get(&(group.clone(), (*name).clone())).cloned(),
                        rows => Some(aggregated_resources(group, rows)),
                    };
                    json!({ "version": name, "resources": resources, "freshness": if resources.is_some() { "Current" } else { "Stale" } })
                })
                .collect();
            let metadata = if group.is_empty() { json!({}) } else { json!({ "name": group }) };
            json!({ "metadata": metadata, "versions": list })
        })
        .collect();
    let body = json!({
        "kind": "APIGroupDiscoveryList", "apiVersion": format!("apidiscovery.k8s.io/{version}"), "metadata": {}, "items": items,
    });
    let bytes = encode::to_bytes(&body);
    let tag = format!("\"{}\"", hex::encode_upper(Sha256::digest(&bytes)));
    let content_type = format!("application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList");
    let response = if authorized
        .call
        .headers
        .get("if-none-match")
        .is_some_and(|known| known == tag)
    {
        ApiResponse::full(304, &content_type, bytes::Bytes::new())
    } else {
        ApiResponse::full(200, &content_type, bytes)
    };
    response
        .header("etag", tag)
        .header("vary", "Accept")
        .header("cache-control", "public")
}

fn aggregated_resources(group: &str, kinds: &[Arc<Kind>]) -> Vec<Value> {
    let scope = |served: &Kind| {
        if served.scope == Scope::Namespaced {
            "Namespaced"
        } else {
            "Cluster"
        }
    };
    let mut list: Vec<Value> = kinds
        .iter()
        .map(|served_kind| {
            let mut entry = Map::new();
            entry.insert("resource".to_owned(), json!(served_kind.plural));
            entry.insert("responseKind".to_owned(), json!({ "group": served_kind.group, "version": served_kind.version, "kind": served_kind.kind }));
            entry.insert("scope".to_owned(), json!(scope(served_kind)));
            entry.insert("singularResource".to_owned(), json!(served_kind.singular));
            entry.insert("verbs".to_owned(), json!(verbs(served_kind.verbs)));
            entry.extend(served_kind.other_names().map(|(field, names)| (field.to_owned(), names.into())));
            let subs: Vec<Value> = served_kind
                .subresources
                .iter()
                .map(|sub| {
                    let (group, version, kind) = sub_kind(served_kind, *sub);
                    json!({ "subresource": sub.as_str(), "responseKind": { "group": group, "version": version, "kind": kind }, "verbs": sub_verbs(*sub) })
                })
                .collect();
            if !subs.is_empty() {
                entry.insert("subresources".to_owned(), json!(subs));
            }
            Value::Object(entry)
        })
        .collect();
    if group.is_empty() {
        list.push(json!({
            "resource": "bindings", "responseKind": { "group": "", "version": "v1", "kind": "Binding" },
            "scope": "Namespaced", "singularResource": "binding", "verbs": ["create"],
        }));
    }
    list.sort_by(|a, b| a["resource"].as_str().cmp(&b["resource"].as_str()));
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_versions_come_first() {
        let mut versions = ["v1beta1", "v2", "v1alpha1", "v1", "v1beta2"];
        versions.sort_by_key(|version| std::cmp::Reverse(version_rank(version)));
        assert_eq!(versions, ["v2", "v1", "v1beta2", "v1beta1", "v1alpha1"]);
    }
}

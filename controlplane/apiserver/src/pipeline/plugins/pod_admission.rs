//! Admission for every pod: adds the service account and its token, tolerations for short node outages, and the
//! priority.

use std::time::Duration;

use serde_json::{Value, json};
use trierarch_api::resources::{PODS, SERVICE_ACCOUNTS};
use trierarch_api::{ApiError, Kind, Object, Path, Problems, Snapshot as _};

use crate::apiserver::ApiServer;
use crate::authorize::references::references;
use crate::pipeline::{Ctx, metadata};
use crate::storage::view::StoreSnapshot;

const TOKEN_MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The lifetime of a projected service account token.
const TOKEN_SECONDS: i64 = 3607;
/// How long to wait for the default service account of a new namespace.
const ACCOUNT_WAIT: Duration = Duration::from_secs(1);
/// The annotation that marks a mirror pod.
pub(crate) const MIRROR: &str = "kubernetes.io/config.mirror";

/// `ServiceAccount`: sets the pod's service account, and adds the account's image pull secrets and token volume.
///
/// # Errors
/// Returns 403 if the service account does not exist, or if a mirror pod references an API object.
pub async fn service_account(
    server: &ApiServer,
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    pod: &mut Value,
) -> Result<(), ApiError> {
    if is_mirror(pod) {
        return check_mirror_references(pod);
    }
    let namespace = metadata::text(pod, "namespace").to_owned();
    let spec = &mut pod["spec"];
    if spec["serviceAccountName"].as_str().unwrap_or_default().is_empty() {
        let fallback_name = spec["serviceAccount"]
            .as_str()
            .filter(|name| !name.is_empty())
            .unwrap_or("default")
            .to_owned();
        spec["serviceAccountName"] = json!(fallback_name);
    }
    let account_name = spec["serviceAccountName"].as_str().unwrap_or_default().to_owned();
    spec["serviceAccount"] = json!(account_name);
    let account = match snapshot.get(&SERVICE_ACCOUNTS, &namespace, &account_name) {
        Some(account) => account,
        None => wait_for_account(server, ctx, &namespace, &account_name).await.ok_or_else(|| {
            let why = format!("error looking up service account {namespace}/{account_name}: serviceaccount {account_name:?} not found");
            ApiError::forbidden(&PODS, metadata::text(pod, "name"), &why)
        })?,
    };
    let account = account.value();
    let spec = &mut pod["spec"];
    let should_mount = spec["automountServiceAccountToken"]
        .as_bool()
        .or_else(|| account["automountServiceAccountToken"].as_bool())
        .unwrap_or(true);
    if should_mount {
        mount_token(spec);
    }
    if spec["imagePullSecrets"].as_array().is_none_or(Vec::is_empty)
        && let Some(secrets) = account["imagePullSecrets"].as_array().filter(|list| !list.is_empty())
    {
        spec["imagePullSecrets"] = json!(secrets);
    }
    Ok(())
}

/// Returns whether a pod is a mirror pod, which represents a static pod that a node runs on its own.
pub(crate) fn is_mirror(pod: &Value) -> bool {
    !pod["metadata"]["annotations"][MIRROR].is_null()
}

/// Rejects a mirror pod that references an API object. The pod is already running, so it needs none, and a reference
/// would let its node read the object.
fn check_mirror_references(pod: &Value) -> Result<(), ApiError> {
    match references(pod).first() {
        Some(found) => {
            let why = format!("a mirror pod may not reference {}", found.resource);
            Err(ApiError::forbidden(&PODS, metadata::text(pod, "name"), &why))
        }
        None => Ok(()),
    }
}

/// Checks that an update does not add, remove or change the mirror annotation, and adds no references to a mirror pod.
///
/// # Errors
/// Returns 422 if the annotation changes and 403 for a new reference.
pub fn mirror_update(kind: &Kind, new: &Value, old: &Value) -> Result<(), ApiError> {
    let (before, after) = (
        &old["metadata"]["annotations"][MIRROR],
        &new["metadata"]["annotations"][MIRROR],
    );
    if before != after {
        let mut problems = Problems::default();
        let why = if before.is_null() {
            "may not add mirror pod annotation"
        } else {
            "may not remove or update mirror pod annotation"
        };
        problems.forbidden(&Path::new("metadata").child("annotations").key(MIRROR), why);
        return Err(ApiError::invalid(kind, metadata::text(old, "name"), &problems));
    }
    if is_mirror(new) && references(new) != references(old) {
        check_mirror_references(new)
    } else {
        Ok(())
    }
}

/// Waits briefly for a service account, which may not exist yet in a newly created namespace.
async fn wait_for_account(
    server: &ApiServer,
    ctx: &Ctx,
    namespace: &str,
    name: &str,
) -> Option<std::sync::Arc<Object>> {
    let key = trierarch_api::ObjectKey::new(SERVICE_ACCOUNTS, namespace, name).to_bytes();
    let wait = ACCOUNT_WAIT.min(ctx.deadline.left());
    let found = async {
        let mut revision = server.store.view().revision();
        loop {
            if let Some(account) = server.snapshot().get(&SERVICE_ACCOUNTS, namespace, name) {
                return Some(account);
            }
            let mut watcher = server.store.watch(&key, revision).await.ok()?;
            watcher.next().await.ok()?;
            revision = watcher.progress();
        }
    };
    tokio::time::timeout(wait, found).await.ok().flatten()
}

fn mount_token(spec: &mut Value) {
    let has_mount = |container: &Value| {
        container["volumeMounts"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|mount| mount["mountPath"] == TOKEN_MOUNT_PATH)
    };
    let lists_needing_mount: Vec<&str> = ["initContainers", "containers"]
        .into_iter()
        .filter(|list| {
            spec[*list]
                .as_array()
                .into_iter()
                .flatten()
                .any(|container| !has_mount(container))
        })
        .collect();
    if lists_needing_mount.is_empty() {
        return;
    }
    let existing = spec["volumes"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|volume| volume["name"].as_str())
        .find(|name| name.starts_with("kube-api-access-"))
        .map(str::to_owned);
    let name = existing
        .clone()
        .unwrap_or_else(|| format!("kube-api-access-{}", metadata::random_suffix()));
    for list_field in lists_needing_mount {
        for container in spec[list_field]
            .as_array_mut()
            .into_iter()
            .flatten()
            .filter(|container| !has_mount(container))
        {
            push(
                &mut container["volumeMounts"],
                json!({ "name": name, "readOnly": true, "mountPath": TOKEN_MOUNT_PATH }),
            );
        }
    }
    if existing.is_none() {
        push(&mut spec["volumes"], token_volume(&name));
    }
}

fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(list) => list.push(item),
        None => *list = Value::Array(vec![item]),
    }
}

fn token_volume(name: &str) -> Value {
    json!({
        "name": name,
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                { "serviceAccountToken": { "expirationSeconds": TOKEN_SECONDS, "path": "token" } },
                { "configMap": { "name": "kube-root-ca.crt", "items": [{ "key": "ca.crt", "path": "ca.crt" }] } },
                { "downwardAPI": { "items": [{ "path": "namespace", "fieldRef": { "apiVersion": "v1", "fieldPath": "metadata.namespace" } }] } },
            ],
        },
    })
}

/// `Priority` without access to the cluster: resolves the two built-in classes, and sets zero for a pod without a
/// class.
///
/// # Errors
/// Returns 403 for any other class.
pub fn priority(pod: &mut Value) -> Result<(), ApiError> {
    trierarch_api::admission::classes::priority(&[], &mut pod["spec"])
        .map_err(|why| ApiError::forbidden(&PODS, metadata::text(pod, "name"), &why))
}

/// `Priority` for an update: keeps the fields that admission set at creation, which the pod's manifest lacks.
pub(crate) fn keep_priority(new: &mut Value, old: &Value) {
    for name in ["priority", "preemptionPolicy"] {
        if new["spec"][name].is_null() && !old["spec"][name].is_null() {
            new["spec"][name] = old["spec"][name].clone();
        }
    }
}

/// `DefaultTolerationSeconds`: adds tolerations so that a short node outage does not evict the pod. Upstream's default
/// is 300 seconds.
pub fn tolerations(pod: &mut Value, seconds: i64) {
    for key in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let tolerated = pod["spec"]["tolerations"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|toleration| {
                let toleration_key = toleration["key"].as_str().unwrap_or_default();
                let effect = toleration["effect"].as_str().unwrap_or_default();
                (toleration_key == key || toleration_key.is_empty()) && (effect == "NoExecute" || effect.is_empty())
            });
        if !tolerated {
            push(
                &mut pod["spec"]["tolerations"],
                json!({ "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds }),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_container_mounts_the_token_once() {
        let mut spec = json!({"initContainers": [{"name": "i"}], "containers": [{"name": "a"}, {"name": "b", "volumeMounts": [{"name": "own", "mountPath": TOKEN_MOUNT_PATH}]}]});
        mount_token(&mut spec);
        let name = spec["volumes"][0]["name"].as_str().expect("a volume").to_owned();
        assert!(name.starts_with("kube-api-access-"));
        assert_eq!(spec["containers"][0]["volumeMounts"][0]["name"], name.as_str());
        assert_eq!(spec["initContainers"][0]["volumeMounts"][0]["name"], name.as_str());
        assert_eq!(
            spec["containers"][1]["volumeMounts"].as_array().expect("a list").len(),
            1
        );
        let once = spec.clone();
        mount_token(&mut spec);
        assert_eq!(spec, once);
    }

    #[test]
    fn mirror_annotation_and_references_are_immutable() {
        let kind = trierarch_api::Registry::with_builtins()
            .by_resource("", "v1", "pods")
            .expect("a registered kind");
        let pod = |annotations: Value, secret: &str| {
            let ephemeral = json!([{"name": "e", "env": [{"name": "x", "valueFrom": {"secretKeyRef": {"name": secret, "key": "k"}}}]}]);
            let spec = if secret.is_empty() {
                json!({})
            } else {
                json!({ "ephemeralContainers": ephemeral })
            };
            json!({"metadata": {"name": "p", "annotations": annotations}, "spec": spec})
        };
        let (mirror, plain) = (json!({ MIRROR: "hash" }), json!({"a": "b"}));
        let update = |new: &Value, old: &Value| mirror_update(&kind, new, old).is_ok();
        assert!(update(&pod(plain.clone(), "s"), &pod(plain.clone(), "")));
        assert!(update(&pod(mirror.clone(), ""), &pod(mirror.clone(), "")));
        assert!(
            !update(&pod(mirror.clone(), "s"), &pod(mirror.clone(), "")),
            "an ephemeral container that reads a Secret"
        );
        assert!(
            update(&pod(mirror.clone(), "s"), &pod(mirror.clone(), "s")),
            "a mirror pod that already has a reference can still be updated"
        );
        assert!(!update(&pod(mirror.clone(), ""), &pod(plain.clone(), "")));
        assert!(!update(&pod(plain, ""), &pod(mirror, "")));
    }

    #[test]
    fn existing_tolerations_are_kept() {
        let mut pod = json!({"spec": {"tolerations": [{"key": "node.kubernetes.io/not-ready", "effect": "NoExecute", "tolerationSeconds": 5}]}});
        tolerations(&mut pod, 7);
        assert_eq!(pod["spec"]["tolerations"].as_array().expect("a list").len(), 2);
        assert_eq!(pod["spec"]["tolerations"][1]["tolerationSeconds"], 7);
        assert_eq!(pod["spec"]["tolerations"][0]["tolerationSeconds"], 5);
        let mut all = json!({"spec": {"tolerations": [{"operator": "Exists"}]}});
        tolerations(&mut all, 7);
        assert_eq!(all["spec"]["tolerations"].as_array().expect("a list").len(), 1);
    }

    #[test]
    fn priority_classes_resolve_to_values() {
        let mut pod = json!({"spec": {"priorityClassName": "system-node-critical"}});
        priority(&mut pod).expect("a known class");
        assert_eq!(pod["spec"]["priority"], 2_000_001_000);
        let mut none = json!({"spec": {}});
        priority(&mut none).expect("no class");
        assert_eq!(none["spec"]["priority"], 0);
        assert!(priority(&mut json!({"spec": {"priorityClassName": "high"}})).is_err());
    }
}

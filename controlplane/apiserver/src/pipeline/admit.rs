//! Built-in admission: the mutations and checks that apply to an object in addition to the rules of its kind.

use base64::Engine as _;
use bytes::Bytes;
use serde_json::{Value, json};
use trierarch_api::admission::{classes, limit_range, pod_security};
use trierarch_api::json::{push, texts};
use trierarch_api::resources::{NAMESPACES, SIGNING_REQUESTS};
use trierarch_api::status::Cause;
use trierarch_api::{ApiError, Kind, Object, ObjectKey, SigningRequest, Snapshot, Subresource, kept, volumes};

use crate::apiserver::ApiServer;
use crate::authenticate::identity::MASTERS;
use crate::bare;
pub use crate::deprecated::pipeline_admit::*;
use crate::pipeline::plugins::{network_settings, owner_permissions};
use crate::pipeline::{Ctx, certificates, metadata, node_restriction, pod_admission, role_escalation};
use crate::storage::view::StoreSnapshot;

/// Namespaces that cannot be deleted.
const UNDELETABLE_NAMESPACES: [&str; 3] = ["default", "kube-system", "kube-public"];

fn is_resource(kind: &Kind, group: &str, plural: &str) -> bool {
    kind.group == group && kind.plural == plural
}

/// Returns the key of the namespace that must exist while the object is created.
pub fn namespace_key(kind: &Kind, object: &Value) -> Option<Bytes> {
    kind.namespaced_scope()
        .then(|| ObjectKey::new(NAMESPACES, "", metadata::text(object, "namespace")).to_bytes())
}

/// `NamespaceLifecycle`: rejects new objects in a namespace that is missing or terminating.
///
/// # Errors
/// Returns 404 if the namespace does not exist and 403 if it is terminating.
pub fn check_namespace_active(snapshot: &dyn Snapshot, kind: &Kind, object: &Value) -> Result<(), ApiError> {
    if !kind.namespaced_scope() {
        return Ok(());
    }
    let name = metadata::text(object, "namespace");
    let Some(namespace) = snapshot.get(&NAMESPACES, "", name) else {
        return Err(ApiError::not_found(&NAMESPACES, name));
    };
    if namespace.deletion_timestamp.is_some() {
        let why = format!("unable to create new content in namespace {name} because it is being terminated");
        let object_name = [metadata::text(object, "name"), metadata::text(object, "generateName")]
            .into_iter()
            .find(|text| !text.is_empty());
        let mut error = ApiError::forbidden(&kind.group_resource(), object_name.unwrap_or_default(), &why);
        error.causes.push(Cause {
            reason: "NamespaceTerminating".to_owned(),
            message: format!("namespace {name} is being terminated"),
            field: "metadata.namespace".to_owned(),
        });
        return Err(error);
    }
    Ok(())
}

/// Applies the built-in mutating admission to a new object.
///
/// # Errors
/// Returns 403 if an object that admission needs, such as the pod's service account, does not exist.
pub async fn mutate_create(
    server: &ApiServer,
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    kind: &Kind,
    object: &mut Value,
) -> Result<(), ApiError> {
    if is_resource(kind, "", "pods") {
        if server.runs_plugin(bare::SERVICE_ACCOUNT) {
            pod_admission::service_account(server, snapshot, ctx, object).await?;
        }
        limit_range::fill(snapshot, object);
        if server.runs_plugin(bare::TOLERATIONS) {
            pod_admission::tolerations(object, server.settings.toleration_seconds);
        }
    } else if is_resource(kind, "", "nodes") && server.runs_plugin(bare::NODE_TAINTS) {
        taint_not_ready(object);
    } else if is_resource(kind, "", "namespaces") {
        let name = metadata::text(object, "name").to_owned();
        set_label(object, "kubernetes.io/metadata.name", &name);
    } else if is_resource(kind, "certificates.k8s.io", "certificatesigningrequests") {
        set_csr_user(ctx, object);
    } else if kind.is(&volumes::CLAIMS) && server.runs_plugin(bare::STORAGE_PROTECTION) {
        add_protection_finalizer(object, volumes::CLAIM_PROTECTION);
    } else if kind.is(&volumes::VOLUMES) && server.runs_plugin(bare::STORAGE_PROTECTION) {
        add_protection_finalizer(object, volumes::VOLUME_PROTECTION);
    } else if kind.is(&volumes::ATTRIBUTES_CLASSES) && server.runs_plugin(bare::STORAGE_PROTECTION) {
        add_protection_finalizer(object, volumes::ATTRIBUTES_CLASS_PROTECTION);
    }
    classes::apply(snapshot, kind, object)
}

/// `StorageObjectInUseProtection`: adds the protection finalizer.
fn add_protection_finalizer(object: &mut Value, finalizer: &str) {
    if texts(&object["metadata"], "finalizers").all(|existing| existing != finalizer) {
        push(&mut object["metadata"], "finalizers", finalizer);
    }
}

/// `TaintNodesByCondition`: a new node takes no pods before it is ready.
fn taint_not_ready(node: &mut Value) {
    const KEY: &str = "node.kubernetes.io/not-ready";
    let taints = &mut node["spec"]["taints"];
    if !taints.is_array() {
        *taints = json!([]);
    }
    if let Some(list) = taints.as_array_mut()
        && !list
            .iter()
            .any(|taint| taint["key"] == KEY && taint["effect"] == "NoSchedule")
    {
        list.push(json!({ "key": KEY, "effect": "NoSchedule" }));
    }
}

fn set_label(object: &mut Value, key: &str, value: &str) {
    let labels = metadata::of(object).entry("labels").or_insert_with(|| json!({}));
    if let Some(labels) = labels.as_object_mut() {
        labels.insert(key.to_owned(), value.into());
    }
}

/// Records the requesting user in a CertificateSigningRequest, overwriting any values from the client.
fn set_csr_user(ctx: &Ctx, object: &mut Value) {
    let user = ctx.user.to_json();
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
        for (from, to) in [
            ("username", "username"),
            ("uid", "uid"),
            ("groups", "groups"),
            ("extra", "extra"),
        ] {
            match user.get(from) {
                Some(value) => spec.insert(to.to_owned(), value.clone()),
                None => spec.remove(to),
            };
        }
    }
}

/// Applies the built-in mutating admission to an updated object.
///
/// # Errors
/// Currently never returns an error.
pub fn mutate_update(
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    kind: &Kind,
    sub: Option<Subresource>,
    new: &mut Value,
    old: &Value,
) -> Result<(), ApiError> {
    if is_resource(kind, "", "namespaces") {
        let name = metadata::text(old, "name").to_owned();
        set_label(new, "kubernetes.io/metadata.name", &name);
    }
    if is_resource(kind, "networking.k8s.io", "ingresses") && sub.is_none() {
        classes::update_ingress(snapshot, kind, new, old)?;
    }
    if is_resource(kind, "certificates.k8s.io", "certificatesigningrequests") && sub == Some(Subresource::Approval) {
        for condition in new["status"]["conditions"].as_array_mut().into_iter().flatten() {
            if condition["lastUpdateTime"].is_null() {
                condition["lastUpdateTime"] = json!(ctx.now.to_string());
            }
            if condition["lastTransitionTime"].is_null() {
                condition["lastTransitionTime"] = json!(ctx.now.to_string());
            }
        }
    }
    Ok(())
}

/// Applies the built-in validating admission to a new object that RBAC allows the caller to create.
///
/// # Errors
/// Returns 403 if a check rejects the object.
pub fn validate_create(
    server: &ApiServer,
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    kind: &Kind,
    object: &Value,
) -> Result<(), ApiError> {
    node_restriction::create(snapshot, ctx, kind, object)?;
    owner_permissions::check(server, ctx, kind, object, None)?;
    certificates::create(server, snapshot, ctx, kind, object)?;
    limit_range::check(snapshot, kind, object)?;
    if is_resource(kind, "", "pods") {
        classes::check_overhead(snapshot, kind, object)?;
    }
    if kind.is(&volumes::CLAIMS) && !server.is_bare() {
        check_restored_claim(snapshot, ctx, object)?;
    }
    check_pod_security(snapshot, ctx, kind, object, None)?;
    if kind.group == "rbac.authorization.k8s.io" {
        role_escalation::check(server, snapshot, ctx, kind, object)?;
    }
    if is_resource(kind, "certificates.k8s.io", "certificatesigningrequests") {
        check_csr_subject(object)?;
    }
    Ok(())
}

/// Tells the creator of a claim that names a kept volume whether it gets the data. The controller that binds the claim
/// applies the same rule, so a claim that avoids this check gains nothing.
fn check_restored_claim(snapshot: &StoreSnapshot, ctx: &Ctx, claim: &Value) -> Result<(), ApiError> {
    let name = metadata::text(claim, "name");
    let refuse = |why: &str| ApiError::forbidden(&volumes::CLAIMS, name, &kept::explanation(why));
    if kept::check_claim(snapshot, claim).map_err(refuse)? {
        ctx.warn(format!("{} of the deleted claim {name:?}", kept::RESTORE_NOTICE));
    }
    Ok(())
}

fn check_pod_security(
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    kind: &Kind,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), ApiError> {
    if old.is_none_or(|old| old["spec"] != new["spec"])
        && let Some(why) = pod_security::audit(snapshot, kind, new)
    {
        ctx.audit(
            metadata::text(new, "namespace"),
            metadata::text(new, "name"),
            "pod-security.kubernetes.io/audit-violations",
            &why,
        );
    }
    pod_security::review(snapshot, kind, new, old)
        .map(|warnings| warnings.into_iter().for_each(|warning| ctx.warn(warning)))
}

/// `CertificateSubjectRestriction`: rejects requests for a client certificate in the group `system:masters`. A request
/// that cannot be parsed passes, because it is never signed.
fn check_csr_subject(request: &Value) -> Result<(), ApiError> {
    const SIGNER: &str = "kubernetes.io/kube-apiserver-client";
    let text = |field: &str| request["spec"][field].as_str().unwrap_or_default();
    if text("signerName") != SIGNER {
        return Ok(());
    }
    let pem = base64::engine::general_purpose::STANDARD
        .decode(text("request"))
        .unwrap_or_default();
    match SigningRequest::read(&String::from_utf8_lossy(&pem)) {
        Ok(content) if content.subject.organizations.iter().any(|group| group == MASTERS) => {
            let why = format!("use of {SIGNER} signer with {MASTERS} group is not allowed");
            Err(ApiError::forbidden(
                &SIGNING_REQUESTS,
                metadata::text(request, "name"),
                &why,
            ))
        }
        _ => Ok(()),
    }
}

/// Applies the built-in validating admission to an update that RBAC allows.
///
/// # Errors
/// Returns 403 if a check rejects the update, and 422 if the mirror pod annotation changes.
pub fn validate_update(
    server: &ApiServer,
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    kind: &Kind,
    sub: Option<Subresource>,
    new: &Value,
    old: &Value,
) -> Result<(), ApiError> {
    node_restriction::update(ctx, kind, sub, new, old)?;
    owner_permissions::check(server, ctx, kind, new, Some(old))?;
    certificates::update(server, ctx, kind, new, old)?;
    if sub == Some(Subresource::Resize) {
        trierarch_api::admission::resize::check(snapshot, new, old)?;
    }
    if sub == Some(Subresource::Resize) || new["spec"]["resources"] != old["spec"]["resources"] {
        limit_range::check(snapshot, kind, new)?;
        classes::check_growth(snapshot, kind, new, old)?;
    }
    if sub != Some(Subresource::Status) && ctx.subresource != "scale" {
        check_pod_security(snapshot, ctx, kind, new, Some(old))?;
    }
    if is_resource(kind, "", "pods") {
        pod_admission::mirror_update(kind, new, old)?;
    }
    if kind.group == "rbac.authorization.k8s.io" && sub.is_none() && grants(new) != grants(old) {
        role_escalation::check(server, snapshot, ctx, kind, new)?;
    }
    if kind.is(&SIGNING_REQUESTS)
        && sub == Some(Subresource::Approval)
        && new["status"]["conditions"] != old["status"]["conditions"]
    {
        check_signer_permission(server, ctx, new, "approve")?;
    }
    if kind.is(&SIGNING_REQUESTS)
        && sub == Some(Subresource::Status)
        && new["status"]["certificate"] != old["status"]["certificate"]
    {
        check_signer_permission(server, ctx, new, "sign")?;
    }
    Ok(())
}

fn grants(value: &Value) -> [&Value; 4] {
    ["rules", "subjects", "roleRef", "aggregationRule"].map(|field| &value[field])
}

fn check_signer_permission(server: &ApiServer, ctx: &Ctx, request: &Value, verb: &str) -> Result<(), ApiError> {
    let signer = request["spec"]["signerName"].as_str().unwrap_or_default();
    if certificates::may_act_as_signer(server, ctx, verb, signer) {
        return Ok(());
    }
    Err(ApiError::forbidden(
        &SIGNING_REQUESTS,
        metadata::text(request, "name"),
        &format!("user not permitted to {verb} requests with signerName {signer:?}"),
    ))
}

/// Rejects the deletion of protected objects, and deletions that a node is not allowed to make.
///
/// # Errors
/// Returns 403 if the object may not be deleted.
pub fn validate_delete(ctx: &Ctx, kind: &Kind, object: &Object) -> Result<(), ApiError> {
    if is_resource(kind, "", "namespaces") && UNDELETABLE_NAMESPACES.contains(&object.name.as_str()) {
        return Err(ApiError::forbidden(
            &kind.group_resource(),
            &object.name,
            "this namespace may not be deleted",
        ));
    }
    if kind.is(&classes::PRIORITIES) && object.name.starts_with("system-") {
        return Err(ApiError::forbidden(
            &kind.group_resource(),
            &object.name,
            "this is a system priority class and cannot be deleted",
        ));
    }
    network_settings::on_delete(ctx, kind, object)?;
    node_restriction::delete(ctx, kind, object)
}

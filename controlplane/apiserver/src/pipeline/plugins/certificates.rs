//! Admission of ClusterTrustBundles and PodCertificateRequests. Signers rely on the identities in a request, and pods
//! rely on the signer that a bundle names, so the API server verifies both.

use std::sync::Arc;

use serde_json::Value;
use trierarch_api::json::{at, items, members, or, str_field};
use trierarch_api::kinds::certificates::{POD_CERTIFICATE_REQUESTS, TRUST_BUNDLES, validate_issue_time};
use trierarch_api::{ApiError, GroupResource, Kind, Object, Path, Problems, Snapshot};

use crate::apiserver::ApiServer;
use crate::message::request_info::RequestInfo;
use crate::pipeline::pod_admission::is_mirror;
use crate::pipeline::{Ctx, metadata};

const GROUP: &str = "certificates.k8s.io";

/// Checks a new object. Objects of other kinds always pass.
pub(crate) fn create(
    server: &ApiServer,
    snapshot: &dyn Snapshot,
    ctx: &Ctx,
    kind: &Kind,
    object: &Value,
) -> Result<(), ApiError> {
    if kind.is(&TRUST_BUNDLES) {
        check_attestation(server, ctx, object)
    } else if kind.is(&POD_CERTIFICATE_REQUESTS)
        && let Some(node) = ctx.user.node_name()
    {
        let name = or(metadata::text(object, "name"), metadata::text(object, "generateName"));
        requesting_pod(snapshot, node, object)
            .and_then(|pod| check_requested_signer(server, ctx, &pod, object))
            .map_err(|why| ApiError::forbidden(&POD_CERTIFICATE_REQUESTS, name, &why))
    } else {
        Ok(())
    }
}

/// Checks an update. Objects of other kinds always pass.
pub(crate) fn update(server: &ApiServer, ctx: &Ctx, kind: &Kind, new: &Value, old: &Value) -> Result<(), ApiError> {
    // Owner references and finalizers are exempt, so that a garbage collector needs no rights to signers.
    let differs = |pointer: &&str| new.pointer(pointer) != old.pointer(pointer);
    if kind.is(&TRUST_BUNDLES)
        && ["/spec", "/metadata/labels", "/metadata/annotations"]
            .iter()
            .any(differs)
    {
        return check_attestation(server, ctx, new);
    }
    if !kind.is(&POD_CERTIFICATE_REQUESTS) {
        return Ok(());
    }
    let (name, signer) = (metadata::text(old, "name"), at(old, "/spec/signerName"));
    if ctx.user.node_name().is_some() {
        return Err(ApiError::forbidden(
            &POD_CERTIFICATE_REQUESTS,
            name,
            "unexpected operation UPDATE",
        ));
    }
    let mut problems = Problems::default();
    if members(new, "status").ne(members(old, "status")) {
        validate_issue_time(new, ctx.now, &mut problems);
        if problems.is_empty() && !may_act_as_signer(server, ctx, "sign", signer) {
            let why = format!(
                r#"User {:?} is not permitted to "sign" for signer {signer:?}"#,
                ctx.user.name
            );
            problems.forbidden(&Path::new("spec.signerName"), why);
        }
    }
    if problems.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid(kind, name, &problems))
    }
}

/// Returns whether the caller has `verb` on a signer, or on all signers of its domain.
pub(crate) fn may_act_as_signer(server: &ApiServer, ctx: &Ctx, verb: &str, signer: &str) -> bool {
    let domain = signer.split_once('/').map_or(signer, |(domain, _)| domain);
    let is_allowed = |name: &str| server.decide(&ctx.user, &permission(verb, "signers", name)).allowed();
    ctx.local || is_allowed(signer) || is_allowed(&format!("{domain}/*"))
}

fn permission(verb: &str, resource: &str, name: &str) -> RequestInfo {
    RequestInfo {
        is_resource: true,
        verb: verb.to_owned(),
        group: GROUP.to_owned(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        name: name.to_owned(),
        ..RequestInfo::default()
    }
}

fn check_attestation(server: &ApiServer, ctx: &Ctx, bundle: &Value) -> Result<(), ApiError> {
    let signer = at(bundle, "/spec/signerName");
    if signer.is_empty() || may_act_as_signer(server, ctx, "attest", signer) {
        return Ok(());
    }
    let why = format!("user not permitted to attest for signerName {signer:?}");
    Err(ApiError::forbidden(
        &TRUST_BUNDLES,
        metadata::text(bundle, "name"),
        &why,
    ))
}

/// Returns the pod that a request names, if it runs on `node` and all names and UIDs in the request are its own.
fn requesting_pod(snapshot: &dyn Snapshot, node: &str, request: &Value) -> Result<Arc<Object>, String> {
    let (namespace, stated) = (metadata::text(request, "namespace"), |field: &str| {
        str_field(&request["spec"], field)
    });
    if stated("nodeName") != node {
        let named = stated("nodeName");
        return Err(format!(
            "PodCertificateRequest.Spec.NodeName={named:?}, which is not the requesting node {node:?}"
        ));
    }
    let find = |plural: &'static str, namespace: &str, subject: &str| {
        let (name, uid) = (stated(&format!("{subject}Name")), stated(&format!("{subject}UID")));
        let found = snapshot.get(&GroupResource::new("", plural), namespace, name);
        found
            .filter(|object| object.uid.0 == uid)
            .ok_or_else(|| format!("there is no {subject} {name:?} with UID {uid:?}"))
    };
    find("nodes", "", "node")?;
    let pod = find("pods", namespace, "pod")?;
    let (value, title) = (pod.value(), format!("{namespace}/{}", pod.name));
    if value["spec"]["nodeName"] != node {
        return Err(format!(
            "pod {title:?} is not running on node {node:?} named in the PodCertificateRequest"
        ));
    }
    if is_mirror(&value) {
        return Err(format!("pod {title:?} is a mirror pod"));
    }
    let (named, actual) = (stated("serviceAccountName"), at(&value, "/spec/serviceAccountName"));
    if named != actual {
        return Err(format!(
            "PodCertificateRequest for pod {title:?} contains serviceAccountName ({named:?}) that differs from running \
             pod ({actual:?})"
        ));
    }
    find("serviceaccounts", namespace, "serviceAccount").map(|_| pod)
}

/// Checks that the pod names the signer, or that the node was granted this signer for the pod's service account.
fn check_requested_signer(server: &ApiServer, ctx: &Ctx, pod: &Object, request: &Value) -> Result<(), String> {
    const VERB: &str = "request-serviceaccounts-podcertificate-signer";
    let (signer, value) = (at(request, "/spec/signerName"), pod.value());
    let mut sources = items(&value["spec"], "volumes").flat_map(|volume| items(&volume["projected"], "sources"));
    let grant = RequestInfo {
        namespace: pod.namespace.clone(),
        ..permission(VERB, &signer.replace('/', ":"), at(request, "/spec/serviceAccountName"))
    };
    if sources.any(|source| source["podCertificate"]["signerName"] == signer)
        || server.decide(&ctx.user, &grant).allowed()
    {
        return Ok(());
    }
    let title = format!("{}/{}", pod.namespace, pod.name);
    Err(format!(
        "pod {title:?} does not mount a podCertificate projected volume for signer {signer:?}"
    ))
}

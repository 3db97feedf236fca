//! Turns the text of a manifest into pods, with the defaults and the validation that the API server would apply.

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trierarch_api::json::{at, has, items, or, push, unset};
use trierarch_api::{ApiError, FieldValidation, Kind, Path, Problems, decode, kinds, names};

use crate::pod::origin::MIRROR;
use crate::pod::sources::references;

/// The annotation with a hash of the pod as it was written. Comments, formatting and new defaults do not change it.
pub(super) const DIGEST: &str = trierarch_api::annotations::MANIFEST_DIGEST;

#[derive(Default)]
pub(super) struct Manifest {
    /// The pods, which have no UID yet.
    pub(super) pods: Vec<Pod>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn parse(text: &str, node: &str) -> Result<Manifest> {
    let kind = kinds::builtins()
        .into_iter()
        .find(|kind| kind.kind == "Pod")
        .expect("Pod is a built-in kind");
    let documents =
        serde_json::from_str(text).map_or_else(|_| decode::parse_yaml_documents(text), |json: Value| Ok(vec![json]))?;
    let mut manifest = Manifest::default();
    for document in documents.into_iter().filter(|document| !document.is_null()) {
        ensure!(
            document["apiVersion"] == "v1" && document["kind"] == "Pod",
            "a manifest must have apiVersion v1 and kind Pod"
        );
        let digest = hex::encode(Sha256::digest(document.to_string()));
        let (mut pod, warnings) = decode::checked(&kind, document)?.finish(&kind, FieldValidation::Warn)?;
        ensure!(!at(&pod, "/metadata/name").is_empty(), "metadata.name is required");
        bind(&mut pod, node, &digest);
        kind.fill(&mut pod);
        manifest.pods.push(validated(&kind, pod)?);
        manifest.warnings.extend(warnings);
    }
    ensure!(!manifest.pods.is_empty(), "the file contains no pod");
    Ok(manifest)
}

/// Makes a pod a static pod of `node`, and drops what `kubectl get -o yaml` adds.
fn bind(pod: &mut Value, node: &str, digest: &str) {
    let mut annotations = pod["metadata"]["annotations"].take();
    unset(&mut annotations, MIRROR);
    annotations["kubernetes.io/config.source"] = "file".into();
    annotations[DIGEST] = digest.into();
    pod["metadata"] = json!({
        "name": format!("{}-{node}", at(pod, "/metadata/name")),
        "namespace": or(at(pod, "/metadata/namespace"), "default"),
        "labels": pod["metadata"]["labels"],
        "annotations": annotations,
    });
    unset(pod, "status");
    pod["spec"]["nodeName"] = node.into();
    // No taint stops a static pod, so none should delete its mirror pod.
    push(
        &mut pod["spec"],
        "tolerations",
        json!({"operator": "Exists", "effect": "NoExecute"}),
    );
}

fn validated(kind: &Kind, pod: Value) -> Result<Pod> {
    let (name, namespace, mut problems) = (
        at(&pod, "/metadata/name"),
        at(&pod, "/metadata/namespace"),
        Problems::default(),
    );
    problems.all_invalid(&Path::new("metadata.name"), name, names::dns_subdomain(name));
    problems.all_invalid(&Path::new("metadata.namespace"), namespace, names::dns_label(namespace));
    (kind.rules.validate)(&pod, &mut problems);
    (kind.rules.validate_create)(&pod, &mut problems);
    ensure!(problems.is_empty(), ApiError::invalid(kind, name, &problems));
    if let Some(field) = field_that_needs_the_api(&pod["spec"]) {
        bail!("static pods may not reference API objects, but this one has {field}");
    }
    let pod = Pod::deserialize(&pod).context("cannot decode the pod")?;
    ensure!(
        references(&pod).is_empty(),
        "static pods may not reference Secrets or ConfigMaps"
    );
    Ok(pod)
}

fn field_that_needs_the_api(spec: &Value) -> Option<&'static str> {
    let first_of = |value: &Value, fields: [&'static str; 3]| fields.into_iter().find(|field| has(value, field));
    let in_source = |source| first_of(source, ["serviceAccountToken", "clusterTrustBundle", "podCertificate"]);
    first_of(spec, ["serviceAccountName", "serviceAccount", "resourceClaims"]).or_else(|| {
        items(spec, "volumes").find_map(|volume| {
            first_of(volume, ["persistentVolumeClaim", "ephemeral", "csi"])
                .or_else(|| items(&volume["projected"], "sources").find_map(in_source))
        })
    })
}

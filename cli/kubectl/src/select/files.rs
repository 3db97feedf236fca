//! Resolves the objects in files to their resource types, namespaces and names.

use std::sync::Arc;

use anyhow::{anyhow, bail, ensure};
use serde_json::Value;
use trierarch_api::LabelSelector;
use trierarch_api::json::at;

use super::object::FetchedObject;
use super::selector::Selector;
use crate::discovery::{Discovery, Resource};
use crate::errors::{self, with_source};
use crate::manifest::{FileArgs, Loaded};
use crate::path_segment::{Name, check_namespace};
use crate::session::Session;

impl FetchedObject {
    /// Identifies an object from a file.
    ///
    /// # Errors
    /// Returns the errors of [`resolve_object`], or an error if the object has no valid name.
    pub fn from_manifest(discovery: &Discovery, session: &Session, mut manifest: Loaded) -> anyhow::Result<Self> {
        let (resource, namespace) =
            resolve_object(discovery, &mut manifest, &session.namespace, session.namespace_given)?;
        let name = Name::of(&manifest.object).map_err(|error| with_source(error, "reading", Some(&manifest.source)))?;
        Ok(Self {
            resource,
            namespace,
            name,
            object: manifest.object,
            source: Some(manifest.source),
        })
    }
}

/// Loads the objects whose labels in the files match the selector.
///
/// # Errors
/// Returns an error if a file or the selector is invalid.
pub fn load(files: &FileArgs, labels: Option<&Selector>) -> anyhow::Result<Vec<Loaded>> {
    let mut loaded = files.load()?;
    if let Some(selector) = labels.map(parse_labels).transpose()? {
        loaded.retain(|manifest| selector.matches_json(&manifest.object["metadata"]["labels"]));
    }
    Ok(loaded)
}

pub(super) fn parse_labels(selector: &Selector) -> anyhow::Result<LabelSelector> {
    let text: &str = selector;
    LabelSelector::parse(text).map_err(|error| anyhow!("the provided selector {text:?} is not valid: {error}"))
}

/// Identifies all objects, or returns all errors. With `all_namespaces` there is no default namespace.
pub(super) async fn resolve_all(
    session: &Session,
    loaded: Vec<Loaded>,
    all_namespaces: bool,
) -> anyhow::Result<Vec<FetchedObject>> {
    let discovery = session.discovery().await?;
    let mut targets = Vec::new();
    let mut failures = Vec::new();
    for manifest in loaded {
        let lacks_namespace = all_namespaces && at(&manifest.object, "/metadata/namespace").is_empty();
        match FetchedObject::from_manifest(&discovery, session, manifest) {
            Ok(target) if lacks_namespace && target.resource.namespaced => {
                bail!(super::arguments::NAME_IN_ALL_NAMESPACES)
            }
            Ok(target) => targets.push(target),
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)?;
    Ok(targets)
}

/// Returns the resource type and namespace of an object from a file. Sets the object's namespace if it has none.
///
/// # Errors
/// Returns an error if the kind does not exist, or if `-n` conflicts with the object's namespace.
pub fn resolve_object(
    discovery: &Discovery,
    manifest: &mut Loaded,
    namespace: &str,
    namespace_given: bool,
) -> anyhow::Result<(Arc<Resource>, Option<String>)> {
    let text = |field: &str| manifest.object[field].as_str().unwrap_or_default().to_owned();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    let meta = |field: &str| {
        manifest.object["metadata"][field]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    let object_namespace = meta("namespace");
    let Some(resource) = discovery.by_kind(&api_version, &kind) else {
        return Err(anyhow!(
            "resource mapping not found for name: {:?} namespace: {object_namespace:?} from {:?}: no matches for kind {kind:?} in version {api_version:?}\nensure CRDs are installed first",
            meta("name"),
            manifest.source
        ));
    };
    // YAML reads `namespace: 2024` as a number, which must not count as a missing namespace.
    let metadata = &manifest.object["metadata"];
    ensure!(
        (metadata.is_object() || metadata.is_null())
            && (metadata["namespace"].is_string() || metadata["namespace"].is_null()),
        "unable to decode {:?}: metadata must be an object, and its namespace a string",
        manifest.source
    );
    if !resource.namespaced {
        return Ok((resource, None));
    }
    if object_namespace.is_empty() {
        manifest.object["metadata"]["namespace"] = Value::String(namespace.to_owned());
        return Ok((resource, Some(namespace.to_owned())));
    }
    if namespace_given {
        require_namespace(&object_namespace, namespace)?;
    }
    check_namespace(&object_namespace)?;
    Ok((resource, Some(object_namespace)))
}

/// Checks that an object is in the namespace of the command.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the namespaces differ.
pub fn require_namespace(object_namespace: &str, namespace: &str) -> anyhow::Result<()> {
    if object_namespace != namespace {
        bail!(
            "the namespace from the provided object {object_namespace:?} does not match the namespace {namespace:?}. You must pass '--namespace={object_namespace}' to perform this operation."
        );
    }
    Ok(())
}

//! Resolves the objects in files to their resource types, namespaces and names.

use anyhow::{anyhow, bail};
use trierarch_api::LabelSelector;
use trierarch_api::json::at;
use trierarch_session::Session;
use trierarch_session::discovery::Discovery;
use trierarch_session::manifest::{FileArgs, Loaded, resolve_object};
use trierarch_session::path_segment::Name;

use super::object::FetchedObject;
use super::selector::Selector;
use crate::errors::{self, with_source};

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

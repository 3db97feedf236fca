//! Resolves the objects in files to their resource types, namespaces and names.

use std::sync::Arc;

use anyhow::{anyhow, bail, ensure};
use serde_json::Value;
use trierarch_api::LabelSelector;
use trierarch_api::json::at;
use trierarch_session::Session;
use trierarch_session::discovery::{Discovery, Resource};
use trierarch_session::manifest::{FileArgs, Loaded, resolve_object};
use trierarch_session::path_segment::Name;

use super::object::FetchedObject;
use super::selector::Selector;
use crate::errors::with_source;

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

    /// Identifies an object from a file without discovery. The plural is a guess that is only fit for messages.
    pub(super) fn offline(manifest: Loaded) -> anyhow::Result<Self> {
        let api_version = at(&manifest.object, "/apiVersion");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let kind = at(&manifest.object, "/kind");
        let resource = Resource {
            group: group.to_owned(),
            version: version.to_owned(),
            kind: kind.to_owned(),
            singular: kind.to_lowercase(),
            plural: kind.to_lowercase() + "s",
            namespaced: manifest.object["metadata"]["namespace"].is_string(),
            ..Resource::default()
        };

        let target = Self::new(Arc::new(resource), manifest.object)
            .map_err(|error| with_source(error, "reading", Some(&manifest.source)))?;
        Ok(Self {
            source: Some(manifest.source),
            ..target
        })
    }
}

/// Loads the objects whose labels in the files match the selector. The errors of broken files are returned next to
/// the objects.
///
/// # Errors
/// Returns the errors of [`FileArgs::load_each`], or an error if the selector is invalid.
pub fn load_each(files: &FileArgs, labels: Option<&Selector>) -> anyhow::Result<(Vec<Loaded>, Vec<anyhow::Error>)> {
    load_each_or(files, labels, |_| false)
}

/// Works like [`load_each`], but also returns the objects that are exempt from the selector.
///
/// # Errors
/// Returns the errors of [`load_each`].
pub fn load_each_or(
    files: &FileArgs,
    labels: Option<&Selector>,
    is_exempt: impl Fn(&Value) -> bool,
) -> anyhow::Result<(Vec<Loaded>, Vec<anyhow::Error>)> {
    let (mut loaded, mut failures) = files.load_each()?;
    if let Some(selector) = labels.map(parse_labels).transpose()? {
        loaded.retain(|manifest| match has_labels(&manifest.object, &selector) {
            Ok(matches) => matches || is_exempt(&manifest.object),
            Err(error) => {
                failures.push(anyhow!("unable to decode {:?}: {error}", manifest.source));
                false
            }
        });
    }
    Ok((loaded, failures))
}

/// Compares an object from a file with a selector. YAML reads `managed: true` as a boolean, which must not count as a
/// missing label: the object would be pruned.
fn has_labels(object: &Value, selector: &LabelSelector) -> anyhow::Result<bool> {
    let labels = &object["metadata"]["labels"];
    for map in [&object["metadata"], labels] {
        ensure!(
            map.is_object() || map.is_null(),
            "metadata and its labels must be objects"
        );
    }

    let mut matches = true;
    for requirement in selector.requirements() {
        let value = labels.get(&requirement.key);
        ensure!(
            value.is_none_or(|value| value.is_string() || value.is_null()),
            "the label {:?} must be a string: put its value in quotes",
            requirement.key
        );
        matches &= requirement.matches(value.map(|value| value.as_str().unwrap_or_default()));
    }
    Ok(matches)
}

pub(super) fn parse_labels(selector: &Selector) -> anyhow::Result<LabelSelector> {
    let text: &str = selector;
    LabelSelector::parse(text).map_err(|error| anyhow!("the provided selector {text:?} is not valid: {error}"))
}

/// Identifies objects, and adds the errors to `failures`. With `all_namespaces` there is no default namespace.
pub(super) async fn resolve_all(
    session: &Session,
    loaded: Vec<Loaded>,
    all_namespaces: bool,
    failures: &mut Vec<anyhow::Error>,
) -> anyhow::Result<Vec<FetchedObject>> {
    if loaded.is_empty() {
        return Ok(Vec::new());
    }

    let discovery = session.discovery().await?;
    let mut targets = Vec::new();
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
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_label_of_the_wrong_type_is_not_a_missing_label() {
        let selector = LabelSelector::parse("managed").unwrap();
        for (labels, expected) in [
            (json!({"managed": "true"}), Some(true)),
            (json!({"managed": null}), Some(true)),
            (json!({"other": 1}), Some(false)),
            (Value::Null, Some(false)),
            (json!({"managed": true}), None),
            (json!([{"managed": "true"}]), None),
        ] {
            let object = json!({"metadata": {"labels": labels}});
            assert_eq!(has_labels(&object, &selector).ok(), expected, "{labels}");
        }
    }
}

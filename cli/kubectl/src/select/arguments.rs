//! Resolves `TYPE`, `TYPE NAME...` and `TYPE/NAME...`, with comma-separated types and categories.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{bail, ensure};
use trierarch_session::discovery::{Discovery, Resource};
use trierarch_session::path_segment::Name;

use super::list::ListFilter;
use super::object::ObjectSelection;
use crate::errors::Plain;

pub(super) const NAME_IN_ALL_NAMESPACES: &str = "a resource cannot be retrieved by name across all namespaces";

/// The real kubectl's error message for a command without resources.
const NO_RESOURCES_MESSAGE: &str = "You must provide one or more resources by argument or filename.\n\
Example resource specifications include:\n   '-f rsrc.yaml'\n   '--filename=rsrc.json'\n   '<resource> <name>'\n   '<resource>'";

/// Resolves resource arguments to the objects that they refer to.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the arguments conflict or a resource type does not exist.
pub fn resolve(
    discovery: &Discovery,
    args: &[String],
    namespace: &str,
    filter: &ListFilter,
    type_selects_all: bool,
) -> anyhow::Result<Vec<ObjectSelection>> {
    let has_selector = filter.replaces_names();
    let namespace_for =
        |resource: &Resource| (resource.namespaced && !filter.all_namespaces).then(|| namespace.to_owned());
    let select_one = |resource: Arc<Resource>, name: &str| -> anyhow::Result<ObjectSelection> {
        if filter.all_namespaces && resource.namespaced {
            bail!(NAME_IN_ALL_NAMESPACES);
        }
        Ok(ObjectSelection::One {
            namespace: namespace_for(&resource),
            resource,
            name: Name::new(name)?,
            source: None,
        })
    };
    if args.iter().any(|arg| arg.contains('/')) {
        let mut wanted = Vec::new();
        for arg in args {
            let Some((kind, name)) = arg.split_once('/') else {
                bail!(
                    "there is no need to specify a resource type as a separate argument when passing arguments in resource/name form (e.g. 'kubectl get resource/<resource_name>' instead of 'kubectl get resource resource/<resource_name>'"
                );
            };
            if kind.is_empty() || name.is_empty() || name.contains('/') {
                bail!("arguments in resource/name form must have a single resource and name");
            }
            if has_selector {
                return Err(Plain("error: name cannot be provided when a selector is specified".to_owned()).into());
            }
            wanted.push(select_one(discovery.resource(kind)?, name)?);
        }
        return Ok(wanted);
    }
    let Some((types, names)) = args.split_first() else {
        bail!("{NO_RESOURCES_MESSAGE}")
    };
    let mut resources = Vec::new();
    for word in types.split(',') {
        let found = discovery.category_or_resource(word)?;
        ensure!(
            names.is_empty() || found.len() == 1,
            "you must specify only one resource"
        );
        for resource in found {
            if !resources.contains(&resource) {
                resources.push(resource);
            }
        }
    }
    if names.is_empty() {
        ensure!(
            has_selector || type_selects_all,
            "resource(s) were provided, but no name was specified"
        );
        return Ok(resources
            .into_iter()
            .map(|resource| ObjectSelection::All {
                namespace: namespace_for(&resource),
                resource,
            })
            .collect());
    }
    if has_selector {
        bail!("name cannot be provided when a selector is specified");
    }
    let mut wanted = Vec::new();
    for resource in resources {
        for name in names {
            wanted.push(select_one(Arc::clone(&resource), name)?);
        }
    }
    Ok(wanted)
}

/// Returns a warning for each other resource that a short name in the arguments could mean.
pub fn ambiguities(discovery: &Discovery, args: &[String]) -> BTreeSet<String> {
    let prefixes = args.iter().filter_map(|arg| Some(arg.split_once('/')?.0));
    let types: BTreeSet<&str> = args
        .iter()
        .take(1)
        .flat_map(|arg| arg.split(','))
        .chain(prefixes)
        .collect();

    let mut warnings = BTreeSet::new();
    for word in types {
        let has_short_name = |resource: &Resource| resource.short_names.iter().any(|short| short == word);
        let Some(chosen) = discovery.resource(word).ok().filter(|found| has_short_name(found)) else {
            continue;
        };
        for other in &discovery.resources {
            if other.group != chosen.group && has_short_name(other) {
                let name = other.group_resource();
                warnings.insert(format!(
                    "short name {word:?} could also match lower priority resource {name}"
                ));
            }
        }
    }
    warnings
}

//! Converts between a command's arguments and errors and those of `trierarch_history`.

use anyhow::bail;
use trierarch_history::{Error, Target};

use crate::discovery::Resource;
use crate::session::Session;

/// Resolves `TYPE`, `TYPE/NAME` or `TYPE NAME`, without reading the object.
///
/// # Errors
/// Fails if the words have another form, or the server has no such resource type.
pub async fn resolve(session: &Session, words: &[String]) -> anyhow::Result<Target> {
    let parts: Vec<&str> = words.iter().flat_map(|word| word.split('/')).collect();
    let (resource, name) = match parts[..] {
        [resource] if !resource.is_empty() => (resource, ""),
        [resource, name] if !resource.is_empty() && !matches!(name, "" | "." | "..") => (resource, name),
        _ => bail!(
            "expected one object as TYPE/NAME or TYPE NAME, but got {:?}",
            words.join(" ")
        ),
    };
    let resource = session.discovery().await?.resource(resource)?;
    Ok(target_of(&resource, &session.namespace, name))
}

/// Identifies an object. The namespace is ignored for a cluster-scoped resource.
pub fn target_of(resource: &Resource, namespace: &str, name: &str) -> Target {
    Target {
        api_version: resource.api_version(),
        kind: resource.kind.clone(),
        plural: resource.plural.clone(),
        namespace: resource.namespaced.then(|| namespace.to_owned()),
        name: name.to_owned(),
    }
}

/// Unwraps the error of a request, so that it is printed as in the other commands.
pub fn kubectl_error(error: Error) -> anyhow::Error {
    match error {
        Error::Request(error) => error.into(),
        other => other.into(),
    }
}

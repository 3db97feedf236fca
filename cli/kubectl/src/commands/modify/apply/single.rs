//! Identifies and applies single objects, also for the commands of other crates.

use anyhow::bail;
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_api::json::at;
use trierarch_console::output::note;
use trierarch_session::Session;
use trierarch_session::discovery::Discovery;
use trierarch_session::manifest::Loaded;

use super::client_side::ClientSide;
use crate::mutate::DryRun;
use crate::select::FetchedObject;
use crate::{errors, last_applied};

/// Applies one object as `kubectl apply` does, and returns the stored object and a word such as `created`. With
/// `recreate`, an object that was applied with other content is deleted first.
///
/// # Errors
/// Returns errors worded as in kubectl.
pub async fn apply_object(
    session: &Session,
    object: Value,
    source: &str,
    recreate: bool,
) -> anyhow::Result<(Value, &'static str)> {
    let target = Box::pin(locate(session, object, source)).await?;
    let method = ClientSide::new(DryRun::No);
    let modified = last_applied::with_annotation(&target.object);
    if recreate
        && let Ok(live) = session.get(&target.path()).await
        && last_applied::read(&live) != last_applied::read(&modified)
    {
        return Ok((
            Box::pin(method.recreate(session, &target, &live, modified)).await?,
            "created",
        ));
    }
    Box::pin(method.apply(session, &target))
        .await
        .inspect(|(stored, _)| warn_if_deleting(stored))
}

/// Asks the server whether it would accept [`apply_object`], and changes nothing.
///
/// # Errors
/// Returns errors worded as in kubectl.
pub async fn check_object(session: &Session, object: Value, source: &str, recreate: bool) -> anyhow::Result<()> {
    let target = Box::pin(locate(session, object, source)).await?;
    let method = ClientSide::new(DryRun::Server);
    if !recreate {
        return Box::pin(method.apply(session, &target)).await.map(drop);
    }
    match Box::pin(method.create(session, &target, target.object.clone())).await {
        // The server validates an object before it looks for one with the same name.
        Err(error) if errors::has_reason(&error, Reason::AlreadyExists) => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// Returns the content with which an object was last applied, which is empty if it was created in another way. Returns
/// `None` if the object or its kind is not found.
///
/// # Errors
/// Fails if the object cannot be read.
pub async fn last_applied_object(session: &Session, object: Value) -> anyhow::Result<Option<Value>> {
    let discovery = Box::pin(discovery_for(session, &object)).await?;
    let Ok(target) = target_of(
        &discovery,
        session,
        Loaded {
            object,
            source: String::new(),
        },
    ) else {
        return Ok(None);
    };
    match session.get(&target.path()).await {
        Err(error) if errors::has_reason(&error, Reason::NotFound) => Ok(None),
        live => Ok(Some(last_applied::read(&live?))),
    }
}

/// Finds the resource and the namespace of an object.
async fn locate(session: &Session, object: Value, source: &str) -> anyhow::Result<FetchedObject> {
    let discovery = discovery_for(session, &object).await?;
    target_of(
        &discovery,
        session,
        Loaded {
            object,
            source: source.to_owned(),
        },
    )
}

async fn discovery_for(session: &Session, object: &Value) -> anyhow::Result<std::sync::Arc<Discovery>> {
    let discovery = session.discovery().await?;
    if discovery
        .by_kind(at(object, "/apiVersion"), at(object, "/kind"))
        .is_some()
    {
        return Ok(discovery);
    }
    // The kind may have been defined since the session began.
    Ok(Discovery::fetch(session).await?.into())
}

pub(super) fn target_of(discovery: &Discovery, session: &Session, manifest: Loaded) -> anyhow::Result<FetchedObject> {
    let prefix = at(&manifest.object, "/metadata/generateName");
    if !prefix.is_empty() && at(&manifest.object, "/metadata/name").is_empty() {
        bail!("from {prefix}: cannot use generate name with apply");
    }
    FetchedObject::from_manifest(discovery, session, manifest)
}

/// Warns that a change will not last, because the object is about to disappear.
pub fn warn_if_deleting(object: &Value) {
    if !object["metadata"]["deletionTimestamp"].is_null() {
        let name = at(object, "/metadata/name");
        note(format!(
            "Warning: Detected changes to resource {name} which is currently being deleted."
        ));
    }
}

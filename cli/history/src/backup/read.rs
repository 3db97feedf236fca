//! Reads what the cluster has before a restore.

use serde_json::{Value, json};
use trierarch_api::backups::{self, Backup, Contents, RestoreStatus};
use trierarch_api::json::{at, items};
use trierarch_client::{Client, Error};

use super::claims::has_data;
use super::model::{Cluster, Options, Plan, RestoreError, is_claim, is_restored_from, name};
use crate::discovery;
use crate::error::is_forbidden;
use crate::read::current;
use crate::target::Target;

/// Returns the backup to use if the user names none. `backups` are those of one namespace name, oldest first. The
/// present namespace's own backups are preferred.
///
/// # Errors
/// Fails if a request fails.
pub async fn default_backup(client: &Client, backups: &[Backup]) -> Result<Option<Backup>, Error> {
    let Some(first) = backups.first() else {
        return Ok(None);
    };
    let namespace = Box::pin(read_namespace(client, &first.namespace)).await?;
    Ok(super::identity::preferred(backups, &namespace.unwrap_or_default()).cloned())
}

/// Plans a restore without writing anything.
///
/// # Errors
/// Fails if the restore would replace data without permission, or if a request fails.
pub async fn prepare(client: &Client, contents: &Contents, options: &Options) -> Result<Plan, RestoreError> {
    let cluster = Box::pin(read(client, contents, &options.namespace)).await?;
    super::plan::plan(contents, options, &cluster).map_err(RestoreError::Refused)
}

/// Returns a line for each object of a plan that says what would happen to it.
///
/// # Errors
/// Fails if an object cannot be read.
pub async fn preview(client: &Client, plan: &Plan) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();
    for step in plan.namespace.iter().chain(&plan.definitions) {
        lines.push(format!("{} would be created", step.target));
    }
    for step in &plan.steps {
        let is_among = |claims: &[String]| is_claim(&step.object) && claims.contains(&step.target.name);
        let outcome = if is_among(&plan.filled) {
            "would be created with its data"
        } else if is_among(&plan.overwritten) {
            "would have its data replaced"
        } else if plan.namespace.is_none() && Box::pin(current(client, &step.target)).await?.is_some() {
            "exists, and would be left as it is"
        } else {
            "would be created"
        };
        lines.push(format!("{} {outcome}", step.target));
    }
    Ok(lines)
}

async fn read_namespace(client: &Client, name: &str) -> Result<Option<Value>, Error> {
    match current(client, &Target::core("Namespace", "namespaces", name)).await {
        // A user who may not read a namespace could not create it either.
        Err(error) if is_forbidden(&error) => Ok(Some(json!({}))),
        result => result,
    }
}

async fn read(client: &Client, contents: &Contents, namespace: &str) -> Result<Cluster, Error> {
    let mut cluster = Cluster {
        collections: discovery::collections(client, Some(namespace)).await?,
        ..Cluster::default()
    };
    cluster.namespace = read_namespace(client, namespace).await?;
    cluster.classes = match client.get::<Value>("/apis/storage.k8s.io/v1/storageclasses").await {
        Err(error) if is_forbidden(&error) => None,
        result => Some(items(&result?, "items").cloned().collect()),
    };
    for claim in contents.objects.iter().filter(|object| is_claim(object)) {
        let target = Target {
            namespace: Some(namespace.to_owned()),
            ..Target::core("PersistentVolumeClaim", "persistentvolumeclaims", name(claim))
        };
        let volume = at(claim, "/spec/volumeName");
        if let Some(existing) = current(client, &target).await? {
            if is_restored_from(&existing, &contents.backup.name) && is_unfilled(client, namespace, &existing).await? {
                cluster.unfilled.insert(target.name.clone());
            }
            cluster.claims.insert(target.name, existing);
        } else if !volume.is_empty() && !has_data(contents, &target.name) {
            match current(client, &Target::core("PersistentVolume", "persistentvolumes", volume)).await {
                Err(error) if is_forbidden(&error) => {}
                result => cluster.volumes.extend(result?.map(|found| (volume.to_owned(), found))),
            }
        }
    }
    Ok(cluster)
}

async fn is_unfilled(client: &Client, namespace: &str, claim: &Value) -> Result<bool, Error> {
    let Some(restore) = backups::restore_of(claim) else {
        return Ok(false);
    };
    if at(claim, "/spec/volumeName").is_empty() {
        return Ok(true);
    }
    let path = backups::restore_path(namespace, &crate::target::escape(restore));
    match client.get::<RestoreStatus>(&path).await {
        Err(error) if error.is_not_found() => Ok(false),
        result => Ok(result?
            .claims
            .iter()
            .any(|state| state.claim == name(claim) && !state.is_overwrite && !state.is_complete && !state.has_failed)),
    }
}

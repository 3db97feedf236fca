//! Takes a backup: one snapshot for each claim, and then the snapshot of the objects, which makes the backup complete.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use trierarch_api::backups::{Backup, ClaimData, ScheduleSpec};
use trierarch_backup::restic::{Repository, Restic};
use trierarch_backup::session::{Operation, Progress, Request};

use super::plan::Group;
use super::{CONTENTS_FILE, catalog, fresh_view, last_backup, objects, read_snapshots};
use crate::clock;
use crate::volume_data::routes::Reporter;
use crate::volume_data::{Services, agents, images, restores, targets};

const BACKUPS_PER_NAMESPACE_DEFAULT: u32 = 100;

/// An authorized request for a backup.
pub(crate) struct Order {
    pub(crate) namespace: String,
    pub(crate) namespace_uid: String,
    /// It is empty if the user has not chosen a target.
    pub(crate) target: String,
    /// The name and the spec of the BackupSchedule that takes the backup.
    pub(crate) schedule: Option<(String, ScheduleSpec)>,
    /// Further tags for the snapshot of the objects.
    pub(crate) tags: Vec<String>,
}

/// Takes a backup. If it fails or is cancelled through the reporter, its snapshots are removed.
pub(crate) async fn take(services: &Services, order: &Order, reporter: &Reporter) -> anyhow::Result<Backup> {
    let result = Box::pin(save_or_remove(services, order, reporter)).await;
    if let Ok(target) = targets::choose(&services.server.snapshot(), &order.namespace, &order.target) {
        services.files.prunes.note_backup(target.name(), result.as_ref().err());
    }
    result
}

async fn save_or_remove(services: &Services, order: &Order, reporter: &Reporter) -> anyhow::Result<Backup> {
    let (mut backup, repository) = reporter.unless_cancelled(Box::pin(begin(services, order))).await?;
    let restic = targets::restic_for(services, repository.clone())?;
    let saving = Box::pin(save(services, &repository, &restic, &mut backup, &order.tags, reporter));
    let saved = tokio::time::timeout(catalog::DURATION_MAX.unsigned_abs(), reporter.unless_cancelled(saving)).await;
    match saved.unwrap_or_else(|_elapsed| Err(too_slow())) {
        Ok(volumes) => {
            tracing::info!(namespace = backup.namespace, name = backup.name, "Took a backup");
            if let Err(error) = last_backup::record(services, &backup, &volumes).await {
                reporter.warn(format!("cannot record the backup on its PersistentVolumes: {error}"));
            }
            Ok(backup)
        }
        Err(error) => {
            let removal = async {
                let snapshots = read_snapshots(&restic).await?;
                super::forget(&restic, &snapshots, std::slice::from_ref(&backup)).await
            };
            if let Err(error) = Box::pin(removal).await {
                let error = format!("{error:#}");
                tracing::warn!(
                    name = backup.name,
                    error,
                    "Could not remove the snapshots of a failed backup yet"
                );
            }
            Err(error)
        }
    }
}

fn too_slow() -> anyhow::Error {
    anyhow!(
        "the backup was stopped after {} hours",
        catalog::DURATION_MAX.as_hours()
    )
}

/// Opens the target, checks the namespace's limit, and removes what killed backups have left.
async fn begin(services: &Services, order: &Order) -> anyhow::Result<(Backup, Repository)> {
    let namespace = &order.namespace;
    ensure!(!order.namespace_uid.is_empty(), "namespace {namespace} does not exist");
    let target = targets::choose(&services.server.snapshot(), namespace, &order.target)?;
    let repository = Box::pin(targets::open(services, target.name())).await?;
    let restic = targets::restic_for(services, repository.clone())?;
    let snapshots = read_snapshots(&restic).await?;
    let abandoned = catalog::abandoned(&snapshots, clock::now());
    if !abandoned.is_empty()
        && let Err(error) = Box::pin(restic.forget(&abandoned)).await
    {
        tracing::warn!(%error, "Could not remove the snapshots of incomplete backups yet");
    }
    let (mut backup, now) = (Backup::default(), clock::now());
    (backup.name, backup.time) = (catalog::new_name(now, rand::random()), Some(now));
    (backup.namespace, backup.namespace_uid) = (namespace.clone(), order.namespace_uid.clone());
    target.name().clone_into(&mut backup.target);
    let mut existing = catalog::backups(&snapshots, target.name());
    existing.retain(|other| other.namespace_uid == backup.namespace_uid);
    let mut count = existing.len();
    if let Some((name, spec)) = &order.schedule {
        backup.schedule.clone_from(name);
        // Otherwise a schedule that has reached the limit could never remove its old backups.
        let (expired, needed) = (
            catalog::expired(&existing, &backup, spec),
            restores::needed_backups(services),
        );
        count -= expired.iter().filter(|old| !needed.contains(&old.name)).count();
    }
    let limit = target
        .spec
        .backups_per_namespace_max
        .unwrap_or(BACKUPS_PER_NAMESPACE_DEFAULT);
    ensure!(
        count < limit as usize,
        "namespace {namespace} has reached the limit of {limit} backups in target {}: delete some, or ask an administrator to raise the target's backupsPerNamespaceMax",
        backup.target
    );
    Ok((backup, repository))
}

/// Saves all snapshots and completes the description. Returns the names of the PersistentVolumes that it has saved.
async fn save(
    services: &Services,
    repository: &Repository,
    restic: &Restic,
    backup: &mut Backup,
    further_tags: &[String],
    reporter: &Reporter,
) -> anyhow::Result<Vec<String>> {
    reporter.report("reading the objects", 0, 0);
    let view = fresh_view(services).await?;
    let (registry, subject) = (Arc::clone(services.server.registry()), backup.clone());
    let (mut contents, groups) =
        tokio::task::spawn_blocking(move || objects::read(&view, &registry, &subject)).await??;
    reporter.report("reading the images", 0, 0);
    let space = services.files.scratch.clone();
    let directory = space
        .on_disk()
        .context("cannot create a temporary directory on the master")?;
    let (images, warnings) = Box::pin(images::export(services, &contents.objects, directory.path())).await?;
    contents.images = images;
    contents.warnings.extend(warnings);
    let (mut volumes, mut hook_milliseconds) = (Vec::new(), 0);
    for group in &groups {
        let (claims, warnings) = Box::pin(save_group(
            services,
            repository,
            backup,
            group,
            &mut hook_milliseconds,
            reporter,
        ))
        .await?;
        contents.claims.extend(claims);
        contents.warnings.extend(warnings);
        volumes.extend(group.volumes.iter().map(|volume| volume.name.clone()));
    }
    contents.claims.sort_by(|left, right| left.claim.cmp(&right.claim));
    // Everybody who may read the backup sees its warnings.
    targets::Redactor::new(&services.server.snapshot()).redact_all(&mut contents.warnings);
    for warning in &contents.warnings {
        reporter.warn(warning.clone());
    }
    (backup.objects, backup.claims) = (contents.objects.len() as u64, contents.claims.len() as u64);
    backup.bytes = contents.claims.iter().map(|claim| claim.bytes).sum();
    contents.backup = backup.clone();
    let write = move || {
        let bytes = serde_json::to_vec(&contents)?;
        objects::check_size(bytes.len())?;
        let written = space.with_file(directory, CONTENTS_FILE, &bytes);
        written.context("cannot write the objects to a temporary file on the master")
    };
    let directory = tokio::task::spawn_blocking(write).await??;
    // The caller's timer does not count the time for which the machine was suspended.
    if backup
        .time
        .is_some_and(|time| clock::now().duration_since(time) > catalog::DURATION_MAX)
    {
        return Err(too_slow());
    }
    let progress = |done: u64, total: u64| reporter.report("saving the objects and images", done, total);
    progress(0, 0);
    let tags = [&catalog::object_tags(backup), further_tags].concat();
    let saved = Box::pin(restic.back_up(directory.path(), Path::new("."), &tags, &progress)).await;
    backup.snapshot = saved.context("cannot save the objects")?.snapshot;
    Ok(volumes)
}

/// Has an agent save a group's volumes. Returns their snapshots and the agent's warnings, and adds the hooks' time.
async fn save_group(
    services: &Services,
    repository: &Repository,
    backup: &Backup,
    group: &Group,
    hook_milliseconds: &mut u64,
    reporter: &Reporter,
) -> anyhow::Result<(Vec<ClaimData>, Vec<String>)> {
    let mut request = Request::default();
    (request.operation, request.id) = (Operation::BackUp, backup.name.clone());
    (request.namespace, request.volumes) = (backup.namespace.clone(), group.volumes.clone());
    (request.repository, request.tags) = (repository.clone(), catalog::claim_tags(backup));
    request.hook_milliseconds = *hook_milliseconds;
    let names: Vec<&str> = group.volumes.iter().map(|volume| volume.claim.as_str()).collect();
    let progress = |progress: Progress| reporter.report(&progress.step, progress.done_bytes, progress.total_bytes);
    let outcome = Box::pin(agents::run(&services.server, &group.node, request, &progress))
        .await
        .with_context(|| format!("cannot back up claim {}", names.join(", ")))?;
    *hook_milliseconds = outcome.hook_milliseconds;
    let mut claims = Vec::new();
    for name in names {
        let saved = outcome
            .volumes
            .iter()
            .find(|volume| volume.claim == name && !volume.snapshot.is_empty())
            .with_context(|| format!("node {} has saved no snapshot of claim {name}", group.node))?;
        let mut data = ClaimData::default();
        (data.claim, data.node, data.snapshot) = (name.to_owned(), group.node.clone(), saved.snapshot.clone());
        (data.bytes, data.files) = (saved.bytes, saved.files);
        claims.push(data);
    }
    tracing::info!(
        namespace = backup.namespace,
        node = group.node,
        frozen_milliseconds = outcome.frozen_milliseconds,
        "Backed up volumes"
    );
    Ok((claims, outcome.warnings))
}

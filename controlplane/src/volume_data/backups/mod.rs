//! The backups in the targets' repositories: finding, reading, verifying and deleting them. `take.rs` creates one.

mod catalog;
mod last_backup;
mod objects;
mod plan;
mod prunes;
mod schedules;
mod scratch;
mod slots;
mod take;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use trierarch_api::backups::{Backup, Contents, Listing};
use trierarch_api::{ApiError, Reason};
use trierarch_apiserver::apiserver::StoreSnapshot;
use trierarch_apiserver::clock::Deadline;
use trierarch_backup::restic::{Restic, Snapshot};

pub(super) use self::prunes::Prunes;
pub(super) use self::schedules::controller;
pub(super) use self::scratch::ScratchSpace;
pub(super) use self::slots::Slots;
pub(super) use self::take::{Order, take};
use super::routes::Reporter;
use super::targets::{self, Target};
use super::{Services, restores};

/// The version of [`Contents`].
const FORMAT: u32 = 1;
const CONTENTS_FILE: &str = "contents.json";
const CONTENTS_BYTES_MAX: usize = 64 << 20;
/// The time limit for listing a repository's snapshots, and for reading a backup's objects.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// The backups to which a request may refer.
pub(super) struct Scope {
    /// It is empty for all namespaces.
    pub(super) namespace: String,
    /// It is empty if the namespace does not exist.
    pub(super) namespace_uid: String,
    /// Whether the user has the request's permission in all namespaces.
    pub(super) is_cluster_wide: bool,
    /// It is empty for all targets.
    pub(super) target: String,
}

/// A backup, and the repository that holds it.
pub(super) struct Found {
    pub(super) backup: Backup,
    restic: Restic,
    snapshots: Vec<Snapshot>,
}

impl Scope {
    /// Returns the targets in this scope, or an error if there is none.
    pub(super) fn targets(&self, services: &Services) -> Result<Vec<Target>, ApiError> {
        let namespace = (!self.is_cluster_wide).then_some(self.namespace.as_str());
        targets::usable(&services.server.snapshot(), namespace, &self.target)
    }

    fn contains(&self, backup: &Backup) -> bool {
        if self.is_cluster_wide {
            return self.namespace.is_empty() || self.namespace == backup.namespace;
        }
        self.namespace == backup.namespace
            && self.namespace_uid == backup.namespace_uid
            && !self.namespace_uid.is_empty()
    }
}

async fn fresh_view(services: &Services) -> Result<StoreSnapshot, ApiError> {
    Box::pin(services.server.fresh_snapshot(Deadline::after(STORE_TIMEOUT))).await
}

async fn read_snapshots(restic: &Restic) -> anyhow::Result<Vec<Snapshot>> {
    let tags = [catalog::OURS.to_owned()];
    let listed = tokio::time::timeout(READ_TIMEOUT, Box::pin(restic.snapshots(&tags))).await;
    Ok(listed.context("the repository does not respond")??)
}

async fn read_target(services: &Services, target: &Target) -> anyhow::Result<(Restic, Vec<Snapshot>)> {
    let restic = Box::pin(targets::restic_when_open(services, target)).await?;
    match read_snapshots(&restic).await {
        Ok(snapshots) => Ok((restic, snapshots)),
        Err(error) => {
            targets::record_failure(services, target.name(), &error).await;
            Err(error.context(format!("cannot read backup target {}", target.name())))
        }
    }
}

pub(super) async fn list(services: &Services, scope: &Scope) -> anyhow::Result<Listing> {
    let mut listing = Listing::default();
    for target in scope.targets(services)? {
        match Box::pin(read_target(services, &target)).await {
            Ok((_, snapshots)) => listing.backups.extend(catalog::backups(&snapshots, target.name())),
            Err(error) => listing.errors.push(format!("{error:#}")),
        }
    }
    listing.backups.retain(|backup| scope.contains(backup));
    listing.backups.sort_by_key(|backup| backup.time);
    if !scope.namespace.is_empty() {
        let usable = targets::usable(&services.server.snapshot(), Some(&scope.namespace), &scope.target);
        listing.targets = usable.iter().flatten().map(|target| target.name().to_owned()).collect();
    }
    Ok(listing)
}

/// Finds a backup. The error for one outside the scope is the same as for one that does not exist.
pub(super) async fn find(services: &Services, scope: &Scope, name: &str) -> anyhow::Result<Found> {
    let mut failure = None;
    for target in scope.targets(services)? {
        match Box::pin(read_target(services, &target)).await {
            Ok((restic, snapshots)) => {
                let mut backups = catalog::backups(&snapshots, target.name()).into_iter();
                if let Some(backup) = backups.find(|backup| backup.name == name && scope.contains(backup)) {
                    return Ok(Found {
                        backup,
                        restic,
                        snapshots,
                    });
                }
            }
            Err(error) => failure = Some(error),
        }
    }
    let message = format!(
        "namespace {} has no backup {name}: run trierarch backup list",
        scope.namespace
    );
    Err(failure.unwrap_or_else(|| ApiError::new(Reason::NotFound, message).into()))
}

impl Found {
    pub(super) async fn contents(&self) -> anyhow::Result<Contents> {
        let (name, path) = (&self.backup.name, format!("/{CONTENTS_FILE}"));
        let reading = Box::pin(self.restic.read_file(&self.backup.snapshot, &path, CONTENTS_BYTES_MAX));
        let bytes = tokio::time::timeout(READ_TIMEOUT, reading)
            .await
            .context("the repository does not respond")?
            .with_context(|| format!("cannot read the objects of backup {name}"))?;
        let mut contents = tokio::task::spawn_blocking(move || serde_json::from_slice::<Contents>(&bytes))
            .await?
            .with_context(|| format!("the objects of backup {name} are damaged"))?;
        ensure!(
            contents.format == FORMAT,
            "backup {name} is from a newer release of Trierarch: upgrade the masters"
        );
        // The record was written before its snapshot had an ID, and perhaps under another name of the target.
        contents.backup = self.backup.clone();
        Ok(contents)
    }

    /// Reads all data of the backup.
    pub(super) async fn verify(&self, reporter: &Reporter) -> anyhow::Result<()> {
        let (name, contents) = (&self.backup.name, self.contents().await?);
        let mut parts = vec![("the objects and images".to_owned(), self.backup.snapshot.clone(), 0)];
        parts.extend(
            contents
                .claims
                .iter()
                .map(|data| (format!("claim {}", data.claim), data.snapshot.clone(), data.bytes)),
        );
        drop(contents);
        for (part, id, bytes) in parts {
            if self.snapshots.iter().all(|snapshot| snapshot.id != id) {
                bail!("backup {name} is damaged: the snapshot of {part} is missing from the repository");
            }
            let step = format!("reading {part}");
            let progress = |done: u64, total: u64| reporter.report(&step, done, total.max(bytes).max(done));
            progress(0, 0);
            Box::pin(self.restic.verify(&id, &progress))
                .await
                .with_context(|| format!("cannot read {part} of backup {name}"))?;
        }
        Ok(())
    }

    pub(super) async fn delete(self, services: &Services, scope: &Scope, reporter: &Reporter) -> anyhow::Result<()> {
        reporter.report("removing the snapshots", 0, 0);
        let name = &self.backup.name;
        let removed = Box::pin(remove_unneeded(
            services,
            &self.restic,
            &self.snapshots,
            vec![self.backup.clone()],
        ))
        .await?;
        ensure!(
            removed > 0,
            "backup {name} is needed by a restore that has not finished: wait for it, or delete the claims that wait for it"
        );
        reporter.report("freeing the space", 0, 0);
        let (prunes, target) = (&services.files.prunes, &self.backup.target);
        let interval = prunes.interval_for_deletion(target, scope.is_cluster_wide);
        if let Some(next) = Box::pin(prunes.prune(interval, target, &self.restic, reporter)).await {
            reporter.warn(format!("the backup's space is freed when a user or a schedule deletes a backup of this target after {next:.0}, or earlier when an administrator does"));
        }
        Ok(())
    }
}

/// Removes those of the backups that no restore needs, and returns their number.
async fn remove_unneeded(
    services: &Services,
    restic: &Restic,
    snapshots: &[Snapshot],
    mut backups: Vec<Backup>,
) -> anyhow::Result<usize> {
    // Another master may just have prepared a restore.
    let needed = restores::checked_needed_backups(&fresh_view(services).await?)?;
    backups.retain(|backup| !needed.contains(&backup.name));
    if !backups.is_empty() {
        // This comes first, so that no volume names a missing backup if the master is killed.
        last_backup::withdraw(services, snapshots, &backups).await?;
        forget(restic, snapshots, &backups).await?;
    }
    Ok(backups.len())
}

/// Removes the snapshots of backups. After an interruption, each backup is either intact or no longer listed.
async fn forget(restic: &Restic, snapshots: &[Snapshot], backups: &[Backup]) -> anyhow::Result<()> {
    for ids in catalog::snapshots_of(snapshots, backups) {
        if !ids.is_empty() {
            Box::pin(restic.forget(&ids)).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_of_an_earlier_namespace_need_the_permission_in_all_namespaces() {
        let mut backup = Backup::default();
        (backup.namespace, backup.namespace_uid) = ("shop".to_owned(), "u1".to_owned());
        for (namespace, uid, is_cluster_wide, expected) in [
            ("shop", "u1", false, true),
            ("shop", "u2", false, false),
            ("shop", "", false, false),
            ("", "", false, false),
            ("shop", "u2", true, true),
            ("blog", "u1", true, false),
            ("", "", true, true),
        ] {
            let scope = Scope {
                namespace: namespace.to_owned(),
                namespace_uid: uid.to_owned(),
                is_cluster_wide,
                target: String::new(),
            };
            assert_eq!(scope.contains(&backup), expected, "{namespace} {uid} {is_cluster_wide}");
        }
    }
}

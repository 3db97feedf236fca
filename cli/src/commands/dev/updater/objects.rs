//! Applies the objects of one update, so that a rejected object does not leave the application half changed.

use anyhow::Context as _;
use futures::{StreamExt as _, TryStreamExt as _};
use trierarch_api::json::has;
use trierarch_console::clock;
use trierarch_console::output::note;

use super::Updater;
use crate::commands::dev::manifest::Manifest;
use crate::commands::dev::rollout::Rollout;
use crate::commands::dev::{plan, rejection};

const CONCURRENT_READS_MAX: usize = 16;

impl Updater {
    /// Forgets the objects that were deleted from the cluster, so that they are created again. Returns the others as
    /// they were last applied.
    pub(super) async fn compare_with_cluster(&mut self, wanted: &[Manifest]) -> anyhow::Result<Vec<Manifest>> {
        let read =
            |manifest: &Manifest| trierarch_kubectl::last_applied_object(&self.target.session, manifest.object.clone());
        let reads = futures::stream::iter(wanted).map(read).buffered(CONCURRENT_READS_MAX);
        let found: Vec<_> = reads
            .try_collect()
            .await
            .context("cannot read the application's objects")?;
        let mut previous = Vec::new();
        for (manifest, object) in wanted.iter().zip(found) {
            let id = &manifest.id;
            match object {
                Some(object) => {
                    let stored = has(&object, "kind").then(|| Manifest::new(object, &manifest.source, &id.namespace));
                    let last_applied = self.applied.get(id).cloned().or(stored);
                    self.project.ensure_may_replace(manifest, last_applied.as_ref())?;
                    previous.extend(last_applied);
                }
                // Such a Job is meant to disappear, and must not run again on every save.
                None if has(&manifest.object["spec"], "ttlSecondsAfterFinished") => {}
                None => {
                    self.applied.remove(id);
                    self.attempted.remove(id);
                    self.rollouts.remove(id);
                }
            }
        }
        Ok(previous)
    }

    /// Applies `changed`. If one object fails, the others return to their versions in `previous`. New objects stay.
    pub(super) async fn apply_all(
        &mut self,
        changed: &[&Manifest],
        wanted: &[Manifest],
        previous: &[Manifest],
    ) -> anyhow::Result<()> {
        Box::pin(self.check_workloads(changed)).await?;
        for (index, manifest) in changed.iter().enumerate() {
            let configuration = plan::configuration(manifest, wanted).into_iter().cloned().collect();
            match Box::pin(self.apply(manifest, configuration)).await {
                Ok(operation) => note(format!("{} {operation}", manifest.id)),
                Err(error) => {
                    self.target.ensure_running()?;
                    // A Pod has been deleted by now. So has a Job, but its old version must not run again.
                    let touched = index + usize::from(manifest.id.group_kind() == ("", "Pod"));
                    Box::pin(self.revert(&changed[..touched], previous)).await;
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Validates the workloads, which are applied last, with a dry run. Other kinds are left out, because they may only
    /// become valid during the update, as when a node port moves to another Service.
    async fn check_workloads(&self, changed: &[&Manifest]) -> anyhow::Result<()> {
        for (index, manifest) in changed.iter().enumerate() {
            // The first object fails before anything has changed.
            if manifest.template_pointer().is_none() || index == 0 && !manifest.is_recreated() {
                continue;
            }
            let (session, object) = (&self.target.session, manifest.object.clone());
            let check = trierarch_kubectl::check_object(session, object, &manifest.source, manifest.is_recreated());
            if let Some(error) = Box::pin(check).await.err().filter(rejection::is_invalid) {
                anyhow::bail!("{}\nNothing was changed.", self.explain(&error, manifest));
            }
        }
        Ok(())
    }

    async fn revert(&mut self, touched: &[&Manifest], previous: &[Manifest]) {
        let old = touched
            .iter()
            .rev()
            .filter_map(|new| previous.iter().find(|old| old.id == new.id));
        let mut old = Vec::from_iter(old.filter(|manifest| manifest.id.group_kind() != ("batch", "Job")));
        // Pods must find their earlier configuration when they start.
        old.sort_by_key(|manifest| manifest.template_pointer().is_some());
        for manifest in old {
            let configuration = plan::configuration(manifest, previous).into_iter().cloned().collect();
            match Box::pin(self.apply(manifest, configuration)).await {
                Ok(_) => note(format!("Restored the previous version of {}.", manifest.id)),
                Err(error) => note(format!("error: cannot restore the previous version: {error:#}")),
            }
        }
    }

    /// Applies an object, starts to follow its rollout, and returns kubectl's word for what happened.
    pub(super) async fn apply(
        &mut self,
        manifest: &Manifest,
        configuration: Vec<Manifest>,
    ) -> anyhow::Result<&'static str> {
        let id = &manifest.id;
        if manifest.template_pointer().is_some() {
            self.pods.follow(&id.namespace);
        }
        let (session, object) = (&self.target.session, manifest.object.clone());
        let applied = Box::pin(trierarch_kubectl::apply_object(
            session,
            object,
            &manifest.source,
            manifest.is_recreated(),
        ))
        .await;
        let (live, operation) = applied.map_err(|error| self.explain(&error, manifest))?;
        self.applied.insert(id.clone(), manifest.clone());
        // A version that is replaced while it works is the one to return to.
        if let Some(previous) = self.rollouts.remove(id)
            && previous.ready_since.is_some()
            && !previous.has_failed
        {
            self.good.insert(id.clone(), previous);
        }
        if let Some(rollout) = Rollout::new(
            manifest,
            configuration,
            &live,
            clock::now(),
            clock::instant() + self.timeout,
        ) {
            self.rollouts.insert(id.clone(), rollout);
        }
        if matches!(id.group_kind(), ("", "Service") | ("networking.k8s.io", "Ingress")) {
            self.addresses.objects.insert(id.clone(), live);
        }
        Ok(operation)
    }

    fn explain(&self, error: &anyhow::Error, manifest: &Manifest) -> anyhow::Error {
        let id = &manifest.id;
        let command = self.target.delete_command(Some(&id.namespace), &[&id.to_string()]);
        anyhow::Error::msg(rejection::explain(error, manifest, &command))
    }
}

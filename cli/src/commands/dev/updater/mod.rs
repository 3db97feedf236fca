//! The loop of `dev`: builds and applies what has changed, and takes back versions that fail.

mod objects;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::future::OptionFuture;
use serde_json::{Value, json};
use trierarch_api::json::at;
use trierarch_console::clock;
use trierarch_console::output::note;
use trierarch_images::Digest;
use trierarch_kubectl::escape;

use super::addresses::Addresses;
use super::builder::Builder;
use super::manifest::{Id, Manifest};
use super::plan::{self, Objects};
use super::pods::Pods;
use super::project::{Layout, Project};
use super::retention::{self, RecentImages};
use super::rollout::{Outcome, Rollout};
use super::sources::short_name;
use super::target::Target;
use super::watcher::{Changes, Watcher};

pub struct Updater {
    layout: Layout,
    project: Project,
    /// Whether the project must be read again.
    is_outdated: bool,
    /// Identifies the directory, the context and the namespace, in the pods' label and in the images' tags.
    application: String,
    target: Target,
    timeout: Duration,
    watcher: Watcher,
    builder: Builder,
    pods: Pods,
    addresses: Addresses,
    /// The image of each repository that is up to date.
    images: BTreeMap<String, String>,
    /// The directory of each repository that has had a build context since the start.
    built: BTreeMap<String, PathBuf>,
    recent_images: RecentImages,
    attempted: Objects,
    applied: Objects,
    rollouts: BTreeMap<Id, Rollout>,
    /// The last good version of each workload.
    good: BTreeMap<Id, Rollout>,
    /// When the update began whose duration is still to be printed.
    update_began: Option<Instant>,
    /// Whether the last update has ended with an error.
    has_error: bool,
}

impl Updater {
    pub fn new(layout: Layout, target: Target, timeout: Duration) -> anyhow::Result<Self> {
        let identity = format!(
            "{}\n{}\n{}",
            layout.root.display(),
            target.context,
            target.session.namespace
        );
        let application = Digest::of(identity.as_bytes()).hex()[..8].to_owned();
        let project = layout.load(&target.session.namespace)?;
        for directory in &project.unused {
            note(format!(
                "Not building {}, because no image has its name. To build it, pass --image NAME=DIR.",
                directory.display()
            ));
        }
        for directory in &project.skipped {
            note(format!(
                "Not deploying the manifests in {}. To deploy them, name each directory with -f.",
                directory.display()
            ));
        }
        Ok(Self {
            watcher: Watcher::new()?,
            builder: Builder::new(&target, &application)?,
            pods: Pods::new(target.session.client.clone(), &application),
            layout,
            project,
            is_outdated: true,
            application,
            target,
            timeout,
            addresses: Addresses::default(),
            images: BTreeMap::new(),
            built: BTreeMap::new(),
            recent_images: RecentImages::default(),
            attempted: Objects::new(),
            applied: Objects::new(),
            rollouts: BTreeMap::new(),
            good: BTreeMap::new(),
            update_began: None,
            has_error: false,
        })
    }

    /// Runs until files cannot be watched.
    pub async fn run(&mut self) -> anyhow::Result<()> {
        self.reload()?;
        note(format!(
            "Watching {}. Press Ctrl+C to stop.",
            self.layout.root.display()
        ));
        let mut changed_at = Some(clock::instant());
        loop {
            if let Some(began) = changed_at
                && let Err(error) = Box::pin(self.update(began)).await
            {
                self.report(&self.target.ensure_running().err().unwrap_or(error));
            }
            if Box::pin(self.check_rollouts()).await && self.rollouts.values().all(|rollout| rollout.has_failed) {
                Box::pin(self.remove_old_images()).await;
            }
            let (layout, project) = (&self.layout, &self.project);
            let filter = |path: &Path, is_directory: bool| project.depends_on(layout, path, is_directory);
            let next_check = self.rollouts.values().filter_map(Rollout::next_check).min();
            let timer = OptionFuture::from(next_check.map(|time| tokio::time::sleep_until(time.into())));
            let changes = tokio::select! {
                changes = self.watcher.next(&filter) => Some(changes?),
                () = self.pods.changed(), if !self.rollouts.is_empty() => None,
                Some(()) = timer => None,
            };
            changed_at = changes.map(|changes| self.invalidate(&changes));
        }
    }

    fn report(&mut self, error: &anyhow::Error) {
        (self.has_error, self.update_began) = (true, None);
        note(format!("error: {error:#}\nWaiting for the next change."));
    }

    /// Removes the images to which no workload can return. If that is not known, they are left for next time.
    async fn remove_old_images(&self) {
        let workloads = self.applied.values().filter(|manifest| manifest.template().is_some());
        let namespaces = workloads.map(|workload| workload.id.namespace.as_str()).collect();
        let Ok(revisions) = retention::revision_images(&self.target.session, namespaces, &self.application).await
        else {
            return;
        };
        let good = self.good.values().map(|good| &good.workload);
        let in_use = self.applied.values().chain(good).flat_map(Manifest::images);
        let others = self.images.values().chain(self.recent_images.iter()).chain(&revisions);
        let kept = BTreeSet::from_iter(in_use.chain(others.map(String::as_str)));
        let built = Vec::from_iter(self.project.contexts.keys().map(|repository| short_name(repository)));
        Box::pin(self.builder.remove_images_except(&built, &kept)).await;
    }

    /// Forgets what the changes have outdated, and returns their time.
    fn invalidate(&mut self, changes: &Changes) -> Instant {
        let affects = |depends_on: &dyn Fn(&Path, bool) -> bool| {
            let mut paths = changes.paths.iter();
            changes.is_incomplete || paths.any(|(path, is_directory)| depends_on(path, *is_directory))
        };
        self.is_outdated |= affects(&|path, is_directory| is_directory || self.layout.depends_on(path, false));
        for (repository, context) in &self.project.contexts {
            if affects(&|path, is_directory| context.depends_on(path, is_directory)) {
                self.images.remove(repository);
            }
        }
        changes.since
    }

    /// Reads the project again. Its directories are watched before that, so that no change is missed, and afterwards,
    /// because it may have new ones.
    fn reload(&mut self) -> anyhow::Result<()> {
        self.watch()?;
        let project = self.layout.load(&self.target.session.namespace)?;
        project.ensure_still_builds(&self.built)?;
        for (repository, context) in &project.contexts {
            self.built.insert(repository.clone(), context.directory.clone());
        }
        self.images.retain(|repository, _| {
            let [old, new] = [&self.project, &project].map(|project| project.contexts.get(repository));
            old.zip(new).is_some_and(|(old, new)| old.directory == new.directory)
        });
        self.project = project;
        self.watch()?;
        self.is_outdated = false;
        Ok(())
    }

    fn watch(&mut self) -> anyhow::Result<()> {
        let (layout, project) = (&self.layout, &self.project);
        let filter = |path: &Path, is_directory: bool| project.depends_on(layout, path, is_directory);
        // A build copies other links as they are.
        let follows = |path: &Path, is_directory: bool| layout.depends_on(path, is_directory);
        self.watcher.watch(layout.watch_roots(), &filter, &follows)
    }

    async fn update(&mut self, began: Instant) -> anyhow::Result<()> {
        if self.is_outdated {
            self.reload()?;
        }
        self.target.ensure_running()?;
        let needs_build = self.images.len() < self.project.contexts.len();
        if !Box::pin(self.build()).await? {
            return Ok(());
        }
        // A pod may have failed during the build.
        Box::pin(self.check_rollouts()).await;
        let wanted = plan::render(&self.project.manifests, &self.images, &self.application);
        self.forget_removed(&wanted);
        let previous = Box::pin(self.compare_with_cluster(&wanted)).await?;
        let changed = plan::changed(&wanted, &self.attempted, &self.applied);
        Box::pin(self.apply_all(&changed, &wanted, &previous)).await?;
        self.recent_images.record(&self.images);
        let had_error = std::mem::take(&mut self.has_error);
        let is_applied = |manifest: &Manifest| self.applied.get(&manifest.id) == Some(manifest);
        if !changed.is_empty() {
            self.update_began = Some(began);
        } else if had_error
            && wanted.iter().all(is_applied)
            && !self.rollouts.values().any(|rollout| rollout.has_failed)
        {
            note("The application is up to date.");
        } else if had_error || needs_build {
            note("Nothing has changed.");
        }
        self.attempted = wanted
            .into_iter()
            .map(|manifest| (manifest.id.clone(), manifest))
            .collect();
        Ok(())
    }

    /// Builds the outdated images. Returns `false` if a build was cancelled because its Containerfile has changed.
    /// Other changes wait for the next update, or else a file that changes often would prevent every update.
    async fn build(&mut self) -> anyhow::Result<bool> {
        let (layout, project) = (&self.layout, &self.project);
        let filter = |path: &Path, is_directory: bool| project.depends_on(layout, path, is_directory);
        for (repository, context) in &project.contexts {
            if self.images.contains_key(repository) {
                continue;
            }
            let name = short_name(repository);
            note(format!("Building {name}"));
            let image = tokio::select! {
                image = Box::pin(self.builder.build(name, &context.directory)) => image,
                outcome = self.watcher.until(&filter, |path| context.is_defined_by(path)) => {
                    return outcome.map(|()| false);
                }
            };
            let image = image.with_context(|| format!("the build of {name} failed, so nothing was changed"))?;
            self.images.insert(repository.clone(), image);
        }
        Ok(true)
    }

    fn forget_removed(&mut self, wanted: &[Manifest]) {
        let is_removed = |id: &&Id| wanted.iter().all(|manifest| manifest.id != **id);
        for id in Vec::from_iter(self.applied.keys().filter(is_removed).cloned()) {
            let command = self.target.delete_command(Some(&id.namespace), &[&id.to_string()]);
            note(format!(
                "{id} is no longer in the manifests. To delete it, run: {command}"
            ));
            self.applied.remove(&id);
            self.addresses.objects.remove(&id);
            self.rollouts.remove(&id);
            self.good.remove(&id);
        }
    }

    /// Acts on the state of the pods, and returns whether a version has proved to be good.
    async fn check_rollouts(&mut self) -> bool {
        let mut has_good = false;
        for id in Vec::from_iter(self.rollouts.keys().cloned()) {
            let Some(mut rollout) = self.rollouts.remove(&id) else {
                continue;
            };
            let pods = self.pods.in_namespace(&id.namespace);
            let pods: Vec<&Value> = pods.values().map(|pod| &**pod).collect();
            for pod in rollout.blocking_pods(&pods) {
                let (namespace, name) = (escape(&id.namespace), escape(at(pod, "/metadata/name")));
                let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
                let options = json!({"preconditions": {"uid": pod["metadata"]["uid"]}});
                // If the pod stays, the rollout times out and is diagnosed.
                let _best_effort = Box::pin(self.target.session.client.delete(&path, Some(&options))).await;
            }
            match rollout.observe(&pods, clock::instant()) {
                Some(Outcome::Good) => {
                    if rollout.has_failed {
                        note(format!("{id} is ready now."));
                    }
                    self.good.insert(id, rollout);
                    has_good = true;
                }
                Some(Outcome::Failed(reason)) => Box::pin(self.fail(rollout, &reason)).await,
                None => drop(self.rollouts.insert(id, rollout)),
            }
        }
        let is_settled = |rollout: &Rollout| rollout.has_failed || rollout.ready_since.is_some();
        if self.rollouts.values().all(is_settled) {
            Box::pin(self.addresses.announce(&self.target)).await;
            if let Some(began) = self.update_began.take() {
                note(format!("Updated in {:.2}s.", began.elapsed().as_secs_f64()));
            }
        }
        has_good
    }

    /// Explains a failed rollout, and applies the last good version if there is one.
    async fn fail(&mut self, rollout: Rollout, reason: &str) {
        let id = rollout.workload.id.clone();
        if let Err(error) = self.target.ensure_running() {
            self.rollouts.insert(id, rollout);
            return self.report(&error);
        }
        (self.has_error, self.update_began) = (true, None);
        let good = self.good.get(&id).filter(|good| good.version() != rollout.version());
        let good = good.map(|good| (good.workload.clone(), good.configuration.clone()));
        note(format!("error: the rollout of {id} failed: {reason}"));
        match Box::pin(self.target.diagnose(&rollout.workload, good.is_some())).await {
            Ok(diagnosis) => note(diagnosis),
            Err(error) => note(format!("Could not find the cause: {error:#}")),
        }
        self.rollouts.insert(id.clone(), rollout);
        if let Some((workload, configuration)) = good {
            match Box::pin(self.restore(&workload, configuration)).await {
                Ok(()) => note(format!("Restored the last good version of {id}.")),
                Err(error) => note(format!("error: cannot restore the last good version: {error:#}")),
            }
        }
        note("Waiting for the next change.");
    }

    async fn restore(&mut self, workload: &Manifest, configuration: Vec<Manifest>) -> anyhow::Result<()> {
        for source in &configuration {
            Box::pin(self.apply(source, Vec::new())).await?;
        }
        Box::pin(self.apply(workload, configuration)).await?;
        // Its pods may have kept running, in which case none of them changes.
        self.pods.wake();
        Ok(())
    }

    pub fn print_how_to_delete(&self) {
        let files = BTreeSet::from_iter(self.applied.values().map(|manifest| manifest.source.as_str()));
        let arguments = Vec::from_iter(files.into_iter().flat_map(|file| ["-f", file]));
        if !arguments.is_empty() {
            let namespace = self.target.session.globals.namespace.as_deref();
            let command = self.target.delete_command(namespace, &arguments);
            note(format!(
                "\nThe application keeps running. To delete it, run:\n  {command}"
            ));
        }
    }
}

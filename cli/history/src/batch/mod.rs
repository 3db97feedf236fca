//! Plans and executes the undo of a group of changes, of several objects, or of a namespace's recent past.

mod plan;
mod selection;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::Value;
use trierarch_client::Client;

pub use self::selection::Selection;
use crate::changes::record::Record;
use crate::contents::{self, Preceding};
use crate::error::Error;
use crate::plan::{Plan, Step};
use crate::target::Target;
use crate::versions::Reach;
use crate::{command, content, execute, helm, namespace, owned_claims, prepare, read, reinstalled, restart};

/// The writes that take back a [`Selection`]. Undo never deletes, so the objects that the changes created stay.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Batch {
    /// The writes, in order. There are none if everything is restored already, or if nothing can be restored.
    pub steps: Vec<Step>,
    /// Sentences that say what does not come back, what stays, and which side effects to expect.
    pub warnings: Vec<String>,
    /// Sentences about later changes that the steps would overwrite. [`execute_batch`] refuses to run unless the caller
    /// has cleared them, with the user's consent.
    pub conflicts: Vec<String>,
    /// The workloads to pass to [`crate::restart()`] afterwards. The warnings name them too.
    pub restarts: Vec<Target>,
    /// The command that resumes this undo after an interruption.
    pub resume_command: String,
    /// The revision of the last selected change, or 0. As `as_of`, it selects the same changes again. For
    /// [`Selection::Object`], it is the revision of the version that comes back.
    pub last_revision: u64,
    pub reach: Reach,
}

impl Batch {
    /// Adds flags that select the cluster to the commands that the batch prints. Each flag must be quoted, and
    /// follow a space.
    pub fn add_flags(&mut self, flags: &str) {
        self.resume_command.push_str(flags);
        for warning in &mut self.warnings {
            *warning = command::with_flags(warning, flags);
        }
    }

    /// Returns a text that changes if the steps or the conflicts do, but not with status and bookkeeping. A caller that
    /// plans again after the user has confirmed compares it. It is valid only within one build of the program.
    pub fn fingerprint(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.conflicts.hash(&mut hasher);
        for step in &self.steps {
            step.target.path().hash(&mut hasher);
            for object in [step.before.as_ref(), Some(&step.after)] {
                object
                    .map(|object| content::restorable(object).to_string())
                    .hash(&mut hasher);
            }
        }
        format!("{:016x}", hasher.finish())
    }
}

/// Plans to take back the selected changes. Nothing is written. Except for [`Selection::Object`], this needs the
/// permissions to `list` and to `get` the objects.
///
/// # Errors
/// Fails if the changes cannot be read or have expired, or if a deletion among them is still in progress.
pub async fn prepare_batch(client: &Client, selection: &Selection) -> Result<Batch, Error> {
    if let Selection::Object { target, to_revision } = selection {
        let (plan, restarts) = Box::pin(prepare::with_restarts(client, target, *to_revision)).await?;
        return Ok(Batch::of(plan.resume_command(), plan, Vec::new(), restarts));
    }
    let mut chosen = Box::pin(selection::read(client, selection)).await?;
    if let Selection::Objects { targets, .. } = selection {
        for target in targets {
            if !chosen.undone.iter().any(|record| record.target == *target) {
                // This fails for a name that has never existed.
                read::fetch(client, target).await?;
            }
        }
    }
    let mut plan = Plan {
        restores: chosen.undone.last().map_or(0, |record| record.revision),
        reach: chosen.reach,
        warnings: chosen.warnings,
        ..Plan::default()
    };
    Box::pin(add_contents(client, &mut chosen.undone, &mut plan.warnings)).await?;
    let mut objects = BTreeMap::new();
    for Record { target, .. } in &chosen.undone {
        if !objects.contains_key(target) {
            objects.insert(target.clone(), read::current(client, target).await?);
        }
    }
    // A change between the two reads would be in the objects, but would not count as a conflict.
    let again = Box::pin(selection::read(client, selection)).await?;
    let known = chosen.undone.iter().chain(&chosen.others);
    let last_known = known.map(|record| record.revision).max().unwrap_or(0);
    let mut records = again.undone.iter().chain(&again.others);
    if let Some(missed) = records.find(|record| record.revision > last_known && objects.contains_key(&record.target)) {
        return Err(Error::Changed(missed.target.clone()));
    }
    let conflicts = plan::add_steps(&mut plan, &chosen.undone, &chosen.others, &objects)?;
    Box::pin(owned_claims::add(client, &mut plan)).await?;
    if let Selection::Objects { targets, .. } = selection {
        for target in targets {
            if !objects.contains_key(target) && plan.steps.iter().all(|step| step.target != *target) {
                Box::pin(refuse_missing_claim(client, target, targets.len())).await?;
            }
        }
    }
    Box::pin(reinstalled::omit_records(client, &mut plan)).await?;
    Box::pin(name_former_versions(client, &mut plan, &chosen.undone, &objects)).await?;
    Box::pin(check_namespaces(client, &mut plan, &chosen.undone)).await?;
    Box::pin(prepare::restore_releases(client, &mut plan)).await?;
    Box::pin(prepare::resolve_references(client, &mut plan)).await?;
    let restarts = Box::pin(restart::find(client, &plan.steps, &mut plan.warnings)).await?;
    Ok(Batch::of(chosen.resume_command, plan, conflicts, restarts))
}

/// Fails if a named object that the undo would skip is a deleted claim. Its workload would otherwise start without data.
async fn refuse_missing_claim(client: &Client, target: &Target, total: usize) -> Result<(), Error> {
    if target.group_kind() != ("", "PersistentVolumeClaim") || read::current(client, target).await?.is_some() {
        return Ok(());
    }
    Err(Error::Incomplete {
        restored: Vec::new(),
        failures: vec![format!(
            "{target} has been deleted, but not by a change that this command takes back."
        )],
        total,
        advice: format!(
            "Nothing was changed. Run `trierarch undo {}` first, and then undo the other objects.",
            command::arguments(std::slice::from_ref(target))
        ),
    })
}

/// Sends the writes as server-side dry runs, and passes the server's warnings to `warn`. If there are several steps,
/// the refusal of a creation is only a warning, because the object may depend on another that does not exist yet.
///
/// # Errors
/// Returns the first refusal.
pub async fn check_batch(client: &Client, batch: &Batch, warn: &(dyn Fn(String) + Sync)) -> Result<(), Error> {
    Box::pin(execute::check_steps(client, &batch.steps, warn)).await
}

/// Carries out the steps, and returns a line for each restored object. The objects of a restored
/// CustomResourceDefinition follow last, because they cannot be read earlier.
///
/// # Errors
/// Returns [`Error::Incomplete`] if there are conflicts, or if only some of several objects were restored. A single
/// step fails as in [`crate::execute_with_warnings`].
pub async fn execute_batch(
    client: &Client,
    batch: &Batch,
    warn: &(dyn Fn(String) + Sync),
) -> Result<Vec<String>, Error> {
    if !batch.conflicts.is_empty() {
        return Err(Error::Incomplete {
            restored: Vec::new(),
            failures: batch.conflicts.clone(),
            total: batch.steps.len(),
            advice: format!(
                "to overwrite these later changes, run `{} --overwrite`",
                batch.resume_command
            ),
        });
    }
    Box::pin(execute::write_steps(client, &batch.steps, &batch.resume_command, warn)).await
}

impl Batch {
    fn of(resume_command: String, mut plan: Plan, conflicts: Vec<String>, restarts: Vec<Target>) -> Self {
        let mut seen = BTreeSet::new();
        plan.warnings.retain(|warning| seen.insert(warning.clone()));
        Self {
            steps: plan.steps,
            warnings: plan.warnings,
            conflicts,
            restarts,
            resume_command,
            last_revision: plan.restores,
            reach: plan.reach,
        }
    }
}

/// Adds the deletions that a controller made because a namespace or a definition was deleted.
async fn add_contents(client: &Client, undone: &mut Vec<Record>, warnings: &mut Vec<String>) -> Result<(), Error> {
    let mut added = Vec::new();
    for Record {
        target,
        revision,
        after,
        ..
    } in undone.iter()
    {
        if after.is_none() && target.has_contents() {
            let history = read::fetch(client, target).await?;
            // A group lists the earlier deletions in a namespace itself, but not those of a kind that was gone.
            let preceding = if target.is_namespace() {
                Preceding::Omitted
            } else {
                Preceding::Included
            };
            let start = (revision.saturating_sub(1), preceding);
            added.extend(contents::read(client, target, &history, start, warnings).await?);
        }
    }
    undone.extend(added.into_iter().map(Record::from));
    undone.sort_by_key(|record| record.revision);
    undone.dedup_by_key(|record| record.revision);
    Ok(())
}

/// Names the command that restores the former content of each object that was deleted and created again. Creations
/// are examined only if there is nothing else to restore, because few of them follow a deletion.
async fn name_former_versions(
    client: &Client,
    plan: &mut Plan,
    undone: &[Record],
    objects: &BTreeMap<Target, Option<Value>>,
) -> Result<(), Error> {
    let mut seen: BTreeSet<&Target> = plan.steps.iter().map(|step| &step.target).collect();
    for record in undone {
        let target = &record.target;
        let is_candidate = record.after.is_none() || (record.before.is_none() && plan.steps.is_empty());
        let Some(current) = objects.get(target).and_then(Option::as_ref) else {
            continue;
        };
        let is_managed = helm::status(current).is_some() || namespace::is_created_by_controller(current);
        if !is_candidate || is_managed || !seen.insert(target) {
            continue;
        }
        let history = read::fetch(client, target).await?;
        let earlier = history
            .versions
            .iter()
            .rev()
            .filter(|version| version.revision < record.revision);
        let mut restorable = earlier.filter_map(|version| Some((version.revision, version.restorable()?)));
        if let Some((revision, former)) = restorable.next()
            && !content::is_same(former, current)
        {
            plan.warnings.push(format!(
                "To give {target} the content that it had before it was deleted, run `{}`.",
                command::restore(target, revision)
            ));
        }
    }
    Ok(())
}

/// Checks that each namespace exists or is restored, and warns if it has been created again since the changes.
async fn check_namespaces(client: &Client, plan: &mut Plan, undone: &[Record]) -> Result<(), Error> {
    let mut unchecked: BTreeSet<&String> = plan
        .steps
        .iter()
        .filter_map(|step| step.target.namespace.as_ref())
        .collect();
    for step in plan.steps.iter().filter(|step| step.creates_namespace()) {
        unchecked.remove(&step.target.name);
    }
    for record in undone {
        if let Some(name) = record.target.namespace.as_ref().filter(|name| unchecked.remove(*name)) {
            plan.warnings
                .extend(prepare::former_namespace_warning(client, name, record.revision).await?);
        }
    }
    Ok(())
}

//! Reads everything that a plan depends on: the history, a namespace's contents, owners and volumes.

use std::collections::BTreeMap;

use serde_json::Value;
use trierarch_api::json::{at, has, str_field, unset};
use trierarch_client::Client;

use crate::content::{apply_difference, group_kind, is_terminating};
use crate::contents::{self, Preceding};
use crate::error::{Error, is_forbidden};
use crate::plan::{Plan, Step};
use crate::read::{self, Deletion};
use crate::recreate::{self, VolumeState};
use crate::target::Target;
use crate::versions::Version;
use crate::{command, discovery, helm, kept, managers, namespace, owned_claims, reinstalled, restart};

/// Plans to undo the last change of an object, or to restore its version at `to_revision`. Nothing is written.
///
/// # Errors
/// Fails if the history cannot be read, or if it has nothing to restore.
pub async fn prepare(client: &Client, target: &Target, to_revision: Option<u64>) -> Result<Plan, Error> {
    let (plan, _) = Box::pin(with_restarts(client, target, to_revision)).await?;
    Ok(plan)
}

/// Like [`prepare`], and also returns the workloads that must restart.
pub(crate) async fn with_restarts(
    client: &Client,
    target: &Target,
    to_revision: Option<u64>,
) -> Result<(Plan, Vec<Target>), Error> {
    let history = read::fetch(client, target).await?;
    let mut plan = Plan::new(target, &history, to_revision)?;
    if target.has_contents() && namespace::deletion_after(&history, plan.restores).is_some() {
        let start = (plan.restores, Preceding::Included);
        let mut contents = Box::pin(contents::read(client, target, &history, start, &mut plan.warnings)).await?;
        Box::pin(update_default_account(client, &mut plan, &mut contents)).await?;
        namespace::add_contents(&mut plan, contents);
    }
    if plan.steps.is_empty() {
        return Err(Error::Unchanged(target.clone(), plan.restores));
    }
    let was_deleted = history
        .versions
        .iter()
        .any(|version| version.revision > plan.restores && version.object.is_none());
    // A claim that names a kept volume has been restored with its data.
    let is_replacement = |object: &Value| !trierarch_api::kept::is_kept_name(at(object, "/spec/volumeName"));
    if was_deleted
        && plan
            .steps
            .iter()
            .all(|step| step.before.as_ref().is_some_and(is_replacement))
    {
        plan.warnings.extend(command::replaced_claim_advice(target));
    }
    if let Some(name) = &target.namespace {
        let warning = Box::pin(former_namespace_warning(client, name, plan.restores)).await?;
        plan.warnings.extend(warning);
    }
    if target.is_namespace() {
        Box::pin(reinstalled::omit_records(client, &mut plan)).await?;
    }
    if to_revision.is_none() || target.is_namespace() {
        Box::pin(restore_releases(client, &mut plan)).await?;
    }
    Box::pin(owned_claims::add(client, &mut plan)).await?;
    Box::pin(resolve_references(client, &mut plan)).await?;
    let restarts = Box::pin(restart::find(client, &plan.steps, &mut plan.warnings)).await?;
    Ok((plan, restarts))
}

/// Plans to restore the objects of a definition that has just been restored.
pub(crate) async fn objects_of_definition(client: &Client, definition: &Target) -> Result<Plan, Error> {
    let history = read::fetch(client, definition).await?;
    let deleted = history.versions.iter().rposition(|version| version.object.is_none());
    let restored = history.versions[..deleted.unwrap_or(0)]
        .iter()
        .rfind(|version| version.restorable().is_some());
    let restored = restored.ok_or_else(|| Error::NoEarlierVersion(definition.clone(), history.reach))?;
    let (mut plan, start) = (Plan::default(), (restored.revision, Preceding::Included));
    let contents = Box::pin(contents::read(client, definition, &history, start, &mut plan.warnings)).await?;
    namespace::add_contents(&mut plan, contents);
    Box::pin(resolve_references(client, &mut plan)).await?;
    Ok(plan)
}

/// Connects the objects that the plan creates to their owners and volumes.
pub(crate) async fn resolve_references(client: &Client, plan: &mut Plan) -> Result<(), Error> {
    Box::pin(resolve_owners(client, plan)).await?;
    for mut step in std::mem::take(&mut plan.steps) {
        let is_new_claim = step.before.is_none() && step.target.group_kind() == ("", "PersistentVolumeClaim");
        let volume = at(&step.after, "/spec/volumeName");
        let restores_volume = |earlier: &Step| {
            earlier.before.is_none() && earlier.target.kind == "PersistentVolume" && earlier.target.name == volume
        };
        if is_new_claim && !volume.is_empty() && !plan.steps.iter().any(restores_volume) {
            Box::pin(kept::name_earlier_data(client, plan, &step)).await?;
            Box::pin(resolve_volume(client, plan, &mut step)).await?;
        }
        plan.steps.push(step);
    }
    Ok(())
}

/// Gives each restored Helm release the record that it had before `helm uninstall` began. Helm marks the record before
/// deleting it, and cannot upgrade a release with that mark.
pub(crate) async fn restore_releases(client: &Client, plan: &mut Plan) -> Result<(), Error> {
    let is_marked = |object: &Value| helm::status(object) == Some("uninstalling");
    for step in &mut plan.steps {
        if step.before.is_none() && is_marked(&step.after) {
            let history = read::fetch(client, &step.target).await?;
            let mut versions = history.versions.iter().filter_map(Version::restorable);
            if let Some(record) = versions.rfind(|record| !is_marked(record)) {
                step.after = managers::with_those_of(record, recreate::manifest(record));
            }
        }
    }
    Ok(())
}

/// Warns if a revision is from an earlier namespace of the same name, because the present one may have other users.
pub(crate) async fn former_namespace_warning(
    client: &Client,
    name: &str,
    revision: u64,
) -> Result<Option<String>, Error> {
    let target = Target::core("Namespace", "namespaces", name);
    let history = match read::fetch(client, &target).await {
        Err(Error::Request(error)) if is_forbidden(&error) => return Ok(None),
        result => result?,
    };
    if history.versions.last().is_some_and(|newest| newest.object.is_none()) {
        return Err(Error::NamespaceMissing(target.name));
    }
    Ok(namespace::deletion_after(&history, revision).map(|_| {
        format!("This version is from before {target} was deleted. The users of the present namespace will see it.")
    }))
}

/// Restores the settings of the default service account, if only the controller has created it again so far.
async fn update_default_account(client: &Client, plan: &mut Plan, contents: &mut Vec<Deletion>) -> Result<(), Error> {
    let is_wanted = |deletion: &Deletion| deletion.is_recreated && namespace::is_default_account(&deletion.target);
    if let Some(index) = contents.iter().position(is_wanted)
        && let Some(current) = read::current(client, &contents[index].target).await?
        && namespace::is_unmodified_account(&current)
    {
        let Deletion { target, object, .. } = contents.swap_remove(index);
        let after = apply_difference(&current, &object, &current);
        plan.update(&target, &current, managers::with_those_of(&object, after));
    }
    Ok(())
}

/// Points the owner references of new objects at the objects that have the owners' names now. The garbage collector
/// would delete an object whose references have stale UIDs. An owner that the plan itself creates gets an empty UID.
async fn resolve_owners(client: &Client, plan: &mut Plan) -> Result<(), Error> {
    let has_owners = |step: &Step| step.before.is_none() && has(&step.after["metadata"], "ownerReferences");
    if !plan.steps.iter().any(has_owners) {
        return Ok(());
    }
    let collections = discovery::collections(client, Some("")).await?;
    let mut uids = BTreeMap::new();
    for step in plan.steps.iter().filter(|step| step.before.is_none()) {
        uids.insert(step.target.clone(), Some(String::new()));
    }
    for step in &mut plan.steps {
        let references = has_owners(step).then(|| unset(&mut step.after["metadata"], "ownerReferences"));
        let Some(Value::Array(references)) = references.flatten() else {
            continue;
        };
        for mut reference in references {
            if let Some(uid) = owner_uid(client, &collections, &mut uids, &step.target, &reference).await? {
                reference["uid"] = uid.into();
                trierarch_api::json::push(&mut step.after["metadata"], "ownerReferences", reference);
            } else {
                let (kind, name) = (str_field(&reference, "kind"), str_field(&reference, "name"));
                plan.warnings.push(format!(
                    "{} comes back without its owner, the {kind} {name:?}, which is gone or which you may not read.",
                    step.target
                ));
            }
        }
    }
    Ok(())
}

async fn owner_uid(
    client: &Client,
    collections: &[Target],
    known: &mut BTreeMap<Target, Option<String>>,
    dependent: &Target,
    reference: &Value,
) -> Result<Option<String>, Error> {
    let Some(collection) = collections
        .iter()
        .filter(|each| each.namespace.is_none() || dependent.namespace.is_some())
        .find(|each| each.group_kind() == group_kind(reference))
    else {
        return Ok(None);
    };
    let owner = Target {
        namespace: collection.namespace.as_ref().and(dependent.namespace.clone()),
        name: str_field(reference, "name").to_owned(),
        ..collection.clone()
    };
    if let Some(uid) = known.get(&owner) {
        return Ok(uid.clone());
    }
    let current = match read::current(client, &owner).await {
        Err(error) if is_forbidden(&error) => None,
        result => result?.filter(|current| !is_terminating(current)),
    };
    let uid = current.and_then(|current| current["metadata"]["uid"].as_str().map(str::to_owned));
    known.insert(owner, uid.clone());
    Ok(uid)
}

/// Connects a restored claim to its former volume, if that still exists.
async fn resolve_volume(client: &Client, plan: &mut Plan, claim: &mut Step) -> Result<(), Error> {
    let volume = Target::core(
        "PersistentVolume",
        "persistentvolumes",
        at(&claim.after, "/spec/volumeName"),
    );
    let title = claim.target.clone();
    let current = match Box::pin(kept::released(client, &volume)).await {
        Err(error) if is_forbidden(&error) => {
            if Box::pin(kept::connect_by_dry_run(client, plan, claim)).await? {
                return Ok(());
            }
            plan.warnings.push(format!(
                "{title} stays Pending until an administrator makes {volume} available, which you may not read. Unless \
                 that volume was retained, its data is lost and you need a new claim."
            ));
            return Ok(());
        }
        result => result?,
    };
    if Box::pin(kept::connect(client, plan, claim)).await? {
        return Ok(());
    }
    let state = recreate::volume_state(&claim.after, current.as_ref());
    if let (VolumeState::Available | VolumeState::Retained(_), Some(volume)) = (&state, &current) {
        Box::pin(kept::check_node(client, plan, &title, volume)).await?;
    }
    match state {
        VolumeState::Available => {}
        VolumeState::Retained(after) => plan.steps.push(Step {
            target: volume,
            before: current,
            after,
        }),
        VolumeState::Taken => plan.warnings.push(format!(
            "{title} stays Pending, because another claim has {volume} now."
        )),
        VolumeState::Lost => kept::start_empty(plan, claim),
    }
    Ok(())
}

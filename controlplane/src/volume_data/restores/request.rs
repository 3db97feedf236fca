//! Checks a request for a restore, and combines it with an earlier one for the same backup and namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use trierarch_api::backups::{
    Contents, Overwrite, RESTORES, RestoreRequest, RestoreSpec, RestoredClaim, restore_name, restore_of,
};
use trierarch_api::json::flag;
use trierarch_api::volumes::{CLAIMS, built_in_node};
use trierarch_api::{Object, Snapshot};
use trierarch_controllers::resources::{NAMESPACES, NODES};

use super::groups;
use super::state::{self, STARTED, State, annotation};
use crate::volume_data::transfers::{is_ready, users};

/// The maximum number of Restores of one namespace.
pub(super) const RESTORES_MAX: usize = 16;

pub(super) struct Decision {
    pub(super) spec: RestoreSpec,
    /// The Restore that gets `spec`, if it exists.
    pub(super) earlier: Option<Arc<Object>>,
    /// A finished Restore that is deleted to make room.
    pub(super) displaced: Option<Arc<Object>>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn decide(
    view: &dyn Snapshot,
    contents: &Contents,
    request: &RestoreRequest,
    now: Timestamp,
    new_id: &dyn Fn() -> String,
) -> anyhow::Result<Decision> {
    let namespace = view
        .get(&NAMESPACES, "", &request.namespace)
        .filter(|namespace| namespace.deletion_timestamp.is_none());
    let namespace = namespace.with_context(|| {
        format!(
            "the namespace {} does not exist, or is being deleted",
            request.namespace
        )
    })?;
    // Choosing a node needs no right: a tenant can do the same with an annotation of a claim, and pods are still scheduled.
    let is_usable = |node: Arc<Object>| is_ready(&node) && !flag(&node.value()["spec"], "unschedulable");
    ensure!(
        request.node.is_empty() || view.get(&NODES, "", &request.node).is_some_and(is_usable),
        "the node {} does not exist, is not ready, or is cordoned",
        request.node
    );
    let mut spec = RestoreSpec::default();
    spec.target.clone_from(&contents.backup.target);
    spec.backup.clone_from(&contents.backup.name);
    spec.namespace.clone_from(&namespace.name);
    spec.namespace_uid.clone_from(&namespace.uid.0);
    spec.request_time = Some(now);
    spec.backup_time = contents
        .backup
        .time
        .filter(|_| contents.backup.namespace == spec.namespace);
    let name = restore_name(&spec.target, &spec.backup, &spec.namespace_uid);
    let earlier = view.get(&RESTORES, "", &name);
    if let Some(Err(problem)) = earlier.as_deref().map(state::check_readable) {
        bail!("the Restore {name} cannot be continued, because {problem}");
    }
    let (states, displaced) = match &earlier {
        Some(earlier) => (state::of(earlier, view), None),
        None => (Vec::new(), make_room(view, &spec)?),
    };

    // A request continues the earlier one if that is still working on one of its claims.
    let is_requested = |claim: &String| request.claims.contains(claim) || request.overwrite.contains(claim);
    let continues = states
        .iter()
        .any(|(entry, state)| state.is_active() && is_requested(&entry.claim));
    let mut to_overwrite: BTreeSet<String> = request.overwrite.iter().cloned().collect();
    let (mut entries, mut warnings) = (BTreeMap::new(), Vec::new());
    for (entry, state) in states {
        let is_complete = matches!(state, State::Complete);
        let is_covered = state.is_active() || (continues && is_complete);
        let is_skipped = is_covered && to_overwrite.remove(&entry.claim);
        if is_skipped && is_complete {
            warnings.push(format!(
                "the claim {} is not overwritten, because the restore that this one continues has already restored it",
                entry.claim
            ));
        }
        // A failed overwrite must not look like a new claim that is complete.
        let is_resumed_overwrite = entry.overwrite.is_some() && request.claims.contains(&entry.claim);
        if state.is_active() || is_complete || is_resumed_overwrite {
            entries.insert(entry.claim.clone(), entry);
        }
    }

    let backed_up: BTreeSet<String> = contents.claims.iter().map(|data| data.claim.clone()).collect();
    let groups = groups::of(&backed_up, contents.objects.iter());
    for claim in request.claims.iter().filter(|claim| !request.overwrite.contains(claim)) {
        let mut entry = new_entry(contents, claim, &request.node)?;
        let existing = view.get(&CLAIMS, &spec.namespace, claim);
        ensure!(
            existing
                .as_ref()
                .is_none_or(|existing| restore_of(&existing.value()) == Some(name.as_str())),
            "the claim {claim} exists, and was not created from this backup: overwrite it, or delete it first"
        );
        if existing.is_some() && entries.get(claim).is_some_and(|entry| entry.overwrite.is_some()) {
            continue;
        }
        let first = groups
            .iter()
            .find(|group| group.contains(claim))
            .and_then(BTreeSet::first);
        entry.group.clone_from(first.unwrap_or(claim));
        entries.insert(claim.clone(), entry);
    }
    for entry in overwrites(view, contents, request, &to_overwrite, new_id, &mut warnings)? {
        entries.insert(entry.claim.clone(), entry);
    }
    spec.claims = entries.into_values().collect();
    Ok(Decision {
        spec,
        earlier,
        displaced,
        warnings,
    })
}

/// Returns the oldest finished Restore of the namespace if the limit is reached.
fn make_room(view: &dyn Snapshot, spec: &RestoreSpec) -> anyhow::Result<Option<Arc<Object>>> {
    let mut restores = view.list(&RESTORES, None);
    restores.retain(|restore| RestoreSpec::of(restore).namespace_uid == spec.namespace_uid);
    if restores.len() < RESTORES_MAX {
        return Ok(None);
    }
    restores.retain(|restore| state::is_finished(restore, view));
    let Some(oldest) = restores
        .into_iter()
        .min_by_key(|restore| RestoreSpec::of(restore).request_time)
    else {
        bail!(
            "the namespace {} has {RESTORES_MAX} unfinished restores: wait for them, or delete their claims and wait for an hour",
            spec.namespace
        );
    };
    Ok(Some(oldest))
}

fn new_entry(contents: &Contents, claim: &str, node: &str) -> anyhow::Result<RestoredClaim> {
    let data = contents.claims.iter().find(|data| data.claim == claim);
    let data = data.with_context(|| format!("the backup {} has no data of a claim {claim:?}", contents.backup.name))?;
    let mut entry = RestoredClaim::default();
    entry.claim.clone_from(&data.claim);
    entry.snapshot.clone_from(&data.snapshot);
    entry.bytes = data.bytes;
    entry.original_node.clone_from(&data.node);
    node.clone_into(&mut entry.node);
    Ok(entry)
}

/// Returns the entries of the claims to overwrite. Those that share pods get one transfer.
fn overwrites(
    view: &dyn Snapshot,
    contents: &Contents,
    request: &RestoreRequest,
    claims: &BTreeSet<String>,
    new_id: &dyn Fn() -> String,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Vec<RestoredClaim>> {
    // The UID, the volume and the node of each claim that is bound to a built-in volume.
    let mut bound = BTreeMap::new();
    for claim in view.list(&CLAIMS, Some(&request.namespace)) {
        if let Some(volume) =
            users::bound_volume(view, &request.namespace, &claim.name).filter(|_| claim.deletion_timestamp.is_none())
            && let Some(node) = built_in_node(&volume.value()).map(str::to_owned)
        {
            bound.insert(claim.name.clone(), (claim.uid.0.clone(), volume, node));
        }
    }
    if let Some(claim) = claims.iter().find(|claim| !bound.contains_key(*claim)) {
        bail!(
            "the claim {claim:?} cannot be overwritten, because it is not bound to a volume of the built-in class: delete it, and restore it as a new claim"
        );
    }
    let users = users::of(view, &request.namespace, &Vec::from_iter(bound.keys().cloned()));
    let names: BTreeSet<String> = bound.keys().cloned().collect();
    let mut entries = Vec::new();
    for group in groups::connected_by(&names, users.into_iter().map(|user| BTreeSet::from_iter(user.claims))) {
        if group.is_disjoint(claims) {
            continue;
        }
        let (transfer, mut node) = (new_id(), request.node.clone());
        for other in group.difference(claims) {
            let (_, _, its_node) = &bound[other];
            if !view.get(&NODES, "", its_node).is_some_and(|known| is_ready(&known)) {
                warnings.push(format!(
                    "the claim {other} stays on the node {its_node}, which is not ready, so the pods that use it cannot start: overwrite it too, or delete it"
                ));
                continue;
            }
            ensure!(
                request.node.is_empty() || request.node == *its_node,
                "the claim {other} has the same pods as an overwritten claim, and would stay on the node {its_node}: overwrite it too, or choose no node"
            );
            node.clone_from(its_node);
        }
        for claim in group.intersection(claims) {
            let (uid, volume, _) = &bound[claim];
            if let Some(problem) = trierarch_api::transfer::unreadable(&volume.value()) {
                bail!("the claim {claim} cannot be overwritten, because {problem}");
            }
            ensure!(
                !state::is_busy(&volume.value()),
                "the claim {claim} is being moved or restored: wait until that has ended"
            );
            let mut overwrite = Overwrite::default();
            overwrite.claim_uid.clone_from(uid);
            overwrite.volume.clone_from(&volume.name);
            overwrite.transfer.clone_from(&transfer);
            annotation(&volume.value(), STARTED).clone_into(&mut overwrite.previous);
            overwrite.force = request.force;
            let mut entry = new_entry(contents, claim, &node)?;
            entry.overwrite = Some(overwrite);
            entries.push(entry);
        }
    }
    Ok(entries)
}

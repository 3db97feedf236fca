//! Decides the next step of a transfer.
//!
//! The volumes of a transfer are written one at a time, so they can be in different phases. Two rules keep one copy
//! authoritative. Once any volume is `Switched`, all are switched. The nodes undo their part only after every volume is
//! `Aborting`, and each write is conditional, so a late switch cannot follow that.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use trierarch_api::backups::{LAST_BACKUP, LastBackup};
use trierarch_api::failures::NOT_EVICTED;
use trierarch_api::json::{at, has, or, unset};
use trierarch_api::transfer::{self, ANNOTATION, COMPLETED, Phase, Transfer};
use trierarch_api::volumes::{
    CLAIMS, DIRECTORY_CREATED, DIRECTORY_PENDING, DIRECTORY_STATE, SELECTED_NODE, VOLUMES, built_in_node, size,
};
use trierarch_api::{Object, ObjectKey, Snapshot, kept};
use trierarch_apiserver::handlers::subresource::eviction;
use trierarch_backup::session::{Progress, Volume};
use trierarch_controllers::Report;
use trierarch_controllers::resources::NODES;

use super::{nodes, users};

/// The time that pods have to release their volumes, in addition to their grace period.
const STOP_MARGIN: Duration = Duration::from_secs(60);
/// The minimum time for which the data that a restore has replaced is kept.
const OVERWRITTEN_KEPT_MIN: SignedDuration = SignedDuration::from_hours(24);
/// The amount of changes that is small enough to be copied while the pods are stopped.
const SMALL_CHANGE_BYTES: u64 = 16 << 20;
const PASSES_MAX: usize = 6;
/// The maximum number of entries that an Event lists as not copied.
const LISTED_ENTRIES_MAX: usize = 5;

/// What this leader knows to have happened. A new leader starts with `Nothing`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reached {
    Nothing,
    /// The new volume with this name has its data.
    Filled(String),
    /// The new directories lack only the last changes.
    Copied,
    /// No pod can use the old directories, and the new ones are complete.
    Sealed,
    /// The pods that were bound to the former node during the switch have been evicted.
    Evicted,
    Undone,
    /// Nothing was undone, because a new directory is already in use. The store is from before the switch.
    InPlace,
    Failed(String),
}

/// An operation of the agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Restores the data of the new volume with this name.
    Fill(String),
    Copy,
    /// Seals the old directories, and copies the last changes of a move.
    Seal,
    Abort,
}

/// The facts that the agents' operations need.
#[derive(Clone, Default)]
pub(super) struct Job {
    pub(super) id: String,
    pub(super) namespace: String,
    /// The nodes of the old and the new directories. A name is empty if that node has nothing to do.
    pub(super) old_node: String,
    pub(super) new_node: String,
    pub(super) old: Vec<Volume>,
    pub(super) new: Vec<Volume>,
    /// The BackupTarget of a restore.
    pub(super) target: Option<String>,
    /// Whether the scheduler holds the pods.
    pub(super) is_held: bool,
    /// The pods to evict now.
    pub(super) pods: Vec<Arc<Object>>,
    pub(super) ignores_budgets: bool,
    pub(super) stop_timeout: Duration,
}

/// A conditional merge patch, with the Event to record if it succeeds.
pub(super) struct Write {
    pub(super) key: ObjectKey,
    pub(super) patch: Value,
    pub(super) report: Option<Report>,
}

pub(super) enum Step {
    /// Nothing happens until a volume changes.
    Idle,
    Write(Box<Write>),
    /// Creates this kept volume.
    Keep(Value),
    /// Evicts pods that cannot start, regardless of budgets.
    Evict(Vec<Arc<Object>>),
    /// Starts or continues an operation.
    Run(Work, Box<Job>),
}

/// A volume of the transfer.
struct Member {
    volume: Arc<Object>,
    value: Arc<Value>,
    transfer: Transfer,
    claim: Option<Arc<Object>>,
}

/// The volumes with one transfer ID, of which there is at least one.
struct Group<'a> {
    view: &'a dyn Snapshot,
    members: Vec<Member>,
    now: Timestamp,
}

/// Returns the next step of the transfer with this ID.
pub(super) fn next(view: &dyn Snapshot, id: &str, reached: &Reached, now: Timestamp) -> Step {
    let (fills, members): (Vec<_>, Vec<_>) = members(view, id).into_iter().partition(Member::is_fill);
    if let Some(member) = fills.into_iter().find(|member| !member.is_deleted()) {
        return fill(member, reached);
    }
    let group = Group { view, members, now };
    if group.has_unreadable_volume()
        || group
            .members
            .iter()
            .all(|member| member.transfer.phase == Phase::Failed)
    {
        Step::Idle
    } else if group.find(&[Phase::Switched]).is_some() {
        group.complete(reached)
    } else if let Some(failed) = group.find(&[Phase::Aborting, Phase::Failed]) {
        group.abort(&failed.transfer.message, reached)
    } else {
        group
            .advance(reached)
            .unwrap_or_else(|why| group.abort(&why, &Reached::Nothing))
    }
}

/// Returns the writes that publish the progress of an operation.
pub(super) fn publish(view: &dyn Snapshot, id: &str, work: &Work, progress: &Progress) -> Vec<Write> {
    let members = members(view, id);
    let weight = |member: &Member| {
        let source = member.transfer.source.as_ref();
        source.map_or(1, |source| u128::from(source.bytes).max(1))
    };
    let total_weight: u128 = members.iter().map(weight).sum();
    let write = |member: &Member| {
        let mut transfer = member.transfer.clone();
        transfer.message.clone_from(&progress.step);
        // The client of a restore adds up the amounts of its claims.
        let share = |bytes: u64| match member.transfer.source {
            Some(_) => u64::try_from(u128::from(bytes) * weight(member) / total_weight).unwrap_or(bytes),
            None => bytes,
        };
        (transfer.done_bytes, transfer.total_bytes) = (share(progress.done_bytes), share(progress.total_bytes));
        let is_concerned = *work == Work::Copy || *work == Work::Fill(member.volume.name.clone());
        (is_concerned && transfer.phase == Phase::Copying && transfer != member.transfer)
            .then(|| annotate(&member.volume, &transfer))
    };
    members.iter().filter_map(write).collect()
}

/// Returns one Event for each claim that the warnings of a move's sender are about.
pub(super) fn not_copied(view: &dyn Snapshot, id: &str, warnings: &[String]) -> Vec<Report> {
    let report = |member: &Member| {
        let prefix = format!("not copied from {}: ", member.volume.name);
        let mut entries = Vec::from_iter(warnings.iter().filter_map(|warning| warning.strip_prefix(&prefix)));
        if entries.len() > LISTED_ENTRIES_MAX {
            entries.truncate(LISTED_ENTRIES_MAX);
            entries.push("and more");
        }
        let claim = member.claim.as_ref().filter(|_| !entries.is_empty())?;
        let message = format!("The move {id} did not copy these entries: {}", entries.join("; "));
        Some(Report::warning(claim, transfer::NOT_COPIED, message))
    };
    members(view, id).iter().filter_map(report).collect()
}

/// Returns whether to copy again before the pods are stopped, given the bytes that each pass has copied.
pub(super) fn needs_another_pass(passes: &[u64]) -> bool {
    match passes {
        [.., last] if *last <= SMALL_CHANGE_BYTES || passes.len() >= PASSES_MAX => false,
        [.., previous, last] => *last < previous / 4 * 3,
        _ => true,
    }
}

fn members(view: &dyn Snapshot, id: &str) -> Vec<Member> {
    let member = |volume: Arc<Object>| {
        let value = volume.value();
        let transfer = Transfer::of(&value).filter(|transfer| transfer.id == id)?;
        let reference = &value["spec"]["claimRef"];
        let claim = view.get(&CLAIMS, at(reference, "/namespace"), at(reference, "/name"));
        let claim = claim.filter(|claim| reference["uid"] == claim.uid.0);
        Some(Member {
            volume,
            value,
            transfer,
            claim,
        })
    };
    view.list(&VOLUMES, None).into_iter().filter_map(member).collect()
}

fn write(object: &Object, mut patch: Value) -> Write {
    patch["metadata"]["uid"] = json!(object.uid.0);
    patch["metadata"]["resourceVersion"] = json!(object.resource_version.to_string());
    Write {
        key: object.key(),
        patch,
        report: None,
    }
}

fn annotate(volume: &Object, transfer: &Transfer) -> Write {
    write(
        volume,
        json!({"metadata": {"annotations": {ANNOTATION: transfer.to_annotation()}}}),
    )
}

impl From<Write> for Step {
    fn from(write: Write) -> Self {
        Self::Write(Box::new(write))
    }
}

fn fill(member: Member, reached: &Reached) -> Step {
    let name = member.volume.name.clone();
    if *reached == Reached::Filled(name.clone()) {
        let mut write = member.finish();
        write.patch["metadata"]["annotations"][DIRECTORY_STATE] = DIRECTORY_CREATED.into();
        return write.into();
    }
    if member.transfer.phase != Phase::Copying {
        return annotate(&member.volume, &member.entering(Phase::Copying, "starting")).into();
    }
    let job = Job {
        namespace: member.namespace().to_owned(),
        new_node: member.node().to_owned(),
        new: vec![member.session_volume(member.handle())],
        target: member.transfer.source.map(|source| source.target),
        id: member.transfer.id,
        ..Job::default()
    };
    Step::Run(Work::Fill(name), Box::new(job))
}

impl Member {
    fn is_fill(&self) -> bool {
        self.transfer.source.is_some() && transfer::is_restoring(&self.value)
    }

    /// Returns whether the volume has reached `Stopping`, and its transfer has not ended.
    fn may_switch(&self) -> bool {
        matches!(self.transfer.phase, Phase::Stopping | Phase::Aborting) && !self.transfer.former_node.is_empty()
    }

    fn is_deleted(&self) -> bool {
        self.volume.deletion_timestamp.is_some()
            || self
                .claim
                .as_ref()
                .is_none_or(|claim| claim.deletion_timestamp.is_some())
    }

    fn node(&self) -> &str {
        built_in_node(&self.value).unwrap_or_default()
    }

    fn handle(&self) -> &str {
        at(&self.value, "/spec/csi/volumeHandle")
    }

    fn new_handle(&self) -> String {
        transfer::handle(&self.volume.name, &self.transfer.id)
    }

    fn namespace(&self) -> &str {
        at(&self.value, "/spec/claimRef/namespace")
    }

    fn claim_name(&self) -> &str {
        at(&self.value, "/spec/claimRef/name")
    }

    fn entering(&self, phase: Phase, message: &str) -> Transfer {
        let mut transfer = self.transfer.clone();
        (transfer.phase, transfer.message) = (phase, message.to_owned());
        (transfer.done_bytes, transfer.total_bytes) = (0, 0);
        transfer
    }

    fn session_volume(&self, handle: &str) -> Volume {
        let mut volume = Volume::default();
        (volume.name, volume.handle) = (self.volume.name.clone(), handle.to_owned());
        volume.capacity_bytes = size(&self.value["spec"]["capacity"]).units().try_into().unwrap_or(0);
        (volume.claim, volume.snapshot, volume.bytes) = match &self.transfer.source {
            Some(source) => (source.claim.clone(), source.snapshot.clone(), source.bytes),
            None => (self.claim_name().to_owned(), String::new(), 0),
        };
        volume
    }

    /// Returns the write that ends a successful transfer.
    fn finish(&self) -> Write {
        let (reason, message) = match &self.transfer.source {
            Some(source) => (
                "VolumeRestored",
                format!("Restored the backup {} on node {}", source.backup, self.node()),
            ),
            None => (
                "VolumeMoved",
                format!(
                    "Moved the data from node {} to node {}",
                    self.transfer.former_node,
                    self.node()
                ),
            ),
        };
        let mut patch = json!({"metadata": {"annotations": {ANNOTATION: null, COMPLETED: self.transfer.id}}});
        if let Some(source) = &self.transfer.source
            && source.backup_time > LastBackup::of_volume(&self.value).and_then(|last| last.time)
        {
            let mut last = LastBackup::default();
            (last.target, last.name, last.time) = (source.target.clone(), source.backup.clone(), source.backup_time);
            patch["metadata"]["annotations"][LAST_BACKUP] = json!(last).to_string().into();
        }
        Write {
            report: self.claim.as_ref().map(|claim| Report::normal(claim, reason, message)),
            ..write(&self.volume, patch)
        }
    }

    /// Returns the kept volume for the former directory of a switched volume.
    fn kept_volume(&self, view: &dyn Snapshot, now: Timestamp) -> Value {
        let mut former = Value::clone(&self.value);
        transfer::relocate(
            &mut former["spec"],
            &self.transfer.former_node,
            &self.transfer.former_handle,
        );
        // After a move, the directory is only a second copy, which expires even with the policy `Retain`.
        former["spec"]["persistentVolumeReclaimPolicy"] = "Delete".into();
        former["status"]["phase"] = "Bound".into();
        let mut time = kept::time_for(view, &former).unwrap_or_default();
        if self.transfer.source.is_some() {
            time = time.max(OVERWRITTEN_KEPT_MIN);
        }
        let mut kept = kept::successor(&former, now.checked_add(time).unwrap_or(Timestamp::MAX));
        kept["metadata"]["name"] = transfer::kept_name(&self.volume.name, &self.transfer.id).into();

        if self.value["spec"]["persistentVolumeReclaimPolicy"] == "Retain" {
            let annotations = &mut kept["metadata"]["annotations"];
            annotations[kept::WAS_RETAINED] = "true".into();
            // The data that a restore has replaced may exist nowhere else.
            if self.transfer.source.is_some() {
                unset(annotations, kept::UNTIL);
            }
        }
        kept
    }
}

impl Group<'_> {
    fn first(&self) -> &Member {
        &self.members[0]
    }

    fn find(&self, phases: &[Phase]) -> Option<&Member> {
        self.members
            .iter()
            .find(|member| phases.contains(&member.transfer.phase))
    }

    fn claims(&self) -> Vec<String> {
        self.members
            .iter()
            .map(|member| member.claim_name().to_owned())
            .collect()
    }

    /// Returns whether the phase of a volume is unknown. It may have been switched, so the others must not be undone.
    fn has_unreadable_volume(&self) -> bool {
        let names = self.members.iter().flat_map(|member| &member.transfer.volumes);
        names
            .filter_map(|name| self.view.get(&VOLUMES, "", name))
            .any(|volume| transfer::unreadable(&volume.value()).is_some())
    }

    fn is_move(&self) -> bool {
        self.first().transfer.source.is_none()
    }

    /// Returns whether pods are stopped regardless of their controllers and budgets.
    fn is_forced(&self) -> bool {
        self.first().transfer.force || nodes::is_gone(self.view, self.first().node())
    }

    fn pods_on(&self, node: &str) -> Vec<Arc<Object>> {
        users::pods_on(self.view, self.first().namespace(), &self.claims(), node)
    }

    fn job(&self) -> Job {
        let first = self.first();
        Job {
            id: first.transfer.id.clone(),
            namespace: first.namespace().to_owned(),
            old_node: first.node().to_owned(),
            new_node: first.transfer.node.clone(),
            old: self
                .members
                .iter()
                .map(|member| member.session_volume(member.handle()))
                .collect(),
            new: self
                .members
                .iter()
                .map(|member| member.session_volume(&member.new_handle()))
                .collect(),
            target: first.transfer.source.as_ref().map(|source| source.target.clone()),
            is_held: self.find(&[Phase::Stopping]).is_some(),
            ..Job::default()
        }
    }

    /// Returns the next step towards the switch, or the reason to abort.
    fn advance(&self, reached: &Reached) -> Result<Step, String> {
        self.check_members()?;
        if let Reached::Failed(why) = reached {
            return Err(why.clone());
        }
        if let Some(step) = self.begin()? {
            return Ok(step);
        }
        let is_held = self.find(&[Phase::Stopping]).is_some();
        match (reached, self.find(&[Phase::Copying])) {
            (Reached::Sealed, None) => Ok(switch(self.first())),
            (Reached::Copied, None) => Ok(self.seal()),
            (Reached::Copied, Some(member)) => {
                if !is_held {
                    self.check_before_hold()?;
                }
                let mut transfer = member.entering(Phase::Stopping, "stopping the pods");
                transfer.former_node = member.node().to_owned();
                Ok(annotate(&member.volume, &transfer).into())
            }
            // The copy would start again from the beginning, with the pods stopped.
            _ if is_held && self.is_move() => Err(
                "the leader changed or its controller restarted while the pods were being stopped: try again"
                    .to_owned(),
            ),
            _ => Ok(Step::Run(Work::Copy, Box::new(self.job()))),
        }
    }

    fn check_members(&self) -> Result<(), String> {
        let first = self.first();
        if !transfer::is_valid_id(&first.transfer.id) {
            return Err("the ID of a transfer must have 1 to 16 lowercase letters and digits".to_owned());
        }
        for member in &self.members {
            let (volume, claim) = (&member.volume.name, member.claim_name());
            let is_bound = |claim: &Arc<Object>| at(&claim.value(), "/spec/volumeName") == volume;
            if member.node().is_empty() {
                return Err(format!("the volume {volume} is not of the built-in storage class"));
            } else if member.is_deleted() || !member.claim.as_ref().is_some_and(is_bound) {
                return Err(format!(
                    "the volume {volume} or its claim has been deleted, or they are not bound"
                ));
            } else if transfer::is_restoring(&member.value) {
                return Err(format!("the claim {claim} is still being restored"));
            } else if member.new_handle() == member.handle() {
                return Err(format!("the ID {} has been used before", first.transfer.id));
            } else if (member.node(), member.namespace(), member.transfer.source.is_none())
                != (first.node(), first.namespace(), self.is_move())
            {
                return Err(format!(
                    "the claims {} and {claim} cannot be transferred together, because they differ in node, namespace or operation",
                    first.claim_name()
                ));
            }
        }
        Ok(())
    }

    /// Returns the next step that brings all volumes into the phase `Copying`, or `None` if they have reached it.
    fn begin(&self) -> Result<Option<Step>, String> {
        let begun = self.find(&[Phase::Copying, Phase::Stopping]);
        let lead = begun.unwrap_or(self.first());
        let is_unlisted = |member: &&Member| begun.is_some() && !lead.transfer.volumes.contains(&member.volume.name);
        if let Some(member) = self.members.iter().find(is_unlisted) {
            return Err(format!(
                "the volume {} got the ID {} after the copy had begun: try again",
                member.volume.name, lead.transfer.id
            ));
        }
        for name in &lead.transfer.volumes {
            if self.members.iter().any(|member| member.volume.name == *name) {
                continue;
            }
            let volume = self.view.get(&VOLUMES, "", name);
            let volume = volume.ok_or_else(|| format!("the volume {name} has been deleted"))?;
            match (self.is_move(), begun) {
                (false, None) => return Ok(Some(Step::Idle)),
                (true, None) => {}
                (true, Some(_))
                    if self.find(&[Phase::Stopping]).is_none() && Transfer::active(&volume.value()).is_none() =>
                {
                    let mut transfer = lead.transfer.clone();
                    transfer.phase = Phase::Requested;
                    return Ok(Some(annotate(&volume, &transfer).into()));
                }
                _ => return Err(format!("the volume {name} is part of another move or restore")),
            }
        }
        let Some(member) = self.find(&[Phase::Requested]) else {
            return Ok(None);
        };
        let mut transfer = member.entering(Phase::Copying, "starting");
        (transfer.volumes, transfer.node) = match begun {
            Some(lead) => (lead.transfer.volumes.clone(), lead.transfer.node.clone()),
            None => self.check(&member.transfer.node)?,
        };
        (transfer.former_node, transfer.former_handle) = (String::new(), member.handle().to_owned());
        let message = format!("Copying the data to a new directory on node {}", transfer.node);
        let write = Write {
            report: member
                .claim
                .as_ref()
                .map(|claim| Report::normal(claim, "TransferStarted", message)),
            ..annotate(&member.volume, &transfer)
        };
        Ok(Some(write.into()))
    }

    /// Checks that the transfer is possible. Returns its volumes and its node, which is `wanted` unless that is empty.
    fn check(&self, wanted: &str) -> Result<(Vec<String>, String), String> {
        let (view, namespace, node) = (self.view, self.first().namespace(), self.first().node());
        let is_ready = view.get(&NODES, "", node).is_some_and(|node| nodes::is_ready(&node));
        let mut claims = self.claims();
        if self.is_move() {
            if wanted == node {
                return Err(format!("the data is already on node {node}"));
            } else if !is_ready {
                return Err(format!(
                    "node {node} has the data and is not ready: start it, or restore a backup"
                ));
            }
            claims = users::group(view, namespace, &claims, node);
            check_movable(view, namespace, &claims)?;
        } else if !is_ready && !nodes::is_gone(view, node) {
            return Err(format!(
                "node {node} is not ready, and its pods may still be running: if it is switched off, delete the Node or \
                 give it the taint {}:NoExecute, and try again",
                nodes::OUT_OF_SERVICE
            ));
        }
        if !self.is_forced() {
            check_evictable(view, &users::pods_on(view, namespace, &claims, node), self.now)?;
        }
        let chosen = match wanted {
            "" if self.is_move() => nodes::choose_node(view, namespace, &claims, "", node)?,
            "" => nodes::choose_node(view, namespace, &claims, node, "")?,
            _ => nodes::check(view, namespace, &claims, wanted).map(|()| wanted.to_owned())?,
        };
        let volumes = claims
            .iter()
            .filter_map(|claim| users::bound_volume(view, namespace, claim));
        Ok((volumes.map(|volume| volume.name.clone()).collect(), chosen))
    }

    /// Repeats the checks, because the copy may have taken hours.
    fn check_before_hold(&self) -> Result<(), String> {
        let (volumes, _) = self.check(&self.first().transfer.node)?;
        if volumes.len() == self.members.len() {
            Ok(())
        } else {
            Err("a pod has begun to use a further claim together with these: try again".to_owned())
        }
    }

    fn seal(&self) -> Step {
        let mut job = self.job();
        job.pods = self.pods_on(&job.old_node);
        let grace = |pod: &Arc<Object>| pod.value()["spec"]["terminationGracePeriodSeconds"].as_u64();
        let seconds = job.pods.iter().filter_map(grace).max().unwrap_or(0);
        job.stop_timeout = Duration::from_secs(seconds.min(u32::MAX.into())) + STOP_MARGIN;
        job.pods.retain(|pod| pod.deletion_timestamp.is_none());
        job.ignores_budgets = self.is_forced();
        if !self.is_move() && nodes::is_gone(self.view, &job.old_node) {
            job.old_node.clear();
        }
        Step::Run(Work::Seal, Box::new(job))
    }

    fn complete(&self, reached: &Reached) -> Step {
        if let Some(member) = self.members.iter().find(|member| member.may_switch()) {
            return switch(member);
        }
        let member = self.find(&[Phase::Switched]).unwrap_or(self.first());
        // The scheduler may have bound a pod just before it saw the hold.
        let mut late = self.pods_on(&member.transfer.former_node);
        late.retain(|pod| pod.deletion_timestamp.is_none());
        if !late.is_empty() && member.transfer.former_node != member.node() && *reached != Reached::Evicted {
            return Step::Evict(late);
        }
        let kept = member.kept_volume(self.view, self.now);
        if !kept::shares_directory(&kept, &member.value)
            && self.view.get(&VOLUMES, "", at(&kept, "/metadata/name")).is_none()
        {
            return Step::Keep(kept);
        }
        let is_outdated = |claim: &&Arc<Object>| {
            let annotations = &claim.value()["metadata"]["annotations"];
            has(annotations, SELECTED_NODE) && annotations[SELECTED_NODE] != member.node()
        };
        match member.claim.as_ref().filter(is_outdated) {
            Some(claim) => write(
                claim,
                json!({"metadata": {"annotations": {SELECTED_NODE: member.node()}}}),
            )
            .into(),
            None => member.finish().into(),
        }
    }

    fn abort(&self, why: &str, reached: &Reached) -> Step {
        let why = or(why, "the transfer was cancelled");
        if let Some(member) = self.find(&[Phase::Requested, Phase::Copying, Phase::Stopping]) {
            return annotate(&member.volume, &member.entering(Phase::Aborting, why)).into();
        }
        let mut job = self.job();
        // The former handle is recorded before anything is copied, and the former node before anything is sealed.
        let started = self
            .members
            .iter()
            .find(|member| !member.transfer.former_handle.is_empty());
        job.new_node = started.map(|member| member.transfer.node.clone()).unwrap_or_default();
        if self.members.iter().all(|member| member.transfer.former_node.is_empty()) {
            job.old_node.clear();
        }
        let is_in_place = *reached == Reached::InPlace;
        if is_in_place && self.members.iter().all(Member::may_switch) {
            return switch(self.first());
        }
        if started.is_some() && !is_in_place && *reached != Reached::Undone {
            return Step::Run(Work::Abort, Box::new(job));
        }
        let member = self.find(&[Phase::Aborting]).unwrap_or(self.first());
        let mut failed = member.entering(Phase::Failed, why);
        if is_in_place {
            // The former node would undo its seal if it saw its name in a failed transfer.
            failed.former_node.clear();
            failed.message = format!(
                "this transfer was completed before the cluster's store was restored, and the current data is in the \
                 directory {} on node {}: follow that node's event OrphanedVolume to use it",
                member.new_handle(),
                job.new_node
            );
        }
        let message = format!("The data was left unchanged: {}", failed.message);
        let write = Write {
            report: member
                .claim
                .as_ref()
                .map(|claim| Report::warning(claim, "TransferFailed", message)),
            ..annotate(&member.volume, &failed)
        };
        write.into()
    }
}

/// Returns the one write that makes a volume's new directory authoritative.
fn switch(member: &Member) -> Step {
    let mut transfer = member.entering(Phase::Switched, "finishing");
    (transfer.former_node, transfer.former_handle) = (member.node().to_owned(), member.handle().to_owned());
    let mut write = annotate(&member.volume, &transfer);
    write.patch["metadata"]["annotations"][DIRECTORY_STATE] = DIRECTORY_CREATED.into();
    transfer::relocate(&mut write.patch["spec"], &transfer.node, &member.new_handle());
    write.into()
}

fn check_movable(view: &dyn Snapshot, namespace: &str, claims: &[String]) -> Result<(), String> {
    for name in claims {
        let claim = view.get(&CLAIMS, namespace, name);
        let volume = users::bound_volume(view, namespace, name)
            .map(|volume| volume.value())
            .unwrap_or_default();
        if let Some(problem) = transfer::unreadable(&volume) {
            return Err(problem);
        } else if claim.is_some_and(|claim| claim.controller().is_some_and(|owner| owner.kind == "Pod")) {
            return Err(format!(
                "the claim {name} belongs to a pod and is deleted with it, so it cannot be moved"
            ));
        } else if volume["metadata"]["annotations"][DIRECTORY_STATE] == DIRECTORY_PENDING {
            return Err(format!(
                "the claim {name} has no data yet, because no pod has used it: create it again instead"
            ));
        }
    }
    for user in users::of(view, namespace, claims)
        .iter()
        .filter(|user| !user.is_finished())
    {
        let owner = user.object.controller().map(|owner| owner.kind.as_str());
        if user.object.kind.kind == "DaemonSet" || matches!(owner, Some("DaemonSet" | "Node")) {
            return Err(format!(
                "{} uses the data, and DaemonSets and static pods cannot change nodes",
                user.title()
            ));
        } else if !at(&user.spec, "/nodeName").is_empty() {
            return Err(format!(
                "{} is tied to its node: remove nodeName from its pod template",
                user.title()
            ));
        }
    }
    Ok(())
}

fn check_evictable(view: &dyn Snapshot, pods: &[Arc<Object>], now: Timestamp) -> Result<(), String> {
    if let Some(pod) = pods
        .iter()
        .find(|pod| pod.controller().is_none() && pod.deletion_timestamp.is_none())
    {
        return Err(format!(
            "the pod {} has no controller that would create it again: delete it, or pass --force",
            pod.name
        ));
    }
    eviction::check_budgets(view, pods, now)
        .map_err(|error| format!("{}: try again later, or pass --force", refusal(&error)))
}

/// Returns the reason why an eviction was refused.
pub(super) fn refusal(error: &trierarch_api::ApiError) -> String {
    let cause = error.causes.first().map_or(&error.message, |cause| &cause.message);
    format!("{NOT_EVICTED} ({})", cause.trim_end_matches('.'))
}

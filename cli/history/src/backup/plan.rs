//! Decides which objects of a backup are created, in which form and in which order.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use trierarch_api::annotations::Treatment;
use trierarch_api::backups::{self, Contents};
use trierarch_api::json::{at, has, items, str_field, unset};

use super::claims::{self, Source};
use super::model::{Cluster, Options, Plan, RESTORED_FROM, Step, is_claim, name};
use super::{identity, renamed, shared_files};
use crate::content::{group_kind, is_terminating, remove, remove_annotations};
use crate::namespace::{Stage, has_finished, is_created_by_controller, is_transient};
use crate::plan::controller;
use crate::target::Target;
use crate::{helm, managers, recreate};

struct Planner<'a> {
    contents: &'a Contents,
    options: &'a Options,
    cluster: &'a Cluster,
    plan: Plan,
    refusals: Vec<String>,
    /// The claims that are left out.
    lost: BTreeSet<String>,
    /// The result of [`shared_files::writers`] if the restore is a copy.
    writers: BTreeMap<&'a str, String>,
}

/// Returns the plan, or all reasons to refuse the restore.
pub(super) fn plan(contents: &Contents, options: &Options, cluster: &Cluster) -> Result<Plan, Vec<String>> {
    let mut planner = Planner {
        contents,
        options,
        cluster,
        plan: Plan {
            backup: contents.backup.name.clone(),
            warnings: contents.warnings.clone(),
            ..Plan::default()
        },
        refusals: Vec::new(),
        lost: BTreeSet::new(),
        writers: BTreeMap::new(),
    };
    if planner.is_copy() {
        planner.writers = shared_files::writers(&contents.objects);
    }
    planner.add_namespace();
    for claim in options.claims.iter().filter(|claim| !claims::has_data(contents, claim)) {
        let refusal = format!("the backup has no data of a claim {claim:?}");
        planner.refusals.push(refusal);
    }
    let is_selected = |object: &&Value| {
        options.claims.is_empty() || (is_claim(object) && options.claims.iter().any(|claim| claim == name(object)))
    };
    let mut objects = Vec::from_iter(contents.objects.iter().filter(is_selected));
    objects.sort_by_cached_key(|object| order(object));
    let needs = claims::needs(&contents.objects);
    for object in objects {
        let can_run = Stage::of(&identify(object)) >= Stage::CustomResources;
        let needs = needs.get(at(object, "/metadata/uid")).filter(|_| can_run);
        planner.add(object, needs.cloned().unwrap_or_default());
    }
    if planner.refusals.is_empty() {
        Ok(planner.plan)
    } else {
        Err(planner.refusals)
    }
}

/// Returns the position of an object. Within a stage, quotas follow the objects that they may count, and pods precede
/// the controllers that could use up their quota.
fn order(object: &Value) -> (bool, Stage, u8, String, Target) {
    let target = identify(object);
    let is_last = target.group_kind() == (backups::GROUP, "BackupSchedule");
    let rank = match target.group_kind() {
        ("", "Pod") => 0,
        ("", "ResourceQuota") => 2,
        _ => 1,
    };
    let created = at(object, "/metadata/creationTimestamp").to_owned();
    (is_last, Stage::of(&target), rank, created, target)
}

/// Returns the object's identity, without its resource and namespace.
fn identify(object: &Value) -> Target {
    Target {
        api_version: str_field(object, "apiVersion").to_owned(),
        ..Target::core(str_field(object, "kind"), "", name(object))
    }
}

/// Returns whether a controller creates the object again without loss. Other owned objects, such as the Secrets of an
/// operator, can hold state.
fn is_recreated(object: &Value) -> bool {
    let Some(owner) = controller(object) else {
        return is_created_by_controller(object);
    };
    match group_kind(object) {
        ("", "Pod" | "Endpoints") | ("apps", "ReplicaSet" | "ControllerRevision") | ("discovery.k8s.io", _) => true,
        ("batch", "Job") => owner["kind"] == "CronJob",
        ("", "PersistentVolumeClaim") | ("resource.k8s.io", _) => owner["kind"] == "Pod",
        _ => false,
    }
}

/// Returns the step for a namespace or a definition, which must not depend on an owner.
fn cluster_step(object: &Value, target: Target) -> Step {
    let managers = managers::with_those_of(object, json!({}));
    let mut object = recreate::manifest(object);
    (object["apiVersion"], object["kind"]) = (json!(target.api_version), json!(target.kind));
    object["metadata"]["name"] = json!(target.name);
    remove(&mut object, "/metadata", &["ownerReferences", "finalizers"]);
    remove(&mut object, "/metadata/labels", &["kubernetes.io/metadata.name"]);
    Step {
        target,
        object,
        managers,
        ..Step::default()
    }
}

impl Planner<'_> {
    fn is_copy(&self) -> bool {
        self.options.namespace != self.contents.backup.namespace
    }

    fn warn(&mut self, target: &Target, text: &str) {
        self.plan.warnings.push(format!("{target} {text}."));
    }

    fn add_namespace(&mut self) {
        let name = &self.options.namespace;
        match &self.cluster.namespace {
            Some(existing) if is_terminating(existing) => self.refusals.push(format!(
                "the namespace {name:?} is being deleted (wait until it is gone)"
            )),
            Some(existing) => self
                .refusals
                .extend(identity::refusals(existing, self.contents, self.options)),
            None => {
                let target = Target::core("Namespace", "namespaces", name);
                let mut step = cluster_step(&self.contents.namespace, target);
                if !self.is_copy() {
                    let uids = Vec::from_iter(identity::uids(&self.contents.namespace)).join(",");
                    step.object["metadata"]["annotations"][identity::FORMER_UIDS] = json!(uids);
                } else if let Some(text) = renamed::adapt_namespace(&mut step.object) {
                    self.warn(&step.target, text);
                }
                self.plan.namespace = Some(step);
            }
        }
    }

    fn add(&mut self, object: &Value, needs: BTreeSet<String>) {
        let mut target = identify(object);
        target.namespace = Some(self.options.namespace.clone());
        if !self.is_wanted(&target, object) {
            return;
        }
        if let Some(claim) = needs.intersection(&self.lost).next() {
            let failure = format!("{target} is left out, because it would start without the claim {claim:?}");
            self.plan.failures.push(failure);
            return;
        }
        let Some(plural) = self.resource(&target) else {
            let failure = format!("{target} is left out, because this cluster does not serve its kind");
            self.plan.failures.push(failure);
            self.plan.unserved.push(target);
            return;
        };
        target.plural = plural;
        let mut step = Step {
            object: self.manifest(&target, object),
            target,
            former_uid: at(object, "/metadata/uid").to_owned(),
            owners: items(&object["metadata"], "ownerReferences").cloned().collect(),
            managers: managers::with_those_of(object, json!({})),
            needs,
            volume: None,
            must_exist: false,
        };
        if self.protect_original(&mut step) && (!is_claim(object) || self.complete_claim(object, &mut step)) {
            self.plan.steps.push(step);
        }
    }

    /// Stops a workload that would write to the original's files. Returns whether the object stays in the plan.
    fn protect_original(&mut self, step: &mut Step) -> bool {
        let Some(volume) = self.writers.get(step.former_uid.as_str()) else {
            return true;
        };

        let stopped = shared_files::stop(&mut step.object);
        let text = format!(
            "{}, because its pods could write to the original's files through the {volume}. Give the copy its own \
             volume before you start them",
            stopped.unwrap_or("is left out of the copy")
        );
        self.warn(&step.target, &text);
        stopped.is_some()
    }

    fn is_wanted(&mut self, target: &Target, object: &Value) -> bool {
        let has_data = is_claim(object) && claims::has_data(self.contents, &target.name);
        let is_named = !self.options.claims.is_empty();
        let reason = if is_transient(target) || (is_recreated(object) && !is_named) {
            if !has_data {
                return false;
            }
            Some("is not restored, because it belongs to a pod. To get its data, restore it with --claim")
        } else if is_terminating(object) && !has_data {
            Some("is not restored, because it was being deleted")
        } else if has_finished(object) {
            Some("is not restored, because it had finished and would run again")
        } else {
            renamed::exclusion(object).filter(|_| self.is_copy())
        };
        if let Some(reason) = reason {
            self.warn(target, reason);
        }
        reason.is_none()
    }

    /// Returns the plural name of a kind, and plans its definition if the cluster lacks it.
    fn resource(&mut self, target: &Target) -> Option<String> {
        let mut served = self.cluster.collections.iter();
        if let Some(collection) = served.find(|collection| collection.group_kind() == target.group_kind()) {
            return Some(collection.plural.clone());
        }
        let definition = self.contents.definitions.iter().find(|definition| {
            (at(definition, "/spec/group"), at(definition, "/spec/names/kind")) == target.group_kind()
        })?;
        let target = Target {
            api_version: "apiextensions.k8s.io/v1".to_owned(),
            ..Target::core(
                "CustomResourceDefinition",
                "customresourcedefinitions",
                name(definition),
            )
        };
        if self.plan.definitions.iter().all(|step| step.target != target) {
            self.plan.definitions.push(cluster_step(definition, target));
        }
        Some(at(definition, "/spec/names/plural").to_owned())
    }

    fn manifest(&mut self, target: &Target, stored: &Value) -> Value {
        let mut object = recreate::manifest(stored);
        object["metadata"]["namespace"] = json!(self.options.namespace);
        // The pod's former node may be gone, or may not get the pod's data.
        if target.group_kind() == ("", "Pod") {
            remove(&mut object, "/spec", &["nodeName"]);
        }
        // An owner reference with a UID from the backup would make the garbage collector delete the object.
        let is_owned = unset(&mut object["metadata"], "ownerReferences").is_some();
        remove_annotations(&mut object, Treatment::RestoreMarker);
        if is_owned || is_claim(stored) {
            object["metadata"]["annotations"][RESTORED_FROM] = json!(self.contents.backup.name);
        }
        // The server ignores the status if the kind has a status subresource. Otherwise it is the user's data.
        if Stage::of(target) == Stage::CustomResources && has(stored, "status") {
            object["status"] = stored["status"].clone();
        }
        if self.is_copy()
            && let Some(text) = renamed::adapt(&mut object, &self.contents.backup.namespace, &self.options.namespace)
        {
            self.warn(target, text);
        }
        match (target.group_kind(), &self.cluster.classes) {
            (("apps", "StatefulSet"), Some(classes)) => {
                let warnings = claims::choose_template_classes(&mut object, classes);
                self.plan.warnings.extend(warnings);
            }
            (("batch", "Job"), _) if !self.is_copy() => self.warn(target, "had not finished, and runs again"),
            _ if helm::is_in_progress(stored) => self.warn(
                target,
                "records a Helm operation that had not finished. Run `helm rollback` before the next upgrade",
            ),
            _ => {}
        }
        object
    }

    /// Decides where a claim gets its data from. Returns whether the claim stays in the plan.
    fn complete_claim(&mut self, stored: &Value, step: &mut Step) -> bool {
        let source = match claims::source(stored, self.contents, self.options, self.cluster) {
            Ok(source) => source,
            Err(refusal) => {
                self.refusals.push(refusal);
                return false;
            }
        };
        claims::unbind(&mut step.object, &source);
        step.must_exist = self.cluster.claims.contains_key(&step.target.name);
        let (gets_data, name) = (source == Source::Backup, step.target.name.clone());
        let gets_volume = matches!(source, Source::Backup | Source::Unused | Source::Lost);
        match source {
            Source::Backup => self.plan.filled.push(name),
            Source::Overwrite => self.plan.overwritten.push(name),
            Source::Resumed(restore) => drop(self.plan.resumed.insert(name, restore)),
            Source::Restored => self.warn(
                &step.target,
                "was restored from this backup earlier, and keeps its present data unless you pass --overwrite-data",
            ),
            Source::Volume(reserved) => {
                step.volume = reserved;
                self.warn(
                    &step.target,
                    "gets its former volume with the present data, because the backup does not have its data",
                );
            }
            Source::Lost if self.options.force => {
                self.warn(
                    &step.target,
                    "is created empty, because the backup does not have its data",
                );
            }
            Source::Lost => {
                self.plan.failures.push(format!(
                    "{} is left out, because the backup does not have its data and its volume is not available: create \
                     the claim yourself, or pass --force to create it empty",
                    step.target
                ));
                self.lost.insert(name);
                return false;
            }
            Source::Existing | Source::Unused => {}
        }
        if gets_volume && let Some(classes) = &self.cluster.classes {
            match claims::choose_class(&mut step.object, gets_data, classes) {
                Ok(warning) => self.plan.warnings.extend(warning),
                Err(refusal) => self.refusals.push(refusal),
            }
        }
        true
    }
}

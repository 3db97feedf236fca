//! Admission for classes: assigns the default class to a new object and applies the settings of its class.

use std::sync::Arc;

use serde_json::{Value, json};

use super::forbidden;
use crate::contracts::{ingress, volumes};
use crate::kinds::pod_policies::SYSTEM_PRIORITIES;
use crate::kinds::{networking, storage};
use crate::model::kind::{GroupResource, Kind};
use crate::model::resources::RUNTIME_CLASSES;
use crate::model::snapshot::Snapshot;
use crate::model::status::ApiError;
use crate::values::json::{ensure_object, fill, flag, has, items, members, number, or, push, set, str_field};

pub const PRIORITIES: GroupResource = GroupResource::new("scheduling.k8s.io", "priorityclasses");

/// Applies the priority and runtime classes to a pod, or assigns the default class to a claim or Ingress.
///
/// # Errors
/// Returns 403 if the class does not exist or conflicts with the object.
pub fn apply(snapshot: &dyn Snapshot, kind: &Kind, object: &mut Value) -> Result<(), ApiError> {
    let (classes, default_annotation, field, legacy_annotation) = match (&*kind.group, &*kind.plural) {
        ("", "pods") => {
            let spec = ensure_object(object, "spec");
            let classes: Vec<_> = snapshot
                .list(&PRIORITIES, None)
                .iter()
                .map(|class| class.value())
                .collect();
            return priority(&classes, spec)
                .and_then(|()| apply_runtime_class(snapshot, spec))
                .map_err(|why| forbidden(kind, object, &why));
        }
        ("", "persistentvolumeclaims") => (
            volumes::CLASSES,
            storage::DEFAULT_CLASS,
            "storageClassName",
            "volume.beta.kubernetes.io/storage-class",
        ),
        ("networking.k8s.io", "ingresses") => (
            ingress::CLASSES,
            networking::DEFAULT_CLASS,
            "ingressClassName",
            "kubernetes.io/ingress.class",
        ),
        _ => return Ok(()),
    };
    let defaults = snapshot
        .list(&classes, None)
        .into_iter()
        .filter(|class| class.value()["metadata"]["annotations"][default_annotation] == "true");
    // Use the newest default class, and break ties by name.
    if let Some(class) = defaults.rev().max_by_key(|class| class.creation_timestamp)
        && !has(&object["spec"], field)
        && !has(&object["metadata"]["annotations"], legacy_annotation)
    {
        set(ensure_object(object, "spec"), field, class.name.as_str());
    }
    Ok(())
}

/// Assigns the default class to an Ingress that an update would leave without its class, and removes the nodes'
/// addresses from one that leaves the built-in class.
///
/// # Errors
/// Returns the errors of [`apply`].
pub fn update_ingress(snapshot: &dyn Snapshot, kind: &Kind, new: &mut Value, old: &Value) -> Result<(), ApiError> {
    if !ingress::class_of(old).is_empty() {
        apply(snapshot, kind, new)?;
    }
    // A controller could not do this later, because the new class may publish the same addresses.
    if ingress::is_ours(old) && !ingress::is_ours(new) {
        new["status"]["loadBalancer"] = json!({});
    }
    Ok(())
}

/// Implements the `PersistentVolumeClaimResize` admission plugin.
///
/// # Errors
/// Returns 403 if a claim is expanded but its storage class does not allow expansion.
pub fn check_growth(snapshot: &dyn Snapshot, kind: &Kind, new: &Value, old: &Value) -> Result<(), ApiError> {
    let size = |claim: &Value| volumes::size(&claim["spec"]["resources"]["requests"]);
    let may_grow = || {
        snapshot
            .get(&volumes::CLASSES, "", volumes::class_name(old))
            .is_some_and(|class| flag(&class.value(), "allowVolumeExpansion"))
    };
    if !kind.is(&volumes::CLAIMS) || size(new) <= size(old) {
        return Ok(());
    }
    if old["status"]["phase"] != "Bound" {
        return Err(forbidden(
            kind,
            new,
            "Only bound persistent volume claims can be expanded",
        ));
    }
    if volumes::class_name(new) != volumes::class_name(old) || !may_grow() {
        let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
        return Err(forbidden(kind, new, why));
    }
    Ok(())
}

/// Sets a pod's priority from its PriorityClass, which is one of `classes` or one of the two system classes.
///
/// # Errors
/// Returns a message if the class does not exist or conflicts with the pod's spec.
pub fn priority(classes: &[Arc<Value>], spec: &mut Value) -> Result<(), String> {
    let class = match str_field(spec, "priorityClassName") {
        "" => classes
            .iter()
            .filter(|class| flag(class, "globalDefault"))
            .min_by_key(|class| number(class, "value"))
            .cloned()
            .unwrap_or_default(),
        name => {
            let system = || {
                SYSTEM_PRIORITIES
                    .iter()
                    .find(|(known, _)| *known == name)
                    .map(|(_, value)| Arc::new(json!({"value": value})))
            };
            let found = classes
                .iter()
                .find(|class| class["metadata"]["name"] == name)
                .cloned()
                .or_else(system);
            found.ok_or_else(|| format!("no PriorityClass with name {name} was found"))?
        }
    };
    if let Some(name) = class["metadata"]["name"].as_str() {
        fill(spec, "priorityClassName", name);
    }
    let policy = or(str_field(&class, "preemptionPolicy"), "PreemptLowerPriority");
    for (field, description, value) in [
        ("priority", "integer value of priority", json!(number(&class, "value"))),
        ("preemptionPolicy", "string value of PreemptionPolicy", json!(policy)),
    ] {
        if has(spec, field) && spec[field] != value {
            let [stated, computed] = [&spec[field], &value].map(crate::values::json_path::text);
            return Err(format!(
                "the {description} ({stated}) must not be provided in pod spec; priority admission controller computed {computed} from the given PriorityClass name"
            ));
        }
        set(spec, field, value);
    }
    Ok(())
}

/// Checks that a new pod's overhead comes from its RuntimeClass.
///
/// # Errors
/// Returns 403 if the pod sets an overhead of its own.
pub fn check_overhead(snapshot: &dyn Snapshot, kind: &Kind, pod: &Value) -> Result<(), ApiError> {
    let class = || snapshot.get(&RUNTIME_CLASSES, "", pod["spec"]["runtimeClassName"].as_str()?);
    if !has(&pod["spec"], "overhead") || class().is_some_and(|class| has(&class.value(), "overhead")) {
        return Ok(());
    }
    let why = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
    Err(ApiError::forbidden(
        &kind.group_resource(),
        str_field(&pod["metadata"], "name"),
        why,
    ))
}

fn apply_runtime_class(snapshot: &dyn Snapshot, spec: &mut Value) -> Result<(), String> {
    let Some(name) = spec["runtimeClassName"].as_str() else {
        return Ok(());
    };
    let class = snapshot
        .get(&RUNTIME_CLASSES, "", name)
        .ok_or_else(|| format!("pod rejected: RuntimeClass {name:?} not found"))?
        .value();
    if let Some(overhead) = class["overhead"].get("podFixed") {
        fill(spec, "overhead", overhead.clone());
        if spec["overhead"] != *overhead {
            return Err("pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead".to_owned());
        }
    }
    for (key, value) in members(&class["scheduling"], "nodeSelector") {
        fill(ensure_object(spec, "nodeSelector"), key, value.clone());
        let (wanted, own) = (
            value.as_str().unwrap_or_default(),
            str_field(&spec["nodeSelector"], key),
        );
        if own != wanted {
            return Err(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {wanted}; pod.spec.nodeSelector[{key}] = {own}"
            ));
        }
    }
    for toleration in items(&class["scheduling"], "tolerations") {
        if !items(spec, "tolerations").any(|own| own == toleration) {
            push(spec, "tolerations", toleration.clone());
        }
    }
    Ok(())
}

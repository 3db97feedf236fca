//! The annotations that have a meaning on pods and pod templates. Most are older forms of fields of the spec.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::kinds::field::Field;
use crate::kinds::{relative_path, scheduling_validate};
use crate::values::json::{ensure_object, fill, has, items_mut, members, str_field};
use crate::values::problem::{Path, Problems};

pub(crate) const APP_ARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
pub(crate) const SECCOMP_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";
pub(crate) const POD_SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/pod";
const MIRROR: &str = "kubernetes.io/config.mirror";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";

pub(crate) fn is_mirror(pod: &Value) -> bool {
    has(&pod["metadata"]["annotations"], MIRROR)
}

/// Returns the AppArmor or seccomp profile that an annotation's value stands for.
pub(crate) fn profile(annotation: &str) -> Option<Value> {
    Some(match annotation {
        "unconfined" => json!({"type": "Unconfined"}),
        "runtime/default" => json!({"type": "RuntimeDefault"}),
        _ => json!({"type": "Localhost", "localhostProfile": annotation.strip_prefix("localhost/")?}),
    })
}

/// Copies the AppArmor annotations of a new pod to the containers that have no profile of their own.
pub(super) fn copy_app_armor_to_fields(pod: &mut Value) {
    let profiles: std::collections::BTreeMap<String, Value> = members(&pod["metadata"], "annotations")
        .filter_map(|(key, value)| {
            Some((
                key.strip_prefix(APP_ARMOR_PREFIX)?.to_owned(),
                profile(value.as_str()?)?,
            ))
        })
        .filter(|(_, profile)| *profile != pod["spec"]["securityContext"]["appArmorProfile"])
        .filter(|(_, profile)| {
            profile["localhostProfile"]
                .as_str()
                .is_none_or(|name| (1..4096).contains(&name.len()) && name.trim() == name)
        })
        .collect();
    if profiles.is_empty() || pod["spec"]["os"]["name"] == "windows" {
        return;
    }
    for list in ["initContainers", "containers"] {
        for container in items_mut(&mut pod["spec"], list) {
            if let Some(profile) = profiles.get(str_field(container, "name")) {
                fill(
                    ensure_object(container, "securityContext"),
                    "appArmorProfile",
                    profile.clone(),
                );
            }
        }
    }
}

/// Validates the annotations of a pod or template that differ from those of `old`. `holder` is the path under which
/// errors are reported.
pub(crate) fn validate(pod: &Value, old: &Value, holder: &str, problems: &mut Problems) {
    let spec = Field::of(pod, "spec");
    let containers =
        LazyCell::new(|| BTreeSet::from_iter(spec.containers().map(|container| container.get("name").text())));
    let path = LazyCell::new(|| Path::new(holder).child("annotations"));
    for (key, value) in members(&pod["metadata"], "annotations") {
        let text = value.as_str().unwrap_or_default();
        match key.as_str() {
            _ if old["metadata"]["annotations"][key] == *value => {}
            MIRROR if !spec.has("nodeName") => problems.invalid(
                &path.key(key),
                text,
                "must set spec.nodeName if mirror pod annotation is set",
            ),
            DELETION_COST if text.parse::<i32>().is_err() || (text != "0" && text.starts_with(['+', '0'])) => {
                problems.invalid(&path.key(key), text, "must be a 32bit integer")
            }
            TOLERATIONS if !text.is_empty() => {
                let spec = format!("{{\"tolerations\":{text}}}");
                match crate::codec::decode::named("core.v1.PodSpec", spec.as_bytes()) {
                    Ok(spec) => scheduling_validate::tolerations(&spec, &path.child(key), problems),
                    Err(_) => problems.invalid(&path, TOLERATIONS, "must be a JSON list of tolerations"),
                }
            }
            _ if key == POD_SECCOMP || key.starts_with(SECCOMP_PREFIX) => match text.strip_prefix("localhost/") {
                Some(file) => relative_path::local_path(file, &path.child(key), problems),
                None if text == "docker/default" || profile(text).is_some() => {}
                None => problems.invalid(&path.child(key), text, "must be a valid seccomp profile"),
            },
            _ => {
                let Some(container) = key.strip_prefix(APP_ARMOR_PREFIX) else {
                    continue;
                };
                if !containers.contains(container) {
                    problems.invalid(&path.key(key), container, "container not found");
                }
                if !text.is_empty() && profile(text).is_none() {
                    problems.invalid(&path.key(key), text, format!("invalid AppArmor profile name: {value}"));
                }
            }
        }
    }
}

/// Validates a change to the annotations of a pod.
pub(super) fn validate_update(new: &Value, old: &Value, problems: &mut Problems) {
    let [after, before] = [new, old].map(|pod| &pod["metadata"]["annotations"]);
    if after == before {
        return;
    }
    let changed = members(&old["metadata"], "annotations").filter(|(key, value)| after[key] != **value);
    let added = members(&new["metadata"], "annotations").filter(|(key, _)| !has(before, key));
    for (key, _) in changed
        .chain(added)
        .filter(|(key, _)| *key == MIRROR || key.starts_with(APP_ARMOR_PREFIX))
    {
        let verb = if has(before, key) { "remove or update" } else { "add" };
        let what = if key == MIRROR {
            "mirror pod annotation"
        } else {
            "AppArmor annotations"
        };
        problems.forbidden(
            &Path::new("metadata.annotations").key(key),
            format!("may not {verb} {what}"),
        );
    }
    validate(new, old, "metadata", problems);
}

/// Checks that a profile that is given both as an annotation and as a field is the same in both.
pub(crate) fn validate_profiles_agree(pod: Field<'_, '_>, problems: &mut Problems) {
    let Some(annotations) = pod.find("metadata.annotations") else {
        return;
    };
    let mut compare = |module: &str, key: &str, field: Field<'_, '_>, effective: &Value| {
        let Some(text) = annotations.value[key].as_str().filter(|_| !effective.is_null()) else {
            return;
        };
        let annotated = profile(if text == "docker/default" {
            "runtime/default"
        } else {
            text
        })
        .unwrap_or_default();
        let parts = [("type", "type"), ("localhostProfile", "profile")];
        if let Some((name, part)) = parts.into_iter().find(|(name, _)| annotated[name] != effective[name]) {
            field
                .get(name)
                .forbidden(&format!("{module} {part} in annotation and field must match"), problems);
        }
    };
    let spec = pod.get("spec");
    let fields = ["securityContext.seccompProfile", "securityContext.appArmorProfile"];
    let [pod_seccomp, pod_app_armor] = fields.map(|name| spec.get(name));
    compare("seccomp", POD_SECCOMP, pod_seccomp, pod_seccomp.value);
    for container in spec.containers() {
        let ([seccomp, app_armor], name) = (fields.map(|name| container.get(name)), container.get("name").text());
        compare("seccomp", &[SECCOMP_PREFIX, name].concat(), seccomp, seccomp.value);
        let effective = if app_armor.is_set() {
            app_armor.value
        } else {
            pod_app_armor.value
        };
        compare("apparmor", &[APP_ARMOR_PREFIX, name].concat(), app_armor, effective);
    }
}

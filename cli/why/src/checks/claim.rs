//! PersistentVolumeClaims that get no volume.

use serde_json::{Value, json};
use trierarch_api::json::{str_field, texts};
use trierarch_api::volumes::{self, BUILT_IN, NO_PROVISIONER, SELECTED_NODE};

use super::delays::{SETTLE_SECONDS, SLOW_SECONDS};
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::item::Item;
use crate::text;
use crate::view::{Lookup, View};

/// Returns the pods that use a claim.
pub(crate) fn users<'a>(view: &View<'a>, claim: &Item) -> Vec<&'a Item> {
    view.each("Pod", &claim.namespace)
        .filter(|pod| volumes::claim_names(pod.json()).any(|name| name == claim.name))
        .collect()
}

pub(super) fn check(view: &View<'_>, claim: &Item) -> Option<Finding> {
    match claim.phase.as_str() {
        "Bound" => return None,
        "Lost" => {
            return Some(unbound(
                claim,
                format!("its volume {} no longer exists", claim.spec()["volumeName"]),
            ));
        }
        _ => {}
    }
    let name = volumes::class_name(claim.json());
    let class = view.get("StorageClass", "", name);
    let events = ["ProvisioningFailed", "FailedBinding", "VolumeMismatch"]
        .into_iter()
        .flat_map(|reason| view.events(claim, reason));
    let failure = events.max_by_key(|event| event.time).map(|event| event.message);
    let age = view.age(&claim.created);
    match (class, failure) {
        (Lookup::Missing, Some(_)) if !name.is_empty() && claim.spec()["volumeName"].is_null() => {
            Some(missing_class(view, claim, name))
        }
        (Lookup::Found(class), Some(failure))
            if class.json()["provisioner"] == BUILT_IN && !failure.ends_with("not found") =>
        {
            Some(unsupported(view, claim, failure))
        }
        (Lookup::Unknown, Some(failure)) if failure.ends_with("not found") => Some(missing_class(view, claim, name)),
        (_, Some(failure)) if !failure.ends_with("not found") => Some(no_volume(view, claim).because(failure)),
        (Lookup::Missing, _) if age >= SETTLE_SECONDS => Some(no_volume(view, claim)),
        (Lookup::Found(class), _) if !awaits_pod(claim, class) && age >= SLOW_SECONDS => {
            let provisioner = &class.json()["provisioner"];
            let evidence = (provisioner != NO_PROVISIONER)
                .then(|| format!("Check that the provisioner {provisioner} is running."));
            Some(no_volume(view, claim).because_all(evidence))
        }
        _ => {
            if view.is_named(claim) {
                view.in_progress(
                    claim,
                    "it waits for a volume, which most classes create when a pod uses the claim",
                );
            }
            None
        }
    }
}

fn awaits_pod(claim: &Item, class: &Item) -> bool {
    class.json()["volumeBindingMode"] == "WaitForFirstConsumer" && claim.annotation(SELECTED_NODE).is_empty()
}

fn unbound(claim: &Item, summary: String) -> Finding {
    let (size, modes) = (
        str_field(&claim.spec()["resources"]["requests"], "storage"),
        text::list(texts(claim.spec(), "accessModes")),
    );
    Finding::new(Cause::ClaimUnbound, claim.reference(), summary).because(format!(
        "The claim requests {size} ({modes}) of the class {:?}.",
        volumes::class_name(claim.json())
    ))
}

/// Returns a fix that recreates the claim with other fields. It fails if the claim has got a volume in the meantime.
fn recreate(view: &View<'_>, claim: &Item, description: &str, spec: Value) -> Fix {
    let mut patch = vec![json!({"op": "test", "path": "/status/phase", "value": "Pending"})];
    for (field, value) in spec
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(field, value)| claim.spec()[*field] != **value)
    {
        let path = format!("/spec/{field}");
        patch.push(match value {
            Value::Null => json!({"op": "remove", "path": path}),
            _ => json!({"op": "add", "path": path, "value": value}),
        });
    }
    view.recreate(claim, description, patch.into())
        .warn("It does so only while the claim has no volume.")
}

pub(super) fn no_volume(view: &View<'_>, claim: &Item) -> Finding {
    let spec =
        json!({"storageClassName": null, "volumeName": null, "selector": null, "accessModes": ["ReadWriteOnce"]});
    unbound(
        claim,
        "no volume matches the claim, and none is being created".to_owned(),
    )
    .fixed_by(recreate(
        view,
        claim,
        "Provide a matching volume, or request an empty one of the default class.",
        spec,
    ))
}

fn missing_class(view: &View<'_>, claim: &Item, name: &str) -> Finding {
    let near = view.nearest("StorageClass", "", name);
    let classes = view
        .list("StorageClass", "")
        .map(|all| format!("Storage classes: {}", text::list(all.iter().map(|class| &class.name))));
    let description = near.map_or_else(
        || "Use the default class.".to_owned(),
        |near| format!("Use the class {near}."),
    );
    unbound(
        claim,
        format!("storage class {name:?} does not exist{}", text::suggestion(near)),
    )
    .because_all(classes)
    .fixed_by(recreate(view, claim, &description, json!({"storageClassName": near})))
}

fn unsupported(view: &View<'_>, claim: &Item, failure: &str) -> Finding {
    let fix = if failure.contains("ReadWriteOnce") {
        Some(recreate(
            view,
            claim,
            "Request ReadWriteOnce, which pods on one node can share.",
            json!({"accessModes": ["ReadWriteOnce"]}),
        ))
    } else {
        failure.contains("volumeMode").then(|| {
            recreate(
                view,
                claim,
                "Request a file system.",
                json!({"volumeMode": "Filesystem"}),
            )
        })
    };
    unbound(claim, "its storage class cannot provide such a volume".to_owned())
        .because(failure)
        .fixed_by(fix)
}

//! Kept volumes: directories of the built-in provisioner that outlive their use for a limited time.
//!
//! A kept volume is a released PersistentVolume with the policy `Retain` and an expiry time. It takes over the directory
//! of a volume whose claim has been deleted. See `docs/decisions/kept-volumes.md`.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::transfer;
use super::volumes::{
    CLASSES, DIRECTORY_CREATED, DIRECTORY_PENDING, DIRECTORY_STATE, VOLUMES, built_in_node, class_name, mismatch,
};
use crate::Snapshot;
use crate::model::resources::NAMESPACES;
use crate::values::duration::duration;
use crate::values::json::{at, has, str_field, unset};

/// The parameter of a storage class that sets how long the data of a deleted claim is kept.
pub const TIME_PARAMETER: &str = "keepDeletedFor";
/// The annotation of a class or a volume that overrides [`TIME_PARAMETER`].
pub const TIME_ANNOTATION: &str = crate::annotations::KEEP_DELETED_FOR;
/// The annotation with the time at which a kept volume expires.
pub const UNTIL: &str = crate::annotations::KEPT_UNTIL;
/// The annotation with the UID in a kept volume's `claimRef`. The volume stops being kept when the two differ.
pub const CLAIM_UID: &str = crate::annotations::KEPT_CLAIM_UID;
/// The annotation with the UID of the namespace in which a volume was last bound.
pub const NAMESPACE_UID: &str = crate::annotations::NAMESPACE_UID;
/// The annotation by which an administrator lets a later namespace of the same name restore a kept volume.
pub const APPROVED: &str = crate::annotations::RESTORE_APPROVED;
/// Internal: the annotation of a kept volume whose directory was that of a volume with the policy `Retain`.
#[doc(hidden)]
pub const WAS_RETAINED: &str = crate::annotations::WAS_RETAINED;
/// Internal: the annotation of a kept volume whose expiry the controller has postponed.
#[doc(hidden)]
pub const POSTPONED: &str = crate::annotations::EXPIRY_POSTPONED;
/// The `status.reason` of a volume whose node has begun to remove the directory.
pub const REMOVING_DATA: &str = "RemovingData";
/// The reason of the event on a claim that cannot get the kept volume that it names.
pub const RESTORE_FAILED: &str = "RestoreFailed";
/// The start of the server's warning that a new claim gets the kept volume that it names.
pub const RESTORE_NOTICE: &str = "the claim gets the kept data";
/// The reason why a claim cannot be restored if the data does not exist, or never belonged to that claim.
pub const GONE: &str = "no data of this claim is kept: it has expired, was purged, or was never kept";

/// How messages describe a valid [`TIME_ANNOTATION`] or [`TIME_PARAMETER`].
pub(crate) const TIME_FORM: &str = "a duration such as 0, 90m or 7d";
/// How messages describe a valid [`UNTIL`].
pub(crate) const UNTIL_FORM: &str = "a time such as 2030-01-31T12:00:00Z";

const DEFAULT_TIME: SignedDuration = SignedDuration::from_hours(24);
const NAME_PREFIX: &str = "kept-";
const NAME_DIGITS: usize = 32;

/// Returns the name of the kept volume that takes over from `volume`. A client can derive it from a deleted claim.
pub fn name_for(volume: &str) -> String {
    let digits = format!("{:x}", Sha256::digest(volume));
    format!("{NAME_PREFIX}{}", &digits[..NAME_DIGITS])
}

/// Returns whether a name has the form that [`name_for`] gives. A restored volume keeps such a name.
pub fn is_kept_name(name: &str) -> bool {
    name.strip_prefix(NAME_PREFIX)
        .is_some_and(|digits| digits.len() == NAME_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Parses a time for which data is kept, such as `0`, `90m` or `7d`.
pub fn parse_time(text: &str) -> Option<SignedDuration> {
    duration(text).filter(|time| !time.is_negative())
}

fn annotation<'a>(object: &'a Value, name: &str) -> &'a str {
    str_field(&object["metadata"]["annotations"], name)
}

/// Returns whether this is a kept volume, even if its data is being removed.
pub fn is_kept(volume: &Value) -> bool {
    let uid = annotation(volume, CLAIM_UID);
    built_in_node(volume).is_some() && !uid.is_empty() && uid == at(volume, "/spec/claimRef/uid")
}

/// Returns whether this is a kept volume whose removal has been neither requested nor begun.
pub fn is_intact(volume: &Value) -> bool {
    is_kept(volume)
        && volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
        && at(volume, "/status/reason").is_empty()
        && !has(&volume["metadata"], "deletionTimestamp")
}

/// Returns the node that may remove a kept volume's directory early, because its disk is nearly full.
pub fn keeper(volume: &Value) -> Option<&str> {
    let is_retained = has(&volume["metadata"]["annotations"], WAS_RETAINED) && expiry(volume).is_none();
    built_in_node(volume).filter(|_| is_intact(volume) && volume["status"]["phase"] == "Released" && !is_retained)
}

/// Returns when a kept volume expires. Without a valid time, it does not.
pub fn expiry(volume: &Value) -> Option<Timestamp> {
    annotation(volume, UNTIL).parse().ok()
}

/// Returns whether two built-in volumes have the same directory.
pub fn shares_directory(left: &Value, right: &Value) -> bool {
    built_in_node(left).is_some()
        && built_in_node(left) == built_in_node(right)
        && at(left, "/spec/csi/volumeHandle") == at(right, "/spec/csi/volumeHandle")
}

/// Returns whether a volume has data that will be kept or deleted as soon as the controller finds its claim gone.
pub fn awaits_release(volume: &Value) -> bool {
    built_in_node(volume).is_some()
        && volume["status"]["phase"] == "Bound"
        && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
        && annotation(volume, DIRECTORY_STATE) != DIRECTORY_PENDING
        && !transfer::is_restoring(volume)
}

/// Returns how long a volume's data is kept after its claim, or `None` if it is not kept.
pub fn time_for(snapshot: &dyn Snapshot, volume: &Value) -> Option<SignedDuration> {
    if !awaits_release(volume) {
        return None;
    }
    let class = snapshot.get(&CLASSES, "", class_name(volume));
    let class = class.map(|class| class.value()).unwrap_or_default();
    let settings = [
        annotation(volume, TIME_ANNOTATION),
        annotation(&class, TIME_ANNOTATION),
        str_field(&class["parameters"], TIME_PARAMETER),
        // This copy from the time of provisioning outlives the class.
        str_field(&volume["spec"]["csi"]["volumeAttributes"], TIME_PARAMETER),
    ];
    // A setting that cannot be read may have asked for a longer time than any other.
    let setting = settings.into_iter().find(|text| !text.is_empty());
    let time = setting.map_or(DEFAULT_TIME, |text| parse_time(text).unwrap_or(SignedDuration::MAX));
    time.is_positive().then_some(time)
}

/// Returns the kept volume that takes over the directory of `volume`.
pub fn successor(volume: &Value, until: Timestamp) -> Value {
    let mut kept = json!({
        "metadata": {"name": name_for(at(volume, "/metadata/name")), "annotations": volume["metadata"]["annotations"]},
        "spec": volume["spec"],
    });
    if let Some(labels) = volume["metadata"].get("labels") {
        kept["metadata"]["labels"] = labels.clone();
    }
    kept["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
    let annotations = &mut kept["metadata"]["annotations"];
    annotations[UNTIL] = format!("{until:.0}").into();
    annotations[CLAIM_UID] = volume["spec"]["claimRef"]["uid"].clone();
    annotations[DIRECTORY_STATE] = DIRECTORY_CREATED.into();
    for name in [
        APPROVED,
        WAS_RETAINED,
        POSTPONED,
        transfer::ANNOTATION,
        transfer::COMPLETED,
    ] {
        unset(annotations, name);
    }
    kept
}

/// Returns whether a volume's `claimRef` has the namespace and name of the claim.
pub fn has_claim_name(volume: &Value, claim: &Value) -> bool {
    ["namespace", "name"]
        .iter()
        .all(|field| volume["spec"]["claimRef"][field] == claim["metadata"][field])
}

/// Returns whether the namespace with this UID may restore a kept volume that has its name in the `claimRef`.
pub fn is_open_to(volume: &Value, namespace_uid: &str) -> bool {
    annotation(volume, APPROVED) == "true"
        || (!namespace_uid.is_empty() && annotation(volume, NAMESPACE_UID) == namespace_uid)
}

/// Returns the UID of a namespace, or an empty string if it does not exist.
pub fn namespace_uid(snapshot: &dyn Snapshot, name: &str) -> String {
    let namespace = snapshot.get(&NAMESPACES, "", name);
    namespace.map(|namespace| namespace.uid.0.clone()).unwrap_or_default()
}

/// Returns why a claim cannot get a kept volume, if there is a reason. Only the volume's fields grant access, because a
/// tenant can write anything in a claim.
pub fn refusal(snapshot: &dyn Snapshot, volume: &Value, claim: &Value) -> Option<&'static str> {
    if !is_intact(volume) || !has_claim_name(volume, claim) {
        return Some(GONE);
    }
    if !is_open_to(volume, &namespace_uid(snapshot, at(claim, "/metadata/namespace"))) {
        return Some(
            "the data belongs to an earlier namespace of this name, so only an administrator can restore it, with \
             trierarch kept restore",
        );
    }
    let mut free = volume.clone();
    unset(&mut free["spec"], "claimRef");
    mismatch(&free, claim)
}

/// Returns a refusal in words for users. A volume of another claim gets the same text as a missing one, so that the text
/// reveals nothing about other tenants. Clients search it for [`GONE`].
pub fn explanation(why: &str) -> String {
    if why == GONE {
        format!(
            "either the volume is kept for a claim with another name or namespace, which alone can get it, or {GONE}"
        )
    } else {
        why.to_owned()
    }
}

/// Returns a warning for each annotation of a volume or a class whose time cannot be parsed.
pub(crate) fn annotation_warnings(object: &Value) -> Vec<String> {
    let time = annotation(object, TIME_ANNOTATION);
    let has_time = time.is_empty() || parse_time(time).is_some();
    [
        (TIME_ANNOTATION, has_time, TIME_FORM),
        (UNTIL, expiry(object).is_some(), UNTIL_FORM),
    ]
    .into_iter()
    .filter(|(key, is_valid, _)| !is_valid && has(&object["metadata"]["annotations"], key))
    .map(|(key, _, form)| format!("metadata.annotations[{key}]: kept data does not expire, because this is not {form}"))
    .collect()
}

/// Checks a new claim. Returns whether it will get the data of a kept volume.
///
/// # Errors
/// Returns the reason if the claim names a kept volume that it cannot get.
pub fn check_claim(snapshot: &dyn Snapshot, claim: &Value) -> Result<bool, &'static str> {
    let name = at(claim, "/spec/volumeName");
    if !is_kept_name(name) {
        return Ok(false);
    }
    let volume = match snapshot.get(&VOLUMES, "", name) {
        Some(volume) if !is_kept(&volume.value()) => return Ok(false),
        Some(volume) => Value::clone(&volume.value()),
        // The controller may not have created the kept volume yet.
        None => {
            let former = snapshot
                .list(&VOLUMES, None)
                .into_iter()
                .find(|volume| has_claim_name(&volume.value(), claim) && name_for(&volume.name) == name)
                .ok_or(GONE)?
                .value();
            if former["spec"]["persistentVolumeReclaimPolicy"] == "Retain" {
                return Err("the claim's former volume is retained, so only an administrator can make it available");
            }
            time_for(snapshot, &former).ok_or(GONE)?;
            successor(&former, Timestamp::UNIX_EPOCH)
        }
    };
    refusal(snapshot, &volume, claim).map_or(Ok(true), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_duration_that_is_not_negative() {
        let hours = |text| parse_time(text).map(|time| time.as_hours());
        assert_eq!(["0", "2h", "7d"].map(hours), [Some(0), Some(2), Some(168)]);
        assert_eq!(["", "-1h", "soon"].map(hours), [None; 3]);
    }

    #[test]
    fn only_an_invalid_time_gets_a_warning() {
        let count = |annotations: Value| annotation_warnings(&json!({"metadata": {"annotations": annotations}})).len();
        assert_eq!(count(json!({})), 0);
        assert_eq!(count(json!({TIME_ANNOTATION: "7d", UNTIL: "2030-01-31T12:00:00Z"})), 0);
        assert_eq!(count(json!({TIME_ANNOTATION: "a week", UNTIL: "7d"})), 2);
    }

    #[test]
    fn only_derived_names_count_as_kept() {
        let first = name_for("pvc-1");
        assert!(is_kept_name(&first) && !is_kept_name("kept-data"));
        assert_ne!(name_for(&first), first);
    }
}

//! Decides whether a backup belongs to a namespace, which may be an unrelated one of the same name.

use std::collections::BTreeSet;

use serde_json::Value;
use trierarch_api::backups::{Backup, Contents};
use trierarch_api::json::{at, str_field};

use super::model::{Options, name};

/// The annotation of a restored namespace with the UIDs of the namespaces that it continues, separated by commas.
pub(super) const FORMER_UIDS: &str = trierarch_api::annotations::FORMER_NAMESPACE_UIDS;
const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";

/// Returns the UID of a namespace, and those of the namespaces from which it was restored.
pub(super) fn uids(namespace: &Value) -> BTreeSet<&str> {
    let former = str_field(&namespace["metadata"]["annotations"], FORMER_UIDS).split(',');
    let all = former.chain([at(namespace, "/metadata/uid")]);
    all.filter(|uid| !uid.is_empty()).collect()
}

/// Returns the last of a namespace's own backups, or else of those that it was restored from, or else of all.
pub(super) fn preferred<'a>(backups: &'a [Backup], namespace: &Value) -> Option<&'a Backup> {
    let (own, related) = (at(namespace, "/metadata/uid"), uids(namespace));
    backups.iter().max_by_key(|backup| {
        let uid = backup.namespace_uid.as_str();
        (related.contains(uid), !own.is_empty() && uid == own)
    })
}

/// Returns the reasons not to restore into an existing namespace.
pub(super) fn refusals(existing: &Value, contents: &Contents, options: &Options) -> Vec<String> {
    let (name, mut refusals) = (name(existing), Vec::new());
    // The user may not read the namespace. The server limits a tenant to the backups of the present one.
    if name.is_empty() {
        return refusals;
    }
    // `default` cannot be deleted and created again, and every new cluster has it.
    if !options.is_namespace_confirmed && name != "default" && uids(existing).is_disjoint(&uids(&contents.namespace)) {
        refusals.push(format!(
            "the backup is of another namespace that was also named {name:?} (pass `--to-namespace {name}` to confirm \
             that the present one may get its Secrets, data and RoleBindings)"
        ));
    }
    let (present, former) = (enforced_level(existing), enforced_level(&contents.namespace));
    if present < former && !options.force {
        refusals.push(format!(
            "the namespace {name:?} has a weaker Pod Security level than the backup (give it the label \
             {ENFORCE_LABEL}={}, or pass --force)",
            former.1
        ));
    }
    refusals
}

/// Returns the strictness and the name of a namespace's Pod Security level. An invalid level counts as the strictest.
fn enforced_level(namespace: &Value) -> (u8, &'static str) {
    match namespace["metadata"]["labels"][ENFORCE_LABEL].as_str() {
        None | Some("privileged") => (0, "privileged"),
        Some("baseline") => (1, "baseline"),
        Some(_) => (2, "restricted"),
    }
}

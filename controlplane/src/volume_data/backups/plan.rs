//! Decides which objects and volumes a backup holds.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use trierarch_api::backups::{EXCLUDE, RESTORE_KIND, SECRET_NAMESPACE};
use trierarch_api::cluster_network::holds_settings;
use trierarch_api::json::{at, items, str_field};
use trierarch_api::transfer::{DIRECTORY_RESTORING, Phase, Transfer};
use trierarch_api::volumes::{self, DIRECTORY_PENDING, DIRECTORY_STATE};
use trierarch_backup::session::Volume;

/// Volumes on one node that are copied at the same moment.
pub(super) struct Group {
    pub(super) node: String,
    pub(super) volumes: Vec<Volume>,
}

/// Returns whether an object is excluded by its user, or is one that the cluster generates again.
pub(super) fn is_left_out(object: &Value) -> bool {
    let metadata = &object["metadata"];
    let label = |name: &str| str_field(&metadata["labels"], name);
    let is_generated = match (str_field(object, "apiVersion"), str_field(object, "kind")) {
        ("v1", "Endpoints") => label("endpoints.kubernetes.io/managed-by") == "endpoint-controller",
        ("discovery.k8s.io/v1", "EndpointSlice") => matches!(
            label("endpointslice.kubernetes.io/managed-by"),
            "endpointslice-controller.k8s.io" | "endpointslicemirroring-controller.k8s.io"
        ),
        ("v1", "Secret") => object["type"] == "kubernetes.io/service-account-token",
        ("v1", "ConfigMap") => metadata["name"] == "kube-root-ca.crt" || holds_settings(object),
        _ => false,
    };
    is_generated || label(EXCLUDE) == "true" || metadata["annotations"][EXCLUDE] == "true"
}

/// Returns whether an object is the Secret of a BackupTarget. With it, one repository would give access to the others.
pub(super) fn is_target_secret(object: &Value, secret_names: &[String]) -> bool {
    let is_secret = object["apiVersion"] == "v1" && object["kind"] == "Secret";
    is_secret
        && at(object, "/metadata/namespace") == SECRET_NAMESPACE
        && secret_names.iter().any(|name| name == at(object, "/metadata/name"))
}

/// Groups the volumes of `claims` that share pods. Each claim comes with the PersistentVolume that it names, or null.
/// Also returns warnings about data that is left out. Fails for volumes whose data is being replaced or lost.
pub(super) fn groups(claims: &[(&Value, Value)], pods: &[Value]) -> Result<(Vec<Group>, Vec<String>), String> {
    let (mut groups, mut warnings, mut problems) = (Vec::<Group>::new(), Vec::new(), Vec::new());
    for (claim, volume) in claims {
        match own_group(claim, volume, &mut warnings) {
            Ok(group) => groups.extend(group),
            Err(problem) => problems.push(problem),
        }
    }
    if !problems.is_empty() {
        return Err(problems.join("; "));
    }
    let mut host_paths: BTreeSet<&str> = BTreeSet::new();
    for pod in pods
        .iter()
        .filter(|pod| !matches!(at(pod, "/status/phase"), "Succeeded" | "Failed"))
    {
        host_paths.extend(items(&pod["spec"], "volumes").filter_map(|volume| volume["hostPath"]["path"].as_str()));
        let names: Vec<String> = volumes::claim_names(pod).collect();
        let (used, others): (Vec<Group>, Vec<Group>) = groups
            .into_iter()
            .partition(|group| group.volumes.iter().any(|volume| names.contains(&volume.claim)));
        let mut by_node: BTreeMap<String, Vec<Volume>> = BTreeMap::new();
        for group in used {
            by_node.entry(group.node).or_default().extend(group.volumes);
        }
        groups = others;
        groups.extend(by_node.into_iter().map(|(node, volumes)| Group { node, volumes }));
    }
    warnings.extend(
        host_paths
            .into_iter()
            .map(|path| format!("the data of the hostPath volume {path:?} is not in the backup")),
    );
    Ok((groups, warnings))
}

/// Returns a group with only the claim's volume, or `None` if there is no data that can be backed up.
fn own_group(claim: &Value, volume: &Value, warnings: &mut Vec<String>) -> Result<Option<Group>, String> {
    let name = at(claim, "/metadata/name");
    // A tenant can name any volume in a claim, so only the volume's own reference counts.
    let uid = at(volume, "/spec/claimRef/uid");
    if uid.is_empty() || uid != at(claim, "/metadata/uid") {
        // After a mere warning, a schedule would go on to remove the last backups that have the claim's data.
        if matches!(at(claim, "/status/phase"), "Bound" | "Lost") {
            return Err(format!(
                "claim {name} has lost its volume: restore or delete the claim, or leave it out with the label {EXCLUDE}=true"
            ));
        }
        if claim["spec"]["dataSourceRef"]["kind"] == RESTORE_KIND {
            warnings.push(format!(
                "claim {name} has no data in the backup, because it has not been restored yet"
            ));
        } else if !at(claim, "/spec/volumeName").is_empty() {
            warnings.push(format!(
                "claim {name} has no data in the backup, because it is not bound to its volume"
            ));
        }
        return Ok(None);
    }
    let Some(node) = volumes::built_in_node(volume) else {
        warnings.push(format!(
            "the data of claim {name} is not in the backup, because its volume is not from the built-in provisioner"
        ));
        return Ok(None);
    };
    let state = &volume["metadata"]["annotations"][DIRECTORY_STATE];
    if *state == DIRECTORY_RESTORING {
        return Err(format!(
            "claim {name} is being restored: try again when that has finished"
        ));
    }
    if let Some(problem) = trierarch_api::transfer::unreadable(volume) {
        return Err(format!("claim {name} cannot be backed up, because {problem}"));
    }
    // An abort can wait long for the other node, and leaves the data intact. The agent refuses a sealed directory.
    if let Some(transfer) = Transfer::active(volume).filter(|transfer| transfer.phase != Phase::Aborting) {
        let action = if transfer.source.is_some() { "restored" } else { "moved" };
        return Err(format!(
            "claim {name} is being {action}: try again when that has finished"
        ));
    }
    if *state == DIRECTORY_PENDING {
        return Ok(None);
    }
    let mut entry = Volume::default();
    (entry.name, entry.claim) = (at(volume, "/metadata/name").to_owned(), name.to_owned());
    at(volume, "/spec/csi/volumeHandle").clone_into(&mut entry.handle);
    Ok(Some(Group {
        node: node.to_owned(),
        volumes: vec![entry],
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn claim(name: &str) -> Value {
        json!({"metadata": {"name": name, "uid": name}, "spec": {"volumeName": "pv"}})
    }

    fn volume(claim_uid: &str, state: &str) -> Value {
        json!({"metadata": {"name": "pv", "annotations": {DIRECTORY_STATE: state}}, "spec": {"claimRef": {"uid": claim_uid},
            "csi": {"driver": volumes::BUILT_IN, "volumeHandle": "h", "volumeAttributes": {"node": "n1"}}}})
    }

    #[test]
    fn claims_that_are_connected_by_pods_form_one_group() {
        let names = ["a", "b", "c", "d"];
        let claims = names.map(claim);
        let bound: Vec<_> = claims
            .iter()
            .zip(names)
            .map(|(claim, name)| (claim, volume(name, "Created")))
            .collect();
        let pod = |claims: [&str; 2]| {
            let volumes = claims.map(|name| json!({"persistentVolumeClaim": {"claimName": name}}));
            json!({"spec": {"volumes": volumes}})
        };
        let (found, warnings) = groups(&bound, &[pod(["a", "b"]), pod(["b", "c"])]).expect("no problem");
        let found: Vec<String> = found
            .iter()
            .map(|group| group.volumes.iter().map(|volume| volume.claim.as_str()).collect())
            .collect();
        assert_eq!(found, ["d", "cab"]);
        assert!(warnings.is_empty());
    }

    #[test]
    fn only_a_complete_volume_that_is_bound_to_the_claim_is_read() {
        let mut moving = volume("a", "Created");
        moving["metadata"]["annotations"][trierarch_api::transfer::ANNOTATION] =
            json!(Transfer::default().to_annotation());
        let mut aborting = volume("a", "Created");
        aborting["metadata"]["annotations"][trierarch_api::transfer::ANNOTATION] = json!(r#"{"phase":"Aborting"}"#);
        for (volume, expected) in [
            (aborting, Some((1, 0))),
            (volume("a", "Created"), Some((1, 0))),
            (volume("another", "Created"), Some((0, 1))),
            (Value::Null, Some((0, 1))),
            (json!({"spec": {"claimRef": {"uid": "a"}}}), Some((0, 1))),
            (volume("a", "Pending"), Some((0, 0))),
            (volume("a", "Restoring"), None),
            (moving, None),
        ] {
            let counts =
                groups(&[(&claim("a"), volume.clone())], &[]).map(|(groups, warnings)| (groups.len(), warnings.len()));
            assert_eq!(counts.ok(), expected, "{volume}");
        }
    }

    #[test]
    fn generated_and_excluded_objects_are_left_out() {
        let object = |kind: &str, metadata: Value| json!({"apiVersion": "v1", "kind": kind, "metadata": metadata});
        let settings = json!({"namespace": "kube-system", "name": "trierarch-network"});
        assert!(is_left_out(&object("ConfigMap", settings)));
        assert!(is_left_out(&object("ConfigMap", json!({"name": "kube-root-ca.crt"}))));
        assert!(is_left_out(&object(
            "Secret",
            json!({"annotations": {EXCLUDE: "true"}})
        )));
        assert!(!is_left_out(&object("Secret", json!({"labels": {EXCLUDE: "false"}}))));
        assert!(!is_left_out(&object("Endpoints", json!({"name": "written-by-hand"}))));
    }

    #[test]
    fn a_lost_claim_fails_the_backup() {
        let mut lost = claim("a");
        lost["status"]["phase"] = json!("Lost");
        let error = groups(&[(&lost, Value::Null)], &[]).err().expect("a failure");
        assert!(error.contains(EXCLUDE), "{error}");
    }

    #[test]
    fn only_the_secrets_of_targets_are_recognized() {
        let names = ["keys".to_owned()];
        for (namespace, name, expected) in [
            (SECRET_NAMESPACE, "keys", true),
            (SECRET_NAMESPACE, "other", false),
            ("shop", "keys", false),
        ] {
            let secret =
                json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": namespace, "name": name}});
            assert_eq!(is_target_secret(&secret, &names), expected, "{secret}");
        }
    }
}

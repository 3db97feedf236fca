//! The records of `trierarch user`, and the rule by which masters refuse revoked client certificates.
//!
//! A revocation is a ConfigMap in `kube-system`. It applies to every certificate of one user that was issued before the
//! ConfigMap was created, so it also covers certificates of which the cluster has no record, such as the
//! administrator's. The server sets the creation time, so future certificates cannot be revoked, and an administrator
//! with the cluster's CA key can always restore access.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::json::{items, str_field};
use crate::status::Cause;
use crate::{ApiError, Reason};

/// The namespace of all records.
pub const NAMESPACE: &str = "kube-system";
/// The path that lists all records.
pub const RECORDS_PATH: &str = "/api/v1/namespaces/kube-system/configmaps?labelSelector=trierarch.io%2Fuser";
/// The label on a user's records and role bindings. Its value is the user's [`id`].
pub const LABEL: &str = crate::annotations::USER_LABEL;
/// The start of the name of every revocation.
pub const REVOCATION_PREFIX: &str = "revoked-user-";
/// The user name in the administrator's kubeconfig.
pub const ADMINISTRATOR: &str = "kubernetes-admin";
/// The key in a SubjectAccessReview's `extra` with which an agent asks about the holder of a certificate. The value is
/// the start of the certificate's validity, in Unix seconds. The review is denied if that certificate is revoked.
pub const NOT_BEFORE_KEY: &str = "trierarch.io/certificate-not-before";
/// The reason in the status of a review that is denied because the certificate is revoked.
///
/// Agents compare the reason of an access review with this value, so it is part of the protocol and must not change.
pub const REVOKED_REASON: &str = "the client certificate has been revoked";
/// The machine-readable cause in [`revoked_error`].
const REVOKED_CAUSE: &str = "CertificateRevoked";
/// Certificates are valid from this long before they were issued, to allow for clock skew between hosts.
pub const BACKDATE: SignedDuration = SignedDuration::from_mins(5);
const NODE_PREFIX: &str = "system:node:";

/// Returns a digest of the user name that is valid in object names and label values.
pub fn id(user: &str) -> String {
    let digest = Sha256::digest(user);
    digest[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the user name in the certificates of a node. Revocations apply to it, too.
pub fn of_node(node: &str) -> String {
    format!("{NODE_PREFIX}{node}")
}

/// Returns whether a user name is that of a node.
pub fn is_node(user: &str) -> bool {
    user.starts_with(NODE_PREFIX)
}

/// Returns whether the name is that of a person, who can be revoked. Masters and other components cannot, because the
/// cluster would stop working.
pub fn is_revocable(user: &str) -> bool {
    !user.starts_with("system:") && user != "kubelet-client"
}

/// Returns the start of the names of one user's revocations.
pub fn revocation_prefix(user: &str) -> String {
    format!("{REVOCATION_PREFIX}{}-", id(user))
}

/// Returns a ConfigMap that revokes the user's certificates when it is created.
pub fn revocation(user: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"generateName": revocation_prefix(user), "labels": {LABEL: id(user)}},
        "immutable": true,
        "data": {"user": user},
    })
}

/// Returns whether a revocation that was created at `revoked_at` applies to a certificate that is valid from
/// `not_before`. Both times are whole seconds, so it also applies to a certificate that was issued in the same second.
pub fn revokes(revoked_at: Timestamp, not_before: Timestamp) -> bool {
    revoked_at.duration_since(not_before) >= BACKDATE
}

/// Returns the error with which a master refuses a revoked node. Any other invalid certificate gets a plain 401.
pub fn revoked_error() -> ApiError {
    let cause = Cause {
        reason: REVOKED_CAUSE.to_owned(),
        message: REVOKED_REASON.to_owned(),
        field: String::new(),
    };
    ApiError {
        causes: vec![cause],
        ..ApiError::new(Reason::Unauthorized, format!("Unauthorized: {REVOKED_REASON}"))
    }
}

/// Returns whether a master has responded with [`revoked_error`].
pub fn is_revoked_error(error: &ApiError) -> bool {
    let has_cause = error.causes.iter().any(|cause| cause.reason == REVOKED_CAUSE);
    // Masters of release 1.0 send no cause.
    let is_released_message = error.message.strip_prefix("Unauthorized: ") == Some(REVOKED_REASON);
    error.reason == Reason::Unauthorized && (has_cause || is_released_message)
}

/// Returns whether a Node is silent and has not reported its status since it was revoked. A later report comes from a
/// machine with new certificates. `records` is the list at [`RECORDS_PATH`].
pub fn is_node_revoked(node: &Value, records: &Value) -> bool {
    let time = |object: &Value, field: &str| str_field(object, field).parse::<Timestamp>().ok();
    let prefix = revocation_prefix(&of_node(str_field(&node["metadata"], "name")));
    let revoked_at = items(records, "items")
        .filter(|record| str_field(&record["metadata"], "name").starts_with(&prefix))
        .filter_map(|record| time(&record["metadata"], "creationTimestamp"))
        .max();
    revoked_at.is_some()
        && items(&node["status"], "conditions").any(|condition| {
            condition["type"] == "Ready"
                && condition["status"] == "Unknown"
                && time(condition, "lastHeartbeatTime") <= revoked_at
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names;

    #[test]
    fn a_revocation_applies_to_certificates_up_to_its_own_second() {
        let revoked_at: Timestamp = "2026-03-01T12:00:00Z".parse().expect("a time");
        let issued = |seconds| revoked_at + SignedDuration::from_secs(seconds) - BACKDATE;
        assert!(revokes(revoked_at, issued(-86_400)));
        assert!(revokes(revoked_at, issued(0)));
        assert!(!revokes(revoked_at, issued(1)));
    }

    #[test]
    fn any_user_name_gives_valid_names_and_labels() {
        for user in ["alice", "Alice", "alice@example.com", "ä/..", &"x".repeat(500)] {
            assert_eq!(names::label_value(&id(user)), Vec::<String>::new());
            let generated = format!("{}abcde", revocation_prefix(user));
            assert_eq!(names::dns_label(&generated), Vec::<String>::new());
        }
        assert_ne!(id("alice"), id("Alice"));
    }

    #[test]
    fn the_id_is_stable_because_it_is_stored() {
        assert_eq!(id("alice"), "2bd806c97f0e00af1a1fc3328fa763a9");
    }

    #[test]
    fn only_a_revocation_is_reported_as_one() {
        assert!(is_revoked_error(&ApiError::from_status(
            &revoked_error().to_status(),
            401
        )));
        assert!(!is_revoked_error(&ApiError::new(Reason::Unauthorized, "Unauthorized")));
    }

    #[test]
    fn a_node_is_revoked_until_it_reports_again() {
        let name = format!("{}abcde", revocation_prefix(&of_node("n1")));
        let records = json!({"items": [{"metadata": {"name": name, "creationTimestamp": "2026-03-02T00:00:00Z"}}]});
        let is_revoked = |name: &str, status: &str, reported_at: &str| {
            let ready = json!({"type": "Ready", "status": status, "lastHeartbeatTime": reported_at});
            is_node_revoked(
                &json!({"metadata": {"name": name}, "status": {"conditions": [ready]}}),
                &records,
            )
        };
        assert!(is_revoked("n1", "Unknown", "2026-03-01T00:00:00Z"));
        assert!(!is_revoked("n1", "Unknown", "2026-03-03T00:00:00Z"));
        assert!(!is_revoked("n1", "True", "2026-03-01T00:00:00Z"));
        assert!(!is_revoked("n2", "Unknown", "2026-03-01T00:00:00Z"));
    }

    #[test]
    fn a_revocation_is_recognised_by_its_cause_or_as_the_message_of_release_1_0() {
        let mut reworded = revoked_error().to_status();
        reworded["message"] = "other words".into();
        assert!(is_revoked_error(&ApiError::from_status(&reworded, 401)));

        let released = "Unauthorized: the client certificate has been revoked";
        assert!(is_revoked_error(&ApiError::new(Reason::Unauthorized, released)));
        assert_eq!(revoked_error().message, released, "agents of release 1.0 rely on this");
    }
}

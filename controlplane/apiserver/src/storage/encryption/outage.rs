//! The state of a master that cannot decrypt a data key, usually because its KMS plugin fails. The master stays a
//! member of the store, and refuses what it cannot serve with status 503, so that clients go to another master.

use std::sync::Arc;

use trierarch_api::{ApiError, GroupResource, ObjectKey, Reason, Registry};
use trierarch_raft::Record;

use super::keyring::{Keyring, Phase};
use super::{Cipher, envelope};
use crate::message::request_info::RequestInfo;

/// The description for callers that have not been authorized, which names neither the plugin nor its error.
pub(crate) const SUMMARY: &str = "this master cannot decrypt a data key: run trierarch encryption status";
/// The built-in resources without which the API server can still authorize and admit requests for other resources.
const INDEPENDENT_RESOURCES: [&str; 4] = ["secrets", "configmaps", "events", "events.events.k8s.io"];

/// A key of the keyring is unavailable on this master.
pub struct Outage {
    pub(super) keyring: Arc<Keyring>,
    pub(super) reason: String,
}

impl Outage {
    pub(crate) fn of(registry: &Registry) -> Option<Self> {
        Cipher::of(registry)?.outage()
    }

    /// Returns whether the master can serve no resource, because it may be unable to read the objects that all requests
    /// depend on, such as roles, namespaces and webhook configurations.
    pub fn is_total(&self) -> bool {
        let keyring = &self.keyring;
        // After a change of the configuration, objects may still follow the earlier rules, which are not recorded.
        let has_earlier_rules = keyring.must_erase && keyring.phase == Phase::Rewriting;
        let encrypting = keyring.rules.iter().filter(|rule| rule.key.is_some());
        has_earlier_rules
            || encrypting
                .flat_map(|rule| &rule.resources)
                .any(|name| is_essential(name))
    }

    fn check(&self, resource: &GroupResource) -> Result<(), ApiError> {
        if self.is_total() || self.keyring.key_for(&ObjectKey::prefix(resource, None)).is_some() {
            return Err(unavailable(&self.reason));
        }
        Ok(())
    }
}

/// Returns whether a name in a rule may match a built-in resource on which requests for other resources depend.
fn is_essential(name: &str) -> bool {
    let group = name.split_once('.').map_or("", |(_, group)| group);
    (!group.contains('.') || group.ends_with(".k8s.io")) && !INDEPENDENT_RESOURCES.contains(&name)
}

/// Returns an error without `Retry-After`, which would make kubectl retry in silence instead of showing the reason.
pub(super) fn unavailable(reason: &str) -> ApiError {
    let message = format!("this master cannot serve encrypted resources: {reason}");
    ApiError::new(Reason::ServiceUnavailable, message)
}

/// Fails if this master cannot read or write the objects of a stored resource.
pub(crate) fn check_resource(registry: &Registry, resource: &GroupResource) -> Result<(), ApiError> {
    Outage::of(registry).map_or(Ok(()), |outage| outage.check(resource))
}

/// Like [`check_resource`], for the resource of a request.
pub(crate) fn check_request(registry: &Registry, info: &RequestInfo) -> Result<(), ApiError> {
    let Some(outage) = Outage::of(registry) else {
        return Ok(());
    };
    match registry.by_resource(&info.group, &info.version, &info.resource) {
        Some(kind) => outage.check(&kind.storage()),
        // The resource's definition may be unreadable.
        None if outage.is_total() => Err(unavailable(&outage.reason)),
        None => Ok(()),
    }
}

/// Fails if a record is encrypted with a key that is unavailable. Such a record is not damaged, and can be read later.
pub(crate) fn check_record(registry: &Registry, record: &Record) -> Result<(), ApiError> {
    let failure = envelope::key_id(&record.value).and_then(|id| Cipher::of(registry)?.failure_of(id));
    failure.map_or(Ok(()), |reason| Err(unavailable(&reason)))
}

/// Replaces a refusal that an unreadable token or role may have caused. A client would take it for final.
pub(crate) fn correct_refusal(registry: &Registry, error: ApiError) -> ApiError {
    let is_doubtful = match error.reason {
        Reason::Unauthorized => Outage::of(registry).is_some(),
        Reason::Forbidden => Outage::of(registry).is_some_and(|outage| outage.is_total()),
        _ => false,
    };
    if is_doubtful {
        ApiError::new(Reason::ServiceUnavailable, SUMMARY)
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_built_in_resources_can_be_essential() {
        for name in ["*.*", "*.", "*.apps", "pods", "roles.rbac.authorization.k8s.io"] {
            assert!(is_essential(name), "{name}");
        }
        for name in ["secrets", "configmaps", "*.example.com", "widgets.example.com"] {
            assert!(!is_essential(name), "{name}");
        }
    }
}

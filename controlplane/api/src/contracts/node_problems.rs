//! The problems that an agent reports in the conditions of its Node, for the controllers and the diagnosis.
//!
//! A condition's reason lists its problems, separated by commas, and its message has the details. None of these
//! problems evicts a pod, because the same cause may affect all nodes while their pods keep serving.

use serde_json::Value;

use crate::json::str_field;
use crate::values::conditions::HasConditions;

/// Kubernetes' condition for a node whose network is not set up. While it is true, the node gets no new pods.
pub const NETWORK_UNAVAILABLE: &str = "NetworkUnavailable";
/// The condition for problems that leave most pods unaffected. It has no effect on scheduling.
pub const DEGRADED: &str = "Degraded";
/// Internal: the condition for an agent's components that keep failing or are stalled. It does not affect scheduling.
#[doc(hidden)]
pub const COMPONENTS_FAILING: &str = "ComponentsFailing";

/// A part of its job that a node cannot do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Problem {
    /// The agent reaches a master, but cannot watch its pods, the nodes, the Services or the policies.
    StaleView,
    /// The file system of the data directory is read-only or fails.
    DiskFailed,
    PolicyRulesFailed,
    ServiceRulesFailed,
    RoutesFailed,
    DnsFailed,
    /// The Ingress proxy does not respond, or cannot open a port.
    ProxyFailed,
    /// The agent cannot watch objects that only some pods need.
    WatchFailed,
    /// The agent cannot decode some objects. The message lists them as [`object_name`] does.
    ObjectsSkipped,
    /// The policies of some namespaces select too many pods. The message lists them as [`object_name`] does.
    PolicyPeersIgnored,
    /// The cluster confines containers by default, but the host lacks the program that loads the profile.
    AppArmorParserMissing,
    /// The node lacks an address of one of the cluster's families.
    AddressMissing,
    /// The cluster encrypts pod traffic, but the node's tunnel does not work.
    EncryptionFailed,
    /// The tunnel works, but the node cannot replace its key, or shares its address with another Node.
    EncryptionImpaired,
    /// Some components of the agent keep failing, or have stopped making progress.
    ComponentsFailing,
}

impl Problem {
    /// All problems, the most serious first.
    pub const ALL: &[Self] = &[
        Self::StaleView,
        Self::DiskFailed,
        Self::PolicyRulesFailed,
        Self::ServiceRulesFailed,
        Self::RoutesFailed,
        Self::EncryptionFailed,
        Self::DnsFailed,
        Self::ComponentsFailing,
        Self::ProxyFailed,
        Self::WatchFailed,
        Self::ObjectsSkipped,
        Self::PolicyPeersIgnored,
        Self::AppArmorParserMissing,
        Self::AddressMissing,
        Self::EncryptionImpaired,
    ];

    /// Returns the name in a condition's reason.
    pub fn reason(self) -> &'static str {
        self.facts().0
    }

    /// Returns the type of the condition that reports the problem. `Ready` is then false, and the others are true.
    pub fn condition(self) -> &'static str {
        self.facts().1
    }

    /// Returns a description that can follow the words "the node".
    pub fn summary(self) -> &'static str {
        self.facts().2
    }

    /// Returns whether the problem keeps new pods away from the node.
    pub fn is_blocking(self) -> bool {
        !matches!(self.condition(), DEGRADED | COMPONENTS_FAILING)
    }

    /// Returns the message of the condition in which a Node reports this problem, if it does.
    pub fn message(self, node: &Value) -> Option<&str> {
        let status = if self.condition() == "Ready" { "False" } else { "True" };
        let condition = node.condition(self.condition())?;
        let is_listed = str_field(condition, "reason")
            .split(',')
            .any(|one| one == self.reason());
        (is_listed && condition["status"] == status).then(|| str_field(condition, "message"))
    }

    fn facts(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::StaleView => ("StaleView", "Ready", "does not receive changes from the masters"),
            Self::DiskFailed => ("DiskFailed", "Ready", "cannot write to its data directory"),
            Self::PolicyRulesFailed => (
                "PolicyRulesFailed",
                NETWORK_UNAVAILABLE,
                "cannot enforce network policies",
            ),
            Self::ServiceRulesFailed => (
                "ServiceRulesFailed",
                NETWORK_UNAVAILABLE,
                "cannot apply the Service rules",
            ),
            Self::RoutesFailed => (
                "RoutesFailed",
                NETWORK_UNAVAILABLE,
                "cannot set the routes to other nodes",
            ),
            Self::EncryptionFailed => ("EncryptionFailed", NETWORK_UNAVAILABLE, "cannot encrypt pod traffic"),
            Self::EncryptionImpaired => (
                "EncryptionImpaired",
                DEGRADED,
                "has a problem with its WireGuard key or address",
            ),
            Self::DnsFailed => ("DNSFailed", NETWORK_UNAVAILABLE, "cannot serve cluster DNS"),
            Self::ProxyFailed => ("ProxyFailed", DEGRADED, "cannot configure the Ingress proxy"),
            Self::AddressMissing => (
                "AddressMissing",
                DEGRADED,
                "cannot use one of the cluster's IP families",
            ),
            Self::ComponentsFailing => ("ComponentsFailing", COMPONENTS_FAILING, "has unhealthy components"),
            Self::WatchFailed => ("WatchFailed", DEGRADED, "cannot watch some objects"),
            Self::ObjectsSkipped => ("ObjectsSkipped", DEGRADED, "cannot decode some objects"),
            Self::PolicyPeersIgnored => (
                "PolicyPeersIgnored",
                DEGRADED,
                "ignores peers of network policies that select too many pods",
            ),
            Self::AppArmorParserMissing => (
                "AppArmorParserMissing",
                DEGRADED,
                "starts pods without the default AppArmor profile",
            ),
        }
    }
}

/// Returns the problems that a Node reports, the most serious first, each with its condition's message.
pub fn reported(node: &Value) -> impl Iterator<Item = (Problem, &str)> {
    Problem::ALL
        .iter()
        .filter_map(|problem| Some((*problem, problem.message(node)?)))
}

/// Returns the word by which a message names an object, such as `pods/shop/web`. The namespace may be empty.
pub fn object_name(plural: &str, namespace: &str, name: &str) -> String {
    match namespace {
        "" => format!("{plural}/{name}"),
        _ => format!("{plural}/{namespace}/{name}"),
    }
}

/// Returns whether a message contains a result of [`object_name`].
pub fn names(message: &str, object_name: &str) -> bool {
    message.split([' ', ',', ';']).any(|word| word == object_name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_problem_needs_its_reason_and_the_right_status() {
        let problems = |kind: &str, status: &str, reason: &str| {
            let node = json!({"status": {"conditions": [{"type": kind, "status": status, "reason": reason}]}});
            Vec::from_iter(reported(&node).map(|(problem, _)| problem))
        };
        assert_eq!(problems("Ready", "False", "StaleView"), [Problem::StaleView]);
        assert_eq!(problems("Ready", "Unknown", "StaleView"), []);
        assert_eq!(
            problems(NETWORK_UNAVAILABLE, "True", "DNSFailed,Other,RoutesFailed"),
            [Problem::RoutesFailed, Problem::DnsFailed]
        );
        assert_eq!(problems(NETWORK_UNAVAILABLE, "False", "RoutesFailed"), []);
    }

    #[test]
    fn a_name_matches_only_as_a_whole() {
        let message = "cannot decode some objects: pods/shop/web-1, pods/shop/db; more";
        let is_named = |name| names(message, &object_name("pods", "shop", name));
        assert_eq!(["web-1", "db", "web"].map(is_named), [true, true, false]);
    }
}

//! Decides which conditions a Node has, given its problems.

use trierarch_api::node_problems::{COMPONENTS_FAILING, DEGRADED, NETWORK_UNAVAILABLE, Problem};

use super::Reported;

/// A condition without its times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) struct Condition {
    pub(in crate::node) kind: &'static str,
    pub(in crate::node) is_true: bool,
    pub(in crate::node) reason: String,
    pub(in crate::node) message: String,
}

impl Condition {
    pub(in crate::node) fn new(kind: &'static str, is_true: bool, reason: &str, message: &str) -> Self {
        Self {
            kind,
            is_true,
            reason: reason.to_owned(),
            message: message.to_owned(),
        }
    }
}

/// Returns the conditions `NetworkUnavailable`, `Degraded` and `ComponentsFailing`.
pub(in crate::node) fn of_components(reported: &Reported) -> [Condition; 3] {
    let healthy = [
        (
            NETWORK_UNAVAILABLE,
            "RulesApplied",
            "the node's routes, rules and DNS server have no failure",
        ),
        (DEGRADED, "NoProblems", "the node has no other problem"),
        (
            COMPONENTS_FAILING,
            "ComponentsHealthy",
            "no component of the agent is failing or stalled",
        ),
    ];
    healthy.map(|(kind, reason, message)| {
        failed(reported, kind, true).unwrap_or_else(|| Condition::new(kind, false, reason, message))
    })
}

/// Returns the condition `Ready`. `has_network` says whether the pod network is set up for the node's pod CIDR.
pub(in crate::node) fn ready(reported: &Reported, has_network: bool) -> Condition {
    // A stale view comes first, because it also hides the node's pod CIDR.
    if let Some(stale) = failed(reported, "Ready", false) {
        return stale;
    }
    if has_network {
        return Condition::new("Ready", true, "KubeletReady", "kubelet is posting ready status");
    }
    let why = reported
        .pod_network_error
        .as_deref()
        .unwrap_or("the node has no pod CIDR yet");
    let message = format!("container runtime network not ready: {why}");
    Condition::new("Ready", false, "KubeletNotReady", &message)
}

/// Returns a condition that lists the problems of its type, if there are any.
fn failed(reported: &Reported, kind: &'static str, is_true: bool) -> Option<Condition> {
    let describe = |(problem, detail): (&Problem, &String)| {
        (problem.reason(), format!("the node {}: {detail}", problem.summary()))
    };
    let own = reported
        .details
        .iter()
        .filter(|(problem, _)| problem.condition() == kind);
    let (reasons, messages): (Vec<_>, Vec<_>) = own.map(describe).unzip();
    (!reasons.is_empty()).then(|| Condition::new(kind, is_true, &reasons.join(","), &messages.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn having(problems: &[Problem]) -> Reported {
        Reported {
            details: problems.iter().map(|problem| (*problem, "why".to_owned())).collect(),
            pod_network_error: None,
        }
    }

    /// Returns whether the node is ready, has no network, and is degraded.
    fn states(problems: &[Problem]) -> [bool; 3] {
        let [network, degraded, _] = of_components(&having(problems));
        [ready(&having(problems), true), network, degraded].map(|condition| condition.is_true)
    }

    #[test]
    fn each_problem_changes_one_condition() {
        assert_eq!(states(&[]), [true, false, false]);
        assert_eq!(states(&[Problem::StaleView]), [false, false, false]);
        assert_eq!(states(&[Problem::DiskFailed]), [false, false, false]);
        assert_eq!(states(&[Problem::PolicyRulesFailed]), [true, true, false]);
        assert_eq!(states(&[Problem::AppArmorParserMissing]), [true, false, true]);
    }

    #[test]
    fn failing_components_change_only_their_own_condition() {
        let [.., components] = of_components(&having(&[Problem::ComponentsFailing]));
        assert!(components.is_true && !Problem::ComponentsFailing.is_blocking());
        assert_eq!(states(&[Problem::ComponentsFailing]), [true, false, false]);
    }

    #[test]
    fn what_a_tenant_can_cause_does_not_keep_pods_away() {
        let problems = [
            Problem::ProxyFailed,
            Problem::WatchFailed,
            Problem::ObjectsSkipped,
            Problem::PolicyPeersIgnored,
        ];
        assert_eq!(states(&problems), [true, false, true]);
    }

    #[test]
    fn a_condition_lists_all_its_problems() {
        let [network, ..] = of_components(&having(&[Problem::DnsFailed, Problem::ServiceRulesFailed]));
        assert_eq!(network.reason, "ServiceRulesFailed,DNSFailed");
        assert_eq!(
            network.message,
            "the node cannot apply the Service rules: why; the node cannot serve cluster DNS: why"
        );
    }

    #[test]
    fn a_failed_pod_network_is_not_called_a_missing_range() {
        let mut reported = having(&[]);
        reported.pod_network_error = Some("nft failed".to_owned());
        assert_eq!(
            ready(&reported, false).message,
            "container runtime network not ready: nft failed"
        );
    }
}

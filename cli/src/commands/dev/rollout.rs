//! Decides from its pods whether a new version of a workload works.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::conditions::HasConditions;
use trierarch_api::dev::VERSION_ANNOTATION;
use trierarch_api::json::{at, has, items, number, str_field};

use super::manifest::Manifest;

/// How long a version must stay ready to count as good. A pod without a readiness probe can be ready before it crashes.
const PROBATION: Duration = Duration::from_secs(5);
/// The reasons for which a waiting container will not start by itself.
const FAILURE_REASONS: [&str; 8] = [
    "CrashLoopBackOff",
    "CreateContainerConfigError",
    "CreateContainerError",
    "ErrImageNeverPull",
    "ErrImagePull",
    "ImagePullBackOff",
    "InvalidImageName",
    "RunContainerError",
];

/// A version of a workload that has been applied, but has not proved to be good yet.
pub struct Rollout {
    pub workload: Manifest,
    /// The ConfigMaps and Secrets of this version.
    pub configuration: Vec<Manifest>,
    pub has_failed: bool,
    pub ready_since: Option<Instant>,
    replicas: usize,
    began: Timestamp,
    deadline: Instant,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Good,
    Failed(String),
}

impl Rollout {
    /// Returns `None` for an object whose pods are not replaced now. `live` is the object as the server has stored it.
    pub fn new(
        workload: &Manifest,
        configuration: Vec<Manifest>,
        live: &Value,
        began: Timestamp,
        deadline: Instant,
    ) -> Option<Self> {
        let (spec, strategy) = (&live["spec"], &live["spec"]["updateStrategy"]);
        let is_held = spec["paused"] == true
            || strategy["type"] == "OnDelete"
            || number(&strategy["rollingUpdate"], "partition") > 0;
        let replicas = match workload.id.group_kind() {
            ("apps", "Deployment" | "StatefulSet") => usize::try_from(number(spec, "replicas")).ok()?,
            ("apps", "DaemonSet") | ("", "Pod") => 1,
            _ => return None,
        };
        (!is_held && replicas > 0).then(|| Self {
            workload: workload.clone(),
            configuration,
            has_failed: false,
            ready_since: None,
            replicas,
            began,
            deadline,
        })
    }

    pub fn version(&self) -> &str {
        self.workload.template().map_or("", version)
    }

    /// Returns the workload's pods of this version, and those of other versions.
    fn split<'a>(&self, pods: &[&'a Value]) -> (Vec<&'a Value>, Vec<&'a Value>) {
        let prefix = format!("{}@", self.workload.id);
        let own = (pods.iter().copied())
            .filter(|pod| version(pod).starts_with(&prefix) && !has(&pod["metadata"], "deletionTimestamp"));
        // A controller has replaced its pods that have ended, for example when their node was shut down.
        let has_ended = |pod: &Value| matches!(at(pod, "/status/phase"), "Succeeded" | "Failed");
        own.filter(|pod| self.workload.id.kind == "Pod" || !has_ended(pod))
            .partition(|pod| version(pod) == self.version())
    }

    /// Takes note of the pods in the workload's namespace. A failure is returned only once.
    pub fn observe(&mut self, pods: &[&Value], now: Instant) -> Option<Outcome> {
        let (new, old) = self.split(pods);
        let failure = new.iter().find_map(|pod| failure(pod, self.began));
        let ready = new.iter().filter(|pod| is_ready(pod)).count();
        if failure.is_none() && ready >= self.replicas && old.is_empty() {
            let since = *self.ready_since.get_or_insert(now);
            return (now >= since + PROBATION).then_some(Outcome::Good);
        }
        self.ready_since = None;
        let timeout = || (now >= self.deadline).then(|| "it was not ready in time (see --timeout)".to_owned());
        let reason = failure.or_else(timeout).filter(|_| !self.has_failed)?;
        self.has_failed = true;
        Some(Outcome::Failed(reason))
    }

    /// Returns when to observe again if no pod changes.
    pub fn next_check(&self) -> Option<Instant> {
        let deadline = (!self.has_failed).then_some(self.deadline);
        self.ready_since.map(|since| since + PROBATION).or(deadline)
    }

    /// Returns the pods to delete, because a StatefulSet does not replace a pod that is not ready.
    pub fn blocking_pods<'a>(&self, pods: &[&'a Value]) -> Vec<&'a Value> {
        let (_, mut old) = self.split(pods);
        old.retain(|pod| self.workload.id.kind == "StatefulSet" && !is_ready(pod));
        old
    }
}

fn version(pod: &Value) -> &str {
    str_field(&pod["metadata"]["annotations"], VERSION_ANNOTATION)
}

fn is_ready(pod: &Value) -> bool {
    pod["status"]["phase"] == "Succeeded" || pod.is_ready()
}

/// Returns whether a container is down for a reason that says nothing about this rollout: it was lost when its node
/// went down, or it had exited before the rollout began.
fn awaits_restart(status: &Value, began: Timestamp) -> bool {
    let is_lost = |state: &str| status[state]["terminated"]["reason"] == "ContainerStatusUnknown";
    let finished = at(status, "/state/terminated/finishedAt").parse::<Timestamp>();
    is_lost("state")
        || is_lost("lastState") && at(status, "/state/waiting/reason") == "CrashLoopBackOff"
        || finished.is_ok_and(|time| time.as_second() < began.as_second())
}

fn failure(pod: &Value, began: Timestamp) -> Option<String> {
    let restarts = pod["spec"]["restartPolicy"] != "Never";
    let must_run = pod["spec"]["restartPolicy"] == "Always";
    let init = items(&pod["status"], "initContainerStatuses").map(|status| (status, false));
    let main = items(&pod["status"], "containerStatuses").map(|status| (status, must_run));
    init.chain(main).find_map(|(status, must_run)| {
        let (name, reason) = (at(status, "/name"), at(status, "/state/waiting/reason"));
        match status["state"]["terminated"]["exitCode"].as_i64() {
            _ if restarts && awaits_restart(status, began) => None,
            Some(code) if code != 0 || must_run => Some(format!("container {name} exited with code {code}")),
            _ if FAILURE_REASONS.contains(&reason) => Some(format!("container {name} is in {reason}")),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use trierarch_console::clock;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn metadata(version: &str) -> Value {
        json!({"annotations": {VERSION_ANNOTATION: format!("statefulset.apps/web@{version}")}})
    }

    fn pod(version: &str, ready: &str, state: Value) -> Value {
        json!({"metadata": metadata(version), "spec": {"restartPolicy": "Always"}, "status": {
            "conditions": [{"type": "Ready", "status": ready}],
            "containerStatuses": [{"name": "web", "state": state}]}})
    }

    fn rollout(start: Instant) -> Rollout {
        let object = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "web"},
            "spec": {"replicas": 1, "template": {"metadata": metadata("new")}}});
        let workload = Manifest::new(object.clone(), "app.yaml", "default");
        Rollout::new(
            &workload,
            Vec::new(),
            &object,
            "2026-01-01T12:00:00.5Z".parse().unwrap(),
            start + TIMEOUT,
        )
        .unwrap()
    }

    #[test]
    fn a_version_is_good_once_it_has_replaced_the_old_one_and_stayed_ready() {
        let start = clock::instant();
        let mut rollout = rollout(start);
        let (mut old, new) = (pod("old", "True", json!({})), pod("new", "True", json!({})));
        assert_eq!(rollout.observe(&[&old, &new], start), None);
        assert_eq!(rollout.next_check(), Some(start + TIMEOUT));
        old["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        assert_eq!(rollout.observe(&[&old, &new], start), None);
        assert_eq!(rollout.next_check(), Some(start + PROBATION));
        assert_eq!(rollout.observe(&[&new], start + PROBATION), Some(Outcome::Good));
    }

    #[test]
    fn a_pod_that_exits_after_it_was_ready_fails_once() {
        let start = clock::instant();
        let mut rollout = rollout(start);
        assert_eq!(rollout.observe(&[&pod("new", "True", json!({}))], start), None);
        let exited = pod("new", "False", json!({"terminated": {"exitCode": 0}}));
        let failed = Outcome::Failed("container web exited with code 0".to_owned());
        assert_eq!(rollout.observe(&[&exited], start), Some(failed));
        assert_eq!(rollout.observe(&[&exited], start + TIMEOUT), None);
        assert_eq!(rollout.next_check(), None);
    }

    #[test]
    fn a_broken_old_pod_is_deleted_and_is_not_a_failure() {
        let start = clock::instant();
        let mut rollout = rollout(start);
        let broken = pod("old", "False", json!({"waiting": {"reason": "CrashLoopBackOff"}}));
        let pods = [&broken, &pod("old", "True", json!({})), &pod("new", "False", json!({}))];
        assert_eq!(rollout.blocking_pods(&pods), [&broken]);
        assert_eq!(rollout.observe(&pods, start), None);
        assert!(matches!(
            rollout.observe(&pods, start + TIMEOUT),
            Some(Outcome::Failed(_))
        ));
    }

    #[test]
    fn a_container_that_went_down_with_the_cluster_is_not_a_failure() {
        let start = clock::instant();
        let fails = |pod: &Value| rollout(start).observe(&[pod], start).is_some();
        let exit =
            |reason: &str, time: &str| json!({"terminated": {"exitCode": 255, "reason": reason, "finishedAt": time}});
        let lost = exit("ContainerStatusUnknown", "2026-01-01T12:00:01Z");
        assert!(!fails(&pod("new", "False", lost.clone())));
        assert!(!fails(&pod("new", "False", exit("Error", "2026-01-01T11:59:59Z"))));
        assert!(fails(&pod("new", "False", exit("Error", "2026-01-01T12:00:00Z"))));
        let mut waiting = pod("new", "False", json!({"waiting": {"reason": "CrashLoopBackOff"}}));
        assert!(fails(&waiting));
        waiting["status"]["containerStatuses"][0]["lastState"] = lost;
        assert!(!fails(&waiting));
    }
}

//! Decides in which order and how quickly a node's containers stop, and what their exits mean afterwards.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodSpec};

use crate::kubelet::decide::pod_actions::spec_grace_seconds;
use crate::kubelet::decide::restart::{is_sidecar, restarts};
use crate::pod::containers::find_container;
use crate::pod::observed::Finished;

/// The priority of `system-cluster-critical`, the lower of the two system classes.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;
/// The exit code that a shell reports for a process killed by SIGTERM.
const SIGTERM_EXIT_CODE: i32 = 143;

/// Returns whether the pod stops after the other pods, because they may depend on it (a CSI driver, for example).
pub(super) fn is_critical(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.priority) >= Some(CRITICAL_PRIORITY)
}

/// Returns the grace period that all containers of the pod share, including their hooks.
pub(super) fn grace(pod: &Pod, limit: Option<Duration>) -> Duration {
    let seconds = pod
        .metadata
        .deletion_grace_period_seconds
        .unwrap_or_else(|| spec_grace_seconds(pod));
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0)).min(limit.unwrap_or(Duration::MAX))
}

/// Returns the stage in which a container stops. Stage 0 holds all containers except the sidecars, which follow one by
/// one in reverse spec order.
pub(super) fn stage(pod: &Pod, container: &str) -> usize {
    let init = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    init.filter(|c| is_sidecar(c))
        .rev()
        .position(|sidecar| sidecar.name == container)
        .map_or(0, |index| index + 1)
}

/// Returns the termination state of a run that a shutdown interrupted. Many programs exit with 0 on the stop signal.
/// That must not complete a pod whose work is unfinished, so it counts as a failure.
pub(crate) fn after_interruption(spec: &PodSpec, name: &str, finished: Finished) -> Finished {
    let Some(container) = find_container(spec, name) else {
        return finished;
    };
    if finished.reason == "OOMKilled" {
        return finished;
    }
    if finished.exit_code != 0 || restarts(spec, &container, finished.exit_code) {
        return Finished {
            reason: Finished::NODE_SHUTDOWN.to_owned(),
            ..finished
        };
    }
    Finished {
        exit_code: SIGTERM_EXIT_CODE,
        reason: Finished::NODE_SHUTDOWN.to_owned(),
        message: "The container exited with code 0 when the node's shutdown interrupted it".to_owned(),
        ..finished
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: &Value) -> Pod {
        serde_json::from_value(json!({ "spec": spec })).unwrap()
    }

    #[test]
    fn sidecars_stop_last_and_in_reverse() {
        let init = json!([{"name": "first", "restartPolicy": "Always"}, {"name": "init"}, {"name": "second", "restartPolicy": "Always"}]);
        let pod = pod(&json!({"containers": [{"name": "main"}], "initContainers": init}));
        assert_eq!(
            ["main", "init", "unknown", "second", "first"].map(|name| stage(&pod, name)),
            [0, 0, 0, 1, 2]
        );
    }

    #[test]
    fn a_limit_only_shortens_the_grace_period() {
        let mut pod = pod(&json!({"containers": [], "terminationGracePeriodSeconds": 60}));
        let seconds = |pod: &Pod, limit: Option<u64>| grace(pod, limit.map(Duration::from_secs)).as_secs();
        assert_eq!([None, Some(5), Some(90)].map(|limit| seconds(&pod, limit)), [60, 5, 60]);
        pod.metadata.deletion_grace_period_seconds = Some(7);
        assert_eq!((seconds(&pod, None), seconds(&Pod::default(), None)), (7, 30));
    }

    #[test]
    fn only_system_pods_are_critical() {
        let is_critical_priority =
            |priority: Value| is_critical(&pod(&json!({"containers": [], "priority": priority})));
        assert_eq!(
            [Value::Null, json!(1_000_000_000), json!(2_000_000_000)].map(is_critical_priority),
            [false, false, true]
        );
    }

    #[test]
    fn an_interrupted_container_never_completes_its_pod() {
        let interrupt = |(policy, exit_code): (&str, i32)| {
            let spec = pod(&json!({"containers": [{"name": "c"}], "restartPolicy": policy}))
                .spec
                .unwrap();
            after_interruption(
                &spec,
                "c",
                Finished {
                    exit_code,
                    ..Finished::default()
                },
            )
        };
        assert_eq!(
            [("Always", 0), ("OnFailure", 0), ("Never", 0), ("Never", 3)].map(|case| interrupt(case).exit_code),
            [0, 143, 143, 3]
        );
        for case in [("Always", 137), ("Never", 0), ("Never", 143)] {
            assert_eq!(interrupt(case).reason, "NodeShutdown");
        }
    }
}

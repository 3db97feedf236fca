//! What the agent knows about a pod: the part that survives a restart ([`PodRecord`]) and the part that doesn't
//! ([`Live`]).

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The pod's persistent state, stored next to its volumes so that a restarted agent can resume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodRecord {
    /// When the pod was accepted.
    pub start_time: Option<Timestamp>,
    /// The current sandbox; `None` before the first one is created and after a stop.
    pub sandbox: Option<SandboxRecord>,
    /// The number of sandboxes created so far.
    pub sandbox_attempts: u32,
    /// Whether the volumes exist on disk.
    pub volumes_ready: bool,
    /// The container records, by name. Regular, init and ephemeral containers share one set of names.
    pub containers: BTreeMap<String, ContainerRecord>,
    /// The reason why the agent failed the pod, if it did.
    pub failure: Option<PodFailure>,
}

/// A pod's sandbox, which holds its namespaces.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SandboxRecord {
    /// The runtime's id.
    pub id: String,
    /// Addresses of the pod.
    pub ips: Vec<String>,
    /// Whether the sandbox's shim responds and its network is set up.
    pub ready: bool,
    /// The time when the sandbox became ready.
    pub created_at: Option<Timestamp>,
}

/// A terminal pod failure that the agent has decided on: an eviction, an exceeded deadline or a rejection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodFailure {
    /// `status.reason`.
    pub reason: String,
    /// `status.message`.
    pub message: String,
    /// The grace period for stopping the pod.
    pub grace_seconds: Option<i64>,
    /// Whether to set a `DisruptionTarget` condition with reason `TerminationByKubelet`.
    pub disruption: bool,
    /// Whether the pod was rejected at admission, so that nothing was started.
    pub rejected: bool,
}

/// One container's history.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerRecord {
    /// The number of restarts.
    pub restart_count: i32,
    /// The newest attempt.
    pub current: Option<Attempt>,
    /// The previous attempt, if it exited.
    pub last: Option<Finished>,
}

/// One run of a container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempt {
    /// The runtime's id.
    pub id: String,
    /// `status.imageID`.
    pub image_id: String,
    /// `status.image`: the name under which the image was found.
    pub image: String,
    /// The image in the spec when the run started. `None` for a run that the first release recorded.
    pub asked_image: Option<String>,
    /// The id of the run's sandbox.
    pub sandbox_id: String,
    /// The time when the process started; `None` while the container is only created.
    pub started_at: Option<Timestamp>,
    /// How the run exited, if it did.
    pub finished: Option<Finished>,
    /// The uid, gid and supplementary groups of the process.
    pub user: Option<(i64, i64, Vec<i64>)>,
    /// The stop signal, as in `status.stopSignal`.
    pub stop_signal: Option<String>,
    /// The resources that are in effect, in the spec's format.
    pub resources: Option<serde_json::Value>,
    /// Whether a restart of all containers has begun since this run started.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub superseded: bool,
}

/// How a run exited.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finished {
    /// The runtime's id.
    pub id: String,
    /// Exit code of the first process.
    pub exit_code: i32,
    /// The signal that killed the process.
    pub signal: Option<i32>,
    /// `Completed`, `Error`, `OOMKilled`, `StartError`, `ContainerStatusUnknown`, `NodeShutdown`.
    pub reason: String,
    /// The termination message that the container wrote.
    pub message: String,
    pub started_at: Option<Timestamp>,
    pub finished_at: Option<Timestamp>,
}

impl Finished {
    /// The reason that distinguishes an interruption by the node's shutdown from a crash.
    pub(crate) const NODE_SHUTDOWN: &str = "NodeShutdown";
}

impl Attempt {
    /// Returns whether the process is running, as far as the agent knows.
    pub fn is_running(&self) -> bool {
        self.started_at.is_some() && self.finished.is_none()
    }
}

impl ContainerRecord {
    /// Returns whether the newest attempt is running.
    pub fn is_running(&self) -> bool {
        self.current.as_ref().is_some_and(Attempt::is_running)
    }

    /// Returns how the newest attempt exited.
    pub fn finished(&self) -> Option<&Finished> {
        self.current.as_ref()?.finished.as_ref()
    }

    /// Replaces the current attempt with a new one.
    pub fn begin(&mut self, attempt: Attempt) {
        if let Some(old) = self.current.take() {
            self.restart_count += 1;
            if old.finished.is_some() {
                self.last = old.finished;
            }
        }
        self.current = Some(attempt);
    }
}

/// The reason why a container is not running, as shown in its status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// `ErrImagePull`, `CreateContainerConfigError`, ...
    pub reason: String,
    /// A human-readable message.
    pub message: String,
    /// The earliest time of the next attempt.
    pub retry_at: Option<Timestamp>,
}

/// Identifies an operation that the worker is executing for a pod. At most one operation per key is in flight.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EffectKey {
    /// Creating directories, writing files and mounting volumes.
    Volumes,
    /// Creating the sandbox with its network.
    Sandbox,
    /// Pulling, creating and starting; one container of a pod at a time, in the order of the spec.
    Start(String),
    /// Stopping a container: the preStop hook, the stop signal, the grace period and SIGKILL.
    Kill(String),
    /// Changing limits of a running container.
    Resize(String),
    /// Releasing namespaces and network.
    StopSandbox,
    /// Unmounting and removing files.
    CleanUp,
    /// Sending the final DELETE request for the pod.
    DeleteObject,
}

/// The results of a container's probes for its current run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probed {
    /// The startup probe succeeded, or there is none.
    pub started: bool,
    /// The readiness probe succeeded, or there is none.
    pub ready: bool,
}

/// The pod's in-memory state, which is lost when the agent restarts.
#[derive(Clone, Debug, Default)]
pub struct Live {
    /// Errors of the last attempt to start, by container.
    pub waiting: BTreeMap<String, Waiting>,
    /// The probe results, by container. A container without an entry has no result yet.
    pub probed: BTreeMap<String, Probed>,
    /// The containers to kill because a liveness or startup probe failed or their sandbox lost its network, each with
    /// the message of the `Killing` event.
    pub condemned: BTreeMap<String, String>,
    /// The operations that are in progress.
    pub in_flight: BTreeSet<EffectKey>,
    /// The earliest time to retry after a failed volume or sandbox operation.
    pub blocked_until: Option<Timestamp>,
    /// The crash backoff of each container, which determines when it may restart.
    pub restart_at: BTreeMap<String, RestartWait>,
    /// Whether everything that belongs to the pod was removed from the node.
    pub cleaned: bool,
    /// The latest time until which a pod that is being deleted keeps running, because it may still receive traffic.
    pub serves_until: Option<Timestamp>,
}

/// A container that waits in `CrashLoopBackOff`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartWait {
    /// The time when the container may restart.
    pub at: Timestamp,
    /// The length of the backoff delay.
    pub length: jiff::SignedDuration,
}

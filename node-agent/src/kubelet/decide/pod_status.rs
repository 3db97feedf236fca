//! Computes a pod's `status` from the agent's state. The result is always a complete status, never a patch.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    ContainerUser, HostIP, LinuxContainerUser, Pod, PodCondition, PodIP, PodSpec, PodStatus, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::restart::{init_restarts, is_sidecar, restarts};
use super::{resize, restart_all};
use crate::kubelet::spec::qos;
use crate::pod::backoff;
pub use crate::pod::containers::container_id;
use crate::pod::containers::ephemeral_as_container;
use crate::pod::observed::{Attempt, ContainerRecord, EffectKey, Finished, Live, PodFailure, PodRecord};

/// The limit on the total size of the termination messages of a pod's containers.
const MESSAGES_BYTES_MAX: usize = 12 * 1024;

/// The inputs to [`compute`].
#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// The pod as stored in the API server, including its old status.
    pub pod: &'a Pod,
    /// The pod's persistent state.
    pub record: &'a PodRecord,
    /// The pod's in-memory state.
    pub live: &'a Live,
    /// The node's addresses, the primary one first.
    pub host_ips: &'a [String],
    pub now: Timestamp,
}

/// Computes the pod's complete status.
pub fn compute(input: &Input<'_>) -> PodStatus {
    let old = input.pod.status.clone().unwrap_or_default();
    let Some(spec) = &input.pod.spec else { return old };
    if let Some(failure) = input.record.failure.as_ref().filter(|failure| failure.rejected) {
        return rejected(failure, old, input);
    }
    let init: Vec<Container> = spec.init_containers.clone().unwrap_or_default();
    let ephemeral: Vec<Container> = spec
        .ephemeral_containers
        .iter()
        .flatten()
        .map(ephemeral_as_container)
        .collect();
    let has_init = !init.is_empty();
    let init_statuses: Vec<ContainerStatus> = init
        .iter()
        .map(|c| container_status(spec, c, Role::Init, has_init, input))
        .collect();
    let statuses: Vec<ContainerStatus> = spec
        .containers
        .iter()
        .map(|c| container_status(spec, c, Role::Normal, has_init, input))
        .collect();
    let ephemeral_statuses: Vec<ContainerStatus> = ephemeral
        .iter()
        .map(|c| container_status(spec, c, Role::Ephemeral, false, input))
        .collect();

    let mut phase = phase(spec, &init_statuses, &statuses, is_terminating(input));
    if !is_terminating(input) && restart_all::is_in_progress(spec, input.record) {
        phase = if old.phase.as_deref() == Some("Running") {
            "Running"
        } else {
            "Pending"
        };
    }
    // The exit of a container that is stopped for a resize does not end the pod.
    if matches!(phase, "Succeeded" | "Failed") && is_resizing(spec, input) {
        phase = "Running";
    }
    // A pod that the agent has terminated is failed, regardless of its containers' exit codes.
    if (input.record.failure.is_some() && has_no_process(input)) || (input.live.cleaned && phase != "Succeeded") {
        phase = "Failed";
    }
    if let Some(old_phase @ ("Succeeded" | "Failed")) = old.phase.as_deref() {
        // A terminal phase never changes.
        phase = if old_phase == "Succeeded" {
            "Succeeded"
        } else {
            "Failed"
        };
    }
    let generation = input.pod.metadata.generation;
    let conditions = conditions(spec, phase, &init_statuses, &statuses, &old, generation, input);
    let host_network = spec.host_network == Some(true);
    let sandbox_ips = input.record.sandbox.as_ref().map(|s| s.ips.clone()).unwrap_or_default();
    let pod_ips: Vec<String> = if host_network && input.record.start_time.is_some() {
        input.host_ips.to_vec()
    } else if sandbox_ips.is_empty() {
        // A terminated pod keeps its last address.
        old.pod_ips.iter().flatten().map(|ip| ip.ip.clone()).collect()
    } else {
        sandbox_ips
    };
    let count = init.len() + spec.containers.len() + ephemeral.len();
    let truncated_or_none = |mut list: Vec<ContainerStatus>| {
        list.iter_mut()
            .for_each(|status| truncate_messages(status, MESSAGES_BYTES_MAX / count.max(1)));
        if list.is_empty() { None } else { Some(list) }
    };
    let host_known = input.record.start_time.is_some();
    PodStatus {
        phase: Some(phase.to_owned()),
        reason: input.record.failure.as_ref().map(|f| f.reason.clone()).or(old.reason),
        message: input.record.failure.as_ref().map(|f| f.message.clone()).or(old.message),
        conditions: Some(conditions),
        host_ip: input.host_ips.first().filter(|_| host_known).cloned(),
        host_ips: host_known.then(|| input.host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        pod_ip: pod_ips.first().cloned(),
        pod_ips: (!pod_ips.is_empty()).then(|| pod_ips.into_iter().map(|ip| PodIP { ip }).collect()),
        start_time: input.record.start_time.map(Time).or(old.start_time),
        qos_class: Some(
            old.qos_class
                .clone()
                .unwrap_or_else(|| qos::of_pod(input.pod).as_str().to_owned()),
        ),
        init_container_statuses: truncated_or_none(init_statuses),
        container_statuses: truncated_or_none(statuses),
        ephemeral_container_statuses: truncated_or_none(ephemeral_statuses),
        observed_generation: generation,
        nominated_node_name: None,
        resize: None,
        ..old
    }
}

/// `Spec:` Kubernetes "Determine the Reason for Pod Failure": the limit is divided equally among the containers.
fn truncate_messages(status: &mut ContainerStatus, bytes_max: usize) {
    for state in [&mut status.state, &mut status.last_state].into_iter().flatten() {
        if let Some(message) = state
            .terminated
            .as_mut()
            .and_then(|terminated| terminated.message.as_mut())
        {
            message.truncate(message.floor_char_boundary(bytes_max));
        }
    }
}

/// Returns the status of a pod that the node rejected. Nothing was created for such a pod.
fn rejected(failure: &PodFailure, old: PodStatus, input: &Input<'_>) -> PodStatus {
    PodStatus {
        phase: Some("Failed".to_owned()),
        reason: Some(failure.reason.clone()),
        message: Some(format!("Pod was rejected: {}", failure.message)),
        start_time: input.record.start_time.map(Time).or(old.start_time),
        qos_class: Some(
            old.qos_class
                .clone()
                .unwrap_or_else(|| qos::of_pod(input.pod).as_str().to_owned()),
        ),
        observed_generation: input.pod.metadata.generation,
        ..old
    }
}

/// Returns whether `new` has a change that clients may be waiting for: in the phase, in readiness, or a container that
/// started, exited or cannot start.
pub fn is_urgent(old: Option<&PodStatus>, new: &PodStatus) -> bool {
    let ready = |status: &PodStatus| {
        status
            .conditions
            .iter()
            .flatten()
            .any(|c| c.type_ == "Ready" && c.status == "True")
    };
    let states = |status: &PodStatus| -> Vec<String> {
        let lists = [
            &status.init_container_statuses,
            &status.container_statuses,
            &status.ephemeral_container_statuses,
        ];
        lists
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(state_summary)
            .collect()
    };
    match old {
        Some(old) => old.phase != new.phase || ready(old) != ready(new) || states(old) != states(new),
        None => true,
    }
}

/// Summarizes a container's state for comparison. Returns `None` while the container is only being created.
fn state_summary(status: &ContainerStatus) -> Option<String> {
    let state = status.state.as_ref()?;
    let text = if state.running.is_some() {
        format!("running, ready: {}", status.ready)
    } else if let Some(terminated) = &state.terminated {
        format!("ended: {}", terminated.exit_code)
    } else {
        state
            .waiting
            .as_ref()?
            .reason
            .clone()
            .filter(|reason| !matches!(reason.as_str(), "ContainerCreating" | "PodInitializing"))?
    };
    Some(format!("{} {} {text}", status.name, status.restart_count))
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Init,
    Normal,
    Ephemeral,
}

/// Returns whether the pod has failed or is being deleted, so that the agent starts no more containers.
fn is_terminating(input: &Input<'_>) -> bool {
    input.record.failure.is_some() || input.pod.metadata.deletion_timestamp.is_some()
}

fn is_resizing(spec: &PodSpec, input: &Input<'_>) -> bool {
    !is_terminating(input) && resize::unfinished(spec, input.record).next().is_some()
}

/// Adds the reason why a resize is stuck to its condition.
pub(crate) fn add_resize_error(status: &mut PodStatus, message: &str) {
    let mut conditions = status.conditions.iter_mut().flatten();
    if let Some(condition) = conditions.find(|condition| condition.type_ == resize::IN_PROGRESS) {
        (condition.reason, condition.message) = (Some("Error".to_owned()), Some(message.to_owned()));
    }
}

/// Returns whether no container is running or being started.
fn has_no_process(input: &Input<'_>) -> bool {
    !input.record.containers.values().any(ContainerRecord::is_running)
        && !input.live.in_flight.iter().any(|k| matches!(k, EffectKey::Start(_)))
}

fn container_status(
    spec: &PodSpec,
    container: &Container,
    role: Role,
    has_init: bool,
    input: &Input<'_>,
) -> ContainerStatus {
    let empty = ContainerRecord::default();
    let record = input.record.containers.get(&container.name).unwrap_or(&empty);
    let current = record.current.as_ref();
    let waiting = input.live.waiting.get(&container.name);
    let state = state_of(spec, container, role, has_init, record, input);
    let running = state.running.is_some();
    let probed = input.live.probed.get(&container.name);
    let started = running && probed.is_some_and(|p| p.started);
    let plain_init = role == Role::Init && !is_sidecar(container);
    let ready = if plain_init {
        state.terminated.as_ref().is_some_and(|t| t.exit_code == 0)
    } else {
        started && probed.is_some_and(|p| p.ready) && role != Role::Ephemeral
    };
    // If a container is waiting after a run has exited, that run is reported as `lastState`.
    let shown_as_waiting = state.waiting.is_some();
    let last = match current {
        Some(attempt) if shown_as_waiting => attempt.finished.as_ref().or(record.last.as_ref()),
        _ => record.last.as_ref(),
    };
    let is_reportable = |attempt: &&Attempt| {
        !(attempt.id.is_empty() || (waiting.is_some() && shown_as_waiting && attempt.finished.is_none()))
    };
    let attempt = current.filter(is_reportable);
    let resources = attempt
        .and_then(|a| a.resources.clone())
        .and_then(|r| serde_json::from_value::<k8s_openapi::api::core::v1::ResourceRequirements>(r).ok());
    ContainerStatus {
        name: container.name.clone(),
        image: attempt
            .map(|a| a.image.clone())
            .filter(|i| !i.is_empty())
            .unwrap_or_else(|| container.image.clone().unwrap_or_default()),
        image_id: attempt.map(|a| a.image_id.clone()).unwrap_or_default(),
        container_id: attempt.map(|a| container_id(&a.id)),
        ready,
        started: Some(if plain_init { running } else { started }),
        restart_count: record.restart_count,
        last_state: last.map(|finished| ContainerState {
            terminated: Some(terminated(finished)),
            ..ContainerState::default()
        }),
        volume_mounts: mounts(container),
        user: attempt.filter(|_| running).and_then(user),
        allocated_resources: resources
            .as_ref()
            .filter(|_| running)
            .and_then(|r| r.requests.clone())
            .filter(|r| !r.is_empty()),
        resources: resources.filter(|_| running),
        stop_signal: attempt.and_then(|a| a.stop_signal.clone()),
        state: Some(state),
        allocated_resources_status: None,
    }
}

fn state_of(
    spec: &PodSpec,
    container: &Container,
    role: Role,
    has_init: bool,
    record: &ContainerRecord,
    input: &Input<'_>,
) -> ContainerState {
    if let Some(attempt) = &record.current {
        if attempt.is_running() {
            let running = ContainerStateRunning {
                started_at: attempt.started_at.map(Time),
            };
            return ContainerState {
                running: Some(running),
                ..ContainerState::default()
            };
        }
        // If such a run were reported as terminated, the API server could refuse the status of the next one.
        if (attempt.superseded || resize::is_restarting(attempt)) && !is_terminating(input) {
            let reason = if attempt.superseded {
                "RestartingAllContainers"
            } else {
                "ContainerCreating"
            };
            let (reason, message) = waiting_to_restart(container, input).unwrap_or((reason.to_owned(), None));
            return waiting_state(&reason, message);
        }
        if let Some(finished) = &attempt.finished {
            let will_restart = !is_terminating(input)
                && match role {
                    Role::Ephemeral => false,
                    Role::Init if is_sidecar(container) => true,
                    Role::Init => init_restarts(spec, container, finished.exit_code),
                    Role::Normal => restarts(spec, container, finished.exit_code),
                };
            let restart_wait = if will_restart {
                waiting_to_restart(container, input)
            } else {
                None
            };
            return match restart_wait {
                Some(why) => waiting_state(&why.0, why.1),
                None => ContainerState {
                    terminated: Some(terminated(finished)),
                    ..ContainerState::default()
                },
            };
        }
    }
    if let Some(waiting) = input.live.waiting.get(&container.name) {
        return waiting_state(&waiting.reason, Some(waiting.message.clone()));
    }
    let reason = if has_init {
        "PodInitializing"
    } else {
        "ContainerCreating"
    };
    waiting_state(reason, None)
}

fn waiting_to_restart(container: &Container, input: &Input<'_>) -> Option<(String, Option<String>)> {
    if let Some(wait) = input
        .live
        .restart_at
        .get(&container.name)
        .filter(|wait| input.now < wait.at)
    {
        let meta = &input.pod.metadata;
        let message = format!(
            "back-off {} restarting failed container={} pod={}_{}({})",
            backoff::format_delay(wait.length),
            container.name,
            meta.name.as_deref().unwrap_or_default(),
            meta.namespace.as_deref().unwrap_or_default(),
            meta.uid.as_deref().unwrap_or_default()
        );
        return Some(("CrashLoopBackOff".to_owned(), Some(message)));
    }
    input
        .live
        .waiting
        .get(&container.name)
        .map(|w| (w.reason.clone(), Some(w.message.clone())))
}

fn waiting_state(reason: &str, message: Option<String>) -> ContainerState {
    let message = message.filter(|m| !m.is_empty()).map(|mut text| {
        // The message may quote long text from the spec or a registry.
        text.truncate(text.floor_char_boundary(MESSAGES_BYTES_MAX));
        text
    });
    let waiting = ContainerStateWaiting {
        reason: Some(reason.to_owned()),
        message,
    };
    ContainerState {
        waiting: Some(waiting),
        ..ContainerState::default()
    }
}

fn terminated(finished: &Finished) -> ContainerStateTerminated {
    ContainerStateTerminated {
        container_id: (!finished.id.is_empty()).then(|| container_id(&finished.id)),
        exit_code: finished.exit_code,
        signal: None,
        reason: Some(finished.reason.clone()),
        message: (!finished.message.is_empty()).then(|| finished.message.clone()),
        started_at: Some(Time(finished.started_at.unwrap_or(Timestamp::UNIX_EPOCH))),
        finished_at: Some(Time(finished.finished_at.unwrap_or(Timestamp::UNIX_EPOCH))),
    }
}

fn user(attempt: &Attempt) -> Option<ContainerUser> {
    let (uid, gid, groups) = attempt.user.clone()?;
    let groups = if groups.is_empty() { None } else { Some(groups) };
    Some(ContainerUser {
        linux: Some(LinuxContainerUser {
            uid,
            gid,
            supplemental_groups: groups,
        }),
    })
}

fn mounts(container: &Container) -> Option<Vec<VolumeMountStatus>> {
    let list: Vec<VolumeMountStatus> = container
        .volume_mounts
        .iter()
        .flatten()
        .map(|mount| {
            let read_only = mount.read_only == Some(true);
            let recursive = match mount.recursive_read_only.as_deref() {
                Some("Enabled" | "IfPossible") => "Enabled",
                _ => "Disabled",
            };
            VolumeMountStatus {
                name: mount.name.clone(),
                mount_path: mount.mount_path.clone(),
                read_only: read_only.then_some(true),
                recursive_read_only: read_only.then(|| recursive.to_owned()),
                ..VolumeMountStatus::default()
            }
        })
        .collect();
    (!list.is_empty()).then_some(list)
}

/// Returns the phase of a pod (`Spec:` core/v1 PodStatus `phase`). `terminating` means that the agent starts no more
/// containers.
pub fn phase(spec: &PodSpec, init: &[ContainerStatus], regular: &[ContainerStatus], terminating: bool) -> &'static str {
    let exit = |state: Option<&ContainerState>| state.and_then(|s| s.terminated.as_ref()).map(|t| t.exit_code);
    let mut pending_init = false;
    for (container, status) in spec.init_containers.iter().flatten().zip(init) {
        let state = status.state.as_ref();
        if is_sidecar(container) {
            pending_init |=
                status.started != Some(true) && exit(state).is_none() && exit(status.last_state.as_ref()).is_none();
            continue;
        }
        match exit(state) {
            Some(0) => {}
            Some(code) if !init_restarts(spec, container, code) => return "Failed",
            _ => pending_init = true,
        }
    }
    let (mut running, mut waiting, mut stopped, mut succeeded, mut will_restart) = (0, 0, 0, 0, false);
    for (container, status) in spec.containers.iter().zip(regular) {
        let state = status.state.as_ref();
        let exit_code = exit(state).or_else(|| {
            state
                .filter(|s| s.waiting.is_some())
                .and(exit(status.last_state.as_ref()))
        });
        if state.is_some_and(|s| s.running.is_some()) {
            running += 1;
        } else if let Some(code) = exit_code {
            stopped += 1;
            succeeded += i32::from(code == 0);
            will_restart |= restarts(spec, container, code);
        } else {
            waiting += 1;
        }
    }
    if pending_init && !(terminating && running + stopped > 0) {
        return "Pending";
    }
    if waiting > 0 {
        return "Pending";
    }
    if running > 0 {
        return "Running";
    }
    // The pod has not terminated while a sidecar is still running.
    let sidecar_runs = spec
        .init_containers
        .iter()
        .flatten()
        .zip(init)
        .any(|(c, s)| is_sidecar(c) && s.state.as_ref().is_some_and(|s| s.running.is_some()));
    if stopped > 0 {
        return match () {
            () if will_restart && !terminating => "Running",
            () if sidecar_runs => "Running",
            () if stopped == succeeded => "Succeeded",
            () => "Failed",
        };
    }
    "Pending"
}

struct ConditionDraft {
    kind: &'static str,
    status: bool,
    reason: Option<String>,
    message: Option<String>,
}

impl ConditionDraft {
    fn met(kind: &'static str) -> Self {
        Self {
            kind,
            status: true,
            reason: None,
            message: None,
        }
    }

    fn unmet(kind: &'static str, reason: &str, message: impl Into<Option<String>>) -> Self {
        Self {
            kind,
            status: false,
            reason: Some(reason.to_owned()),
            message: message.into(),
        }
    }
}

fn conditions(
    spec: &PodSpec,
    phase: &str,
    init: &[ContainerStatus],
    regular: &[ContainerStatus],
    old: &PodStatus,
    generation: Option<i64>,
    input: &Input<'_>,
) -> Vec<PodCondition> {
    let containers_ready = containers_ready_condition(spec, phase, init, regular);
    let ready = ready_condition(spec, &containers_ready, old);
    let sandbox_ready = input.record.sandbox.as_ref().is_some_and(|s| s.ready);
    let mut drafts = vec![
        ConditionDraft {
            status: sandbox_ready,
            ..ConditionDraft::met("PodReadyToStartContainers")
        },
        initialized_condition(spec, phase, init, regular),
        ready,
        containers_ready,
        ConditionDraft::met("PodScheduled"),
    ];
    if restart_all::has_rule(spec) {
        let is_stopping = restart_all::runs_to_kill(input.record).next().is_some();
        drafts.push(ConditionDraft {
            kind: "AllContainersRestarting",
            status: is_stopping,
            reason: is_stopping.then(|| "RestartAllContainersStarted".to_owned()),
            message: is_stopping.then(|| "container exited with restart policy rule".to_owned()),
        });
    }
    if is_resizing(spec, input) {
        drafts.push(ConditionDraft::met(resize::IN_PROGRESS));
    }
    if let Some(message) = disruption(phase, input.record) {
        drafts.push(ConditionDraft {
            kind: "DisruptionTarget",
            status: true,
            reason: Some("TerminationByKubelet".to_owned()),
            message: Some(message.to_owned()),
        });
    }
    let mut previous: BTreeMap<&str, &PodCondition> =
        old.conditions.iter().flatten().map(|c| (c.type_.as_str(), c)).collect();
    let mut out: Vec<PodCondition> = drafts
        .into_iter()
        .map(|draft| {
            let status = if draft.status { "True" } else { "False" };
            let before = previous.remove(draft.kind);
            let since = before
                .filter(|c| c.status == status)
                .and_then(|c| c.last_transition_time.clone())
                .unwrap_or(Time(input.now));
            PodCondition {
                type_: draft.kind.to_owned(),
                status: status.to_owned(),
                reason: draft.reason,
                message: draft.message,
                last_transition_time: Some(since),
                last_probe_time: None,
                observed_generation: generation,
            }
        })
        .collect();
    previous.remove(resize::IN_PROGRESS);
    // Conditions of other writers (readiness gates, the scheduler, disruption) stay as they are.
    out.extend(
        old.conditions
            .iter()
            .flatten()
            .filter(|c| previous.contains_key(c.type_.as_str()))
            .cloned(),
    );
    out
}

/// Returns the message of the condition `DisruptionTarget`, if the node and not the pod's own program has ended the pod.
fn disruption<'a>(phase: &str, record: &'a PodRecord) -> Option<&'a str> {
    if let Some(failure) = record.failure.as_ref().filter(|failure| failure.disruption) {
        return Some(&failure.message);
    }
    let mut exits = record.containers.values().filter_map(ContainerRecord::finished);
    (phase == "Failed" && exits.any(|exit| exit.reason == Finished::NODE_SHUTDOWN))
        .then_some("Pod was terminated in response to imminent node shutdown.")
}

fn initialized_condition(
    spec: &PodSpec,
    phase: &str,
    init: &[ContainerStatus],
    regular: &[ContainerStatus],
) -> ConditionDraft {
    if phase == "Succeeded" {
        return ConditionDraft {
            reason: Some("PodCompleted".to_owned()),
            ..ConditionDraft::met("Initialized")
        };
    }
    // Once a regular container has run, initialization is complete, regardless of what sidecars do later.
    let ran = regular.iter().any(|s| s.container_id.is_some());
    let missing: Vec<&str> = spec
        .init_containers
        .iter()
        .flatten()
        .zip(init)
        .filter(|(container, status)| {
            !ran && if is_sidecar(container) {
                status.started != Some(true)
            } else {
                !status.ready
            }
        })
        .map(|(container, _)| container.name.as_str())
        .collect();
    if missing.is_empty() {
        return ConditionDraft::met("Initialized");
    }
    ConditionDraft::unmet(
        "Initialized",
        "ContainersNotInitialized",
        format!("containers with incomplete status: {}", format_list(&missing)),
    )
}

fn containers_ready_condition(
    spec: &PodSpec,
    phase: &str,
    init: &[ContainerStatus],
    regular: &[ContainerStatus],
) -> ConditionDraft {
    match phase {
        "Succeeded" => return ConditionDraft::unmet("ContainersReady", "PodCompleted", None),
        "Failed" => return ConditionDraft::unmet("ContainersReady", "PodFailed", None),
        _ => {}
    }
    let sidecars = spec
        .init_containers
        .iter()
        .flatten()
        .zip(init)
        .filter(|(c, _)| is_sidecar(c))
        .map(|(_, s)| s);
    let unready: Vec<&str> = sidecars
        .chain(regular)
        .filter(|s| !s.ready)
        .map(|s| s.name.as_str())
        .collect();
    if unready.is_empty() {
        return ConditionDraft::met("ContainersReady");
    }
    ConditionDraft::unmet(
        "ContainersReady",
        "ContainersNotReady",
        format!("containers with unready status: {}", format_list(&unready)),
    )
}

fn ready_condition(spec: &PodSpec, containers: &ConditionDraft, old: &PodStatus) -> ConditionDraft {
    if !containers.status {
        return ConditionDraft {
            kind: "Ready",
            status: false,
            reason: containers.reason.clone(),
            message: containers.message.clone(),
        };
    }
    let unmet_gates: Vec<String> = spec
        .readiness_gates
        .iter()
        .flatten()
        .filter_map(|gate| {
            let name = &gate.condition_type;
            match old.conditions.iter().flatten().find(|c| &c.type_ == name) {
                None => Some(format!(
                    "corresponding condition of pod readiness gate {name:?} does not exist."
                )),
                Some(c) if c.status != "True" => Some(format!(
                    "the status of pod readiness gate {name:?} is not \"True\", but {}",
                    c.status
                )),
                Some(_) => None,
            }
        })
        .collect();
    if unmet_gates.is_empty() {
        ConditionDraft::met("Ready")
    } else {
        ConditionDraft::unmet("Ready", "ReadinessGatesNotReady", unmet_gates.join(", "))
    }
}

fn format_list(names: &[&str]) -> String {
    format!("[{}]", names.join(" "))
}

#[cfg(test)]
mod tests;

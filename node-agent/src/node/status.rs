//! Registers the Node object and keeps its status up to date.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::OptionFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Value, json};
use tokio::time::Instant;
use trierarch_client::{Error, PatchKind};
use trierarch_primitives::backoff;
use trierarch_runtime::privileges::in_user_namespace;

pub(crate) use super::host::read_memory_and_disk;
pub use super::host::{Machine, ordinary_memory_bytes, pids_max, read_machine};
use super::problems::conditions::{self, Condition};
use super::problems::{Problem, Reported, disk};
use super::reserves::Reserves;
use super::runtime_handlers::runtime_handlers;
use super::{addresses, huge_pages};
use crate::clock;
use crate::config::AgentConfig;
use crate::context::NodeContext;
pub use crate::deprecated::node_status::*;
use crate::network::{pod_network, support};
use crate::pod::quantity::ResourceList;
use crate::pod::usage::Usage;
use crate::task;

/// The maximum number of images in a Node's status.
const IMAGES_MAX: usize = 50;
/// How long the first status waits for the pod network.
const FIRST_STATUS_DELAY_MAX: std::time::Duration = std::time::Duration::from_secs(3);
/// The label of a node whose agent runs in a user namespace.
const ROOTLESS_LABEL: &str = "trierarch.io/rootless";

/// Returns the node's capacity: its configured share of the host's resources.
pub fn capacity(config: &AgentConfig, machine: &Machine) -> ResourceList {
    let memory = config.memory_bytes.unwrap_or(machine.memory_bytes);
    resources(config, machine, memory, &Reserves::default())
}

fn resources(config: &AgentConfig, machine: &Machine, memory_bytes: i64, reserves: &Reserves) -> ResourceList {
    let remainder = |name, capacity: i64| capacity.saturating_sub(reserves.withheld(name, capacity)).max(0);
    let cpu = remainder("cpu", config.cpu_millis.unwrap_or(machine.cpu_millis));
    let cpu = if cpu % 1000 == 0 {
        (cpu / 1000).to_string()
    } else {
        format!("{cpu}m")
    };
    let memory = remainder("memory", memory_bytes);
    let disk = remainder(
        "ephemeral-storage",
        config.ephemeral_storage_bytes.unwrap_or(machine.disk_bytes),
    );
    let mut capacity = BTreeMap::from([
        ("cpu".to_owned(), Quantity(cpu)),
        ("memory".to_owned(), Quantity(format!("{}Ki", memory / 1024))),
        ("ephemeral-storage".to_owned(), Quantity(format!("{}Ki", disk / 1024))),
        ("pods".to_owned(), Quantity(config.pods_max.to_string())),
        ("hugepages-2Mi".to_owned(), Quantity("0".to_owned())),
        ("hugepages-1Gi".to_owned(), Quantity("0".to_owned())),
    ]);
    capacity.extend(huge_pages::CAPACITY.clone());
    capacity
}

/// Returns what pods can request.
pub(crate) fn allocatable(config: &AgentConfig, machine: &Machine) -> ResourceList {
    let memory = ordinary_memory_bytes(config.memory_bytes, machine);
    resources(config, machine, memory, &config.reserves)
}

/// The inputs to the Node's conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Health {
    /// The pod network is up, with the node's current pod CIDR.
    pub network_ready: bool,
    /// The host is low on memory.
    pub memory_pressure: bool,
    /// The host is low on disk space.
    pub disk_pressure: bool,
}

/// Determines whether the host is under memory or disk pressure, by the default thresholds.
pub fn health(machine: &Machine, network_ready: bool) -> Health {
    let reserves = Reserves::default();
    Health {
        network_ready,
        memory_pressure: is_low_on_memory(&reserves, machine, machine.memory_bytes, || 0),
        disk_pressure: is_low_on_disk(&reserves, machine),
    }
}

/// Like [`health`], by the node's own thresholds. May read the pods' cgroup.
pub(crate) fn node_health(context: &NodeContext, machine: &Machine, network_ready: bool) -> Health {
    let reserves = &context.config.reserves;
    let capacity = ordinary_memory_bytes(context.config.memory_bytes, machine);
    let pods_bytes = || i64::try_from(Usage::read(&context.runtime).of_node().memory_working_set_bytes).unwrap_or(0);
    Health {
        network_ready,
        memory_pressure: is_low_on_memory(reserves, machine, capacity, pods_bytes),
        disk_pressure: is_low_on_disk(reserves, machine),
    }
}

/// Returns whether the host is below the threshold, or the pods use more than what the options leave allocatable.
fn is_low_on_memory(reserves: &Reserves, machine: &Machine, capacity: i64, pods_bytes: impl Fn() -> i64) -> bool {
    // Both values are zero if `/proc/meminfo` could not be read, as when the agent is out of file descriptors.
    if machine.memory_bytes == 0 && machine.memory_available_bytes == 0 {
        return false;
    }

    let withheld = reserves.withheld("memory", capacity);
    machine.memory_available_bytes < reserves.memory_threshold(capacity)
        || (withheld > 0 && pods_bytes() > capacity - withheld)
}

pub(crate) fn is_low_on_disk(reserves: &Reserves, machine: &Machine) -> bool {
    // A size of zero means that the disk could not be read.
    machine.disk_bytes > 0 && machine.disk_free_bytes < reserves.disk_threshold(machine.disk_bytes)
}

/// Returns the Node's conditions. Unchanged conditions keep their transition times from `old`.
pub fn conditions(health: Health, old: &Value, now: Timestamp) -> Vec<Value> {
    let ready = conditions::ready(&Reported::default(), health.network_ready);
    with_times(pressures(health).into_iter().chain([ready]), old, now)
}

/// Returns all conditions that the agent maintains. `Ready` is the last one, as with the kubelet.
fn all_conditions(health: Health, reported: &Reported) -> Vec<Condition> {
    let mut all = Vec::from(conditions::of_components(reported));
    all.extend(pressures(health));
    all.push(conditions::ready(reported, health.network_ready));
    all
}

fn pressures(health: Health) -> [Condition; 3] {
    let all = [
        ("MemoryPressure", health.memory_pressure),
        ("DiskPressure", health.disk_pressure),
        ("PIDPressure", false),
    ];
    all.map(|(kind, has_pressure)| {
        let (reason, text) = match (kind, has_pressure) {
            ("MemoryPressure", false) => ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
            ("MemoryPressure", true) => (
                "KubeletHasInsufficientMemory",
                "kubelet has insufficient memory available",
            ),
            ("DiskPressure", false) => ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
            ("DiskPressure", true) => ("KubeletHasDiskPressure", "kubelet has disk pressure"),
            _ => ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        };
        Condition::new(kind, has_pressure, reason, text)
    })
}

fn with_times(all: impl IntoIterator<Item = Condition>, old: &Value, now: Timestamp) -> Vec<Value> {
    let heartbeat_time = format_whole_seconds(now);
    all.into_iter()
        .map(|Condition { kind, is_true, reason, message }| {
            let status = if is_true { "True" } else { "False" };
            let before = old["conditions"].as_array().and_then(|list| list.iter().find(|c| c["type"] == kind && c["status"] == status));
            let since = before.map_or_else(|| json!(heartbeat_time), |c| c["lastTransitionTime"].clone());
            json!({"type": kind, "status": status, "reason": reason, "message": message, "lastHeartbeatTime": heartbeat_time, "lastTransitionTime": since})
        })
        .collect()
}

fn format_whole_seconds(now: Timestamp) -> String {
    Timestamp::from_second(now.as_second()).unwrap_or(now).to_string()
}

fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Returns the Node object to register.
pub fn node_object(config: &AgentConfig) -> Value {
    let mut labels = BTreeMap::from([
        ("kubernetes.io/hostname".to_owned(), config.node_name.clone()),
        ("kubernetes.io/os".to_owned(), "linux".to_owned()),
        ("kubernetes.io/arch".to_owned(), arch().to_owned()),
        ("beta.kubernetes.io/os".to_owned(), "linux".to_owned()),
        ("beta.kubernetes.io/arch".to_owned(), arch().to_owned()),
    ]);
    if in_user_namespace() {
        labels.insert(ROOTLESS_LABEL.to_owned(), "true".to_owned());
    }
    labels.extend(config.labels.clone());
    let mut spec = serde_json::Map::new();
    if !config.taints.is_empty() {
        spec.insert(
            "taints".to_owned(),
            serde_json::to_value(&config.taints).unwrap_or_default(),
        );
    }
    if let Some(id) = &config.provider_id {
        spec.insert("providerID".to_owned(), json!(id));
    }
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": config.node_name, "labels": labels}, "spec": spec})
}

/// Returns the complete status of the Node.
pub fn status(
    config: &AgentConfig,
    machine: &Machine,
    health: Health,
    images: Vec<Value>,
    old: &Value,
    now: Timestamp,
) -> Value {
    let capacity = capacity(config, machine);
    json!({
        "capacity": capacity, "allocatable": allocatable(config, machine),
        "addresses": addresses::patch(&[config.node_ip.into()], &config.node_name, &Value::Null),
        "conditions": conditions(health, old, now),
        "daemonEndpoints": {"kubeletEndpoint": {"Port": config.streaming_address.port()}},
        "images": images,
        "nodeInfo": {
            "architecture": arch(), "operatingSystem": "linux", "bootID": machine.boot_id, "machineID": machine.machine_id,
            "systemUUID": if machine.system_uuid.is_empty() { &machine.machine_id } else { &machine.system_uuid },
            "kernelVersion": machine.kernel, "osImage": machine.os_image, "containerRuntimeVersion": AgentConfig::runtime_version(),
            "kubeletVersion": config.version, "kubeProxyVersion": config.version,
        },
    })
}

/// Registers the node and returns the stored object. Retries until a master responds.
pub async fn register(config: &AgentConfig) -> Value {
    register_observed(config, json!({}), |_failure| {}).await
}

/// Like [`register`], with annotations for a new Node. Calls `observe` after each attempt, with its error if it failed.
pub(crate) async fn register_observed(
    config: &AgentConfig,
    annotations: Value,
    observe: impl Fn(Option<&Error>),
) -> Value {
    let mut object = node_object(config);
    object["metadata"]["annotations"] = annotations;
    let mut pause = std::time::Duration::from_millis(100);
    loop {
        let created: Result<Value, Error> =
            match config.client.get(&format!("/api/v1/nodes/{}", config.node_name)).await {
                Err(error) if error.is_not_found() => config.client.create("/api/v1/nodes", &object).await,
                other => other,
            };
        observe(created.as_ref().err());
        match created {
            Ok(node) => {
                let keys = unapplied_keys(config, &node).join(",");
                if !keys.is_empty() {
                    tracing::warn!(
                        keys,
                        "Ignored labels or taints because the Node exists; set them with kubectl"
                    );
                }
                return node;
            }
            Err(error) => tracing::warn!(node = config.node_name, %error, "Could not register the node yet"),
        }
        // Nothing signals that a master is reachable again, so this has to poll.
        tokio::time::sleep(pause).await;
        pause = backoff::doubled(pause, std::time::Duration::from_secs(2));
    }
}

/// Returns the keys of the configured labels and taints that the stored Node lacks.
fn unapplied_keys<'a>(config: &'a AgentConfig, node: &Value) -> Vec<&'a str> {
    let (labels, taints) = (&node["metadata"]["labels"], node["spec"]["taints"].as_array());
    let labels = config.labels.iter().filter(|(key, value)| labels[*key] != **value);
    let taints = config.taints.iter().filter(|taint| {
        !taints
            .into_iter()
            .flatten()
            .any(|stored| stored["key"] == taint.key && stored["effect"] == taint.effect)
    });
    labels
        .map(|(key, _)| key.as_str())
        .chain(taints.map(|taint| taint.key.as_str()))
        .collect()
}

/// Returns the value of the stored Node's `Ready` condition. Returns `None` if it is missing or `Unknown`, which a
/// master sets when the node's heartbeats stop.
pub(crate) fn ready_condition(node: &Node) -> Option<bool> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    match conditions
        .iter()
        .find(|condition| condition.type_ == "Ready")?
        .status
        .as_str()
    {
        "True" => Some(true),
        "False" => Some(false),
        _ => None,
    }
}

/// Writes the status at the start, then whenever it changes locally or another client has overwritten it, and at least
/// every 5 minutes. Registers the node again if it has been deleted.
pub async fn sync_status(context: Arc<NodeContext>) {
    let mut node_changes = context.nodes.changes();
    let mut network = context.network.clone();
    let mut device_changes = context.devices.changed.subscribe();
    let mut ticks = tokio::time::interval(std::time::Duration::from_secs(10));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut written: Option<(Value, Timestamp)> = None;
    let (mut problem_changes, mut next_report) = (context.problems.subscribe(), None);
    // After a restart the Node is still Ready. A status from before the pod network is up would briefly change that.
    tokio::select! {
        _ = network.wait_for(Option::is_some) => {}
        Ok(()) = problem_changes.changed() => {}
        () = tokio::time::sleep(FIRST_STATUS_DELAY_MAX) => {}
    }
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            Ok(()) = problem_changes.changed() => {}
            Some(()) = OptionFuture::from(next_report.map(tokio::time::sleep_until)) => {}
            Ok(()) = node_changes.changed() => {}
            Ok(()) = device_changes.changed() => {}
            changed = network.changed() => {
                if changed.is_err() {
                    ticks.tick().await;
                }
            }
        }
        let (now, instant) = (clock::now(), Instant::now());
        let reported = context.problems.reported(instant);
        next_report = context.problems.next_report(instant);
        let has_network = pod_network::is_current(&context);
        let ready = conditions::ready(&reported, has_network).is_true;
        let config = &context.config;
        let is_overwritten = match context.nodes.get("", &config.node_name) {
            Some(node) => ready_condition(&node) != Some(ready),
            None => *node_changes.borrow() > 0,
        };
        let (node, store) = (Arc::clone(&context), context.images.store().clone());
        let read_health = move || node_health(&node, &read_memory_and_disk(&node.config.data_dir), has_network);
        let data_dir = config.data_dir.clone();
        let readings = task::spawn_blocking(move || (read_health(), images(&store), disk::check(&data_dir))).await;
        let Ok((health, images, disk)) = readings else {
            continue;
        };
        context.problems.record(Problem::DiskFailed, &disk);
        let devices = context.devices.amounts();
        let all_conditions = all_conditions(health, &reported);
        let fingerprint = json!([devices, format!("{all_conditions:?}"), images]);
        let due = is_overwritten
            || written
                .as_ref()
                .is_none_or(|(old, at)| *old != fingerprint || now.duration_since(*at).abs().as_secs() >= 300);
        if !due {
            continue;
        }
        let data_dir = config.data_dir.clone();
        let Ok(machine) = task::spawn_blocking(move || read_machine(&data_dir)).await else {
            continue;
        };
        let path = format!("/api/v1/nodes/{}", config.node_name);
        let old: Value = match config.client.get(&path).await {
            Ok(node) => node,
            Err(error) if error.is_not_found() => {
                tracing::warn!(node = config.node_name, "Found the Node deleted, registering it again");
                register_observed(config, support::annotations(&context).await, |_failure| {}).await
            }
            Err(error) => {
                tracing::debug!(%error, "Could not read the node");
                continue;
            }
        };
        let mut body = json!({"status": status(config, &machine, health, images, &old["status"], now)});
        body["status"]["conditions"] = with_times(all_conditions, &old["status"], now).into();
        body["status"]["addresses"] = addresses::patch(&context.addressing.node_ips, &config.node_name, &old["status"]);
        for (name, capacity, allocatable) in devices {
            body["status"]["capacity"][&name] = capacity.to_string().into();
            body["status"]["allocatable"][&name] = allocatable.to_string().into();
        }
        body["status"]["runtimeHandlers"] = runtime_handlers(context.runtime.features(), &machine.kernel);
        match config
            .client
            .patch::<Value>(&format!("{path}/status"), PatchKind::Strategic, &body)
            .await
        {
            Ok(_) => written = Some((fingerprint, now)),
            Err(error) => tracing::warn!(node = config.node_name, %error, "Could not write the node's status"),
        }
    }
}

fn images(store: &trierarch_images::Store) -> Vec<Value> {
    let mut list: Vec<_> = store.list().unwrap_or_default();
    list.sort_by_key(|image| std::cmp::Reverse(image.size_bytes));
    list.iter()
        .take(IMAGES_MAX)
        .map(|image| json!({"names": image.all_names(), "sizeBytes": image.size_bytes}))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_depends_on_available_resources() {
        let machine = Machine {
            disk_bytes: 100,
            disk_free_bytes: 5,
            memory_available_bytes: 1 << 30,
            ..Machine::default()
        };
        assert_eq!(
            health(&machine, true),
            Health {
                network_ready: true,
                memory_pressure: false,
                disk_pressure: true
            }
        );
        let large = |disk_free_bytes| {
            health(
                &Machine {
                    disk_bytes: 1 << 40,
                    disk_free_bytes,
                    ..Machine::default()
                },
                true,
            )
            .disk_pressure
        };
        assert!(!large(20 << 30) && large(1 << 30));
    }

    #[test]
    fn pods_above_the_allocatable_memory_are_pressure() {
        let machine = Machine {
            memory_available_bytes: 1 << 30,
            ..Machine::default()
        };
        let is_low = |reserves: &Reserves, mib: i64| is_low_on_memory(reserves, &machine, 1000 << 20, || mib << 20);
        let mut reserves = Reserves::default();
        assert!(!is_low(&reserves, 990));
        reserves.system.insert("memory".into(), Quantity("400Mi".into()));
        assert!(!is_low(&reserves, 500) && is_low(&reserves, 501));
    }

    #[test]
    fn an_unknown_ready_condition_is_neither_true_nor_false() {
        let check = |status: &str, expected| {
            let node = json!({"metadata": {}, "status": {"conditions": [{"type": "DiskPressure", "status": "False"}, {"type": "Ready", "status": status}]}});
            assert_eq!(
                ready_condition(&serde_json::from_value(node).unwrap()),
                expected,
                "{status}"
            );
        };
        check("True", Some(true));
        check("False", Some(false));
        check("Unknown", None);
        assert_eq!(ready_condition(&Node::default()), None, "it was registered just now");
    }

    #[test]
    fn conditions_keep_their_transition_times() {
        let now = Timestamp::from_second(5_000).unwrap();
        let healthy = Health {
            network_ready: true,
            memory_pressure: false,
            disk_pressure: false,
        };
        let old = json!({"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"},
            {"type": "DiskPressure", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}]});
        let found = conditions(healthy, &old, now);
        assert_eq!(
            found.iter().map(|c| c["type"].as_str().unwrap()).collect::<Vec<_>>(),
            ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"]
        );
        assert_eq!(
            (&found[3]["lastTransitionTime"], &found[1]["lastTransitionTime"]),
            (&json!("2020-01-01T00:00:00Z"), &json!("1970-01-01T01:23:20Z"))
        );
        let unready = conditions(
            Health {
                network_ready: false,
                ..healthy
            },
            &old,
            now,
        );
        assert_eq!(
            (&unready[3]["status"], &unready[3]["reason"]),
            (&json!("False"), &json!("KubeletNotReady"))
        );
    }

    #[test]
    fn every_problem_can_be_read_from_the_conditions() {
        for problem in trierarch_api::node_problems::Problem::ALL {
            let reported = Reported {
                details: [(*problem, "why".to_owned())].into(),
                pod_network_error: None,
            };
            let all = all_conditions(health(&Machine::default(), true), &reported);
            let node = json!({"status": {"conditions": with_times(all, &Value::Null, Timestamp::UNIX_EPOCH)}});
            let message = format!("the node {}: why", problem.summary());
            let read = Vec::from_iter(trierarch_api::node_problems::reported(&node));
            assert_eq!(read, [(*problem, message.as_str())]);
        }
    }

    #[test]
    fn a_failed_measurement_is_not_pressure() {
        let reserves = Reserves::default();
        let exhausted = Machine {
            memory_bytes: 1 << 30,
            disk_bytes: 1 << 30,
            ..Machine::default()
        };

        for (machine, is_low) in [(Machine::default(), false), (exhausted, true)] {
            assert_eq!(is_low_on_memory(&reserves, &machine, 1 << 30, || 0), is_low);
            assert_eq!(is_low_on_disk(&reserves, &machine), is_low);
        }
    }
}

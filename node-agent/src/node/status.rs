//! Computes the Node object and its status.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Value, json};
use trierarch_runtime::privileges::in_user_namespace;

pub(crate) use super::host::read_memory_and_disk;
pub use super::host::{Machine, ordinary_memory_bytes, pids_max, read_machine};
use super::problems::Reported;
use super::problems::conditions::{self, Condition};
use super::reserves::Reserves;
use super::{addresses, huge_pages};
use crate::config::AgentConfig;
use crate::context::NodeContext;
pub use crate::deprecated::node_status::*;
use crate::pod::quantity::ResourceList;
use crate::pod::usage::Usage;

/// The label of a node whose agent runs in a user namespace.
const ROOTLESS_LABEL: &str = trierarch_api::annotations::ROOTLESS_LABEL;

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
pub(super) fn all_conditions(health: Health, reported: &Reported) -> Vec<Condition> {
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

pub(super) fn with_times(all: impl IntoIterator<Item = Condition>, old: &Value, now: Timestamp) -> Vec<Value> {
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

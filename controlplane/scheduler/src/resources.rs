//! Amounts of resources as plain numbers.

use std::collections::BTreeMap;

use serde_json::Value;
use trierarch_api::pod_resources::{Side, Sum, amounts, containers, quantity};
use trierarch_api::quantity::{Format, Quantity};

/// The request that is assumed for scoring if a container has none.
const DEFAULT_CPU_MILLIS: i64 = 100;
const DEFAULT_MEMORY_BYTES: i64 = 200 * 1024 * 1024;

/// An amount of each resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    pub cpu_millis: i64,
    pub memory_bytes: i64,
    /// Ephemeral storage.
    pub storage_bytes: i64,
    /// The number of pods.
    pub pods: i64,
    /// Huge pages and extended resources, by name. Usually empty.
    pub others: BTreeMap<String, i64>,
}

impl Resources {
    /// Reads a `ResourceList`.
    pub fn of(list: &Value) -> Self {
        let mut resources = Self::default();
        for (name, quantity) in amounts(list) {
            match name {
                "cpu" => resources.cpu_millis = quantity.millis(),
                "memory" => resources.memory_bytes = quantity.units(),
                "ephemeral-storage" => resources.storage_bytes = quantity.units(),
                "pods" => resources.pods = quantity.units(),
                _ => {
                    resources.others.insert(name.to_owned(), quantity.units());
                }
            }
        }
        resources
    }

    /// Adds the amounts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.cpu_millis += other.cpu_millis;
        self.memory_bytes += other.memory_bytes;
        self.storage_bytes += other.storage_bytes;
        self.pods += other.pods;
        for (name, amount) in &other.others {
            *self.others.entry(name.clone()).or_default() += amount;
        }
    }

    /// Subtracts the amounts of `other`.
    pub fn remove(&mut self, other: &Self) {
        self.cpu_millis -= other.cpu_millis;
        self.memory_bytes -= other.memory_bytes;
        self.storage_bytes -= other.storage_bytes;
        self.pods -= other.pods;
        for (name, amount) in &other.others {
            *self.others.entry(name.clone()).or_default() -= amount;
        }
    }
}

/// The sums of a pod's requests. The common resources have their own fields, so that most pods need no allocation.
#[derive(Default)]
struct Sums<'a> {
    cpu: Sum,
    memory: Sum,
    storage: Sum,
    others: BTreeMap<&'a str, Sum>,
}

impl<'a> Sums<'a> {
    fn of_resource(&mut self, name: &'a str) -> &mut Sum {
        match name {
            "cpu" => &mut self.cpu,
            "memory" => &mut self.memory,
            "ephemeral-storage" => &mut self.storage,
            _ => self.others.entry(name).or_default(),
        }
    }
}

/// Returns a pod's total requests, and the CPU millicores and memory bytes that are used for scoring.
pub fn pod_request(spec: &Value) -> (Resources, (i64, i64)) {
    let mut sums = Sums::default();
    let mut scored_cpu = Sum::default();
    let mut scored_memory = Sum::default();
    for (role, container) in containers(spec) {
        let mut cpu = Quantity::from_millis(DEFAULT_CPU_MILLIS);
        let mut memory = Quantity::from_units(DEFAULT_MEMORY_BYTES, Format::BinarySi);
        for (name, amount) in amounts(&container["resources"]["requests"]) {
            sums.of_resource(name).count(role, amount);
            match name {
                "cpu" => cpu = amount,
                "memory" => memory = amount,
                _ => {}
            }
        }
        scored_cpu.count(role, cpu);
        scored_memory.count(role, memory);
    }
    let pod_level = &spec["resources"]["requests"];
    let overhead = &spec["overhead"];
    // These can name a resource that no container requests.
    for (name, _) in amounts(pod_level).chain(amounts(overhead)) {
        sums.of_resource(name);
    }
    let total =
        |sum: &Sum, name: &str| sum.of_pod(Side::Requests, quantity(&pod_level[name]), quantity(&overhead[name]));
    let others = sums.others.iter();
    let request = Resources {
        cpu_millis: total(&sums.cpu, "cpu").millis(),
        memory_bytes: total(&sums.memory, "memory").units(),
        storage_bytes: total(&sums.storage, "ephemeral-storage").units(),
        pods: 1,
        others: others
            .map(|(name, sum)| ((*name).to_owned(), total(sum, name).units()))
            .collect(),
    };
    let scored = (
        total(&scored_cpu, "cpu").millis(),
        total(&scored_memory, "memory").units(),
    );
    (request, scored)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn init_containers_and_sidecars_count_as_they_run() {
        let container = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu}}});
        let mut sidecar = container("100m");
        sidecar["restartPolicy"] = json!("Always");
        let spec = json!({"containers": [container("200m"), container("300m")], "initContainers": [sidecar, container("700m")],
            "overhead": {"cpu": "50m"}});
        assert_eq!(pod_request(&spec).0.cpu_millis, 850);
        let small = json!({"containers": [container("200m")]});
        assert_eq!(
            pod_request(&small).0,
            Resources {
                cpu_millis: 200,
                pods: 1,
                ..Resources::default()
            }
        );
        assert_eq!(pod_request(&small).1, (200, 200 * 1024 * 1024));
    }

    #[test]
    fn pod_level_huge_pages_are_requested() {
        let spec = json!({"containers": [{}], "resources": {"requests": {"cpu": "1", "hugepages-2Mi": "4Mi"}}});
        let (request, scored) = pod_request(&spec);
        assert_eq!(request.others, BTreeMap::from([("hugepages-2Mi".to_owned(), 4 << 20)]));
        assert_eq!((request.cpu_millis, scored), (1000, (1000, DEFAULT_MEMORY_BYTES)));
    }
}

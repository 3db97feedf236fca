//! Computes a pod's total requests and limits, and identifies sidecars.
//!
//! [`Sum`] holds the rule. The functions below it apply the rule to a pod spec in JSON, and code that has a pod in
//! another form fills a `Sum` itself. The totals come from the spec alone, also while a resize is in progress.
//!
//! `Spec:` KEP-753 (sidecars), KEP-2837 (pod-level resources) and KEP-688 (overhead).

use std::collections::BTreeMap;

use serde_json::Value;

use crate::values::json::items;
use crate::values::quantity::Quantity;

/// Selects the requests or the limits of a container or a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Side {
    Requests,
    Limits,
}

impl Side {
    /// Returns the name of the field in `resources`.
    pub fn field(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Limits => "limits",
        }
    }
}

/// When a container runs, in relation to the other containers of its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// An init container that exits before the next container starts.
    Init,
    /// An init container that keeps running beside all containers that start after it.
    Sidecar,
    /// A member of `containers`.
    Regular,
}

impl Role {
    /// Returns the role of an init container with this `restartPolicy`.
    pub fn of_init_container(restart_policy: Option<&str>) -> Self {
        if restart_policy == Some("Always") {
            Self::Sidecar
        } else {
            Self::Init
        }
    }
}

/// Adds up one resource over the containers of a pod.
#[derive(Clone, Copy, Debug)]
pub struct Sum {
    regular: Quantity,
    sidecars: Quantity,
    /// The greatest amount that is in use while an init container runs.
    init_peak: Quantity,
}

impl Default for Sum {
    fn default() -> Self {
        Self {
            regular: Quantity::ZERO,
            sidecars: Quantity::ZERO,
            init_peak: Quantity::ZERO,
        }
    }
}

impl Sum {
    /// Counts the amount of one container. Init containers must be counted in the order in which they start.
    pub fn count(&mut self, role: Role, amount: Quantity) {
        match role {
            Role::Regular => self.regular = self.regular.plus(amount),
            Role::Sidecar => self.sidecars = self.sidecars.plus(amount),
            Role::Init => self.init_peak = greater(self.init_peak, amount.plus(self.sidecars)),
        }
    }

    /// Returns the greatest amount that the containers use at one time.
    pub fn of_containers(&self) -> Quantity {
        greater(self.regular.plus(self.sidecars), self.init_peak)
    }

    /// Returns the pod's total. An amount in `spec.resources` replaces that of the containers. The overhead is added,
    /// except to a limit of zero, which means that there is no limit.
    pub fn of_pod(&self, side: Side, pod_level: Option<Quantity>, overhead: Option<Quantity>) -> Quantity {
        let total = pod_level.unwrap_or_else(|| self.of_containers());
        match overhead {
            Some(overhead) if side == Side::Requests || !total.is_zero() => total.plus(overhead),
            _ => total,
        }
    }

    /// Like [`Sum::of_pod`], with the pod-level amount and the overhead of the resource `name` in a pod spec.
    fn of_spec(&self, spec: &Value, side: Side, name: &str) -> Quantity {
        self.of_pod(
            side,
            quantity(&spec["resources"][side.field()][name]),
            quantity(&spec["overhead"][name]),
        )
    }
}

/// Returns the greater quantity. Of two equal quantities it returns the first, whose notation Kubernetes keeps.
fn greater(first: Quantity, second: Quantity) -> Quantity {
    if second > first { second } else { first }
}

/// Returns whether an init container is a sidecar.
pub fn is_sidecar(init_container: &Value) -> bool {
    init_role(init_container) == Role::Sidecar
}

fn init_role(init_container: &Value) -> Role {
    Role::of_init_container(init_container["restartPolicy"].as_str())
}

/// Iterates over the init containers and then the regular containers of a pod spec.
pub fn containers(spec: &Value) -> impl Iterator<Item = (Role, &Value)> {
    let init = items(spec, "initContainers").map(|container| (init_role(container), container));
    init.chain(items(spec, "containers").map(|container| (Role::Regular, container)))
}

/// Iterates over the valid amounts of a `ResourceList`.
pub fn amounts(list: &Value) -> impl Iterator<Item = (&str, Quantity)> {
    let entries = list.as_object().into_iter().flatten();
    entries.filter_map(|(name, amount)| Some((name.as_str(), quantity(amount)?)))
}

/// Reads one amount of a `ResourceList`. Returns `None` if it is missing or invalid.
pub fn quantity(amount: &Value) -> Option<Quantity> {
    match amount {
        Value::String(text) => text.parse().ok(),
        Value::Number(number) => number.to_string().parse().ok(),
        _ => None,
    }
}

/// Returns a pod's total request or limit for one resource.
pub fn total(spec: &Value, side: Side, name: &str) -> Quantity {
    let mut sum = Sum::default();
    for (role, container) in containers(spec) {
        if let Some(amount) = quantity(&container["resources"][side.field()][name]) {
            sum.count(role, amount);
        }
    }
    sum.of_spec(spec, side, name)
}

/// Returns a pod's total requests or limits, for every resource that has one.
pub(crate) fn totals(spec: &Value, side: Side) -> BTreeMap<String, Quantity> {
    let mut sums = pod_sums(spec, side);
    if side == Side::Requests {
        for (name, _) in amounts(&spec["overhead"]) {
            sums.entry(name).or_default();
        }
    }
    let total = |(name, sum): (&str, Sum)| (name.to_owned(), sum.of_spec(spec, side, name));
    sums.into_iter().map(total).collect()
}

/// Like [`totals`], but leaves out the overhead, which a LimitRange does not restrict.
pub(crate) fn totals_without_overhead(spec: &Value, side: Side) -> BTreeMap<String, Quantity> {
    let pod_level = &spec["resources"][side.field()];
    let total = |(name, sum): (&str, Sum)| (name.to_owned(), sum.of_pod(side, quantity(&pod_level[name]), None));
    pod_sums(spec, side).into_iter().map(total).collect()
}

/// Returns the total requests or limits of the containers alone.
pub(crate) fn container_totals(spec: &Value, side: Side) -> BTreeMap<String, Quantity> {
    let total = |(name, sum): (&str, Sum)| (name.to_owned(), sum.of_containers());
    container_sums(spec, side).into_iter().map(total).collect()
}

/// Returns a sum for each resource that a container or the pod itself names.
fn pod_sums(spec: &Value, side: Side) -> BTreeMap<&str, Sum> {
    let mut sums = container_sums(spec, side);
    for (name, _) in amounts(&spec["resources"][side.field()]) {
        sums.entry(name).or_default();
    }
    sums
}

fn container_sums(spec: &Value, side: Side) -> BTreeMap<&str, Sum> {
    let mut sums: BTreeMap<&str, Sum> = BTreeMap::new();
    for (role, container) in containers(spec) {
        for (name, amount) in amounts(&container["resources"][side.field()]) {
            sums.entry(name).or_default().count(role, amount);
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn container(memory: &str) -> Value {
        json!({"resources": {"requests": {"memory": memory}, "limits": {"memory": memory}}})
    }

    fn sidecar(memory: &str) -> Value {
        let mut container = container(memory);
        container["restartPolicy"] = json!("Always");
        container
    }

    /// Checks the total request and the total limit for memory.
    #[track_caller]
    fn check(spec: &Value, expected: [&str; 2]) {
        for (side, expected) in [Side::Requests, Side::Limits].into_iter().zip(expected) {
            assert_eq!(total(spec, side, "memory").to_string(), expected, "{side:?}");
            let listed = totals(spec, side).remove("memory").unwrap_or(Quantity::ZERO);
            assert_eq!(listed.to_string(), expected, "{side:?}");
        }
    }

    #[test]
    fn an_init_container_runs_beside_the_sidecars_before_it() {
        let spec = |init: Value| json!({"initContainers": init, "containers": [container("1Mi"), container("2Mi")]});
        check(&spec(json!([])), ["3Mi"; 2]);
        check(&spec(json!([container("5Mi"), container("4Mi")])), ["5Mi"; 2]);
        check(&spec(json!([sidecar("4Mi"), container("5Mi")])), ["9Mi"; 2]);
        check(&spec(json!([container("5Mi"), sidecar("4Mi")])), ["7Mi"; 2]);
    }

    #[test]
    fn pod_level_amounts_replace_those_of_the_containers() {
        let spec = json!({"containers": [container("1Mi")], "resources": {"limits": {"memory": "8Mi"}}});
        check(&spec, ["1Mi", "8Mi"]);
        assert_eq!(container_totals(&spec, Side::Limits)["memory"].to_string(), "1Mi");
        let spec = json!({"containers": [{}], "resources": {"requests": {"memory": "2Mi"}}});
        check(&spec, ["2Mi", "0"]);
    }

    #[test]
    fn overhead_does_not_create_a_limit() {
        let spec = |container: Value| json!({"containers": [container], "overhead": {"memory": "1Mi"}});
        check(&spec(container("2Mi")), ["3Mi"; 2]);
        check(&spec(container("0")), ["1Mi", "0"]);
        check(&spec(json!({})), ["1Mi", "0"]);
        assert!(totals(&spec(json!({})), Side::Limits).is_empty());
        let without = totals_without_overhead(&spec(container("2Mi")), Side::Requests);
        assert_eq!(without["memory"].to_string(), "2Mi");
    }

    #[test]
    fn equal_amounts_keep_the_notation_of_the_regular_containers() {
        let spec = json!({"initContainers": [container("1048576")], "containers": [container("1Mi")]});
        check(&spec, ["1Mi"; 2]);
    }
}

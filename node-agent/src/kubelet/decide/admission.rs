//! Decides whether the node admits a pod that was bound to it. A client that sets `spec.nodeName` itself bypasses the
//! scheduler. Rejections use the kubelet's wording, and the first reason wins (`Spec:` Kubernetes "Assigning Pods to
//! Nodes", nodeName).

use k8s_openapi::api::core::v1::{ContainerPort, Node, Pod, PodSpec, Taint, Toleration};
use trierarch_api::placement;

use super::app_armor;
use super::restart::is_sidecar;
pub use crate::deprecated::kubelet_admission::*;
use crate::kubelet::spec::{huge_pages, resources};
use crate::pod::node_selector::{labels, selects};
use crate::pod::observed::PodFailure;
use crate::pod::origin::is_static;
use crate::pod::quantity::{ResourceList, get_millis};

/// Sysctls that change nothing outside the pod.
const SAFE_SYSCTLS: &[&str] = &[
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_wmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_notsent_lowat",
];

/// The node's resources and the pods that already use them.
pub struct NodeAllocation<'a> {
    /// The stored Node. `None` for a short time after its registration.
    pub node: Option<&'a Node>,
    /// The node's allocatable resources.
    pub allocatable: &'a ResourceList,
    /// The admitted pods that have not terminated.
    pub pods: &'a [&'a Pod],
}

/// Returns the reason for rejecting a pod, or `None` if the node admits it.
pub(crate) fn refusal_on_host(pod: &Pod, allocation: &NodeAllocation<'_>, has_app_armor: bool) -> Option<PodFailure> {
    let spec = pod.spec.as_ref()?;
    // A static pod cannot run elsewhere, so the requests of other pods do not keep it out.
    let competing = NodeAllocation {
        pods: if is_static(pod) { &[] } else { allocation.pods },
        ..*allocation
    };
    let (reason, message) = forbidden_sysctl(spec)
        .or_else(|| other_operating_system(pod, spec))
        .or_else(|| insufficient_resource(spec, &competing))
        .or_else(|| node_mismatch(spec, allocation.node?))
        .or_else(|| port_conflict(spec, allocation.pods))
        .or_else(|| untolerated_taint(spec, allocation.node?))
        .or_else(|| app_armor::rejection(pod, has_app_armor))?;
    Some(PodFailure {
        reason,
        message,
        rejected: true,
        ..PodFailure::default()
    })
}

type Rejection = (String, String);

fn other_operating_system(pod: &Pod, spec: &PodSpec) -> Option<Rejection> {
    let label = pod
        .metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get("kubernetes.io/os"));
    let (reason, what) = if label.is_some_and(|name| name != "linux") {
        (
            "PodOSSelectorNodeLabelDoesNotMatch",
            "the `kubernetes.io/os` label doesn't match node label",
        )
    } else if spec.os.as_ref()?.name != "linux" {
        ("PodOSNotSupported", "the OS field doesn't match node OS")
    } else {
        return None;
    };
    Some((reason.to_owned(), format!("Failed to admit pod as {what}")))
}

fn forbidden_sysctl(spec: &PodSpec) -> Option<Rejection> {
    let sysctls = spec.security_context.as_ref()?.sysctls.as_ref()?;
    let forbidden = sysctls
        .iter()
        .find(|sysctl| !SAFE_SYSCTLS.contains(&sysctl.name.replace('/', ".").as_str()))?;
    Some((
        "SysctlForbidden".to_owned(),
        format!("forbidden sysctl: {:?} not allowlisted", forbidden.name),
    ))
}

/// Returns the first insufficient resource. Checks the pod count first, then the requests. CPU is reported in
/// millicores.
fn insufficient_resource(spec: &PodSpec, allocation: &NodeAllocation<'_>) -> Option<Rejection> {
    let check_resource = |name: &str, requested: i64, used: i64, capacity: i64| {
        let message = format!(
            "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
        );
        (requested > 0 && requested > capacity - used).then(|| (format!("OutOf{name}"), message))
    };
    let capacity = |name: &str| get_millis(Some(allocation.allocatable), name).unwrap_or(0);
    let used = i64::try_from(allocation.pods.len()).unwrap_or(i64::MAX);
    check_resource("pods", 1, used, capacity("pods") / 1000).or_else(|| {
        ["cpu", "memory", "ephemeral-storage"]
            .into_iter()
            .chain(huge_pages::requested(spec))
            .find_map(|name| {
                let unit = if name == "cpu" { 1 } else { 1000 };
                let requested = resources::request_millis(spec, name) / unit;
                let used = allocation
                    .pods
                    .iter()
                    .filter_map(|pod| pod.spec.as_ref())
                    .map(|spec| resources::request_millis(spec, name) / unit)
                    .sum();
                check_resource(name, requested, used, capacity(name) / unit)
            })
    })
}

fn predicate_failure(predicate: &str, why: &str) -> Rejection {
    (predicate.to_owned(), format!("Predicate {predicate} failed: {why}"))
}

fn node_mismatch(spec: &PodSpec, node: &Node) -> Option<Rejection> {
    let wanted = spec.node_selector.iter().flatten();
    let selected = placement::has_labels(wanted.map(|(key, value)| (key.as_str(), value.as_str())), labels(node));
    let affinity = spec
        .affinity
        .as_ref()
        .and_then(|affinity| affinity.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    let fits = selected && required.is_none_or(|required| selects(required, node));
    (!fits).then(|| predicate_failure("NodeAffinity", "node(s) didn't match Pod's node affinity/selector"))
}

/// Returns the container ports that request a host port.
fn host_ports(spec: &PodSpec) -> impl Iterator<Item = &ContainerPort> {
    let sidecars = spec
        .init_containers
        .iter()
        .flatten()
        .filter(|container| is_sidecar(container));
    let ports = spec
        .containers
        .iter()
        .chain(sidecars)
        .flat_map(|container| container.ports.iter().flatten());
    ports.filter(|port| port.host_port.is_some_and(|number| number > 0))
}

fn port_conflict(spec: &PodSpec, pods: &[&Pod]) -> Option<Rejection> {
    let address = |port: &ContainerPort| port.host_ip.clone().filter(|ip| !ip.is_empty() && ip != "0.0.0.0");
    let protocol = |port: &ContainerPort| port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
    let conflicts = |wanted: &ContainerPort, taken: &ContainerPort| {
        let (wanted_ip, taken_ip) = (address(wanted), address(taken));
        wanted.host_port == taken.host_port
            && protocol(wanted) == protocol(taken)
            && (wanted_ip.is_none() || taken_ip.is_none() || wanted_ip == taken_ip)
    };
    let taken = || pods.iter().filter_map(|pod| pod.spec.as_ref()).flat_map(host_ports);
    let clashes = host_ports(spec).any(|wanted| taken().any(|taken| conflicts(wanted, taken)));
    clashes.then(|| {
        predicate_failure(
            "NodePorts",
            "node(s) didn't have free ports for the requested pod ports",
        )
    })
}

fn untolerated_taint(spec: &PodSpec, node: &Node) -> Option<Rejection> {
    let taints = node.spec.as_ref()?.taints.as_ref()?;
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    let has_untolerated = taints
        .iter()
        .filter(|taint| taint.effect == "NoExecute")
        .any(|taint| !tolerations.iter().any(|toleration| tolerates(toleration, taint)));
    has_untolerated.then(|| predicate_failure("TaintToleration", "node(s) had taints that the pod didn't tolerate"))
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let [key, operator, value, effect] = [
        &toleration.key,
        &toleration.operator,
        &toleration.value,
        &toleration.effect,
    ]
    .map(|field| field.as_deref().unwrap_or_default());
    let taint_value = taint.value.as_deref().unwrap_or_default();
    placement::Toleration::new(key, operator, value, effect).tolerates(&taint.key, taint_value, &taint.effect)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).unwrap()
    }

    fn pod_with_requests(resources: Value) -> Pod {
        pod(json!({"containers": [{"name": "a", "resources": {"requests": resources}}]}))
    }

    fn pod_with_port(port: Value) -> Pod {
        pod(json!({"containers": [{"name": "a", "ports": [port]}]}))
    }

    fn check(pod: &Pod, others: &[&Pod], expected: Option<(&str, &str)>) {
        let node: Node = serde_json::from_value(json!({
            "metadata": {"name": "n1", "labels": {"disk": "ssd", "cores": "4"}},
            "spec": {"taints": [{"key": "gone", "effect": "NoExecute"}, {"key": "busy", "effect": "NoSchedule"}]},
        }))
        .unwrap();
        let amounts = [
            ("cpu", "2"),
            ("memory", "1Gi"),
            ("ephemeral-storage", "10Gi"),
            ("pods", "3"),
        ];
        let allocatable = amounts
            .map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())))
            .into();
        let mut tolerant = pod.clone();
        let spec = tolerant.spec.as_mut().unwrap();
        if spec.tolerations.is_none() {
            spec.tolerations = Some(vec![Toleration {
                operator: Some("Exists".to_owned()),
                ..Toleration::default()
            }]);
        }
        let allocation = NodeAllocation {
            node: Some(&node),
            allocatable: &allocatable,
            pods: others,
        };
        let found = refusal_on_host(&tolerant, &allocation, false).map(|failure| (failure.reason, failure.message));
        assert_eq!(
            found
                .as_ref()
                .map(|(reason, message)| (reason.as_str(), message.as_str())),
            expected
        );
    }

    #[test]
    fn only_linux_pods_are_admitted() {
        let for_system = |name: &str| pod(json!({"containers": [], "os": {"name": name}}));
        check(&for_system("linux"), &[], None);
        let message = "Failed to admit pod as the OS field doesn't match node OS";
        check(&for_system("windows"), &[], Some(("PodOSNotSupported", message)));
    }

    #[test]
    fn insufficient_resources_are_reported_with_amounts() {
        let small = pod_with_requests(json!({"cpu": "500m", "memory": "256Mi"}));
        check(&small, &[], None);
        check(&small, &[&small, &small], None);
        let full = "Node didn't have enough resource: pods, requested: 1, used: 3, capacity: 3";
        check(&small, &[&small, &small, &small], Some(("OutOfpods", full)));
        let cpu = "Node didn't have enough resource: cpu, requested: 1800, used: 500, capacity: 2000";
        check(
            &pod_with_requests(json!({"cpu": "1800m"})),
            &[&small],
            Some(("OutOfcpu", cpu)),
        );
        let memory =
            "Node didn't have enough resource: memory, requested: 1073741824, used: 268435456, capacity: 1073741824";
        check(
            &pod_with_requests(json!({"memory": "1Gi"})),
            &[&small],
            Some(("OutOfmemory", memory)),
        );
        check(
            &pod_with_requests(json!({})),
            &[&pod_with_requests(json!({"cpu": "2", "memory": "1Gi"}))],
            None,
        );
        // The requests of init containers count, too.
        let peak = pod(
            json!({"initContainers": [{"name": "i", "resources": {"requests": {"cpu": "3"}}}], "containers": [{"name": "a"}]}),
        );
        let cpu = "Node didn't have enough resource: cpu, requested: 3000, used: 0, capacity: 2000";
        check(&peak, &[], Some(("OutOfcpu", cpu)));
    }

    #[test]
    fn a_node_selector_or_affinity_mismatch_is_rejected() {
        let wrong = Some((
            "NodeAffinity",
            "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector",
        ));
        let selects = |labels: Value| pod(json!({"containers": [], "nodeSelector": labels}));
        check(&selects(json!({"disk": "ssd"})), &[], None);
        check(&selects(json!({"disk": "tape"})), &[], wrong);
        let requires = |term: Value| {
            let required = json!({"nodeSelectorTerms": [term]});
            pod(
                json!({"containers": [], "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}}),
            )
        };
        let label = |operator: &str, value: &str| {
            requires(json!({"matchExpressions": [{"key": "cores", "operator": operator, "values": [value]}]}))
        };
        check(&label("In", "4"), &[], None);
        check(&label("NotIn", "4"), &[], wrong);
        check(&label("Gt", "3"), &[], None);
        check(&label("Lt", "3"), &[], wrong);
        check(
            &requires(json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]})),
            &[],
            None,
        );
        check(
            &requires(json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n2"]}]})),
            &[],
            wrong,
        );
        check(&requires(json!({})), &[], wrong);
    }

    #[test]
    fn a_host_port_conflict_is_rejected() {
        let clash = Some((
            "NodePorts",
            "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports",
        ));
        let web = pod_with_port(json!({"containerPort": 80, "hostPort": 80}));
        check(&web, &[], None);
        check(&web, &[&web], clash);
        check(
            &web,
            &[&pod_with_port(
                json!({"containerPort": 80, "hostPort": 80, "protocol": "UDP"}),
            )],
            None,
        );
        let pod_on_ip = |ip: &str| pod_with_port(json!({"containerPort": 80, "hostPort": 80, "hostIP": ip}));
        check(&pod_on_ip("10.0.0.1"), &[&pod_on_ip("10.0.0.2")], None);
        check(&pod_on_ip("10.0.0.1"), &[&pod_on_ip("0.0.0.0")], clash);
        check(&pod_with_port(json!({"containerPort": 80})), &[&web], None);
    }

    #[test]
    fn only_no_execute_taints_reject_pods() {
        let tolerates = |tolerations: Value| pod(json!({"containers": [], "tolerations": tolerations}));
        let tainted = Some((
            "TaintToleration",
            "Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate",
        ));
        check(&tolerates(json!([])), &[], tainted);
        check(&tolerates(json!([{"key": "gone", "operator": "Exists"}])), &[], None);
        check(&tolerates(json!([{"key": "gone", "value": "else"}])), &[], tainted);
        check(
            &tolerates(json!([{"key": "gone", "operator": "Exists", "effect": "NoSchedule"}])),
            &[],
            tainted,
        );
    }

    #[test]
    fn an_unsafe_sysctl_is_rejected() {
        let pod_with_sysctl =
            |name: &str| pod(json!({"containers": [], "securityContext": {"sysctls": [{"name": name, "value": "1"}]}}));
        check(&pod_with_sysctl("kernel.shm_rmid_forced"), &[], None);
        check(
            &pod_with_sysctl("kernel.msgmax"),
            &[],
            Some(("SysctlForbidden", "forbidden sysctl: \"kernel.msgmax\" not allowlisted")),
        );
    }

    #[test]
    fn a_request_for_huge_pages_is_rejected() {
        let message = "Node didn't have enough resource: hugepages-2Mi, requested: 4194304, used: 0, capacity: 0";
        check(
            &pod_with_requests(json!({"hugepages-2Mi": "4Mi"})),
            &[],
            Some(("OutOfhugepages-2Mi", message)),
        );
    }
}

//! Resource use of the node's pods: `/stats/summary` and the Prometheus text of `/metrics` and `/metrics/resource`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::task::JoinError;
use trierarch_client::Reflector;
use trierarch_metrics::{Format, Scrape};
use trierarch_runtime::status::{DiskIo, UsageDetails};
use trierarch_runtime::{ContainerState, SandboxState, Stats};

use crate::clock;
use crate::metrics;
use crate::node::status::read_machine;
use crate::pod::usage::Usage;
use crate::storage::context::StorageContext;
pub use crate::streaming::series::resource_metrics;
use crate::task;

fn cpu_and_memory_json(stats: &Stats, now: &str) -> (Value, Value) {
    let cpu = json!({"time": now, "usageCoreNanoSeconds": stats.cpu_usage_ns});
    let mut memory = json!({"time": now, "usageBytes": stats.memory_usage_bytes,
        "workingSetBytes": stats.memory_working_set_bytes,
        "rssBytes": stats.memory_rss_bytes, "pageFaults": stats.memory_page_faults, "majorPageFaults": stats.memory_major_page_faults});
    if let Some(limit) = stats.memory_limit_bytes {
        memory["availableBytes"] = limit.saturating_sub(stats.memory_working_set_bytes).into();
    }
    (cpu, memory)
}

/// Returns the whole host's CPU and memory usage. `Spec:` proc_stat(5): times are in hundredths of a second, and the
/// fourth and fifth fields are idle time.
fn host_stats(machine: &crate::node::status::Machine) -> Stats {
    let text = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let busy: u64 = [1, 2, 3, 6, 7]
        .into_iter()
        .filter_map(|field| text.split_whitespace().nth(field)?.parse::<u64>().ok())
        .sum();
    let memory = machine.memory_bytes.abs_diff(machine.memory_available_bytes);
    Stats {
        cpu_usage_ns: busy * 10_000_000,
        memory_usage_bytes: memory,
        memory_working_set_bytes: memory,
        ..Stats::default()
    }
}

/// Returns the counters of the interface that has the node's IPv4 default route, or else of `eth0`.
fn node_network(is_detailed: bool) -> Option<Value> {
    let routes = std::fs::read_to_string("/proc/self/net/route").ok()?;
    let default = routes.lines().find_map(|line| {
        let (interface, rest) = line.split_once('\t')?;
        rest.starts_with("00000000").then_some(interface)
    });
    network_counters("self", default.unwrap_or("eth0"), is_detailed)
}

/// Returns an interface's counters in a process's network namespace. `Spec:` proc_net(5), `dev`.
fn network_counters(pid: &str, interface: &str, is_detailed: bool) -> Option<Value> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/net/dev")).ok()?;
    let fields = text
        .lines()
        .find_map(|line| line.trim_start().strip_prefix(interface)?.strip_prefix(':'))?;
    let count = |field| fields.split_whitespace().nth(field)?.parse::<u64>().ok();

    let mut counters = json!({"name": interface, "rxBytes": count(0)?, "rxErrors": count(2),
        "txBytes": count(8)?, "txErrors": count(10)});
    counters["interfaces"] = json!([counters]);
    counters["time"] = clock::now().to_string().into();
    if is_detailed {
        counters["rx"] = json!({"packets": count(1), "dropped": count(3)});
        counters["tx"] = json!({"packets": count(9), "dropped": count(11)});
    }
    Some(counters)
}

fn details_json(details: &UsageDetails, stats: &Stats) -> Value {
    let disk = |disk: &DiskIo| {
        json!({"device": device_path(&disk.device_number), "reads": disk.reads, "writes": disk.writes,
            "readBytes": disk.read_bytes, "writtenBytes": disk.written_bytes})
    };
    // As in cAdvisor, a container without a CPU limit has no throttling series.
    let cfs = (details.cpu_periods > 0).then(|| {
        json!({"periods": details.cpu_periods, "throttledPeriods": details.cpu_throttled_periods,
            "throttledNanoSeconds": details.cpu_throttled_ns})
    });
    json!({"cfs": cfs, "cacheBytes": details.memory_cache_bytes, "swapBytes": details.memory_swap_bytes,
        "cpuQuota": details.cpu_quota_us, "cpuPeriod": details.cpu_period_us, "cpuShares": details.cpu_shares,
        "memoryLimitBytes": stats.memory_limit_bytes.unwrap_or(0), "oomKills": details.oom_kills, "threads": stats.pids,
        "disks": details.disks.iter().map(disk).collect::<Value>()})
}

/// Returns the path of the block device with a number such as `8:0`, or the number if the device is gone.
fn device_path(number: &str) -> String {
    let target = std::fs::read_link(format!("/sys/dev/block/{number}")).unwrap_or_default();
    target
        .file_name()
        .map_or_else(|| number.to_owned(), |name| format!("/dev/{}", name.display()))
}

/// Returns the kubelet's summary of resource usage.
///
/// # Errors
/// Returns an error if the blocking task is cancelled because the agent is stopping.
pub async fn summary(context: &Arc<StorageContext>, pods: &Reflector<Pod>) -> Result<Value, JoinError> {
    summarize(context, pods, false).await
}

/// Returns the summary with the additional values that only `/metrics/cadvisor` needs.
pub(crate) async fn detailed_summary(context: &Arc<StorageContext>, pods: &Reflector<Pod>) -> Result<Value, JoinError> {
    summarize(context, pods, true).await
}

async fn summarize(
    context: &Arc<StorageContext>,
    pods: &Reflector<Pod>,
    is_detailed: bool,
) -> Result<Value, JoinError> {
    let (context, objects) = (Arc::clone(context), pods.objects());
    task::spawn_blocking(move || {
        let now = clock::now().to_string();
        let machine = read_machine(&context.config.data_dir);
        let containers = context.runtime.list_containers();
        let usage = Usage::read(&context.runtime);
        let mut pod_summaries = Vec::new();
        let sandboxes = context.runtime.list_sandboxes();
        for pod in objects.values() {
            let uid = pod.metadata.uid.clone().unwrap_or_default();
            let Some(sandbox) = sandboxes.iter().filter(|s| s.id.starts_with(&uid)).max_by_key(|s| s.created_at) else {
                continue;
            };
            let Some(stats) = usage.of_sandbox(&sandbox.id) else { continue };
            let (cpu, memory) = cpu_and_memory_json(&stats, &now);
            let container_summaries: Vec<Value> = containers
                .iter()
                .filter(|c| c.sandbox_id == sandbox.id && c.state == ContainerState::Running)
                .filter_map(|c| {
                    let stats = usage.of_container(&c.id)?;
                    let (cpu, memory) = cpu_and_memory_json(&stats, &now);
                    let started = c.started_at.map(|t| clock::timestamp(t).to_string());
                    let image = crate::pod::containers::find_container(pod.spec.as_ref()?, &c.spec.name)?.image;
                    let mut summary =
                        json!({"name": c.spec.name, "image": image, "startTime": started, "cpu": cpu, "memory": memory});
                    if is_detailed {
                        let details = context.runtime.container_usage_details(&c.id).ok()?;
                        summary["details"] = details_json(&details, &stats);
                        summary["runtimeId"] = json!(c.id);
                        summary["cgroup"] = json!(context.runtime.cgroup_path(&sandbox.id, Some(&c.id)));
                    }
                    Some(summary)
                })
                .collect();
            let network = containers
                .iter()
                .filter(|c| c.sandbox_id == sandbox.id && c.state == ContainerState::Running)
                .find_map(|c| network_counters(&c.pid?.to_string(), "eth0", is_detailed));
            let mut summary = json!({"network": network, "cpu": cpu, "memory": memory,
                "podRef": {"name": pod.metadata.name, "namespace": pod.metadata.namespace, "uid": uid},
                "process_stats": {"process_count": stats.pids},
                "startTime": clock::timestamp(sandbox.created_at).to_string(), "containers": container_summaries});
            if is_detailed {
                summary["runtimeId"] = json!(sandbox.id);
                summary["cgroup"] = json!(context.runtime.cgroup_path(&sandbox.id, None));
            }
            pod_summaries.push(summary);
        }
        // A node that has only a share of its host reports only the usage of its pods.
        let mut total = if context.config.cpu_millis.is_some() { usage.of_node() } else { host_stats(&machine) };
        total.memory_limit_bytes = u64::try_from(context.memory_bytes()).ok();
        let (cpu, memory) = cpu_and_memory_json(&total, &now);
        json!({
            "node": {"nodeName": context.config.node_name, "startTime": now, "cpu": cpu, "memory": memory,
                "network": node_network(is_detailed),
                "capacity": {"cpuMillis": context.config.cpu_millis.unwrap_or(machine.cpu_millis), "memoryBytes": context.memory_bytes()},
                "fs": {"time": now, "availableBytes": machine.disk_free_bytes, "capacityBytes": machine.disk_bytes,
                    "usedBytes": machine.disk_bytes - machine.disk_free_bytes}},
            "pods": pod_summaries,
        })
    })
    .await
}

/// Renders the agent's own metrics for `/metrics`.
pub fn metrics(context: &StorageContext, pods: &Reflector<Pod>) -> String {
    let containers = context.runtime.list_containers();
    let running = containers.iter().filter(|c| c.state == ContainerState::Running).count();
    let mut scrape = Scrape::new(Format::Text);
    scrape
        .gauge("kubelet_running_containers", "Containers on this node.")
        .series(&[("container_state", "running")], running);
    scrape
        .gauge("kubelet_node_name", "The name of this node, in the label.")
        .series(&[("node", &context.config.node_name)], true);
    collect_pods_and_volumes(context, pods, &mut scrape);
    context.problems.collect(&context.config.node_name, &mut scrape);
    context.components.collect(&mut scrape);
    metrics::pods::collect(&mut scrape);
    metrics::runtime::collect(&mut scrape);
    metrics::masters::collect(&mut scrape, &|certificate| {
        let expires_at = context.config.credentials.as_ref()?.expires_at(certificate)?;
        Some(expires_at.duration_since(clock::now()).as_secs_f64())
    });
    trierarch_metrics::process::collect(&mut scrape, &context.config.version);
    scrape.encode() + live_objects(context, pods, containers.len()).as_str()
}

fn collect_pods_and_volumes(context: &StorageContext, pods: &Reflector<Pod>, scrape: &mut Scrape) {
    let (objects, mut sandboxes) = (pods.objects(), context.runtime.list_sandboxes());
    sandboxes.retain(|sandbox| sandbox.state == SandboxState::Ready);
    scrape
        .gauge("kubelet_running_pods", "Pods that have a running sandbox.")
        .set(sandboxes.len());
    let is_active = |pod: &&Pod| {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        !matches!(phase, Some("Succeeded" | "Failed"))
    };
    // A sandbox is created only after all volumes of its pod are set up.
    let has_sandbox = |pod: &&Pod| {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        sandboxes.iter().any(|sandbox| sandbox.id.starts_with(uid))
    };
    let desired: Vec<&Pod> = objects.values().map(Arc::as_ref).filter(is_active).collect();
    let actual: Vec<&Pod> = desired.iter().copied().filter(has_sandbox).collect();
    metrics::volumes::collect(scrape, &desired, &actual);
}

/// Renders the gauge `trierarch_live_objects`.
fn live_objects(context: &StorageContext, pods: &Reflector<Pod>, containers: usize) -> String {
    let network = context.network.borrow().clone();
    let lengths = [
        ("container", containers),
        ("sandbox", context.runtime.list_sandboxes().len()),
        (
            "pod_address",
            network.map_or(0, |network| network.addresses::<std::net::IpAddr>().len()),
        ),
        ("source_watch", context.watched.prune()),
        ("cached_pod", pods.objects().len()),
        ("cached_service", context.services.objects().len()),
        ("cached_endpoint_slice", context.slices.objects().len()),
        ("cached_node", context.nodes.objects().len()),
    ];
    let mut text = "# TYPE trierarch_live_objects gauge\n".to_owned();
    for (kind, count) in crate::live::counts()
        .into_iter()
        .chain(lengths)
        .chain(context.images.live_counts())
    {
        text += &format!("trierarch_live_objects{{kind={kind:?}}} {count}\n");
    }
    text
}

/// Renders the usage of claimed volumes for `/metrics`.
pub(crate) async fn volume_metrics(context: &StorageContext) -> String {
    let mut usage = crate::storage::csi::usage(context).await;
    usage.extend(context.volume_usage.by_claim());
    let mut scrape = Scrape::new(Format::Text);
    for ([namespace, claim], usage) in &usage {
        let labels = [("namespace", namespace.as_str()), ("persistentvolumeclaim", claim)];
        let mut add = |name, help, value: u64| scrape.gauge(name, help).series(&labels, value);
        let (used, total) = usage.bytes;
        add("kubelet_volume_stats_used_bytes", "Used space.", used);
        add("kubelet_volume_stats_capacity_bytes", "Size of the volume.", total);
        add(
            "kubelet_volume_stats_available_bytes",
            "Free space.",
            total.saturating_sub(used),
        );
        if let Some((used, total)) = usage.inodes {
            add("kubelet_volume_stats_inodes_used", "Used inodes.", used);
            add("kubelet_volume_stats_inodes", "All inodes.", total);
            add(
                "kubelet_volume_stats_inodes_free",
                "Free inodes.",
                total.saturating_sub(used),
            );
        }
    }
    scrape.encode()
}

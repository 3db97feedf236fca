//! Renders a summary as the series of `/metrics/resource` and `/metrics/cadvisor`, under the names that metrics-server
//! and dashboards expect.

use std::fmt::Write as _;

use serde_json::Value;
use trierarch_api::json::{at, items, str_field};

/// A metric family: the suffix of its name, the JSON pointer to its value in a summary, and the divisor that converts
/// the value to the metric's unit.
type Family = (&'static str, &'static str, f64);

/// The maximum length of a label, which every series of a container repeats. An update can give a running
/// container any text as its image.
const LABEL_LENGTH_MAX: usize = 1024;

const RESOURCE: [Family; 3] = [
    ("cpu_usage_seconds_total", "/cpu/usageCoreNanoSeconds", 1e9),
    ("memory_working_set_bytes", "/memory/workingSetBytes", 1.0),
    ("start_time_seconds", "/startTime", 1.0),
];
const CADVISOR: [Family; 14] = [
    ("memory_usage_bytes", "/memory/usageBytes", 1.0),
    ("memory_rss", "/memory/rssBytes", 1.0),
    ("last_seen", "/cpu/time", 1.0),
    ("spec_cpu_period", "/details/cpuPeriod", 1.0),
    ("spec_cpu_quota", "/details/cpuQuota", 1.0),
    ("spec_cpu_shares", "/details/cpuShares", 1.0),
    ("spec_memory_limit_bytes", "/details/memoryLimitBytes", 1.0),
    ("oom_events_total", "/details/oomKills", 1.0),
    ("threads", "/details/threads", 1.0),
    ("memory_cache", "/details/cacheBytes", 1.0),
    ("memory_swap", "/details/swapBytes", 1.0),
    ("cpu_cfs_periods_total", "/details/cfs/periods", 1.0),
    ("cpu_cfs_throttled_periods_total", "/details/cfs/throttledPeriods", 1.0),
    (
        "cpu_cfs_throttled_seconds_total",
        "/details/cfs/throttledNanoSeconds",
        1e9,
    ),
];
const NETWORK: [Family; 8] = [
    ("network_receive_bytes_total", "/network/rxBytes", 1.0),
    ("network_transmit_bytes_total", "/network/txBytes", 1.0),
    ("network_receive_packets_total", "/network/rx/packets", 1.0),
    ("network_receive_packets_dropped_total", "/network/rx/dropped", 1.0),
    ("network_receive_errors_total", "/network/rxErrors", 1.0),
    ("network_transmit_packets_total", "/network/tx/packets", 1.0),
    ("network_transmit_packets_dropped_total", "/network/tx/dropped", 1.0),
    ("network_transmit_errors_total", "/network/txErrors", 1.0),
];
const DISK: [Family; 4] = [
    ("fs_reads_total", "/reads", 1.0),
    ("fs_writes_total", "/writes", 1.0),
    ("fs_reads_bytes_total", "/readBytes", 1.0),
    ("fs_writes_bytes_total", "/writtenBytes", 1.0),
];

fn time(value: &Value) -> Option<jiff::Timestamp> {
    value.as_str()?.parse().ok()
}

/// Renders metric families with timestamps, because metrics-server ignores samples without one.
fn render_families(prefix: &str, families: &[Family], subjects: &[(String, &Value)]) -> String {
    let mut out = String::new();
    for (name, pointer, unit) in families {
        let _ = writeln!(
            out,
            "# TYPE {prefix}_{name} {}",
            if name.ends_with("_total") { "counter" } else { "gauge" }
        );
        for (labels, stats) in subjects {
            let value = stats.pointer(pointer).and_then(|value| {
                value
                    .as_f64()
                    .or_else(|| Some(time(value)?.as_duration().as_secs_f64()))
            });
            let timestamp = time(&stats["cpu"]["time"])
                .map(|taken| format!(" {}", taken.as_millisecond()))
                .unwrap_or_default();
            out.extend(value.map(|value| format!("{prefix}_{name}{labels} {}{timestamp}\n", value / unit)));
        }
    }
    out
}

/// Returns the pods and the containers of a summary, each with its rendered labels. `extra_labels` gets both.
fn subjects(summary: &Value, extra_labels: fn(&Value) -> String) -> [Vec<(String, &Value)>; 2] {
    let (mut pods, mut containers) = (Vec::new(), Vec::new());
    for pod in items(summary, "pods") {
        let pod_labels = format!(
            "namespace={:?},pod={:?}",
            at(pod, "/podRef/namespace"),
            at(pod, "/podRef/name")
        );
        containers.extend(items(pod, "containers").map(|container| {
            (
                format!(
                    "{{container={:?},{}{pod_labels}}}",
                    str_field(container, "name"),
                    extra_labels(container)
                ),
                container,
            )
        }));
        pods.push((format!("{{{}{pod_labels}}}", extra_labels(pod)), pod));
    }
    [pods, containers]
}

/// Renders a label with a trailing comma, or nothing if `value` is not a string.
fn label(name: &str, value: &Value) -> String {
    let Some(text) = value.as_str() else {
        return String::new();
    };
    let printable = text.chars().filter(char::is_ascii_graphic);
    format!("{name}={:?},", printable.take(LABEL_LENGTH_MAX).collect::<String>())
}

/// A pod's totals have neither `image` nor `name`, so that queries which require one do not count containers twice.
fn cgroup_labels(subject: &Value) -> String {
    let id = label("id", &subject["cgroup"]);
    match subject.get("image") {
        Some(image) => [label("image", image), id, label("name", &subject["runtimeId"])].concat(),
        None => id,
    }
}

/// Kubernetes reports a pod's traffic for its pause container, so queries require an `image` or a `name`.
fn network_labels(pod: &Value) -> String {
    format!(
        r#"image="sandbox",{}{}{}"#,
        label("id", &pod["cgroup"]),
        label("interface", &pod["network"]["name"]),
        label("name", &pod["runtimeId"])
    )
}

/// Returns the disks that containers have used, each with its container's labels and the label `device`.
fn disks<'a>(containers: &[(String, &'a Value)]) -> Vec<(String, &'a Value)> {
    let mut disks = Vec::new();
    for (labels, container) in containers {
        for disk in items(&container["details"], "disks") {
            let others = labels.trim_start_matches('{');
            disks.push((format!("{{device={:?},{others}", str_field(disk, "device")), disk));
        }
    }
    disks
}

/// Renders `/metrics/resource`.
pub fn resource_metrics(summary: &Value) -> String {
    let [pods, containers] = subjects(summary, |_| String::new());
    render_families("node", &RESOURCE[..2], &[(String::new(), &summary["node"])])
        + &render_families("pod", &RESOURCE[..2], &pods)
        + &render_families("container", &RESOURCE, &containers)
}

/// Renders `/metrics/cadvisor`. Queries distinguish containers from their pods by `container!=""` or `image!=""`.
pub(crate) fn cadvisor(summary: &Value) -> String {
    let [mut networks, _] = subjects(summary, network_labels);
    let interface = label("interface", &summary["node"]["network"]["name"]);
    networks.push((format!(r#"{{{interface}id="/"}}"#), &summary["node"]));

    let mut all = subjects(summary, cgroup_labels).concat();
    all.push((r#"{id="/"}"#.to_owned(), &summary["node"]));
    let machine = [("cpu_cores", "/cpuMillis", 1e3), ("memory_bytes", "/memoryBytes", 1.0)];
    render_families("container", &[&RESOURCE[..], &CADVISOR].concat(), &all)
        + &render_families("container", &NETWORK, &networks)
        + &render_families("container", &DISK, &disks(&all))
        + &render_families("machine", &machine, &[(String::new(), &summary["node"]["capacity"])])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_long_image_name_is_truncated() {
        let container = json!({"name": "c", "image": "i".repeat(100_000), "memory": {"rssBytes": 1}});
        let text = cadvisor(&json!({"pods": [{"containers": [container]}]}));
        assert!(text.contains(&format!("image={:?},", "i".repeat(LABEL_LENGTH_MAX))));
    }

    #[test]
    fn each_disk_of_a_container_has_its_own_series() {
        let disks = json!([{"device": "/dev/sda", "reads": 3}, {"device": "/dev/sdb", "writtenBytes": 4}]);
        let container = json!({"name": "c", "image": "i", "details": {"disks": disks}});
        let text = cadvisor(&json!({"pods": [{"podRef": {"namespace": "n", "name": "p"}, "containers": [container]}]}));
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"container_fs_reads_total{device="/dev/sda",container="c",image="i",namespace="n",pod="p"} 3"#,
            r#"container_fs_writes_bytes_total{device="/dev/sdb",container="c",image="i",namespace="n",pod="p"} 4"#,
        ];
        assert_eq!(samples, expected);
    }

    #[test]
    fn a_pod_has_a_name_only_on_its_network_series() {
        let pod = json!({"cgroup": "/p", "runtimeId": "s", "memory": {"rssBytes": 1},
            "network": {"name": "eth0", "rxBytes": 2},
            "containers": [{"name": "c", "image": "i", "cgroup": "/p/c", "runtimeId": "r",
                "details": {"oomKills": 3}}]});
        let text = cadvisor(&json!({"pods": [pod]}));
        for series in [
            r#"container_memory_rss{id="/p",namespace="#,
            r#"container_network_receive_bytes_total{image="sandbox",id="/p",interface="eth0",name="s","#,
            r#"container_oom_events_total{container="c",image="i",id="/p/c",name="r","#,
        ] {
            assert!(text.contains(series), "{series} is not in {text}");
        }
    }
}

//! `kubectl top`: shows the CPU and memory usage of nodes and pods.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use trierarch_api::Quantity;
use trierarch_api::json::{at, items, push, str_field};
use trierarch_console::output::{emit, note};
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::{Session, escape};

use crate::print::printer;
use crate::print::table::{TableOptions, TablePrinter};

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    subject: Subject,
}

#[derive(clap::Subcommand, Debug)]
enum Subject {
    /// Show the usage of nodes
    #[command(aliases = ["nodes", "no"])]
    Node {
        #[command(flatten)]
        options: Options,
        /// Show percentages of each node's capacity instead of its allocatable resources
        #[arg(long, bool_flag(false))]
        show_capacity: bool,
    },
    /// Show the usage of pods
    #[command(aliases = ["pods", "po"])]
    Pod {
        #[command(flatten)]
        options: Options,
        /// Show the pods of all namespaces
        #[arg(short = 'A', long, bool_flag(false))]
        all_namespaces: bool,
        /// Show each container separately
        #[arg(long, bool_flag(false))]
        containers: bool,
        /// Field selector for the pods, such as spec.nodeName=n1
        #[arg(long)]
        field_selector: Option<String>,
        /// Add a line with the total usage
        #[arg(long, bool_flag(false))]
        sum: bool,
    },
}

#[derive(clap::Args, Debug, Default)]
struct Options {
    /// Show only the object with this name
    name: Option<String>,
    /// Label selector for the objects to show
    #[arg(short = 'l', long)]
    selector: Option<String>,
    /// Sort by usage, highest first
    #[arg(long, value_name = "cpu|memory")]
    sort_by: Option<String>,
    /// Do not print the header
    #[arg(long, bool_flag(false))]
    no_headers: bool,
    /// Also show the usage of swap space
    #[arg(long, bool_flag(false))]
    show_swap: bool,
    /// Has no effect: metrics are always requested as JSON
    #[arg(long = "use-protocol-buffers", bool_flag(true))]
    _use_protocol_buffers: bool,
}

/// Prints the usage that the resource metrics API reports.
///
/// # Errors
/// Returns an error if the flags conflict, the cluster lacks that API, or a request fails.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let (Subject::Node { options, .. } | Subject::Pod { options, .. }) = &args.subject;
    if !matches!(options.sort_by.as_deref(), None | Some("cpu" | "memory")) {
        bail!("--sort-by accepts only cpu or memory");
    }
    if options.name.is_some() && options.selector.is_some() {
        bail!("only one of NAME or selector can be provided");
    }
    let discovery = session.discovery().await?;
    let resource = discovery
        .resources
        .iter()
        .find(|resource| resource.group == "metrics.k8s.io");
    let metrics_api = format!("/apis/{}", resource.context("Metrics API not available")?.api_version());
    let Subject::Pod {
        all_namespaces,
        containers,
        sum,
        ref field_selector,
        ..
    } = args.subject
    else {
        let path = options.path("nodes");
        let metrics = session.get(&format!("{metrics_api}/{path}")).await?;
        let nodes = session.get(&format!("/api/v1/{path}")).await?;
        if printer::items(&metrics).is_empty() {
            bail!("metrics not available yet");
        }
        let of_capacity = matches!(
            args.subject,
            Subject::Node {
                show_capacity: true,
                ..
            }
        );
        return emit(&options.print(&node_table(&nodes, &metrics, of_capacity, options), false));
    };
    let (path, place) = if all_namespaces {
        (options.path("pods"), String::new())
    } else {
        let namespace = &session.namespace;
        (
            options.path(&format!("namespaces/{}/pods", escape(namespace))),
            format!(" in {namespace} namespace."),
        )
    };
    let mut metrics = session.get(&format!("{metrics_api}/{path}")).await?;
    let mut pods_path = format!("/api/v1/{path}");
    if let Some(fields) = field_selector.as_deref().filter(|fields| !fields.is_empty()) {
        anyhow::ensure!(options.name.is_none(), "only one of NAME or selector can be provided");
        let separator = if path.contains('?') { '&' } else { '?' };
        pods_path = format!("{pods_path}{separator}fieldSelector={}", escape(fields));
        retain_pods(&mut metrics, &session.get(&pods_path).await?);
    }

    if printer::items(&metrics).is_empty() {
        if !printer::items(&session.get(&pods_path).await?).is_empty() {
            bail!("metrics not available yet");
        }
        note(format!("No resources found{place}"));
    }

    let mut table = pod_table(&metrics, containers, options);
    if sum && !printer::items(&metrics).is_empty() {
        add_total(&mut table, &metrics, options);
    }
    emit(&options.print(&table, all_namespaces))
}

/// Keeps only the metrics of the listed pods. The metrics API itself cannot select by the fields of a pod.
fn retain_pods(metrics: &mut Value, pods: &Value) {
    let key = |item: &Value| format!("{}/{}", at(item, "/metadata/namespace"), at(item, "/metadata/name"));
    let selected: HashSet<String> = items(pods, "items").map(key).collect();
    if let Some(list) = metrics["items"].as_array_mut() {
        list.retain(|item| selected.contains(&key(item)));
    }
}

fn add_total(table: &mut Value, metrics: &Value, options: &Options) {
    let containers: Vec<&Value> = printer::items(metrics)
        .into_iter()
        .flat_map(|pod| items(pod, "containers"))
        .collect();
    let all = json!({"containers": containers});

    let mut rule = vec![String::new(); items(table, "columnDefinitions").count() - options.resources().len()];
    let mut total = rule.clone();
    for resource in options.resources() {
        rule.push("________".to_owned());
        total.push(usage_cell(&all, resource));
    }
    for cells in [rule, total] {
        push(table, "rows", json!({"cells": cells}));
    }
}

impl Options {
    fn resources(&self) -> &'static [&'static str] {
        if self.show_swap {
            &["cpu", "memory", "swap"]
        } else {
            &["cpu", "memory"]
        }
    }

    fn path(&self, collection: &str) -> String {
        match (&self.name, &self.selector) {
            (Some(name), _) => format!("{collection}/{}", escape(name)),
            (None, Some(selector)) => format!("{collection}?labelSelector={}", escape(selector)),
            (None, None) => collection.to_owned(),
        }
    }

    fn sort_key(&self, metrics: &Value) -> Reverse<Option<i64>> {
        Reverse(self.sort_by.as_ref().map(|resource| usage(metrics, resource)))
    }

    fn print(&self, table: &Value, with_namespace: bool) -> String {
        let options = TableOptions {
            no_headers: self.no_headers,
            with_namespace,
            keep_header_case: true,
            ..TableOptions::default()
        };
        TablePrinter::new(options).print(&[table], None)
    }
}

fn quantity(resources: &Value, resource: &str) -> Option<Quantity> {
    str_field(resources, resource).parse().ok()
}

/// Returns the usage of a node, pod or container in thousandths of a core or of a byte.
fn usage(metrics: &Value, resource: &str) -> i64 {
    let parts = items(metrics, "containers").chain([metrics]);
    parts
        .filter_map(|part| quantity(&part["usage"], resource))
        .reduce(Quantity::plus)
        .map_or(0, Quantity::millis)
}

fn usage_cell(metrics: &Value, resource: &str) -> String {
    match resource {
        "cpu" => format!("{}m", usage(metrics, resource)),
        _ => format!("{}Mi", (usage(metrics, resource) / 1000) >> 20),
    }
}

fn table(columns: &[&str], rows: &[Value]) -> Value {
    let columns: Value = columns.iter().map(|name| json!({"name": name})).collect();
    json!({"columnDefinitions": columns, "rows": rows})
}

/// Returns how much of a resource a node has, in the unit of [`usage`].
fn available(node: &Value, resource: &str, of_capacity: bool) -> Option<i64> {
    if resource == "swap" {
        return Some(
            node["status"]["nodeInfo"]["swap"]["capacity"]
                .as_i64()?
                .saturating_mul(1000),
        );
    }

    let field = if of_capacity { "capacity" } else { "allocatable" };
    Some(quantity(&node["status"][field], resource).map_or(0, Quantity::millis))
}

fn node_table(nodes: &Value, metrics: &Value, of_capacity: bool, options: &Options) -> Value {
    let by_name: HashMap<&str, &Value> = printer::items(metrics)
        .into_iter()
        .map(|item| (at(item, "/metadata/name"), item))
        .collect();
    let metrics_of = |node: &Value| by_name.get(at(node, "/metadata/name")).copied();
    let mut nodes = printer::items(nodes);
    nodes.sort_by_cached_key(|node| {
        (
            metrics_of(node).is_none(),
            metrics_of(node).map(|item| options.sort_key(item)),
        )
    });
    let row = |node: &Value| {
        let mut cells = vec![at(node, "/metadata/name").to_owned()];
        for resource in options.resources() {
            cells.extend(match metrics_of(node).zip(available(node, resource, of_capacity)) {
                Some((item, total)) => {
                    let percent = usage(item, resource)
                        .saturating_mul(100)
                        .checked_div(total)
                        .unwrap_or(0);
                    [usage_cell(item, resource), format!("{percent}%")]
                }
                None => ["<unknown>"; 2].map(str::to_owned),
            });
        }
        json!({"cells": cells})
    };
    let rows: Vec<Value> = nodes.into_iter().map(row).collect();
    let mut columns = vec!["NAME", "CPU(cores)", "CPU(%)", "MEMORY(bytes)", "MEMORY(%)"];
    if options.show_swap {
        columns.extend(["SWAP(bytes)", "SWAP(%)"]);
    }
    table(&columns, &rows)
}

fn pod_table(metrics: &Value, by_container: bool, options: &Options) -> Value {
    let mut pods = printer::items(metrics);
    pods.sort_by_cached_key(|pod| {
        (
            options.sort_key(pod),
            at(pod, "/metadata/namespace"),
            at(pod, "/metadata/name"),
        )
    });
    let mut rows = Vec::new();
    for pod in pods {
        let mut parts = if by_container {
            items(pod, "containers").collect()
        } else {
            vec![pod]
        };
        parts.sort_by_key(|part| (options.sort_key(part), str_field(part, "name")));
        for part in parts {
            let mut cells = vec![at(pod, "/metadata/name").to_owned()];
            cells.extend(by_container.then(|| str_field(part, "name").to_owned()));
            cells.extend(options.resources().iter().map(|resource| usage_cell(part, resource)));
            rows.push(json!({"cells": cells, "object": {"metadata": pod["metadata"]}}));
        }
    }
    let mut columns = vec!["POD", "NAME", "CPU(cores)", "MEMORY(bytes)"];
    columns.extend(options.show_swap.then_some("SWAP(bytes)"));
    table(if by_container { &columns } else { &columns[1..] }, &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(table: &Value) -> Vec<String> {
        let text = Options::default().print(table, false);
        text.lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect()
    }

    #[test]
    fn pods_are_summed_and_sorted() {
        let container = |name| json!({"name": name, "usage": {"cpu": "1200000n", "memory": "1536Ki"}});
        let small = json!({"metadata": {"name": "a"}, "containers": [container("x")]});
        let large = json!({"metadata": {"name": "b"}, "containers": [container("y"), container("x")]});
        let metrics = printer::list_of(vec![small, large]);
        let by_cpu = Options {
            sort_by: Some("cpu".to_owned()),
            ..Options::default()
        };
        assert_eq!(
            lines(&pod_table(&metrics, false, &by_cpu)),
            ["NAME CPU(cores) MEMORY(bytes)", "b 3m 3Mi", "a 2m 1Mi"]
        );
        assert_eq!(
            lines(&pod_table(&metrics, true, &Options::default()))[1..],
            ["a x 2m 1Mi", "b x 2m 1Mi", "b y 2m 1Mi"]
        );

        let mut table = pod_table(&metrics, false, &by_cpu);
        add_total(&mut table, &metrics, &by_cpu);
        assert_eq!(lines(&table)[3..], ["________ ________", "4m 4Mi"]);
    }

    #[test]
    fn a_node_without_metrics_is_listed_last() {
        let node = |name| json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": "2", "memory": "1Gi"}}});
        let nodes = printer::list_of(vec![node("a"), node("b")]);
        let metrics = json!({"metadata": {"name": "b"}, "usage": {"cpu": "500m", "memory": "512Mi"}});
        assert_eq!(
            lines(&node_table(&nodes, &metrics, false, &Options::default()))[1..],
            ["b 500m 25% 512Mi 50%", "a <unknown> <unknown> <unknown> <unknown>"]
        );
    }
}

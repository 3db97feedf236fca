//! `kubectl top`: shows the CPU and memory usage of nodes and pods.

use std::cmp::Reverse;
use std::collections::HashMap;

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use trierarch_api::Quantity;
use trierarch_api::json::{at, items, str_field};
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
    Node(Options),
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
}

/// Prints the usage that the resource metrics API reports.
///
/// # Errors
/// Returns an error if the flags conflict, the cluster lacks that API, or a request fails.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let (Subject::Node(options) | Subject::Pod { options, .. }) = &args.subject;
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
        ..
    } = args.subject
    else {
        let path = options.path("nodes");
        let metrics = session.get(&format!("{metrics_api}/{path}")).await?;
        let nodes = session.get(&format!("/api/v1/{path}")).await?;
        if printer::items(&metrics).is_empty() {
            bail!("metrics not available yet");
        }
        return emit(&options.print(&node_table(&nodes, &metrics, options), false));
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
    let metrics = session.get(&format!("{metrics_api}/{path}")).await?;
    if printer::items(&metrics).is_empty() {
        if !printer::items(&session.get(&format!("/api/v1/{path}")).await?).is_empty() {
            bail!("metrics not available yet");
        }
        note(format!("No resources found{place}"));
    }
    emit(&options.print(&pod_table(&metrics, containers, options), all_namespaces))
}

impl Options {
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

fn node_table(nodes: &Value, metrics: &Value, options: &Options) -> Value {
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
        for resource in ["cpu", "memory"] {
            let allocatable = quantity(&node["status"]["allocatable"], resource).map_or(0, Quantity::millis);
            let percent = |item| {
                usage(item, resource)
                    .saturating_mul(100)
                    .checked_div(allocatable)
                    .unwrap_or(0)
            };
            cells.extend(match metrics_of(node) {
                Some(item) => [usage_cell(item, resource), format!("{}%", percent(item))],
                None => ["<unknown>"; 2].map(str::to_owned),
            });
        }
        json!({"cells": cells})
    };
    let rows: Vec<Value> = nodes.into_iter().map(row).collect();
    table(&["NAME", "CPU(cores)", "CPU(%)", "MEMORY(bytes)", "MEMORY(%)"], &rows)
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
            cells.extend(["cpu", "memory"].map(|resource| usage_cell(part, resource)));
            rows.push(json!({"cells": cells, "object": {"metadata": pod["metadata"]}}));
        }
    }
    let columns = ["POD", "NAME", "CPU(cores)", "MEMORY(bytes)"];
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
    }

    #[test]
    fn a_node_without_metrics_is_listed_last() {
        let node = |name| json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": "2", "memory": "1Gi"}}});
        let nodes = printer::list_of(vec![node("a"), node("b")]);
        let metrics = json!({"metadata": {"name": "b"}, "usage": {"cpu": "500m", "memory": "512Mi"}});
        assert_eq!(
            lines(&node_table(&nodes, &metrics, &Options::default()))[1..],
            ["b 500m 25% 512Mi 50%", "a <unknown> <unknown> <unknown> <unknown>"]
        );
    }
}

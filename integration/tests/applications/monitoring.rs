//! Tests that the metrics which kube-prometheus and the files in `docs/monitoring` use are served.

use std::collections::HashSet;

use anyhow::{Result, ensure};
use serde_json::json;
use trierarch_integration::wait::until;

use crate::scenario::{Scenario, TIMEOUT, claim, pod};

pub(crate) fn the_series_that_dashboards_and_alerts_use_are_served(scenario: &Scenario<'_>) -> Result<()> {
    let leader = format!("--server={}", scenario.cluster.server(&scenario.cluster.leader()?)?);
    create_watched_pod(scenario)?;
    for request in ["run dry --image=shop:1 --dry-run=server", "get pods", "get nodes"] {
        scenario.run(&format!("{leader} {request}"))?;
    }
    let node = scenario.field("pod watched", ".spec.nodeName")?;
    let scrape_node = || -> Result<String> {
        let scrape = |path| scenario.run(&format!("get --raw /api/v1/nodes/{node}/proxy/metrics{path}"));
        ["", "/cadvisor", "/probes"].into_iter().map(scrape).collect()
    };
    let list = read("tests/applications/metric_names.txt")?;
    let own_queries = read("../docs/monitoring/alerts.yaml")? + read("../docs/monitoring/dashboard.json")?.as_str();
    until("all series are served", TIMEOUT, || {
        let (master, agent) = (scenario.run(&format!("{leader} get --raw /metrics"))?, scrape_node()?);
        check_series(&master, &section(&list, "[master]"))?;
        check_series(&master, &store_metric_names(&own_queries))?;
        check_series(&agent, &section(&list, "[node]"))?;
        check_declarations(&(master + agent.as_str()), &list)
    })?;

    scenario.run("delete pod watched --timeout=60s")?;
    until("the pod's series end with it", TIMEOUT, || {
        ensure!(!scrape_node()?.contains(r#"pod="watched""#), "a series remains");
        Ok(())
    })
    .map(drop)
}

/// Starts a pod that has a claim, a CPU limit, a probe and an init container.
fn create_watched_pod(scenario: &Scenario<'_>) -> Result<()> {
    scenario.create("v1 PersistentVolumeClaim watched", claim("ReadWriteOnce"))?;
    let spec = json!({
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "watched"}}],
        "initContainers": [{"name": "init", "image": "shop:1", "command": ["true"]}],
    });
    let mut watched = pod("watched", "sleep 999", spec);
    let container = &mut watched["spec"]["containers"][0];
    container["resources"] = json!({"limits": {"cpu": "200m"}});
    container["readinessProbe"] = json!({"exec": {"command": ["true"]}, "periodSeconds": 1});
    scenario.create("v1 Pod watched", watched)?;
    scenario.wait_for_output("get pod watched", "1/1")
}

fn read(path: &str) -> Result<String> {
    let package = std::env::var("CARGO_MANIFEST_DIR")?;
    Ok(std::fs::read_to_string(format!("{package}/{path}"))?)
}

/// Returns the entries of a section of the list, each as a name and the rest of its line.
fn section<'a>(list: &'a str, heading: &str) -> Vec<(&'a str, &'a str)> {
    let lines = list.lines().skip_while(|line| *line != heading).skip(1);
    lines
        .take_while(|line| !line.is_empty())
        .filter(|line| !line.starts_with('#'))
        .map(|line| line.split_once(' ').unwrap_or((line, "")))
        .collect()
}

fn store_metric_names(queries: &str) -> Vec<(&str, &str)> {
    queries
        .split(|character: char| !character.is_ascii_alphanumeric() && character != '_')
        .filter(|word| word.starts_with("trierarch_raft_"))
        .map(|name| (name, ""))
        .collect()
}

/// Checks that each expected name has a series with all the given parts of labels, and that no series is repeated.
fn check_series(metrics: &str, expected: &[(&str, &str)]) -> Result<()> {
    ensure!(!expected.is_empty(), "no series is expected");
    let mut served = HashSet::new();
    for line in metrics.lines().filter(|line| !line.starts_with('#')) {
        let (series, _) = line.rsplit_once("} ").or(line.split_once(' ')).unwrap_or_default();
        let is_new = served.insert(series.split_once('{').unwrap_or((series, "")));
        ensure!(is_new, "a series is repeated: {line}");
    }
    let is_served = |name: &str, parts: &str| {
        served
            .iter()
            .any(|(other, labels)| *other == name && parts.split(' ').all(|part| labels.contains(part)))
    };
    let missing: Vec<_> = expected
        .iter()
        .filter(|(name, parts)| !is_served(name, parts))
        .collect();
    ensure!(missing.is_empty(), "these series are missing: {missing:?}");
    Ok(())
}

fn check_declarations(metrics: &str, list: &str) -> Result<()> {
    for (name, _) in section(list, "[conditional]") {
        // OpenMetrics declares a counter without its suffix.
        let declaration = format!("# TYPE {}", name.trim_end_matches("_total"));
        ensure!(metrics.contains(&declaration), "{name} is not declared");
    }
    for (name, reason) in section(list, "[absent]") {
        ensure!(!reason.is_empty(), "{name} needs a reason");
        ensure!(!metrics.contains(name), "{name} is served, but listed as absent");
    }
    Ok(())
}

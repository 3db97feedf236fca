//! Tests the life cycle of floating addresses. The suite `outages` tests how they move after failures.

use std::process::Command;

use anyhow::Result;
use serde_json::json;
use trierarch_integration::cluster::succeed;

use crate::scenario::{Scenario, eventually, pod};

const RANGE: &str = "-n kube-system service trierarch-address-range";

/// Waits until the response or the error of a request from the host contains `part`.
fn expect(target: &str, part: &str) -> Result<()> {
    eventually(part, || {
        succeed(Command::new("curl").args(["-sv", "--noproxy", "*", "-m", "0.5", target]))
    })
}

pub(crate) fn services_and_ingresses_get_addresses_from_a_range(scenario: &Scenario<'_>) -> Result<()> {
    scenario.run("-n kube-system create service clusterip trierarch-address-range --clusterip=None")?;
    let outcome = check(scenario);
    scenario.run(&format!("delete {RANGE}")).and(outcome)?;
    scenario.wait_for_output("get ingress site", &crate::NODES.join(","))
}

fn check(scenario: &Scenario<'_>) -> Result<()> {
    let set_range = format!("annotate {RANGE} trierarch.io/load-balancer-range=10.131.91.200-10.131.91.20");
    scenario.wait_for_output(&set_range, "ascending")?;
    scenario.run(&format!("{set_range}2"))?;
    for node in ["n1", "n2"] {
        let script = "cd /tmp; hostname >index.html; exec httpd -f -p 8080";
        scenario.create(
            &format!("v1 Pod on-{node}"),
            pod(node, script, json!({"nodeName": node})),
        )?;
    }
    let create = |name: &str, app: &str, policy: &str, expected: &str| {
        let ports = [22, 80, 18_091].map(|port| json!({"name": format!("p{port}"), "port": port, "targetPort": 8080}));
        let spec =
            json!({"type": "LoadBalancer", "selector": {"app": app}, "externalTrafficPolicy": policy, "ports": ports});
        scenario.create(&format!("v1 Service {name}"), json!({"spec": spec}))?;
        scenario.wait_for_output(&format!("describe service {name}"), expected)
    };
    create("first", "n1", "Cluster", "10.131.91.200")?;
    create("local", "n2", "Local", "node n2 announces 10.131.91.201")?;
    scenario.run("create ingress site --rule /*=local:80")?;
    scenario.wait_for_output("get ingress site", "10.131.91.202")?;
    create("waiting", "n2", "Cluster", "are in use")?;
    expect("10.131.91.200:22", "on-n1")?;
    expect("10.131.91.200", "on-n1")?;
    expect("10.131.91.201", "on-n2")?;
    expect("10.131.91.202", "on-n2")?;
    expect("127.0.0.1:18091", "on-n1")?;
    expect("10.131.91.200:10250", "refused")?;
    scenario.wait_for_output(
        "exec on-n1 -- timeout 5 wget -qO- 10.131.91.201 10.131.91.202",
        "on-n2\non-n2",
    )?;

    scenario.run("set selector service local app=n1")?;
    expect("10.131.91.201", "on-n1")?;
    scenario.run("delete service first")?;
    expect("10.131.91.200", "on-n2")
}

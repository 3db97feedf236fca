//! Tests of a Deployment that scales to zero.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::NODES;
use crate::scenario::{Scenario, TIMEOUT, eventually, owner, pod};

const AFTER: &str = "trierarch.io/scale-to-zero-after";
/// The server listens late and has no probe. It waits as many seconds as the query says, and names its client.
const SERVER: &str = r#"cd /tmp; mkdir cgi-bin
printf '#!/bin/sh\nsleep $QUERY_STRING; echo; echo "from $REMOTE_ADDR."' >cgi-bin/a; chmod +x cgi-bin/a
trap exit TERM; sleep 0.2; httpd -f -p 0.0.0.0:8080 & wait"#;

fn get(port: &str, seconds: u32) -> Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(format!("{}:{port}", NODES[0]))?, String::new());
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET /cgi-bin/a?{seconds} HTTP/1.0\r\nhost: idle.test\r\n\r\n")?;
    stream.read_to_string(&mut response)?;
    Ok(response)
}

pub(crate) fn requests_start_the_pods_and_keep_them_running(scenario: &Scenario<'_>) -> Result<()> {
    scenario.create("v1 Pod client", pod("client", "sleep 999", json!({})))?;
    let mut deployment = owner(pod("web", SERVER, json!({})), json!({}));
    deployment["metadata"]["annotations"][AFTER] = "1s".into();
    scenario.create("apps/v1 Deployment web", deployment)?;
    scenario.wait_for_output(
        &format!("annotate --overwrite deployment web {AFTER}=soon"),
        "must be a duration",
    )?;
    scenario.run("expose deployment web --port 80 --target-port 8080 --type NodePort")?;
    // The Ingress comes last, because the agent must also hear from a proxy that starts while the Deployment is idle.
    scenario.run("wait deployment/web --for=condition=ScaledToZero --timeout=90s")?;
    scenario.run("wait pods --selector app=web --for=delete --timeout=90s")?;
    scenario.run("create ingress web --rule idle.test/*=web:80")?;
    scenario.run("wait pod/client --for=condition=Ready --timeout=90s")?;
    let (client, node_port) = (
        scenario.field("pod client", ".status.podIP")?,
        scenario.field("service web", ".spec.ports[0].nodePort")?,
    );
    eventually("from ", || get("80", 0))?;
    let wakes = |expected: &str, request: &dyn Fn() -> Result<String>| {
        scenario.run("wait deployment/web --for=condition=ScaledToZero --timeout=90s")?;
        let response = request()?;
        ensure!(response.contains(expected), "{response}");
        Ok(())
    };
    // These responses take longer than the idle time.
    wakes("from ", &|| get("80", 2))?;
    wakes("from ", &|| get(&node_port, 2))?;
    wakes(&format!("from {client}."), &|| {
        scenario.run("exec client -- timeout 90 wget -qO- web/cgi-bin/a?0")
    })?;
    ensure!(
        scenario.field("deployment web", ".metadata.generation")? == "1",
        "the Deployment's spec was written"
    );
    Ok(())
}

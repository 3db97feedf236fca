//! Tests of the Ingress proxy as a process: its privileges, its replacement, its telemetry, and its identity in network
//! policies.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use trierarch_integration::cluster::succeed;

use crate::NODES;
use crate::node_repair::{replace, without_failed_lookups};
use crate::scenario::{Scenario, eventually, pod};

fn curl(node: &str, words: &str) -> Result<String> {
    let options = format!("-sS -m 20 --fail --fail-early --noproxy * --connect-to ::{node}: {words}");
    succeed(Command::new("curl").args(options.split(' ')))
}

fn on_every_node(expected: &str) -> Result<()> {
    NODES
        .iter()
        .try_for_each(|node| eventually(expected, || curl(node, "-m 0.5 process.test")))
}

fn start_site(scenario: &Scenario<'_>) -> Result<()> {
    let script = "cd /tmp; echo welcome >index.html; exec httpd -f -p 8080";
    scenario.create("v1 Pod web", pod("web", script, json!({"nodeName": "n1"})))?;
    scenario.run("expose pod web --port 8080 --type NodePort")?;
    scenario.run("create ingress site --rule process.test/*=web:8080,tls=site")?;
    on_every_node("welcome")
}

/// Runs a command in the network and mount namespaces of a node.
pub(crate) fn on_node(scenario: &Scenario<'_>, node: &str, words: &[&str]) -> Result<String> {
    let agent = scenario.process(node, "agent")?.to_string();
    succeed(
        Command::new("nsenter")
            .args(["-t", &agent, "-n", "-m", "-p"])
            .args(words),
    )
}

pub(crate) fn policies_treat_the_proxy_alike_on_every_node(scenario: &Scenario<'_>) -> Result<()> {
    start_site(scenario)?;
    let direct = scenario.field("pod web", ".status.podIP")? + ":8080";
    let from_node = |node| on_node(scenario, node, &["curl", "-sSm0.5", "--noproxy", "*", &direct]);
    let node_port = format!(
        "-m 0.5 process.test:{}",
        scenario.field("service web", ".spec.ports[0].nodePort")?
    );
    let allow = |peer: Value, port: u16| {
        let patch = json!({"spec": {"ingress": [{"from": [peer], "ports": [{"port": port}]}]}});
        scenario.run(&format!("patch networkpolicy web --type merge -p {patch}"))
    };
    scenario.create(
        "networking.k8s.io/v1 NetworkPolicy web",
        json!({"spec": {"podSelector": {}}}),
    )?;
    on_every_node("timed out")?;
    eventually("welcome", || from_node("n1")).context("probes would fail")?;

    let proxy = json!({
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
        "podSelector": {"matchLabels": {"app.kubernetes.io/name": "trierarch-ingress"}},
    });
    allow(proxy.clone(), 8080)?;
    on_every_node("welcome")?;
    ensure!(from_node("n2").is_err(), "another process passed as the proxy");
    ensure!(curl(NODES[1], &node_port).is_err(), "a NodePort passed as the proxy");
    // Makes n2 forward the proxy's DSCP value for a client, as a node of an older release does.
    let chain = "chain c { type filter hook forward priority 0; tcp dport 8080 ip dscp set 7; }";
    on_node(scenario, "n2", &["nft", &format!("table ip older {{ {chain}; }}")])?;
    let forwarded = curl(NODES[1], &node_port);
    on_node(scenario, "n2", &["nft", "delete table ip older"])?;
    ensure!(forwarded.is_err(), "a forwarded DSCP value passed as the proxy");
    allow(proxy, 8081)?;
    on_every_node("timed out")?;

    allow(json!({"ipBlock": {"cidr": "10.131.91.16/28"}}), 8080)?;
    on_every_node("welcome")?;
    eventually("welcome", || from_node("n2").and(curl(NODES[1], &node_port)))?;
    scenario.run("delete ingress site").map(drop)
}

/// Stores a new certificate, and waits until n1 serves it.
fn renew(scenario: &Scenario<'_>) -> Result<()> {
    let pair = rcgen::generate_simple_self_signed(["process.test".to_owned()])?;
    let data = json!({"stringData": {"tls.crt": pair.cert.pem(), "tls.key": pair.signing_key.serialize_pem()}});
    scenario.cluster.kubectl(&[
        "patch",
        "-n",
        &scenario.namespace,
        "secret/site",
        "-p",
        &data.to_string(),
    ])?;
    let trusted = tempfile::NamedTempFile::new()?;
    fs::write(&trusted, pair.cert.pem())?;
    let request = format!("--cacert {} https://process.test", trusted.path().display());
    eventually("welcome", || curl(NODES[0], &request))
}

/// Restarts the agent of n1 from a copy of the program, which only that node sees, and waits for the old proxy to exit.
fn upgrade(scenario: &Scenario<'_>) -> Result<()> {
    let old = scenario.process("n1", "node-ingress")?;
    let command_line = fs::read_to_string(format!("/proc/{}/cmdline", scenario.process("n1", "agent")?))?;
    let program = command_line.split('\0').next().unwrap_or_default();
    let copy = scenario.cluster.data_dir().join("nodes/n1/upgraded");
    fs::copy(program, &copy)?;
    on_node(scenario, "n1", &["mount", "--bind", &copy.to_string_lossy(), program])?;
    scenario.signal("n1", "agent", Signal::SIGTERM)?;
    eventually("No such file", || Ok(fs::read_to_string(format!("/proc/{old}/comm"))?))
}

fn check_privileges(scenario: &Scenario<'_>) -> Result<()> {
    let threads = fs::read_dir(format!("/proc/{}/task", scenario.process("n1", "node-ingress")?))?;
    for status in threads
        .flatten()
        .flat_map(|thread| fs::read_to_string(thread.path().join("status")))
    {
        for line in [
            "Uid:\t65521\t65521\t65521",
            "Gid:\t65521\t65521\t65521",
            "CapPrm:\t0000000000000400",
            "CapBnd:\t0000000000000000",
            "NoNewPrivs:\t1",
            "Seccomp:\t2",
        ] {
            ensure!(status.contains(line), "no {line:?} in {status}");
        }
    }
    on_node(
        scenario,
        "n1",
        &[
            "setpriv",
            "--reuid=65521",
            "--regid=65521",
            "--clear-groups",
            "cat",
            "/etc/resolv.conf",
        ],
    )
    .map(drop)
}

pub(crate) fn a_renewal_and_an_upgrade_drop_no_request(scenario: &Scenario<'_>) -> Result<()> {
    start_site(scenario)?;
    scenario.create("v1 Secret site", json!({}))?;
    renew(scenario)?;
    let listeners = || {
        on_node(
            scenario,
            "n1",
            &[
                "awk",
                r#"$2 ~ /:(0050|01BB)$/ && $4 == "0A" { print $10 }"#,
                "/proc/net/tcp",
            ],
        )
    };
    let (before, is_done) = (listeners()?, AtomicBool::new(false));
    let send_requests = |target: &str| {
        let mut rounds = (0..500).take_while(|_| !is_done.load(Ordering::Relaxed));
        rounds.try_for_each(|_| curl(NODES[0], &format!("--rate 100/s {target}/?[1-20]")).map(drop))
    };
    std::thread::scope(|scope| {
        let targets = [
            "process.test",
            "-H connection:close process.test",
            "-k https://process.test",
        ];
        let clients = targets.map(|target| scope.spawn(move || send_requests(target)));
        let changed = renew(scenario)
            .and_then(|()| without_failed_lookups(scenario, || replace(scenario, "node-dns", || upgrade(scenario))));
        is_done.store(true, Ordering::Relaxed);
        for client in clients {
            client.join().map_err(|_panic| anyhow!("a client panicked"))??;
        }
        changed
    })?;
    ensure!(
        before.lines().count() == 2 && listeners()? == before,
        "the ports were opened again"
    );
    check_privileges(scenario)?;

    ensure!(curl(NODES[0], "process.test/missing?secret").is_err());
    let series = r#"ingress="site",host="process.test",path="/",status="4xx"} 1"#;
    scenario.wait_for_output("get --raw /api/v1/nodes/n1/proxy/metrics", series)?;
    let log = scenario.cluster.data_dir().join("nodes/n1/ingress-log/access.log");
    eventually(r#""host":"process.test","path":"/missing","#, || {
        Ok(fs::read_to_string(&log)?)
    })?;
    scenario.run("delete ingress site").map(drop)
}

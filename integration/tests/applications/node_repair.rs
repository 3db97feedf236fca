//! Tests that a node repairs itself, or says what it cannot do.

use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use serde_json::json;
use trierarch_integration::cluster::{run, text};
use trierarch_integration::wait::until;

use crate::ingress_process::on_node;
use crate::scenario::{Scenario, TIMEOUT, eventually, pod};

/// A query for the address of the Service `kubernetes`. `Spec:` RFC 1035, section 4.1.
const QUERY: &[u8] = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x0akubernetes\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
const LOOKUPS_MAX: usize = 50_000;

/// Makes a change while a client on n1 sends DNS queries, none of which may be lost or refused.
pub(crate) fn without_failed_lookups(scenario: &Scenario<'_>, change: impl FnOnce() -> Result<()>) -> Result<()> {
    let netns = std::fs::File::open(format!("/proc/{}/ns/net", scenario.process("n1", "agent")?))?;
    let is_done = AtomicBool::new(false);
    let look_up = || -> Result<()> {
        setns(&netns, CloneFlags::CLONE_NEWNET)?;
        let (socket, mut response) = (UdpSocket::bind("0.0.0.0:0")?, [0; 512]);
        socket.connect("10.96.0.10:53")?;
        socket.set_read_timeout(Some(Duration::from_secs(20)))?;
        for _ in (0..LOOKUPS_MAX).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            socket.send(QUERY)?;
            let length = socket.recv(&mut response).context("a lookup failed")?;
            ensure!(
                response[..length].ends_with(&[10, 96, 0, 1]),
                "{:?}",
                &response[..length]
            );
            std::thread::park_timeout(Duration::from_millis(2));
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let (client, changed) = (scope.spawn(look_up), change());
        is_done.store(true, Ordering::Relaxed);
        client
            .join()
            .map_err(|_panic| anyhow!("the client panicked"))?
            .and(changed)
    })
}

/// Waits until n1 runs another process for a subcommand than it did before `change`.
pub(crate) fn replace(scenario: &Scenario<'_>, subcommand: &str, change: impl FnOnce() -> Result<()>) -> Result<()> {
    let find = || until(subcommand, TIMEOUT, || scenario.process("n1", subcommand));
    let (old, _) = find()?;
    change()?;
    eventually("No such file", || {
        Ok(std::fs::read_to_string(format!("/proc/{old}/comm"))?)
    })?;
    find().map(drop)
}

fn start_server(scenario: &Scenario<'_>, name: &str, node: &str) -> Result<()> {
    let script = "cd /tmp; echo welcome >index.html; trap 'exit 7' TERM; httpd -f -p 8080 & wait";
    scenario.create(&format!("v1 Pod {name}"), pod(name, script, json!({"nodeName": node})))?;
    scenario.wait_for_output(&format!("get pod {name}"), "1/1")
}

pub(crate) fn dns_survives_the_agent_and_its_own_process(scenario: &Scenario<'_>) -> Result<()> {
    start_server(scenario, "web", "n1")?;
    let resolves = |name: &str| {
        scenario.run(&format!("create service clusterip {name} --tcp 80"))?;
        let lookup = format!(
            "exec web -- nslookup -type=a {name}.{}.svc.cluster.local",
            scenario.namespace
        );
        scenario.wait_for_output(&lookup, &scenario.field(&format!("service {name}"), ".spec.clusterIP")?)
    };
    resolves("first")?;
    let (before, _) = until("the DNS process", TIMEOUT, || scenario.process("n1", "node-dns"))?;
    without_failed_lookups(scenario, || {
        replace(scenario, "agent", || scenario.signal("n1", "agent", Signal::SIGKILL))?;
        resolves("second")
    })?;
    ensure!(
        scenario.process("n1", "node-dns")? == before,
        "the process was not adopted"
    );
    replace(scenario, "node-dns", || Ok(kill(before, Signal::SIGKILL)?))?;
    resolves("third")
}

pub(crate) fn a_node_that_cannot_enforce_a_policy_says_so(scenario: &Scenario<'_>) -> Result<()> {
    start_server(scenario, "web", "n1")?;
    let output = |arguments: &[&str]| Ok(text(&run(&mut scenario.cluster.trierarch(arguments))?.stdout));
    let nft = on_node(scenario, "n1", &["sh", "-c", "PATH=$PATH:/usr/sbin; command -v nft"])?;
    on_node(scenario, "n1", &["mount", "--bind", "/bin/false", nft.trim()])?;
    let check = || {
        scenario.create(
            "networking.k8s.io/v1 NetworkPolicy deny",
            json!({"spec": {"podSelector": {}}}),
        )?;
        scenario.wait_for_output("get node n1 -o jsonpath={.spec.taints}", "network-unavailable")?;
        eventually("node n1: the node cannot enforce network policies", || {
            output(&["health"])
        })?;
        eventually("PolicyNotEnforced", || output(&["why", "-n", &scenario.namespace]))?;
        scenario.wait_for_output(
            "get --raw /api/v1/nodes/n1/proxy/metrics",
            r#"reason="PolicyRulesFailed"} 1"#,
        )
    };
    let checked = check();
    on_node(scenario, "n1", &["umount", "--lazy", nft.trim()])?;
    checked?;
    scenario.wait_for_output("get node n1 -o jsonpath=[{.spec.taints}]", "[]")?;
    let is_enforced = || {
        eventually("trierarch-policy", || {
            on_node(scenario, "n1", &[nft.trim(), "list", "tables"])
        })
    };
    is_enforced()?;
    on_node(scenario, "n1", &[nft.trim(), "flush", "ruleset"])?;
    is_enforced()
}

pub(crate) fn a_node_reports_a_read_only_disk_and_restores_forwarding(scenario: &Scenario<'_>) -> Result<()> {
    const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
    let directory = format!("{}/nodes/n1/pki", scenario.cluster.data_dir().display());
    on_node(scenario, "n1", &["sh", "-c", &format!("echo 0 >{FORWARDING}")])?;
    on_node(
        scenario,
        "n1",
        &["mount", "--bind", "--read-only", &directory, &directory],
    )?;
    let checked = eventually("cannot write to its data directory", || {
        Ok(text(&run(&mut scenario.cluster.trierarch(&["why", "node/n1"]))?.stdout))
    });
    on_node(scenario, "n1", &["umount", &directory])?;
    checked?;
    scenario.wait_for_output("get node n1", " Ready ")?;
    scenario.wait_for_output("get node n1 -o jsonpath=[{.spec.taints}]", "[]")?;
    eventually("1", || on_node(scenario, "n1", &["cat", FORWARDING]))
}

pub(crate) fn a_deleted_node_returns_and_adopts_another_range(scenario: &Scenario<'_>) -> Result<()> {
    start_server(scenario, "web", "n1")?;
    start_server(scenario, "client", "n2")?;
    let old_range = scenario.field("node n1", ".spec.podCIDR")?;
    scenario.signal("n1", "agent", Signal::SIGSTOP)?;
    let other =
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "other"}, "spec": {"podCIDR": old_range}});
    let taken = scenario
        .run("delete node n1")
        .and_then(|_| scenario.cluster.create(&other));
    scenario.signal("n1", "agent", Signal::SIGCONT)?;
    taken?;
    let (address, _) = until("an address in the new range", TIMEOUT, || {
        let (range, address) = (
            scenario.field("node n1", ".spec.podCIDR")?,
            scenario.field("pod web", ".status.podIP")?,
        );
        let prefix = range.strip_suffix("0/24").context("no range")?;
        ensure!(
            range != old_range && address.starts_with(prefix),
            "{address} in {range}"
        );
        Ok(address)
    })?;
    scenario.wait_for_output(&format!("exec client -- timeout 2 wget -qO- {address}:8080"), "welcome")?;
    // The code shows that the container got its stop signal.
    scenario.wait_for_output(
        "get pod web -o jsonpath=code={..lastState.terminated.exitCode}",
        "code=7",
    )?;
    scenario.run("delete node other").map(drop)
}

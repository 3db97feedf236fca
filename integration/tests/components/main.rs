//! Crashes every component of a leader, a follower and an agent in turn, under an application that serves requests and
//! keeps changing. The components are taken from the running processes, so a new one is tested without a change here.
//!
//! Environment variables: `KUBECTL`, `TRIERARCH_BINARY`.
#![allow(clippy::print_stdout, reason = "a test runner prints its results")]

mod application;
mod tree;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use trierarch_integration::cluster::{Cluster, agent_pid, fail, run, succeed, text};
use trierarch_integration::steps::Steps;
use trierarch_integration::wait::until_every;

use crate::application::Application;

/// The node that runs the application, and whose components crash. The other node has only a client.
const NODE: &str = "n1";
const TIMEOUT: Duration = Duration::from_secs(120);
const UP_OPTIONS: &str = "--network 10.155.0.0 --port 7555 --node-cpus 1 --timeout 120";

fn main() -> Result<ExitCode> {
    let data_dir = Path::new("/var/tmp/trierarch-test/parts");
    Cluster::remove_leftovers(data_dir)?;
    let cluster = Cluster::up("parts", data_dir, &Vec::from_iter(UP_OPTIONS.split(' ')))?;
    let application = Application::deploy(&cluster)?;

    let mut steps = Steps::new(application);
    steps
        .always("a_crash_needs_experiments", |_| needs_experiments(&cluster))
        .step("each_component_of_an_agent_returns", |application| {
            application.run_during(|| tree::crash_each(&cluster, NODE))
        })
        .step("each_component_of_the_leader_returns", |application| {
            application.run_during(|| tree::crash_each(&cluster, &cluster.leader()?))
        })
        .step("each_component_of_a_follower_returns_and_it_can_lead", |application| {
            let master = follower(&cluster)?;
            application.run_during(|| {
                tree::crash_each(&cluster, &master)?;
                succeed(&mut cluster.trierarch(&["raft", "transfer", &master])).map(drop)
            })
        })
        .step("a_component_that_keeps_failing_is_reported", |_| {
            reports_failures(&cluster)
        })
        .step("a_vital_component_ends_its_process", |application| {
            ends_process(&cluster, &follower(&cluster)?)?;
            ends_process(&cluster, NODE)?;
            application.check_undisturbed()
        });
    let code = steps.finish();

    drop(cluster);
    Cluster::remove_leftovers(data_dir)?;
    Ok(code)
}

fn wait<T>(what: &str, check: impl FnMut() -> Result<T>) -> Result<T> {
    Ok(until_every(what, Duration::from_millis(200), TIMEOUT, check)?.0)
}

fn follower(cluster: &Cluster) -> Result<String> {
    let leader = cluster.wait_until_stable(TIMEOUT)?;
    let mut masters = cluster.masters()?.into_iter();
    masters.find(|master| *master != leader).context("there is no follower")
}

fn needs_experiments(cluster: &Cluster) -> Result<()> {
    for machine in ["m1", NODE] {
        let components = tree::wait_until_running(cluster, machine)?;
        let name = &components[0].name;
        let refusal = fail(&mut cluster.trierarch(&["components", "crash", machine, name]))?;
        ensure!(refusal.contains("experiments"), "{refusal}");
    }

    let path = format!("/api/v1/nodes/{NODE}/proxy/components/v1/kubelet/crash");
    let refusal = fail(&mut cluster.kubectl_command(&["create", "--raw", &path, "--filename=/dev/null"]))?;
    ensure!(refusal.contains("Forbidden"), "{refusal}");

    succeed(&mut cluster.trierarch(&["raft", "experiments", "enable"])).map(drop)
}

fn reports_failures(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader()?;
    let server = format!("--server={}", cluster.server(&leader)?);
    let diagnose = |command: &[&str]| Ok(text(&run(&mut cluster.trierarch(command))?.stdout));
    let get = |path: &str| cluster.kubectl(&["get", &server, "--raw", path]);

    let node = format!("/api/v1/nodes/{NODE}");
    let node_metrics = format!("{node}/proxy/metrics");
    for (machine, name, status, metrics, subject) in [
        (
            leader.as_str(),
            "certificate-renewal",
            "/readyz?verbose",
            "/metrics",
            "-A",
        ),
        (NODE, "class-shares", node.as_str(), node_metrics.as_str(), "node/n1"),
    ] {
        let expect = |wanted: &str, read: &dyn Fn() -> Result<String>| {
            wait(&format!("the report of {name}"), || {
                tree::keep_failing(cluster, machine, name)?;
                let report = read()?;
                ensure!(report.contains(wanted), "{report}");
                Ok(())
            })
        };
        // `get` succeeds only while the master is ready.
        expect(name, &|| get(status))?;
        expect(
            &format!("trierarch_component_healthy{{component=\"{name}\"}} 0"),
            &|| get(metrics),
        )?;
        expect(name, &|| diagnose(&["health"]))?;
        expect(name, &|| diagnose(&["why", subject]))?;
    }

    wait("the recovery", || {
        let report: String = diagnose(&["health"])?;
        ensure!(!report.contains("keeps failing"), "{report}");
        Ok(())
    })
}

fn ends_process(cluster: &Cluster, machine: &str) -> Result<()> {
    let pid = || match machine {
        NODE => agent_pid(&cluster.data_dir().join("nodes").join(NODE)),
        master => cluster.pid(master),
    };

    for component in tree::list(cluster, machine)?.iter().filter(|each| each.vital) {
        let before = pid()?;
        tree::crash(cluster, machine, &component.name)?;
        wait("a new process", || {
            ensure!(pid()? != before, "{machine} runs without {}", component.name);
            Ok(())
        })?;
        tree::wait_until_running(cluster, machine)?;

        let cause = format!("the vital component {} failed", component.name);
        ensure!(
            cluster.log(machine)?.contains(&cause),
            "{machine} has not logged: {cause}"
        );
    }
    Ok(())
}

//! Follows a new user from `up` to `down`, with the real kubectl. Each step is a test.
//!
//! The steps share one cluster and build on each other: the leader must be killed *while* clients in pods are being
//! served, and a cluster per step would be too expensive for CI. A failed step does not stop the later ones, so that
//! one failure does not hide another. The request counters of the clients in pods show whether the pods kept serving.
//! Durations are printed with their targets, and a step fails only if it misses its target by far, because the host may
//! be busy.
//!
//! The steps run in order. A command-line argument selects the steps whose names contain it (`up` and `down` always
//! run). Environment variables: `KUBECTL` (the kubectl binary), `TRIERARCH_BINARY` (the binary under test) and
//! `TRIERARCH_KEEP` (leaves the cluster running).

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test runner prints its results"
)]

mod daily;
mod extend;
mod faults;
mod other_tools;
mod shop;
mod users;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use trierarch_integration::cluster::{Cluster, fail, succeed};
use trierarch_integration::steps::{Steps, is_long};
use trierarch_integration::traces::HostResources;
use trierarch_integration::traffic::Traffic;

const NAME: &str = "ut";
const NETWORK: &str = "10.131.77.0";
const PORT: &str = "16643";
const NODES: [&str; 2] = ["n1", "n2"];
/// The timeout for any condition. It is long enough for a busy host, so exceeding it indicates a bug.
const TIMEOUT: Duration = Duration::from_secs(180);

/// The state that the steps share.
struct World {
    cluster: Cluster,
    /// Clients on both nodes that send requests to the shop continuously once it runs.
    traffic: Option<Traffic>,
}

fn main() -> ExitCode {
    if !nix::unistd::geteuid().is_root() {
        eprintln!("this test needs root: it creates network namespaces, mounts and cgroups");
        return ExitCode::FAILURE;
    }
    let data_dir = PathBuf::from("/var/tmp/trierarch-test").join(NAME);
    let (cluster, before) = match start(&data_dir) {
        Ok(started) => started,
        Err(error) => {
            println!("test up ... FAILED\n     {error:#}\ntest result: FAILED. 0 passed; 1 failed");
            return ExitCode::FAILURE;
        }
    };
    let mut steps = Steps::new(World { cluster, traffic: None });
    steps
        .step("two_nodes_are_ready", |world| two_nodes_are_ready(&world.cluster))
        .step("a_second_up_is_refused", |world| a_second_up_is_refused(&world.cluster))
        .step("the_shop_is_built_and_pushed", |world| {
            shop::is_built_and_pushed(&world.cluster)
        })
        .step("other_tools_push", |world| other_tools::push(&world.cluster))
        .step("the_shop_runs_on_both_nodes", |world| {
            shop::runs_on_both_nodes(&world.cluster)
        })
        .step("a_watch_reports_the_pod_lifecycle", |world| {
            daily::a_watch_reports_the_pod_lifecycle(&world.cluster)
        })
        .step("both_containers_share_volume_and_localhost", |world| {
            shop::containers_share_volume_and_localhost(&world.cluster)
        })
        .step("the_service_reaches_every_replica_from_both_nodes", |world| {
            shop::service_reaches_every_replica(&world.cluster)
        })
        .step("clients_on_both_nodes_start_sending_requests", |world| {
            world.traffic = Some(Traffic::start(&world.cluster, &NODES, TIMEOUT)?);
            Ok(())
        })
        .step("exec_carries_streams_and_exit_codes", |world| {
            daily::exec(&world.cluster)
        })
        .step("logs_are_read_and_followed", |world| daily::logs(&world.cluster))
        .step("describe_shows_status_and_events", |world| {
            daily::describe(&world.cluster)
        })
        .step("port_forward_reaches_a_pod_and_a_service", |world| {
            daily::port_forward(&world.cluster)
        })
        .step("scale_label_and_annotate", |world| {
            daily::scale_and_label(&world.cluster)
        })
        .step("a_rollout_is_followed_undone_and_restarted", |world| {
            daily::rollout(&world.cluster)
        })
        .step("no_request_was_dropped_by_rollouts", faults::no_request_was_dropped)
        .step("a_deleted_pod_is_replaced", |world| daily::delete_pod(&world.cluster))
        .step("mistakes_with_the_shop_are_refused", |world| {
            daily::mistakes(&world.cluster)
        })
        .step("a_crd_is_created_and_deleted", |world| {
            extend::a_crd_is_created_and_deleted(&world.cluster)
        })
        .step("service_account_tokens_and_role_aggregation_work", |world| {
            extend::service_account_tokens_and_role_aggregation_work(&world.cluster)
        })
        .step("a_user_is_added_and_revoked", |world| {
            users::a_user_is_added_and_revoked(&world.cluster)
        })
        .step("a_leaked_admin_kubeconfig_is_replaced", |world| {
            users::a_leaked_admin_kubeconfig_is_replaced(&world.cluster)
        })
        .step("an_unavailable_api_service_is_reported", |world| {
            extend::an_unavailable_api_service_is_reported(&world.cluster)
        })
        .step(
            "restarted_agents_adopt_their_containers",
            faults::restarted_agents_adopt_their_containers,
        );
    kill_the_leader_repeatedly(&mut steps);
    steps
        .step("a_stopped_node_is_replaced", faults::stopped_node_is_replaced)
        .step("deleting_the_shop_leaves_no_pod", daily::delete_all)
        .step("a_revoked_node_is_replaced", |world| {
            users::a_revoked_node_is_replaced(&world.cluster)
        });
    if std::env::var_os("TRIERARCH_KEEP").is_some() {
        println!(
            "the cluster is still running: export KUBECONFIG={}/kubeconfig",
            data_dir.display()
        );
        let (code, world) = steps.report();
        std::mem::forget(world);
        return code;
    }
    steps.always("down_leaves_nothing", move |world| {
        world.cluster.down()?;
        before.compare(&HostResources::of(NAME))
    });
    steps.finish()
}

fn kill_the_leader_repeatedly(steps: &mut Steps<World>) {
    let rounds = if is_long() { 5 } else { 2 };
    for round in 1..=rounds {
        steps.step(&format!("the_leader_is_killed_{round}_of_{rounds}"), move |world| {
            faults::leader_is_killed(world, round)
        });
    }
}

/// Removes what an earlier run may have left, and starts the cluster.
fn start(data_dir: &Path) -> Result<(Cluster, HostResources)> {
    Cluster::remove_leftovers(data_dir)?;
    let before = HostResources::of(NAME);
    let options = [
        "--network",
        NETWORK,
        "--port",
        PORT,
        "--node-cpus",
        "2",
        "--node-memory",
        "2Gi",
        "--timeout",
        "120",
    ];
    Ok((Cluster::up(NAME, data_dir, &options)?, before))
}

fn two_nodes_are_ready(cluster: &Cluster) -> Result<()> {
    let table = cluster.kubectl(&["get", "nodes", "-o", "wide"])?;
    ensure!(
        table
            .lines()
            .filter(|line| line.split_whitespace().nth(1) == Some("Ready"))
            .count()
            == 2,
        "{table}"
    );
    for part in [
        "INTERNAL-IP",
        "CONTAINER-RUNTIME",
        "10.131.77.21",
        "10.131.77.22",
        "trierarch://",
        "v1.37.2",
    ] {
        ensure!(table.contains(part), "{part} is missing in\n{table}");
    }
    versions_agree(cluster, &table)
}

/// Checks that the nodes, the API server and every master report the version that `--version` prints.
fn versions_agree(cluster: &Cluster, nodes: &str) -> Result<()> {
    let printed = succeed(&mut cluster.trierarch(&["--version"]))?;
    let version = printed.split_whitespace().nth(1).unwrap_or_default();
    let build_metadata = format!("+trierarch.{}", version.replace('+', "."));
    ensure!(nodes.matches(&build_metadata).count() == 2, "{printed}{nodes}");
    let server = cluster.kubectl(&["get", "--raw", "/version"])?;
    ensure!(server.contains(&build_metadata), "{printed}{server}");
    let masters = succeed(&mut cluster.trierarch(&["raft", "status"]))?;
    ensure!(masters.matches(version).count() == 3, "{printed}{masters}");
    Ok(())
}

fn a_second_up_is_refused(cluster: &Cluster) -> Result<()> {
    let error = fail(&mut cluster.trierarch(&["up", "--name", NAME]))?;
    ensure!(error.contains("is already running"), "{error}");
    two_nodes_are_ready(cluster)
}

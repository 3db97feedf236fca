//! Tests common workloads other than Deployments, with the real kubectl on one cluster: a database, jobs, daemons,
//! autoscalers, policies and a web site.
//!
//! Each step has its own namespace. A command-line argument selects the steps whose name contains it.
#![allow(clippy::print_stdout, reason = "a test runner prints its results")]

mod annotations;
mod certificates;
mod csi;
mod devices;
mod disk_limits;
mod floating;
mod gateway;
mod gateway_crds;
mod ingress_process;
mod isolation;
mod leaks;
mod like_kubelet;
mod monitoring;
mod mounts;
mod node_repair;
mod noisy_neighbour;
mod resize;
mod scale_to_zero;
mod scenario;
mod services;
mod slow_readers;
mod static_pods;
mod storage;
mod traffic;
mod undo;
mod workloads;

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::Result;
use trierarch_integration::cluster::{Cluster, succeed};
use trierarch_integration::steps::Steps;
use trierarch_integration::traces::HostResources;

use crate::scenario::Scenario;

const NAME: &str = "ap";
const OPTIONS: &[&str] = &[
    "--network",
    "10.131.91.0",
    "--port",
    "16691",
    "--node-cpus",
    "1",
    "--timeout",
    "120",
];
const NODES: [&str; 2] = ["10.131.91.21", "10.131.91.22"];

type Step = fn(&Scenario<'_>) -> Result<()>;

macro_rules! named {
    ($($step:path),* $(,)?) => { [$((stringify!($step), $step as Step)),*] };
}

fn main() -> Result<ExitCode> {
    let data_dir = Path::new("/var/tmp/trierarch-test").join(NAME);
    Cluster::remove_leftovers(&data_dir)?;
    let (before, shop) = (
        HostResources::of(NAME),
        std::env::var("CARGO_MANIFEST_DIR")? + "/../docs/demo/shop",
    );
    let cluster = Cluster::up_with(NAME, &data_dir, OPTIONS, &[("TRIERARCH_INGRESS_ACCESS_LOG", "true")])?;
    succeed(&mut Command::new(format!("{shop}/prepare")))?;
    succeed(&mut cluster.trierarch(&["image", "build", "-t", "shop:1", &shop]))?;
    let mut steps = Steps::new(cluster);
    let all = named![
        workloads::jobs_complete_or_report_why_they_failed,
        workloads::daemon_sets_and_stateful_sets_roll_out_and_roll_back,
        workloads::load_is_measured_and_triggers_autoscaling,
        workloads::an_image_with_common_quirks_becomes_ready,
        workloads::containers_receive_sigterm_before_sigkill,
        workloads::admission_checks_types_and_audits,
        monitoring::the_series_that_dashboards_and_alerts_use_are_served,
        leaks::sessions_and_pod_workers_are_not_leaked,
        leaks::the_end_of_its_input_detaches_a_client,
        slow_readers::exec_delivers_all_output_to_a_slow_reader,
        slow_readers::a_forwarded_port_carries_both_directions_at_once,
        services::a_service_in_an_added_range_follows_hints_and_reports_its_health,
        traffic::policies_apply_to_the_first_packet_and_to_open_connections,
        traffic::a_site_stays_available_during_rollout_scaling_and_drain,
        annotations::nginx_annotations_take_effect_and_fail_closed,
        gateway::a_gateway_follows_its_crds_and_grants,
        ingress_process::policies_treat_the_proxy_alike_on_every_node,
        ingress_process::a_renewal_and_an_upgrade_drop_no_request,
        floating::services_and_ingresses_get_addresses_from_a_range,
        resize::a_resize_waits_for_memory_or_restarts_the_container,
        scale_to_zero::requests_start_the_pods_and_keep_them_running,
        noisy_neighbour::a_tenant_cannot_hurt_the_others,
        storage::unusable_claims_and_volumes_report_events,
        storage::ephemeral_volumes_follow_the_pod_lifecycle,
        storage::the_last_of_many_quick_changes_reaches_a_volume,
        storage::a_collector_finds_the_logs_of_its_node,
        mounts::volumes_are_mounted_inside_config_maps_and_secrets,
        mounts::a_lost_directory_is_not_replaced_by_an_empty_one,
        mounts::the_node_enforces_volume_options,
        mounts::only_an_empty_device_is_formatted,
        mounts::a_block_volume_is_a_device_with_the_access_of_its_claim,
        csi::a_driver_gets_tokens_publishes_devices_and_updates_its_limit,
        csi::a_pod_whose_mount_was_refused_can_be_deleted,
        csi::calls_are_retried_after_a_driver_crash,
        disk_limits::terminating_pods_and_growing_claims_are_evicted,
        storage::a_database_keeps_acknowledged_writes,
        isolation::pods_get_the_isolation_that_they_request_or_an_event,
        like_kubelet::containers_observe_the_same_as_with_the_kubelet,
        certificates::certificates_are_issued_renewed_or_denied,
        devices::a_device_has_one_holder_across_restarts,
        static_pods::a_static_pod_follows_its_file,
        undo::a_change_is_listed_and_taken_back,
        undo::a_deleted_namespace_returns_with_its_retained_data,
        node_repair::dns_survives_the_agent_and_its_own_process,
        node_repair::a_node_that_cannot_enforce_a_policy_says_so,
        node_repair::a_node_reports_a_read_only_disk_and_restores_forwarding,
        node_repair::a_deleted_node_returns_and_adopts_another_range,
    ];
    for (number, (name, step)) in all.into_iter().enumerate() {
        steps.step(name, |cluster| {
            Scenario::run_step(cluster, format!("step-{number}"), step)
        });
    }
    steps.always("all_namespaces_can_be_deleted", |cluster| {
        let terminating = [
            "delete",
            "namespaces",
            "--field-selector=status.phase=Terminating",
            "--timeout=60s",
        ];
        cluster.kubectl(&terminating).map(drop)
    });
    steps.always("down_leaves_nothing", move |cluster| {
        cluster.down().and_then(|_| before.compare(&HostResources::of(NAME)))
    });
    Ok(steps.finish())
}

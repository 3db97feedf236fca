//! Tests `trierarch why` on a real cluster. Each case breaks something, checks the diagnosis, runs the suggested command
//! and waits for the recovery. The suite also tests the evidence that the cluster gives to stock kubectl.
//!
//! The suite runs in a network namespace without a route to other machines. Cases that stay within their Kubernetes
//! namespace run concurrently.
//!
//! Command-line arguments select the cases whose name contains one of them. `WHY_SHOW=1` prints each diagnosis as text.
//! `WHY_CLUSTER=NAME` renames the cluster, so that two runs can share a machine.
#![allow(clippy::print_stdout, reason = "a test runner prints its results")]

mod case;
mod causes;
mod command;
mod evidence;
mod fixture;
mod objects;
mod registry;

use std::process::ExitCode;

use anyhow::Result;
use trierarch_integration::steps::Steps;
use trierarch_integration::{named, offline};

use crate::case::Case;
use crate::causes::{clients, crashing, files, no_pods, not_starting, pending, routing, stuck, unreachable};
use crate::fixture::Fixture;

/// The number of cases that run at a time. They spend most of their time waiting.
const CONCURRENCY: usize = 12;

type Test = (&'static str, fn(&Case<'_>) -> Result<()>);

/// The slowest cases come first.
const CONCURRENT: &[Test] = named![
    crashing::eviction,
    stuck::finalizer_in_a_namespace,
    stuck::finalizer_on_a_pod,
    stuck::autoscaler_without_requests,
    command::a_normal_rollout_has_no_finding,
    evidence::get_pods_shows_pull_progress,
    evidence::a_retry_that_showed_progress_still_backs_off,
    crashing::failing_readiness_probe,
    crashing::failing_liveness_probe,
    crashing::exit_code_and_log,
    crashing::out_of_memory,
    routing::selector_that_matches_a_worker,
    routing::service_in_another_namespace,
    routing::custom_kind,
    files::slow_start,
    files::job_with_a_helper,
    files::class_of_a_stateful_set,
    files::sub_path,
    files::mount_over_the_program,
    files::permission_on_a_volume,
    files::read_only_root,
    files::crlf,
    files::named_user,
    files::memory_unit,
    clients::misspelt_service,
    clients::service_name,
    clients::host_network,
    clients::dropped_at_the_server,
    clients::dropped_queries,
    unreachable::selector,
    unreachable::target_port,
    unreachable::loopback,
    unreachable::network_policy,
    unreachable::ingress_class,
    unreachable::ingress_host,
    unreachable::ingress_certificate,
    causes::api::forbidden_request,
    causes::api::deleted_workload,
    causes::api::outdated_environment,
    no_pods::stuck_rollout,
    no_pods::paused_rollout,
    no_pods::suspended_job,
    no_pods::quota,
    no_pods::limit_range,
    no_pods::pod_security,
    no_pods::webhook,
    no_pods::service_account,
    pending::node_affinity,
    pending::pod_affinity,
    pending::spread,
    pending::host_port,
    pending::unbound_claim,
    pending::misplaced_claim,
    pending::scheduling_gate,
    not_starting::mistyped_image,
    not_starting::image_not_pushed,
    not_starting::missing_credentials,
    not_starting::wrong_credentials,
    not_starting::architecture_of_an_image,
    not_starting::architecture_of_an_index,
    not_starting::config_map,
    not_starting::secret,
    not_starting::key,
    not_starting::bad_command,
    not_starting::init_container,
    not_starting::mount,
    command::one_line_per_cause,
    command::exit_statuses,
    command::a_viewer_sees_only_what_the_role_allows,
    evidence::events_name_the_shortfall,
    evidence::diagnostics_cover_only_the_pod,
    evidence::the_node_keeps_the_reason_for_a_stop,
    evidence::masters_look_up_image_names,
];

/// These cases measure time or concern the whole cluster, so they run one after the other.
const SEQUENTIAL: &[Test] = named![
    evidence::a_new_image_ends_the_back_off,
    evidence::a_new_secret_or_name_ends_the_back_off,
    command::a_healthy_cluster_has_no_finding,
    routing::route_and_gateway,
    pending::resource,
    pending::taint,
    stuck::disruption_budget,
    stuck::lost_node,
    stuck::lost_quorum,
];

fn main() -> Result<ExitCode> {
    offline::enter()?;
    let fixture = Fixture::start()?;
    let mut steps = Steps::with_filter((), None);
    let words: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    steps.concurrently(CONCURRENT, &words, CONCURRENCY, |test| Case::run(&fixture, test));
    steps.concurrently(SEQUENTIAL, &words, 1, |test| Case::run(&fixture, test));
    Ok(steps.finish())
}

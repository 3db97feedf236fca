//! A lost quorum, and masters that are down, cannot serve, refuse writes or have an unhealthy component.

use std::net::SocketAddr;

use serde::Deserialize as _;
use serde_json::Value;
use trierarch_api::json::{items, str_field};
use trierarch_supervision::{ComponentList, ComponentStatus};

use super::node::restart_over_ssh;
use crate::finding::{Cause, Finding, Fix, ObjectRef, Scope};
use crate::live_masters;
use crate::snapshot::Query;
use crate::text::between;
use crate::view::View;

pub(crate) const STATUS: &str = "/raft/v1/status";

pub(crate) fn check(view: &View<'_>) -> Vec<Finding> {
    if view.snapshot.is_stale {
        view.skip("the latest changes", "the objects come from one master's copy");
    } else if *view.scope != Scope::Cluster && view.snapshot.bypassed.is_none() {
        return Vec::new();
    }
    let status = view
        .document(Query::Json(STATUS.to_owned()), "masters")
        .found()
        .unwrap_or(&Value::Null);
    match status["no_quorum"].as_str().or(view.snapshot.no_quorum.as_deref()) {
        Some(reason) => vec![quorum_lost(view, status, reason)],
        None => {
            let mut findings = unhealthy_members(view, status);
            if findings.is_empty() {
                findings.extend(bypassed(view));
            }
            findings.extend(read_only(view, status));
            findings.extend(members(status).filter_map(|(member, address)| components(view, member, address)));
            findings
        }
    }
}

/// Returns the members in a master's status, each with the address of its API.
pub(crate) fn members(status: &Value) -> impl Iterator<Item = (&Value, SocketAddr)> {
    items(status, "members").filter_map(|member| Some((member, str_field(member, "api_address").parse().ok()?)))
}

fn masters() -> ObjectRef {
    ObjectRef::new("Cluster", "", "masters")
}

fn quorum_lost(view: &View<'_>, status: &Value, reason: &str) -> Finding {
    let missing = between(reason, "(", ")").and_then(host).unwrap_or_default();
    Finding::new(
        Cause::QuorumLost,
        masters(),
        "the masters have no quorum, so nothing can be changed",
    )
    .because(format!("The master that responded reports: {reason}"))
    .because(str_field(status, "abstains"))
    .because("Running pods, Services and Ingresses keep working.")
    .fixed_by(bring_back(view, status, &missing))
}

fn read_only(view: &View<'_>, status: &Value) -> Option<Finding> {
    let reason = status["read_only"].as_str()?;
    let summary = format!("master {} refuses writes", status["node_id"]);
    let fix = Fix::new(
        "Free space on the master's disk, or repair the disk. Then check all masters.",
        view.local_command("raft", &["status"]),
    );
    Some(
        Finding::new(Cause::StoreReadOnly, masters(), summary)
            .because(reason)
            .fixed_by(fix),
    )
}

fn unhealthy_members(view: &View<'_>, status: &Value) -> Vec<Finding> {
    let slice = view
        .document(Query::Json(live_masters::PATH.to_owned()), "masters")
        .found();
    let live = slice.map(live_masters::addresses);
    let voters = || members(status).filter(|(member, _)| str_field(member, "role").eq_ignore_ascii_case("voter"));
    let check = |(member, api_address): (&Value, SocketAddr)| {
        let (name, address) = (
            format!("master {} at {}", member["id"], api_address.ip()),
            api_address.ip().to_string(),
        );
        let is_read_only = member["id"] == status["node_id"] && status["read_only"].is_string();
        let readiness = view.document(Query::Readiness(api_address), &name).found();
        if let Some(reason) = readiness.and_then(Value::as_str).filter(|_| !is_read_only) {
            let finding = Finding::new(
                Cause::MasterNotServing,
                masters(),
                format!("{name} cannot serve: {reason}"),
            );
            let fix = if items(status, "faults").next().is_some() || view.snapshot.caller.has_experiments {
                bring_back(view, status, &address)
            } else {
                check_masters(view)
            };
            return Some(
                finding
                    .because("It responds, but fails its readiness check.")
                    .fixed_by(fix),
            );
        }
        let live = live.as_ref().filter(|live| !live.contains(&address.as_str()))?;
        let total = voters().count();
        let finding = Finding::new(
            Cause::MasterDown,
            masters(),
            format!("{name} does not respond to the leader"),
        )
        .because(format!(
            "{} of {total} masters respond, and a quorum needs {}.",
            live.len(),
            total / 2 + 1
        ));
        Some(finding.fixed_by(bring_back(view, status, &address)))
    };
    voters().filter_map(check).collect()
}

fn components(view: &View<'_>, member: &Value, address: SocketAddr) -> Option<Finding> {
    let master = format!("master {} at {}", member["id"], address.ip());
    let list = view.document(Query::Components(address), &master).found()?;
    let mut unhealthy = ComponentList::deserialize(list).ok()?.components;
    unhealthy.retain(|component| component.state.is_unhealthy());
    if unhealthy.is_empty() {
        return None;
    }

    let names = Vec::from_iter(unhealthy.iter().map(|component| component.name.as_str()));
    let summary = format!("{master} has unhealthy components: {}", names.join(", "));
    let fix = Fix::new(
        "List the components, and read the master's log.",
        view.local_command("components", &[]),
    );
    let finding = Finding::new(Cause::ComponentFailing, masters(), summary);
    Some(
        finding
            .because_all(unhealthy.iter().filter_map(ComponentStatus::problem))
            .fixed_by(fix),
    )
}

/// Reports the kubeconfig's master if it cannot serve. A removed master is not among the members.
fn bypassed(view: &View<'_>) -> Option<Finding> {
    let (server, error) = view.snapshot.bypassed.as_ref()?;
    let summary = format!("the master at {server} cannot serve: {error}");
    let finding = Finding::new(Cause::MasterNotServing, masters(), summary)
        .because("The kubeconfig points to this master. The diagnosis used another one.");
    Some(finding.fixed_by(check_masters(view)))
}

fn check_masters(view: &View<'_>) -> Fix {
    Fix::new(
        "Check the master's disk, and its connection to the other masters. Start with this command on a master.",
        view.local_command("health", &[]),
    )
}

fn host(address: &str) -> Option<String> {
    Some(address.parse::<SocketAddr>().ok()?.ip().to_string())
}

fn bring_back(view: &View<'_>, status: &Value, address: &str) -> Fix {
    let caller = &view.snapshot.caller;
    let members = items(status, "members").filter_map(|member| host(str_field(member, "api_address")));
    let is_local = members
        .chain([address.to_owned()])
        .any(|address| caller.local_addresses.contains(&address));
    let clear_faults = view.local_command("raft", &["fault", "clear"]);
    if items(status, "faults").next().is_some() {
        Fix::new("End the faults that an experiment has injected.", clear_faults)
    } else if is_local && caller.has_experiments {
        // A master does not know the faults of the others.
        Fix::new(
            "End any injected faults. If there are none, run `trierarch health`.",
            clear_faults,
        )
    } else if is_local {
        let description = "A local cluster restarts its masters by itself. Find out what prevents that.";
        Fix::new(description, view.local_command("health", &[]))
    } else {
        restart_over_ssh(
            "Start each missing master, or repair its network.",
            address,
            "trierarch-server",
        )
    }
}

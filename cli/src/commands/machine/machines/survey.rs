//! Lists a cluster's machines with their health, and decides which one may be restarted next.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use trierarch_api::conditions::HasConditions;
use trierarch_api::json::items;
use trierarch_client::{Client, Config, Request};
use trierarch_raft::{MemberRole, Status};

use crate::machine::Role;

const STATUS: &str = "/raft/v1/status";

/// The machines of a cluster, by address.
pub(super) type Machines = BTreeMap<IpAddr, Machine>;

#[derive(Default)]
pub(super) struct Machine {
    /// The name of its node, or else its address.
    pub(super) name: String,
    pub(super) roles: Vec<Role>,
    pub(super) is_leader: bool,
    pub(super) is_voter: bool,
    pub(super) problem: Option<String>,
}

/// Queries every master and lists the nodes, except for those named in `skipped`.
pub(super) async fn machines(client: &Client, skipped: &[String]) -> anyhow::Result<Machines> {
    let group: Status = client
        .get(STATUS)
        .await
        .context("this machine's master does not respond")?;
    let mut machines = Machines::new();
    for member in &group.members {
        let address: SocketAddr = member.api_address.parse().context("a master has no IP address")?;
        let problem = check_master(client, address, group.committed).await.err();
        let machine = Machine {
            name: address.ip().to_string(),
            roles: vec![Role::Server],
            is_leader: group.leader == Some(member.id),
            is_voter: member.role == MemberRole::Voter,
            problem: problem.map(|error| format!("its master is not ready: {error:#}")),
        };
        ensure!(
            machines.insert(address.ip(), machine).is_none(),
            "two masters share {}",
            address.ip()
        );
    }
    let nodes: Value = client.get("/api/v1/nodes").await.context("cannot list the nodes")?;
    for node in items(&nodes, "items") {
        let name = node["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let address = items(&node["status"], "addresses").find(|address| address["type"] == "InternalIP");
        let address = address.and_then(|address| address["address"].as_str()?.parse::<IpAddr>().ok());
        let is_skipped = skipped.contains(&name);
        // A skipped master still counts: restarting another one while it is down could cost the quorum.
        if is_skipped
            && !address.is_some_and(|address| {
                machines
                    .get(&address)
                    .is_some_and(|known| known.roles == [Role::Server])
            })
        {
            continue;
        }
        let address = address.with_context(|| format!("node {name} has no address: pass --skip {name}"))?;
        let machine = machines.entry(address).or_default();
        ensure!(
            !machine.roles.contains(&Role::Agent),
            "nodes {} and {name} share {address}: delete one",
            machine.name
        );
        machine.name = name;
        machine.roles.push(Role::Agent);
        let is_ready = node.is_ready();
        if !is_ready && !is_skipped {
            machine.problem.get_or_insert("its node is not ready".to_owned());
        }
    }
    Ok(machines)
}

async fn check_master(client: &Client, address: SocketAddr, committed: u64) -> anyhow::Result<()> {
    let client = Client::new(Config {
        servers: vec![format!("https://{address}")],
        timeout: Duration::from_secs(5),
        ..client.config().clone()
    })?;
    client
        .request(Request {
            path: "/readyz".to_owned(),
            ..Request::default()
        })
        .await?;
    let status: Status = client.get(STATUS).await?;
    let refusal = status.refused.into_values().next();
    if let Some(problem) = status.no_quorum.or(status.read_only).or(status.abstains).or(refusal) {
        bail!(problem);
    }
    ensure!(status.leader.is_some(), "it knows no leader");
    ensure!(status.last_log >= committed, "it has not caught up");
    Ok(())
}

/// Fails if any machine other than `except` has a problem.
pub(super) fn check(machines: &Machines, except: Option<IpAddr>) -> anyhow::Result<()> {
    let others = machines.iter().filter(|(address, _)| Some(**address) != except);
    let problems =
        Vec::from_iter(others.filter_map(|(_, one)| Some(format!("{}: {}", one.name, one.problem.as_ref()?))));
    ensure!(
        problems.is_empty(),
        "the cluster is not healthy: {}",
        problems.join("; ")
    );
    Ok(())
}

/// The sort key of the upgrade: the machine at which an earlier run stopped, the followers, the leader, the nodes.
pub(super) fn turn(machine: &Machine, is_unfinished: bool) -> [bool; 3] {
    [
        !is_unfinished,
        !machine.roles.contains(&Role::Server),
        machine.is_leader,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_goes_after_its_followers_and_before_the_nodes() {
        let turn = |role, is_leader, is_unfinished| {
            turn(
                &Machine {
                    roles: vec![role],
                    is_leader,
                    ..Machine::default()
                },
                is_unfinished,
            )
        };
        let turns = [
            turn(Role::Agent, false, true),
            turn(Role::Server, false, false),
            turn(Role::Server, true, false),
            turn(Role::Agent, false, false),
        ];
        assert!(turns.is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn only_the_machine_to_be_repaired_may_have_a_problem() {
        let [broken, other] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let machine = Machine {
            problem: Some("down".to_owned()),
            ..Machine::default()
        };
        let machines = Machines::from([(broken, machine), (other, Machine::default())]);
        assert_eq!(
            [None, Some(other), Some(broken)].map(|except| check(&machines, except).is_ok()),
            [false, false, true]
        );
    }
}

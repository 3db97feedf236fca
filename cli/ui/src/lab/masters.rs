//! Finds the masters and asks each of them for its Raft status. None of this needs a leader.

use std::time::Duration;

use futures::future::{join_all, select_ok};
use serde::Deserialize as _;
use trierarch_client::{Client, Config, Error};
use trierarch_raft::{Member, Status};

use super::directory;

/// The time after which a master counts as unreachable.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
/// The time to wait for the first response of any master.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of one master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Master {
    pub name: String,
    /// `Leader`, `Follower`, `Candidate`, `Learner` or `Unreachable`.
    pub role: String,
    pub term: Option<u64>,
    /// The number of committed entries that the master has not applied yet.
    pub lag_entries: Option<u64>,
}

/// Returns the state of all masters, ordered by name.
///
/// # Errors
/// Fails if no master responds, or if the user may not read the Raft status.
pub async fn masters(client: &Client) -> Result<Vec<Master>, Error> {
    let first = any_status(client).await?;
    let statuses = all_statuses(client, &first).await;
    // The first response is older than the others, so it would always seem to lag behind them on a busy cluster.
    let committed = match first.no_quorum {
        None => first.committed,
        Some(_) => statuses
            .iter()
            .flatten()
            .map(|status| status.committed)
            .max()
            .unwrap_or(0),
    };
    let pairs = first.members.iter().zip(&statuses);
    let mut masters: Vec<_> = pairs
        .map(|(member, status)| describe(client, member, status.as_ref(), committed))
        .collect();
    masters.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(masters)
}

/// Returns a client that talks only to the master with this name, among those that [`masters`] has found.
pub fn client_of(client: &Client, name: &str, timeout: Duration) -> anyhow::Result<Client> {
    let mut members = directory::members(client);
    members.retain(|member| directory::name(client, member.id) == name);
    match &members[..] {
        [member] => Ok(client_for(client, member, timeout)?),
        [] => anyhow::bail!("the cluster has no master {name:?}"),
        _ => anyhow::bail!("several masters have the name {name:?}"),
    }
}

fn describe(client: &Client, member: &Member, status: Option<&Status>, committed: u64) -> Master {
    let role = match status.map(|status| status.role.as_str()) {
        Some("leader") => "Leader",
        Some("follower") => "Follower",
        Some("candidate") => "Candidate",
        Some("learner") => "Learner",
        _ => "Unreachable",
    };
    Master {
        name: directory::name(client, member.id),
        role: role.to_owned(),
        term: status.map(|status| status.term),
        lag_entries: status.map(|status| committed.saturating_sub(status.applied)),
    }
}

/// Returns the status of the master that responds first.
pub(super) async fn any_status(client: &Client) -> Result<Status, Error> {
    let ask = async |server| match status(&pinned(client, server, DISCOVERY_TIMEOUT)?).await {
        // All masters would refuse the user, so there is no need to wait for the others.
        Err(Error::Api(refusal)) if refusal.reason == trierarch_api::Reason::Forbidden => Ok(Err(refusal)),
        response => response.map(Ok),
    };
    let mut servers = client.servers();
    servers.extend(directory::members(client).iter().map(|member| url(client, member)));
    let (first, _slower) = select_ok(servers.into_iter().map(|server| Box::pin(ask(server)))).await?;
    Ok(first?)
}

/// Returns the status of each member that `first` lists, or `None` for one that does not respond.
pub(super) async fn all_statuses(client: &Client, first: &Status) -> Vec<Option<Status>> {
    let ask = async |member: &Member| {
        if member.id == first.node_id {
            return Some(first.clone());
        }
        status(&client_for(client, member, TIMEOUT).ok()?).await.ok()
    };
    join_all(first.members.iter().map(ask)).await
}

/// Returns the status of one master, and updates the directory with it.
pub(super) async fn status(master: &Client) -> Result<Status, Error> {
    let fields: serde_json::Value = master.get("/raft/v1/status").await?;
    let status = Status::deserialize(&fields).map_err(|error| Error::Decode(error.to_string()))?;
    directory::record(master, &status, fields["name"].as_str());
    Ok(status)
}

/// Returns a client that has the credentials of `client` and talks only to `member`.
pub(super) fn client_for(client: &Client, member: &Member, timeout: Duration) -> Result<Client, Error> {
    pinned(client, url(client, member), timeout)
}

fn pinned(client: &Client, server: String, timeout: Duration) -> Result<Client, Error> {
    let config = Config {
        servers: vec![server],
        timeout,
        ..client.config().clone()
    };
    // The route holds the kubeconfig's proxy and impersonation.
    Client::with_route(config, client.route().clone())
}

fn url(client: &Client, member: &Member) -> String {
    trierarch_client::relays::master_url(client, &member.api_address)
}

//! Finds masters and nodes by name, and asks them for their components.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use futures::StreamExt as _;
use futures::future::join_all;
use serde::Serialize;
use serde_json::Value;
use trierarch_api::json::{at, items};
use trierarch_client::{Client, Request};
use trierarch_supervision::ComponentStatus;
use trierarch_why::components;

use crate::cluster::masters::ClusterMasters;

const MACHINE_TIMEOUT: Duration = Duration::from_secs(3);
/// It is longer than [`MACHINE_TIMEOUT`], so that the client does not take a silent node for a failed master.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(20);
/// The master opens a connection for each node that is being asked.
const CONCURRENT_REQUESTS: usize = 128;
const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Master,
    Node,
}

/// The name of a master or an agent. A host that runs both has two.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct MachineName {
    pub role: Role,
    #[serde(rename = "machine")]
    pub name: String,
}

pub struct Machine {
    pub id: MachineName,
    /// The name by which `trierarch raft` knows a master.
    alias: Option<String>,
    /// Connects to the master itself, or to the master through which the node is reached.
    pub client: Client,
}

pub struct Found {
    pub machines: Vec<Machine>,
    /// Why the nodes are missing, if all machines were wanted.
    pub nodes_error: Option<anyhow::Error>,
}

/// The components of one machine, or the reason why they are unknown.
#[derive(Serialize)]
pub struct Report {
    #[serde(flatten)]
    pub id: MachineName,
    pub components: Vec<ComponentStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl MachineName {
    fn prefix(&self) -> &'static str {
        match self.role {
            Role::Master => "master/",
            Role::Node => "node/",
        }
    }

    /// Returns the name if it is that of a node.
    pub fn node(&self) -> Option<&str> {
        (self.role == Role::Node).then_some(self.name.as_str())
    }
}

impl std::fmt::Display for MachineName {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}{}", self.prefix(), self.name)
    }
}

impl Machine {
    fn is_called(&self, wanted: &str) -> bool {
        let wanted = wanted.strip_prefix(self.id.prefix()).unwrap_or(wanted);
        self.id.name == wanted || self.alias.as_deref() == Some(wanted)
    }

    pub async fn report(&self) -> Report {
        let request = Box::pin(components::list(&self.client, self.id.node()));
        let outcome = match tokio::time::timeout(MACHINE_TIMEOUT, request).await {
            Ok(Err(error)) if error.is_not_found() => Err(components::UNSUPPORTED.to_owned()),
            Ok(response) => response.map_err(|error| error.to_string().replace(char::is_control, " ")),
            Err(_elapsed) => Err(format!("it did not respond within {} s", MACHINE_TIMEOUT.as_secs())),
        };
        Report {
            id: self.id.clone(),
            error: outcome.as_ref().err().cloned(),
            components: outcome.unwrap_or_default(),
        }
    }
}

/// Returns the machines with these names, or all machines if there are no names.
///
/// # Errors
/// Fails if a name is unknown.
pub async fn find(cluster: &ClusterMasters, names: &[String]) -> anyhow::Result<Found> {
    let statuses = join_all(cluster.masters.iter().map(|master| cluster.status(master))).await;
    let statuses = Vec::from_iter(statuses.into_iter().map(Result::ok));
    let mut machines = masters(cluster, &statuses)?;

    let responding = machines
        .iter()
        .zip(&statuses)
        .filter_map(|(master, status)| Some((master, status.as_ref()?)));
    let relay = responding.min_by_key(|(_, status)| status["no_quorum"].is_string());
    let relay = relay
        .map(|(master, _)| master)
        .or(machines.first())
        .context("the cluster has no masters")?;
    let nodes = Box::pin(nodes(&relay.client)).await.context("cannot list the nodes");
    let nodes_error = nodes.map(|nodes| machines.extend(nodes)).err();
    if names.is_empty() {
        return Ok(Found { machines, nodes_error });
    }

    machines.retain(|machine| names.iter().any(|name| machine.is_called(name)));
    match names
        .iter()
        .find(|name| !machines.iter().any(|machine| machine.is_called(name)))
    {
        Some(name) => Err(nodes_error.unwrap_or_else(|| anyhow!("the cluster has no master or node {name:?}"))),
        None => Ok(Found {
            machines,
            nodes_error: None,
        }),
    }
}

/// Asks the machines concurrently. The masters come first in the result.
pub async fn reports(machines: &[Machine]) -> Vec<Report> {
    let requests = futures::stream::iter(machines).map(Machine::report);
    let mut reports: Vec<Report> = requests.buffer_unordered(CONCURRENT_REQUESTS).collect().await;
    reports.sort_by(|a, b| a.id.cmp(&b.id));
    reports
}

/// Returns the masters, under the names that they report as far as those are unique.
fn masters(cluster: &ClusterMasters, statuses: &[Option<Value>]) -> anyhow::Result<Vec<Machine>> {
    let reported = Vec::from_iter(statuses.iter().map(|status| status.as_ref()?["name"].as_str()));
    let mut machines = Vec::new();
    for (master, name) in cluster.masters.iter().zip(&reported) {
        let is_unique = reported.iter().filter(|other| *other == name).count() == 1;
        let name = name.filter(|_| is_unique).unwrap_or(&master.name).to_owned();
        machines.push(Machine {
            id: MachineName {
                role: Role::Master,
                name,
            },
            alias: Some(master.name.clone()),
            client: cluster.client(master, CLIENT_TIMEOUT)?,
        });
    }
    Ok(machines)
}

async fn nodes(client: &Client) -> anyhow::Result<Vec<Machine>> {
    let request = Request {
        accept: Some(METADATA_ONLY.to_owned()),
        ..Request::get("/api/v1/nodes?resourceVersion=0")
    };
    let list: Value = serde_json::from_slice(&client.request(request).await?.body)?;

    let machine = |node: &Value| Machine {
        id: MachineName {
            role: Role::Node,
            name: at(node, "/metadata/name").to_owned(),
        },
        alias: None,
        client: client.clone(),
    };
    Ok(items(&list, "items").map(machine).collect())
}

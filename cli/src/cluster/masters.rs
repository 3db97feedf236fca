//! Discovers a cluster's masters and sends requests to individual masters.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use serde_json::Value;
use trierarch_client::{Client, Config, Error, Request, kubeconfig};

use crate::cluster::topology::Topology;

/// The timeout for a status request to one master.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a leadership or membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
pub struct Master {
    /// A name such as `m1` in a cluster created by `up`, otherwise the member ID.
    pub name: String,
    /// The `host:port` of the master's API server.
    pub address: String,
}

/// The masters of a cluster, and the client configuration for connecting to them.
pub struct ClusterMasters {
    /// All masters that have not been removed, including those that are down.
    pub masters: Vec<Master>,
    /// The topology, if the cluster was created by `up`.
    pub topology: Option<Topology>,
    config: Config,
}

impl ClusterMasters {
    /// Finds the masters of the cluster in `data_dir` or, if there is none, of the cluster in the kubeconfig.
    ///
    /// # Errors
    /// Fails if neither names a cluster, or if the kubeconfig's servers are unreachable.
    pub async fn find(data_dir: &Path) -> anyhow::Result<Self> {
        if let Some(topology) = crate::cluster::load(data_dir)? {
            let config = kubeconfig::load(&[topology.kubeconfig()])?
                .resolve(None, "trierarch-raft")?
                .config;
            let master = |host: &crate::cluster::topology::Host| Master {
                name: host.name.clone(),
                address: topology.api_address(host).to_string(),
            };
            return Ok(Self {
                masters: topology.active_masters().map(master).collect(),
                topology: Some(topology),
                config,
            });
        }
        let no_cluster_message = || {
            format!(
                "no cluster is up in {}, and $KUBECONFIG does not point to one: start one with trierarch up",
                data_dir.display()
            )
        };
        let config = crate::machine::kubeconfig(data_dir)?
            .resolve(None, "trierarch-raft")
            .with_context(no_cluster_message)?
            .config;
        let client = Client::new(Config {
            timeout: STATUS_TIMEOUT,
            ..config.clone()
        })?;
        let status: Value = match client.get("/raft/v1/status").await {
            Err(error @ Error::Api(_)) => return Err(error).context("cannot list the masters"),
            response => response.context("no master is reachable")?,
        };
        let members = status["members"].as_array().into_iter().flatten();
        let master = |member: &Value| {
            Some(Master {
                name: member["id"].as_u64()?.to_string(),
                address: member["api_address"].as_str()?.to_owned(),
            })
        };
        Ok(Self {
            masters: members.filter_map(master).collect(),
            topology: None,
            config,
        })
    }

    /// Returns a client that connects only to this master. `timeout` applies to each request, but not to streams.
    ///
    /// # Errors
    /// Fails if the client configuration from the kubeconfig is invalid.
    pub fn client(&self, master: &Master, timeout: Duration) -> Result<Client, Error> {
        Client::new(Config {
            servers: vec![format!("https://{}", master.address)],
            timeout,
            ..self.config.clone()
        })
    }

    /// Returns a client for this master with a short timeout.
    ///
    /// # Errors
    /// Fails if the client configuration from the kubeconfig is invalid.
    pub fn quick_client(&self, master: &Master) -> Result<Client, Error> {
        self.client(master, STATUS_TIMEOUT)
    }

    /// Fetches a master's Raft status.
    ///
    /// # Errors
    /// Fails if the master is unreachable or rejects the request.
    pub async fn status(&self, master: &Master) -> Result<Value, Error> {
        self.quick_client(master)?.get("/raft/v1/status").await
    }

    /// Returns the master with this name.
    ///
    /// # Errors
    /// Fails if there is no such master.
    pub fn master(&self, name: &str) -> anyhow::Result<&Master> {
        let names = || {
            self.masters
                .iter()
                .map(|master| master.name.as_str())
                .collect::<Vec<_>>()
                .join(", ")
        };
        self.masters
            .iter()
            .find(|master| master.name == name)
            .with_context(|| format!("no master {name:?}; the masters are {}", names()))
    }

    /// Returns the master with this name, or all masters if `name` is `None`.
    ///
    /// # Errors
    /// Fails if there is no such master.
    pub fn select(&self, name: Option<&str>) -> anyhow::Result<Vec<&Master>> {
        name.map_or_else(
            || Ok(self.masters.iter().collect()),
            |name| Ok(vec![self.master(name)?]),
        )
    }

    /// Returns the Raft status, including the members and the leader, of the most up-to-date reachable master.
    ///
    /// # Errors
    /// Fails if no master is reachable.
    pub async fn group_status(&self) -> anyhow::Result<Value> {
        let statuses = futures::future::join_all(self.masters.iter().map(|master| self.status(master))).await;
        let responses = statuses.into_iter().flatten();
        responses
            .max_by_key(|status| {
                (
                    status["leader"].is_u64(),
                    status["term"].as_u64(),
                    status["applied"].as_u64(),
                )
            })
            .context("no master is reachable")
    }

    /// Resolves a master's name, or a member ID given as text, to a member ID.
    ///
    /// # Errors
    /// Fails if no master is reachable, or if the name does not match exactly one member.
    pub async fn member_id(&self, name: &str) -> anyhow::Result<u64> {
        self.member_id_in(&self.group_status().await?, name)
    }

    /// Like [`Self::member_id`], but uses a status that was already fetched.
    ///
    /// # Errors
    /// Fails if the name does not match exactly one member.
    pub fn member_id_in(&self, group: &Value, name: &str) -> anyhow::Result<u64> {
        let members: Vec<&Value> = group["members"].as_array().into_iter().flatten().collect();
        let address = self
            .masters
            .iter()
            .find(|master| master.name == name)
            .map(|master| master.address.as_str());
        let matches_name = |member: &Value| match address {
            Some(address) => member["api_address"] == address,
            None => member["id"].as_u64().is_some_and(|id| id.to_string() == name),
        };
        let matching_ids: Vec<u64> = members
            .iter()
            .filter(|member| matches_name(member))
            .filter_map(|member| member["id"].as_u64())
            .collect();
        match matching_ids.as_slice() {
            [id] => Ok(*id),
            [] => bail!("{name:?} is not a member of the cluster; see trierarch raft status"),
            several => bail!("{name:?} matches members {several:?}: specify one by its member ID"),
        }
    }

    /// Sends a POST request to the first reachable master.
    ///
    /// # Errors
    /// Fails if no master is reachable or the request is rejected.
    pub async fn post(&self, path: &str) -> anyhow::Result<()> {
        let mut last_error = None;
        for master in &self.masters {
            match self.post_to(master, path).await {
                Err(error @ Error::Transport { unsent: true, .. }) => last_error = Some(error),
                done => return Ok(done?),
            }
        }
        match last_error {
            Some(error) => Err(error).context("no master is reachable"),
            None => bail!("the cluster has no masters"),
        }
    }

    /// Sends a POST request to this master.
    ///
    /// # Errors
    /// Fails if the master is unreachable or rejects the request.
    pub async fn post_to(&self, master: &Master, path: &str) -> Result<(), Error> {
        let request = Request {
            method: http::Method::POST,
            path: path.to_owned(),
            ..Request::default()
        };
        self.send(master, request).await.map(drop)
    }

    /// Sends a request to this master with the long timeout for changes, and returns the response body.
    ///
    /// # Errors
    /// Fails if the master is unreachable or rejects the request.
    pub async fn send(&self, master: &Master, request: Request) -> Result<Bytes, Error> {
        Ok(self.client(master, CHANGE_TIMEOUT)?.request(request).await?.body)
    }
}

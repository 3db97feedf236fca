//! The cluster of an experiment: masters in their own network namespaces, and no nodes. The masters stop whenever this
//! process exits, except on SIGKILL. In that case the next experiment or `trierarch down` cleans up.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use anyhow::{Context as _, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use trierarch_client::{Client, Request};
use trierarch_raft::NodeId;
use trierarch_raft::experiment::{Fault, TimersChange};

use crate::cluster::check::PodsCannotRun;
use crate::cluster::masters::{ClusterMasters, Master};
use crate::cluster::process::{ProcessId, pid_file};
use crate::cluster::teardown::{RemoveOptions, take_down};
use crate::cluster::topology::{self, ClusterOptions, Host, Machine, Topology};
use crate::cluster::{files, parts, simulated};

/// The timeout of status and control requests to a master.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that each master has to become a voter during bootstrap.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which the number of voters is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The name, data directory and network of the experiment's cluster.
#[derive(Clone, Debug)]
pub struct LabLocation {
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The masters' network, a /24.
    pub network: std::net::Ipv4Addr,
}

/// The running masters of an experiment.
pub struct LabCluster {
    topology: Topology,
    program: PathBuf,
    masters: ClusterMasters,
    clients: BTreeMap<NodeId, Client>,
    children: BTreeMap<NodeId, Child>,
    snapshot_after_entries: Option<u64>,
}

impl LabCluster {
    /// Starts `masters` masters, and returns when all of them are voters in one group.
    ///
    /// # Errors
    /// Fails if a precondition is not met or the group does not form. No process is left running in that case.
    pub async fn build(
        location: &LabLocation,
        masters: u64,
        snapshot_after_entries: Option<u64>,
    ) -> anyhow::Result<Self> {
        if !nix::unistd::geteuid().is_root() && !location.network.is_loopback() {
            bail!(
                "an experiment on real processes needs root: it creates network namespaces. Try: sudo trierarch raft lab run, or --simulate"
            );
        }
        let options = ClusterOptions {
            name: location.name.clone(),
            data_dir: location.data_dir.clone(),
            masters: u8::try_from(masters)?,
            nodes: 1,
            network: location.network,
            port: 0,
            node_cpu_millis: None,
            node_memory_bytes: None,
        };
        // masters only: leader election needs no nodes
        let planned = topology::plan(
            &options,
            Machine {
                cpu_millis: 1000,
                memory_bytes: 1 << 30,
            },
        )?;
        let topology = Topology {
            nodes: Vec::new(),
            experiments: true,
            ..planned
        };
        clean_directory(&topology.data_dir).await?;
        crate::cluster::check::check(&topology).map_err(|error| match error.is::<PodsCannotRun>() {
            true => simulated::offer_loopback(&error),
            false => error,
        })?;
        files::prepare(&topology)?;
        let reach = ClusterMasters::find(&topology.data_dir).await?;
        let client = |master: &Master| reach.client(master, REQUEST_TIMEOUT);
        let clients = reach
            .masters
            .iter()
            .enumerate()
            .map(|(index, master)| Ok((member_id(index), client(master)?)));
        let clients = clients.collect::<anyhow::Result<_>>()?;
        let program = std::env::current_exe().context("cannot find the path of this executable")?;
        let mut cluster = Self {
            topology,
            program,
            masters: reach,
            clients,
            children: BTreeMap::new(),
            snapshot_after_entries,
        };
        match cluster.bootstrap().await {
            Ok(()) => Ok(cluster),
            Err(error) => {
                cluster.remove(Keep::Logs).await?;
                Err(error)
            }
        }
    }

    async fn bootstrap(&mut self) -> anyhow::Result<()> {
        let topology = self.topology.clone();
        if !topology.is_simulated() {
            let bridge = parts::bridge(&topology).await?;
            for host in &topology.masters {
                parts::attach(&topology, &bridge, host).await?;
            }
        }

        for index in 0..topology.masters.len() {
            self.start(member_id(index))?;
            // join one at a time, so that m2 gets member ID 2
            self.wait_for_voters(index + 1).await?;
        }
        Ok(())
    }

    async fn wait_for_voters(&mut self, count: usize) -> anyhow::Result<()> {
        let logs = self.topology.data_dir.join("log");
        let waiting = async {
            let mut ticks = tokio::time::interval(POLL_INTERVAL);
            loop {
                ticks.tick().await;
                self.check_children()?;
                let Ok(status) = self.status(1).await else { continue };
                let members = status["members"].as_array().into_iter().flatten();
                if members.filter(|member| member["role"] == "Voter").count() >= count {
                    return Ok(());
                }
            }
        };
        match tokio::time::timeout(BOOTSTRAP_TIMEOUT, waiting).await {
            Ok(outcome) => outcome,
            Err(_elapsed) => bail!(
                "timed out after {} s waiting for {count} masters to become voters; logs are in {}",
                BOOTSTRAP_TIMEOUT.as_secs(),
                logs.display()
            ),
        }
    }

    /// Fails if a master has exited unexpectedly, because waiting any longer would be pointless.
    fn check_children(&mut self) -> anyhow::Result<()> {
        for (id, child) in &mut self.children {
            if let Some(status) = child.try_wait()? {
                bail!(
                    "master m{id} exited with {status}; see {}",
                    self.topology.log(&format!("m{id}")).display()
                );
            }
        }
        Ok(())
    }

    fn host(&self, id: NodeId) -> anyhow::Result<&Host> {
        let index = usize::try_from(id)?.checked_sub(1);
        index
            .and_then(|index| self.topology.masters.get(index))
            .with_context(|| format!("there is no m{id}"))
    }

    /// Returns the IDs of all members.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.topology.masters.len()).map(member_id)
    }

    /// Returns the shared client that connects only to this master.
    ///
    /// # Errors
    /// Fails if there is no such master.
    pub fn client(&self, id: NodeId) -> anyhow::Result<&Client> {
        self.clients.get(&id).with_context(|| format!("there is no m{id}"))
    }

    /// Returns a new client with its own connection to this master. `timeout` applies to each request.
    ///
    /// # Errors
    /// Fails if there is no such master.
    pub fn new_client(&self, id: NodeId, timeout: Duration) -> anyhow::Result<Client> {
        let index = usize::try_from(id)?.checked_sub(1);
        let master = index
            .and_then(|index| self.masters.masters.get(index))
            .with_context(|| format!("there is no m{id}"))?;
        Ok(self.masters.client(master, timeout)?)
    }

    /// Returns a master's Raft status.
    ///
    /// # Errors
    /// Fails if the master does not respond.
    pub async fn status(&self, id: NodeId) -> anyhow::Result<Value> {
        Ok(self.client(id)?.get("/raft/v1/status").await?)
    }

    /// Starts a master's process.
    ///
    /// # Errors
    /// Fails if the master is already running or cannot be started.
    pub fn start(&mut self, id: NodeId) -> anyhow::Result<()> {
        if self.children.contains_key(&id) {
            bail!("m{id} is already running");
        }
        let host = self.host(id)?.clone();
        let mut command = parts::master(&self.topology, &host, &self.program)?;
        if let Some(entries) = self.snapshot_after_entries {
            command.args(["--snapshot-after-entries", &entries.to_string()]);
        }
        let child = parts::spawn_master(&self.topology, &host, command)?;
        let process = ProcessId::from_pid(child.id()).with_context(|| format!("m{id} exited immediately"))?;
        process.save(&pid_file(&self.topology.run_dir(), &host.name))?;
        self.children.insert(id, child);
        Ok(())
    }

    /// Sends a signal to a master's process. After SIGKILL, waits for the process to exit.
    ///
    /// # Errors
    /// Fails if the master is not running.
    pub fn signal(&mut self, id: NodeId, signal: Signal) -> anyhow::Result<()> {
        let child = self
            .children
            .get_mut(&id)
            .with_context(|| format!("m{id} is not running"))?;
        kill(Pid::from_raw(i32::try_from(child.id())?), signal).with_context(|| format!("cannot signal m{id}"))?;
        if signal == Signal::SIGKILL {
            child.wait()?;
            self.children.remove(&id);
        }
        Ok(())
    }

    /// Returns the masters that are not running.
    pub fn stopped_members(&self) -> Vec<NodeId> {
        self.members().filter(|id| !self.children.contains_key(id)).collect()
    }

    /// Kills the masters and removes the cluster.
    ///
    /// # Errors
    /// Fails if part of the cluster cannot be removed.
    pub async fn remove(mut self, keep: Keep) -> anyhow::Result<()> {
        for (_, mut child) in std::mem::take(&mut self.children) {
            // the process may already have exited
            let _ignored = child.kill();
            let _reaped = child.wait();
        }
        take_down(
            &self.topology,
            RemoveOptions {
                images: true,
                logs: keep == Keep::Nothing,
            },
        )
        .await?;
        if keep == Keep::Nothing {
            remove_if_empty(&self.topology.data_dir);
        }
        Ok(())
    }
}

impl Drop for LabCluster {
    fn drop(&mut self) {
        // `remove` does the normal cleanup; this ensures that a panic leaves no process behind
        for child in self.children.values_mut() {
            let _ignored = child.kill();
            let _reaped = child.wait();
        }
    }
}

/// What to keep when the cluster is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    Nothing,
    /// The masters' logs, for diagnosing a failure.
    Logs,
}

/// Removes the leftovers of an earlier experiment. The directory's contents are deleted at the end, so this fails if it
/// contains anything except the logs of a failed experiment.
async fn clean_directory(directory: &Path) -> anyhow::Result<()> {
    if crate::cluster::load(directory)?.is_some() {
        crate::cluster::experiment::prepare_experiment_dir(directory).await?;
        std::fs::remove_dir_all(directory.join("images")).or_else(|error| match error.kind() {
            std::io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        })?;
    }
    let Ok(entries) = std::fs::read_dir(directory) else {
        return Ok(());
    };
    for entry in entries {
        let name = entry?.file_name();
        if name != "log" {
            bail!(
                "{} holds {name:?}: choose another directory for the experiment",
                directory.display()
            );
        }
    }
    Ok(())
}

fn remove_if_empty(directory: &Path) {
    let _best_effort = std::fs::remove_dir(directory);
}

/// Converts a zero-based index to a member ID.
fn member_id(index: usize) -> NodeId {
    index as NodeId + 1
}

/// Requests a leadership transfer.
///
/// # Errors
/// Fails if the master does not respond or rejects the request.
pub async fn transfer(client: &Client, to: Option<NodeId>) -> anyhow::Result<()> {
    let query = to.map_or_else(String::new, |to| format!("?to={to}"));
    post(client, &format!("/raft/v1/transfer{query}")).await
}

/// Makes a master start an election.
///
/// # Errors
/// Fails if the master does not respond or rejects the request.
pub async fn campaign(client: &Client) -> anyhow::Result<()> {
    post(client, "/raft/v1/campaign").await
}

async fn post(client: &Client, path: &str) -> anyhow::Result<()> {
    client
        .request(Request {
            method: http::Method::POST,
            path: path.to_owned(),
            ..Request::default()
        })
        .await?;
    Ok(())
}

/// Injects a fault.
///
/// # Errors
/// Fails if the master does not respond or rejects the request.
pub async fn inject_fault(client: &Client, fault: &Fault) -> anyhow::Result<()> {
    client
        .request(Request::json(
            http::Method::POST,
            "/raft/v1/experiments/faults",
            &json!(fault),
        ))
        .await?;
    Ok(())
}

/// Clears all of a master's injected faults.
///
/// # Errors
/// Fails if the master does not respond or rejects the request.
pub async fn clear_faults(client: &Client) -> anyhow::Result<()> {
    let request = Request {
        method: http::Method::DELETE,
        path: "/raft/v1/experiments/faults".to_owned(),
        ..Request::default()
    };
    client.request(request).await?;
    Ok(())
}

/// Changes a master's Raft timers.
///
/// # Errors
/// Fails if the master does not respond or rejects the request.
pub async fn set_timers(client: &Client, change: &TimersChange) -> anyhow::Result<()> {
    client
        .request(Request::json(
            http::Method::PUT,
            "/raft/v1/experiments/timers",
            &json!(change),
        ))
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_experiment_rejects_a_directory_with_unrelated_files() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        clean_directory(&dir.path().join("new"))
            .await
            .expect("it is not there yet");
        std::fs::create_dir(dir.path().join("log")).expect("made");
        clean_directory(dir.path())
            .await
            .expect("an experiment has failed there");
        // this directory would be deleted at the end as if it belonged to the experiment
        std::fs::create_dir(dir.path().join("images")).expect("made");
        let refused = clean_directory(dir.path())
            .await
            .expect_err("the directory has unrelated files")
            .to_string();
        assert!(refused.contains("holds \"images\""), "{refused}");
    }
}

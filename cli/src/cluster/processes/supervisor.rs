//! The supervisor process of a local cluster. It sets up links and namespaces, runs the masters (restarting them when
//! they exit) and the nodes, and forwards the API address to the masters. It stops them all on request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::future::OptionFuture;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use trierarch_api::cluster_network::ClusterNetwork;
use trierarch_network::bridge::Bridge;
use trierarch_network::dns::relay::Relay;
use trierarch_network::{Family, NetnsRef, firewall, netns};
use trierarch_primitives::backoff;

use crate::cluster::aside::mounts_below;
use crate::cluster::forward::{Forwarder, Master};
use crate::cluster::host::{self, NODE_NAMESPACES};
use crate::cluster::open_files::OpenFiles;
use crate::cluster::parts::{self, RESOLV_CONF};
use crate::cluster::pod_shutdown::PodShutdown;
use crate::cluster::process::{ProcessId, pid_file};
use crate::cluster::topology::{Host, Topology};
use crate::cluster::{cgroup, files, loopback_proxy, stored_network};
use crate::invocation::STORE_CORRUPT_EXIT_CODE;

/// Spec: RFC 1035
const DNS_PORT: u16 = 53;
/// The initial delay before a master that exited is restarted. It doubles each time the master exits soon after
/// starting.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// The maximum restart delay. It is short so that a repaired master comes back quickly.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(5);
/// A master that has run for this long is considered to have started successfully.
const STABLE_UPTIME: Duration = Duration::from_secs(2);
/// The exit status of a node's PID 1 when the node resets itself: killed by SIGHUP (Spec: reboot(2), "Behavior inside
/// PID namespaces").
const RESET_EXIT_STATUS: &str = "signal 1";
/// The time that a component has to exit before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that containers have to exit after SIGTERM, on a node whose agent could not stop them.
pub const CONTAINER_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// A command to a running supervisor, sent as one line of JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SupervisorCommand {
    /// Kills a whole node, as in a power failure.
    StopNode(String),
    /// Starts a stopped node.
    StartNode(String),
    /// Moves a master's directory to a backup and restarts the master with an empty one.
    ReplaceMaster(String),
    /// Stops a master that is no longer a member, moves its directory to a backup, and does not start it again.
    RemoveMaster(String),
    /// Gives the masters and nodes IPv6 addresses, now and at later starts.
    AddIpv6Addresses,
    /// Reports which components are running.
    Status,
    /// Stops everything immediately.
    Down,
    /// Like `Shutdown`, but caps each pod's grace period at this number of seconds.
    Stop(u64),
    /// Stops the pods as a deletion would, then the nodes, then the masters.
    Shutdown,
}

/// The supervisor's response: the status of each component.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The PID of each component, or 0 if it is not running.
    pub parts: BTreeMap<String, u32>,
    /// The masters that do not start because their stores are damaged.
    #[serde(default)]
    pub damaged: BTreeSet<String>,
    /// The pods that a shutdown is waiting for.
    #[serde(default)]
    pub stopping: Vec<String>,
    /// The error message, if the command failed.
    pub error: Option<String>,
    /// Whether the supervisor could not decode the command. Supervisors up to release 1.0 do not send this field.
    pub is_unknown_command: Option<bool>,
}

impl Report {
    fn into_result(self) -> anyhow::Result<Self> {
        let Some(message) = self.error else { return Ok(self) };

        let has_released_prefix = || message.starts_with("invalid command: ");
        if self.is_unknown_command.unwrap_or_else(has_released_prefix) {
            bail!(UnknownCommand(message));
        }
        bail!(message)
    }
}

/// The supervisor does not know a command, because it belongs to an earlier release.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnknownCommand(String);

/// Returns the path of the supervisor's control socket.
pub fn socket(topology: &Topology) -> PathBuf {
    topology.run_dir().join(SOCKET)
}

const SOCKET: &str = "supervisor.sock";

/// Returns a path of the control socket that fits in the 108 bytes of a socket address. It is valid while the returned
/// directory is open.
fn short_socket(topology: &Topology) -> std::io::Result<(std::fs::File, String)> {
    let directory = std::fs::File::open(topology.run_dir())?;
    let path = format!("/proc/self/fd/{}/{SOCKET}", std::os::fd::AsRawFd::as_raw_fd(&directory));
    Ok((directory, path))
}

/// Sends a command to the running supervisor and returns its response.
///
/// # Errors
/// Fails if the supervisor does not respond or reports an error.
pub async fn send_command(topology: &Topology, command: &SupervisorCommand) -> anyhow::Result<Report> {
    let path = socket(topology);
    let connect = async {
        let (_directory, short_path) = short_socket(topology)?;
        UnixStream::connect(short_path).await
    };
    let mut stream = connect
        .await
        .with_context(|| format!("cannot connect to the supervisor at {}", path.display()))?;
    stream
        .write_all(format!("{}\n", serde_json::to_string(command)?).as_bytes())
        .await?;
    let mut line = String::new();
    BufReader::new(&mut stream).read_line(&mut line).await?;
    let report: Report = serde_json::from_str(&line).context("the supervisor exited before it responded")?;
    report.into_result()
}

enum Event {
    Exited {
        part: String,
        exit_status: String,
        damaged: bool,
    },
    Restart {
        part: String,
    },
    Command(SupervisorCommand, oneshot::Sender<Report>),
    NetworkChanged,
}

/// The state of the running components.
struct Supervisor {
    topology: Topology,
    program: PathBuf,
    open_file_limit: OpenFiles,
    running: BTreeMap<String, ProcessId>,
    /// For each master, its last start time and the number of consecutive times it has exited soon after starting.
    starts: BTreeMap<String, (Instant, u32)>,
    /// The masters whose last exit code reported a damaged store.
    damaged: BTreeSet<String>,
    events: mpsc::Sender<Event>,
    /// Background tasks that connect the nodes to the outside: firewall rules, loopback proxies and ports on 127.0.0.1.
    network_tasks: JoinSet<()>,
    /// Relays the nodes' DNS queries for names outside the cluster.
    dns_relay: Option<Relay>,
    /// Set once the cluster has started.
    bridge: Option<Bridge>,
    /// The network settings that the masters have stored.
    stored_network: watch::Receiver<ClusterNetwork>,
    /// Set once the cluster has begun to stop.
    shutdown: Option<PodShutdown>,
}

/// The parameters of a requested cluster shutdown.
struct StopRequest {
    /// The time that containers have to exit. `None` kills them immediately.
    grace: Option<Duration>,
    /// The reply channels of the clients that requested the shutdown.
    replies: Vec<oneshot::Sender<Report>>,
}

/// Returns the restart delay for a master that has exited soon after starting `early_exits` times.
fn restart_delay(early_exits: u32) -> Duration {
    backoff::exponential(RESTART_DELAY, early_exits, RESTART_DELAY_MAX)
}

/// Listens on the API port of the host. A rootless cluster also listens in its own network namespace, because the
/// commands that run there use the same kubeconfig.
fn api_listeners(port: u16) -> std::io::Result<Vec<TcpListener>> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut listeners = vec![TcpListener::bind(address)?];
    if crate::rootless::has_inner_network() {
        listeners.push(crate::rootless::ports::listen(address)?);
    }
    Ok(listeners)
}

/// Runs a cluster until a command or signal stops it. `ready` is called once every component has been started.
///
/// # Errors
/// Fails if the links, namespaces or loopback port cannot be set up. Everything created so far is removed.
pub async fn run(topology: Topology, ready: impl FnOnce()) -> anyhow::Result<()> {
    let (events, mut inbox) = mpsc::channel(64);
    let program = std::env::current_exe().context("cannot find the path of this executable")?;
    let (network_sender, stored_network) = watch::channel(topology.settings());
    let mut supervisor = Supervisor {
        topology: topology.clone(),
        program,
        open_file_limit: OpenFiles::raise(),
        running: BTreeMap::new(),
        starts: BTreeMap::new(),
        damaged: BTreeSet::new(),
        events: events.clone(),
        network_tasks: JoinSet::new(),
        dns_relay: None,
        bridge: None,
        stored_network,
        shutdown: None,
    };
    let started = supervisor.start(network_sender).await;
    let outcome = match started {
        Ok(forwarder) => {
            ready();
            let outcome = supervisor.serve(&mut inbox).await;
            drop(forwarder);
            outcome
        }
        Err(error) => Err(error),
    };
    supervisor
        .stop_all(outcome.as_ref().ok().and_then(|request| request.grace))
        .await;
    supervisor.network_tasks.shutdown().await;
    drop(supervisor.dns_relay.take());
    let removed = remove(&topology).await;
    let replies = outcome?.replies;
    if !replies.is_empty() {
        let report = Report {
            error: removed.as_ref().err().map(|error| format!("{error:#}")),
            ..Report::default()
        };
        for reply in replies {
            // the client may have disconnected
            let _ignored = reply.send(report.clone());
        }
        // another task writes the response: give it time to finish
        tokio::time::timeout(Duration::from_secs(1), events.closed()).await.ok();
    }
    removed
}

impl Supervisor {
    async fn start(&mut self, network_sender: watch::Sender<ClusterNetwork>) -> anyhow::Result<Forwarder> {
        let topology = self.topology.clone();
        let listeners = api_listeners(topology.port).with_context(|| {
            format!(
                "port {} on 127.0.0.1 is taken: choose another with --port",
                topology.port
            )
        })?;
        let ca_pem = std::fs::read_to_string(topology.data_dir.join("authority.pem"))
            .context("cannot read the cluster's CA certificate")?;
        let tls = trierarch_client::tls::config(&ca_pem, None)?;
        let masters: Vec<_> = topology
            .masters
            .iter()
            .map(|host| Master {
                address: topology.api_address(host),
                handover: topology.handover_socket(host),
            })
            .collect();
        if topology.is_simulated() {
            topology.active_masters().try_for_each(|host| self.start_master(host))?;
            topology.nodes.iter().try_for_each(|host| self.start_node(host))?;
            self.listen()?;
            let listeners = listeners.into_iter().map(|listener| {
                listener.set_nonblocking(true)?;
                tokio::net::TcpListener::from_std(listener)
            });
            return Ok(Forwarder::start(
                listeners.collect::<Result<_, _>>()?,
                &masters,
                Arc::new(tls),
            ));
        }

        let bridge = parts::bridge(&topology).await?;
        let bridge_netns = NetnsRef::Path(topology.bridge_netns()).open()?;
        for host in topology.masters.iter().chain(&topology.nodes) {
            parts::attach(&topology, &bridge, host).await?;
        }
        if topology.has_ipv6_addresses {
            match parts::add_ipv6(&topology, &bridge) {
                Ok(()) => self.open_firewall(Family::V6),
                Err(error) if topology.settings().has(Family::V6) => return Err(error),
                // An IPv4 cluster does not need the addresses, and `network add-ipv6` tries again.
                Err(_) => self.topology.has_ipv6_addresses = false,
            }
        }
        self.open_firewall(Family::V4);
        self.relay_dns(&bridge_netns).await;
        self.bridge = Some(bridge.clone());
        for host in topology.active_masters() {
            self.start_master(host)?;
        }
        for host in &topology.nodes {
            if let Err(error) = loopback_proxy::expose_in_node(topology.netns(host), &mut self.network_tasks) {
                tracing::warn!(
                    node = host.name,
                    error = format!("{error:#}"),
                    "Could not forward the loopback proxy into a node; pulls from external registries may fail"
                );
            }
            self.start_node(host)?;
        }
        self.listen()?;
        self.network_tasks
            .spawn(stored_network::follow(topology.clone(), bridge, network_sender));
        if !topology.nodes.is_empty() {
            self.network_tasks
                .spawn(crate::cluster::localhost::forward_ports(topology.clone()));
        }
        Forwarder::start_inside(&bridge_netns, listeners, &masters, Arc::new(tls))
            .context("cannot start the forwarder to the masters")
    }

    fn add_ipv6_addresses(&mut self) -> anyhow::Result<()> {
        if !self.topology.has_ipv6_addresses {
            parts::add_ipv6(
                &self.topology,
                self.bridge.as_ref().context("the cluster has not started")?,
            )?;
            self.open_firewall(Family::V6);
            self.topology.has_ipv6_addresses = true;
        }
        files::save_topology(&self.topology)
    }

    /// Records the stored settings, with which masters and nodes start from now on.
    fn adopt_stored_network(&mut self) -> anyhow::Result<()> {
        let network = *self.stored_network.borrow_and_update();
        if network.has(Family::V6) {
            self.add_ipv6_addresses()?;
        }
        self.topology.set_settings(network);
        files::save_topology(&self.topology)
    }

    /// Lets the nodes' traffic through the host's firewall. A failure is only logged, because a cluster also works
    /// without that.
    fn open_firewall(&mut self, family: Family) {
        let link = self.topology.bridge.clone();
        self.network_tasks.spawn(async move {
            let Err(error) = firewall::maintain_rules_of(family, &link).await;
            tracing::warn!(
                error = format!("{:#}", anyhow::Error::from(error)),
                "Could not maintain the host's firewall rules; traffic from nodes to other machines may be dropped"
            );
        });
    }

    /// Gives the nodes the host's DNS resolution. A failure is only logged.
    async fn relay_dns(&mut self, bridge_netns: &Arc<OwnedFd>) {
        let address = (self.topology.primary(self.topology.resolver()), DNS_PORT).into();
        match Relay::start(Arc::clone(bridge_netns), address, RESOLV_CONF.into()).await {
            Ok(relay) => self.dns_relay = Some(relay),
            Err(error) => {
                tracing::warn!(
                    error = format!("{:#}", anyhow::Error::from(error)),
                    "Could not start the DNS relay; pods cannot resolve names through the host's resolver"
                );
            }
        }
    }

    fn start_master(&mut self, host: &Host) -> anyhow::Result<()> {
        let topology = &self.topology;
        let command = parts::master(topology, host, &self.program)?;
        let child = parts::spawn_master(topology, host, command)?;
        self.starts.entry(host.name.clone()).or_insert((Instant::now(), 0)).0 = Instant::now();
        self.watch(&host.name.clone(), child)
    }

    fn start_node(&mut self, host: &Host) -> anyhow::Result<()> {
        let topology = &self.topology;
        if topology.is_simulated() {
            let child = parts::spawn_simulated_node(topology, host, &self.program)?;
            return self.watch(&host.name, child);
        }

        let path = topology.node_cgroup(host);
        cgroup::create(&path, topology.node_cpu_millis, topology.node_memory_bytes)?;
        let node_dir = topology.node_dir(host);
        std::fs::create_dir_all(&node_dir).with_context(|| format!("cannot create {}", node_dir.display()))?;
        parts::write_resolver(topology, host)?;
        let command = parts::node(topology, host, &self.program)?;
        let mut child = host::spawn(&topology.netns(host), NODE_NAMESPACES, command)
            .with_context(|| format!("cannot start node {}", host.name))?;
        if let Err(error) = cgroup::enter(&path, child.id()) {
            // the child is not tracked yet, so nothing would stop it later
            let _best_effort = child.kill().and_then(|()| child.wait());
            return Err(error);
        }
        self.open_file_limit.apply_to(&child);
        self.watch(&host.name.clone(), child)
    }

    /// Tracks a child process, and sends an event when it exits.
    fn watch(&mut self, part: &str, mut child: Child) -> anyhow::Result<()> {
        let process = ProcessId::from_pid(child.id())
            .with_context(|| format!("{part} exited immediately; see {}", self.topology.log(part).display()))?;
        // the disk may be full; the child is already running and must be supervised regardless
        if let Err(error) = process.save(&pid_file(&self.topology.run_dir(), part)) {
            tracing::warn!(part, error = format!("{error:#}"), "Could not write a pid file");
        }
        self.running.insert(part.to_owned(), process);
        let (events, part) = (self.events.clone(), part.to_owned());
        tokio::task::spawn_blocking(move || {
            let status = child.wait();
            let damaged = status
                .as_ref()
                .is_ok_and(|status| status.code() == Some(i32::from(STORE_CORRUPT_EXIT_CODE)));
            let how = match status {
                Ok(status) => status
                    .signal()
                    .map_or_else(|| format!("{status}"), |signal| format!("signal {signal}")),
                Err(error) => error.to_string(),
            };
            // the receiver is gone during shutdown
            let _ignored = events.blocking_send(Event::Exited {
                part,
                exit_status: how,
                damaged,
            });
        });
        Ok(())
    }

    fn listen(&self) -> anyhow::Result<()> {
        let path = socket(&self.topology);
        let _stale = std::fs::remove_file(&path);
        let listener = short_socket(&self.topology)
            .and_then(|(_directory, short_path)| UnixListener::bind(short_path))
            .with_context(|| format!("cannot listen on {}", path.display()))?;
        let events = self.events.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(handle_connection(stream, events.clone()));
            }
        });
        Ok(())
    }

    /// Handles commands and events until the cluster is to be stopped.
    async fn serve(&mut self, inbox: &mut mpsc::Receiver<Event>) -> anyhow::Result<StopRequest> {
        let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
        let mut interrupt = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt())?;
        let mut stop_request = StopRequest {
            grace: Some(CONTAINER_GRACE_PERIOD),
            replies: Vec::new(),
        };
        loop {
            let event = tokio::select! {
                event = inbox.recv() => event,
                _ = terminate.recv() => None,
                _ = interrupt.recv() => None,
                Ok(()) = self.stored_network.changed() => Some(Event::NetworkChanged),
                Some(()) = OptionFuture::from(self.shutdown.as_mut().map(PodShutdown::finished)) => return Ok(stop_request),
            };
            match event {
                None => self.stop_pods(None),
                Some(Event::Command(SupervisorCommand::Down | SupervisorCommand::Stop(0), answer)) => {
                    stop_request.replies.push(answer);
                    return Ok(StopRequest {
                        grace: None,
                        ..stop_request
                    });
                }
                Some(Event::Command(SupervisorCommand::Stop(seconds), answer)) => {
                    let limit = Duration::from_secs(seconds);
                    stop_request.grace = Some(CONTAINER_GRACE_PERIOD.min(limit));
                    stop_request.replies.push(answer);
                    self.stop_pods(Some(limit));
                }
                Some(Event::Command(SupervisorCommand::Shutdown, answer)) => {
                    stop_request.replies.push(answer);
                    self.stop_pods(None);
                }
                Some(Event::Command(order, answer)) => {
                    let report = self.execute(&order).await;
                    let _ignored = answer.send(report);
                }
                Some(Event::Exited {
                    part,
                    exit_status: how,
                    damaged,
                }) => {
                    match damaged {
                        true => self.damaged.insert(part.clone()),
                        false => self.damaged.remove(&part),
                    };
                    self.handle_exit(part, &how);
                }
                Some(Event::Restart { part }) => self.restart(&part),
                Some(Event::NetworkChanged) => {
                    if let Err(error) = self.adopt_stored_network() {
                        tracing::error!(error = format!("{error:#}"), "Could not adopt the network settings");
                    }
                }
            }
        }
    }

    /// Starts stopping the pods, unless that is already in progress.
    fn stop_pods(&mut self, limit: Option<Duration>) {
        let nodes = self
            .topology
            .nodes
            .iter()
            .filter(|host| self.running.contains_key(&host.name) && !self.topology.is_simulated());
        self.shutdown
            .get_or_insert_with(|| PodShutdown::begin(&self.topology, nodes, limit));
    }

    async fn execute(&mut self, command: &SupervisorCommand) -> Report {
        let outcome = match command {
            SupervisorCommand::StopNode(name) => self.stop_node(name).await,
            SupervisorCommand::StartNode(name) => self.start_stopped_node(name),
            SupervisorCommand::ReplaceMaster(name) => self.replace_master(name).await,
            SupervisorCommand::RemoveMaster(name) => self.remove_master(name).await,
            SupervisorCommand::AddIpv6Addresses => self.add_ipv6_addresses(),
            SupervisorCommand::Status
            | SupervisorCommand::Down
            | SupervisorCommand::Stop(_)
            | SupervisorCommand::Shutdown => Ok(()),
        };
        let parts = self.topology.masters.iter().chain(&self.topology.nodes).map(|host| {
            let pid = self
                .running
                .get(&host.name)
                .and_then(|process| u32::try_from(process.pid).ok())
                .unwrap_or(0);
            (host.name.clone(), pid)
        });
        // a master that has been running for a while has been repaired
        let is_stable = |master: &String| {
            self.running.contains_key(master)
                && self
                    .starts
                    .get(master)
                    .is_some_and(|(at, _)| at.elapsed() > STABLE_UPTIME)
        };
        let damaged = self
            .damaged
            .iter()
            .filter(|master| !is_stable(master))
            .cloned()
            .collect();
        let stopping = self
            .shutdown
            .as_ref()
            .map(PodShutdown::remaining_pods)
            .unwrap_or_default();
        Report {
            parts: parts.collect(),
            damaged,
            stopping,
            error: outcome.err().map(|error| format!("{error:#}")),
            is_unknown_command: Some(false),
        }
    }

    fn node(&self, name: &str) -> anyhow::Result<Host> {
        let names = || {
            self.topology
                .nodes
                .iter()
                .map(|host| host.name.as_str())
                .collect::<Vec<_>>()
                .join(", ")
        };
        self.topology
            .nodes
            .iter()
            .find(|host| host.name == name)
            .cloned()
            .with_context(|| format!("no node {name:?}; the nodes are {}", names()))
    }

    async fn stop_node(&mut self, name: &str) -> anyhow::Result<()> {
        let host = self.node(name)?;
        let process = self
            .running
            .get(name)
            .copied()
            .with_context(|| format!("node {name} is not running"))?;
        process.signal(Signal::SIGKILL);
        if self.topology.is_simulated() {
            process.wait_for_exit().await;
            return Ok(());
        }
        cgroup::thaw(&self.topology.node_cgroup(&host));
        process.wait_for_exit().await;
        cgroup::remove(&self.topology.node_cgroup(&host), STOP_TIMEOUT).await
    }

    /// Restarts a master with an empty directory, so that it joins as a new member.
    async fn replace_master(&mut self, name: &str) -> anyhow::Result<()> {
        self.retire_master(name, "replaced").await?;
        if self.topology.removed_masters.remove(name) {
            // Any other master is restarted as after every exit.
            self.restart_later(name.to_owned(), RESTART_DELAY);
            files::save_topology(&self.topology)?;
        }
        Ok(())
    }

    async fn remove_master(&mut self, name: &str) -> anyhow::Result<()> {
        // This is saved first, because a master without a directory would join again.
        self.topology.removed_masters.insert(name.to_owned());
        files::save_topology(&self.topology)?;
        self.retire_master(name, "removed").await
    }

    /// Stops a master, and renames its directory to `NAME.REASON-TIME`.
    async fn retire_master(&mut self, name: &str, reason: &str) -> anyhow::Result<()> {
        let host = self
            .topology
            .masters
            .iter()
            .find(|host| host.name == name)
            .with_context(|| format!("no master {name:?}"))?;
        if let Some(process) = self.running.get(name) {
            process.terminate(STOP_TIMEOUT).await;
        }
        let directory = self.topology.master_dir(host);
        let aside = directory.with_file_name(format!("{name}.{reason}-{}", jiff::Timestamp::now().as_second()));
        match std::fs::rename(&directory, &aside) {
            Ok(()) => tracing::warn!(part = name, aside = %aside.display(), "Moved a master's directory to a backup"),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("cannot rename {}", directory.display())),
        }
        self.damaged.remove(name);
        Ok(())
    }

    fn start_stopped_node(&mut self, name: &str) -> anyhow::Result<()> {
        let host = self.node(name)?;
        if self.running.contains_key(name) {
            bail!("node {name} is already running");
        }
        self.start_node(&host)
    }

    fn handle_exit(&mut self, part: String, how: &str) {
        self.running.remove(&part);
        let _removed = std::fs::remove_file(pid_file(&self.topology.run_dir(), &part));
        if self.topology.removed_masters.contains(&part) {
            self.damaged.remove(&part);
            tracing::info!(part, "Stopped a removed master");
        } else if self.topology.masters.iter().any(|host| host.name == part) {
            let early_exits = self.starts.get_mut(&part).map_or(0, |(started, soon_ended)| {
                *soon_ended = if started.elapsed() < STABLE_UPTIME {
                    soon_ended.saturating_add(1)
                } else {
                    0
                };
                soon_ended.saturating_sub(1)
            });
            let pause = restart_delay(early_exits);
            let log = self.topology.log(&part);
            tracing::warn!(part, how, pause_ms = pause.as_millis(), log = %log.display(), "Master exited, restarting it");
            self.restart_later(part, pause);
        } else if how == RESET_EXIT_STATUS && self.shutdown.is_none() {
            tracing::warn!(part, "Node reset itself, starting it again");
            if let Err(error) = self.start_stopped_node(&part) {
                tracing::error!(part, error = format!("{error:#}"), "Could not start a node");
            }
        } else {
            tracing::warn!(part, how, "Node stopped");
        }
    }

    fn restart_later(&self, part: String, pause: Duration) {
        let events = self.events.clone();
        tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            let _ignored = events.send(Event::Restart { part }).await;
        });
    }

    fn restart(&mut self, part: &str) {
        let Some(host) = self.topology.active_masters().find(|host| host.name == part).cloned() else {
            return;
        };
        if self.running.contains_key(part) {
            return;
        }
        if let Err(error) = self.start_master(&host) {
            tracing::error!(part, error = format!("{error:#}"), "Could not start a master");
            self.restart_later(part.to_owned(), RESTART_DELAY_MAX);
        }
    }

    /// Stops every component. Containers that are still running are killed immediately if `grace` is `None`.
    async fn stop_all(&mut self, grace: Option<Duration>) {
        let running = |hosts: &[Host]| {
            hosts
                .iter()
                .filter_map(|host| self.running.get(&host.name).copied())
                .collect::<Vec<_>>()
        };
        let (masters, nodes) = (running(&self.topology.masters), running(&self.topology.nodes));
        let masters = futures::future::join_all(masters.iter().map(|process| process.terminate(STOP_TIMEOUT)));
        match grace {
            None => {
                nodes.iter().for_each(|node| node.signal(Signal::SIGKILL));
                masters.await;
            }
            Some(grace) => {
                futures::future::join_all(nodes.iter().map(|process| process.terminate(grace + STOP_TIMEOUT))).await;
                masters.await;
            }
        }
        parts::thaw_nodes(&self.topology);
        for process in self.running.values() {
            process.wait_for_exit().await;
        }
    }
}

async fn handle_connection(stream: UnixStream, events: mpsc::Sender<Event>) {
    let (reader, mut writer) = stream.into_split();
    let mut line = String::new();
    if BufReader::new(reader).read_line(&mut line).await.is_err() {
        return;
    }
    let report = match serde_json::from_str(&line) {
        Ok(command) => {
            let (reply, reply_receiver) = oneshot::channel();
            if events.send(Event::Command(command, reply)).await.is_err() {
                return;
            }
            reply_receiver.await.unwrap_or_else(|_ended| Report {
                error: Some("the supervisor is shutting down".to_owned()),
                ..Report::default()
            })
        }
        Err(error) => Report {
            error: Some(format!("invalid command: {error}")),
            is_unknown_command: Some(true),
            ..Report::default()
        },
    };
    if let Ok(text) = serde_json::to_string(&report) {
        let _ignored = writer.write_all(format!("{text}\n").as_bytes()).await;
    }
}

/// Removes the links, namespaces, mounts and cgroups of a cluster whose processes have exited. It is idempotent.
///
/// # Errors
/// Returns one error that lists everything that could not be removed.
pub async fn remove(topology: &Topology) -> anyhow::Result<()> {
    // The links and cgroups with its name would belong to another cluster.
    if topology.is_simulated() {
        return crate::cluster::teardown::remove(&topology.run_dir());
    }

    let mut failures = Vec::new();
    let mut record_failure = |resource: String, outcome: anyhow::Result<()>| {
        if let Err(error) = outcome {
            failures.push(format!("{resource}: {error:#}"));
        }
    };
    for host in topology.masters.iter().chain(&topology.nodes) {
        record_failure(
            format!("link {}", host.link),
            Bridge::detach(&host.link).await.map_err(Into::into),
        );
        record_failure(
            format!("network namespace of {}", host.name),
            netns::delete_netns(&topology.netns(host)).map_err(Into::into),
        );
    }
    record_failure(
        "rules in the machine's firewall".to_owned(),
        firewall::remove_rules(&topology.bridge).await.map_err(Into::into),
    );
    record_failure(
        format!("bridge {}", topology.bridge),
        Bridge::remove(&topology.bridge).await.map_err(Into::into),
    );
    record_failure(
        "network namespace of the bridge".to_owned(),
        netns::delete_netns(&topology.bridge_netns()).map_err(Into::into),
    );
    unmount_below(&topology.run_dir());
    let cgroup = format!("trierarch/{}", topology.name);
    record_failure(format!("cgroup {cgroup}"), cgroup::remove(&cgroup, STOP_TIMEOUT).await);
    cgroup::remove_parent_if_unused();
    let _best_effort = std::fs::remove_dir_all(topology.run_dir());
    if failures.is_empty() {
        Ok(())
    } else {
        bail!("could not remove everything: {}", failures.join("; "))
    }
}

/// Detaches the mounts below `directory`, newest first; they must all belong to the cluster. The directory itself stays
/// mounted, because it may be a user's disk.
pub fn unmount_below(directory: &std::path::Path) {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for target in mounts_below(&mounts, directory)
        .into_iter()
        .filter(|target| target != directory)
    {
        let _busy = nix::mount::umount2(&target, nix::mount::MntFlags::MNT_DETACH);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_delay_backs_off_exponentially() {
        let pauses: Vec<_> = (0..6)
            .map(|early_exits| restart_delay(early_exits).as_millis())
            .collect();
        assert_eq!(pauses, [300, 600, 1200, 2400, 4800, 5000]);
        assert_eq!(restart_delay(u32::MAX), RESTART_DELAY_MAX);
    }

    #[test]
    fn an_unknown_command_is_recognised_by_its_field_or_as_the_message_of_release_1_0() {
        let is_unknown = |fields: &str| {
            let report: Report = serde_json::from_str(&format!(r#"{{"parts": {{}}, {fields}}}"#)).unwrap();
            report.into_result().unwrap_err().is::<UnknownCommand>()
        };

        assert!(is_unknown(r#""error": "other words", "is_unknown_command": true"#));
        assert!(is_unknown(r#""error": "invalid command: x""#));
        assert!(!is_unknown(
            r#""error": "invalid command: x", "is_unknown_command": false"#
        ));
    }
}

//! `trierarch up`: starts a new cluster on this host, or resumes the existing one.

mod damage;
mod ready;
mod server_args;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use damage::Damage;
use ready::StartTime;
use trierarch_network::{Family, wireguard};

use crate::cluster::check::PodsCannotRun;
use crate::cluster::experiment::{is_experiment, remove_experiment};
use crate::cluster::lock::DataDirLock;
use crate::cluster::network_options::NetworkOptions;
use crate::cluster::process::{ProcessId, pid_file};
use crate::cluster::resume::{ClusterOverrides, differences};
use crate::cluster::sudo_user::SudoUser;
use crate::cluster::supervisor::{self, CONTAINER_GRACE_PERIOD, SupervisorCommand};
use crate::cluster::teardown::RemoveOptions;
use crate::cluster::topology::{Machine, Topology};
use crate::cluster::{aside, data_dir_option, files, kept_volumes, lock, simulated, stop};
use crate::machine::address_range::RangeOption;
use crate::machine::api_address::ApiAddressOption;
use crate::quantity;

/// Arguments of `up`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch up                          three masters and two nodes
  trierarch up --masters 1 --nodes 1    the smallest cluster
  trierarch up --dual-stack             IPv4 and IPv6
  trierarch up --simulate               real masters and simulated nodes, for where containers cannot run
  trierarch up --name test --data-dir /tmp/test --network 10.132.0.0/24 --port 7443
                                        a second cluster beside the first

After trierarch stop, a power failure or a reboot, an existing cluster resumes with all its data. You can then add masters and nodes, and
change the port, the node resources, --server-arg and --experiments. The defaults apply only to a new cluster.")]
pub struct Args {
    /// Name of the cluster: 1 to 6 lower case letters and digits [default: main]
    #[arg(long)]
    pub name: Option<String>,
    /// Data directory of the cluster
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Number of masters: 1, 3 or 5 [default: 3]
    #[arg(long)]
    pub masters: Option<u8>,
    /// Number of nodes [default: 2]
    #[arg(long)]
    pub nodes: Option<u8>,
    /// Run the masters on loopback and simulate the nodes, so that no privileges are needed. Pods are scheduled and
    /// reported as ready, but nothing runs in them
    #[arg(long)]
    pub simulate: bool,
    /// Network of masters and nodes, a /24 [default: 10.131.0.0, or another one that is free]
    #[arg(long, value_parser = parse_network)]
    pub network: Option<Ipv4Addr>,
    /// Port on 127.0.0.1 that forwards to the masters' API [default: 6443, or another one that is free]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// CPUs of each node, such as 2 or 500m [default: an equal share of the machine]
    #[arg(long, value_parser = quantity::cpu_millis)]
    pub node_cpus: Option<u64>,
    /// Memory of each node, such as 2Gi [default: an equal share of the machine]
    #[arg(long, value_parser = quantity::node_memory)]
    pub node_memory: Option<u64>,
    /// Enable trierarch raft fault and trierarch raft timers on the masters; --experiments=false disables them again
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
    pub experiments: Option<bool>,
    /// Option of trierarch server for every master, such as --server-arg=--authentication-config=/etc/sso.yaml
    /// (repeatable). The options are kept for later starts until you replace them, or remove them with --server-arg=''
    #[arg(long = "server-arg", value_name = "OPTION", allow_hyphen_values = true)]
    pub server_args: Vec<String>,
    #[command(flatten)]
    pub pod_network: NetworkOptions,
    #[command(flatten)]
    pub range: RangeOption,
    #[command(flatten)]
    pub api: ApiAddressOption,
    /// If the existing cluster is too damaged to resume, move it to aside-TIME in the data directory and start an empty
    /// cluster
    #[arg(long)]
    pub empty_if_damaged: bool,
    /// Stay in the foreground until the cluster stops, and stop it on SIGTERM; for use with a service manager
    #[arg(long)]
    pub foreground: bool,
    /// Seconds to wait for the masters and nodes to become ready
    #[arg(long, default_value_t = 60)]
    pub timeout: u64,
}

/// Starts the cluster, waits until it is ready, and prints how to use it.
///
/// # Errors
/// Fails, with advice, if the cluster cannot start. A new cluster is then removed completely; an existing cluster keeps
/// all its data.
pub fn run(args: &Args) -> anyhow::Result<()> {
    crate::machine::trusted_proxies::check_variables(|name| std::env::var(name).ok())?;
    let began = StartTime {
        at: now(),
        time: jiff::Timestamp::now(),
    };
    let data_dir = std::path::absolute(&args.data_dir)?;
    let mut start = Start {
        overrides: ClusterOverrides {
            name: args.name.clone(),
            masters: args.masters,
            nodes: args.nodes,
            network: args.network,
            port: args.port,
            node_cpu_millis: args.node_cpus,
            node_memory_bytes: args.node_memory,
            experiments: args.experiments,
            pod_network: args.pod_network,
            server_args: (!args.server_args.is_empty()).then(|| {
                args.server_args
                    .iter()
                    .filter(|word| !word.is_empty())
                    .cloned()
                    .collect()
            }),
        },
        simulate: args.simulate,
        range: args.range.clone(),
        api: args.api,
        machine: host_capacity()?,
        time_limit: Duration::from_secs(args.timeout),
        began,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    crate::invocation::block_on_runtime(&runtime, async {
        let mut dir_lock = lock::acquire(&data_dir)?;
        let topology = match start.attempt(&data_dir, &mut dir_lock).await {
            Err(error) if damage::is_damage(&error) => {
                if !args.empty_if_damaged {
                    return Err(damage::explain(&data_dir, &error));
                }
                start.simulate |= simulated::is_in(&data_dir);
                quarantine_cluster(&data_dir, &error)?;
                start.attempt(&data_dir, &mut dir_lock).await
            }
            Err(error) if error.is::<PodsCannotRun>() && !args.simulate => Err(simulated::offer(error, &data_dir)),
            outcome => outcome,
        }?;
        match kept_volumes::restore(&topology).await {
            Ok(lines) => lines.iter().for_each(|line| eprintln!("{line}")),
            Err(error) => eprintln!(
                "Could not make the retained volumes available to claims; the next trierarch up will retry: {error:#}"
            ),
        }
        args.range.store(&topology).await?;
        if let Err(error) = crate::cluster::registry_hosting::publish(&topology).await {
            eprintln!("warning: Tilt and Skaffold will not find the cluster's registry: {error:#}");
        }
        if args.experiments == Some(false)
            && let Some(file) = topology.experiments_file().filter(|file| file.exists())
        {
            std::fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
        }
        drop(dir_lock);
        crate::data_dir::unlock_image(&data_dir);
        print_summary(&topology, &kubeconfig(&topology), began.at);
        if args.foreground {
            run_in_foreground(&topology).await
        } else {
            Ok(())
        }
    })
}

#[expect(
    clippy::disallowed_methods,
    reason = "CLI output reports elapsed time, which needs the real clock"
)]
fn now() -> Instant {
    Instant::now()
}

/// Returns the host's CPU and memory capacity, which the nodes share.
fn host_capacity() -> anyhow::Result<Machine> {
    let cpus = std::thread::available_parallelism().context("cannot count CPUs")?.get();
    let meminfo = std::fs::read_to_string("/proc/meminfo").context("cannot read /proc/meminfo")?;
    let kibibytes: u64 = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse().ok())
        .context("/proc/meminfo has no MemTotal line")?;
    Ok(Machine {
        cpu_millis: cpus as u64 * 1000,
        memory_bytes: kibibytes << 10,
    })
}

/// Checks that the nodes can encrypt, if they must. An existing cluster starts anyway, so that the setting can be changed.
fn check_wireguard(topology: &Topology, is_new: bool) -> anyhow::Result<()> {
    let is_needed = topology.network_settings.is_some_and(|network| network.encrypted);
    if is_needed && !wireguard::is_available(wireguard::userspace_program().as_deref()) {
        let cause = wireguard::WireGuardError::Unsupported;
        if is_new {
            bail!("cannot encrypt pod traffic, because {cause}");
        }
        eprintln!("warning: pods on different nodes will not reach each other, because {cause}");
    }
    Ok(())
}

/// Moves the data of an unusable cluster aside, so that a new cluster can start in the directory.
fn quarantine_cluster(data_dir: &Path, error: &anyhow::Error) -> anyhow::Result<()> {
    let now = jiff::Timestamp::now();
    crate::data_dir::back_up_nodes_dir(data_dir, now)?;
    let backup_dir = aside::move_to_backup(data_dir, now).with_context(|| format!("{error:#}"))?;
    eprintln!("The cluster in {} cannot be resumed: {error:#}", data_dir.display());
    eprintln!(
        "Its data was moved to {}. Starting a new, empty cluster.",
        backup_dir.display()
    );
    Ok(())
}

/// The parameters of one `up` invocation.
struct Start {
    overrides: ClusterOverrides,
    simulate: bool,
    range: RangeOption,
    api: ApiAddressOption,
    machine: Machine,
    time_limit: Duration,
    began: StartTime,
}

impl Start {
    /// Returns the cluster to start. An existing cluster stays real or simulated.
    fn plan(&self, data_dir: &Path, existing: Option<&Topology>) -> anyhow::Result<Topology> {
        if let Some(previous) = existing {
            ensure!(
                previous.is_simulated() || !self.simulate,
                "the cluster in {} has real nodes: omit --simulate, or choose another --data-dir",
                data_dir.display()
            );
            let changes_network = !self.overrides.pod_network.refusals(&previous.settings()).is_empty();
            ensure!(!(previous.is_simulated() && changes_network), simulated::NO_POD_NETWORK);
            return Ok(self.overrides.resume(previous, self.machine)?);
        }

        let mut overrides = self.overrides.clone();
        match overrides.network {
            None if self.simulate => overrides.network = Some(simulated::free_network()?),
            Some(network) if self.simulate && !network.is_loopback() => {
                bail!("--simulate needs a loopback network, such as 127.131.0.0, instead of {network}")
            }
            Some(network) if !self.simulate && network.is_loopback() => {
                bail!("{network} is a loopback network: add --simulate, or choose another --network")
            }
            _ => {}
        }
        Ok(crate::cluster::check::fill_defaults(&overrides)?.new_cluster(data_dir, self.machine)?)
    }

    /// Starts the cluster in `data_dir`, creating it if necessary, and returns when it is ready. `dir_lock` keeps other
    /// commands out of the directory.
    async fn attempt(&self, data_dir: &Path, dir_lock: &mut Option<DataDirLock>) -> anyhow::Result<Topology> {
        let existing = load_stopped_cluster(data_dir).await?;
        let mut topology = self.plan(data_dir, existing.as_ref())?;
        crate::rootless::ports::assign(&mut topology, existing.as_ref(), self.overrides.port.is_some());
        self.range.check(&topology)?;
        self.api.apply(&mut topology)?;
        server_args::check(&topology.server_args)?;
        check_wireguard(&topology, existing.is_none())?;
        if let Some(resumed) = &existing {
            eprintln!("Resuming cluster {:?} in {} ...", resumed.name, data_dir.display());
            differences(resumed, &topology)
                .iter()
                .for_each(|line| eprintln!("  {line}"));
            // Clean up what a killed supervisor or a power failure left on the host.
            stop::stop(resumed, &SupervisorCommand::Down).await?;
            crate::data_dir::prepare(data_dir)?;
            damage::check_masters(resumed)?;
        }
        crate::cluster::check::check(&topology)?;
        if topology.is_simulated() {
            crate::data_dir::prepare(data_dir)?;
        } else {
            if let Some(check) = super::health::memory_controller() {
                eprintln!("{check}");
            }
            crate::data_dir::prepare_for_containers(data_dir).map_err(PodsCannotRun)?;
        }
        if dir_lock.is_none() {
            *dir_lock = lock::acquire(data_dir)?;
            if crate::cluster::load(data_dir)?.is_some() {
                bail!(
                    "another trierarch up has just started a cluster in {}",
                    data_dir.display()
                );
            }
        }
        let is_new = existing.is_none() && !damage::has_earlier_data(data_dir)?;
        files::prepare(&topology)?;
        start_supervisor(&topology)?;
        let outcome = tokio::select! {
            outcome = ready::wait(&topology, self.began, self.time_limit) => outcome,
            () = crate::invocation::interrupted() => Err(crate::invocation::Exit { code: 130, text: "interrupted".to_owned() }.into()),
        };
        let error = match outcome {
            Ok(ready) => return Ok(ready),
            Err(error) => error,
        };
        let cleanup_result = if is_new {
            eprintln!("Removing the partially started cluster ...");
            crate::cluster::teardown::take_down(
                &topology,
                RemoveOptions {
                    images: false,
                    logs: false,
                },
            )
            .await
        } else {
            eprintln!(
                "Stopping the partially started cluster; its data is kept in {} ...",
                data_dir.display()
            );
            stop::gracefully(&topology, Some(CONTAINER_GRACE_PERIOD.as_secs()), false).await
        };
        // Only print the cleanup error. The start error matters more, and is often the cause of both.
        if let Err(cleanup_error) = cleanup_result {
            eprintln!("{cleanup_error:#}");
        }
        Err(error)
    }
}

/// Loads the directory's cluster, and fails if it is running. The leftovers of an experiment are removed.
async fn load_stopped_cluster(data_dir: &Path) -> anyhow::Result<Option<Topology>> {
    let known = crate::cluster::load(data_dir).map_err(Damage::Description)?;
    let Some(known) = known else { return Ok(None) };
    if let Some(process) = crate::cluster::saved::supervisor(&known) {
        let option = data_dir_option(data_dir);
        bail!(
            "cluster {:?} is already running in {} (supervisor {}). Use it with\n  export KUBECONFIG={}\nstop it, keeping its data, with\n  \
             trierarch stop{option}\nor remove it with\n  trierarch down{option}",
            known.name,
            data_dir.display(),
            process.pid,
            known.kubeconfig().display(),
        );
    }
    if is_experiment(&known) {
        remove_experiment(&known).await?;
        return Ok(None);
    }
    Ok(Some(known))
}

/// Starts the supervisor; it outlives this command.
fn start_supervisor(topology: &Topology) -> anyhow::Result<()> {
    let mut command = crate::cluster::parts::command(topology, "supervisor", &std::env::current_exe()?)?;
    command.arg("supervise").arg("--data-dir").arg(&topology.data_dir);
    let child = command.spawn().context("cannot start the supervisor")?;
    let process = ProcessId::from_pid(child.id()).context("the supervisor exited immediately")?;
    process.save(&pid_file(&topology.run_dir(), "supervisor"))?;
    Ok(())
}

/// Waits until another command stops the cluster, or stops it when a signal arrives.
async fn run_in_foreground(topology: &Topology) -> anyhow::Result<()> {
    let process = crate::cluster::saved::supervisor(topology).context("the supervisor has exited")?;
    tokio::select! {
        () = process.wait_for_exit() => {
            // A clean shutdown removes this directory.
            if topology.run_dir().exists() {
                bail!("the supervisor exited unexpectedly; see {}", topology.log("supervisor").display());
            }
            Ok(())
        }
        () = crate::invocation::interrupted() => stop::gracefully(topology, None, true).await,
    }
}

/// Returns the path of the admin kubeconfig for the user who started the cluster.
fn kubeconfig(topology: &Topology) -> PathBuf {
    let install_result = SudoUser::find().map(|caller| caller.install_kubeconfig(topology));
    let user_copy = install_result.transpose().unwrap_or_else(|error| {
        eprintln!("Only root can use this cluster: {error:#}");
        None
    });
    user_copy.unwrap_or_else(|| topology.kubeconfig())
}

/// Describes where the host reaches Ingresses and Services.
fn describe_local_ports(topology: &Topology) -> String {
    let Some(local) = topology.local_ports else {
        return "http://localhost and https://localhost, once an Ingress exists; NodePorts and LoadBalancers are also on \
                localhost"
            .to_owned();
    };
    let [http, https] = local.ingress;
    let low_ports = match local.lowest {
        1 => String::new(),
        lowest => format!("; add 8000 to other ports below {lowest}"),
    };
    format!(
        "http://localhost:{http} and https://localhost:{https}, once an Ingress exists
  Services    NodePorts and LoadBalancers are on localhost, with 80 on {http} and 443 on {https}{low_ports}
              Without root, the addresses of masters, nodes and pods are reachable only inside the cluster."
    )
}

/// Returns the summary's lines about the pod network, unless it has the default settings.
fn describe_network(topology: &Topology) -> String {
    let Some(network) = topology.network_settings else {
        return String::new();
    };
    let notes = [
        (network.encrypted, "Pod traffic between nodes is encrypted."),
        (network.ipv6_routed, "The pods' IPv6 traffic is not masqueraded."),
        (
            !network.has(Family::V4),
            "The nodes reach only IPv6 registries. Fetch other images with trierarch pull.",
        ),
    ];
    let notes = notes
        .iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, note)| format!("\n              {note}"));
    format!(
        "\n  ranges      {} for pods, {} for Services{}",
        network.pod_cidrs,
        network.service_cidrs,
        String::from_iter(notes)
    )
}

fn print_summary(topology: &Topology, kubeconfig: &Path, started: Instant) {
    let masters: Vec<String> = topology
        .active_masters()
        .map(|host| format!("{} {}", host.name, topology.primary(host.address)))
        .collect();
    let nodes: Vec<String> = topology
        .nodes
        .iter()
        .map(|host| match topology.is_simulated() {
            true => format!("{} simulated", host.name),
            false => format!("{} {}", host.name, topology.addresses(host).join(" ")),
        })
        .collect();
    let (traffic, deploy) = match topology.is_simulated() {
        true => (
            "pods        are scheduled and show the status Simulated, but nothing runs in them".to_owned(),
            "kubectl create deployment web --image=web --replicas=3",
        ),
        false => (
            format!("Ingresses   {}", describe_local_ports(topology)),
            "demo                        writes a sample application and shows how to deploy it",
        ),
    };
    println!(
        "Cluster {:?} is up after {:.1} s.

  masters     {}
  nodes       {}   ({} CPU, {} MiB each){network}
  API         https://127.0.0.1:{} forwards to the running masters
  {traffic}
  kubeconfig  {}
  logs        {}

Next:
{remember}  export KUBECONFIG=$({program} kubeconfig)
  {program} kubectl get nodes -o wide
  {program} ui                          opens the web UI
  {program} {deploy}
  {program} raft status
  {program} stop                        stops the cluster and keeps its data; up resumes it
  {program} down                        removes the cluster",
        topology.name,
        now().duration_since(started).as_secs_f64(),
        masters.join(", "),
        nodes.join(", "),
        quantity::show_cpu(topology.node_cpu_millis),
        topology.node_memory_bytes >> 20,
        topology.port,
        kubeconfig.display(),
        topology.data_dir.join("log").display(),
        network = describe_network(topology),
        program = crate::invocation::program(),
        remember = match topology.data_dir == crate::rootless::default_data_dir() {
            true => String::new(),
            false => format!("  export TRIERARCH_DATA_DIR={}\n", topology.data_dir.display()),
        },
    );
}

/// Sends a request to the supervisor and returns its response. Used by commands that need a running cluster.
///
/// # Errors
/// Fails if no cluster is running in `data_dir`, or if the request fails.
pub async fn send_to_supervisor(data_dir: &Path, command: &SupervisorCommand) -> anyhow::Result<supervisor::Report> {
    let topology = crate::cluster::load(data_dir)?.with_context(|| {
        format!(
            "no cluster is up in {}: start one with trierarch up",
            data_dir.display()
        )
    })?;
    supervisor::send_command(&topology, command).await
}

fn parse_network(text: &str) -> Result<Ipv4Addr, &'static str> {
    let address = text.strip_suffix("/24").unwrap_or(text);
    address.parse().or(Err("specify a /24, such as 10.131.0.0/24"))
}

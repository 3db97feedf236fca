//! `trierarch server`: runs a master (a control plane node).

use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use trierarch_api::cluster_network::ClusterNetwork;
use trierarch_client::JoinToken;
use trierarch_controlplane::backups::Target;
use trierarch_controlplane::identity::pki;
use trierarch_controlplane::join::load_membership;
use trierarch_controlplane::master::{self, Start};
use trierarch_network::Family;
use trierarch_raft::OpenError;

use crate::invocation::STORE_CORRUPT_EXIT_CODE;
use crate::machine::backups::Backups;
use crate::machine::external_auth::ExternalAuthArgs;
use crate::machine::restart::{self, AfterStop};
use crate::machine::{self, Instance, Networks, Role, address, join_command, networks, own_addresses, service};

/// Arguments of `server`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch server --init --service         the first master of a new cluster; prints how others join
  trierarch server --service --join 10.0.0.1 --token tri-server...
                                            an additional master
  trierarch server --service --restore /backups --token tri-server...
                                            a new cluster from the newest backup of a lost cluster

A master does not run pods. To run pods on the same machine, also start trierarch agent.")]
pub struct Args {
    #[command(flatten)]
    pub file: machine::config_file::ConfigOption,
    /// Name of this master [default: the host name]
    #[arg(long)]
    pub name: Option<String>,
    /// Data directory for the master's store and keys
    #[arg(long, default_value = "/var/lib/trierarch/server")]
    pub data_dir: PathBuf,
    /// Directory for images [default: images in the data directory]
    #[arg(long)]
    pub images_dir: Option<PathBuf>,
    /// Address and port to listen on for API requests; 0.0.0.0 becomes [::] if the cluster's primary family is IPv6
    #[arg(long, default_value = "0.0.0.0:6443")]
    pub listen: SocketAddr,
    /// Address and port to listen on for Raft traffic from other masters; 0.0.0.0 becomes [::] as for --listen
    #[arg(long, default_value = "0.0.0.0:6444")]
    pub peer_listen: SocketAddr,
    /// IP address to advertise to clients and other masters, of the cluster's primary family [default: the listen
    /// address, or the address of the default route]
    #[arg(long, value_parser = own_addresses::parse)]
    pub advertise: Option<IpAddr>,
    /// Additional name or address for the server certificate, such as that of a load balancer for all masters
    /// (repeatable)
    #[arg(long = "san", value_parser = parse_san)]
    pub sans: Vec<String>,
    /// Create a new cluster
    #[arg(long, conflicts_with = "join")]
    pub init: bool,
    /// Address of a master whose cluster to join (repeatable)
    #[arg(long, value_parser = address::master_url)]
    pub join: Vec<String>,
    /// Server join token
    #[arg(long, env = "TRIERARCH_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// File that contains the server join token
    #[arg(long)]
    pub token_file: Option<PathBuf>,
    /// Install and start the systemd service trierarch-server, which also starts at boot, and wait until the master is
    /// ready
    #[arg(long)]
    pub service: bool,
    /// Run as part of a local cluster started by `up`, which manages its own kubeconfig and tokens
    #[arg(long, hide = true)]
    pub supervised: bool,
    /// Unix socket to create, over which the supervisor of `up` passes client connections
    #[arg(long, hide = true, requires = "supervised")]
    pub handover: Option<PathBuf>,
    /// Address, as HOST:PORT, that means the cluster's own registry in an image name (repeatable)
    #[arg(long = "registry-alias", hide = true, requires = "supervised")]
    pub registry_aliases: Vec<String>,
    #[command(flatten)]
    pub networks: Networks,
    #[command(flatten)]
    pub initial: networks::InitialSettings,
    #[command(flatten)]
    pub api: machine::api_address::ApiAddressOption,
    #[command(flatten)]
    pub range: machine::address_range::RangeOption,
    /// Lifetime in seconds of the certificates that this master issues to itself; they are renewed after two thirds of
    /// it
    #[arg(long, env = "TRIERARCH_CERTIFICATE_SECONDS", default_value_t = 365 * 24 * 3600, value_parser = clap::value_parser!(u32).range(10..))]
    pub certificate_seconds: u32,
    /// Milliseconds without a heartbeat after which a node is considered lost
    #[arg(long, default_value_t = 2500)]
    pub node_grace_ms: u64,
    /// Seconds until the pods of a lost node are deleted, unless their tolerations specify a different time
    #[arg(long, default_value_t = 300)]
    pub toleration_seconds: i64,
    /// How long to keep old object versions, for resumed watches and historical reads
    #[arg(long, default_value = "1h", value_parser = trierarch_console::duration::parse)]
    pub history_retention: Duration,
    /// Maximum total size of the old object versions, in bytes or as a quantity
    #[arg(long, default_value = "256Mi", value_parser = crate::quantity::bytes)]
    pub history_size: u64,
    /// Enable the Raft experiments of trierarch raft fault and trierarch raft timers
    #[arg(long)]
    pub experiments: bool,
    /// Number of log entries after which the store takes a snapshot and purges its log [default: 10000]
    #[arg(long, hide = true, env = "TRIERARCH_SNAPSHOT_AFTER_ENTRIES", requires = "experiments", value_parser = clap::value_parser!(u64).range(10..))]
    pub snapshot_after_entries: Option<u64>,
    /// Seconds to use in place of the long renewal, expiry, garbage collection and backup periods, for the soak test
    /// [default: the normal periods]
    #[arg(long, hide = true, env = "TRIERARCH_SHORT_PERIODS", requires = "experiments", value_parser = clap::value_parser!(u64).range(2..=3600))]
    pub short_periods: Option<u64>,
    #[command(flatten)]
    pub backups: Backups,
    #[command(flatten)]
    pub encryption: crate::commands::cluster::encryption::ServerOptions,
    #[command(flatten)]
    pub external_auth: ExternalAuthArgs,
    #[command(flatten)]
    pub audit: machine::audit::AuditOptions,
}

/// Runs the master until SIGTERM.
///
/// # Errors
/// Fails if the master cannot start or stops with an error. The exit code is [`STORE_CORRUPT_EXIT_CODE`] if its store
/// is corrupt.
pub fn run(mut args: Args) -> anyhow::Result<()> {
    let name = machine::name(args.name.as_deref())?;
    let (network, advertise) = prepare_addresses(&mut args)?;
    let load_balancer_range = args.range.outside(&args.networks, creates_cluster(&args))?;
    let detected = Vec::from_iter(configured_address(&args).is_none().then_some(advertise));
    let instance = describe_instance(&args, &name, advertise)?;
    let creates_cluster = args.init || args.backups.restore.is_some();
    let is_first_start = creates_cluster && !pki::bundle_path(&args.data_dir).exists();
    let has_joined = !args.service && matches!(load_membership(&args.data_dir), Ok(Some(member)) if member.joined);
    let token = super::agent::token_to_start(args.token.as_deref(), args.token_file.as_deref(), has_joined)?;
    let start = start_mode(&args, token.clone(), has_joined)?;
    let images_dir = args.images_dir.unwrap_or_else(|| args.data_dir.join("images"));
    let is_setup = args.service || !pki::bundle_path(&args.data_dir).exists();
    let api_address = args.api.check(&args.networks, is_setup && !args.supervised)?;
    let backups = args.backups.schedule()?;
    let encryption = args.encryption.load()?;
    let external = args.external_auth.load(&args.networks.cluster_domain)?;
    let audit = args.audit.load(&args.data_dir, args.supervised)?;
    if !args.supervised {
        crate::commands::cluster::health::warn(&instance);
    }
    if args.service {
        let mut paths = vec![args.data_dir.as_path(), &images_dir];
        paths.extend(args.external_auth.paths());
        if let Some(schedule) = &backups {
            paths.extend(prepare_backup_target(&schedule.target)?);
        }
        paths.extend(args.encryption.encryption_provider_config.as_deref());
        paths.extend(args.audit.files());
        paths.extend(args.file.config.as_deref());
        service::check(Role::Server, &paths)?;
        args.backups.restore(&args.data_dir, token.clone())?;
        service::install(&instance, token.as_ref())?;
        return print_next_steps(&instance, creates_cluster);
    }
    args.backups.restore(&args.data_dir, token)?;
    crate::data_dir::mount_images(&images_dir)?;
    let dns_names = args
        .sans
        .iter()
        .filter(|name| name.parse::<IpAddr>().is_err())
        .cloned()
        .collect();
    let short_periods =
        trierarch_controlplane::short_periods::ShortPeriods(args.short_periods.map(Duration::from_secs));
    let mut config = master::Config {
        name,
        images_dir,
        data_dir: args.data_dir,
        listen: args.listen,
        peer_listen: args.peer_listen,
        advertise,
        sans: args.sans.iter().filter_map(|name| name.parse().ok()).collect(),
        start,
        network,
        cluster_domain: args.networks.cluster_domain,
        certificate_lifetime: Duration::from_secs(args.certificate_seconds.into()),
        node_grace: Duration::from_millis(args.node_grace_ms),
        toleration_seconds: args.toleration_seconds,
        history_retention: args.history_retention,
        history_bytes_max: args.history_size,
        experiments: args.experiments,
        snapshot_after_entries: args.snapshot_after_entries,
        registry: Default::default(),
        dns_names,
        backups,
        handover: args.handover,
        on_serving: None,
        short_periods,
        encryption,
        external,
        audit,
        api_address,
        load_balancer_range,
    };
    config.registry.aliases = args.registry_aliases;
    if !args.supervised {
        config.on_serving = Some(Box::new(move || publish_instance(&instance, is_first_start)));
    }
    let run = || master::serve(config).map(|()| AfterStop::Exit);
    restart::on_change(detected, args.join, run).map_err(with_exit_code)
}

fn creates_cluster(args: &Args) -> bool {
    args.init && !pki::bundle_path(&args.data_dir).exists()
}

/// Checks the ranges and addresses, and adapts the listening addresses to the primary family. Returns the settings and
/// the address to advertise.
fn prepare_addresses(args: &mut Args) -> anyhow::Result<(ClusterNetwork, IpAddr)> {
    let network = args.initial.apply(args.networks.settings());
    let (family, is_new) = (network.primary_family(), creates_cluster(args));
    networks::check(&network, &[], is_new)?;
    crate::cluster::requirements::families([family])?;
    let advertise = address_to_advertise(args, family)?;
    let second = network
        .families()
        .nth(1)
        .and_then(|family| address::detect(family, &args.join));
    networks::check(&network, &Vec::from_iter([advertise].into_iter().chain(second)), is_new)?;
    for (option, listen) in [("--listen", &mut args.listen), ("--peer-listen", &mut args.peer_listen)] {
        if family == Family::V6 && listen.is_ipv4() {
            if !listen.ip().is_unspecified() {
                bail!(
                    "{option} {listen} is an IPv4 address, but other machines connect to {advertise}: use that address or [::]"
                );
            }
            listen.set_ip(family.unspecified());
        }
    }
    Ok((network, advertise))
}

/// Returns the record by which other commands find this master.
fn describe_instance(args: &Args, name: &str, advertise: IpAddr) -> anyhow::Result<Instance> {
    Ok(Instance {
        data_dir: std::path::absolute(&args.data_dir)?,
        role: Role::Server,
        name: name.to_owned(),
        address: advertise,
        second_address: None,
        servers: vec![format!("https://{}", SocketAddr::new(advertise, args.listen.port()))],
        networks: args.networks.clone(),
        sans: args.sans.clone(),
        cgroup_parent: None,
        ports: vec![args.listen.port(), args.peer_listen.port()],
        is_service: service::is_started_by_unit(),
    })
}

/// Decides whether the master creates a cluster, joins one, or resumes from its data directory.
fn start_mode(args: &Args, token: Option<JoinToken>, has_joined: bool) -> anyhow::Result<Start> {
    let start = match (args.init, args.join.is_empty(), token) {
        (true, ..) => Start::Init,
        (false, false, Some(token)) => Start::Join {
            servers: args.join.clone(),
            token,
        },
        (false, false, None) if !has_joined => {
            bail!(
                "joining needs the cluster's server token: pass --token-file or --token; trierarch join-token on a master prints it"
            )
        }
        (false, ..) => Start::Resume,
    };
    Ok(start)
}

/// Returns the directory for backups, which the systemd unit must be able to use. For a bucket, checks the access and
/// saves the credentials for the unit instead.
fn prepare_backup_target(target: &Target) -> anyhow::Result<Option<&Path>> {
    if let Target::Directory(path) = target {
        return Ok(Some(path));
    }
    crate::invocation::block_on(target.list()).context("cannot use the bucket for backups")?;
    service::save_aws_environment()?;
    Ok(None)
}

/// Saves the record and the administrator's kubeconfig of a master that has begun to serve, and prints the next steps.
fn publish_instance(instance: &Instance, is_first_start: bool) {
    // A service's output goes to the journal, which must not contain tokens.
    let result = instance
        .save()
        .and_then(|()| instance.write_kubeconfig())
        .and_then(|()| {
            if instance.is_service {
                Ok(())
            } else {
                print_next_steps(instance, is_first_start)
            }
        });
    if let Err(error) = result {
        tracing::warn!(
            error = format!("{error:#}"),
            "Could not write the administrator's kubeconfig"
        );
    }
}

/// Gives an error that a corrupt store caused the exit code [`STORE_CORRUPT_EXIT_CODE`].
fn with_exit_code(error: anyhow::Error) -> anyhow::Error {
    match error.chain().find_map(|cause| cause.downcast_ref::<OpenError>()) {
        Some(store) if store.is_damage() => crate::invocation::Exit::from_error(STORE_CORRUPT_EXIT_CODE, &error),
        _ => error,
    }
}

fn configured_address(args: &Args) -> Option<IpAddr> {
    args.advertise
        .or(Some(args.listen.ip()).filter(|address| !address.is_unspecified()))
}

/// Returns the address to advertise. Unless one is configured, the previous address is kept for as long as the host has
/// it, even if the routes change, because the other masters know this master by it.
fn address_to_advertise(args: &Args, family: Family) -> anyhow::Result<IpAddr> {
    let previous_address = || {
        let old = Instance::find(&args.data_dir, Role::Server).ok()??.address;
        // Earlier releases let the master of an IPv4 cluster advertise an IPv6 address.
        (old.is_ipv6() || family == Family::V4).then(|| address::replacement(old, &args.join).unwrap_or(old))
    };
    let detect = |family| address::detect(family, &args.join);
    configured_address(args)
        .or_else(previous_address)
        .or_else(|| detect(family))
        .ok_or_else(|| own_addresses::missing(Role::Server, family, detect))
}

/// Prints the master's address and the next steps, including the join commands if `show_join_commands` is true.
fn print_next_steps(instance: &Instance, show_join_commands: bool) -> anyhow::Result<()> {
    let join_help = if show_join_commands {
        join_command::instructions(instance)?
    } else {
        "Run trierarch join-token to see how to add this and other machines as nodes.".to_owned()
    };
    // `println!` would panic if standard output is a closed pipe.
    let (name, kubeconfig) = (&instance.name, instance.kubeconfig());
    Ok(writeln!(
        std::io::stdout(),
        "Master {name} serves at {}.\n  export KUBECONFIG={}\n\n{join_help}",
        instance.servers.join(" "),
        kubeconfig.display()
    )?)
}

fn parse_san(text: &str) -> Result<String, String> {
    if let Ok(address) = trierarch_primitives::ip::without_brackets(text).parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    let name = text.to_lowercase();
    let is_name = trierarch_api::names::dns_subdomain(name.trim_start_matches("*.")).is_empty();
    if is_name {
        Ok(name)
    } else {
        Err("expected a DNS name or an IP address, without a port".to_owned())
    }
}

//! `trierarch agent`: runs a node.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use tokio::sync::Notify;
use trierarch_agent::config::{Certificates, Config, HostFirewall};
use trierarch_agent::node::bootstrap::{Identity, Join};
use trierarch_client::JoinToken;
use trierarch_client::token::Admits;
use trierarch_images::{Auth, Mirror, RegistriesFile, RegistryOptions};
use trierarch_network::Family;

use crate::machine::restart::{self, AfterStop};
use crate::machine::{self, Instance, Networks, Role, address, networks, own_addresses, service};

/// The ports of the streaming server and the DNS server.
const PORTS: [u16; 2] = [crate::machine::STREAMING_PORT, 53];

/// Arguments of `agent`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    pub file: machine::config_file::ConfigOption,
    /// Name of this node [default: the host name]
    #[arg(long)]
    pub name: Option<String>,
    /// IP address of this node, or one of each family, separated by a comma [default: the source address used to reach
    /// the masters]
    #[arg(long, value_delimiter = ',', value_parser = own_addresses::parse)]
    pub address: Vec<IpAddr>,
    /// Data directory for pods and keys
    #[arg(long, default_value = "/var/lib/trierarch/agent")]
    pub data_dir: PathBuf,
    /// Directory for images [default: images in the data directory]
    #[arg(long)]
    pub images_dir: Option<PathBuf>,
    /// Directory with image archives to load at the start and keep [default: import in the data directory]
    #[arg(long)]
    pub image_import_dir: Option<PathBuf>,
    /// File with mirrors, credentials and TLS settings for registries, in the format of k3s
    #[arg(long, env = crate::registries::FILE_VARIABLE, default_value = RegistriesFile::DEFAULT_PATH)]
    pub private_registry: PathBuf,
    /// Never fall back to a registry itself if it has mirrors in the registries file
    #[arg(long)]
    pub disable_default_registry_endpoint: bool,
    /// Address of a master to join; the node discovers the other masters (repeatable)
    #[arg(long, required = true, value_parser = address::master_url)]
    pub join: Vec<String>,
    /// Agent join token; not needed once the node has joined
    #[arg(long, env = "TRIERARCH_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// File that contains the agent join token
    #[arg(long)]
    pub token_file: Option<PathBuf>,
    /// Install and start the systemd service trierarch-agent, which also starts at boot, and wait until the node is
    /// ready
    #[arg(long)]
    pub service: bool,
    /// Run as part of a local cluster that `up` starts and `down` removes
    #[arg(long, hide = true)]
    pub supervised: bool,
    #[command(flatten)]
    pub networks: Networks,
    /// Parent cgroup of the node's pods
    #[arg(long, default_value = "trierarch/node")]
    pub cgroup_parent: String,
    /// Resolver configuration file that lists the node's name servers
    #[arg(long, default_value = "/etc/resolv.conf")]
    pub resolv_conf: PathBuf,
    /// Directory or file with the manifests of static pods [default: static-pods in the data directory]
    #[arg(long)]
    pub pod_manifest_path: Option<PathBuf>,
    /// Log each request to an Ingress in ingress-log/access.log in the data directory
    #[arg(long, env = "TRIERARCH_INGRESS_ACCESS_LOG", value_parser = clap::builder::FalseyValueParser::new())]
    pub ingress_access_log: bool,
    #[command(flatten)]
    pub proxies: machine::trusted_proxies::TrustedProxyOptions,
    /// Add no rules to the firewall of Docker, ufw or firewalld, and remove those added earlier
    #[arg(long, env = "TRIERARCH_NO_FIREWALL_RULES", value_parser = clap::builder::FalseyValueParser::new())]
    pub no_firewall_rules: bool,
    /// CPU capacity of the node, in millicores [default: the host's CPUs]
    #[arg(long)]
    pub cpu_millis: Option<u64>,
    /// Memory capacity of the node, in bytes [default: the host's memory]
    #[arg(long)]
    pub memory_bytes: Option<u64>,
    #[command(flatten)]
    pub node: machine::node_options::NodeOptions,
}

/// Returns the join token from `text`, or else from `file`. Returns `None` if neither is given or the file does not
/// exist.
///
/// # Errors
/// Fails if the file cannot be read or the token is invalid.
pub fn token(text: Option<&str>, file: Option<&Path>) -> anyhow::Result<Option<JoinToken>> {
    let path = match (text, file) {
        (Some(text), _) => return Ok(Some(text.parse()?)),
        (None, Some(path)) => path,
        (None, None) => return Ok(None),
    };
    let error_context = || format!("cannot read {}", path.display());
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        read => read.with_context(error_context)?,
    };
    let text = trierarch_primitives::text::decode(&bytes).with_context(error_context)?;
    Ok(Some(text.parse().with_context(error_context)?))
}

/// Like [`token`], but ignores a damaged file if the machine `has_joined`, because it then starts without a token.
///
/// # Errors
/// Fails as [`token`] does.
pub fn token_to_start(text: Option<&str>, file: Option<&Path>, has_joined: bool) -> anyhow::Result<Option<JoinToken>> {
    match token(text, file) {
        Err(error) if has_joined && text.is_none() => {
            tracing::warn!(
                error = format!("{error:#}"),
                "Started without the join token: save the one that trierarch join-token prints on a master in the file"
            );
            Ok(None)
        }
        outcome => outcome,
    }
}

/// Returns when the operator supplied the token: when its file was written, or now if it is not from a file.
fn token_given_at(args: &Args) -> jiff::Timestamp {
    let file = match &args.token {
        Some(_) => machine::config_file::source_of("token"),
        None => args.token_file.as_deref(),
    };
    file.map_or_else(jiff::Timestamp::now, |path| {
        let modified = std::fs::metadata(path).and_then(|file| file.modified());
        modified.map_or(jiff::Timestamp::MIN, trierarch_agent::clock::timestamp)
    })
}

/// Rejects the server token, so that the masters' secret is not stored on nodes. A node that has already joined only
/// logs a warning, so that an upgrade does not stop it.
fn check_token(join: &Join) -> anyhow::Result<()> {
    const WRONG_TOKEN_MESSAGE: &str = "this token (tri-server...) is the masters' secret, but a node needs the agent token (tri-agent...): trierarch join-token on a master prints both";
    if join.token.as_ref().is_some_and(|token| token.admits == Admits::Server) {
        if !join.pki_dir.join("client.pem").exists() {
            bail!(WRONG_TOKEN_MESSAGE);
        }
        tracing::warn!(error = WRONG_TOKEN_MESSAGE, "Started with the wrong token");
    }
    Ok(())
}

/// Runs the node agent until SIGTERM. Pods keep running after it exits.
///
/// # Errors
/// Fails if the agent cannot start, or if one of its vital components fails.
pub fn run(mut args: Args) -> anyhow::Result<()> {
    // `node-init` blocks SIGTERM and SIGCHLD to read them from a descriptor, and its children inherit the mask
    nix::sys::signal::SigSet::empty()
        .thread_set_mask()
        .context("cannot unblock signals")?;
    let name = machine::name(args.name.as_deref())?;
    if let Some(problem) = trierarch_api::names::dns_subdomain(&name).first() {
        bail!("invalid node name {name:?}, choose another with --name: {problem}");
    }
    let saved = trierarch_agent::network::settings::saved(&args.data_dir);
    args.networks.follow(saved);
    let addresses = checked_addresses(&args, saved.is_none() || args.service)?;
    let address = addresses[0];
    let instance = Instance {
        data_dir: std::path::absolute(&args.data_dir)?,
        role: Role::Agent,
        name: name.clone(),
        address,
        second_address: addresses.get(1).copied(),
        servers: args.join.clone(),
        networks: args.networks.clone(),
        sans: Vec::new(),
        ports: PORTS.to_vec(),
        cgroup_parent: Some(args.cgroup_parent.clone()),
        is_service: service::is_started_by_unit(),
    };
    let has_joined = !args.service && instance.data_dir.join("pki/client.pem").exists();
    let token_given_at = token_given_at(&args);
    let join = Join {
        token: token_to_start(args.token.as_deref(), args.token_file.as_deref(), has_joined)?,
        ..instance.join_settings()
    };
    check_token(&join)?;
    args.node
        .check(&instance.data_dir, args.cpu_millis, args.memory_bytes)?;
    let images_dir = args.images_dir.clone().unwrap_or_else(|| args.data_dir.join("images"));
    if args.service {
        crate::cluster::check::check_nftables()?;
        crate::commands::cluster::health::warn(&instance);
        install_service(&args, &instance, &images_dir, join.token.as_ref())?;
        println!(
            "Node {name} is ready at {address}. To see it, run on a master: KUBECONFIG=$(trierarch kubeconfig) trierarch kubectl get nodes"
        );
        return Ok(());
    }
    crate::data_dir::prepare_for_node(&args.data_dir, &images_dir)?;
    if !args.supervised {
        crate::commands::cluster::health::warn(&instance);
    }
    let detected = Vec::from_iter(instance.addresses().filter(|address| !args.address.contains(address)));
    let masters = args.join.clone();
    let node_ips = [&args.address[..], &detected].concat();
    let node = async move {
        let identity = Identity::obtain_with(join, token_given_at).await?;
        if !args.supervised
            && let Err(error) = instance.save()
        {
            tracing::warn!(error = format!("{error:#}"), "Could not save the node's record");
        }
        let families_changed = Arc::new(Notify::new());
        let config = agent_config(args, name, node_ips, identity, images_dir, &families_changed);
        let mut after_stop = AfterStop::Exit;
        let stop = async {
            tokio::select! {
                () = wait_for_sigterm() => {}
                () = families_changed.notified() => after_stop = AfterStop::Restart,
            }
        };
        trierarch_agent::run::run_agent(config, Box::pin(stop)).await?;
        Ok(after_stop)
    };
    let runtime = trierarch_supervision::runtime()?;
    let run = || actix_rt::System::with_tokio_rt(|| runtime).block_on(node);
    restart::on_change(detected, masters, run)
}

/// Returns the node's address for each family of the cluster, after checking that the node can use the ranges.
fn checked_addresses(args: &Args, is_setup: bool) -> anyhow::Result<Vec<IpAddr>> {
    let network = args.networks.settings();
    networks::check(&network, &[], false)?;
    // A dual-stack node that has lost IPv6 must still manage its pods. The agent reports the problem, and restarts when
    // the address is back.
    let needs_ipv6 = is_setup || network.primary_family() == Family::V6;
    crate::cluster::requirements::families(network.families().filter(|_| needs_ipv6))?;
    let addresses = own_addresses::of_node(&network, &args.address, needs_ipv6, |family| {
        address::detect(family, &args.join)
    })?;
    networks::check(&network, &addresses, false)?;
    Ok(addresses)
}

/// Checks that a systemd unit can use the paths in `args`, and installs the unit.
fn install_service(
    args: &Args,
    instance: &Instance,
    images_dir: &Path,
    token: Option<&JoinToken>,
) -> anyhow::Result<()> {
    let mut paths: Vec<&Path> = vec![&args.data_dir, images_dir, &args.resolv_conf];
    paths.extend(args.pod_manifest_path.as_deref());
    paths.extend(args.file.config.as_deref());
    paths.extend(args.image_import_dir.as_deref());
    paths.push(&args.private_registry);
    service::check(Role::Agent, &paths)?;
    service::install(instance, token)
}

fn agent_config(
    args: Args,
    node_name: String,
    node_ips: Vec<IpAddr>,
    identity: Identity,
    images_dir: PathBuf,
    on_restart_needed: &Arc<Notify>,
) -> Config {
    // The masters hold pushed and imported images under any name, so they are tried before the registry in the
    // image's name.
    let mirror = |url: &String| Mirror {
        url: url.clone(),
        auth: Auth::Anonymous,
        ca_pem: Some(identity.authority_pem.clone().into_bytes()),
    };
    let mut registries = RegistryOptions::default();
    registries.mirrors.extend(args.join.iter().map(mirror));
    let registries_file = RegistriesFile::new(args.private_registry, args.disable_default_registry_endpoint);

    let mut trusted_proxies = Default::default();
    args.proxies.apply(&mut trusted_proxies);

    Config {
        node_name,
        node_ips,
        certificates: Certificates::Managed(Arc::new(identity)),
        network: args.networks.settings(),
        cluster_dns: None,
        data_dir: args.data_dir,
        images_dir,
        cgroup_parent: args.cgroup_parent,
        streaming_address: Config::DEFAULT_STREAMING_ADDRESS,
        cluster_domain: args.networks.cluster_domain,
        resolv_conf: args.resolv_conf,
        dns_upstreams: Vec::new(),
        cpu_millis: args.cpu_millis.and_then(|millis| i64::try_from(millis).ok()),
        memory_bytes: args.memory_bytes.and_then(|bytes| i64::try_from(bytes).ok()),
        ephemeral_storage_bytes: None,
        pods_max: args.node.max_pods,
        reserves: args.node.reserves(),
        registries,
        registries_file: Some(Arc::new(registries_file)),
        image_import_dir: args.image_import_dir,
        heartbeat: Config::DEFAULT_HEARTBEAT,
        labels: args.node.node_label.into_iter().collect(),
        taints: args.node.node_taint,
        version: trierarch_api::release::kubernetes_version(),
        provider_id: None,
        pod_manifest_path: args.pod_manifest_path,
        system_log_dir: (!args.supervised).then(|| PathBuf::from("/var/log")),
        has_ingress_access_log: args.ingress_access_log,
        host_firewall: match (args.supervised, args.no_firewall_rules) {
            (true, _) => HostFirewall::Ignore,
            (false, true) => HostFirewall::Close,
            (false, false) => HostFirewall::Open,
        },
        trusted_proxies,
        on_restart_needed: Some(Arc::clone(on_restart_needed)),
    }
}

async fn wait_for_sigterm() {
    use tokio::signal::unix::{SignalKind, signal};
    match signal(SignalKind::terminate()) {
        Ok(mut terminate) => {
            terminate.recv().await;
        }
        Err(error) => tracing::error!(%error, "Cannot receive signals"),
    }
}

//! Sets up the components of a local cluster: the network of each master and node, and the command lines of their
//! processes.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;
use nix::sched::CloneFlags;
use trierarch_controlplane::identity::pki;
use trierarch_controlplane::join::membership_path;
use trierarch_network::bridge::{Attachment, Bridge, add_ipv6_address};
use trierarch_network::{Cidr, Family, NetnsRef, netns, resolv};

use crate::cluster::addresses::ipv6;
use crate::cluster::host;
use crate::cluster::topology::{Host, PREFIX_LENGTH, Topology};
use crate::machine::networks::{self, InitialSettings};

/// The path of the host's resolver configuration.
pub const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The path of a node's resolver configuration, relative to the node's directory.
pub const NODE_RESOLV_CONF: &str = "etc/resolv.conf";

/// The name of the link inside a master or node.
const INTERFACE: &str = "eth0";
const TUNABLES: &str = "GLIBC_TUNABLES";
/// Stops `memcpy` from using `rep movsb`. On AMD Zen 3 and 4 that instruction is thirty times slower if the
/// destination's page offset is a few bytes after the source's, as with the payload of a TLS record after its header.
/// `Spec:` glibc bug 30994; newer versions avoid it by themselves.
const DISABLE_REP_MOVSB: &str = "glibc.cpu.x86_rep_movsb_threshold=0x7fffffff";

/// Creates the bridge that connects masters, nodes and the host. It has its own network namespace, so that no firewall
/// rule on the host, present or future, can block traffic between masters.
///
/// # Errors
/// Fails if the kernel rejects an operation.
pub async fn bridge(topology: &Topology) -> anyhow::Result<Bridge> {
    let address = Cidr::new(topology.gateway, PREFIX_LENGTH).context("invalid network for masters and nodes")?;
    let switch = topology.bridge_netns();
    let bridge = Bridge::ensure_in_netns(&topology.bridge, address, &switch, topology.resolver());
    bridge.await.context("cannot create the network of masters and nodes")
}

/// Writes a node's `resolv.conf`, which points to the host's name servers through the DNS relay on the bridge.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_resolver(topology: &Topology, host: &Host) -> anyhow::Result<()> {
    write_resolver_to(topology, &topology.node_dir(host).join(NODE_RESOLV_CONF))
}

/// Writes a `resolv.conf` for the masters and returns its path, if they need their own. They do if their options may
/// name a server, such as an identity provider, and the host's name server is on loopback, which they cannot reach.
///
/// # Errors
/// Fails if the file cannot be written.
fn master_resolver(topology: &Topology) -> anyhow::Result<Option<PathBuf>> {
    let is_loopback = |server: &String| server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if topology.server_args.is_empty() || !host_resolver().nameservers.iter().any(is_loopback) {
        return Ok(None);
    }
    let path = topology.run_dir().join("resolv.conf");
    write_resolver_to(topology, &path).map(|()| Some(path))
}

fn host_resolver() -> resolv::Resolver {
    resolv::parse(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default())
}

fn write_resolver_to(topology: &Topology, path: &Path) -> anyhow::Result<()> {
    let host_config = host_resolver();
    let folder = path
        .parent()
        .context("the path of resolv.conf has no parent directory")?;
    std::fs::create_dir_all(folder)
        .and_then(|()| {
            std::fs::write(
                path,
                resolv::render(&resolv::for_hosts(&host_config, topology.primary(topology.resolver()))),
            )
        })
        // The Ingress proxy does not run as root, and must be able to read the file whatever the umask is.
        .and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o644)))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Creates the network namespace of a master or node, and links it to the bridge.
///
/// # Errors
/// Fails if the kernel rejects an operation.
pub async fn attach(topology: &Topology, bridge: &Bridge, host: &Host) -> anyhow::Result<()> {
    let path = topology.netns(host);
    let error_context = || format!("cannot create the network of {}", host.name);
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).with_context(error_context)?;
    }
    netns::create_netns(&path).with_context(error_context)?;
    let attachment = Attachment {
        link: host.link.clone(),
        netns: NetnsRef::Path(path),
        interface: INTERFACE.to_owned(),
        ip: host.address,
    };
    let attached = match topology.settings().has(Family::V4) {
        true => bridge.attach(attachment).await,
        false => bridge.attach_without_ipv4(attachment).await,
    };
    attached.with_context(error_context)
}

/// Gives the bridge and the attached masters and nodes their IPv6 addresses.
///
/// # Errors
/// Fails if the kernel rejects an operation.
pub fn add_ipv6(topology: &Topology, bridge: &Bridge) -> anyhow::Result<()> {
    if let Err(error) = crate::rootless::connect_ipv6() {
        tracing::warn!(%error, "Could not connect the cluster to other machines over IPv6");
    }
    let gateway = ipv6(topology.gateway);
    bridge
        .add_ipv6(gateway, ipv6(topology.resolver()))
        .context("cannot add IPv6 to the network of masters and nodes")?;
    for host in topology.masters.iter().chain(&topology.nodes) {
        add_ipv6_address(
            &NetnsRef::Path(topology.netns(host)),
            INTERFACE,
            ipv6(host.address),
            Some(gateway.address()),
        )
        .with_context(|| format!("cannot give {} an IPv6 address", host.name))?;
    }
    Ok(())
}

/// Returns a command that runs `program` as the cluster component `component`, with its output redirected to that
/// component's log.
///
/// # Errors
/// Fails if the log file cannot be opened.
pub fn command(topology: &Topology, component: &str, program: &Path) -> anyhow::Result<Command> {
    let path = topology.log(component);
    let log =
        trierarch_runtime::private::open(&path, false).with_context(|| format!("cannot write {}", path.display()))?;
    let mut command = Command::new(program);
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .env(crate::log::FILE_VARIABLE, &path)
        .current_dir("/");
    match std::env::var_os(crate::registries::FILE_VARIABLE).map(std::path::absolute) {
        Some(Ok(path)) => command.env(crate::registries::FILE_VARIABLE, path),
        _ => command.env_remove(crate::registries::FILE_VARIABLE),
    };
    Ok(command)
}

/// Returns the command that starts a master. The first master bootstraps the cluster, and the others join it.
///
/// # Errors
/// Fails if the log file cannot be opened.
pub fn master(topology: &Topology, host: &Host, program: &Path) -> anyhow::Result<Command> {
    let mut command = command(topology, &host.name, program)?;
    let (api, network) = (topology.api_address(host), topology.settings());
    command
        .env(TUNABLES, tunables(std::env::var(TUNABLES).ok().as_deref()))
        .args(["server", "--supervised"])
        .args(["--name", &host.name])
        .arg("--data-dir")
        .arg(topology.master_dir(host))
        .arg("--images-dir")
        .arg(topology.images_dir())
        .args(["--listen", &api.to_string()])
        .args(["--peer-listen", &topology.peer_address(host).to_string()])
        .args([
            "--san",
            "127.0.0.1",
            "--san",
            &topology.primary(topology.gateway).to_string(),
        ])
        .args(networks::range_options(&network))
        .args(InitialSettings::flags(&network))
        .arg("--handover")
        .arg(topology.handover_socket(host))
        .arg("--token-file")
        .arg(topology.data_dir.join("token"));
    for address in crate::cluster::registry_hosting::addresses(topology.port) {
        command.args(["--registry-alias", &address]);
    }
    if topology.experiments {
        command.arg("--experiments");
    }
    command.args(&topology.server_args);
    let has_secrets = pki::load_bundle(&topology.master_dir(host)).is_ok_and(|bundle| bundle.is_some());
    let is_member = |host| membership_path(&topology.master_dir(host)).exists();
    match topology.masters.first() {
        // without the cluster's secrets, or beside other members, `--init` would bootstrap another cluster
        Some(first) if first == host && has_secrets && !topology.masters.iter().any(is_member) => command.arg("--init"),
        _ => command.args(
            topology
                .masters
                .iter()
                .filter(|other| *other != host)
                .flat_map(|other| ["--join".to_owned(), format!("https://{}", topology.api_address(other))]),
        ),
    };
    Ok(command)
}

/// Starts the command of a master in that master's network.
pub(crate) fn spawn_master(topology: &Topology, host: &Host, mut command: Command) -> anyhow::Result<Child> {
    let child = if topology.is_simulated() {
        command.spawn()
    } else if let Some(resolv_conf) = master_resolver(topology)? {
        host::spawn_with_resolver(&topology.netns(host), &resolv_conf, command)
    } else {
        host::spawn(&topology.netns(host), CloneFlags::empty(), command)
    };
    child.with_context(|| format!("cannot start master {}", host.name))
}

/// Starts the process of a simulated node.
pub(crate) fn spawn_simulated_node(topology: &Topology, host: &Host, program: &Path) -> anyhow::Result<Child> {
    command(topology, &host.name, program)?
        .arg("simulated-node")
        .arg(&topology.data_dir)
        .arg(&host.name)
        .spawn()
        .with_context(|| format!("cannot start node {}", host.name))
}

/// Returns the command that starts a node's first process, which runs its agent.
///
/// # Errors
/// Fails if the log file cannot be opened.
pub fn node(topology: &Topology, host: &Host, program: &Path) -> anyhow::Result<Command> {
    let node_dir = topology.node_dir(host);
    let mut command = command(topology, &host.name, program)?;
    command
        .arg("node-init")
        .args(["--hostname", &host.name])
        .arg("--node-dir")
        .arg(&node_dir)
        .arg("--")
        .arg(program)
        .arg("agent")
        .args(["--name", &host.name])
        .args(["--address", &topology.addresses(host).join(",")])
        .args(networks::range_options(&topology.settings()))
        .arg("--data-dir")
        .arg(&node_dir)
        .arg("--images-dir")
        .arg(topology.images_dir())
        .arg("--image-import-dir")
        .arg(topology.data_dir.join("import"))
        .args(["--cgroup-parent", &topology.node_cgroup(host)])
        .arg("--resolv-conf")
        .arg(node_dir.join(NODE_RESOLV_CONF))
        .args(["--cpu-millis", &topology.node_cpu_millis.to_string()])
        .args(["--memory-bytes", &topology.node_memory_bytes.to_string()])
        .arg("--token-file")
        .arg(topology.data_dir.join("agent-token"))
        .arg("--supervised");
    for server in topology.servers() {
        command.args(["--join", &server]);
    }
    Ok(command)
}

/// Thaws the cgroups of the nodes, so that their killed processes can exit.
pub(crate) fn thaw_nodes(topology: &Topology) {
    if !topology.is_simulated() {
        for node in &topology.nodes {
            crate::cluster::cgroup::thaw(&topology.node_cgroup(node));
        }
    }
}

/// Returns `GLIBC_TUNABLES` for a master. The user's own settings come last, so that they take precedence.
fn tunables(user_tunables: Option<&str>) -> String {
    user_tunables.map_or_else(
        || DISABLE_REP_MOVSB.to_owned(),
        |own| format!("{DISABLE_REP_MOVSB}:{own}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunables_match_the_systemd_unit_and_keep_user_settings() {
        let unit = include_str!("../../../package/trierarch-server.service");
        assert!(unit.contains(&format!("\nEnvironment={TUNABLES}={}\n", tunables(None))));
        assert_eq!(
            tunables(Some("glibc.malloc.check=3")),
            format!("{DISABLE_REP_MOVSB}:glibc.malloc.check=3")
        );
    }
}

//! Lets an ordinary user run the code that root runs. A [holder] process owns a user namespace, in which the user is
//! root, and each command that needs root joins it. `docs/decisions/rootless.md` explains the design.

mod cgroup;
mod command_line;
mod confinement;
mod directory;
pub(crate) mod holder;
mod join;
mod loopback;
mod mounts;
mod namespaces;
mod network;
mod packages;
pub(crate) mod ports;
mod protocol;
mod relays;
mod requirements;
mod start;

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use nix::unistd::{User, geteuid};

pub(crate) use self::command_line::{Needs, describe_defaults, set_default};
pub(crate) use self::confinement::proc_problem;
use self::directory::HolderDir;
pub(crate) use self::directory::NAME as HOLDER_DIR;
pub(crate) use self::join::release_holder;
pub(crate) use self::packages::{Package, install_command};
use self::protocol::Request;
pub(crate) use self::relays::relay_masters;

/// The environment variable with the data directory whose namespaces this process has joined.
const DATA_DIR_VARIABLE: &str = "TRIERARCH_ROOTLESS_DIR";
/// The environment variable that is set in the inner network namespace.
const NETWORK_VARIABLE: &str = "TRIERARCH_ROOTLESS_NETWORK";

/// The namespaces that a command joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// The user, mount and cgroup namespaces. The command keeps the host's network.
    Files,
    /// Also the inner network namespace, from which masters, nodes and containers are reachable.
    Network,
}

/// Returns whether this process runs in a holder's namespaces.
pub(crate) fn is_inside() -> bool {
    joined_data_dir().is_some()
}

/// Connects the inner network namespace, if this process is in one, to other machines over IPv6. The first call
/// interrupts the existing connections to other machines.
pub(crate) fn connect_ipv6() -> io::Result<()> {
    match joined_data_dir().filter(|_| has_inner_network()) {
        Some(data_dir) => protocol::call(HolderDir::open(&data_dir)?.connect()?, &Request::Ipv6Uplink).map(drop),
        None => Ok(()),
    }
}

/// Returns whether this process has left the host's network for a holder's inner network namespace.
pub(crate) fn has_inner_network() -> bool {
    is_inside() && std::env::var_os(NETWORK_VARIABLE).is_some()
}

fn joined_data_dir() -> Option<PathBuf> {
    let data_dir = std::env::var_os(DATA_DIR_VARIABLE)?;
    // The order matters: `in_user_namespace` caches its result, and a user becomes root only by joining.
    (geteuid().is_root() && trierarch_runtime::privileges::in_user_namespace()).then(|| data_dir.into())
}

/// Returns a new, blocking socket in the host's network namespace.
///
/// # Errors
/// Fails if the socket cannot be created, or if the holder does not respond.
pub(crate) fn host_socket(family: AddressFamily, kind: SockType) -> io::Result<OwnedFd> {
    let Some(data_dir) = joined_data_dir().filter(|_| has_inner_network()) else {
        return Ok(socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?);
    };
    let request = Request::Socket {
        family: family as i32,
        kind: kind as i32,
    };
    let (_, mut descriptors) = protocol::call(HolderDir::open(&data_dir)?.connect()?, &request)?;
    descriptors.pop().ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Returns the default data directory of commands that start or change something.
pub(crate) fn default_data_dir() -> PathBuf {
    if geteuid().is_root() && !is_inside() {
        return crate::DEFAULT_DATA_DIR.into();
    }
    // Spec: XDG Base Directory Specification. A relative path is ignored.
    let data_home = std::env::var_os("XDG_DATA_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    data_home
        .or_else(|| Some(home()?.join(".local/share")))
        .map_or_else(|| crate::DEFAULT_DATA_DIR.into(), |path| path.join("trierarch"))
}

/// Returns the default data directory of a cluster's clients. It is root's, if that exists and the user has no cluster.
pub(crate) fn cluster_data_dir() -> PathBuf {
    let (own, system) = (default_data_dir(), Path::new(crate::DEFAULT_DATA_DIR));
    if own == system || has_cluster(&own) || !system.exists() {
        own
    } else {
        system.to_owned()
    }
}

fn has_cluster(data_dir: &Path) -> bool {
    ["cluster.json", crate::cluster::saved::TOPOLOGY_BACKUP]
        .iter()
        .any(|name| data_dir.join(name).exists())
}

fn home() -> Option<PathBuf> {
    let variable = std::env::var_os("HOME").filter(|home| !home.is_empty());
    variable
        .map(PathBuf::from)
        .or_else(|| Some(User::from_uid(geteuid()).ok()??.dir))
}

/// Returns `PATH` with the `sbin` directories, which ordinary users often lack.
fn search_path() -> std::ffi::OsString {
    let mut path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into());
    path.push(":/usr/local/sbin:/usr/sbin:/sbin");
    path
}

/// Checks `condition` every millisecond for about two seconds, and returns whether it became true.
fn poll_until(mut condition: impl FnMut() -> bool) -> bool {
    (0..2000).any(|attempt| {
        if attempt > 0 {
            std::thread::park_timeout(std::time::Duration::from_millis(1));
        }
        condition()
    })
}

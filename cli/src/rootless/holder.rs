//! The holder: the process that owns the namespaces of one data directory, and hands them to commands.
//!
//! It stays in the host's network namespace, so that it can create sockets there. It serves one request at a time, and
//! exits when no other process is left in its user namespace.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use anyhow::{Context as _, ensure};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, getsockopt, socket, sockopt};
use nix::unistd::{dup2_stdin, dup2_stdout, setsid};
use trierarch_network::netns;

use super::directory::HolderDir;
use super::loopback::LoopbackRelays;
use super::namespaces::{self, Record};
use super::network::Uplink;
use super::protocol::{self, Request, Response};
use super::{cgroup, mounts};
use crate::cluster::process::ProcessId;

/// The line with which the holder asks the command that starts it to write the ID maps.
pub(super) const MAP_REQUEST: &str = "map\n";
/// The file to which the inner network namespace is bound.
const NETNS: &str = "/run/trierarch/netns";
/// The time without a request after which the holder checks whether it is still needed.
const IDLE_MS: u16 = 3000;

struct Holder {
    directory: HolderDir,
    record: Record,
    relays: Option<LoopbackRelays>,
    /// The connection to the outside or the reason why there is none, once a command has asked for the network.
    uplink: Option<Result<Uplink, String>>,
    /// A process that uses the namespaces. While it runs, there is no need to look for others.
    known_user: Option<ProcessId>,
}

/// Runs the holder. Standard input is its listening socket, and standard output is connected to the command that has
/// started it and that holds the lock.
///
/// # Errors
/// Fails if the namespaces cannot be created.
pub(crate) fn run(data_dir: &Path) -> anyhow::Result<()> {
    setsid().context("cannot leave the terminal's session")?;
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut starter = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    let null = File::options().read(true).write(true).open("/dev/null")?;
    dup2_stdin(&null).and_then(|()| dup2_stdout(&null))?;
    let directory = HolderDir::open(data_dir)?;
    let record = match Record::load(&directory).and_then(|record| Some((record.reopen()?, record))) {
        Some((descriptors, record)) => {
            let _best_effort = record.cgroup.as_deref().map(cgroup::enter);
            namespaces::enter(&descriptors)?;
            record
        }
        None => create_namespaces(&mut starter)?,
    };
    writeln!(starter, "{}", serde_json::to_string(&record)?)?;
    drop(starter);
    let mut holder = Holder {
        directory,
        record,
        relays: None,
        uplink: None,
        known_user: None,
    };
    // The network of a killed holder has lost its uplink.
    if Path::new(NETNS).exists() {
        holder.network(true)?;
    }
    holder.serve(&listener)
}

fn create_namespaces(starter: &mut UnixStream) -> anyhow::Result<Record> {
    let delegated = cgroup::delegated();
    namespaces::when_single_threaded(|| unshare(CloneFlags::CLONE_NEWUSER))
        .context("cannot create a user namespace")?;
    starter.write_all(MAP_REQUEST.as_bytes())?;
    starter.read_exact(&mut [0]).context("the IDs were not mapped")?;
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWCGROUP).context("cannot create a mount namespace")?;
    mounts::set_up()?;
    Ok(Record::create(delegated.filter(|_| mounts::mount_cgroup().is_ok()))?)
}

impl Holder {
    fn serve(&mut self, listener: &UnixListener) -> anyhow::Result<()> {
        let mut has_released_code = false;
        loop {
            match poll(&mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)], IDLE_MS) {
                Ok(0) if self.prepare_exit(None) => return Ok(()),
                Ok(0) if !has_released_code => {
                    has_released_code = true;
                    let _best_effort = trierarch_runtime::sys::unmap_program();
                }
                Ok(0) | Err(Errno::EINTR) => {}
                Ok(_) => {
                    let Ok((stream, _)) = listener.accept() else { continue };
                    let (response, descriptors) = self.handle(&stream).unwrap_or_else(|error| {
                        let error = Some(format!("{error:#}"));
                        (
                            Response {
                                error,
                                ..Response::default()
                            },
                            Vec::new(),
                        )
                    });
                    let _client_may_be_gone = protocol::respond(&stream, &response, &descriptors);
                    if response.exiting.is_some() {
                        return Ok(());
                    }
                }
                Err(error) => return Err(error).context("cannot wait for requests"),
            }
        }
    }

    fn handle(&mut self, stream: &UnixStream) -> anyhow::Result<(Response, Vec<OwnedFd>)> {
        let request = protocol::read_request(stream)?;
        let client = getsockopt(stream, sockopt::PeerCredentials)?;
        // In this namespace, the user is root.
        ensure!(client.uid() == 0, "these namespaces belong to another user");
        let (mut response, mut descriptors) = (Response::default(), Vec::new());
        match request {
            Request::Namespaces { network, needs_uplink } => {
                descriptors = namespaces::open(Path::new("/proc/self"))?;
                if network {
                    descriptors.push(self.network(needs_uplink)?);
                    response.warning = self.uplink.as_ref().and_then(|uplink| uplink.as_ref().err().cloned());
                }
            }
            Request::Socket { family, kind } => {
                let family = AddressFamily::from_i32(family).context("unknown address family")?;
                descriptors.push(socket(family, SockType::try_from(kind)?, SockFlag::SOCK_CLOEXEC, None)?);
            }
            Request::Ipv6Uplink => {
                if Uplink::request_ipv6()? {
                    self.uplink = None;
                    self.network(true)?;
                }
                response.error = self.uplink.as_ref().and_then(|uplink| uplink.as_ref().err().cloned());
            }
            Request::InnerSocket | Request::InnerIpv6Socket => {
                let family = if request == Request::InnerSocket {
                    AddressFamily::Inet
                } else {
                    AddressFamily::Inet6
                };
                let create = || socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None);
                descriptors.push(netns::run_in_netns(File::open(NETNS)?.as_fd(), create)??);
            }
            Request::Exit => response.exiting = self.prepare_exit(Some(client.pid())).then(std::process::id),
        }
        Ok((response, descriptors))
    }

    /// Returns the inner network namespace, after creating and connecting it if necessary.
    fn network(&mut self, needs_uplink: bool) -> anyhow::Result<OwnedFd> {
        let path = Path::new(NETNS);
        if !path.exists() {
            netns::create_netns(path).context("cannot create a network namespace")?;
        }
        if self.relays.is_none() {
            self.relays = Some(LoopbackRelays::start(path)?);
        }

        if self
            .uplink
            .as_ref()
            .is_none_or(|uplink| needs_uplink && uplink.is_err())
        {
            let started = Uplink::start(path, Path::new(mounts::STATE_DIR));
            self.uplink = Some(started.map_err(|error| format!("{error:#}")));
        }
        Ok(File::open(path)?.into())
    }

    /// Returns `true` if no process but `client` uses the namespaces. The holder has then cleaned up and must exit. It
    /// keeps the lock until then.
    fn prepare_exit(&mut self, client: Option<i32>) -> bool {
        let uplink = self.uplink.as_ref().and_then(|uplink| uplink.as_ref().ok()?.pid());
        let ignored = [Some(std::process::id()), uplink, client.map(i32::cast_unsigned)];
        let is_user = |process: &ProcessId| !ignored.contains(&Some(process.pid.cast_unsigned())) && process.is_alive();
        if self.known_user.as_ref().is_some_and(is_user) || self.directory.file.try_lock().is_err() {
            return false;
        }
        // One search can miss a process that starts another one and exits.
        self.known_user = (0..2).find_map(|_| self.record.processes().into_iter().find(is_user));
        if self.known_user.is_some() {
            let _cannot_fail = self.directory.file.unlock();
            return false;
        }
        self.uplink = None;
        self.directory.clear();
        true
    }
}

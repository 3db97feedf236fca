//! The DNS process. It serves the last zone that it received, whether or not an agent is running.

use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::thread::{CapabilitySet, CapabilitySets};
use tokio::net::UnixListener;
use tokio::sync::watch;
use trierarch_network::DnsServer;
use trierarch_network::dns::failures::Failures;
use trierarch_network::dns::server::Sockets;
use trierarch_network::services::mixed::ServiceSnapshot;

use super::channel::{Channel, SOCKET, Settings, Update};
use crate::helper_process;

/// How often the process checks whether it is still needed while no agent is connected.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of checks for which an agent may run without connecting. After a rollback, the agent may not know this
/// process, and needs the port for its own server.
const IGNORED_CHECKS_MAX: u32 = 10;

struct Control {
    listener: UnixListener,
    path: PathBuf,
    inode: u64,
    sockets: Sockets,
    settings: Settings,
    zone: watch::Sender<Arc<ServiceSnapshot>>,
    failures: Arc<Failures>,
}

/// Runs the DNS process until its control socket in `directory` is removed or replaced. Standard input must be a
/// connection on which the agent sends the sockets, the settings and the zone.
///
/// # Errors
/// Returns an error if the agent's messages cannot be read, or the control socket cannot be created.
pub fn run(directory: &Path) -> io::Result<()> {
    trierarch_supervision::runtime()?.block_on(async {
        let mut starter = Channel::from_std(io::stdin().as_fd().try_clone_to_owned()?.into())?;
        let (sockets, settings) = starter.receive_greeting().await?;
        let settings = settings.ok_or(io::ErrorKind::InvalidData)?;
        let (update, zone) = (starter.receive::<Update>().await?, watch::Sender::default());
        zone.send_if_modified(|zone| update.apply(zone));
        let server = DnsServer::serve_of(settings.server_config(), vec![sockets.try_clone()?], zone.subscribe());
        let server = server.map_err(io::Error::other)?;
        let (listener, inode) = bind(directory)?;
        drop_capabilities()?;
        // If the agent has exited meanwhile, the next one finds the control socket.
        let _has_exited = starter.send(&()).await;
        trierarch_runtime::sys::trim_mimalloc();
        let _best_effort = trierarch_runtime::sys::unmap_program();
        let control = Control {
            listener,
            path: directory.join(SOCKET),
            inode,
            sockets,
            settings,
            zone,
            failures: server.failures(),
        };
        control
            .serve_agents(&directory.with_file_name(crate::shutdown::SOCKET))
            .await;
        drop(control);
        server.finish().await;
        Ok(())
    })
}

/// Creates the control socket, and returns it with its inode. It atomically replaces that of a predecessor.
fn bind(directory: &Path) -> io::Result<(UnixListener, u64)> {
    const NEW_SOCKET: &str = "dns-new.sock";
    // A Unix socket address holds only a short path.
    std::env::set_current_dir(directory)?;
    let _left_by_another_process = std::fs::remove_file(NEW_SOCKET);
    let listener = UnixListener::bind(NEW_SOCKET)?;
    let inode = std::fs::metadata(NEW_SOCKET)?.ino();
    std::fs::rename(NEW_SOCKET, SOCKET)?;
    std::env::set_current_dir("/")?;
    Ok((listener, inode))
}

/// Keeps only the capability to reach the agent's directory, which may be inside that of another user.
fn drop_capabilities() -> io::Result<()> {
    let kept = CapabilitySet::DAC_READ_SEARCH & rustix::thread::capabilities(None)?.permitted;
    let sets = CapabilitySets {
        effective: kept,
        permitted: kept,
        inheritable: CapabilitySet::empty(),
    };
    rustix::thread::set_no_new_privs(true)?;
    Ok(rustix::thread::set_capabilities(None, sets)?)
}

impl Control {
    async fn serve_agents(&self, agent_socket: &Path) {
        let mut ignored_checks = 0;
        while self.is_reachable() && ignored_checks < IGNORED_CHECKS_MAX {
            match tokio::time::timeout(CHECK_INTERVAL, self.listener.accept()).await {
                Ok(Ok((agent, _))) => {
                    ignored_checks = 0;
                    let _disconnected = self.serve_agent(Channel::new(agent)).await;
                }
                // Usually all descriptors are in use, and this loop would spin without a pause.
                Ok(Err(_)) => tokio::time::sleep(CHECK_INTERVAL).await,
                Err(_) if helper_process::connect(agent_socket).await.is_ok() => ignored_checks += 1,
                Err(_) => ignored_checks = 0,
            }
        }
    }

    async fn serve_agent(&self, mut agent: Channel) -> io::Result<()> {
        agent.send_greeting(&self.sockets, &self.settings).await?;
        while self.is_reachable() {
            let update: Update = agent.receive().await?;
            let inquiry = update.inquiry;
            self.zone.send_if_modified(|zone| update.apply(zone));
            match inquiry {
                Some((client, period)) => agent.send(&self.failures.of_client(client, period)).await?,
                None => agent.send(&()).await?,
            }
        }
        Ok(())
    }

    /// Returns whether an agent can still find the control socket.
    fn is_reachable(&self) -> bool {
        match std::fs::metadata(&self.path) {
            Ok(file) => file.ino() == self.inode,
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }
}

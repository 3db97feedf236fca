//! The main loop of the proxy. Applies the configurations that agents send to its socket, and keeps serving while no
//! agent is connected.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket, UnixListener};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::certificates::Certificates;
use crate::config::Outcome;
use crate::extensions::Extensions;
use crate::forward::Proxy;
use crate::handover::{self, SocketFile};
use crate::listen::{self, Kind, Limits};
use crate::live_objects::{self, COUNTS_SOCKET, METRICS_SOCKET};
use crate::table::{Binding, KeyPair, Table};
use crate::telemetry::{LOG_DIRECTORY, LogFile};
use crate::workers::{self, Workers};
use crate::{accept, sandbox};

/// How long the access log may take to write its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long in-flight requests may take to finish when the proxy exits.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns an id of the running executable that distinguishes it from other versions.
pub fn program() -> i64 {
    program_of(Path::new("/proc/self/exe")).unwrap_or_default()
}

/// Returns the [`program`] id of an executable, if the file is accessible.
pub fn program_of(executable: &Path) -> Option<i64> {
    let file = std::fs::metadata(executable).ok()?;
    Some(file.mtime() ^ file.ino().cast_signed())
}

/// Serves until there are no routes, the agent runs a different executable, or the node has been removed. Calls `ready`
/// once agents can connect. The calling thread loses its privileges.
///
/// # Errors
/// Returns an error if a socket cannot be created, or the privileges cannot be dropped.
pub fn run(directory: &Path, ready: fn()) -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _as_it_is = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    // A Unix socket address holds only a short path, so bind relative to the directory.
    std::env::set_current_dir(directory)?;
    let inherited = handover::predecessor_listeners();
    let (control, socket_file) = SocketFile::bind(inherited.is_some())?;
    let [counts, metrics, demand] = [COUNTS_SOCKET, METRICS_SOCKET, crate::DEMAND_SOCKET].map(|name| {
        let _left_by_another_proxy = std::fs::remove_file(name);
        std::os::unix::net::UnixListener::bind(name)
    });
    let log_directory = std::fs::File::open(Path::new("..").join(LOG_DIRECTORY)).map(Arc::new);
    std::env::set_current_dir("/")?;
    sandbox::enter().map_err(|error| io::Error::other(format!("cannot drop the proxy's privileges: {error}")))?;
    let (workers, runtimes) = Workers::start(workers::cores())?;
    runtimes[0].block_on(async {
        let (control, mut server) = (register(control)?, Server::with_workers(workers)?);
        let proxy = Arc::clone(&server.proxy);
        tokio::spawn(live_objects::serve(
            register(counts?)?,
            Arc::clone(&proxy),
            live_objects::counts,
        ));
        tokio::spawn(live_objects::serve(
            register(metrics?)?,
            Arc::clone(&proxy),
            live_objects::metrics,
        ));
        tokio::spawn(proxy.demand().serve(register(demand?)?));
        server.log_file = log_directory.ok().map(|directory| LogFile { directory });
        ready();
        match inherited.transpose() {
            Ok(listeners) => server.inherited = listeners.unwrap_or_default(),
            Err(error) => tracing::warn!(%error, "Could not take over the ports of the previous proxy"),
        }
        server.receive_configs(control, &socket_file).await;
        server.stop.cancel();
        server.listeners.close();
        let _in_time = tokio::time::timeout(DRAIN_TIMEOUT, server.listeners.wait()).await;
        let _in_time = tokio::time::timeout(FLUSH_TIMEOUT, proxy.telemetry.flush()).await;
        Ok(())
    })
}

fn register(listener: std::os::unix::net::UnixListener) -> io::Result<UnixListener> {
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Returns the inherited listener for the address, or else a new one.
fn open_port(address: SocketAddr, inherited: &[std::net::TcpListener]) -> io::Result<TcpListener> {
    if let Some(listener) = inherited
        .iter()
        .find(|listener| listener.local_addr().ok() == Some(address))
    {
        return TcpListener::from_std(listener.try_clone()?);
    }
    listen_in_family(address)
}

/// Opens a port only in the family of `address`, so that each family can be opened without closing the other.
///
/// # Errors
/// Returns an error if the address is in use or not available.
pub fn listen_in_family(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        let socket = TcpSocket::new_v6()?;
        rustix::net::sockopt::set_ipv6_v6only(&socket, true)?;
        socket
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(4096)
}

pub(crate) struct Server {
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) tls: listen::Tls,
    certificates: Arc<Certificates>,
    /// The input from which `certificates` was built. Cached because parsing keys is slow and
    /// endpoints change often.
    cached_certificates: (Vec<KeyPair>, Vec<Binding>),
    certificate_problems: Vec<(usize, String)>,
    /// The open sockets for HTTP, HTTPS and redirected connections, in two families. Dropping one closes it and
    /// drains its connections.
    sockets: [Option<(SocketAddr, DropGuard)>; 6],
    /// The listeners of the previous proxy, until the first table arrives.
    pub(crate) inherited: Vec<std::net::TcpListener>,
    log_file: Option<LogFile>,
    listeners: TaskTracker,
    stop: CancellationToken,
}

impl Server {
    #[cfg(test)]
    pub(crate) fn new() -> io::Result<Self> {
        Self::with_workers(Workers::default())
    }

    pub(crate) fn with_workers(workers: Workers) -> io::Result<Self> {
        let certificates = Arc::<Certificates>::default();
        let (given, sockets, listeners, stop) = Default::default();
        Ok(Self {
            proxy: Arc::new(Proxy::new(workers)),
            tls: listen::Tls::new(&certificates)?,
            certificates,
            cached_certificates: given,
            certificate_problems: Vec::new(),
            inherited: Vec::new(),
            log_file: None,
            sockets,
            listeners,
            stop,
        })
    }

    async fn receive_configs(&mut self, control: UnixListener, socket_file: &SocketFile) {
        while socket_file.is_reachable() {
            let Ok(accepted) = tokio::time::timeout(Duration::from_secs(1), control.accept()).await else {
                continue;
            };
            let Ok((agent, _)) = accepted else {
                // Probably out of file descriptors. Without a pause this would be a busy loop.
                tokio::time::sleep(accept::ACCEPT_PAUSE).await;
                continue;
            };
            let (mut agent, mut line) = (BufReader::new(agent), String::new());
            // A killed agent may leave an incomplete line.
            while agent.read_line(&mut line).await.is_ok() && line.ends_with('\n') {
                let message = Extensions::decode(&std::mem::take(&mut line));
                let Some((config, extensions)) =
                    message.filter(|(config, _)| config.program == program() && !config.is_empty())
                else {
                    return drop(control);
                };
                let outcome = self.apply_with(config, &extensions);
                let _the_next_read_tells = agent
                    .write_all(format!("{}\n", serde_json::json!(outcome)).as_bytes())
                    .await;
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn apply(&mut self, config: impl Into<Table>) -> Outcome {
        self.apply_with(config.into(), &Extensions::default())
    }

    pub(crate) fn apply_with(&mut self, config: Table, extensions: &Extensions) -> Outcome {
        self.proxy.configure(&config, extensions);
        let certificates = (config.key_pairs, config.bindings);
        if self.cached_certificates != certificates {
            self.certificate_problems = self.certificates.set(&certificates.0, &certificates.1);
            self.cached_certificates = certificates;
        }
        let mut outcome = Outcome {
            closed: None,
            problems: self.certificate_problems.clone(),
        };
        let access_log = self.log_file.as_ref().filter(|_| config.has_access_log);
        self.proxy.telemetry.configure(access_log);
        let inherited = std::mem::take(&mut self.inherited);
        let [http, https] = config.addresses.map_or([None; 2], |both| both.map(Some));
        let wanted = [
            (http, Kind::Http),
            (https, Kind::Https(self.tls.clone())),
            (config.redirect_address, Kind::Redirected),
        ];
        let wanted = wanted.into_iter().flat_map(|(address, kind)| {
            let secondary = extensions.secondary_address.zip(address.map(|one| one.port()));
            [(address, kind.clone()), (secondary.map(SocketAddr::from), kind)]
        });
        for ((address, kind), socket) in wanted.zip(&mut self.sockets) {
            socket.take_if(|(open, _)| Some(*open) != address);
            let Some(address) = address.filter(|_| socket.is_none()) else {
                continue;
            };
            match open_port(address, &inherited) {
                Ok(listener) => {
                    tracing::info!(%address, "Opened a port of the proxy");
                    let (proxy, stop) = (Arc::clone(&self.proxy), self.stop.child_token());
                    *socket = Some((address, stop.clone().drop_guard()));
                    self.listeners
                        .spawn(listen::serve(Limits::default(), listener, kind, proxy, stop));
                }
                // The first words are the marker `trierarch_api::failures::CANNOT_LISTEN`.
                Err(error) => outcome.closed = Some(format!("cannot listen on {address}: {error}")),
            }
        }
        outcome
    }
}

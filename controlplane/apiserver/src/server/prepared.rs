//! Sets up the listening sockets and the worker threads that serve connections.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::rc::Rc;
use std::sync::Arc;

use actix_service::{ServiceFactory, fn_factory, fn_service};
use actix_web::dev::Server;
use arc_swap::ArcSwap;
use futures::FutureExt as _;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::socket::{Backlog, listen};
use parking_lot::Mutex;
use trierarch_api::Registry;
use trierarch_raft::Store;

use super::connection::{self, Worker};
use crate::apiserver::{ApiServer, SetupError, files_for_connections};
use crate::config::{Config, Extra};

const DRAIN_SECONDS: u64 = 5;

/// Internal: a server whose sockets listen, and which accepts connections once its components start.
#[doc(hidden)]
#[derive(Clone)]
pub struct Prepared {
    api: Arc<ApiServer>,
    pub(super) addresses: Vec<SocketAddr>,
    /// It is taken only once, because its component is vital and never restarts.
    pub(super) http: Arc<Mutex<Option<Server>>>,
}

impl Prepared {
    /// Creates the server. It will also serve the connections that another process on this host
    /// [passes](crate::hand_over) over the Unix socket `handover`.
    ///
    /// # Errors
    /// Returns [`SetupError`] if a key, certificate or socket is unusable.
    pub fn new(
        mut config: Config,
        handover: Option<UnixListener>,
        store: Store,
        registry: Arc<Registry>,
    ) -> Result<Self, SetupError> {
        raise_file_limit();
        if handover.is_some() {
            // a connection passed this way uses two file descriptors
            config.settings.connections_max = config.settings.connections_max.min(files_for_connections() / 2);
        }

        let api = ApiServer::new(config.settings, store, registry)?;
        Self::for_server(api, &config.listeners, handover, config.tls, config.extra)
    }

    /// Returns the shared server state.
    pub fn api(&self) -> &Arc<ApiServer> {
        &self.api
    }

    pub(super) fn for_server(
        api: Arc<ApiServer>,
        listeners: &[Arc<TcpListener>],
        handover: Option<UnixListener>,
        tls: Arc<ArcSwap<rustls::ServerConfig>>,
        extra: Option<Extra>,
    ) -> Result<Self, SetupError> {
        let workers = api.settings.workers.max(1);
        let parts = (Arc::clone(&api), tls, extra);
        let mut addresses = Vec::new();

        // actix's limit is disabled: connections are limited after they are accepted, based on the client's identity
        let mut builder = Server::build()
            .workers(workers)
            .disable_signals()
            .shutdown_timeout(DRAIN_SECONDS)
            .max_concurrent_connections(usize::MAX >> 8);
        for listener in listeners {
            let listener = listener.try_clone()?;
            let parts = parts.clone();
            // The standard library queues only 128 connections. A client beyond that waits for its SYN to be resent.
            listen(&listener, Backlog::MAXCONN).map_err(io::Error::from)?;
            addresses.push(listener.local_addr()?);
            builder = builder.listen("api", listener, move || service(parts.clone(), connection::serve))?;
        }
        if let Some(listener) = handover {
            builder = builder.listen_uds("handover", listener, move || {
                service(parts.clone(), connection::serve_handed_over)
            })?;
        }

        if let Some(external) = &api.settings.external {
            external.leave_keys_to_server();
        }
        Ok(Self {
            api,
            addresses,
            http: Arc::new(Mutex::new(Some(builder.run()))),
        })
    }
}

/// Returns the factory for the service that handles one listener's connections on one worker thread.
fn service<S: 'static, F: Future<Output = ()> + 'static>(
    (api, tls, extra): (Arc<ApiServer>, Arc<ArcSwap<rustls::ServerConfig>>, Option<Extra>),
    serve: fn(Rc<Worker>, S) -> F,
) -> impl ServiceFactory<S, Config = (), Response = (), Error = (), InitError = ()> {
    fn_factory(move || {
        let api = Arc::clone(&api);
        let tls = Arc::clone(&tls);
        let extra = extra.clone();
        async move {
            let worker = Worker::new(api, tls, extra.as_ref()).await?;
            Ok(fn_service(move |stream: S| serve(Rc::clone(&worker), stream).map(Ok)))
        }
    })
}

/// Raises the soft limit on open files to the hard limit, because each connection needs a file descriptor. The low
/// default exists for programs that use select(2).
pub fn raise_file_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
        if soft < hard {
            setrlimit(Resource::RLIMIT_NOFILE, hard, hard)
        } else {
            Ok(())
        }
    });
    if let Err(error) = raised {
        tracing::warn!(%error, "Could not raise the limit of open files");
    }
}

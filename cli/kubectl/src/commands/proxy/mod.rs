//! `proxy`: a local HTTP server that forwards requests to the API server with the user's credentials.

mod files;
mod forward;
mod response;
mod routing;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use http::{Request, StatusCode, Uri};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use nix::sys::stat::{Mode, umask};
use tokio::net::{TcpListener, UnixListener};
use trierarch_console::duration;
use trierarch_console::output::{line, note};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_transport::Duplex;

use self::forward::{Connection, Upstream};
use self::response::Response;
use self::routing::{Destination, Router, RoutingArgs};

const DEFAULT_PORT: u16 = 8001;
/// The pause after a connection could not be accepted, usually for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Arguments of `proxy`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl proxy                                  serve the API at http://127.0.0.1:8001
  kubectl proxy --port=0 --www=site              use a free port, and serve site/ at /static/
  kubectl proxy --unix-socket=api.sock           allow only your own user to connect

Every program that can connect to the proxy acts with your permissions.")]
pub struct Args {
    /// IP address to listen on
    #[arg(long, default_value = "127.0.0.1")]
    address: String,
    /// Port to listen on; 0 selects a free one
    #[arg(short, long, default_value_t = DEFAULT_PORT)]
    port: u16,
    /// Unix socket to listen on instead of a port
    #[arg(short, long, value_name = "FILE")]
    unix_socket: Option<PathBuf>,
    /// Put the path of the server's URL before the path of each request
    #[arg(long, bool_flag(false))]
    append_server_path: bool,
    /// Idle time before TCP keepalive probes on direct connections to the server; 0s disables them
    #[arg(long, default_value = "0s")]
    keepalive: String,
    #[command(flatten)]
    routing: RoutingArgs,
}

struct Proxy {
    router: Router,
    upstream: Upstream,
}

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// Serves requests until the process is stopped.
///
/// # Errors
/// Returns an error if a flag is invalid or the address cannot be bound.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    ensure!(
        args.port == DEFAULT_PORT || args.unix_socket.is_none(),
        "cannot set --unix-socket and --port at the same time"
    );
    let keepalive = duration::parse(&args.keepalive)?;
    let proxy = Arc::new(Proxy {
        router: Router::new(&args.routing)?,
        upstream: Upstream {
            client: session.client.clone(),
            keepalive: (!keepalive.is_zero()).then_some(keepalive.max(Duration::from_secs(1))),
            uses_server_path: args.append_server_path,
        },
    });

    if args.routing.is_relaxed() && args.unix_socket.is_none() {
        note("Warning: request filters are disabled, so web pages that you visit may be able to control the cluster");
    }
    if let Some(directory) = args.routing.www.as_ref().filter(|directory| !directory.is_dir()) {
        note(format!("Warning: {} is not a directory", directory.display()));
    }
    if !args.append_server_path
        && session
            .client
            .server()
            .parse::<Uri>()
            .is_ok_and(|url| url.path().len() > 1)
    {
        note("Warning: the server's URL has a path, which is used only with --append-server-path");
    }

    let listener = Listener::open(&args).await?;
    loop {
        match listener.accept().await {
            Ok(stream) => serve(Arc::clone(&proxy), stream),
            Err(error) => {
                note(format!("error: cannot accept a connection: {error}"));
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

impl Listener {
    async fn open(args: &Args) -> anyhow::Result<Self> {
        if let Some(path) = &args.unix_socket {
            let listener = bind_private(path).with_context(|| format!("cannot listen on {}", path.display()))?;
            line(format!("Starting to serve on {}", path.display()))?;
            return Ok(Self::Unix(listener));
        }

        let address = trierarch_transport::authority(&args.address, args.port);
        let listener = TcpListener::bind(&address)
            .await
            .with_context(|| format!("cannot listen on {address}"))?;
        line(format!("Starting to serve on {}", listener.local_addr()?))?;
        Ok(Self::Tcp(listener))
    }

    async fn accept(&self) -> std::io::Result<Box<dyn Duplex>> {
        match self {
            Self::Unix(listener) => Ok(Box::new(listener.accept().await?.0)),
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
        }
    }
}

/// Creates a socket that only its owner can use. It replaces an older socket, but no other kind of file.
fn bind_private(path: &Path) -> std::io::Result<UnixListener> {
    if path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket()) {
        std::fs::remove_file(path)?;
    }

    let previous = umask(Mode::S_IRWXG | Mode::S_IRWXO);
    let listener = UnixListener::bind(path);
    umask(previous);
    listener
}

/// Starts the task that serves one client.
fn serve(proxy: Arc<Proxy>, stream: Box<dyn Duplex>) {
    let connection = Arc::new(Connection::default());
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let proxy = Arc::clone(&proxy);
        let connection = Arc::clone(&connection);
        async move { Ok::<_, Infallible>(Box::pin(proxy.respond(&connection, request)).await) }
    });

    let serving = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    tokio::spawn(serving);
}

impl Proxy {
    async fn respond(&self, connection: &Connection, request: Request<Incoming>) -> Response {
        let destination = self.router.route(&request);
        match destination {
            Destination::Refused(status) => response::status(status),
            Destination::Redirect(path) => response::redirect(&path),
            Destination::File { root, path } => files::serve(&root, &path).await,
            Destination::Api(target) => match self.upstream.forward(connection, request, &target).await {
                Ok(response) => response,
                Err(error) => {
                    let message = format!("cannot forward the request: {error:#}");
                    note(format!("error: {message}"));
                    response::text(StatusCode::INTERNAL_SERVER_ERROR, message)
                }
            },
        }
    }
}

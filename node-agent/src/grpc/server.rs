//! Serves unary gRPC calls on a Unix socket.

use std::convert::Infallible;
use std::os::fd::AsRawFd as _;
use std::os::unix::net;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use trierarch_transport::grpc::frame;

use super::authority;

const CONNECTIONS_MAX: usize = 128;
const CALLS_PER_CONNECTION_MAX: u32 = 8;
const REQUEST_BYTES_MAX: usize = 1 << 14;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Takes a method's path and the request. Returns the response, or `None` for an unknown method.
pub(crate) type Handler = Arc<dyn Fn(&str, &[u8]) -> Result<Option<Vec<u8>>> + Send + Sync>;

/// Replaces a socket. Binds through the directory's descriptor, because a socket path is limited to 107 bytes.
pub(crate) fn listen(directory: &Path, name: &str) -> io::Result<net::UnixListener> {
    fs::create_dir_all(directory)?;
    let directory = fs::File::open(directory)?;
    let path = format!("/proc/self/fd/{}/{name}", directory.as_raw_fd());
    let _of_an_earlier_agent = fs::remove_file(&path);

    let listener = net::UnixListener::bind(&path)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

pub(crate) async fn serve(listener: UnixListener, handler: Handler) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => drop(connections.spawn(serve_connection(stream, Arc::clone(&handler)))),
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            },
        }
    }
}

fn serve_connection(stream: UnixStream, handler: Handler) -> BoxFuture<'static, ()> {
    let ((input, output), (repaired, sink)) = (stream.into_split(), tokio::io::simplex(REQUEST_BYTES_MAX));
    let service = hyper::service::service_fn(move |request| {
        let call = call(request, Arc::clone(&handler));
        async move {
            let frames = response_frames(call.await).into_iter().map(Ok::<_, Infallible>);
            http::Response::builder()
                .header("content-type", "application/grpc")
                .body(StreamBody::new(futures::stream::iter(Vec::from_iter(frames))))
        }
    });
    let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(CALLS_PER_CONNECTION_MAX)
        .serve_connection(TokioIo::new(tokio::io::join(repaired, output)), service);
    Box::pin(async move {
        tokio::select! {
            _ = connection => {}
            _ = authority::copy(input, sink) => {}
        }
    })
}

fn call(request: http::Request<Incoming>, handler: Handler) -> BoxFuture<'static, Result<Option<Bytes>>> {
    Box::pin(async move {
        let method = request.uri().path().to_owned();
        let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await;
        let body = body.map_err(anyhow::Error::from_boxed)?.to_bytes();
        let message = frame::take(&mut body.into())?.context("the request is incomplete")?;
        Ok(handler(&method, &message)?.as_deref().map(frame::encode).transpose()?)
    })
}

fn response_frames(outcome: Result<Option<Bytes>>) -> Vec<Frame<Bytes>> {
    const UNKNOWN: u16 = 2;
    const UNIMPLEMENTED: u16 = 12;
    let (message, code, why) = match outcome {
        Ok(Some(message)) => (Some(message), 0, String::new()),
        Ok(None) => (None, UNIMPLEMENTED, "unknown method".to_owned()),
        Err(error) => (None, UNKNOWN, format!("{error:#}").replace('%', "%25")),
    };
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", code.into());
    if let Ok(why) = utf8_percent_encode(&why, CONTROLS).to_string().parse() {
        trailers.insert("grpc-message", why);
    }
    message
        .map(Frame::data)
        .into_iter()
        .chain([Frame::trailers(trailers)])
        .collect()
}

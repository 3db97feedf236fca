//! Makes one gRPC call on a Unix socket (`Spec:` "gRPC over HTTP2"). Each call has its own connection, so a driver may
//! restart between any two calls.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;

use super::frame;
use crate::helper_process;

/// The same timeout as the kubelet's, because a first mount may format a disk.
const TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The gRPC status of a volume that the driver does not know.
const NOT_FOUND: &str = "5";
/// After CANCELLED, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, ABORTED and UNAVAILABLE, or without a status, the operation
/// may still be in progress.
const NON_FINAL_CODES: [&str; 6] = ["1", "4", "8", "10", "14", ""];

/// An error response from the driver.
#[derive(Debug, thiserror::Error)]
#[error("rpc error: code = {code} desc = {why}")]
struct Status {
    code: String,
    why: String,
}

/// Returns whether a call has certainly failed. After a timeout or a broken connection, the driver may still have
/// completed the operation.
pub(crate) fn is_final(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<Status>()
        .is_some_and(|status| !NON_FINAL_CODES.contains(&status.code.as_str()))
}

pub(crate) fn is_not_found(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<Status>()
        .is_some_and(|status| status.code == NOT_FOUND)
}

pub(crate) async fn call<A: Message + Default>(
    socket: &Path,
    method: &str,
    request: &impl Message,
) -> anyhow::Result<A> {
    Ok(A::decode(exchange(socket, method, request.encode_to_vec()).await?)?)
}

/// The responses to a streaming call. Dropping it cancels the call.
pub(crate) struct Responses {
    body: Incoming,
    buffer: BytesMut,
}

impl Responses {
    /// Calls a method that takes an empty request.
    pub(crate) async fn open(socket: &Path, method: &str) -> anyhow::Result<Self> {
        Ok(Self {
            body: send(socket, method, &[]).await?.into_body(),
            buffer: BytesMut::new(),
        })
    }

    /// Waits for the next response. The end of the stream is an error.
    pub(crate) async fn next<A: Message + Default>(&mut self) -> anyhow::Result<A> {
        loop {
            if let Some(message) = frame::take(&mut self.buffer)? {
                return Ok(A::decode(message)?);
            }
            let part = self.body.frame().await.context("the stream has ended")??;
            self.buffer.extend_from_slice(&part.into_data().unwrap_or_default());
        }
    }
}

async fn send(socket: &Path, method: &str, message: &[u8]) -> anyhow::Result<http::Response<Incoming>> {
    let stream = helper_process::connect(socket)
        .await
        .context("the driver is not running")?;
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://localhost/{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    Ok(sender
        .send_request(request.body(Full::new(frame::encode(message)?))?)
        .await?)
}

fn exchange<'a>(socket: &'a Path, method: &'a str, message: Vec<u8>) -> BoxFuture<'a, anyhow::Result<Bytes>> {
    let work = async move {
        let (head, body) = send(socket, method, &message).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await
            .map_err(anyhow::Error::from_boxed)?;
        let [code, description] = ["grpc-status", "grpc-message"].map(|name| {
            body.trailers()
                .unwrap_or(&head.headers)
                .get(name)
                .and_then(|text| text.to_str().ok())
                .unwrap_or_default()
        });
        ensure!(
            code == "0",
            Status {
                code: code.to_owned(),
                why: description.to_owned()
            }
        );
        let frame = body.to_bytes();
        ensure!(frame.len() >= 5 && frame[0] == 0, "the response is empty or compressed");
        Ok(frame.slice(5..))
    };
    Box::pin(async move {
        tokio::time::timeout(TIMEOUT, work)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .context(method.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_definite_refusal_is_final() {
        let refusal = |code: &str| {
            anyhow::Error::from(Status {
                code: code.to_owned(),
                why: String::new(),
            })
            .context("NodeStageVolume")
        };
        assert_eq!(
            ["5", "13", "4", "10", "14", ""].map(|code| is_final(&refusal(code))),
            [true, true, false, false, false, false]
        );
        assert!(
            is_not_found(&refusal("5"))
                && !is_not_found(&refusal("13"))
                && !is_final(&anyhow::anyhow!("connection reset"))
        );
    }
}

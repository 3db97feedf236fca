//! Calls CSI drivers and device plug-ins on their Unix sockets. Each call has its own connection, so a driver may
//! restart between any two calls.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use trierarch_transport::{Duplex, grpc};

use crate::helper_process;

/// The same timeout as the kubelet's, because a first mount may format a disk.
const TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// A Unix socket has no host name. gRPC's own clients send this one.
const AUTHORITY: &str = "localhost";

/// The gRPC status of a volume that the driver does not know.
const NOT_FOUND: u32 = 5;
/// After CANCELLED, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, ABORTED and UNAVAILABLE, or without a status, the operation
/// may still be in progress.
const NON_FINAL_CODES: [u32; 5] = [1, 4, 8, 10, 14];

/// Returns whether a call has certainly failed. After a timeout or a broken connection, the driver may still have
/// completed the operation.
pub(crate) fn is_final(error: &anyhow::Error) -> bool {
    status_code(error).is_some_and(|code| !NON_FINAL_CODES.contains(&code))
}

pub(crate) fn is_not_found(error: &anyhow::Error) -> bool {
    status_code(error) == Some(NOT_FOUND)
}

fn status_code(error: &anyhow::Error) -> Option<u32> {
    error.downcast_ref::<grpc::Error>()?.code()
}

pub(crate) async fn call<A: Message + Default>(
    socket: &Path,
    method: &str,
    request: &impl Message,
) -> anyhow::Result<A> {
    Ok(A::decode(exchange(socket, method, request.encode_to_vec()).await?)?)
}

/// The responses to a streaming call. Dropping it cancels the call.
pub(crate) struct Responses(grpc::Responses);

impl Responses {
    /// Calls a method that takes an empty request.
    pub(crate) async fn open(socket: &Path, method: &str) -> anyhow::Result<Self> {
        let stream = connect(socket).await?;
        Ok(Self(grpc::Responses::open(stream, AUTHORITY, method, &[]).await?))
    }

    /// Waits for the next response. The end of the stream is an error.
    pub(crate) async fn next<A: Message + Default>(&mut self) -> anyhow::Result<A> {
        Ok(A::decode(self.0.receive().await?)?)
    }
}

async fn connect(socket: &Path) -> anyhow::Result<Box<dyn Duplex>> {
    let stream = helper_process::connect(socket).await;
    Ok(Box::new(stream.context("the driver is not running")?))
}

fn exchange<'a>(socket: &'a Path, method: &'a str, message: Vec<u8>) -> BoxFuture<'a, anyhow::Result<Bytes>> {
    let work = async move {
        let stream = connect(socket).await?;
        anyhow::Ok(grpc::call(stream, AUTHORITY, method, &message, RESPONSE_BYTES_MAX).await?)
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
        let refusal = |code| {
            let message = String::new();
            anyhow::Error::from(grpc::Error::Status { code, message }).context("NodeStageVolume")
        };
        assert_eq!(
            [5, 13, 4, 10, 14].map(|code| is_final(&refusal(code))),
            [true, true, false, false, false]
        );
        assert!(is_not_found(&refusal(5)) && !is_not_found(&refusal(13)));
        assert!(!is_final(&grpc::Error::NoStatus(http::StatusCode::OK).into()));
        assert!(!is_final(&anyhow::anyhow!("connection reset")));
    }
}

//! One gRPC call on a Unix socket (`Spec:` "gRPC over HTTP2"). Each has a connection of its own, so a driver may restart between any two.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;

use crate::companion;

/// As the kubelet's: a first mount may format a disk.
const TIMEOUT: Duration = Duration::from_secs(120);
const ANSWER_BYTES_MAX: usize = 1 << 20;

pub(super) async fn call<A: Message + Default>(socket: &Path, method: &str, request: &impl Message) -> anyhow::Result<A> {
    Ok(A::decode(exchange(socket, method, request.encode_to_vec()).await?)?)
}

fn exchange<'a>(socket: &'a Path, method: &'a str, message: Vec<u8>) -> BoxFuture<'a, anyhow::Result<Bytes>> {
    let work = async move {
        let stream = companion::connect(socket).await.context("the driver does not run")?;
        let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let frame = [&[0], &u32::try_from(message.len())?.to_be_bytes()[..], &message].concat();
        let request =
            http::Request::post(format!("http://localhost/{method}")).header("content-type", "application/grpc").header("te", "trailers");
        let (head, body) = sender.send_request(request.body(Full::new(Bytes::from(frame)))?).await?.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(anyhow::Error::from_boxed)?;
        let [code, why] = ["grpc-status", "grpc-message"]
            .map(|name| body.trailers().unwrap_or(&head.headers).get(name).and_then(|text| text.to_str().ok()).unwrap_or_default());
        ensure!(code == "0", "rpc error: code = {code} desc = {why}");
        let frame = body.to_bytes();
        ensure!(frame.len() >= 5 && frame[0] == 0, "the answer is empty or compressed");
        Ok(frame.slice(5..))
    };
    Box::pin(async move { tokio::time::timeout(TIMEOUT, work).await.unwrap_or_else(|late| Err(late.into())).context(method.to_owned()) })
}

//! A WebSocket as a plain byte stream: `SPDY/3.1+portforward.k8s.io` carries SPDY frames in binary messages.

use futures::future::Either;
use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_tungstenite::tungstenite::Message;

use crate::streaming::websocket::{Socket, normal_close};

use crate::task;

/// The name of the sub-protocol.
pub(crate) const PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
const BUFFER: usize = 64 * 1024;

/// Returns a bidirectional byte stream whose data travels in the socket's binary messages.
pub fn byte_stream(socket: Socket) -> DuplexStream {
    let (caller_end, task_end) = tokio::io::duplex(BUFFER);
    task::spawn(async move {
        let (mut sink, mut stream) = socket.split();
        let (mut read, mut write) = tokio::io::split(task_end);
        let incoming = async {
            while let Some(Ok(message)) = stream.next().await {
                match message {
                    Message::Binary(data) if write.write_all(&data).await.is_err() => break,
                    Message::Close(_) => break,
                    _ => {}
                }
            }
            let _ = write.shutdown().await;
        };
        let outgoing = async {
            let mut buffer = vec![0; BUFFER / 2];
            while let Ok(count @ 1..) = read.read(&mut buffer).await {
                if sink.send(Message::binary(buffer[..count].to_vec())).await.is_err() {
                    return;
                }
            }
            let _ = sink.send(normal_close()).await;
        };
        // When one direction closes, the other normally follows. The timeout covers a client that ignores the close.
        let (incoming, outgoing) = (std::pin::pin!(incoming), std::pin::pin!(outgoing));
        let open_direction = match futures::future::select(incoming, outgoing).await {
            Either::Left(((), outgoing)) => Either::Left(outgoing),
            Either::Right(((), incoming)) => Either::Right(incoming),
        };
        let _ignored = tokio::time::timeout(crate::streaming::remote::LINGER, open_direction).await;
    });
    caller_end
}

//! Channels of exec, attach and port-forward over a WebSocket.

use std::time::Duration;

use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

pub use crate::deprecated::streaming_websocket::*;
use crate::live;
use crate::streaming::channels::{self, CLOSE, Dialect, ERROR, Encoded, RESIZE, STDERR, STDIN, STDOUT};
use crate::streaming::remote::{CHUNK, CLOSE_TIMEOUT, In, Out, SessionChannels, SessionOptions};
use crate::task::Task;

/// The maximum size of a message. Clients send standard input in chunks of a few kilobytes, or all available input at
/// once. Spec: Go's x/net/websocket accepts 32 MB.
const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// The time that an old kubectl gets to create its streams.
const STREAM_SETUP_TIME: Duration = Duration::from_millis(100);
/// The amount of output after which a client that needs pongs gets one.
const PONG_INTERVAL_BYTES: usize = 128 * 1024;

/// A server's end of an upgraded connection.
pub type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Takes over an upgraded connection.
pub async fn accept(upgraded: Upgraded) -> Socket {
    let config = WebSocketConfig::default()
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await
}

/// Returns a close frame with the normal code. Clients treat any other code, or none, as a failure.
pub(super) fn normal_close() -> Message {
    Message::Close(Some(CloseFrame {
        code: CloseCode::Normal,
        reason: "".into(),
    }))
}

fn message(dialect: Dialect, channel: u8, data: &[u8]) -> Message {
    match dialect.encode(channel, data) {
        Encoded::Binary(bytes) => Message::binary(bytes),
        Encoded::Text(text) => Message::text(text),
    }
}

/// Returns the channel and content of a data message.
fn decode(dialect: Dialect, message: &Message) -> Option<(u8, bytes::Bytes)> {
    match message {
        Message::Binary(data) => dialect.decode(data),
        Message::Text(text) => dialect.decode(text.as_ref()),
        _ => None,
    }
}

/// Returns the channels that the client reads, in ascending order.
fn output_channels(requested: &SessionOptions) -> Vec<u8> {
    let stdout = requested.stdout.then_some(STDOUT);
    let stderr = (requested.stderr && !requested.tty).then_some(STDERR);
    stdout.into_iter().chain(stderr).chain([ERROR]).collect()
}

/// Returns how long the first message to a client must wait.
///
/// These versions of kubectl start to read before they have created their streams, and discard what arrives in between,
/// even the exit status. No message says when they are ready, and their reader replies to a ping earlier.
pub(crate) fn first_message_delay(headers: &http::HeaderMap) -> Option<Duration> {
    let (_, version) = headers.get("user-agent")?.to_str().ok()?.split_once("/v1.")?;
    let minor: u32 = version.split_once('.')?.0.parse().ok()?;
    ((29..=33).contains(&minor) && version.contains(" kubernetes/")).then_some(STREAM_SETUP_TIME)
}

/// Returns whether the output must be interleaved with unsolicited pongs (`Spec:` RFC 6455, 5.5.3).
///
/// client-go disconnects if it reads no pong for a minute, and the reply to a slow reader's ping waits behind megabytes
/// of output in socket buffers.
pub(crate) fn needs_pongs(headers: &http::HeaderMap) -> bool {
    let agent = headers.get("user-agent").and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| agent.contains(" kubernetes/"))
}

/// Serves an exec or attach session until the process exits or the client disconnects.
/// [`needs_pongs`] explains the last argument.
pub(crate) async fn serve(
    socket: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
    session: SessionChannels,
    requested: &SessionOptions,
    dialect: Dialect,
    needs_pongs: bool,
) {
    let (mut sink, mut stream) = socket.split();
    let SessionChannels { input, mut output } = session;
    let readable = output_channels(requested);

    // An empty message signals that the connection is established. Some clients take any message on the error channel
    // for the final status, so that channel is the last choice.
    if sink.send(message(dialect, readable[0], b"")).await.is_err() {
        return;
    }
    let reading = async {
        while let Some(Ok(message)) = stream.next().await
            && !message.is_close()
        {
            let event = match decode(dialect, &message) {
                Some((STDIN, mut rest)) if requested.stdin && !rest.is_empty() => {
                    // Queue small chunks that share the message's memory. The next message is read only once all chunks
                    // are queued.
                    while rest.len() > CHUNK {
                        let _ = input.send(In::Stdin(rest.split_to(CHUNK))).await;
                    }
                    In::Stdin(rest)
                }
                Some((RESIZE, rest)) => match channels::parse_size(&rest) {
                    Some((width, height)) => In::Resize(width, height),
                    None => continue,
                },
                Some((CLOSE, rest)) if rest.first() == Some(&STDIN) => In::CloseStdin,
                _ => continue,
            };
            if input.send(event).await.is_err() {
                // The process accepts no more input, but its output continues.
                continue;
            }
        }
    };
    let writing = async {
        let mut bytes_since_pong = 0;
        while let Some(out) = output.recv().await {
            let (outgoing, is_last) = match out {
                Out::Data(channel, _) if !readable.contains(&channel) => continue,
                Out::Data(channel, data) => (Some(message(dialect, channel, &data)), false),
                Out::Status(status) => (
                    dialect
                        .final_message(&status)
                        .map(|payload| message(dialect, ERROR, &payload)),
                    true,
                ),
            };
            bytes_since_pong += outgoing.as_ref().map_or(0, Message::len);
            if let Some(outgoing) = outgoing
                && sink.send(outgoing).await.is_err()
            {
                break;
            }
            if is_last {
                break;
            }
            if needs_pongs && bytes_since_pong >= PONG_INTERVAL_BYTES {
                bytes_since_pong = 0;
                let _ = sink.send(Message::Pong(Default::default())).await;
            }
        }
    };
    tokio::select! {
        () = writing => {}
        // The client has disconnected. If the process is silent, no failed write would ever reveal that.
        () = reading => {}
    }
    drop((input, output));
    close(sink, stream).await;
}

/// Ends the output, and discards the input until the client closes the connection. See [`CLOSE_TIMEOUT`].
async fn close<T: AsyncRead + AsyncWrite + Unpin>(
    mut sink: SplitSink<WebSocketStream<T>, Message>,
    stream: SplitStream<WebSocketStream<T>>,
) {
    let _ = sink.send(normal_close()).await;
    let _ = sink.close().await;

    let mut socket = sink.reunite(stream).expect("both halves are from one socket");
    let connection = socket.get_mut();
    let _ = connection.shutdown().await;
    let mut discarded = vec![0; CHUNK];
    while let Ok(Ok(1..)) = tokio::time::timeout(CLOSE_TIMEOUT, connection.read(&mut discarded)).await {}
}

/// Serves a port-forward session with two channels per port, data and error. The first message on each channel holds
/// the port number. The session ends when the client disconnects, or when the connections to all ports have ended.
pub(crate) async fn forward_ports(
    socket: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
    dialect: Dialect,
    ports: Vec<u16>,
    dial: impl AsyncFn(u16) -> std::io::Result<tokio::net::TcpStream>,
) {
    let (mut sink, mut stream) = socket.split();
    let (to_client, mut messages) = mpsc::channel::<Message>(16);
    let (mut readers, mut writers) = (Vec::new(), Vec::new());
    for (index, port) in ports.iter().enumerate() {
        let Ok(data_channel) = u8::try_from(index * 2) else {
            return;
        };
        for channel in [data_channel, data_channel + 1] {
            if sink.send(message(dialect, channel, &port.to_le_bytes())).await.is_err() {
                return;
            }
        }
    }

    // Clients expect the numbers of all ports before any error.
    for (data_channel, port) in (0..=u8::MAX).step_by(2).zip(ports) {
        match dial(port).await {
            Ok(tcp) => {
                let (read, write) = tcp.into_split();
                writers.push(Some(write));
                readers.push(Task::spawn(read_port(read, dialect, data_channel, to_client.clone())));
            }
            Err(error) => {
                writers.push(None);
                let text = channels::forwarding_failure(port, &error);
                let _ = sink.send(message(dialect, data_channel + 1, text.as_bytes())).await;
            }
        }
    }
    drop(to_client);
    // The directions are independent, because a server may read more only after its output has been read.
    let writing = async {
        while let Some(message) = messages.recv().await
            && sink.send(message).await.is_ok()
        {}
    };
    let reading = async {
        while let Some(Ok(message)) = stream.next().await
            && !message.is_close()
        {
            if let Some((channel, rest)) = decode(dialect, &message)
                && channel % 2 == 0
                && let Some(connection) = writers.get_mut(usize::from(channel / 2))
                && let Some(writer) = connection
                && writer.write_all(&rest).await.is_err()
            {
                *connection = None;
            }
        }
    };
    tokio::select! {
        () = writing => {}
        () = reading => {}
    }
    drop((readers, writers));
    close(sink, stream).await;
}

async fn read_port(mut connection: OwnedReadHalf, dialect: Dialect, channel: u8, to_client: mpsc::Sender<Message>) {
    let _counted = live::FORWARDED_CONNECTIONS.count();
    let mut buffer = vec![0; CHUNK];
    while let Ok(count @ 1..) = connection.read(&mut buffer).await
        && to_client
            .send(message(dialect, channel, &buffer[..count]))
            .await
            .is_ok()
    {}
}

#[cfg(test)]
mod tests {
    use tokio::io::DuplexStream;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    fn channel_message(channel: u8, data: &[u8]) -> Message {
        Message::binary([&[channel], data].concat())
    }

    async fn connect() -> [WebSocketStream<DuplexStream>; 2] {
        let (client, server) = tokio::io::duplex(CHUNK);
        [
            WebSocketStream::from_raw_socket(client, Role::Client, None).await,
            WebSocketStream::from_raw_socket(server, Role::Server, None).await,
        ]
    }

    #[test]
    fn only_an_old_kubectl_waits_for_its_first_message() {
        for (agent, waits) in [
            ("kubectl/v1.32.4 (linux/amd64) kubernetes/4cb5f07", true),
            ("kubectl.exe/v1.30.0 (windows/amd64) kubernetes/7c48c2b", true),
            ("kubectl/v1.37.2 (linux/amd64) kubernetes/unknown", false),
            ("other/v1.32.0", false),
        ] {
            let mut headers = http::HeaderMap::new();
            headers.insert("user-agent", http::HeaderValue::from_static(agent));
            assert_eq!(first_message_delay(&headers).is_some(), waits, "{agent}");
        }
    }

    #[tokio::test]
    async fn a_port_forward_lasts_until_its_last_connection_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let [mut client, server] = connect().await;
        let forward = forward_channels(server, vec![80, 81], async |_| TcpStream::connect(address).await);
        let check = async move {
            drop(listener.accept().await.unwrap());
            let mut second = listener.accept().await.unwrap().0;
            for (channel, port) in [(0, 80), (1, 80), (2, 81), (3, 81)] {
                assert_eq!(
                    client.next().await.unwrap().unwrap(),
                    channel_message(channel, &[port, 0])
                );
            }
            for byte in 0..4 {
                client.send(channel_message(0, b"for the closed port")).await.unwrap();
                client.send(channel_message(2, &[byte])).await.unwrap();
                assert_eq!(second.read_u8().await.unwrap(), byte);
                second.write_u8(byte).await.unwrap();
                assert_eq!(client.next().await.unwrap().unwrap(), channel_message(2, &[byte]));
            }
            drop(second);
            assert_eq!(client.next().await.unwrap().unwrap(), normal_close());
        };
        tokio::join!(forward, check);
    }

    #[tokio::test]
    async fn a_finished_session_accepts_pings_until_its_client_has_read_everything() {
        use futures::FutureExt as _;

        for needs_pongs in [false, true] {
            let (client, server) = tokio::io::duplex(4 * PONG_INTERVAL_BYTES);
            let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
            let server = WebSocketStream::from_raw_socket(server, Role::Server, None).await;
            let (input, _inputs) = mpsc::channel(1);
            let (outputs, output) = mpsc::channel(2);
            let data = vec![7; PONG_INTERVAL_BYTES];
            outputs.send(Out::Data(STDOUT, data.clone().into())).await.unwrap();
            outputs.send(Out::Status(channels::exit_status(0))).await.unwrap();

            let dialect = Dialect::choose_for("v5.channel.k8s.io", false).unwrap();
            let requested = SessionOptions {
                stdout: true,
                ..SessionOptions::default()
            };
            let mut session = Box::pin(serve(
                server,
                SessionChannels { input, output },
                &requested,
                dialect,
                needs_pongs,
            ));
            assert!((&mut session).now_or_never().is_none() && outputs.is_closed());
            client.send(Message::Ping(Default::default())).await.unwrap();

            let (messages, ()) = tokio::join!(client.map(Result::unwrap).collect::<Vec<_>>(), session);
            assert!(messages.contains(&channel_message(STDOUT, &data)));
            assert_eq!(messages.iter().any(Message::is_pong), needs_pongs);
            assert_eq!(messages.last(), Some(&normal_close()));
        }
    }

    #[tokio::test]
    async fn the_greeting_uses_the_first_requested_channel() {
        for (flags, channel) in [
            (["stdout", "stderr"], STDOUT),
            (["stdin", "stderr"], STDERR),
            (["tty", "stderr"], ERROR),
        ] {
            let requested = SessionOptions::parse(&flags.map(|name| (name.to_owned(), "1".to_owned())));
            let [client, server] = connect().await;
            let session = SessionChannels {
                input: mpsc::channel(1).0,
                output: mpsc::channel(1).1,
            };

            let serving = Box::pin(serve(server, session, &requested, channels::DIALECTS[1], false));
            let (messages, ()) = tokio::join!(client.map(Result::unwrap).collect::<Vec<_>>(), serving);
            assert_eq!(messages, [channel_message(channel, b""), normal_close()]);
        }
    }

    #[tokio::test]
    async fn all_ports_are_announced_before_an_error() {
        let [client, server] = connect().await;
        let dialect = Dialect::choose_for_ports("v4.base64.channel.k8s.io").unwrap();
        let forward = Box::pin(forward_ports(server, dialect, vec![80, 81], async |_| {
            Err(std::io::Error::other("refused"))
        }));

        let (messages, ()) = tokio::join!(client.map(Result::unwrap).collect::<Vec<_>>(), forward);
        assert_eq!(messages[..4], ["0UAA=", "1UAA=", "2UQA=", "3UQA="].map(Message::text));
        let (channel, text) = decode(dialect, &messages[4]).unwrap();
        assert!(channel == 1 && text.starts_with(b"error forwarding port 80"));
    }
}

//! Exec, attach and port-forward over SPDY/3.1 streams.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{Fuse, FusedFuture as _};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use crate::streaming::channels::{self, STDERR, STDOUT};
use crate::streaming::remote::{CLOSE_TIMEOUT, In, Out, SessionChannels, SessionOptions, while_connected};
use crate::streaming::spdy::{Decoder, Encoder, Frame, Headers};

pub use crate::deprecated::streaming_spdy_session::*;
use crate::task;

/// The exec and attach protocols that are supported over SPDY. v5 exists only over WebSockets.
pub const REMOTE_PROTOCOLS: &[&str] = &[V4, V3, "v2.channel.k8s.io", "channel.k8s.io"];
/// The version that adds the stream for a terminal's size.
const V3: &str = "v3.channel.k8s.io";
/// The version that reports the result as a `Status`.
pub(crate) const V4: &str = "v4.channel.k8s.io";
/// Bytes per data frame.
const CHUNK: usize = 32 * 1024;
/// How long a client may take to open the streams that it announced. Spec: kubelet, streamCreationTimeout.
const STREAM_CREATION_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
/// The maximum amount of data that is buffered before all streams are open.
const EARLY_BYTES_MAX: usize = 1 << 20;
/// The maximum number of streams in one exec or attach session. There are five stream types.
const PROCESS_STREAMS_MAX: usize = 16;
/// The maximum number of concurrent connections in one port-forward session.
const FORWARDS_MAX: usize = 1000;
/// The number of frames that are queued for one connection to the pod.
const FORWARD_QUEUE: usize = 4;

struct Writer<T> {
    io: WriteHalf<T>,
    encoder: Encoder,
}

impl<T: AsyncWrite> Writer<T> {
    async fn send(&mut self, frame: &Frame) -> io::Result<()> {
        let bytes = self.encoder.encode(frame)?;
        self.io.write_all(&bytes).await?;
        self.io.flush().await
    }
}

/// Reads frames until the connection ends.
fn spawn_frame_reader<T: AsyncRead + Send + 'static>(mut io: tokio::io::ReadHalf<T>) -> mpsc::Receiver<Frame> {
    let (sender, receiver) = mpsc::channel(64);
    let session = sender.clone();
    let read = async move {
        let mut decoder = Decoder::default();
        let mut buffer = vec![0; CHUNK];
        while let Ok(count @ 1..) = io.read(&mut buffer).await {
            decoder.push(&buffer[..count]);
            loop {
                match decoder.next_frame() {
                    Ok(Some(frame)) => {
                        if sender.send(frame).await.is_err() {
                            return;
                        }
                    }
                    Ok(None) => break,
                    Err(error) => return tracing::debug!(%error, "Closed a SPDY connection"),
                }
            }
        }
    };
    task::spawn(async move { while_connected(read, session.closed()).await });
    receiver
}

fn header<'a>(headers: &'a Headers, name: &str) -> &'a str {
    headers
        .iter()
        .find(|(n, _)| n.eq_ignore_ascii_case(name))
        .map(|(_, v)| v.as_str())
        .unwrap_or_default()
}

/// Serves an exec or attach session: waits for the streams that the client announced, then connects them to the
/// process.
pub(crate) async fn serve<T>(io: T, protocol: &str, options: SessionOptions, start: impl FnOnce() -> SessionChannels)
where
    T: AsyncRead + AsyncWrite + Send + 'static,
{
    let (read, write) = tokio::io::split(io);
    let mut frames = spawn_frame_reader(read);
    let mut writer = Writer {
        io: write,
        encoder: Encoder::default(),
    };
    let mut expected = vec!["error"];
    expected.extend(options.stdin.then_some("stdin"));
    expected.extend(options.stdout.then_some("stdout"));
    expected.extend((options.stderr && !options.tty).then_some("stderr"));
    expected.extend((options.tty && matches!(protocol, V3 | V4)).then_some("resize"));
    let mut streams: HashMap<String, u32> = HashMap::new();
    let mut early_frames = Vec::new();
    let mut early_bytes = 0;
    let deadline = tokio::time::Instant::now() + STREAM_CREATION_TIMEOUT;
    while !expected.iter().all(|name| streams.contains_key(*name)) {
        let Ok(Some(frame)) = tokio::time::timeout_at(deadline, frames.recv()).await else {
            return;
        };
        match frame {
            Frame::SynStream { id, headers, .. } => {
                streams.insert(header(&headers, "streamtype").to_owned(), id);
                if streams.len() > PROCESS_STREAMS_MAX {
                    return;
                }
                if writer
                    .send(&Frame::SynReply {
                        id,
                        fin: false,
                        headers: vec![],
                    })
                    .await
                    .is_err()
                {
                    return;
                }
            }
            Frame::Ping { id } => drop(writer.send(&Frame::Ping { id }).await),
            Frame::Data { id, fin, data } => {
                early_bytes += data.len() + CHUNK / 64;
                if early_bytes > EARLY_BYTES_MAX {
                    return;
                }
                early_frames.push(Frame::Data { id, fin, data });
            }
            _ => {}
        }
    }
    if let Some(status) = relay(&mut writer, &mut frames, &streams, early_frames, start()).await {
        finish(&mut writer, &streams, channels::encode_status(&status, protocol == V4)).await;
        while let Ok(Some(_discarded)) = tokio::time::timeout(CLOSE_TIMEOUT, frames.recv()).await {}
    }
}

/// Connects the streams to the process, and returns its status. Returns `None` if the client has disconnected.
async fn relay<T: AsyncWrite>(
    writer: &mut Writer<T>,
    frames: &mut mpsc::Receiver<Frame>,
    streams: &HashMap<String, u32>,
    early_frames: Vec<Frame>,
    SessionChannels { input, mut output }: SessionChannels,
) -> Option<serde_json::Value> {
    let names: HashMap<u32, String> = streams.iter().map(|(name, id)| (*id, name.clone())).collect();
    let early = async {
        for frame in early_frames {
            deliver(&names, frame, &input).await;
        }
    };

    // Output continues during a delivery, because a process may read more only after its output has been read.
    let mut delivery = early.boxed().fuse();
    loop {
        tokio::select! {
            () = &mut delivery => {}
            out = output.recv() => {
                let (name, data) = match out {
                    Some(Out::Data(STDOUT, data)) => ("stdout", data),
                    Some(Out::Data(STDERR, data)) => ("stderr", data),
                    Some(Out::Data(..)) => continue,
                    Some(Out::Status(status)) => return Some(status),
                    None => return Some(channels::failure("the process was lost")),
                };
                if let Some(id) = streams.get(name) {
                    for part in data.chunks(CHUNK) {
                        if writer.send(&Frame::Data { id: *id, fin: false, data: part.to_vec() }).await.is_err() {
                            return None;
                        }
                    }
                }
            }
            frame = frames.recv(), if delivery.is_terminated() => match frame {
                Some(Frame::Ping { id }) => drop(writer.send(&Frame::Ping { id }).await),
                Some(Frame::GoAway { .. }) => {}
                Some(frame) => delivery = deliver(&names, frame, &input).boxed().fuse(),
                // The client has disconnected. Closing standard input usually makes the process exit, and its output
                // has no reader any more.
                None => return None,
            },
        }
    }
}

async fn deliver(names: &HashMap<u32, String>, frame: Frame, input: &mpsc::Sender<In>) {
    let (id, fin, data) = match frame {
        Frame::Data { id, fin, data } => (id, fin, data),
        Frame::RstStream { id, .. } => (id, true, Vec::new()),
        _ => return,
    };
    // Send errors are ignored, because a process that has exited accepts no more input.
    match names.get(&id).map(String::as_str) {
        Some("stdin") => {
            if !data.is_empty() {
                let _ = input.send(In::Stdin(Bytes::from(data))).await;
            }
            if fin {
                let _ = input.send(In::CloseStdin).await;
            }
        }
        Some("resize") => {
            if let Some((width, height)) = channels::parse_size(&data) {
                let _ = input.send(In::Resize(width, height)).await;
            }
        }
        _ => {}
    }
}

async fn finish<T: AsyncWrite>(writer: &mut Writer<T>, streams: &HashMap<String, u32>, status: Option<Vec<u8>>) {
    let end = async {
        if let Some((id, data)) = streams.get("error").zip(status) {
            writer
                .send(&Frame::Data {
                    id: *id,
                    fin: false,
                    data,
                })
                .await?;
        }
        for name in ["stdout", "stderr", "error"] {
            if let Some(id) = streams.get(name) {
                writer
                    .send(&Frame::Data {
                        id: *id,
                        fin: true,
                        data: vec![],
                    })
                    .await?;
            }
        }
        writer
            .send(&Frame::GoAway {
                last: streams.values().copied().max().unwrap_or(0),
            })
            .await?;
        writer.io.shutdown().await
    };
    if let Err(error) = end.await {
        tracing::debug!(%error, "The client disconnected before the process's exit status was sent");
    }
}

enum ForwardEvent {
    Data(u32, Vec<u8>),
    End(u32),
    Failed { data: u32, error: u32, message: String },
}

/// Serves a port-forward session. Each connection consists of a data stream and an error stream with the same
/// `requestid`.
pub async fn forward<T, D, F>(io: T, dial: D)
where
    T: AsyncRead + AsyncWrite + Send + 'static,
    D: Fn(u16) -> F,
    F: Future<Output = io::Result<TcpStream>> + Send + 'static,
{
    let (read, write) = tokio::io::split(io);
    let mut frames = spawn_frame_reader(read);
    let mut writer = Writer {
        io: write,
        encoder: Encoder::default(),
    };
    let (events, mut outgoing) = mpsc::channel::<ForwardEvent>(64);
    let mut error_streams: HashMap<String, u32> = HashMap::new();
    let mut inputs: HashMap<u32, mpsc::Sender<Vec<u8>>> = HashMap::new();
    // Output continues during a delivery, because a server may read more only after its output has been read.
    let mut delivery = Fuse::terminated();
    loop {
        tokio::select! {
            () = &mut delivery => {}
            event = outgoing.recv() => {
                let sent = match event {
                    Some(ForwardEvent::Data(id, data)) => writer.send(&Frame::Data { id, fin: false, data }).await,
                    Some(ForwardEvent::End(id)) => writer.send(&Frame::Data { id, fin: true, data: vec![] }).await,
                    Some(ForwardEvent::Failed { data, error, message }) => {
                        let first = writer.send(&Frame::Data { id: error, fin: false, data: message.into_bytes() }).await;
                        let second = writer.send(&Frame::Data { id: error, fin: true, data: vec![] }).await;
                        let third = writer.send(&Frame::Data { id: data, fin: true, data: vec![] }).await;
                        first.and(second).and(third)
                    }
                    None => return,
                };
                if sent.is_err() {
                    return;
                }
            }
            frame = frames.recv(), if delivery.is_terminated() => match frame {
                None => return,
                Some(Frame::Ping { id }) => drop(writer.send(&Frame::Ping { id }).await),
                Some(Frame::SynStream { id, headers, .. }) => {
                    if writer.send(&Frame::SynReply { id, fin: false, headers: vec![] }).await.is_err() {
                        return;
                    }
                    let request = header(&headers, "requestid").to_owned();
                    if inputs.len() >= FORWARDS_MAX {
                        inputs.retain(|_, input| !input.is_closed());
                    }
                    let refused = inputs.len() >= FORWARDS_MAX || error_streams.len() >= FORWARDS_MAX;
                    if refused {
                        drop(writer.send(&Frame::RstStream { id, status: 3 }).await);
                        continue;
                    }
                    if header(&headers, "streamtype") == "error" {
                        error_streams.insert(request, id);
                        continue;
                    }
                    let error = error_streams.remove(&request).unwrap_or(id);
                    let Ok(port) = header(&headers, "port").parse::<u16>() else {
                        drop(writer.send(&Frame::RstStream { id, status: 1 }).await);
                        continue;
                    };
                    let (sender, receiver) = mpsc::channel(FORWARD_QUEUE);
                    inputs.insert(id, sender);
                    tokio::spawn(forward_connection(dial(port), id, error, port, receiver, events.clone()));
                }
                Some(Frame::Data { id, fin, data }) => {
                    if let Some(input) = inputs.get(&id).filter(|_| !data.is_empty()).cloned() {
                        // This fails if the pod has closed the connection.
                        delivery = async move { drop(input.send(data).await) }.boxed().fuse();
                    }
                    if fin {
                        inputs.remove(&id);
                    }
                }
                Some(Frame::RstStream { id, .. }) => drop(inputs.remove(&id)),
                Some(_) => {}
            },
        }
    }
}

async fn forward_connection(
    dial: impl Future<Output = io::Result<TcpStream>>,
    data: u32,
    error: u32,
    port: u16,
    mut input: mpsc::Receiver<Vec<u8>>,
    events: mpsc::Sender<ForwardEvent>,
) {
    let _counted = crate::live::FORWARDED_CONNECTIONS.count();
    let tcp = match dial.await {
        Ok(tcp) => tcp,
        Err(reason) => {
            let message = channels::forwarding_failure(port, &reason);
            let _ = events.send(ForwardEvent::Failed { data, error, message }).await;
            return;
        }
    };
    let (mut read, mut write) = tcp.into_split();
    let to_pod = async {
        while let Some(bytes) = input.recv().await {
            if write.write_all(&bytes).await.is_err() {
                return;
            }
        }
        let _ = write.shutdown().await;
    };
    let from_pod = async {
        let mut buffer = vec![0; CHUNK];
        while let Ok(count @ 1..) = read.read(&mut buffer).await {
            if events
                .send(ForwardEvent::Data(data, buffer[..count].to_vec()))
                .await
                .is_err()
            {
                return;
            }
        }
        let _ = events.send(ForwardEvent::End(data)).await;
        if error != data {
            let _ = events.send(ForwardEvent::End(error)).await;
        }
    };
    // A server that ignores the end of its input would otherwise keep the connection after the session.
    while_connected(async { tokio::join!(to_pod, from_pod).0 }, events.closed()).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    async fn next(decoder: &mut Decoder, io: &mut (impl AsyncRead + Unpin)) -> Frame {
        let mut buffer = [0; 4096];
        loop {
            if let Some(frame) = decoder.next_frame().unwrap() {
                return frame;
            }
            let count = io.read(&mut buffer).await.unwrap();
            assert!(count > 0, "the server closed early");
            decoder.push(&buffer[..count]);
        }
    }

    fn stream(id: u32, pairs: &[(&str, &str)]) -> Frame {
        Frame::SynStream {
            id,
            fin: false,
            headers: pairs.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect(),
        }
    }

    #[tokio::test]
    async fn a_forwarded_port_echoes() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let (mut tcp, _) = listener.accept().await.unwrap();
            let (mut read, mut write) = tcp.split();
            tokio::io::copy(&mut read, &mut write).await.unwrap();
        });
        let (mut client, server) = duplex(65_536);
        tokio::spawn(forward(server, |port| TcpStream::connect(("127.0.0.1", port))));
        let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
        let port_text = port.to_string();
        for frame in [
            stream(1, &[("streamtype", "error"), ("port", &port_text), ("requestid", "0")]),
            stream(3, &[("streamtype", "data"), ("port", &port_text), ("requestid", "0")]),
            Frame::Data {
                id: 3,
                fin: true,
                data: b"echo".to_vec(),
            },
        ] {
            client.write_all(&encoder.encode(&frame).unwrap()).await.unwrap();
        }
        let mut seen = Vec::new();
        while seen.last()
            != Some(&Frame::Data {
                id: 1,
                fin: true,
                data: vec![],
            })
        {
            seen.push(next(&mut decoder, &mut client).await);
        }
        assert!(
            seen.contains(&Frame::Data {
                id: 3,
                fin: false,
                data: b"echo".to_vec()
            }) && seen.contains(&Frame::Data {
                id: 3,
                fin: true,
                data: vec![]
            }),
            "{seen:?}"
        );
    }

    #[tokio::test]
    async fn the_session_of_a_silent_process_ends_with_its_client() {
        let (mut client, server) = duplex(65_536);
        let ((input, _inputs), (outputs, output)) = (mpsc::channel(4), mpsc::channel(4));
        let (started, has_started) = tokio::sync::oneshot::channel();
        tokio::spawn(serve_session(server, SessionOptions::default(), move || {
            started.send(()).unwrap();
            SessionChannels { input, output }
        }));
        client
            .write_all(
                &Encoder::default()
                    .encode(&stream(1, &[("streamtype", "error")]))
                    .unwrap(),
            )
            .await
            .unwrap();
        has_started.await.unwrap();
        drop(client);
        tokio::time::timeout(STREAM_CREATION_TIMEOUT, outputs.closed())
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn a_forwarded_connection_ends_with_its_session() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ((_, input), (events, _)) = (mpsc::channel(1), mpsc::channel(1));
        // The server never accepts, so it never closes either.
        let forwarding = forward_connection(
            TcpStream::connect(server.local_addr().unwrap()),
            1,
            3,
            80,
            input,
            events,
        );
        tokio::time::timeout(STREAM_CREATION_TIMEOUT, forwarding).await.unwrap();
    }

    #[tokio::test]
    async fn input_output_and_exit_status_use_their_streams() {
        let (mut client, server) = duplex(65_536);
        let wanted = SessionOptions {
            command: vec!["x".into()],
            stdin: true,
            stdout: true,
            ..SessionOptions::default()
        };
        tokio::spawn(serve_session(server, wanted, || {
            let (input, mut inputs) = mpsc::channel(4);
            let (outputs, output) = mpsc::channel(4);
            tokio::spawn(async move {
                while let Some(event) = inputs.recv().await {
                    match event {
                        In::Stdin(bytes) => outputs.send(Out::Data(STDOUT, bytes)).await.unwrap(),
                        In::CloseStdin => return outputs.send(Out::Status(channels::exit_status(3))).await.unwrap(),
                        In::Resize(..) => {}
                    }
                }
            });
            SessionChannels { input, output }
        }));
        let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
        for (id, name) in [(1, "error"), (3, "stdin"), (5, "stdout")] {
            client
                .write_all(&encoder.encode(&stream(id, &[("streamtype", name)])).unwrap())
                .await
                .unwrap();
        }
        client
            .write_all(
                &encoder
                    .encode(&Frame::Data {
                        id: 3,
                        fin: true,
                        data: b"hi".to_vec(),
                    })
                    .unwrap(),
            )
            .await
            .unwrap();
        let mut seen = Vec::new();
        while !matches!(seen.last(), Some(Frame::GoAway { .. })) {
            seen.push(next(&mut decoder, &mut client).await);
        }
        let status = seen
            .iter()
            .find_map(|f| {
                if let Frame::Data {
                    id: 1,
                    data,
                    fin: false,
                } = f
                {
                    Some(data.clone())
                } else {
                    None
                }
            })
            .unwrap();
        assert!(String::from_utf8(status).unwrap().contains("NonZeroExitCode"));
        assert!(seen.contains(&Frame::Data {
            id: 5,
            fin: false,
            data: b"hi".to_vec()
        }));
    }

    #[tokio::test]
    async fn output_arrives_while_the_process_does_not_read_its_input() {
        let (mut client, server) = duplex(65_536);
        let (input, mut inputs) = mpsc::channel(1);
        let (outputs, output) = mpsc::channel(1);
        let options = SessionOptions {
            stdin: true,
            ..SessionOptions::default()
        };
        let session = tokio::spawn(serve_session(server, options, || SessionChannels { input, output }));
        let mut encoder = Encoder::default();
        let streams = [
            stream(1, &[("streamtype", "error")]),
            stream(3, &[("streamtype", "stdin")]),
        ];
        let data = (0..4).map(|byte| Frame::Data {
            id: 3,
            fin: false,
            data: vec![byte],
        });
        for frame in streams.into_iter().chain(data) {
            client.write_all(&encoder.encode(&frame).unwrap()).await.unwrap();
        }
        inputs.recv().await.unwrap();

        outputs.send(Out::Status(channels::exit_status(0))).await.unwrap();
        let mut decoder = Decoder::default();
        let end = async { while !matches!(next(&mut decoder, &mut client).await, Frame::GoAway { .. }) {} };
        tokio::time::timeout(STREAM_CREATION_TIMEOUT, end).await.unwrap();

        assert!(!session.is_finished(), "the client closes the connection");
        drop(client);
        session.await.unwrap();
    }

    #[tokio::test]
    async fn version_2_has_no_resize_stream_and_reports_text() {
        let (mut client, server) = duplex(65_536);
        let options = SessionOptions {
            tty: true,
            ..SessionOptions::default()
        };
        let lost = || SessionChannels {
            input: mpsc::channel(1).0,
            output: mpsc::channel(1).1,
        };
        tokio::spawn(serve(server, "v2.channel.k8s.io", options, lost));
        let opening = Encoder::default().encode(&stream(1, &[("streamtype", "error")]));
        client.write_all(&opening.unwrap()).await.unwrap();

        let mut decoder = Decoder::default();
        next(&mut decoder, &mut client).await;
        let result = next(&mut decoder, &mut client).await;
        assert!(matches!(result, Frame::Data { data, .. } if data.starts_with(b"Internal error")));
    }
}

//! Protocol upgrades to SPDY and WebSocket. They are forwarded to agents and backends, or served here for logs and
//! watches.

use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use http_body_util::Full;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message};
use trierarch_api::{ApiError, Kind, Reason};

use crate::authenticate::Headers;
use crate::handlers::watch;
use crate::message::call::{ApiRequest, ApiResponse, AuthorizedRequest, Body};
use crate::message::request_info::{RequestInfo, percent};
use crate::proxy::agent;
use crate::proxy::forward::{self, Connection};

const FRAME_BYTES_MAX: usize = 32 * 1024;
/// The size limit for incoming messages. Clients are expected to send only a close message.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
const READ_BUFFER_BYTES: usize = 4096;
/// How long a client has to read the end of a log and close the connection.
const LOG_CLOSE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// A WebSocket connection.
type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Returns whether a request asks to upgrade to a protocol other than HTTP.
pub(crate) fn is_upgrade_request(headers: &dyn Headers) -> bool {
    headers
        .get("upgrade")
        .is_some_and(|protocol| !protocol.is_empty() && !protocol.eq_ignore_ascii_case("h2c"))
        && headers
            .all("connection")
            .iter()
            .any(|value| value.to_ascii_lowercase().contains("upgrade"))
}

/// Returns whether the client requests WebSocket and its connection can be upgraded.
pub(crate) fn is_websocket_upgrade(call: &ApiRequest) -> bool {
    call.is_upgrade
        && call
            .headers
            .get("upgrade")
            .is_some_and(|protocol| protocol.eq_ignore_ascii_case("websocket"))
}

/// Moves a bearer token from the WebSocket subprotocols to the `Authorization` header. Browsers cannot set that header,
/// so they send the subprotocol `base64url.bearer.authorization.k8s.io.TOKEN_PATH`.
pub(crate) fn take_protocol_token(headers: &mut Vec<(String, String)>) {
    use base64::Engine as _;
    const PREFIX: &str = "base64url.bearer.authorization.k8s.io.";
    let Some(protocols) = headers
        .get("sec-websocket-protocol")
        .filter(|protocols| protocols.contains(PREFIX))
        .map(str::to_owned)
    else {
        return;
    };
    let (mut kept, mut token) = (Vec::new(), None);
    for protocol in protocols.split(',').map(str::trim) {
        match protocol.strip_prefix(PREFIX) {
            Some(encoded) => {
                token = base64::engine::general_purpose::URL_SAFE_NO_PAD
                    .decode(encoded.trim_end_matches('='))
                    .ok()
            }
            None => kept.push(protocol),
        }
    }
    let Some(token) = token.and_then(|bytes| String::from_utf8(bytes).ok()) else {
        return;
    };
    let kept = kept.join(", ");
    headers.retain(|(name, _)| name != "sec-websocket-protocol" && name != "authorization");
    headers.push(("sec-websocket-protocol".to_owned(), kept));
    headers.push(("authorization".to_owned(), format!("Bearer {token}")));
}

/// Connects the client to the pod's agent for exec, attach and port-forward.
pub(crate) async fn to_agent(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    let (endpoint, path) = streaming_path(authorized).await?;
    let backend = agent::connect(authorized.server, &endpoint).await?;
    forward_upgrade(authorized.call, backend, &path, &endpoint.authority()).await
}

/// Connects the client to a pod, Service or node for the `proxy` subresource.
pub(crate) async fn to_backend(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    let snapshot = authorized.server.fresh_snapshot(authorized.deadline).await?;
    let forward::Destination { backend, pod } = forward::destination(&snapshot, authorized.info)?;
    if matches!(backend, forward::Backend::Agent(_)) {
        check_agent_session(authorized).await?;
    }
    let (connection, host) = forward::connect_to_pod(authorized.server, &backend, pod.as_ref()).await?;
    let target = forward::target(authorized.info, &authorized.call.query);
    match connection {
        Connection::Tunnel(stream) => forward_upgrade(authorized.call, stream, &target, &host).await,
        Connection::Tls(stream) => forward_upgrade(authorized.call, stream, &target, &host).await,
        Connection::Agent(stream) => forward_upgrade(authorized.call, stream, &target, &host).await,
    }
}

/// Checks an upgrade that is proxied to an agent, which trusts the master and so does not check it.
async fn check_agent_session(authorized: &AuthorizedRequest<'_>) -> Result<(), ApiError> {
    // Pings decide whether the node fences itself.
    if authorized
        .call
        .headers
        .all("upgrade")
        .contains(&trierarch_api::ping::PROTOCOL)
    {
        return Err(ApiError::bad_request("only masters may send pings to an agent"));
    }
    // These sessions read and replace the data of any volume on the node.
    let protocols = authorized.call.headers.all("upgrade");
    if protocols.iter().any(|name| name.contains("trierarch-volumes/")) {
        return Err(ApiError::bad_request(
            "only masters may open a volume session with an agent",
        ));
    }
    // Every other upgrade is an exec, attach or port forwarding session, although a WebSocket handshake is a GET.
    let info = RequestInfo {
        verb: "create".to_owned(),
        ..authorized.info.clone()
    };
    let server = authorized.server;
    server.with_external(|| server.authorize(authorized.user, &info)).await
}

/// Returns the agent's endpoint and path for exec, attach and port-forward.
async fn streaming_path(authorized: &AuthorizedRequest<'_>) -> Result<(agent::Endpoint, String), ApiError> {
    let info = authorized.info;
    let snapshot = authorized.server.fresh_snapshot(authorized.deadline).await?;
    let portforward = info.subresource == "portforward";
    let requested_container = authorized.options.text("container");
    let located = match agent::locate(&snapshot, &info.namespace, &info.name, requested_container) {
        Err(error) if portforward && error.reason == Reason::BadRequest => {
            // Ports belong to the pod, so no container needs to be specified.
            let pod = trierarch_api::GroupResource::new("", "pods");
            let object = trierarch_api::Snapshot::get(&snapshot, &pod, &info.namespace, &info.name).ok_or(error)?;
            let node = object.value()["spec"]["nodeName"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            agent::Located {
                endpoint: (!node.is_empty())
                    .then(|| agent::endpoint(&snapshot, &node))
                    .transpose()?,
                container: String::new(),
            }
        }
        other => other?,
    };
    let endpoint = located
        .endpoint
        .ok_or_else(|| ApiError::bad_request(format!("pod {} does not have a host assigned", info.name)))?;
    let base = format!("{}/{}", percent::encode(&info.namespace), percent::encode(&info.name));
    let mut query = Vec::new();
    let path = match info.subresource.as_str() {
        "portforward" => {
            for ports in authorized.options.all("ports") {
                // The agent expects a separate `port` parameter for each port.
                query.extend(ports.split(',').map(|port| format!("port={}", percent::encode(port))));
            }
            format!("/portForward/{base}")
        }
        which => {
            for (from, to) in [
                ("stdin", "input"),
                ("stdout", "output"),
                ("stderr", "error"),
                ("tty", "tty"),
            ] {
                if authorized.options.flag(from) {
                    query.push(format!("{to}=1"));
                }
            }
            query.extend(
                authorized
                    .options
                    .all("command")
                    .iter()
                    .map(|word| format!("command={}", percent::encode(word))),
            );
            format!("/{which}/{base}/{}", percent::encode(&located.container))
        }
    };
    Ok((
        endpoint,
        if query.is_empty() {
            path
        } else {
            format!("{path}?{}", query.join("&"))
        },
    ))
}

/// Forwards an upgrade request. If the backend switches protocols, the client's connection is upgraded too and bytes
/// are copied in both directions. Any other response, including an error, is returned to the client unchanged.
async fn forward_upgrade<B>(call: &ApiRequest, backend: B, target: &str, host: &str) -> Result<ApiResponse, ApiError>
where
    B: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut request = hyper::Request::builder()
        .method(call.method.as_str())
        .uri(target)
        .header("host", host);
    for (name, value) in &call.headers {
        if !forward::is_local_header(name) && !matches!(name.as_str(), "transfer-encoding" | "expect") {
            request = request.header(name, value);
        }
    }
    let request = request
        .body(Full::<Bytes>::default())
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    Ok(relay(agent::send(backend, request).await?))
}

/// Passes a backend's response to the client, and joins their connections if the backend switches protocols.
pub(crate) fn relay(response: hyper::Response<hyper::body::Incoming>) -> ApiResponse {
    let mut headers = forward::headers(&response);
    let code = response.status().as_u16();
    if code != 101 {
        headers.retain(|(name, _)| !forward::HOP_BY_HOP.contains(&name.as_str()));
        return ApiResponse {
            code,
            headers,
            body: Body::Stream(agent::body_stream(response)),
        };
    }
    let on_upgrade = move |client: Upgraded| {
        async move {
            let backend = match hyper::upgrade::on(response).await {
                Ok(backend) => backend,
                Err(error) => return tracing::debug!(%error, "Lost a connection to an agent"),
            };
            let (mut client, mut backend) = (TokioIo::new(client), TokioIo::new(backend));
            if let Err(error) = tokio::io::copy_bidirectional(&mut client, &mut backend).await {
                tracing::debug!(%error, "A stream to an agent closed with an error");
            }
            let _ = backend.shutdown().await;
            let _ = client.shutdown().await;
        }
        .boxed()
    };
    ApiResponse {
        code,
        headers,
        body: Body::Switched(Box::new(on_upgrade)),
    }
}

/// Handles `GET` of `pods/NAME/log` over WebSocket.
pub(crate) async fn log(authorized: &AuthorizedRequest<'_>) -> Result<ApiResponse, ApiError> {
    agent::check_log_options(authorized)?;
    let stream = agent::log_stream(authorized).await?;
    accept(
        authorized.call,
        &["binary.k8s.io", "base64.binary.k8s.io", ""],
        |protocol, socket| send_frames(protocol, socket, stream).boxed(),
    )
}

/// Serves a watch over WebSocket.
pub(crate) async fn serve_watch(
    authorized: &AuthorizedRequest<'_>,
    kind: &std::sync::Arc<Kind>,
) -> Result<ApiResponse, ApiError> {
    let (_json, lines) = watch::start(authorized, kind, false).await?;
    let timeout = authorized.server.settings.watcher_patience;
    accept(
        authorized.call,
        &["", "binary.k8s.io", "base64.binary.k8s.io"],
        move |_, socket| send_events(socket, lines, timeout).boxed(),
    )
}

/// Accepts the WebSocket handshake with the client's first subprotocol that is in `offered`. After the upgrade,
/// `handler` is called with that subprotocol and the socket.
fn accept<F>(call: &ApiRequest, offered: &[&'static str], handler: F) -> Result<ApiResponse, ApiError>
where
    F: FnOnce(&'static str, Socket) -> futures::future::BoxFuture<'static, ()> + Send + 'static,
{
    let key = call
        .headers
        .get("sec-websocket-key")
        .ok_or_else(|| ApiError::bad_request("websocket: the Sec-WebSocket-Key header is missing"))?;
    let requested: Vec<&str> = call
        .headers
        .get("sec-websocket-protocol")
        .unwrap_or_default()
        .split(',')
        .map(str::trim)
        .filter(|text| !text.is_empty())
        .collect();
    let chosen = if requested.is_empty() {
        offered.iter().find(|each| each.is_empty())
    } else {
        requested
            .iter()
            .find_map(|name| offered.iter().find(|each| **each == *name))
    };
    let chosen = *chosen.ok_or_else(|| ApiError::bad_request("websocket: none of the sub-protocols is supported"))?;
    let on_upgrade = move |client: Upgraded| {
        async move {
            let config = WebSocketConfig::default()
                .read_buffer_size(READ_BUFFER_BYTES)
                .max_message_size(Some(MESSAGE_BYTES_MAX))
                .max_frame_size(Some(MESSAGE_BYTES_MAX));
            handler(
                chosen,
                WebSocketStream::from_raw_socket(TokioIo::new(client), Role::Server, Some(config)).await,
            )
            .await;
        }
        .boxed()
    };
    let mut response = ApiResponse {
        code: 101,
        headers: Vec::new(),
        body: Body::Switched(Box::new(on_upgrade)),
    }
    .header("upgrade", "websocket")
    .header("connection", "Upgrade")
    .header("sec-websocket-accept", derive_accept_key(key.as_bytes()));
    if !chosen.is_empty() {
        response = response.header("sec-websocket-protocol", chosen);
    }
    Ok(response)
}

/// Sends a byte stream as WebSocket messages until the stream ends or the client closes the socket.
async fn send_frames(
    protocol: &'static str,
    mut socket: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
    mut stream: agent::Bytestream,
) {
    use base64::Engine as _;
    let encode = |part: Bytes| match protocol.starts_with("base64") {
        true => Message::text(base64::engine::general_purpose::STANDARD.encode(part)),
        false => Message::binary(part),
    };

    // An empty message signals that the connection is established.
    if socket.send(encode(Bytes::new())).await.is_err() {
        return;
    }
    loop {
        tokio::select! {
            piece = stream.next() => match piece {
                Some(Ok(mut bytes)) => {
                    while !bytes.is_empty() {
                        let part = bytes.split_to(bytes.len().min(FRAME_BYTES_MAX));
                        if socket.send(encode(part)).await.is_err() {
                            return;
                        }
                    }
                }
                Some(Err(_)) | None => break,
            },
            message = socket.next() => if !matches!(message, Some(Ok(message)) if !message.is_close()) { break },
        }
    }
    drop(stream);
    close(&mut socket, LOG_CLOSE_TIMEOUT).await;
}

/// Ends the output, and waits up to `timeout` for the client to close the connection. If the server closed first, a
/// ping would reset the connection, and the client would lose the output that is still in socket buffers.
async fn close(socket: &mut WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>, timeout: Duration) {
    let closing = async {
        let frame = CloseFrame {
            code: CloseCode::Normal,
            reason: "".into(),
        };
        // If the client has closed first, sending fails, and the flush delivers the reply.
        let _ = socket.send(Message::Close(Some(frame))).await;
        let _ = socket.flush().await;

        let connection = socket.get_mut();
        let _ = connection.shutdown().await;
        let mut discarded = vec![0; READ_BUFFER_BYTES];
        while let Ok(1..) = connection.read(&mut discarded).await {}
    };
    let _ = tokio::time::timeout(timeout, closing).await;
}

/// Sends each watch event as one WebSocket message.
async fn send_events(mut socket: Socket, mut chunks: futures::stream::BoxStream<'static, Bytes>, timeout: Duration) {
    loop {
        tokio::select! {
            piece = chunks.next() => match piece {
                Some(chunk) => {
                    for line in chunk.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
                        if !matches!(tokio::time::timeout(timeout, send_text(&mut socket, line)).await, Ok(Ok(()))) {
                            return;
                        }
                    }
                }
                None => break,
            },
            message = socket.next() => if !matches!(message, Some(Ok(message)) if !message.is_close()) { break },
        }
    }
    drop(chunks);
    close(&mut socket, timeout).await;
}

/// Writes a text message directly to the connection. The WebSocket library would copy it, and all watchers share the
/// bytes of an event.
async fn send_text(socket: &mut Socket, text: &[u8]) -> tungstenite::Result<()> {
    // Flush the library's pending frames, such as a pong, so that they do not interleave with this one.
    socket.flush().await?;
    let io = socket.get_mut();
    io.write_all(&text_frame_header(text.len())).await?;
    io.write_all(text).await?;
    Ok(io.flush().await?)
}

/// Returns the frame header of a text message of this length (`Spec:` RFC 6455, 5.2).
fn text_frame_header(length: usize) -> Vec<u8> {
    const FINAL_TEXT_FRAME: u8 = 0x81;
    match (u8::try_from(length), u16::try_from(length)) {
        (Ok(length @ ..126), _) => vec![FINAL_TEXT_FRAME, length],
        (_, Ok(length)) => [&[FINAL_TEXT_FRAME, 126][..], &length.to_be_bytes()].concat(),
        _ => [&[FINAL_TEXT_FRAME, 127][..], &(length as u64).to_be_bytes()].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(&str, &str)]) -> Vec<(String, String)> {
        list.iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn upgrade_requests_are_detected() {
        let check = |list: &[(&str, &str)], expected: bool| {
            assert_eq!(is_upgrade_request(&headers(list)), expected, "{list:?}")
        };
        check(&[("connection", "Upgrade"), ("upgrade", "SPDY/3.1")], true);
        check(&[("connection", "keep-alive, Upgrade"), ("upgrade", "websocket")], true);
        check(&[("connection", "keep-alive")], false);
        check(&[("upgrade", "websocket")], false);
        check(&[("connection", "Upgrade, HTTP2-Settings"), ("upgrade", "h2c")], false);
    }

    #[test]
    fn a_token_among_the_protocols_becomes_a_header() {
        let mut list = headers(&[(
            "sec-websocket-protocol",
            "base64url.bearer.authorization.k8s.io.YWJj, v4.channel.k8s.io",
        )]);
        take_protocol_token(&mut list);
        assert_eq!(list.get("authorization"), Some("Bearer abc"));
        assert_eq!(list.get("sec-websocket-protocol"), Some("v4.channel.k8s.io"));
    }

    #[test]
    fn the_frame_header_encodes_the_length() {
        assert_eq!(text_frame_header(125), [0x81, 125]);
        assert_eq!(text_frame_header(126), [0x81, 126, 0, 126]);
        assert_eq!(text_frame_header(65_536), [0x81, 127, 0, 0, 0, 0, 0, 1, 0, 0]);
    }

    #[tokio::test]
    async fn a_finished_log_waits_for_its_client() {
        let (near, far) = tokio::io::duplex(READ_BUFFER_BYTES);
        let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        let server = WebSocketStream::from_raw_socket(far, Role::Server, None).await;
        let log = futures::stream::iter([Ok(Bytes::from_static(b"hi"))]).boxed();

        let mut sending = Box::pin(send_frames("base64.binary.k8s.io", server, log));
        assert!((&mut sending).now_or_never().is_none());
        client.send(Message::Ping(Bytes::new())).await.unwrap();

        let (messages, ()) = tokio::join!(client.map(Result::unwrap).collect::<Vec<_>>(), sending);
        assert_eq!(messages[..2], ["", "aGk="].map(Message::text));
        assert!(matches!(&messages[2], Message::Close(Some(frame)) if frame.code == CloseCode::Normal));
    }
}

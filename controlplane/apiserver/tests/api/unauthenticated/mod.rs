//! The resources that unauthenticated callers can use, and the responses that they get.

mod revoked;

use std::sync::Arc;
use std::time::Duration;

use actix_web::{HttpRequest, web};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use trierarch_apiserver::ApiServer;
use trierarch_apiserver::config::Extra;

use crate::support::Standalone;
use crate::support::client::{Client, Connection, Who, whole};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// Everything here takes milliseconds; only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Reads the head and body of the next response.
async fn read_response(connection: &mut Connection) -> String {
    let mut text = Vec::with_capacity(16 * 1024);
    let read = async {
        loop {
            if let Some(head) = text.windows(4).position(|window| window == b"\r\n\r\n") {
                let head = String::from_utf8_lossy(&text[..head + 4]).to_ascii_lowercase();
                let length = head
                    .split("content-length: ")
                    .nth(1)
                    .and_then(|rest| rest.split("\r\n").next()?.parse::<usize>().ok());
                if text.len() >= head.len() + length.unwrap_or(0) {
                    return;
                }
            }
            if connection.read_buf(&mut text).await.unwrap_or(0) == 0 {
                return;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, read).await.expect("a response in time");
    String::from_utf8_lossy(&text).into_owned()
}

async fn closes(connection: &mut Connection) -> bool {
    let mut rest = Vec::new();
    tokio::time::timeout(TIMEOUT, connection.read_to_end(&mut rest))
        .await
        .is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_does_not_wait_for_the_body_of_an_anonymous_request() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    for (method, path, header, expected) in [
        ("POST", MAPS, "", "HTTP/1.1 403"),
        ("PUT", "/api/v1/namespaces/default/configmaps/a", "", "HTTP/1.1 403"),
        (
            "PATCH",
            "/api/v1/namespaces/default/configmaps/a",
            "Content-Type: application/json-patch+json\r\n",
            "HTTP/1.1 403",
        ),
        ("DELETE", "/api/v1/namespaces/default/configmaps/a", "", "HTTP/1.1 403"),
        ("POST", MAPS, "Authorization: Bearer nonsense\r\n", "HTTP/1.1 401"),
        // A client that sends `Expect` is rejected without `100 Continue`.
        ("POST", MAPS, "Expect: 100-continue\r\n", "HTTP/1.1 403"),
        ("POST", "/nowhere", "", "HTTP/1.1 403"),
        // Public endpoints do not need a body.
        ("GET", "/version", "", "HTTP/1.1 200"),
        ("POST", "/livez", "", "HTTP/1.1 403"),
    ] {
        let mut connection = client.connect(Who::Anonymous, "http/1.1").await.expect("a connection");
        let head = format!("{method} {path} HTTP/1.1\r\nHost: x\r\n{header}Content-Length: 2000000\r\n\r\n{{\"data\":");
        connection.write_all(head.as_bytes()).await.expect("sent");
        let response = read_response(&mut connection).await;
        assert!(response.starts_with(expected), "{method} {path} {header}: {response}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authenticated_callers_get_100_continue() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let mut connection = Client::of(&server)
        .connect(Who::Admin, "http/1.1")
        .await
        .expect("a connection");
    let body = json!({"metadata": {"name": "asked"}, "data": {"a": "b".repeat(100_000)}}).to_string();
    let head = format!(
        "POST {MAPS} HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    connection.write_all(head.as_bytes()).await.expect("sent");
    assert_eq!(read_response(&mut connection).await, "HTTP/1.1 100 Continue\r\n\r\n");
    connection.write_all(body.as_bytes()).await.expect("sent");
    let response = read_response(&mut connection).await;
    assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_unread_body_leaves_the_connection_open() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let mut connection = Client::of(&server)
        .connect(Who::Anonymous, "http/1.1")
        .await
        .expect("a connection");
    for _ in 0..3 {
        let head = format!("POST {MAPS} HTTP/1.1\r\nHost: x\r\nContent-Length: 50000\r\n\r\n");
        connection.write_all(head.as_bytes()).await.expect("sent");
        let response = read_response(&mut connection).await;
        assert!(
            response.starts_with("HTTP/1.1 403") && !response.to_ascii_lowercase().contains("connection: close"),
            "{response}"
        );
        connection.write_all(&[b' '; 50_000]).await.expect("sent");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_or_oversized_request_heads_get_an_error_response() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    let long = "x".repeat(300_000);
    for (head, expected) in [
        (
            format!("GET / HTTP/1.1\r\nHost: x\r\nX-Long: {long}\r\n\r\n"),
            "HTTP/1.1 431",
        ),
        (
            format!("GET / HTTP/1.1\r\nHost: x\r\n{}\r\n", "X-Many: 1\r\n".repeat(2000)),
            "HTTP/1.1 431",
        ),
        (
            format!("GET /{} HTTP/1.1\r\nHost: x\r\n\r\n", &long[..70_000]),
            "HTTP/1.1 414",
        ),
        ("GET\r\n\r\n".to_owned(), "HTTP/1.1 400"),
        ("GET / HTTP/1.1\r\nno header\r\n\r\n".to_owned(), "HTTP/1.1 400"),
        (
            "GET / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab".to_owned(),
            "HTTP/1.1 400",
        ),
    ] {
        let mut connection = client.connect(Who::Anonymous, "http/1.1").await.expect("a connection");
        // The server may stop reading before everything has been sent.
        let _ = connection.write_all(head.as_bytes()).await;
        let response = read_response(&mut connection).await;
        assert!(
            response.starts_with(expected),
            "{}...: {response}",
            &head[..40.min(head.len())]
        );
        assert!(closes(&mut connection).await);
    }
    // Legitimate long URLs must work, because an exec command is sent in the URL.
    let mut connection = client.connect(Who::Admin, "http/1.1").await.expect("a connection");
    let head = format!("GET {MAPS}?limit=1&x={} HTTP/1.1\r\nHost: x\r\n\r\n", &long[..60_000]);
    connection.write_all(head.as_bytes()).await.expect("sent");
    assert!(read_response(&mut connection).await.starts_with("HTTP/1.1 200"));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_http2_headers_fail_only_their_stream() {
    use http_body_util::Empty;
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let connection = Client::of(&server)
        .connect(Who::Admin, "h2")
        .await
        .expect("a connection");
    let io = hyper_util::rt::TokioIo::new(connection);
    let (mut sender, connection) = hyper::client::conn::http2::handshake(hyper_util::rt::TokioExecutor::new(), io)
        .await
        .expect("HTTP/2");
    tokio::spawn(connection);
    let get = |long: usize| {
        let request = hyper::Request::get(format!("https://localhost{MAPS}")).header("x-long", "x".repeat(long));
        request.body(Empty::<bytes::Bytes>::new()).expect("a request")
    };
    assert_eq!(
        sender.send_request(get(150_000)).await.expect("a response").status(),
        431
    );
    assert_eq!(
        sender.send_request(get(10_000)).await.expect("a response").status(),
        200,
        "the connection stays open"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_oldest_unauthenticated_connection_is_evicted() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start_with(dir.path(), 0, |settings| settings.unproven_connections_max = 3, None).await;
    let client = Client::of(&server);
    let mut authenticated = client.connect(Who::Admin, "http/1.1").await.expect("a connection");
    authenticated
        .write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .expect("sent");
    assert!(read_response(&mut authenticated).await.starts_with("HTTP/1.1 200"));
    let mut first = client.connect(Who::Anonymous, "http/1.1").await.expect("a connection");
    let mut others = Vec::new();
    for _ in 0..3 {
        others.push(client.connect(Who::Anonymous, "http/1.1").await.expect("a connection"));
    }
    assert!(
        closes(&mut first).await,
        "the oldest unauthenticated connection is closed"
    );
    for connection in others.iter_mut().chain([&mut authenticated]) {
        connection
            .write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
            .await
            .expect("sent");
        assert!(read_response(connection).await.starts_with("HTTP/1.1 200"));
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_cannot_create_arbitrary_metric_labels() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    let send = async |who, method: &str, path: &str| {
        let response = client
            .send(who, method, path, &[], bytes::Bytes::new())
            .await
            .expect("a response");
        (response.status().as_u16(), whole(response).await.expect("a body"))
    };
    assert_eq!(
        send(
            Who::Anonymous,
            "GET",
            "/apis/made-up/v1/namespaces/made-up/made-up/a/made-up"
        )
        .await
        .0,
        403
    );
    assert_eq!(send(Who::Anonymous, "MADEUP", "/made-up").await.0, 403);
    assert_eq!(send(Who::Admin, "GET", "/apis/made-up/v1/made-up").await.0, 404);
    let (code, metrics) = send(Who::Admin, "GET", "/metrics").await;
    let metrics = String::from_utf8(metrics.to_vec()).expect("text").to_lowercase();
    assert_eq!(code, 200);
    assert!(
        metrics.contains("verb=\"other\"") && !metrics.contains("made-up") && !metrics.contains("madeup"),
        "{metrics}"
    );
    server.stop().await;
}

/// Returns the value of the metric `name`.
async fn metric(client: &Client, name: &str) -> usize {
    let response = client
        .send(Who::Admin, "GET", "/metrics", &[], bytes::Bytes::new())
        .await
        .expect("a response");
    let text = String::from_utf8(whole(response).await.expect("a body").to_vec()).expect("text");
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok())
        .unwrap_or_else(|| panic!("{name} in {text}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_bodies_share_a_memory_budget() {
    const LENGTH: usize = 3_000_000;
    /// The number of such bodies that fit in the budget. Real clients send smaller ones.
    const FIT: usize = (64 << 20) / LENGTH;
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    let head = format!("POST {MAPS} HTTP/1.1\r\nHost: x\r\nContent-Length: {LENGTH}\r\n\r\n");
    let mut waiting = Vec::new();
    for _ in 0..FIT {
        let mut connection = client.connect(Who::Admin, "http/1.1").await.expect("a connection");
        connection.write_all(head.as_bytes()).await.expect("sent");
        connection.write_all(&vec![b' '; LENGTH - 1]).await.expect("it is read");
        waiting.push(connection);
    }
    let held = async { while metric(&client, "apiserver_body_bytes").await < FIT * (LENGTH - 1) {} };
    tokio::time::timeout(TIMEOUT, held)
        .await
        .expect("the server buffers all bodies in time");
    // A new client is told to retry until the stalled uploads may be evicted.
    let object = format!("{}{}", json!({"metadata": {"name": "large"}}), " ".repeat(1_200_000));
    let retry_until_accepted = async {
        loop {
            let response = client
                .send(Who::Admin, "POST", MAPS, &[], object.clone().into())
                .await
                .expect("a response");
            match response.status().as_u16() {
                201 => return,
                code => assert_eq!(
                    (
                        code,
                        response.headers().get("retry-after").map(|seconds| seconds.as_bytes())
                    ),
                    (429, Some(&b"1"[..]))
                ),
            }
        }
    };
    tokio::time::timeout(TIMEOUT, retry_until_accepted)
        .await
        .expect("the budget is freed in time");
    let refused = read_response(&mut waiting.remove(0)).await;
    assert!(
        refused.starts_with("HTTP/1.1 429"),
        "the oldest upload is evicted: {refused}"
    );
    let mut last = waiting.pop().expect("it waits");
    last.write_all(b" ").await.expect("sent");
    let last_response = read_response(&mut last).await;
    assert!(
        last_response.starts_with("HTTP/1.1 400"),
        "an upload within the budget is processed, although spaces are not a valid object: {last_response}"
    );
    // Closed connections release their share of the budget.
    drop(waiting);
    let free = async { while metric(&client, "apiserver_body_bytes").await > 0 {} };
    tokio::time::timeout(TIMEOUT, free)
        .await
        .expect("nothing is left in time");
    server.stop().await;
}

/// Responds to any caller with the length of the request body.
async fn body_length(
    api: web::Data<Arc<ApiServer>>,
    request: HttpRequest,
    body: web::Payload,
) -> actix_web::Result<String> {
    api.authenticate_http(&request).expect("no wrong credentials");
    Ok(body.to_bytes().await?.len().to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extra_routes_limit_the_body_size_of_anonymous_callers() {
    let dir = tempfile::tempdir().expect("a directory");
    let extra: Extra = Arc::new(|routes, _| {
        routes.route("/tell", web::post().to(body_length));
    });
    let server = Standalone::start_with(dir.path(), 0, |_| {}, Some(extra)).await;
    let client = Client::of(&server);
    for (who, length, expected) in [
        (Who::Anonymous, 1000, 200),
        (Who::Anonymous, 100_000, 413),
        (Who::Admin, 100_000, 200),
    ] {
        let response = client
            .send(who, "POST", "/tell", &[], vec![b'x'; length].into())
            .await
            .expect("a response");
        assert_eq!(response.status(), expected, "{who:?} {length}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn percent_encoding_does_not_bypass_the_authorization_of_extra_routes() {
    let dir = tempfile::tempdir().expect("a directory");
    let extra: Extra = Arc::new(|routes, _| {
        routes.route("/raft/v1/backup", web::get().to(async || "secret"));
        routes.route("/trierarch/v1/images/names", web::get().to(async || "secret"));
    });
    let server = Standalone::start_with(dir.path(), 0, |_| {}, Some(extra)).await;
    let client = Client::of(&server);
    for (path, verb) in [("/raft/v1/backup", "backup"), ("/trierarch/v1/images/names", "get")] {
        for (index, byte) in path.bytes().enumerate().filter(|(_, byte)| *byte != b'/') {
            let encoded = format!("{}%{byte:02x}{}", &path[..index], &path[index + 1..]);
            let response = client.send(Who::Anonymous, "GET", &encoded, &[], bytes::Bytes::new());
            let response = response.await.expect("a response");
            assert_eq!(response.status(), 403, "{encoded}");
            let body = whole(response).await.expect("a body");
            let message = String::from_utf8_lossy(&body);
            assert!(message.contains(&format!("cannot {verb} path")), "{encoded}: {message}");
        }
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_truncate_the_input_of_anonymous_callers() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    let long = "x".repeat(60_000);
    for path in [
        format!("/{long}"),
        format!("{MAPS}/{long}"),
        format!("/apis/{long}/v1/{long}"),
    ] {
        let response = client
            .send(Who::Anonymous, "GET", &path[..60_000], &[], bytes::Bytes::new())
            .await
            .expect("a response");
        assert_eq!(response.status(), 403);
        assert!(
            whole(response).await.expect("a body").len() < 4000,
            "{}...",
            &path[..40]
        );
    }
    server.stop().await;
}

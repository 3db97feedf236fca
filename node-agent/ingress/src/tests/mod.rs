//! Tests of the proxy with real clients and a backend on the loopback interface.

mod connections;
mod directives;
mod nginx;
mod paths;
mod ports;
mod route_options;
mod site;
mod tls;
mod trusted_proxies;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::*;
use crate::control::Server;
use crate::listen::Kind;

/// Responds with the request's headers and streams its body back. After an upgrade, echoes every byte.
async fn echo(mut request: Request<Incoming>) -> http::Result<Response<Incoming>> {
    let mut response = Response::builder()
        .header("seen-as", format!("{:?}", request.version()))
        .header("seen-uri", request.uri().to_string());
    if request.headers().contains_key("upgrade") {
        let upgrade = hyper::upgrade::on(&mut request);
        response = response.status(101);
        tokio::spawn(async move {
            let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
            tokio::io::copy(&mut from, &mut to).await
        });
    }
    request
        .headers()
        .iter()
        .fold(response, |builder, (name, value)| builder.header(name, value))
        .body(request.into_body())
}

/// Starts a proxy with one route to an echo backend. Returns the server, its configuration and its address.
async fn start(is_tls: bool) -> (Server, Config, SocketAddr) {
    let [backend, proxy_listener] = [
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
    ];
    let route = Route {
        host: "a.test".to_owned(),
        backend: Backend {
            endpoints: vec![backend.local_addr().unwrap()],
            is_h2c: false,
        },
        ..Route::default()
    };
    tokio::spawn(async move {
        while let Ok((tcp, _)) = backend.accept().await {
            let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            tokio::spawn(
                builder
                    .serve_connection_with_upgrades(TokioIo::new(tcp), hyper::service::service_fn(echo))
                    .into_owned(),
            );
        }
    });
    let (mut server, config, address) = (
        Server::new().unwrap(),
        Config {
            routes: vec![route],
            ..Config::default()
        },
        proxy_listener.local_addr().unwrap(),
    );
    server.apply(config.clone());
    tokio::spawn(listen::serve(
        Default::default(),
        proxy_listener,
        if is_tls {
            Kind::Https(server.tls.clone())
        } else {
            Kind::Http
        },
        Arc::clone(&server.proxy),
        Default::default(),
    ));
    (server, config, address)
}

/// Sends `text` and reads the response up to `end`.
async fn send_and_read(client: &mut (impl AsyncRead + AsyncWrite + Unpin), text: &str, end: &str) -> String {
    let mut received = String::new();
    client.write_all(text.as_bytes()).await.unwrap();
    while !received.ends_with(end) {
        received.push(
            tokio::time::timeout(std::time::Duration::from_secs(30), client.read_u8())
                .await
                .expect(&received)
                .expect(&received)
                .into(),
        );
    }
    received
}

async fn get(client: &mut TcpStream, headers: &str) -> String {
    send_and_read(
        client,
        &format!("GET / HTTP/1.1\r\nhost: a.test:80\r\n{headers}\r\n"),
        "\r\n\r\n",
    )
    .await
}

#[tokio::test]
async fn a_client_cannot_spoof_forwarded_headers_or_upgrade_to_h2c() {
    let mut client = TcpStream::connect(start(false).await.2).await.unwrap();
    let spoofed_headers = "X-Forwarded-For: lie\r\nX_Forwarded_Host: lie\r\nForwarded: lie\r\nConnection: x-real-ip, upgrade\r\nUpgrade: h2c\r\n";
    let seen = get(&mut client, spoofed_headers).await;
    assert!(
        seen.starts_with("HTTP/1.1 200")
            && !seen.contains("lie")
            && seen.contains("x-real-ip: 127.0.0.1")
            && seen.contains("\nhost: a.test:80"),
        "{seen}"
    );
}

#[tokio::test]
async fn an_upload_and_a_websocket_continue_after_their_route_is_removed() {
    let (mut server, _, address) = start(false).await;
    let [mut upload, mut socket] = [
        TcpStream::connect(address).await.unwrap(),
        TcpStream::connect(address).await.unwrap(),
    ];
    send_and_read(
        &mut upload,
        "PUT / HTTP/1.1\r\nhost: a.test\r\ncontent-length: 99000000000\r\n\r\nfirst",
        "first",
    )
    .await;
    assert!(
        get(&mut socket, "connection: Upgrade\r\nupgrade: websocket\r\n")
            .await
            .starts_with("HTTP/1.1 101")
    );
    server.apply(Config::default());
    assert_eq!(
        [
            send_and_read(&mut upload, "more", "more").await,
            send_and_read(&mut socket, "more", "more").await
        ],
        ["more"; 2]
    );
    assert!(
        get(&mut TcpStream::connect(address).await.unwrap(), "")
            .await
            .starts_with("HTTP/1.1 404")
    );
}

#[tokio::test]
async fn an_http2_get_without_a_length_is_chunked_only_if_it_has_a_body() {
    let (_server, _, address) = start(false).await;
    let io = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io)
        .await
        .unwrap();
    tokio::spawn(connection);
    for (data, length) in [("query", None), ("", Some("0"))] {
        // The adapters hide the body's length and end, so the stream ends with a frame of its own.
        let body = Full::new(Bytes::from(data))
            .map_frame(|frame| frame)
            .with_trailers(std::future::ready(None));
        let request = Request::get("http://a.test/").body(body).unwrap();
        let (head, echoed) = sender.send_request(request).await.unwrap().into_parts();
        // The backend's response has a length only if the request was not chunked.
        assert_eq!(
            head.headers.get("content-length").map(|value| value.to_str().unwrap()),
            length
        );
        assert_eq!(echoed.collect().await.unwrap().to_bytes(), data);
    }
}

#[tokio::test]
async fn a_dead_endpoint_is_skipped() {
    let ((mut server, mut config, address), dead) = (start(false).await, TcpSocket::new_v4().unwrap());
    dead.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    config.routes[0].backend.endpoints.insert(0, dead.local_addr().unwrap());
    for code in ["200", "502", "503"] {
        server.apply(config.clone());
        assert_eq!(
            &get(&mut TcpStream::connect(address).await.unwrap(), "").await[9..12],
            code
        );
        config.routes[0].backend.endpoints.pop();
    }
}

#[tokio::test]
async fn endless_headers_are_rejected_whether_sent_fast_or_slowly() {
    let limits = listen::Limits {
        first_request: std::time::Duration::from_secs(2),
        ..Default::default()
    };
    let address = site::Site::within(limits, Default::default()).await.http;
    let [mut fast, mut slow] = [
        TcpStream::connect(address).await.unwrap(),
        TcpStream::connect(address).await.unwrap(),
    ];
    // Send no more than the proxy reads: unread data would reset the connection.
    let head: String = "GET / HTTP/1.1\r\n"
        .chars()
        .chain("a: b\r\n".chars().cycle())
        .take(crate::headers::HEAD_BYTES_MAX as usize)
        .collect();
    assert!(send_and_read(&mut fast, &head, "\r\n").await.contains("431"));
    slow.write_all(b"GET / HTTP/1.1\r\na: b\r\n").await.unwrap();
    assert!(
        tokio::time::timeout(std::time::Duration::from_secs(60), slow.read_u8())
            .await
            .unwrap()
            .is_err()
    );
}

#[tokio::test]
async fn grpc_is_proxied_with_trailers_using_the_only_valid_certificate() {
    let (mut server, mut config, address) = start(true).await;
    let [matching, other] =
        ["a.test", "b.test"].map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
    config.certificates = [(&matching, &other), (&other, &other), (&matching, &matching)]
        .map(|(chain, key)| Certificate {
            hosts: vec!["a.test".to_owned()],
            chain_pem: chain.cert.pem(),
            key_pem: key.signing_key.serialize_pem(),
        })
        .into();
    assert!(
        matches!(&server.apply(config).problems[..], [(0, first), (1, second)] if first.contains("do not match") && second.contains("not valid for a.test"))
    );

    let mut roots = rustls::RootCertStore::empty();
    roots.add(matching.cert.der().clone()).unwrap();
    let tls = tokio_rustls::TlsConnector::from(Arc::new(
        rustls::ClientConfig::builder()
            .with_root_certificates(roots)
            .with_no_client_auth(),
    ));
    let stream = tls
        .connect("a.test".try_into().unwrap(), TcpStream::connect(address).await.unwrap())
        .await
        .unwrap();
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    let body = Full::new(Bytes::from("call")).with_trailers(std::future::ready(Some(Ok(trailers.clone()))));
    let response = sender
        .send_request(
            Request::post("https://a.test/a.B/C")
                .header("content-type", "application/grpc")
                .body(body)
                .unwrap(),
        )
        .await
        .unwrap();
    assert_eq!(
        ["seen-uri", "seen-as", "x-forwarded-proto"].map(|name| &response.headers()[name]),
        ["http://a.test/a.B/C", "HTTP/2.0", "https"]
    );
    assert_eq!(response.collect().await.unwrap().trailers(), Some(&trailers));
}

#[test]
fn both_messages_are_read_and_a_table_is_never_mistaken_for_a_config() {
    let config = Config {
        routes: vec![Route::default()],
        ..Config::default()
    };
    let table = Table::from(config.clone());
    let [config_line, table_line] = [serde_json::json!(config), serde_json::json!(table)].map(|line| line.to_string());
    assert!(
        [&config_line, &table_line]
            .iter()
            .all(|line| Table::parse(line).as_ref() == Some(&table))
    );
    assert!(serde_json::from_str::<Config>(&table_line).is_err());
}

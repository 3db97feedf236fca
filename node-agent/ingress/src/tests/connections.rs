//! Tests of the lifetime of connections to clients and to backends.

use std::time::Duration;

use super::site::{Site, header, soon};
use super::*;
use crate::listen::Limits;

const GET: &str = "GET / HTTP/1.1\r\nhost: a.test\r\n\r\n";

#[tokio::test]
async fn a_stop_serves_one_more_request_on_each_connection_and_waits_for_tunnels() {
    let site = Site::new(Default::default()).await;
    let [mut unused, mut used, mut tunnel] = [site.connect().await, site.connect().await, site.connect().await];
    get(&mut used, "").await;
    get(&mut tunnel, "connection: upgrade\r\nupgrade: SPDY/3.1\r\n").await;
    site.stop.cancel();
    for client in [&mut unused, &mut used] {
        let head = get(client, "").await;
        assert_eq!((&head[9..12], header(&head, "connection")), ("200", Some("close")));
        soon(client.read_u8()).await.unwrap_err();
    }
    drop((unused, used));
    assert_eq!(send_and_read(&mut tunnel, "more", "more").await, "more");
    assert!(!site.serving_http.is_finished());
    drop(tunnel);
    soon(site.serving_http).await.unwrap();
}

#[tokio::test]
async fn idle_connections_close_but_silent_streams_and_tunnels_stay() {
    let short = Duration::from_millis(50);
    let when_idle = Limits {
        first_request: Duration::from_secs(1),
        idle: short,
        ..Limits::default()
    };
    let when_stopped = Limits {
        stop_grace: short,
        ..Limits::default()
    };
    for limits in [when_idle, when_stopped] {
        let site = Site::within(limits, Default::default()).await;
        let [mut stream, mut tunnel, mut idle] = [site.connect().await, site.connect().await, site.connect().await];
        get(&mut stream, "content-length: 4\r\n").await;
        get(&mut tunnel, "upgrade: websocket\r\n").await;
        get(&mut idle, "").await;
        let io = TokioIo::new(site.connect().await);
        let (mut sender, http2) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io)
            .await
            .unwrap();
        let http2 = tokio::spawn(http2);
        sender
            .send_request(Request::get("http://a.test/").body(String::new()).unwrap())
            .await
            .unwrap();
        if limits.stop_grace == short {
            site.stop.cancel();
        }
        soon(idle.read_u8()).await.unwrap_err();
        soon(http2).await.unwrap().unwrap();
        for client in [&mut stream, &mut tunnel] {
            assert_eq!(send_and_read(client, "more", "more").await, "more");
        }
    }
}

#[tokio::test]
async fn one_client_cannot_take_all_connections() {
    let site = Site::within(
        Limits {
            connections: 4,
            ..Limits::default()
        },
        Default::default(),
    )
    .await;
    let _held = [site.connect().await, site.connect().await, site.connect().await];
    let mut surplus = site.connect().await;
    let _may_be_closed = surplus.write_all(GET.as_bytes()).await;
    soon(surplus.read_u8()).await.unwrap_err();
    let other = TcpSocket::new_v4().unwrap();
    other.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    assert_eq!(
        &get(&mut other.connect(site.http).await.unwrap(), "").await[9..12],
        "200"
    );
}

#[tokio::test]
async fn backend_connections_are_reused_across_clients_and_tables() {
    for is_h2c in [false, true] {
        let mut site = Site::new(Default::default()).await;
        site.change(|table| table.backends[0].is_h2c = is_h2c);
        let first = site.send("PUT /", "content-length: 1\r\n\r\na").await;
        site.change(|_| ());
        assert_eq!(
            header(&first, "peer").unwrap(),
            header(&site.send("GET /", "\r\n").await, "peer").unwrap()
        );
    }
}

#[tokio::test]
async fn a_request_is_sent_again_only_if_that_is_safe() {
    let (mut site, dead) = (Site::new(Default::default()).await, TcpSocket::new_v4().unwrap());
    dead.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    site.change(|table| table.backends[0].endpoints.insert(0, dead.local_addr().unwrap()));
    assert_eq!(site.status("POST /", "content-length: 1\r\n\r\na").await, 200);
    for (request, expected) in [("GET /", 200), ("POST /", 502)] {
        let (closing, address) = site::bind().await;
        site.change(|table| table.backends[0].endpoints[0] = address);
        let close = async { send_and_read(&mut closing.accept().await.unwrap().0, "", "\r\n\r\n").await };
        assert_eq!(tokio::join!(site.status(request, "\r\n"), close).0, expected);
    }
}

#[tokio::test]
async fn a_backend_connection_closes_after_its_client_has_left() {
    let mut site = Site::new(Default::default()).await;
    let backend = site.manual_backend().await;
    for sent in [
        "",
        "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\npart",
        "HTTP/1.1 204 No Content\r\n\r\n",
    ] {
        let mut client = site.connect().await;
        client.write_all(GET.as_bytes()).await.unwrap();
        let mut pod = soon(backend.accept()).await.unwrap().0;
        send_and_read(&mut pod, "", "\r\n\r\n").await;
        pod.write_all(sent.as_bytes()).await.unwrap();
        send_and_read(&mut client, "", &sent[sent.len().saturating_sub(4)..]).await;
        drop(client);
        soon(pod.read_u8()).await.unwrap_err();
    }
}

#[tokio::test]
async fn every_upgrade_passes_unless_it_carries_http() {
    let site = Site::new(Default::default()).await;
    for (protocols, expected) in [
        ("WebSocket SPDY/3.1 own-protocol", 101),
        ("H2C websocket,h2c HTTP/2.0 TLS/1.2", 200),
    ] {
        for protocol in protocols.split(' ') {
            let headers = format!("connection: upgrade\r\nupgrade: {protocol}\r\n\r\n");
            assert_eq!(site.status("POST /", &headers).await, expected, "{protocol}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_response_of_a_backend_that_closes_during_an_upload_arrives() {
    let mut site = Site::new(Default::default()).await;
    let backend = site.manual_backend().await;
    let upload = format!("content-length: 2000000\r\n\r\n{}", "a".repeat(2_000_000));
    for _ in 0..100 {
        let refuse = async {
            let mut pod = backend.accept().await.unwrap().0;
            pod.read_u8().await.unwrap();
            pod.write_all(b"HTTP/1.0 401 Unauthorized\r\ncontent-length: 0\r\n\r\n")
                .await
                .unwrap();
        };
        assert_eq!(tokio::join!(site.status("POST /", &upload), refuse).0, 401);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_clients_get_their_own_responses_while_pods_change() {
    let mut site = Site::new(Default::default()).await;
    let (pods, mut clients) = (
        [site::echo_server(None).await, site::echo_server(None).await],
        Vec::new(),
    );
    for id in 0..16 {
        let mut client = site.connect().await;
        clients.push(tokio::spawn(async move {
            for round in 0..50 {
                let body = format!("{id:02}-{round:02}!");
                let request = format!("POST / HTTP/1.1\r\nhost: a.test\r\ncontent-length: 6\r\n\r\n{body}");
                assert!(send_and_read(&mut client, &request, "!").await.ends_with(&body));
            }
        }));
    }
    for step in (0..).take_while(|_| !clients.iter().all(|client| client.is_finished())) {
        site.change(|table| {
            table.backends[0] = Backend {
                endpoints: vec![pods[step / 4 % 2]],
                is_h2c: step % 3 == 0,
            }
        });
        assert_eq!(site.status("GET /", "\r\n").await, 200);
    }
    for client in clients {
        client.await.unwrap();
    }
}

#[tokio::test]
async fn bytes_after_a_response_never_reach_another_client() {
    let mut site = Site::new(Default::default()).await;
    let backend = site.manual_backend().await;
    let (response, stray) = (
        "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n",
        "HTTP/1.1 418 Stray\r\n\r\n",
    );
    let mut pods = Vec::new();
    for (at_once, later) in [(stray, ""), ("", stray), ("", "")] {
        let serve = async {
            let mut pod = soon(backend.accept()).await.unwrap().0;
            send_and_read(&mut pod, "", "\r\n\r\n").await;
            pod.write_all([response, at_once].concat().as_bytes()).await.unwrap();
            pod
        };
        let (status, mut pod) = tokio::join!(site.status("POST /", "\r\n"), serve);
        assert_eq!(status, 200);
        pod.write_all(later.as_bytes()).await.unwrap();
        pods.push(pod);
    }
}

#[tokio::test]
async fn an_upload_continues_after_an_early_response_until_its_client_fails() {
    let mut site = Site::new(Default::default()).await;
    let backend = site.manual_backend().await;
    for rest_of_response in ["ok", "o"] {
        let mut client = site.connect().await;
        let request = "PUT / HTTP/1.1\r\nhost: a.test\r\ncontent-length: 99\r\n\r\nfirst";
        client.write_all(request.as_bytes()).await.unwrap();
        let mut pod = soon(backend.accept()).await.unwrap().0;
        send_and_read(&mut pod, "", "first").await;
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n!{rest_of_response}");
        pod.write_all(response.as_bytes()).await.unwrap();
        send_and_read(&mut client, "", &format!("!{rest_of_response}")).await;
        client.write_all(b"more").await.unwrap();
        send_and_read(&mut pod, "", "more").await;
        drop(client);
        soon(pod.read_u8()).await.unwrap_err();
    }
}

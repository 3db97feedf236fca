//! A failing request does not affect other requests on its thread or connection, and a stale master lets its clients go.

use std::sync::Arc;
use std::time::Duration;

use actix_web::{HttpResponse, web};
use bytes::Bytes;
use futures::{StreamExt as _, TryFutureExt as _};
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use trierarch_apiserver::config::Extra;
use trierarch_raft::experiment::{Fault, FaultKind};

use crate::support::Standalone;
use crate::support::client::{Client, Who};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TIMEOUT: Duration = Duration::from_secs(20);

fn request(method: &str, path: &str, body: &Value) -> Request<Full<Bytes>> {
    let body = if body.is_null() {
        Bytes::new()
    } else {
        Bytes::from(body.to_string())
    };
    Request::builder()
        .method(method)
        .uri(format!("https://localhost{path}"))
        .body(Full::new(body))
        .expect("a request")
}

async fn panic_in_handler() -> HttpResponse {
    assert!(std::hint::black_box(false), "a bug");
    HttpResponse::Ok().finish()
}

async fn panic_in_body() -> HttpResponse {
    let chunks = futures::stream::iter(0..2).map(|number| {
        assert!(number < 1, "a bug");
        Ok::<_, std::io::Error>(Bytes::from_static(b"begun"))
    });
    HttpResponse::Ok().streaming(chunks)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_fails_only_its_own_request() {
    let dir = tempfile::tempdir().expect("a directory");
    let extra: Extra = Arc::new(|routes, _| {
        routes
            .route("/bug", web::get().to(panic_in_handler))
            .route("/late-bug", web::get().to(panic_in_body));
    });
    let server = Standalone::start_with(dir.path(), 0, |settings| settings.workers = 1, Some(extra)).await;
    let connection = Client::of(&server)
        .connect(Who::Admin, "h2")
        .await
        .expect("a connection");
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(connection))
            .await
            .expect("HTTP/2");
    tokio::spawn(connection);
    let mut watch = sender
        .send_request(request("GET", &format!("{MAPS}?watch=1"), &Value::Null))
        .await
        .expect("a response");
    assert_eq!(watch.status(), 200);
    assert_eq!(
        sender
            .send_request(request("GET", "/bug", &Value::Null))
            .await
            .expect("a response")
            .status(),
        500
    );
    // The response may be aborted before its headers are sent.
    let late = sender
        .send_request(request("GET", "/late-bug", &Value::Null))
        .and_then(|late| late.into_body().collect());
    late.await.expect_err("an aborted response must not appear complete");
    // The connection, the only worker thread and the watch all survive.
    let created = sender
        .send_request(request("POST", MAPS, &json!({"metadata": {"name": "after"}})))
        .await
        .expect("a response");
    assert_eq!(created.status(), 201);
    let event = tokio::time::timeout(TIMEOUT, watch.frame())
        .await
        .expect("in time")
        .expect("an event")
        .expect("readable");
    let event: Value = serde_json::from_slice(&event.into_data().expect("bytes")).expect("JSON");
    assert_eq!(event["object"]["metadata"]["name"], "after");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_requests_do_not_wait_for_large_ones() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start_with(dir.path(), 0, |settings| settings.workers = 1, None).await;
    let client = Client::of(&server);
    let entries: String = (0..60_000)
        .map(|number| format!("  key-{number}: \"{number}\"\n"))
        .collect();
    let body = format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: large}}\ndata:\n{entries}");
    let headers = [("content-type".to_owned(), "application/yaml".to_owned())];
    let mut large = Box::pin(client.send(Who::Admin, "POST", MAPS, &headers, body.into()));
    let mut small = 0;
    loop {
        tokio::select! {
            biased;
            answer = &mut large => {
                answer.expect("a response");
                break;
            }
            answer = client.send(Who::Admin, "GET", MAPS, &[], Bytes::new()) => {
                assert_eq!(answer.expect("a response").status(), 200);
                small += 1;
            }
        }
    }
    assert!(small > 2, "the single worker thread served only {small} small requests");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_master_ends_its_watches_but_a_short_outage_does_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (api, client) = (server.handle.api(), Client::of(&server));
    let pause = |duration| api.store().begin_fault(Fault::new(FaultKind::Pause, duration), "test");
    let get = async |path: &str| {
        client
            .send(Who::Admin, "GET", path, &[], Bytes::new())
            .await
            .expect("a response")
    };
    let connection = client.connect(Who::Admin, "h2").await.expect("a connection");
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(connection))
            .await
            .expect("HTTP/2");
    let connection = tokio::spawn(connection);
    let watch_path = format!("{MAPS}?watch=1&resourceVersion=0");
    let watch = sender.send_request(request("GET", &watch_path, &Value::Null));
    let mut watch = watch.await.expect("a response");

    pause(Duration::from_millis(2500)).await.expect("paused");
    let created = sender.send_request(request("POST", MAPS, &json!({"metadata": {"name": "after"}})));
    assert_eq!(created.await.expect("a response").status(), 201);
    watch.frame().await.expect("an event").expect("readable");

    pause(Duration::from_secs(120)).await.expect("paused");
    let end = tokio::time::timeout(TIMEOUT, watch.frame()).await.expect("in time");
    assert!(end.is_none_or(|frame| frame.is_ok_and(|frame| frame.data_ref().is_some_and(Bytes::is_empty))));
    drop(watch);
    for path in [MAPS, "/readyz"] {
        assert_eq!(get(path).await.status(), 503, "{path}");
    }
    let old_state = get(&format!("{MAPS}?resourceVersion=0")).await.status();
    assert_eq!(old_state, 200, "a diagnosis needs the last known state");
    let refused = sender.send_request(request("GET", &watch_path, &Value::Null));
    let (refused, _) = refused.await.expect("a response").into_parts();
    assert_eq!(refused.status, 503);
    assert!(refused.headers.contains_key("retry-after"));
    // A client behind a load balancer reaches another master only with a new connection.
    drop(tokio::time::timeout(TIMEOUT, connection).await.expect("closed"));

    api.store().end_faults("test");
    assert_eq!(get(&watch_path).await.status(), 200);
    let mut staleness = api.staleness();
    let recovered = tokio::time::timeout(TIMEOUT, staleness.wait_for(Option::is_none)).await;
    assert!(recovered.is_ok_and(|state| state.is_ok()));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_connections_to_a_withdrawn_address_are_closed() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (api, client) = (server.handle.api(), Client::of(&server));
    let watch_path = format!("{MAPS}?watch=1");
    let watch = client.send(Who::Admin, "GET", &watch_path, &[], Bytes::new());
    let mut watch = watch.await.expect("a response");
    api.close_connections_to([127, 0, 0, 2].into());
    let object = json!({"metadata": {"name": "after"}}).to_string();
    let created = client.send(Who::Admin, "POST", MAPS, &[], object.into());
    assert_eq!(created.await.expect("a response").status(), 201);
    watch.frame().await.expect("an event").expect("readable");
    api.close_connections_to([127, 0, 0, 1].into());
    let end = tokio::time::timeout(TIMEOUT, watch.frame()).await.expect("in time");
    assert!(end.is_none_or(|frame| frame.is_err()));
    server.stop().await;
}

//! API Priority and Fairness: one client floods the server, and another is served.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http_body_util::Empty;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::{HOOKS, MAPS, config_map, configuration, create, send, send_as};
use crate::support::Standalone;
use crate::support::client::{Client, Response, Who, whole};
use crate::support::webhook::Webhook;

const FLOW_CONTROL: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";
const TIMEOUT: Duration = Duration::from_secs(20);

/// Lets the group `tenants` do everything.
async fn allow_tenants(client: &Client) {
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"});
    let binding =
        json!({"metadata": {"name": "tenants"}, "roleRef": role, "subjects": [{"kind": "Group", "name": "tenants"}]});
    create(
        client,
        "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
        binding,
    )
    .await;
}

async fn get_as(client: &Client, user: &str, path: &str) -> Response {
    let headers = [("impersonate-user", user), ("impersonate-group", "tenants")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    client
        .send(Who::Admin, "GET", path, &headers, Bytes::new())
        .await
        .expect("a response")
}

async fn connect_http2(client: &Client) -> (SendRequest<Empty<Bytes>>, AbortOnDropHandle<hyper::Result<()>>) {
    let tls = client.connect(Who::Admin, "h2").await.expect("a connection");
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(tls))
        .await
        .expect("HTTP/2");
    (sender, AbortOnDropHandle::new(tokio::spawn(connection)))
}

fn header<'a>(response: &'a Response, name: &str) -> &'a str {
    response
        .headers()
        .get(name)
        .map_or("", |value| value.to_str().expect("text"))
}

async fn page(client: &Client, path: &str) -> String {
    let response = client
        .send(Who::Admin, "GET", path, &[], Bytes::new())
        .await
        .expect("a response");
    String::from_utf8(whole(response).await.expect("a body").to_vec()).expect("text")
}

/// Waits until a metric of the FlowSchema `tenants` has the expected value.
async fn await_metric(client: &Client, name: &str, more_labels: &str, expected: usize) {
    let line = format!(
        "apiserver_flowcontrol_{name}{{flow_schema=\"tenants\",priority_level=\"small\"{more_labels}}} {expected}\n"
    );
    let reached = async { while !page(client, "/metrics").await.contains(&line) {} };
    if tokio::time::timeout(TIMEOUT, reached).await.is_err() {
        panic!("{line} is not in {}", page(client, "/metrics").await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_hang_fill_only_the_seats_and_queues_of_their_own_flow() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (client, webhook) = (&Client::of(&server), Webhook::start().await);
    allow_tenants(client).await;
    let hook = json!({"url": format!("{}/hang", webhook.url), "caBundle": webhook.bundle});
    create(client, HOOKS, configuration("stuck", &hook, "Fail", 30)).await;
    // 3 of 248 shares are 8 of the 600 seats. One tenant can take 6 of them, and one flow can queue 2 * 3 requests.
    let response = json!({"type": "Queue", "queuing": {"queues": 64, "handSize": 2, "queueLengthLimit": 3}});
    let limited = json!({"nominalConcurrencyShares": 3, "borrowingLimitPercent": 0, "limitResponse": response});
    let level = json!({"metadata": {"name": "small"}, "spec": {"type": "Limited", "limited": limited}});
    let level = create(client, &format!("{FLOW_CONTROL}/prioritylevelconfigurations"), level).await;
    let rule = json!({
        "subjects": [{"kind": "Group", "group": {"name": "tenants"}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}],
    });
    let spec = json!({"priorityLevelConfiguration": {"name": "small"}, "distinguisherMethod": {"type": "ByUser"}, "rules": [rule]});
    let schema = create(
        client,
        &format!("{FLOW_CONTROL}/flowschemas"),
        json!({"metadata": {"name": "tenants"}, "spec": spec}),
    )
    .await;
    let await_schema = async |uid: &Value| {
        let applied =
            async { while *uid != header(&get_as(client, "quiet", MAPS).await, "x-kubernetes-pf-flowschema-uid") {} };
        tokio::time::timeout(TIMEOUT, applied)
            .await
            .expect("the change applies");
    };
    await_schema(&schema["metadata"]["uid"]).await;

    let flood = |count: usize| {
        let (client, path) = (client.clone(), format!("{MAPS}?timeout=60s"));
        AbortOnDropHandle::new(tokio::spawn(async move {
            let write = |_| send_as(&client, Some(("noisy", "tenants")), "POST", &path, config_map("stuck"));
            futures::future::join_all((0..count).map(write)).await
        }))
    };
    let executing = flood(6);
    await_metric(client, "current_executing_seats", "", 6).await;
    let timed_out = get_as(client, "noisy", &format!("{MAPS}?timeout=40ms")).await;
    assert_eq!(timed_out.status(), 429);
    await_metric(client, "rejected_requests_total", ",reason=\"time-out\"", 1).await;
    let queued = flood(6);
    await_metric(client, "current_inqueue_requests", "", 6).await;
    let refused = get_as(client, "noisy", MAPS).await;
    assert_eq!((refused.status().as_u16(), header(&refused, "retry-after")), (429, "1"));
    assert_eq!(
        level["metadata"]["uid"],
        header(&refused, "x-kubernetes-pf-prioritylevel-uid")
    );
    await_metric(client, "rejected_requests_total", ",reason=\"queue-full\"", 1).await;
    let requests = page(client, "/debug/api_priority_and_fairness/dump_requests").await;
    assert_eq!(requests.matches("noisy").count(), 6, "{requests}");

    let (code, created) = send_as(client, Some(("quiet", "tenants")), "POST", MAPS, config_map("none")).await;
    assert_eq!(code, 201, "{created}");

    // Clients that disconnect leave their queues, and a request that still waits gets their seats.
    drop(queued);
    await_metric(client, "rejected_requests_total", ",reason=\"cancelled\"", 6).await;
    let (waited, ()) = tokio::join!(get_as(client, "noisy", MAPS), async {
        await_metric(client, "current_inqueue_requests", "", 1).await;
        drop(executing);
    });
    assert_eq!(waited.status(), 200);
    await_metric(client, "current_executing_seats", "", 0).await;
    let queues = page(client, "/debug/api_priority_and_fairness/dump_queues").await;
    assert_eq!(queues.lines().count(), 1, "{queues}");

    // Without its level, the schema is ignored. The default objects are not stored in this server, and have no UID.
    let path = format!("{FLOW_CONTROL}/prioritylevelconfigurations/small");
    assert_eq!(send(client, "DELETE", &path, json!({})).await.0, 200);
    await_schema(&json!("")).await;
    assert!(!page(client, "/metrics").await.contains("\"small\""));
    server.stop().await;
}

/// The lists need not wait for the store, so each one runs to completion and no seat is ever contended.
#[tokio::test]
async fn a_request_overtakes_another_users_flood_of_lists_on_the_same_thread() {
    const FLOOD: usize = 200;
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    allow_tenants(&client).await;
    let (sender, connection) = connect_http2(&client).await;
    let list = |user: &'static str| {
        let path = "https://localhost/apis/rbac.authorization.k8s.io/v1/clusterroles?resourceVersion=0&limit=20";
        let request = hyper::Request::get(path).header("accept", "application/yaml");
        let request = request
            .header("impersonate-user", user)
            .header("impersonate-group", "tenants");
        let response = sender
            .clone()
            .send_request(request.body(Empty::<Bytes>::new()).expect("a request"));
        async move { (user, response.await.expect("a response")) }
    };
    // After one response, the client knows how many streams it may open.
    whole(list("noisy").await.1).await.expect("a body");
    let users = std::iter::repeat_n("noisy", FLOOD).chain(["quiet"]);
    let responses: Vec<_> = users.map(list).collect::<FuturesUnordered<_>>().collect().await;
    assert!(responses.iter().all(|(_, response)| response.status() == 200));
    let position = responses
        .iter()
        .position(|(user, _)| *user == "quiet")
        .expect("a response");
    assert!(
        position < FLOOD / 2,
        "the quiet user's response came after {position} others"
    );
    drop((responses, sender, connection));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_that_a_user_does_not_read_exhaust_only_that_users_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = &Client::of(&server);
    allow_tenants(client).await;
    create(
        client,
        MAPS,
        json!({"metadata": {"name": "large"}, "data": {"a": "x".repeat(1_000_000)}}),
    )
    .await;
    let path = format!("{MAPS}/large");
    let (mut sender, connection) = connect_http2(client).await;
    // The connection's flow control window lets only the first few responses through.
    let mut unread = Vec::new();
    loop {
        let request = hyper::Request::get(format!("https://localhost{path}"));
        let request = request
            .header("impersonate-user", "noisy")
            .header("impersonate-group", "tenants");
        let response = sender
            .send_request(request.body(Empty::new()).expect("a request"))
            .await
            .expect("a response");
        if response.status() == 429 {
            break;
        }
        unread.push(response);
        assert!(unread.len() < 100, "the limit is 64 MiB");
    }
    assert!(unread.len() >= 64, "{}", unread.len());
    assert_eq!(get_as(client, "quiet", &path).await.status(), 200);
    drop((unread, sender, connection));
    let released = async { while get_as(client, "noisy", &path).await.status() == 429 {} };
    tokio::time::timeout(TIMEOUT, released)
        .await
        .expect("the memory is released");
    server.stop().await;
}

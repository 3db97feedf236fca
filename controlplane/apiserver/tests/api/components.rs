//! The server's supervised components: their routes, restarts, readiness and metrics.

use std::sync::mpsc;
use std::time::Duration;

use serde_json::{Value, json};
use trierarch_apiserver::audit::{self, Audit, Delivery, Mode, Sink, SinkError};
use trierarch_supervision::{ComponentList, ComponentStatus, PATH, State};

use crate::caller::Caller;
use crate::support::Standalone;
use crate::support::client::{Client, Who, whole};

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(30);
const CRASH_AUDIT: &str = "/components/v1/audit/crash";

async fn wait_for(server: &Standalone, name: &str, condition: impl Fn(&ComponentStatus) -> bool) {
    let components = server.handle.api().components();
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    let waiting = async {
        while !components.list().iter().any(|one| one.name == name && condition(one)) {
            ticks.tick().await;
        }
    };
    let outcome = tokio::time::timeout(TIMEOUT, waiting).await;
    assert!(outcome.is_ok(), "{name}: {:#?}", components.list());
}

/// Crashes a component each time that it runs, which makes it failing after three times.
pub(crate) async fn crash(server: &Standalone, name: &str, times: u64) {
    for restarts in 0..times {
        wait_for(server, name, |one| one.state == State::Running).await;
        assert!(server.handle.api().components().crash(name));
        wait_for(server, name, |one| one.restarts > restarts).await;
    }
}

async fn text(server: &Standalone, who: Who, path: &str) -> (u16, String) {
    let client = Client::of(server);
    let response = client
        .send(who, "GET", path, &[], bytes::Bytes::new())
        .await
        .expect("a response");
    let code = response.status().as_u16();
    let body = whole(response).await.expect("a body");
    (code, String::from_utf8_lossy(&body).into_owned())
}

/// Returns a user who has one verb on all non-resource URLs.
async fn user_with(admin: &Caller, verb: &str) -> Caller {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let role = json!({"metadata": {"name": verb}, "rules": [{"verbs": [verb], "nonResourceURLs": ["*"]}]});
    let binding = json!({
        "metadata": {"name": verb},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": verb},
        "subjects": [{"kind": "User", "name": verb}],
    });
    admin.create(&format!("{RBAC}/clusterroles"), role).await;
    admin.create(&format!("{RBAC}/clusterrolebindings"), binding).await;
    admin.clone().with("impersonate-user", verb)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_needs_experiments_and_their_verb() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let admin = Caller::admin(&server);
    let switch = dir.path().join("experiments");
    server.handle.api().follow_experiments_file(switch.clone());
    assert_eq!(admin.post(CRASH_AUDIT, Value::Null).await.0, 403);
    assert_eq!(text(&server, Who::Anonymous, PATH).await.0, 403);

    std::fs::write(&switch, "").expect("written");
    for (verb, list, crash) in [("get", 200, 403), ("post", 403, 403), ("experiment", 403, 202)] {
        let user = Box::pin(user_with(&admin, verb)).await;
        assert_eq!(user.get(PATH).await.0, list, "{verb}");
        assert_eq!(user.post(CRASH_AUDIT, Value::Null).await.0, crash, "{verb}");
    }
    assert_eq!(admin.get(CRASH_AUDIT).await.0, 404);
    assert_eq!(admin.post("/components/v1/none/crash", Value::Null).await.0, 404);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn components_return_after_a_crash_unless_they_are_vital() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let list: ComponentList = serde_json::from_str(&text(&server, Who::Admin, PATH).await.1).expect("a list");
    for component in list.components.iter().filter(|one| one.parent.is_some() && !one.vital) {
        crash(&server, &component.name, 1).await;
        wait_for(&server, &component.name, |one| one.state == State::Running).await;
    }

    let has_worked_since = |one: &ComponentStatus| one.last_success > one.last_error.as_ref().map(|error| error.time);
    for name in ["fairness-config", "staleness-monitor", "api-housekeeping"] {
        wait_for(&server, name, has_worked_since).await;
    }

    crash(&server, "api-server", 1).await;
    assert_eq!(server.handle.api().components().fatal().await.name, "api-server");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_component_that_serving_needs_makes_the_server_unready() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;

    crash(&server, "fairness-config", 3).await;
    let (code, body) = text(&server, Who::Anonymous, "/readyz?verbose").await;
    assert_eq!(code, 200);
    assert!(body.contains("warn: component fairness-config is Failing\n"), "{body}");
    let (_, metrics) = text(&server, Who::Admin, "/metrics").await;
    assert!(metrics.contains(r#"trierarch_component_healthy{component="fairness-config"} 0"#));

    crash(&server, "staleness-monitor", 3).await;
    let (code, body) = text(&server, Who::Anonymous, "/readyz").await;
    assert_eq!(code, 503);
    assert!(body.contains("[-]components failed: component staleness-monitor is Failing\n"));
    assert_eq!(text(&server, Who::Anonymous, "/livez").await.0, 200);
    server.stop().await;
}

/// Passes events to the test, and panics when its thread becomes idle.
struct FragileSink(mpsc::Sender<String>);

impl Sink for FragileSink {
    fn write(&mut self, events: &[Vec<u8>]) -> Result<(), SinkError> {
        Ok(self.0.send(String::from_utf8(events.concat())?)?)
    }

    fn release(&mut self) {
        panic!("a planned panic of the sink");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_of_the_audit_thread_is_reported_and_auditing_continues() {
    let dir = tempfile::tempdir().expect("a directory");
    let (sender, events) = mpsc::channel();
    let sink: Box<dyn Sink> = Box::new(FragileSink(sender));
    let delivery = Delivery {
        mode: Mode::Blocking,
        ..Delivery::default()
    };
    let audit = Audit::new(audit::Config {
        webhook: Some((sink, delivery)),
        ..audit::Config::default()
    });
    let server = Box::pin(Standalone::start_with(
        dir.path(),
        0,
        |settings| settings.audit = audit,
        None,
    ))
    .await;
    let admin = Caller::admin(&server);

    admin.get("/api/v1/secrets").await;
    wait_for(&server, "audit", |one| one.restarts > 0).await;

    admin.post(CRASH_AUDIT, Value::Null).await;
    server.stop().await;
    assert!(events.try_iter().any(|event| event.contains(r#""verb":"experiment""#)));
}

//! The audit events of real requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix_web::{HttpResponse, web};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use trierarch_apiserver::audit::{Audit, Config, Delivery, Mode, Policy, Sink, SinkError};
use trierarch_apiserver::config::Extra;

use super::{Caller, MAPS, config_map};
use crate::support::Standalone;
use crate::support::client::whole;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const JSON: (&str, &str) = ("content-type", "application/json");

struct ChannelSink(mpsc::UnboundedSender<Value>, Arc<AtomicBool>);

impl Sink for ChannelSink {
    fn write(&mut self, events: &[Vec<u8>]) -> Result<(), SinkError> {
        if self.1.load(Ordering::SeqCst) {
            return Err("the sink is broken".into());
        }
        for event in events {
            self.0.send(serde_json::from_slice(event)?)?;
        }
        Ok(())
    }

    fn release(&mut self) {}
}

struct Audited {
    server: Standalone,
    admin: Caller,
    events: mpsc::UnboundedReceiver<Value>,
    is_broken: Arc<AtomicBool>,
    _dir: tempfile::TempDir,
}

impl Audited {
    async fn start(policy: Policy, mode: Mode) -> Self {
        let (dir, is_broken) = (tempfile::tempdir().expect("a directory"), Arc::<AtomicBool>::default());
        let (sender, events) = mpsc::unbounded_channel();
        let delivery = Delivery {
            mode,
            batch_wait: Duration::ZERO,
            ..Delivery::default()
        };
        let audit = Audit::new(Config {
            policy,
            log: None,
            webhook: Some((Box::new(ChannelSink(sender, Arc::clone(&is_broken))), delivery)),
        });
        let extra: Extra = Arc::new(|routes, _| {
            for path in ["/raft/v1/backup", "/raft/v1/status", "/trierarch/v1/audit"] {
                routes.route(path, web::get().to(HttpResponse::Ok));
            }
        });
        let server = Standalone::start_with(dir.path(), 0, |settings| settings.audit = audit, Some(extra)).await;
        Self {
            admin: Caller::admin(&server),
            server,
            events,
            is_broken,
            _dir: dir,
        }
    }

    /// Returns the next event, after checking the values at some JSON pointers.
    async fn expect(&mut self, expected: Value) -> Value {
        let event = tokio::time::timeout(Duration::from_secs(60), self.events.recv()).await;
        let event = event.expect("an event").expect("an open sink");
        for (pointer, value) in expected.as_object().expect("an object") {
            let found = event.pointer(&format!("/{pointer}")).unwrap_or(&Value::Null);
            assert_eq!(found, value, "{pointer} of {event}");
        }
        event
    }

    async fn metrics(&self) -> String {
        let body = whole(self.admin.raw("GET", "/metrics", &[], "").await).await;
        String::from_utf8_lossy(&body.expect("a body")).into_owned()
    }

    async fn stop(mut self) {
        self.server.stop().await;
        assert_eq!(self.events.try_recv().ok(), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_default_policy_records_who_did_what() {
    let mut test = Audited::start(Policy::default(), Mode::Batch).await;
    let decision = "annotations/authorization.k8s.io~1decision";
    for path in [MAPS, "/readyz", "/raft/v1/status"] {
        let response = test.admin.raw("GET", path, &[], "").await;
        assert!(!response.headers().contains_key("audit-id"), "{path}");
    }

    let secret = json!({"metadata": {"generateName": "db-"}, "stringData": {"password": "MARKER"}}).to_string();
    let headers = [
        JSON,
        ("x-forwarded-for", "192.0.2.1, nonsense"),
        ("user-agent", "test/1"),
    ];
    let response = test.admin.raw("POST", SECRETS, &headers, &secret).await;
    let id = response.headers()["audit-id"].to_str().expect("text").to_owned();
    let created: Value = serde_json::from_slice(&whole(response).await.expect("a body")).expect("JSON");
    let name = created["metadata"]["name"].as_str().expect("a name");
    test.expect(json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata", "auditID": id, "stage": "ResponseComplete",
        "requestURI": SECRETS, "verb": "create", "user/username": "admin", "impersonatedUser": null,
        "sourceIPs": ["192.0.2.1", "127.0.0.1"], "userAgent": "test/1", "requestObject": null, decision: "allow",
        "objectRef": {"resource": "secrets", "namespace": "default", "name": name, "apiVersion": "v1"},
        "responseStatus": {"metadata": {}, "code": 201},
    }))
    .await;

    let history = format!("{SECRETS}/{name}?history=true");
    test.admin.raw("GET", &history, &[], "").await;
    test.expect(json!({"requestURI": history, "verb": "get", "objectRef/name": name, "responseObject": null}))
        .await;

    // The error of an invalid patch quotes the patched object.
    let (path, patch) = (
        format!("{SECRETS}/{name}"),
        json!({"stringData": {"a": "MARKER"}, "type": 1}),
    );
    let (code, error) = test
        .admin
        .send("PATCH", &path, "application/merge-patch+json", &patch)
        .await;
    assert!(code == 422 && error.to_string().contains("MARKER"), "{error}");
    let event = test.expect(json!({"responseStatus/reason": "Invalid"})).await;
    assert!(!event.to_string().contains("MARKER"), "{event}");

    let headers = [("impersonate-user", "bob"), ("audit-id", "mine")];
    test.admin.raw("GET", &path, &headers, "").await;
    test.expect(json!({
        "auditID": "mine", "user/username": "admin", "impersonatedUser/username": "bob", decision: "forbid",
        "responseStatus/code": 403, "responseStatus/details/name": name,
    }))
    .await;

    let (anonymous, headers) = (Caller::anonymous(&test.server), [("authorization", "Bearer MARKER")]);
    anonymous
        .raw("GET", &format!("{path}?access_token=MARKER"), &headers, "")
        .await;
    let failure = json!({
        "user": {}, "stage": "ResponseStarted", "responseStatus/code": 401,
        "responseStatus/message": "Authentication failed, attempted: bearer",
    });
    assert!(!test.expect(failure).await.to_string().contains("MARKER"));

    // A stream is recorded when it starts, and again when its client leaves.
    let watch = test.admin.raw("GET", &format!("{SECRETS}?watch=1"), &[], "").await;
    let started = test.expect(json!({"verb": "watch", "stage": "ResponseStarted"})).await;
    test.admin.raw("GET", "/raft/v1/backup", &[], "").await;
    test.expect(json!({"verb": "backup", "user/username": "admin", "objectRef": null, "responseStatus/code": 200}))
        .await;
    drop(watch);
    test.expect(json!({"auditID": started["auditID"], "stage": "ResponseComplete", "responseStatus/code": 200}))
        .await;

    // The router decodes a path, so the access check and the policy must decode it too.
    for (path, verb) in [
        ("/%72aft/v1/backup", "backup"),
        ("/raft/v1/%62ackup", "backup"),
        ("/trierarch/v1/%61udit", "audit"),
    ] {
        assert_eq!(anonymous.raw("GET", path, &[], "").await.status(), 403, "{path}");
        test.expect(json!({"verb": verb, "user/username": "system:anonymous", decision: "forbid"}))
            .await;
    }

    // Unauthenticated clients cannot flood the log.
    for _ in 0..130 {
        anonymous.raw("DELETE", MAPS, &[], "").await;
    }
    test.admin.post(MAPS, config_map("last", "1")).await;
    let mut recorded = 0;
    while test.expect(json!({})).await["verb"] != "create" {
        recorded += 1;
    }
    let suppressed = format!("\ntrierarch_audit_suppressed_events_total {}\n", 130 - recorded);
    assert!(
        recorded < 130 && test.metrics().await.contains(&suppressed),
        "{recorded}"
    );
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn higher_levels_record_bodies_and_admission_adds_annotations() {
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], omitManagedFields: true, rules: [\
        {level: Request, verbs: [patch]}, {level: RequestResponse, resources: [{resources: [configmaps, secrets]}]}]}";
    let mut test = Audited::start(Policy::parse(policy).expect("a policy"), Mode::Blocking).await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["configmaps"]});
    let policy = json!({
        "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false", "message": "no"}],
        "auditAnnotations": [{"key": "seen", "valueExpression": "'met ' + object.metadata.name"}],
    });
    for (resource, spec) in [
        ("policies", policy),
        (
            "policybindings",
            json!({"policyName": "p", "validationActions": ["Audit"]}),
        ),
    ] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{resource}");
        let (code, created) = test
            .admin
            .post(&path, json!({"metadata": {"name": "p"}, "spec": spec}))
            .await;
        assert_eq!(code, 201, "{created}");
    }

    let yaml = [
        ("content-type", "application/yaml"),
        ("accept", "application/vnd.kubernetes.protobuf"),
    ];
    test.admin
        .raw("POST", MAPS, &yaml, "metadata:\n  name: one\ndata:\n  k: v\n")
        .await;
    assert_eq!(
        test.events.len(),
        1,
        "a blocking backend has the event before the client has the response"
    );
    test.expect(json!({
        "level": "RequestResponse", "requestObject/data/k": "v", "responseObject/data/k": "v",
        "responseObject/metadata/name": "one", "responseObject/metadata/managedFields": null,
    }))
    .await;

    let (path, patch) = (format!("{MAPS}/one"), json!({"data": {"k": "x".repeat(300_000)}}));
    test.admin
        .send("PATCH", &path, "application/merge-patch+json", &patch)
        .await;
    let failure = r#"[{"binding":"p","message":"no","policy":"p","validationActions":["Audit"]}]"#;
    test.expect(json!({
        "level": "Request", "requestObject": patch, "responseObject": null, "annotations/p~1seen": "met one",
        "annotations/validation.policy.admission.k8s.io~1validation_failure": failure,
    }))
    .await;

    test.admin.get(MAPS).await;
    test.expect(json!({
        "verb": "list", "responseObject/items/0/metadata/name": "one", "responseObject/items/0/metadata/managedFields": null,
    }))
    .await;

    let secret = json!({"metadata": {"name": "db"}, "stringData": {"a": "b"}});
    test.admin.post(SECRETS, secret).await;
    test.expect(json!({"level": "Metadata", "requestObject": null, "responseObject": null}))
        .await;

    // In this mode, a failing backend does not fail the request.
    test.is_broken.store(true, Ordering::SeqCst);
    assert_eq!(test.admin.post(MAPS, config_map("two", "2")).await.0, 201);
    let metrics = test.metrics().await;
    assert!(
        metrics.contains("\napiserver_audit_error_total{plugin=\"webhook\"} 1\n"),
        "{metrics}"
    );
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_strict_backend_rejects_requests_that_it_cannot_record() {
    let mut test = Audited::start(Policy::default(), Mode::BlockingStrict).await;
    test.is_broken.store(true, Ordering::SeqCst);
    assert_eq!(test.admin.post(MAPS, config_map("one", "1")).await.0, 500);
    assert_eq!(test.admin.get("/raft/v1/backup").await.0, 500);
    assert_eq!(test.admin.get(&format!("{MAPS}/one")).await.0, 404);
    assert!(
        test.metrics()
            .await
            .contains("\napiserver_audit_requests_rejected_total 2\n")
    );
    test.is_broken.store(false, Ordering::SeqCst);
    assert_eq!(test.admin.post(MAPS, config_map("one", "1")).await.0, 201);
    test.expect(json!({"stage": "RequestReceived", "responseStatus": null}))
        .await;
    test.expect(json!({"stage": "ResponseComplete", "responseStatus/code": 201}))
        .await;

    // A request is also recorded if its client leaves before the response.
    let connection = test.admin.client.connect(test.admin.identity, "http/1.1").await;
    let mut connection = connection.expect("a connection");
    let head = format!("POST {MAPS} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 100\r\n\r\n");
    tokio::io::AsyncWriteExt::write_all(&mut connection, head.as_bytes())
        .await
        .expect("sent");
    let received = test.expect(json!({"stage": "RequestReceived"})).await;
    drop(connection);
    test.expect(json!({"stage": "ResponseComplete", "auditID": received["auditID"]}))
        .await;
    test.stop().await;
}

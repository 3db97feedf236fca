//! Limits on the cost of one request: a small request is never amplified into a large result, and errors are clear.

use serde_json::{Map, Value, json};
use trierarch_api::{GroupResource, ObjectKey, object, protobuf};
use trierarch_raft::{Cause, Committed, Op, Txn, TxnId};

use crate::support::Standalone;
use crate::support::client::{Client, Who, whole};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";
const JSON: &str = "application/json";
const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";

/// A response whose body has been read.
struct ParsedResponse {
    code: u16,
    warnings: Vec<String>,
    length: usize,
    body: Value,
}

impl ParsedResponse {
    fn message(&self) -> &str {
        self.body["message"].as_str().unwrap_or_default()
    }
}

async fn send(
    client: &Client,
    method: &str,
    path: &str,
    content_type: &str,
    body: impl Into<Vec<u8>>,
) -> ParsedResponse {
    send_with(client, method, path, &[("content-type", content_type)], body).await
}

async fn send_with(
    client: &Client,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: impl Into<Vec<u8>>,
) -> ParsedResponse {
    let headers: Vec<(String, String)> = headers
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    let response = client
        .send(Who::Admin, method, path, &headers, body.into().into())
        .await
        .expect("a response");
    let text = |value: &hyper::header::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let (code, warnings) = (
        response.status().as_u16(),
        response.headers().get_all("warning").iter().map(text).collect(),
    );
    let bytes = whole(response).await.expect("a body");
    ParsedResponse {
        code,
        warnings,
        length: bytes.len(),
        body: serde_json::from_slice(&bytes).unwrap_or(Value::Null),
    }
}

async fn post(client: &Client, path: &str, body: &Value) -> ParsedResponse {
    send(client, "POST", path, JSON, body.to_string()).await
}

fn config_map(name: &str) -> Value {
    json!({"metadata": {"name": name}, "data": {"a": "x"}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_patch_cannot_create_a_large_object() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    assert_eq!(post(&client, MAPS, &config_map("c")).await.code, 201);
    let path = format!("{MAPS}/c");
    let mut operations = vec![json!({"op": "add", "path": "/data/x", "value": "0".repeat(100)})];
    operations.extend((0..30).map(|at| json!({"op": "copy", "from": "/data", "path": format!("/data/q{at}")})));
    let doubled = send(
        &client,
        "PATCH",
        &path,
        JSON_PATCH,
        Value::from(operations.clone()).to_string(),
    )
    .await;
    assert_eq!(
        (doubled.code, doubled.message()),
        (422, "the server rejected our request due to an error in our request")
    );
    let why = doubled.body["details"]["causes"][0]["message"]
        .as_str()
        .unwrap_or_default();
    assert!(
        why.starts_with("Unable to complete the copy, the accumulated size increase of copy is "),
        "{}",
        doubled.body
    );
    operations.truncate(14);
    let invalid_result = send(&client, "PATCH", &path, JSON_PATCH, Value::from(operations).to_string()).await;
    assert_eq!(
        invalid_result.code, 422,
        "the result is within the limit but is not a valid ConfigMap"
    );
    assert!(invalid_result.length < 100_000, "{} bytes", invalid_result.length);
    let many = Value::from(vec![json!({"op": "test", "path": "/data/a", "value": "x"}); 10_001]);
    let refused = send(&client, "PATCH", &path, JSON_PATCH, many.to_string()).await;
    assert_eq!(
        (refused.code, refused.body["reason"].as_str()),
        (413, Some("RequestEntityTooLarge")),
        "{}",
        refused.body
    );
    let fine = json!([{"op": "copy", "from": "/data/a", "path": "/data/b"}]);
    let copied = send(&client, "PATCH", &path, JSON_PATCH, fine.to_string()).await;
    assert_eq!((copied.code, &copied.body["data"]), (200, &json!({"a": "x", "b": "x"})));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excessive_nesting_is_rejected_in_every_format() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    assert_eq!(post(&client, MAPS, &config_map("c")).await.code, 201);
    let nested = format!("{}{}", "[".repeat(1_000_000), "]".repeat(1_000_000));
    let (path, applied) = (format!("{MAPS}/c"), format!("{MAPS}/c?fieldManager=m"));
    for (method, path, content_type, body) in [
        ("POST", MAPS, JSON, format!(r#"{{"data":{nested}}}"#)),
        ("POST", MAPS, "application/yaml", format!("data: {nested}")),
        ("POST", MAPS, "application/yaml", "- ".repeat(1_000_000)),
        ("PATCH", &path, MERGE_PATCH, format!(r#"{{"data":{nested}}}"#)),
        (
            "PATCH",
            &path,
            "application/strategic-merge-patch+json",
            format!(r#"{{"data":{nested}}}"#),
        ),
        (
            "PATCH",
            &path,
            JSON_PATCH,
            format!(r#"[{{"op":"add","path":"/data/b","value":{nested}}}]"#),
        ),
        (
            "PATCH",
            &applied,
            "application/apply-patch+yaml",
            format!("data: {nested}"),
        ),
        ("DELETE", &path, JSON, nested.clone()),
    ] {
        let refused = send(&client, method, path, content_type, body).await;
        assert_eq!(refused.code, 400, "{method} {content_type}: {}", refused.body);
        assert!(
            refused.message().contains("exceeded max depth of 120") && refused.length < 1000,
            "{method} {content_type}: {}",
            refused.body
        );
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn yaml_alias_and_rbac_rule_expansion_are_limited() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    let mut billion_laughs = "metadata: {name: laughs}\na0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..12 {
        billion_laughs.push_str(&format!(
            "a{level}: &a{level} [{}]\n",
            vec![format!("*a{}", level - 1); 9].join(", ")
        ));
    }
    let refused = send(&client, "POST", MAPS, "application/yaml", billion_laughs).await;
    assert_eq!(refused.code, 400);
    assert!(
        refused.message().contains("yaml: document contains excessive aliasing"),
        "{}",
        refused.message()
    );

    // A user who may only create roles sends four lists that expand to 160,000 rules.
    let create = json!([{"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles"], "verbs": ["create"]}]);
    let (rbac, reference) = (
        "/apis/rbac.authorization.k8s.io/v1",
        json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "author"}),
    );
    assert_eq!(
        post(
            &client,
            &format!("{rbac}/clusterroles"),
            &json!({"metadata": {"name": "author"}, "rules": create})
        )
        .await
        .code,
        201
    );
    let binding =
        json!({"metadata": {"name": "author"}, "roleRef": reference, "subjects": [{"kind": "User", "name": "ann"}]});
    assert_eq!(
        post(&client, &format!("{rbac}/clusterrolebindings"), &binding)
            .await
            .code,
        201
    );
    let words: Vec<String> = (0..20).map(|number| format!("w{number}")).collect();
    let rules = json!([{"apiGroups": words, "resources": words, "resourceNames": words, "verbs": words}]);
    let role = json!({"metadata": {"name": "wide"}, "rules": rules}).to_string();
    let headers = [("content-type", JSON), ("impersonate-user", "ann")];
    let refused = send_with(
        &client,
        "POST",
        &format!("{rbac}/namespaces/default/roles"),
        &headers,
        role,
    )
    .await;
    assert_eq!(refused.code, 403, "{}", refused.message());
    assert!(
        refused
            .message()
            .contains("is attempting to grant RBAC permissions not currently held"),
        "{}",
        refused.message()
    );
    assert!(refused.length < 10_000, "{} bytes", refused.length);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_legitimate_requests_are_accepted() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    // One MiB of text, the maximum size of a ConfigMap, in every format.
    let text = "line of text: {with} [signs] & \"quotes\"\n".repeat((1 << 20) / 43 - 1);
    let whole =
        |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": text}});
    assert_eq!(post(&client, MAPS, &whole("json")).await.code, 201);
    let block = format!(
        "metadata:\n  name: yaml\ndata:\n  a: |\n    {}",
        text.trim_end().replace('\n', "\n    ")
    );
    let created = send(&client, "POST", MAPS, "application/yaml", block + "\n").await;
    assert_eq!(
        (created.code, created.body["data"]["a"] == text.as_str()),
        (201, true),
        "{}",
        created.message()
    );
    let sent = protobuf::to_bytes(&whole("protobuf")).expect("a known kind");
    assert_eq!(send(&client, "POST", MAPS, protobuf::MEDIA_TYPE, sent).await.code, 201);
    let applied = send(
        &client,
        "PATCH",
        &format!("{MAPS}/json?fieldManager=m"),
        "application/apply-patch+yaml",
        whole("json").to_string(),
    )
    .await;
    assert_eq!(applied.code, 200, "{}", applied.message());
    let merged = json!({"data": {"a": text.replace("text", "TEXT")}}).to_string();
    assert_eq!(
        send(&client, "PATCH", &format!("{MAPS}/json"), MERGE_PATCH, merged)
            .await
            .code,
        200
    );
    // A role with thousands of rules.
    let rule =
        |at: usize| json!({"apiGroups": [format!("g{at}.example")], "resources": ["things"], "verbs": ["get", "list"]});
    let role = json!({"metadata": {"name": "many"}, "rules": (0..10_000).map(rule).collect::<Vec<_>>()});
    assert_eq!(
        post(&client, "/apis/rbac.authorization.k8s.io/v1/clusterroles", &role)
            .await
            .code,
        201
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_is_warned_of_some_of_many_unknown_fields() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    let with_unknown = |name: &str, count: usize| {
        let mut object: Map<String, Value> = (0..count).map(|at| (format!("u{at:05}"), json!(at))).collect();
        object.insert("metadata".to_owned(), json!({ "name": name }));
        Value::Object(object)
    };
    let warned = post(&client, MAPS, &with_unknown("warned", 20_000)).await;
    assert_eq!((warned.code, warned.warnings.len()), (201, 64));
    assert_eq!(warned.warnings[0], r#"299 - "unknown field \"u00000\"""#);
    let ignored = post(
        &client,
        &format!("{MAPS}?fieldValidation=Ignore"),
        &with_unknown("ignored", 20_000),
    )
    .await;
    assert_eq!((ignored.code, ignored.warnings.len()), (201, 0));
    let strict = post(
        &client,
        &format!("{MAPS}?fieldValidation=Strict"),
        &with_unknown("strict", 20_000),
    )
    .await;
    assert_eq!(
        (strict.code, strict.message().matches("unknown field").count()),
        (400, 100)
    );
    // Neither a long field name nor a non-ASCII one breaks the response headers.
    let body = json!({"metadata": {"name": "long"}, "größe": 1, ("x".repeat(100_000)): 2});
    let long = post(&client, MAPS, &body).await;
    assert_eq!((long.code, long.warnings.len()), (201, 2), "{:?}", long.warnings);
    assert!(long.warnings.iter().all(|text| text.len() < 300), "{:?}", long.warnings);
    assert_eq!(long.warnings[0], r#"299 - "unknown field \"größe\"""#);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_responses_are_bounded_in_size() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    let labels: Map<String, Value> = (0..100_000).map(|at| (format!("-{at}"), json!("-"))).collect();
    let refused = post(
        &client,
        MAPS,
        &json!({"metadata": {"name": "labels", "labels": labels}}),
    )
    .await;
    assert_eq!(
        (refused.code, refused.body["details"]["causes"].as_array().map(Vec::len)),
        (422, Some(1000))
    );
    assert!(refused.length < 2 << 20, "{} bytes", refused.length);
    // Each owner's error would contain the list of all owners.
    let owner = |at: usize| json!({"apiVersion": "v1", "kind": "Pod", "name": format!("p{at}"), "uid": "u", "controller": true});
    let owners: Value = (0..20_000).map(owner).collect();
    let refused = post(
        &client,
        MAPS,
        &json!({"metadata": {"name": "owners", "ownerReferences": owners}}),
    )
    .await;
    assert_eq!(refused.code, 422);
    assert!(refused.length < 6 << 20, "{} bytes", refused.length);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_cell_counts_the_omitted_entries() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    let addresses: Value = (0..10_000)
        .map(|at| json!({"ip": format!("10.1.{}.{}", at / 200, at % 200 + 1)}))
        .collect();
    let ports: Value = (1..=10_000)
        .map(|port| json!({"name": format!("p{port}"), "port": port}))
        .collect();
    let created = post(
        &client,
        ENDPOINTS,
        &json!({"metadata": {"name": "wide"}, "subsets": [{"addresses": addresses, "ports": ports}]}),
    )
    .await;
    assert_eq!(created.code, 201, "{}", created.message());
    let headers = [(
        "accept".to_owned(),
        "application/json;as=Table;v=v1;g=meta.k8s.io".to_owned(),
    )];
    let path = format!("{ENDPOINTS}/wide");
    let response = client
        .send(Who::Admin, "GET", &path, &headers, bytes::Bytes::new())
        .await
        .expect("a response");
    let table: Value = serde_json::from_slice(&whole(response).await.expect("a body")).expect("JSON");
    assert_eq!(
        table["rows"][0]["cells"][1],
        "10.1.0.1:1,10.1.0.2:1,10.1.0.3:1 + 99999997 more..."
    );
    server.stop().await;
}

/// Returns an Endpoints object of roughly `length_bytes` bytes.
fn endpoints(name: &str, length_bytes: usize) -> Value {
    let address = |at: usize| json!({"ip": format!("10.1.{}.{}", at / 200, at % 200 + 1), "nodeName": "n".repeat(200)});
    let addresses: Value = (0..length_bytes / 240).map(address).collect();
    json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": name, "namespace": "default"}, "subsets": [{ "addresses": addresses }]})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn object_size_is_limited_and_oversized_stored_objects_can_shrink() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Client::of(&server);
    let created = post(&client, ENDPOINTS, &endpoints("grows", 2 << 20)).await;
    assert_eq!(created.code, 201, "{}", created.message());
    let path = format!("{ENDPOINTS}/grows");
    let more = json!([{"op": "copy", "from": "/subsets/0", "path": "/subsets/-"}]).to_string();
    let refused = send(&client, "PATCH", &path, JSON_PATCH, more).await;
    assert_eq!(
        (refused.code, refused.body["reason"].as_str()),
        (413, Some("RequestEntityTooLarge")),
        "{}",
        refused.message()
    );
    assert!(
        refused.message().contains("the limit is 3145728"),
        "{}",
        refused.message()
    );

    // `managedFields` are dropped before an object is rejected.
    let data: Map<String, Value> = (0..150_000).map(|at| (format!("k{at:06}"), json!(""))).collect();
    let many = post(&client, MAPS, &json!({"metadata": {"name": "many"}, "data": data})).await;
    assert_eq!(
        (many.code, many.body["metadata"]["managedFields"].is_null()),
        (201, true),
        "{}",
        many.message()
    );

    // An object that was stored before the limit existed.
    let mut old = endpoints("old", 7 << 19);
    old["metadata"]["uid"] = json!("an-old-uid");
    old["metadata"]["creationTimestamp"] = json!("2026-01-02T03:04:05Z");
    old["metadata"]["finalizers"] = json!(["a.example/b"]);
    let (value, split) = object::encode(&old);
    assert!(value.len() > 3 << 20);
    let key = ObjectKey::new(GroupResource::new("", "endpoints"), "default", "old").to_bytes();
    let op = Op::Put {
        key,
        value,
        split,
        terms: Vec::new(),
    };
    let txn = Txn {
        id: TxnId::random(),
        guards: Vec::new(),
        ops: vec![op],
        cause: Cause::default(),
    };
    let stored = server
        .handle
        .api()
        .store()
        .txn(txn, std::time::Duration::from_secs(10))
        .await;
    assert!(matches!(stored, Ok(Committed::At(_))), "{stored:?}");
    let path = format!("{ENDPOINTS}/old");
    assert!(send(&client, "GET", &path, JSON, "").await.length > 3 << 20);
    let grown = json!({"metadata": {"annotations": {"a": "x".repeat(1000)}}}).to_string();
    assert_eq!(send(&client, "PATCH", &path, MERGE_PATCH, grown).await.code, 413);
    let deleted = send(&client, "DELETE", &path, JSON, "").await;
    assert_eq!(
        (deleted.code, deleted.body["metadata"]["deletionTimestamp"].is_string()),
        (200, true),
        "{}",
        deleted.message()
    );
    let shrunk = json!([{"op": "remove", "path": "/subsets/0/addresses/0"}]).to_string();
    assert_eq!(send(&client, "PATCH", &path, JSON_PATCH, shrunk).await.code, 200);
    let remove_finalizers = json!({"metadata": {"finalizers": null}}).to_string();
    assert_eq!(
        send(&client, "PATCH", &path, MERGE_PATCH, remove_finalizers).await.code,
        200
    );
    assert_eq!(send(&client, "GET", &path, JSON, "").await.code, 404);
    server.stop().await;
}

//! Behaviour over the wire: a real server on port 0, a one-member store in a temporary directory, a plain HTTP client
//! with a certificate.

mod auditing;
mod deleting;
mod updating;

use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use crate::support::Standalone;
use crate::support::client::{Client, Response, Who, whole};

struct Caller {
    client: Client,
    identity: Who,
}

impl Caller {
    fn admin(server: &Standalone) -> Self {
        Self {
            client: Client::of(server),
            identity: Who::Admin,
        }
    }

    fn anonymous(server: &Standalone) -> Self {
        Self {
            client: Client::of(server),
            identity: Who::Anonymous,
        }
    }

    async fn raw(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let headers: Vec<(String, String)> = headers
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        self.client
            .send(
                self.identity,
                method,
                path,
                &headers,
                bytes::Bytes::from(body.to_owned()),
            )
            .await
            .expect("a response")
    }

    async fn send(&self, method: &str, path: &str, content_type: &str, body: &Value) -> (u16, Value) {
        let text = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let response = self.raw(method, path, &[("content-type", content_type)], &text).await;
        let code = response.status().as_u16();
        (
            code,
            serde_json::from_slice(&whole(response).await.expect("a body")).unwrap_or(Value::Null),
        )
    }

    async fn get(&self, path: &str) -> (u16, Value) {
        self.send("GET", path, "application/json", &Value::Null).await
    }

    async fn post(&self, path: &str, body: Value) -> (u16, Value) {
        self.send("POST", path, "application/json", &body).await
    }
}

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn config_map(name: &str, data: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "labels": {"a": data}}, "data": {"k": data}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_are_created_updated_listed_watched_and_deleted() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Caller::admin(&server);

    // Create, including requests that must fail.
    let (code, created) = client.post(MAPS, config_map("one", "1")).await;
    assert_eq!(code, 201, "{created}");
    assert!(
        created["metadata"]["uid"].is_string() && created["metadata"]["resourceVersion"].is_string(),
        "{created}"
    );
    duplicates_and_dry_runs_store_nothing(&client).await;

    // Update and conflict.
    let mut stale = created.clone();
    let (code, patched) = client
        .send(
            "PATCH",
            &format!("{MAPS}/one"),
            "application/merge-patch+json",
            &json!({"data": {"k": "2"}}),
        )
        .await;
    assert_eq!((code, patched["data"]["k"].as_str()), (200, Some("2")));
    stale["data"]["k"] = json!("3");
    let (code, conflict) = client
        .send("PUT", &format!("{MAPS}/one"), "application/json", &stale)
        .await;
    assert_eq!(
        (code, conflict["reason"].as_str()),
        (409, Some("Conflict")),
        "{conflict}"
    );

    // All pages come from the same revision.
    client.post(MAPS, config_map("two", "2")).await;
    client.post(MAPS, config_map("zzz", "3")).await;
    let (_, first) = client.get(&format!("{MAPS}?limit=2")).await;
    assert_eq!(first["items"].as_array().map(Vec::len), Some(2), "{first}");
    client
        .send("DELETE", &format!("{MAPS}/zzz"), "application/json", &Value::Null)
        .await;
    let token = first["metadata"]["continue"].as_str().expect("more");
    let (_, second) = client.get(&format!("{MAPS}?limit=2&continue={token}")).await;
    assert_eq!(
        second["metadata"]["resourceVersion"],
        first["metadata"]["resourceVersion"]
    );
    assert_eq!(
        second["items"][0]["metadata"]["name"], "zzz",
        "the second page is read at the first page's revision: {second}"
    );

    // An expired continue token gets 410 and a new token that resumes at the current revision.
    let token = trierarch_apiserver::handlers::list::Continue::decode(token).expect("a token");
    let mut expired_token = token.clone();
    expired_token.since = token.since.map(|since| since - 301);
    let (code, expired) = client
        .get(&format!("{MAPS}?limit=2&continue={}", expired_token.encode()))
        .await;
    assert_eq!((code, expired["reason"].as_str()), (410, Some("Expired")), "{expired}");
    client.post(MAPS, config_map("yyy", "4")).await;
    let (_, rest) = client
        .get(&format!(
            "{MAPS}?continue={}",
            expired["metadata"]["continue"].as_str().expect("a new token")
        ))
        .await;
    assert_eq!(
        (
            rest["items"].as_array().map(Vec::len),
            &rest["items"][0]["metadata"]["name"]
        ),
        (Some(1), &json!("yyy")),
        "{rest}"
    );

    documents_are_cached_by_url(&client).await;

    // Selectors.
    let (_, selected) = client.get(&format!("{MAPS}?labelSelector=a%3D2")).await;
    assert_eq!(selected["items"].as_array().map(Vec::len), Some(1), "{selected}");

    // A watch reports the changes since the given revision.
    let version = first["metadata"]["resourceVersion"].as_str().expect("a version");
    let path = format!("{MAPS}?watch=1&timeoutSeconds=1&resourceVersion={version}");
    let response = client.raw("GET", &path, &[], "").await;
    let bytes = whole(response).await.expect("events");
    let first_line = bytes.split(|byte| *byte == b'\n').next().expect("a line");
    let event: Value = serde_json::from_slice(first_line).expect("an event");
    assert_eq!(
        (event["type"].as_str(), event["object"]["metadata"]["name"].as_str()),
        (Some("DELETED"), Some("zzz"))
    );

    finalizers_delay_removal(&client).await;
    server.stop().await;
}

/// Sends the create requests that must not store an object. The ConfigMap `one` exists already.
async fn duplicates_and_dry_runs_store_nothing(client: &Caller) {
    let (code, duplicate) = client.post(MAPS, config_map("one", "1")).await;
    assert_eq!(
        (code, duplicate["message"].as_str()),
        (409, Some("configmaps \"one\" already exists"))
    );
    let (code, missing) = client
        .post("/api/v1/namespaces/nowhere/configmaps", config_map("one", "1"))
        .await;
    assert_eq!(
        (code, missing["message"].as_str()),
        (404, Some("namespaces \"nowhere\" not found"))
    );
    let (code, _) = client.post(&format!("{MAPS}?dryRun=All"), config_map("dry", "1")).await;
    assert_eq!(code, 201);
    assert_eq!(
        client.get(&format!("{MAPS}/dry")).await.0,
        404,
        "a dry run stores nothing"
    );
}

/// A document is cached permanently only under the URL that the index lists.
async fn documents_are_cached_by_url(client: &Caller) {
    let (_, index) = client.get("/openapi/v3").await;
    let address = index["paths"]["apis/coordination.k8s.io/v1"]["serverRelativeURL"]
        .as_str()
        .expect("an address");
    let (cacheable, other) = (
        client.raw("GET", address, &[], "").await,
        client.raw("GET", &format!("{address}0"), &[], "").await,
    );
    assert!(
        cacheable.headers()["cache-control"] == "public, immutable"
            && cacheable.headers()["expires"].as_bytes().ends_with(b" GMT")
    );
    assert!(other.headers()["cache-control"] == "no-cache, private" && !other.headers().contains_key("expires"));
}

async fn finalizers_delay_removal(client: &Caller) {
    let held = json!({"metadata": {"name": "held", "finalizers": ["example.com/x"]}});
    client.post(MAPS, held).await;
    let (code, pending) = client
        .send("DELETE", &format!("{MAPS}/held"), "application/json", &Value::Null)
        .await;
    assert_eq!(code, 200);
    assert!(pending["metadata"]["deletionTimestamp"].is_string(), "{pending}");
    client
        .send(
            "PATCH",
            &format!("{MAPS}/held"),
            "application/merge-patch+json",
            &json!({"metadata": {"finalizers": null}}),
        )
        .await;
    assert_eq!(client.get(&format!("{MAPS}/held")).await.0, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_several_concurrent_applies_creates_and_the_others_update() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Caller::admin(&server);
    for round in 0..10 {
        let name = format!("raced-{round}");
        let applies = (0..8).map(async |writer| {
            let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {format!("k{writer}"): ""}});
            client.send("PATCH", &format!("{MAPS}/{name}?fieldManager=m{writer}"), "application/apply-patch+yaml", &config).await.0
        });
        let mut codes = futures::future::join_all(applies).await;
        codes.sort_unstable();
        assert_eq!(codes, [200, 200, 200, 200, 200, 200, 200, 201]);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_apply_is_rejected_if_its_name_differs_from_the_path() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Caller::admin(&server);
    assert_eq!(client.post(MAPS, config_map("taken", "1")).await.0, 201);
    for name in ["taken", "free"] {
        let (code, status) = client
            .send(
                "PATCH",
                &format!("{MAPS}/y?fieldManager=m"),
                "application/apply-patch+yaml",
                &config_map(name, "2"),
            )
            .await;
        let why = format!("the name of the object ({name}) does not match the name on the URL (y)");
        assert_eq!((code, status["message"].as_str()), (400, Some(why.as_str())));
    }
    assert_eq!(client.get(&format!("{MAPS}/free")).await.0, 404);
    server.stop().await;
}

/// Lists larger than 128 KiB are encoded in chunks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_list_is_the_same_in_every_format() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Caller::admin(&server);
    for number in 0..40 {
        let mut object = config_map(&format!("long-{number:02}"), "1");
        object["metadata"]["annotations"] = json!({"a": "\"é".repeat(2000)});
        assert_eq!(client.post(MAPS, object).await.0, 201);
    }
    let read = async |query: &str, accept: &str| {
        whole(
            client
                .raw("GET", &format!("{MAPS}{query}"), &[("accept", accept)], "")
                .await,
        )
        .await
        .unwrap()
    };
    let parsed = async |query: &str, accept: &str| serde_json::from_slice::<Value>(&read(query, accept).await).unwrap();
    let names = |list: &Value| {
        list["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["metadata"].clone())
            .collect::<Vec<_>>()
    };
    let plain = parsed("", "application/json").await;
    assert_eq!(names(&plain).len(), 40);
    // The second request is served from what the first one cached.
    for _ in 0..2 {
        assert_eq!(
            names(&trierarch_api::protobuf::to_json(&read("", "application/vnd.kubernetes.protobuf").await).unwrap()),
            names(&plain)
        );
    }
    for form in ["Table", "PartialObjectMetadataList"] {
        let accept = format!("application/json;as={form};v=v1;g=meta.k8s.io");
        // A pretty-printed list is encoded all at once, from a single value.
        let (mut chunked, mut at_once) = (parsed("", &accept).await, parsed("?pretty=true", &accept).await);
        for list in [&mut chunked, &mut at_once] {
            // Ignore the age column.
            list.get_mut("rows")
                .and_then(Value::as_array_mut)
                .into_iter()
                .flatten()
                .for_each(|row| row["cells"][2] = Value::Null);
        }
        assert_eq!(chunked, at_once, "{form}");
    }
    server.stop().await;
}

/// Uses more concurrent writers than a reasonable fixed number of retries could outlast.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_without_a_resource_version_never_conflict() {
    const WRITERS: usize = 16;
    const WRITES: usize = 6;
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Caller::admin(&server);
    assert_eq!(client.post(MAPS, config_map("one", "0")).await.0, 201);
    let path = format!("{MAPS}/one");
    let writers = (0..WRITERS).map(async |writer| {
        let client = Caller::admin(&server);
        for write in 0..WRITES {
            let data = format!("{writer}-{write}");
            let (code, response) = if writer % 2 == 0 {
                client
                    .send("PUT", &path, "application/json", &config_map("one", &data))
                    .await
            } else {
                let patch = json!({"metadata": {"annotations": {(data.as_str()): "there"}}});
                client
                    .send("PATCH", &path, "application/merge-patch+json", &patch)
                    .await
            };
            assert_eq!(code, 200, "{response}");
        }
    });
    futures::future::join_all(writers).await;
    // A write with a stale resource version gets a conflict.
    let mut old = config_map("one", "late");
    old["metadata"]["resourceVersion"] = "1".into();
    let (code, response) = client.send("PUT", &path, "application/json", &old).await;
    assert_eq!(
        (code, response["reason"].as_str()),
        (409, Some("Conflict")),
        "{response}"
    );
    let (code, _) = client.send("DELETE", &path, "application/json", &Value::Null).await;
    assert_eq!((code, client.get(&path).await.0), (200, 404));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_watcher_misses_no_events() {
    // More changes than are buffered for a watcher that lags slightly.
    const CHANGES: usize = 40;
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Caller::admin(&server);
    let object =
        |change: usize| json!({"metadata": {"name": "large"}, "data": {"k": format!("{change:08}").repeat(125_000)}});
    assert_eq!(client.post(MAPS, object(0)).await.0, 201);
    let watch = client.raw("GET", &format!("{MAPS}?watch=1"), &[], "").await;
    for change in 1..CHANGES {
        assert_eq!(
            client
                .send("PUT", &format!("{MAPS}/large"), "application/json", &object(change))
                .await
                .0,
            200
        );
    }
    let (mut body, mut received, mut newlines) = (watch.into_body(), Vec::new(), 0);
    let reads = async {
        while newlines < CHANGES {
            let chunk = body
                .frame()
                .await
                .expect("the watch stays open")
                .expect("readable")
                .into_data()
                .expect("bytes");
            newlines += chunk.iter().filter(|byte| **byte == b'\n').count();
            received.extend_from_slice(&chunk);
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), reads)
        .await
        .expect("in time");
    let changes = received.split(|byte| *byte == b'\n').take(CHANGES).map(|line| {
        let event: Value = serde_json::from_slice(line).expect("JSON");
        event["object"]["data"]["k"]
            .as_str()
            .and_then(|text| text[..8].parse::<usize>().ok())
            .expect("a change")
    });
    assert_eq!(changes.collect::<Vec<_>>(), (0..CHANGES).collect::<Vec<_>>());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_authenticated_and_authorized() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (admin, anonymous) = (Caller::admin(&server), Caller::anonymous(&server));
    assert_eq!(anonymous.get("/version").await.0, 200);
    let (code, refused) = anonymous.get("/api/v1/namespaces/default/pods").await;
    let expected = r#"pods is forbidden: User "system:anonymous" cannot list resource "pods" in API group "" in the namespace "default""#;
    assert_eq!((code, refused["message"].as_str()), (403, Some(expected)));
    let response = anonymous
        .raw("GET", "/api/v1/pods", &[("authorization", "Bearer nonsense")], "")
        .await;
    assert_eq!(response.status(), 401);

    // A service account token authenticates as a user, and RBAC decides its access.
    let (code, token) = admin
        .post(
            "/api/v1/namespaces/default/serviceaccounts/default/token",
            json!({"spec": {}}),
        )
        .await;
    assert_eq!(code, 201, "{token}");
    let bearer = format!("Bearer {}", token["status"]["token"].as_str().expect("a token"));
    let with_token = |path: &'static str| {
        anonymous.raw(
            "GET",
            path,
            Box::leak(Box::new([("authorization", &*String::leak(bearer.clone()))])),
            "",
        )
    };
    assert_eq!(with_token(MAPS).await.status(), 403);
    let binding = json!({
        "metadata": {"name": "v"}, "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": "default"}],
    });
    let (code, created) = admin
        .post(
            "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings",
            binding,
        )
        .await;
    assert_eq!(code, 201, "{created}");
    assert_eq!(with_token(MAPS).await.status(), 200);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_untrusted_client_certificate_gets_401() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    for (certificate, key) in [&server.expired, &server.forged, &server.two_names] {
        let client = Client::of(&server).with_certificate(&server, certificate.clone(), key.clone());
        let (code, refused) = Caller {
            client,
            identity: Who::Admin,
        }
        .get(MAPS)
        .await;
        let expected = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "message": "Unauthorized", "reason": "Unauthorized", "code": 401,
        });
        assert_eq!((code, refused), (401, expected));
    }
    assert_eq!(Caller::admin(&server).get(MAPS).await.0, 200);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_addresses_are_allocated_and_released() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Caller::admin(&server);
    let path = "/api/v1/namespaces/default/services";
    let service = |name: &str, address: Option<&str>| {
        let mut service = json!({"metadata": {"name": name}, "spec": {"type": "NodePort", "selector": {"a": "b"}, "ports": [{"port": 80}]}});
        if let Some(address) = address {
            service["spec"]["clusterIP"] = json!(address);
        }
        service
    };
    let (code, created) = client.post(path, service("one", None)).await;
    assert_eq!(code, 201, "{created}");
    let address = created["spec"]["clusterIP"].as_str().expect("an address").to_owned();
    assert!(address.starts_with("10.96."), "{address}");
    let port = created["spec"]["ports"][0]["nodePort"].as_u64().expect("a port");
    assert!((30_000..=32_767).contains(&port));
    let (code, duplicate) = client.post(path, service("two", Some(&address))).await;
    assert_eq!(code, 422, "{duplicate}");
    client
        .send("DELETE", &format!("{path}/one"), "application/json", &Value::Null)
        .await;
    assert_eq!(client.post(path, service("two", Some(&address))).await.0, 201);
    server.stop().await;
}

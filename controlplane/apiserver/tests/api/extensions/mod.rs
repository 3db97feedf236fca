//! Failing webhooks, and CustomResourceDefinitions that race or are large. The `recorded` tests compare the successful
//! cases with Kubernetes.

mod aggregation;
mod components;
mod expressions;
mod external_auth;
mod fairness;
mod history;
mod resuming;

use futures::future::join_all;
use serde_json::{Value, json};
use trierarch_api::protobuf;

use crate::support::Standalone;
use crate::support::client::{Client, Who, lines, whole};
use crate::support::webhook::Webhook;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const HOOKS: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

async fn send(client: &Client, method: &str, path: &str, body: Value) -> (u16, Value) {
    send_as(client, None, method, path, body).await
}

/// Sends a request as the administrator, or impersonating a user and a group.
async fn send_as(client: &Client, user: Option<(&str, &str)>, method: &str, path: &str, body: Value) -> (u16, Value) {
    let media = if method == "PATCH" {
        "application/apply-patch+yaml"
    } else {
        "application/json"
    };
    let identity = user
        .into_iter()
        .flat_map(|(name, group)| [("impersonate-user", name), ("impersonate-group", group)]);
    let headers: Vec<_> = identity
        .chain([("content-type", media)])
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let response = client
        .send(Who::Admin, method, path, &headers, body.to_string().into())
        .await
        .expect("a response");
    (
        response.status().as_u16(),
        serde_json::from_slice(&whole(response).await.expect("a body")).unwrap_or_default(),
    )
}

async fn create(client: &Client, path: &str, body: Value) -> Value {
    let (code, created) = send(client, "POST", path, body).await;
    assert_eq!(code, 201, "{created}");
    created
}

/// Returns a webhook configuration that matches every object with the label `for=NAME`.
fn configuration(name: &str, config: &Value, policy: &str, seconds: u32) -> Value {
    json!({"metadata": {"name": name}, "webhooks": [{
        "name": "hook.example.org", "clientConfig": config, "failurePolicy": policy, "timeoutSeconds": seconds, "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "objectSelector": {"matchLabels": {"for": name}},
        "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}],
    }]})
}

fn config_map(label: &str) -> Value {
    json!({"metadata": {"generateName": "m", "labels": {"for": label}}, "data": {"a": "b"}})
}

fn definition(plural: &str, kind: &str, spec: &Value) -> Value {
    let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": format!("{plural}.example.org")},
        "spec": {"group": "example.org", "scope": "Cluster", "names": {"plural": plural, "kind": kind}, "versions": [version("v1"), version("v2")]},
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_failure_is_reported_with_its_cause_or_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let (server, webhook, other) = (
        Standalone::start(dir.path(), 0).await,
        Webhook::start().await,
        Webhook::start().await,
    );
    let client = &Client::of(&server);
    let client_config = |path: &str| json!({"url": format!("{}/{path}", webhook.url), "caBundle": webhook.bundle});
    for (name, config, cause, when_ignored) in [
        ("hang", client_config("hang"), "context deadline exceeded", 201),
        ("nonsense", client_config("nonsense"), "json parse error", 201),
        ("list", client_config("list"), "webhook response was absent", 201),
        ("megabytes", client_config("megabytes"), "length limit exceeded", 201),
        ("other-uid", client_config("other-uid"), "expected response.uid", 201),
        (
            "stranger",
            json!({"url": other.url, "caBundle": webhook.bundle}),
            "invalid peer certificate",
            201,
        ),
        (
            "placeholder",
            json!({"url": webhook.url, "caBundle": "Cg=="}),
            "unable to load root certificates",
            201,
        ),
        (
            "away",
            json!({"service": {"namespace": "default", "name": "away"}}),
            r#""away" not found"#,
            201,
        ),
        ("spoil", client_config("spoil"), "does not apply", 500),
        ("move", client_config("move"), "does not match the namespace", 400),
    ] {
        let (ignored, seconds) = (format!("{name}-ignored"), if name == "hang" { 1 } else { 30 });
        create(client, HOOKS, configuration(name, &config, "Fail", seconds)).await;
        create(client, HOOKS, configuration(&ignored, &config, "Ignore", seconds)).await;
        let (_, refusal) = send(client, "POST", MAPS, config_map(name)).await;
        assert!(
            refusal["message"].as_str().unwrap_or_default().contains(cause),
            "{name}: {refusal}"
        );
        assert_eq!(
            send(client, "POST", MAPS, config_map(&ignored)).await.0,
            when_ignored,
            "{name}"
        );
    }
    assert_eq!(
        send(
            client,
            "POST",
            &format!("{MAPS}?timeout=200ms"),
            config_map("hang-ignored")
        )
        .await
        .0,
        504
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_webhook_blocks_only_matching_requests() {
    let dir = tempfile::tempdir().unwrap();
    let (server, mut stuck, healthy) = (
        Standalone::start(dir.path(), 0).await,
        Webhook::start().await,
        Webhook::start().await,
    );
    let client = &Client::of(&server);
    let mut hanging = configuration(
        "stuck",
        &json!({"url": format!("{}/hang", stuck.url), "caBundle": stuck.bundle}),
        "Fail",
        30,
    );
    hanging["metadata"]["labels"] = json!({"for": "stuck"});
    create(client, HOOKS, hanging).await;
    create(
        client,
        HOOKS,
        configuration(
            "sound",
            &json!({"url": format!("{}/append/x", healthy.url), "caBundle": healthy.bundle}),
            "Fail",
            30,
        ),
    )
    .await;
    let meanwhile = async {
        stuck.connections.wait_for(|count| *count == 100).await.unwrap();
        assert!(
            send(client, "POST", MAPS, config_map("stuck")).await.1["message"]
                .to_string()
                .contains("too many calls are waiting")
        );
        for _ in 0..5 {
            assert_eq!(create(client, MAPS, config_map("sound")).await["data"]["trail"], "x");
        }
        assert_eq!(*healthy.connections.borrow(), 1);
        assert_eq!(
            send(client, "DELETE", &format!("{HOOKS}/stuck"), json!({})).await.0,
            200,
            "a webhook configuration can be deleted although it matches itself"
        );
    };
    // Together, these requests are more than a master processes at once.
    let mut large = config_map("stuck");
    large["data"]["a"] = "x".repeat(60_000).into();
    tokio::select! {
        answers = join_all((0..100).map(|_| send(client, "POST", MAPS, large.clone()))) => panic!("{:?}", answers[0]),
        () = meanwhile => {}
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_is_accepted_for_one_definition_and_never_taken_from_a_built_in_kind() {
    let dir = tempfile::tempdir().unwrap();
    let server = Standalone::start(dir.path(), 0).await;
    let (client, text) = (&Client::of(&server), json!({"type": "string"}));
    let created = join_all((0..20).map(|number| {
        create(
            client,
            DEFINITIONS,
            definition(&format!("things{number}"), "Thing", &text),
        )
    }))
    .await;
    assert_eq!(
        created
            .iter()
            .filter(|created| created["status"]["acceptedNames"]["kind"] == "Thing")
            .count(),
        1
    );

    let mut conflicting = definition("leases", "Other", &text);
    conflicting["metadata"] =
        json!({"name": "leases.coordination.k8s.io", "annotations": {"api-approved.kubernetes.io": "unapproved"}});
    conflicting["spec"]["group"] = "coordination.k8s.io".into();
    let mut conflicting = create(client, DEFINITIONS, conflicting).await;
    assert_eq!(conflicting["status"]["conditions"][0]["reason"], "PluralConflict");
    conflicting["status"]["conditions"] = json!([{"type": "Established", "status": "True"}]);
    assert_eq!(
        send(
            client,
            "PUT",
            &format!("{DEFINITIONS}/leases.coordination.k8s.io/status"),
            conflicting
        )
        .await
        .0,
        200
    );
    assert_eq!(
        send(client, "GET", "/apis/coordination.k8s.io/v1/leases", Value::Null)
            .await
            .1["kind"],
        "LeaseList"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_definition_is_applied_and_its_objects_are_paged_and_watched_in_another_version() {
    let dir = tempfile::tempdir().unwrap();
    let server = Standalone::start(dir.path(), 0).await;
    let client = &Client::of(&server);
    let list = json!({"type": "array", "description": "x".repeat(300), "items": {"type": "object", "additionalProperties": true}});
    let spec = json!({"type": "object", "properties": (0..1500).map(|number| (format!("f{number}"), list.clone())).collect::<Value>()});
    let large = definition("things", "Thing", &spec);
    assert!(large.to_string().len() > 1 << 20);
    assert!(protobuf::to_json(&protobuf::to_bytes(&large).unwrap()).unwrap() == large);
    for code in [201, 200] {
        assert_eq!(
            send(
                client,
                "PATCH",
                &format!("{DEFINITIONS}/things.example.org?fieldManager=a"),
                large.clone()
            )
            .await
            .0,
            code
        );
    }
    let names: Vec<String> = (100..180).map(|number| format!("t{number}")).collect();
    for name in &names {
        create(
            client,
            "/apis/example.org/v1/things",
            json!({"apiVersion": "example.org/v1", "kind": "Thing", "metadata": {"name": name}}),
        )
        .await;
    }
    let (mut listed, mut token) = (Vec::new(), String::new());
    for _ in 0..3 {
        let (_, page) = send(
            client,
            "GET",
            &format!("/apis/example.org/v2/things?limit=30&continue={token}"),
            Value::Null,
        )
        .await;
        listed.extend(page["items"].as_array().unwrap().clone());
        page["metadata"]["continue"]
            .as_str()
            .unwrap_or_default()
            .clone_into(&mut token);
    }
    let watch = client
        .send(
            Who::Admin,
            "GET",
            "/apis/example.org/v2/things?watch=1",
            &[],
            bytes::Bytes::new(),
        )
        .await
        .unwrap();
    let watched: Vec<Value> = lines(watch, names.len())
        .await
        .unwrap()
        .iter()
        .map(|line| line.parse::<Value>().unwrap()["object"].take())
        .collect();
    assert_eq!(watched, listed);
    assert!(
        listed
            .iter()
            .zip(&names)
            .all(|(item, name)| item["metadata"]["name"] == *name && item["apiVersion"] == "example.org/v2")
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_and_elections_pass_while_other_writes_fill_every_limit() {
    let dir = tempfile::tempdir().unwrap();
    let limits = |settings: &mut trierarch_apiserver::Settings| {
        (settings.writes_inflight_max, settings.reads_inflight_max) = (2, 0)
    };
    let server = Standalone::start_with(dir.path(), 0, limits, None).await;
    let (client, mut shared, mut other) = (&Client::of(&server), Webhook::start().await, Webhook::start().await);
    for (name, webhook, path) in [
        ("stuck", &shared, "hang"),
        ("sound", &shared, "allow"),
        ("large", &other, "hang"),
    ] {
        create(
            client,
            HOOKS,
            configuration(
                name,
                &json!({"url": format!("{}/{path}", webhook.url), "caBundle": webhook.bundle}),
                "Fail",
                30,
            ),
        )
        .await;
    }
    bind_tenant_and_operator(client).await;
    let [tenant, operator, node] = [
        ("tenant", "users"),
        ("operator", "users"),
        ("system:node:n1", "system:nodes"),
    ]
    .map(Some);
    let leases = |namespace: &str| format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
    let lease = |label: &str| json!({"metadata": {"name": "n1", "labels": {"for": label}}});
    let mut own_node = create(
        client,
        "/api/v1/nodes",
        json!({"metadata": {"name": "n1", "labels": {"for": "sound"}}}),
    )
    .await;
    let (mut large, own_leases) = (config_map("large"), leases("default"));
    large["data"]["a"] = "x".repeat(2_000_000).into();

    let floods = async {
        tokio::join!(
            // These fill the tenant's eight reserved slots, its level's one seat and the two that others lend.
            join_all((0..11).map(|_| send_as(client, tenant, "POST", &own_leases, lease("stuck")))),
            // With the tenant's three, these reach the limit of in-flight calls to one webhook.
            join_all((0..97).map(|_| send(client, "POST", MAPS, config_map("stuck")))),
            // These exceed what the worker pool for large requests accepts.
            join_all((0..11).map(|_| send(client, "POST", MAPS, large.clone()))),
        )
    };
    let meanwhile = async {
        // The first connection, which admitted the node, is reused.
        shared.connections.wait_for(|count| *count >= 108).await.unwrap();
        other.connections.wait_for(|count| *count >= 10).await.unwrap();
        let impatient = format!("{own_leases}?timeout=40ms");
        assert_eq!(send_as(client, tenant, "POST", &impatient, lease("none")).await.0, 429);
        assert_eq!(
            send_as(
                client,
                operator,
                "POST",
                "/api/v1/namespaces/kube-system/configmaps?timeout=40ms",
                config_map("none")
            )
            .await
            .0,
            429
        );
        for (user, namespace) in [(node, "kube-node-lease"), (operator, "kube-system")] {
            let lease_path = format!("{}/n1", leases(namespace));
            assert_eq!(
                send_as(client, user, "POST", &leases(namespace), lease("sound"))
                    .await
                    .0,
                201,
                "{user:?}"
            );
            let (code, mut stored_lease) = send_as(client, user, "GET", &lease_path, Value::Null).await;
            stored_lease["spec"]["holderIdentity"] = "n1".into();
            assert_eq!(
                [code, send_as(client, user, "PUT", &lease_path, stored_lease).await.0],
                [200, 200],
                "{user:?}"
            );
        }
        own_node["status"]["images"] = json!([{"names": ["x".repeat(300_000)]}]);
        let (code, response) = send_as(client, node, "PUT", "/api/v1/nodes/n1/status?timeout=10s", own_node).await;
        assert_eq!(code, 200, "{}", response["message"]);
    };
    tokio::select! {
        responses = floods => panic!("the waiting writes have ended: {:?}", responses.0),
        () = meanwhile => {}
    }
    server.stop().await;
}

/// Gives the users `tenant` and `operator` all permissions in one namespace each.
async fn bind_tenant_and_operator(client: &Client) {
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"});
    for (namespace, user) in [("default", "tenant"), ("kube-system", "operator")] {
        let binding =
            json!({"metadata": {"name": user}, "roleRef": role, "subjects": [{"kind": "User", "name": user}]});
        create(
            client,
            &format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/rolebindings"),
            binding,
        )
        .await;
    }
}

/// Returns a definition with the status subresource in v1 and v2, of which `defaulted` have a default for `status`.
fn definition_with_default_status(defaulted: &[&str]) -> Value {
    let mut things = definition(
        "things",
        "Thing",
        &json!({"type": "object", "properties": {"colour": {"type": "string"}}}),
    );
    for version in things["spec"]["versions"].as_array_mut().expect("a list") {
        let mut status = json!({
            "type": "object", "properties": {"seen": {"type": "integer"}},
            "x-kubernetes-validations": [{"rule": "self.seen >= oldSelf.seen", "message": "must not decrease"}],
        });
        if defaulted.iter().any(|name| version["name"] == *name) {
            status["default"] = json!({"seen": -1});
        }
        version["subresources"] = json!({"status": {}});
        let schema = &mut version["schema"]["openAPIV3Schema"];
        schema["properties"]["status"] = status;
        // as in Kubernetes, validation sees a new object without its status
        schema["x-kubernetes-validations"] =
            json!([{"rule": "oldSelf.hasValue() || !has(self.status)", "optionalOldSelf": true}]);
    }
    things
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_default_status_is_served_and_belongs_to_no_manager() {
    let dir = tempfile::tempdir().unwrap();
    let server = Standalone::start(dir.path(), 0).await;
    let client = &Client::of(&server);
    let write = async |method: &str, path: &str, body: Value| {
        let (code, response) = send(client, method, path, body).await;
        assert!(code < 300, "{method} {path}: {response}");
        response
    };
    let define = async |defaulted: &[&str]| {
        write(
            "PATCH",
            &format!("{DEFINITIONS}/things.example.org?fieldManager=a"),
            definition_with_default_status(defaulted),
        )
        .await
    };
    let thing = |version: &str, name: &str, part: &str, value: Value| json!({"apiVersion": format!("example.org/{version}"), "kind": "Thing", "metadata": {"name": name}, part: value});
    let default = json!({"seen": -1});

    // only the defaults of the storage version are served
    define(&["v2"]).await;
    for colour in ["red", "blue"] {
        let older = write(
            "PATCH",
            "/apis/example.org/v2/things/older?fieldManager=a",
            thing("v2", "older", "spec", json!({"colour": colour})),
        )
        .await;
        assert_eq!(older["status"], Value::Null);
    }
    define(&["v1", "v2"]).await;
    assert_eq!(
        write("GET", "/apis/example.org/v1/things/older", Value::Null).await["status"],
        default
    );

    for version in ["v1", "v2"] {
        let things = format!("/apis/example.org/{version}/things");
        let created = write(
            "POST",
            &things,
            thing(version, &format!("created-{version}"), "status", json!({"seen": 7})),
        )
        .await;
        assert_eq!(created["status"], default);
        let apply = async |path: &str, part: &str, value: Value| {
            send(
                client,
                "PATCH",
                &format!("{things}/{version}{path}"),
                thing(version, version, part, value),
            )
            .await
        };
        for (colour, generation) in [("red", 1), ("red", 1), ("blue", 2)] {
            let (_, applied) = apply("?fieldManager=user", "spec", json!({"colour": colour})).await;
            assert_eq!(
                (&applied["status"], &applied["metadata"]["generation"]),
                (&default, &json!(generation)),
                "{applied}"
            );
            assert!(
                ![&applied, &created]
                    .iter()
                    .any(|object| object["metadata"]["managedFields"].to_string().contains("f:status"))
            );
        }
        assert_eq!(
            apply("/status?fieldManager=operator", "status", json!({"seen": -2}))
                .await
                .0,
            422
        );
        let (_, mut reported) = apply("/status?fieldManager=operator", "status", json!({"seen": 2})).await;
        reported.as_object_mut().unwrap().remove("status");
        assert_eq!(
            write("PUT", &format!("{things}/{version}"), reported).await["status"]["seen"],
            2
        );
    }
    let listed = write("GET", "/apis/example.org/v1/things", Value::Null).await;
    let seen: Value = listed["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["status"]["seen"].clone())
        .collect();
    assert_eq!(seen, json!([-1, -1, -1, 2, 2]));
    server.stop().await;
}

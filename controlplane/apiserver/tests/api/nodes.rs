//! Tests of node permissions over HTTP. The administrator impersonates the nodes.

use base64::Engine as _;
use serde_json::{Value, json};
use trierarch_api::ingress::{Access, Assignment, HostClaims, HostOwners};
use trierarch_api::json::items;

use crate::caller::Caller;
use crate::support::Standalone;
use crate::support::client::{Who, lines};

const PODS: &str = "/api/v1/namespaces/default/pods";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

/// Creates two nodes with one pod each, and a Secret for each pod.
async fn two_nodes(admin: &Caller) {
    for (node, pod) in [("n1", "own"), ("n2", "other")] {
        admin
            .create(
                "/api/v1/nodes",
                json!({"metadata": {"name": node, "labels": {"of": node}}}),
            )
            .await;
        admin
            .create(
                "/api/v1/namespaces/default/secrets",
                json!({"metadata": {"name": format!("{pod}-secret")}, "stringData": {"k": "v"}}),
            )
            .await;
        let secret = json!({"name": "s", "secret": {"secretName": format!("{pod}-secret")}});
        let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "i"}], "volumes": [secret]});
        admin
            .create(PODS, json!({"metadata": {"name": pod}, "spec": spec}))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reads_itself_its_pods_and_the_objects_they_reference() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (admin, node) = (Caller::admin(&server), Caller::node(&server, "n1"));
    two_nodes(&admin).await;

    let (code, refused) = node.get("/api/v1/pods").await;
    let expected = r#"pods is forbidden: User "system:node:n1" cannot list resource "pods" in API group "" at the cluster scope: can only list/watch pods with spec.nodeName field selector"#;
    assert_eq!((code, refused["message"].as_str()), (403, Some(expected)));
    let (code, own_pods) = node.get("/api/v1/pods?fieldSelector=spec.nodeName%3Dn1").await;
    let names: Vec<&Value> = own_pods["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|pod| &pod["metadata"]["name"])
        .collect();
    assert_eq!((code, names), (200, vec![&json!("own")]));
    for (path, expected) in [
        (format!("{PODS}/own"), 200),
        (format!("{PODS}/other"), 403),
        ("/api/v1/pods?fieldSelector=spec.nodeName%3Dn2".to_owned(), 403),
        ("/api/v1/nodes/n1".to_owned(), 200),
        ("/api/v1/nodes?fieldSelector=metadata.name%3Dn1".to_owned(), 200),
        ("/api/v1/nodes".to_owned(), 403),
        ("/api/v1/nodes/n2".to_owned(), 403),
        ("/api/v1/namespaces/default/secrets/own-secret".to_owned(), 200),
        ("/api/v1/namespaces/default/secrets/other-secret".to_owned(), 403),
        ("/api/v1/secrets".to_owned(), 403),
        // A node needs these to route Service traffic to pods.
        ("/api/v1/services".to_owned(), 200),
        ("/apis/discovery.k8s.io/v1/endpointslices".to_owned(), 200),
    ] {
        let (code, response) = node.get(&path).await;
        assert_eq!(code, expected, "{path}: {response}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_sees_only_the_addresses_of_other_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let admin = Caller::admin(&server);
    two_nodes(&admin).await;
    // Agents of every version send this request.
    let agent = Caller::node(&server, "n1").with("user-agent", "trierarch-agent/0.1.0");
    let (code, nodes) = agent.get("/api/v1/nodes").await;
    let labels: Vec<&Value> = nodes["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|node| &node["metadata"]["labels"]["of"])
        .collect();
    assert_eq!((code, labels), (200, vec![&json!("n1"), &Value::Null]));
    let version = nodes["metadata"]["resourceVersion"].as_str().expect("a version");
    let path = format!("/api/v1/nodes?resourceVersion={version}&allowWatchBookmarks=true&watch=true");
    let changes = agent
        .client
        .send(Who::Admin, "GET", &path, &agent.headers, bytes::Bytes::new())
        .await
        .expect("a response");
    let address = json!({"type": "InternalIP", "address": "10.0.0.2"});
    let status = json!({"status": {"addresses": [address], "nodeInfo": {"osImage": "x"}}});
    let patching = admin.with("content-type", "application/merge-patch+json");
    assert_eq!(patching.send("PATCH", "/api/v1/nodes/n2/status", &status).await.0, 200);
    let event: Value = serde_json::from_str(&lines(changes, 1).await.expect("a change")[0]).expect("an event");
    assert_eq!(
        (&event["type"], &event["object"]["metadata"]["name"]),
        (&json!("MODIFIED"), &json!("n2"))
    );
    assert_eq!(event["object"]["status"], json!({"addresses": [address]}));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_selects_the_outlines_of_pods_by_namespace_and_labels() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (admin, node) = (Caller::admin(&server), Caller::node(&server, "n1"));
    two_nodes(&admin).await;
    let selected = format!("{PODS}?outline=true&labelSelector=app%3Ddb");
    let version = node.get(&selected).await.1["metadata"]["resourceVersion"].take();
    let patching = admin.with("content-type", "application/merge-patch+json");
    for (pod, app, note) in [
        ("own", "web", "1"),
        ("other", "db", "1"),
        ("other", "db", "2"),
        ("other", "web", "2"),
        ("other", "db", "2"),
    ] {
        let patch = json!({"metadata": {"labels": {"app": app, "note": note}}});
        assert_eq!(patching.send("PATCH", &format!("{PODS}/{pod}"), &patch).await.0, 200);
    }

    for (path, expected) in [
        (selected.as_str(), (200, 1)),
        ("/api/v1/namespaces/default/pods?outline=true", (200, 2)),
        ("/api/v1/namespaces/kube-system/pods?outline=true", (200, 0)),
        ("/api/v1/pods?outline=true&labelSelector=app%3Dweb", (200, 1)),
        ("/api/v1/namespaces/default/pods?labelSelector=app%3Ddb", (403, 0)),
        ("/api/v1/namespaces/default/pods/other?outline=true", (403, 0)),
        ("/api/v1/namespaces?outline=true&labelSelector=a", (400, 0)),
    ] {
        let (code, list) = node.get(path).await;
        assert_eq!((code, items(&list, "items").count()), expected, "{path}");
        assert!(!list.to_string().contains("-secret"), "{path}");
    }
    // The first watch leaves its encoded events for the second, which must send some of them with another type.
    for (path, expected) in [
        (format!("{PODS}?outline=true"), vec!["MODIFIED"; 5]),
        (selected, vec!["ADDED", "MODIFIED", "DELETED", "ADDED"]),
    ] {
        let version = version.as_str().expect("a resource version");
        let path = format!("{path}&watch=true&resourceVersion={version}");
        let response = node
            .client
            .send(Who::Admin, "GET", &path, &node.headers, bytes::Bytes::new())
            .await
            .expect("a response");
        let events = lines(response, expected.len()).await.expect("changes");
        assert!(!events.concat().contains("-secret"));
        let parse = |line: &String| serde_json::from_str::<Value>(line).expect("an event")["type"].take();
        assert_eq!(Vec::from_iter(events.iter().map(parse)), expected);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_writes_itself_and_its_own_pods() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (admin, node) = (Caller::admin(&server), Caller::node(&server, "n1"));
    two_nodes(&admin).await;
    let patching = Caller::node(&server, "n1").with("content-type", "application/merge-patch+json");
    let label = |name: &str| json!({"metadata": {"labels": {name: "x"}}});
    for (method, path, body, expected) in [
        (
            "PATCH",
            "/api/v1/nodes/n1/status",
            json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]}}),
            200,
        ),
        (
            "PATCH",
            "/api/v1/nodes/n2/status",
            json!({"status": {"addresses": []}}),
            403,
        ),
        ("PATCH", "/api/v1/nodes/n1", label("example.com/a"), 200),
        (
            "PATCH",
            "/api/v1/nodes/n1",
            label("node-restriction.kubernetes.io/a"),
            403,
        ),
        ("PATCH", "/api/v1/nodes/n1", json!({"spec": {"taints": null}}), 403),
        (
            "PATCH",
            "/api/v1/nodes/n1",
            json!({"spec": {"podCIDR": "10.244.9.0/24", "podCIDRs": ["10.244.9.0/24"]}}),
            403,
        ),
        ("DELETE", "/api/v1/nodes/n2", Value::Null, 403),
        (
            "PATCH",
            "/api/v1/namespaces/default/pods/own/status",
            json!({"status": {"message": "x"}}),
            200,
        ),
        (
            "PATCH",
            "/api/v1/namespaces/default/pods/other/status",
            json!({"status": {"message": "x"}}),
            403,
        ),
        ("DELETE", "/api/v1/namespaces/default/pods/other", Value::Null, 403),
        ("POST", "/api/v1/namespaces/default/pods/other/eviction", json!({}), 403),
        (
            "DELETE",
            "/api/v1/namespaces/default/pods/own?gracePeriodSeconds=0",
            Value::Null,
            200,
        ),
    ] {
        let caller = if method == "PATCH" { &patching } else { &node };
        let (code, response, _) = caller.send(method, path, &body).await;
        assert_eq!(code, expected, "{method} {path} {body}: {response}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_pod_cannot_reference_objects() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (admin, node) = (Caller::admin(&server), Caller::node(&server, "n1"));
    let uid = admin.create("/api/v1/nodes", json!({"metadata": {"name": "n1"}})).await["metadata"]["uid"].clone();
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": true});
    let mirror = |name: &str, env: Value| {
        json!({
            "metadata": {"name": name, "annotations": {"kubernetes.io/config.mirror": "hash"}, "ownerReferences": [owner]},
            "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i", "env": env}]},
        })
    };
    let secret = json!([{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]);
    for caller in [&node, &admin] {
        let (code, refused) = caller.post(PODS, mirror("reads", secret.clone())).await;
        assert!(
            code == 403 && refused["message"].as_str().is_some_and(|why| why.contains("secrets")),
            "{refused}"
        );
    }
    let created = node
        .create(PODS, mirror("plain", json!([{"name": "A", "value": "b"}])))
        .await;
    assert!(
        created["spec"]["volumes"].is_null(),
        "nothing is added to it: {created}"
    );
    // A client that may add ephemeral containers cannot add a reference later either.
    let debug = json!({"metadata": {"name": "plain"}, "spec": {"ephemeralContainers": [{"name": "e", "image": "i", "env": secret}]}});
    let (code, refused, _) = admin
        .send("PUT", &format!("{PODS}/plain/ephemeralcontainers"), &debug)
        .await;
    assert_eq!(code, 422, "{refused}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_gets_the_tokens_of_its_pods() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (admin, node) = (Caller::admin(&server), Caller::node(&server, "n1"));
    two_nodes(&admin).await;
    let path = format!("{ACCOUNTS}/default/token");
    let bound = async |pod: &str| {
        let uid = admin.get(&format!("{PODS}/{pod}")).await.1["metadata"]["uid"].clone();
        json!({"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": uid})
    };
    let (own, other) = (bound("own").await, bound("other").await);
    for refused in [
        json!({}),
        json!({"boundObjectRef": other}),
        json!({"boundObjectRef": own, "audiences": ["vault"]}),
    ] {
        let (code, response) = node.post(&path, json!({"spec": refused})).await;
        assert_eq!(code, 403, "{refused}: {response}");
    }
    let issued = node
        .create(
            &path,
            json!({"spec": {"boundObjectRef": own, "expirationSeconds": 3607}}),
        )
        .await;
    let with_token = async |token: &Value| {
        let bearer = (
            "authorization".to_owned(),
            format!("Bearer {}", token["status"]["token"].as_str().expect("a token")),
        );
        admin
            .client
            .send(Who::Anonymous, "GET", PODS, &[bearer], bytes::Bytes::new())
            .await
            .expect("a response")
            .status()
            .as_u16()
    };
    assert_eq!(
        with_token(&issued).await,
        403,
        "the token is authenticated but not authorized"
    );
    assert_eq!(
        admin
            .send("DELETE", &format!("{PODS}/own?gracePeriodSeconds=0"), &Value::Null)
            .await
            .0,
        200
    );
    assert_eq!(
        with_token(&issued).await,
        401,
        "the token is invalid once its pod is deleted"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_bound_only_to_an_existing_object() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let admin = Caller::admin(&server);
    two_nodes(&admin).await;
    admin.create(ACCOUNTS, json!({"metadata": {"name": "other"}})).await;
    let pod =
        |version: &str, name: &str, uid: &str| json!({"apiVersion": version, "kind": "Pod", "name": name, "uid": uid});
    for (account, bound, expected) in [
        ("default", pod("v1", "own", ""), 201),
        ("default", pod("v1", "own", "of-an-earlier-one"), 409),
        ("default", pod("v1", "none", ""), 404),
        ("default", pod("apps/v1", "own", ""), 400),
        ("other", pod("v1", "own", ""), 400),
        (
            "default",
            json!({"apiVersion": "v1", "kind": "Secret", "name": "own-secret"}),
            201,
        ),
        (
            "default",
            json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "own"}),
            400,
        ),
    ] {
        let (code, response) = admin
            .post(
                &format!("{ACCOUNTS}/{account}/token"),
                json!({"spec": {"boundObjectRef": bound}}),
            )
            .await;
        assert_eq!(code, expected, "{account} {bound}: {response}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_lifetimes_are_capped_and_the_pull_token_is_valid_only_for_the_registry() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (admin, node) = (Caller::admin(&server), Caller::node(&server, "n1"));
    two_nodes(&admin).await;
    // a client that asks for a century gets the server's maximum
    let path = format!("{ACCOUNTS}/default/token");
    let (code, issued, warnings) = admin
        .send(
            "POST",
            &path,
            &json!({"spec": {"expirationSeconds": 4_000_000_000_i64}}),
        )
        .await;
    assert_eq!(
        (code, &issued["spec"]["expirationSeconds"]),
        (201, &json!(365 * 24 * 3600))
    );
    assert!(
        warnings.len() == 1 && warnings[0].contains("shortened to 31536000 seconds"),
        "{warnings:?}"
    );

    let system = "/api/v1/namespaces/kube-system";
    admin
        .create(
            &format!("{system}/serviceaccounts"),
            json!({"metadata": {"name": "image-puller"}}),
        )
        .await;
    let rules = json!([{"apiGroups": [""], "resources": ["serviceaccounts/token"], "resourceNames": ["image-puller"], "verbs": ["create"]}]);
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/kube-system";
    admin
        .create(
            &format!("{rbac}/roles"),
            json!({"metadata": {"name": "p"}, "rules": rules}),
        )
        .await;
    let binding = json!({"metadata": {"name": "p"}, "roleRef": {"kind": "Role", "name": "p"}, "subjects": [{"kind": "Group", "name": "system:nodes"}]});
    admin.create(&format!("{rbac}/rolebindings"), binding).await;
    let path = format!("{system}/serviceaccounts/image-puller/token");
    let issued = node
        .create(
            &path,
            json!({"spec": {"expirationSeconds": 100_000, "audiences": ["anything"]}}),
        )
        .await;
    assert_eq!(
        issued["spec"]["boundObjectRef"],
        json!({"apiVersion": "v1", "kind": "Node", "name": "n1"}),
        "{issued}"
    );
    assert_eq!(
        (&issued["spec"]["audiences"], &issued["spec"]["expirationSeconds"]),
        (&json!(["trierarch.io/registry"]), &json!(3600))
    );
    let token = issued["status"]["token"].as_str().expect("a token");
    let bearer = ("authorization".to_owned(), format!("Bearer {token}"));
    let response = admin
        .client
        .send(Who::Anonymous, "GET", "/version", &[bearer], bytes::Bytes::new())
        .await
        .expect("a response");
    assert_eq!(response.status(), 401, "the API server rejects a registry token");
    let audiences = [trierarch_apiserver::handlers::subresource::token::REGISTRY_AUDIENCE.to_owned()];
    server
        .handle
        .api()
        .authenticate_token_for(token, &audiences)
        .expect("the token is valid for the registry's audience");
    assert_eq!(admin.send("DELETE", "/api/v1/nodes/n1", &Value::Null).await.0, 200);
    server
        .handle
        .api()
        .authenticate_token_for(token, &audiences)
        .expect_err("the token is invalid once its node is deleted");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signing_request_cannot_claim_another_node_or_the_masters_group() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (admin, node) = (Caller::admin(&server), Caller::node(&server, "n1"));
    let request = |name: &str, group: &str, signer: &str, second: Option<&str>| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.distinguished_name.push(rcgen::DnType::OrganizationName, group);
        if let Some(second) = second {
            params
                .distinguished_name
                .push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), second);
        }
        let key = rcgen::KeyPair::generate().expect("a key");
        let pem = params
            .serialize_request(&key)
            .and_then(|request| request.pem())
            .expect("a request");
        let encoded = base64::engine::general_purpose::STANDARD.encode(pem);
        json!({"metadata": {"generateName": "r-"}, "spec": {"request": encoded, "signerName": signer, "usages": ["client auth"]}})
    };
    let (kubelet, client) = (
        "kubernetes.io/kube-apiserver-client-kubelet",
        "kubernetes.io/kube-apiserver-client",
    );
    let created = node
        .create(REQUESTS, request("system:node:n1", "system:nodes", kubelet, None))
        .await;
    assert_eq!(created["spec"]["username"], "system:node:n1");
    for (caller, body) in [
        (&node, request("system:node:n2", "system:nodes", kubelet, None)),
        (
            &node,
            request("system:node:n1", "system:nodes", kubelet, Some("kubelet-client")),
        ),
        (&admin, request("jane", "system:masters", client, None)),
    ] {
        let (code, refused) = caller.post(REQUESTS, body).await;
        assert_eq!(code, 403, "{refused}");
    }
    admin.create(REQUESTS, request("jane", "dev", client, None)).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ingress_with_an_unsupported_restriction_gets_a_warning_and_reaches_nodes_without_backends() {
    const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    const ANNOTATION: &str = "nginx.ingress.kubernetes.io/auth-signin";
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (admin, node) = (Caller::admin(&server), Caller::node(&server, "n1"));
    let patcher = Caller::admin(&server).with("content-type", "application/merge-patch+json");
    let outline = async || node.get("/apis/networking.k8s.io/v1/ingresses?outline=true").await.1["items"][1].take();
    let annotated = |value: Value| json!({"metadata": {"annotations": {ANNOTATION: value}}});
    let backend = json!({"service": {"name": "private", "port": {"number": 80}}});
    for (class, count) in [("nginx", 0), ("trierarch", 1)] {
        let mut ingress = annotated("http://login/".into());
        ingress["metadata"]["name"] = class.into();
        let rule = json!({"host": "a.test", "http": {"paths": [{"path": "/admin", "pathType": "Prefix", "backend": backend}]}});
        ingress["spec"] =
            json!({"ingressClassName": class, "defaultBackend": backend, "rules": [rule, {"host": "b.test"}]});
        let (code, _, warnings) = admin.send("POST", INGRESSES, &ingress).await;
        assert_eq!(
            (
                code,
                warnings.iter().filter(|warning| warning.contains(ANNOTATION)).count()
            ),
            (201, count),
            "{class}"
        );
    }
    // these updates change only the annotation
    for (value, is_refused) in [(Value::Null, false), ("http://login/".into(), true)] {
        let (_, _, warnings) = patcher
            .send("PATCH", &format!("{INGRESSES}/trierarch"), &annotated(value))
            .await;
        let outline = outline().await;
        let observed = [
            warnings.concat().contains(ANNOTATION),
            outline["refused"] == "All",
            !outline.to_string().contains("private"),
        ];
        assert_eq!(observed, [is_refused; 3], "{outline}");
        assert_eq!(outline["spec"]["rules"][0]["http"]["paths"][0]["path"], "/admin");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reads_the_secret_of_an_annotation_only_in_the_namespace_of_the_ingress() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (send, node) = (two_namespaces(&server).await, Caller::node(&server, "n1"));
    for (reference, expected) in [("b/ca", [403, 403]), ("a/ca", [404, 403])] {
        let annotations = json!({"nginx.ingress.kubernetes.io/auth-tls-secret": reference});
        let spec = json!({"ingressClassName": "trierarch", "rules": [{"host": "a.test"}]});
        let ingress = json!({"metadata": {"generateName": "i-", "annotations": annotations}, "spec": spec});
        send("POST", "/apis/networking.k8s.io/v1/namespaces/a/ingresses", ingress).await;
        let read = async |namespace| node.get(&format!("/api/v1/namespaces/{namespace}/secrets/ca")).await.0;
        assert_eq!([read("a").await, read("b").await], expected, "{reference}");
    }
    server.stop().await;
}

/// Creates the namespaces `a` and `b`, and returns a function that sends a request and returns the stored object with
/// the warnings. A `PATCH` is a merge patch.
async fn two_namespaces(server: &Standalone) -> impl AsyncFn(&str, &str, Value) -> (Value, String) + use<> {
    let admin = Caller::admin(server);
    let patcher = Caller::admin(server).with("content-type", "application/merge-patch+json");
    for name in ["a", "b"] {
        admin
            .create("/api/v1/namespaces", json!({"metadata": {"name": name}}))
            .await;
    }
    async move |method, path, body| {
        let caller = if method == "PATCH" { &patcher } else { &admin };
        let (code, object, warnings) = caller.send(method, path, &body).await;
        assert!(code < 300, "{object}");
        (object, warnings.concat())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_stays_with_the_namespace_that_claimed_it_first() {
    const A: &str = "/apis/networking.k8s.io/v1/namespaces/a/ingresses";
    const B: &str = "/apis/networking.k8s.io/v1/namespaces/b/ingresses";
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let send = two_namespaces(&server).await;
    let ingress = |name: &str, host: &str, annotations: Value| {
        let spec = json!({"ingressClassName": "trierarch", "rules": [{"host": host}]});
        json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec})
    };
    // The owner according to what a node receives.
    let node = Caller::node(&server, "n1");
    let owner = async || {
        let (_, ingresses) = node.get("/apis/networking.k8s.io/v1/ingresses?outline=true").await;
        let (_, namespaces) = node.get("/api/v1/namespaces?outline=true").await;
        let claims = Vec::from_iter(items(&ingresses, "items").map(HostClaims::read));
        let assignments = Vec::from_iter(items(&namespaces, "items").map(Assignment::read));
        let owners = HostOwners::new(&Vec::from_iter(&claims), &Vec::from_iter(&assignments));
        let may_use = |namespace: &&str| !matches!(owners.access("shop.test", namespace), Access::Denied { .. });
        String::from_iter(["a", "b"].into_iter().filter(may_use))
    };
    send("POST", B, ingress("old", "other.test", json!({}))).await;
    assert_eq!(send("POST", A, ingress("first", "shop.test", json!({}))).await.1, "");

    let (old, forged) = (format!("{B}/old"), json!({"trierarch.io/claims": r#"{"shop.test":1}"#}));
    for (method, path, object) in [
        ("PUT", old.as_str(), ingress("old", "shop.test", json!({}))),
        ("PUT", &old, ingress("old", "shop.test", forged.clone())),
        ("PATCH", &old, json!({"metadata": {"annotations": null}})),
        ("POST", B, ingress("new", "shop.test", forged.clone())),
    ] {
        let (_, warnings) = send(method, path, object).await;
        assert!(
            warnings.contains("belongs to the namespace a"),
            "{method} {path}: {warnings}"
        );
        assert_eq!(owner().await, "a", "{method} {path}");
    }
    send(
        "PATCH",
        &format!("{old}/status"),
        json!({"metadata": {"annotations": forged}}),
    )
    .await;
    send("POST", A, ingress("second", "shop.test", json!({}))).await;
    send("DELETE", &format!("{A}/first"), Value::Null).await;
    assert_eq!(owner().await, "a", "the host moved to another Ingress of its namespace");

    let annotation = |name: &str, value: &str| json!({"metadata": {"annotations": {name: value}}});
    send(
        "PATCH",
        &format!("{A}/second"),
        annotation("trierarch.io/share-hosts-with", "b"),
    )
    .await;
    assert_eq!(owner().await, "ab");
    assert_eq!(send("POST", B, ingress("guest", "shop.test", json!({}))).await.1, "");
    send(
        "PATCH",
        "/api/v1/namespaces/b",
        annotation("trierarch.io/hosts", "shop.test"),
    )
    .await;
    assert_eq!(owner().await, "b");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_service_cannot_take_a_port_of_the_nodes() {
    const SERVICES: &str = "/api/v1/namespaces/b/services";
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let send = two_namespaces(&server).await;
    let addresses = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
    send(
        "POST",
        "/api/v1/nodes",
        json!({"metadata": {"name": "n1"}, "status": {"addresses": addresses}}),
    )
    .await;
    let node_port =
        json!({"metadata": {"name": "db"}, "spec": {"type": "NodePort", "ports": [{"port": 1, "nodePort": 30001}]}});
    send("POST", "/api/v1/namespaces/a/services", node_port).await;
    let service = json!({"metadata": {"name": "old"}, "spec": {"type": "LoadBalancer", "ports": [{"port": 81}]}});
    let (created, warnings) = send("POST", SERVICES, service).await;
    assert_eq!(
        (&created["metadata"]["annotations"], warnings.as_str()),
        (&Value::Null, "")
    );
    let ingress = json!({"metadata": {"name": "site"}, "spec": {"ingressClassName": "trierarch", "rules": [{}]}});
    send("POST", "/apis/networking.k8s.io/v1/namespaces/a/ingresses", ingress).await;

    let path = format!("{SERVICES}/old");
    let condition = json!({"type": "trierarch.io/NodeAddresses", "status": "True", "reason": "ReadyNodes",
        "message": "192.0.2.1", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}, "conditions": [condition]}});
    for (port, holder) in [
        (82, None),
        (30_001, Some("Service a/db")),
        (80, Some("Ingresses")),
        (10250, Some("a system service")),
    ] {
        send("PATCH", &format!("{path}/status"), status.clone()).await;
        let (changed, warnings) = send("PATCH", &path, json!({"spec": {"ports": [{"port": port}]}})).await;
        assert_eq!(
            changed["status"]["loadBalancer"]["ingress"].is_null(),
            holder.is_some(),
            "{changed}"
        );
        assert!(
            holder.map_or(warnings.is_empty(), |holder| warnings.contains(holder)),
            "{port}: {warnings}"
        );
    }
    for (spec, warning) in [
        (
            json!({"externalIPs": ["192.0.2.1"], "ports": [{"port": 443}]}),
            "192.0.2.1 is ignored",
        ),
        (
            json!({"externalIPs": ["192.0.2.9"], "ports": [{"port": 10250}]}),
            "reserved for the cluster",
        ),
        (
            json!({"loadBalancerSourceRanges": ["2001:db8::/32"]}),
            "admits no client",
        ),
    ] {
        let (_, warnings) = send("PATCH", &path, json!({"spec": spec})).await;
        assert!(warnings.contains(warning), "{warnings}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_security_is_not_relaxed_while_an_agent_ignores_user_namespaces() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let admin = Caller::admin(&server);
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let namespace = json!({"metadata": {"name": "default", "labels": labels}});
    assert_eq!(admin.send("PUT", "/api/v1/namespaces/default", &namespace).await.0, 200);
    for (name, handlers, expected) in [("new", json!([{"name": ""}]), 201), ("old", Value::Null, 403)] {
        let status = json!({"nodeInfo": {"containerRuntimeVersion": "trierarch://0.1.0"}, "runtimeHandlers": handlers});
        admin
            .create("/api/v1/nodes", json!({"metadata": {"name": name}, "status": status}))
            .await;
        let container = json!({"name": "c", "image": "i", "securityContext": {"procMount": "Unmasked"}});
        let pod = json!({"metadata": {"name": name}, "spec": {"hostUsers": false, "containers": [container]}});
        let (code, response) = admin.post(PODS, pod).await;
        assert_eq!(code, expected, "{response}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reads_only_the_secrets_and_config_maps_that_our_gateways_use() {
    const GROUP: &str = "gateway.networking.k8s.io";
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (send, node) = (two_namespaces(&server).await, Caller::node(&server, "n1"));
    let url = |path: &str| format!("/apis/{GROUP}/v1/{path}");
    // Creates the definition of a kind, and an object with the name `x`.
    let create = async |kind: &str, path: &str, spec: Value| {
        let (scope, plural) = (path.rsplit_once('/')).map_or(("Cluster", path), |(_, plural)| ("Namespaced", plural));
        assert_eq!(node.get(&url(plural)).await.0, 404);
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let definition = json!({
            "metadata": {"name": format!("{plural}.{GROUP}"),
                "annotations": {"api-approved.kubernetes.io": "unapproved"}},
            "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]},
        });
        send(
            "POST",
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
            definition,
        )
        .await;
        let object =
            json!({"apiVersion": format!("{GROUP}/v1"), "kind": kind, "metadata": {"name": "x"}, "spec": spec});
        assert_eq!(node.post(&url(path), object.clone()).await.0, 403);
        send("POST", &url(path), object).await;
        assert_eq!(node.get(&url(plural)).await.0, 200);
    };
    let readable = async || {
        let mut found = Vec::new();
        for path in [
            "a/secrets",
            "a/secrets/x",
            "a/secrets/y",
            "b/secrets/x",
            "a/configmaps/x",
            "b/configmaps/x",
        ] {
            found.extend((node.get(&format!("/api/v1/namespaces/{path}")).await.0 != 403).then_some(path));
        }
        found.join(" ")
    };
    create(
        "GatewayClass",
        "gatewayclasses",
        json!({"controllerName": "trierarch.io/gateway"}),
    )
    .await;
    let listeners = [("a", 443), ("b", 444)].map(|(name, port)| {
        let tls = json!({"certificateRefs": [{"namespace": name, "name": "x"}]});
        json!({"name": name, "port": port, "protocol": "HTTPS", "tls": tls})
    });
    create(
        "Gateway",
        "namespaces/a/gateways",
        json!({"gatewayClassName": "x", "listeners": listeners}),
    )
    .await;
    let to = |kind: &str| json!([{"group": "", "kind": kind, "name": "x"}]);
    let validation = json!({"hostname": "x.test", "caCertificateRefs": to("ConfigMap")});
    let policy = json!({"targetRefs": to("Service"), "validation": validation});
    create("BackendTLSPolicy", "namespaces/a/backendtlspolicies", policy).await;
    assert_eq!(readable().await, "a/secrets/x");

    let grant = json!({"from": [{"group": GROUP, "kind": "Gateway", "namespace": "a"}], "to": to("Secret")});
    create("ReferenceGrant", "namespaces/b/referencegrants", grant).await;
    let route = json!({"parentRefs": [{"name": "x"}], "rules": [{"backendRefs": [{"name": "x", "port": 80}]}]});
    create("HTTPRoute", "namespaces/a/httproutes", route).await;
    assert_eq!(readable().await, "a/secrets/x b/secrets/x a/configmaps/x");
    send("DELETE", &url("namespaces/b/referencegrants/x"), Value::Null).await;
    assert_eq!(readable().await, "a/secrets/x a/configmaps/x");
    send(
        "PATCH",
        &url("namespaces/a/gateways/x"),
        json!({"spec": {"gatewayClassName": "other"}}),
    )
    .await;
    assert_eq!(readable().await, "");
    server.stop().await;
}

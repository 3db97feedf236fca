//! The cost of validation rules and admission policies, and what policies see of a request.

use serde_json::{Value, json};

use super::{
    Client, DEFINITIONS, HOOKS, MAPS, Standalone, config_map, configuration, create, definition, send, send_as,
};

const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const PODS: &str = "/api/v1/namespaces/default/pods";

/// Creates and binds a policy for all operations on `resource`. `phase` is `validating` or `mutating`.
async fn create_policy(client: &Client, phase: &str, resource: &str, mut spec: Value) {
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]});
    spec["matchConstraints"] = json!({"resourceRules": [rule]});
    let mut binding = json!({"policyName": resource});
    if phase == "validating" {
        binding["validationActions"] = json!(["Deny"]);
    }
    for (plural, spec) in [("policies", spec), ("policybindings", binding)] {
        let object = json!({"metadata": {"name": resource}, "spec": spec});
        create(client, &format!("{ADMISSION}/{phase}admission{plural}"), object).await;
    }
}

#[track_caller]
fn assert_refused((code, status): (u16, Value), expected_code: u16, cause: &str) {
    let message = status["message"].as_str().unwrap_or_default();
    assert!(code == expected_code && message.contains(cause), "{code} {status}");
}

fn pod() -> Value {
    json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn patterns_in_an_object_are_charged_to_its_budget() {
    const FILTERS: &str = "/apis/example.org/v1/filters?dryRun=All";
    let dir = tempfile::tempdir().unwrap();
    let server = Standalone::start(dir.path(), 0).await;
    let client = &Client::of(&server);
    let mut spec = json!({
        "type": "object", "x-kubernetes-validations": [{"rule": "self.patterns.exists(p, self.name.matches(p))"}],
        "properties": {
            "name": {"type": "string", "maxLength": 64, "pattern": r"^\pL{1,63}$"},
            "patterns": {"type": "array", "items": {"type": "string", "maxLength": 64}},
        },
    });
    let unlimited = send(client, "POST", DEFINITIONS, definition("filters", "Filter", &spec)).await;
    assert_refused(
        unlimited,
        422,
        "estimated rule cost exceeds budget by factor of more than 100x",
    );
    spec["properties"]["patterns"]["maxItems"] = 1000.into();
    create(client, DEFINITIONS, definition("filters", "Filter", &spec)).await;

    let filter = |name: &str, patterns: &[String]| json!({"apiVersion": "example.org/v1", "kind": "Filter", "metadata": {"name": "x"}, "spec": {"name": name, "patterns": patterns}});
    let mut patterns: Vec<_> = (881..=1000).map(|count| format!(r"\pL{{{count}}}")).collect();
    assert_refused(
        send(client, "POST", FILTERS, filter("ä", &patterns)).await,
        422,
        "failed rule",
    );
    patterns.push(r"^\p{Ll}$".to_owned());
    create(client, FILTERS, filter("ä", &patterns)).await;
    assert_refused(
        send(client, "POST", FILTERS, filter("ä1", &patterns)).await,
        422,
        "should match",
    );

    let patterns: Vec<_> = (0..200)
        .map(|number| format!("{}{number}", "b{1000}".repeat(8)))
        .collect();
    let costly = send(client, "POST", FILTERS, filter("ä", &patterns)).await;
    assert_refused(costly, 422, "actual cost limit exceeded");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expensive_policy_is_enforced_and_a_timeout_does_not_bypass_it() {
    let dir = tempfile::tempdir().unwrap();
    let server = Standalone::start(dir.path(), 0).await;
    let client = &Client::of(&server);
    let may_delete_nodes =
        "lists.range(5000).all(a, a >= 0) && authorizer.group('').resource('nodes').check('delete').allowed()";
    create_policy(
        client,
        "validating",
        "configmaps",
        json!({"validations": [{"expression": may_delete_nodes}]}),
    )
    .await;
    let role = json!({"metadata": {"name": "writer"}, "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["create"]}]});
    create(client, "/apis/rbac.authorization.k8s.io/v1/clusterroles", role).await;
    let binding = json!({
        "metadata": {"name": "writer"}, "subjects": [{"kind": "User", "name": "ann"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "writer"},
    });
    create(
        client,
        "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
        binding,
    )
    .await;
    create(client, MAPS, config_map("a")).await;
    let as_ann = send_as(client, Some(("ann", "team")), "POST", MAPS, config_map("a")).await;
    assert_refused(as_ann, 422, "failed expression");

    // Each mutation has its own budget, so together they would run for much longer than the request may.
    let expression = "lists.range(200000).all(a, a >= 0) ? Object{} : Object{}";
    let mutation = json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
    let slow = json!({"failurePolicy": "Ignore", "reinvocationPolicy": "Never", "mutations": vec![mutation; 200]});
    create_policy(client, "mutating", "pods", slow).await;
    assert_refused(
        send(client, "POST", &format!("{PODS}?timeout=200ms"), pod()).await,
        504,
        "",
    );
    assert_eq!(send(client, "GET", &format!("{PODS}/p"), Value::Null).await.0, 404);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_sees_the_options_of_a_request() {
    let dir = tempfile::tempdir().unwrap();
    let server = Standalone::start(dir.path(), 0).await;
    let client = &Client::of(&server);
    let mut stored = create(client, PODS, pod()).await;
    stored["metadata"]["labels"] = json!({"a": "b"});
    let echo = json!({"expression": "false", "messageExpression": "'%s'.format([request.options])"});
    create_policy(client, "validating", "pods", json!({"validations": [echo]})).await;
    let applied = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}});
    let uid = json!({"uid": stored["metadata"]["uid"]});
    for (method, suffix, body, mut expected) in [
        ("POST", "", pod(), json!({"kind": "CreateOptions"})),
        (
            "PUT",
            "/p?dryRun=All&fieldValidation=Strict",
            stored,
            json!({"kind": "UpdateOptions", "dryRun": ["All"], "fieldValidation": "Strict"}),
        ),
        (
            "PATCH",
            "/p?fieldManager=m&force=true",
            applied,
            json!({"kind": "UpdateOptions", "fieldManager": "m"}),
        ),
        (
            "DELETE",
            "/p",
            json!({}),
            json!({"kind": "DeleteOptions", "gracePeriodSeconds": 30}),
        ),
        (
            "DELETE",
            "/p",
            json!({"gracePeriodSeconds": 0, "propagationPolicy": "Orphan", "preconditions": uid}),
            json!({"kind": "DeleteOptions", "gracePeriodSeconds": 0, "propagationPolicy": "Orphan", "preconditions": uid}),
        ),
        (
            "DELETE",
            "",
            json!({"gracePeriodSeconds": 5}),
            json!({"kind": "DeleteOptions", "gracePeriodSeconds": 5}),
        ),
    ] {
        expected["apiVersion"] = "meta.k8s.io/v1".into();
        let response = send(client, method, &format!("{PODS}{suffix}"), body).await;
        assert_refused(response, 422, &format!("denied request: {expected}"));
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_apply_to_webhook_configurations_and_keep_atomic_lists() {
    let dir = tempfile::tempdir().unwrap();
    let server = Standalone::start(dir.path(), 0).await;
    let client = &Client::of(&server);
    let expression = "Object{spec: Object.spec{tolerations: [Object.spec.tolerations{key: 'k', operator: 'Exists'}]}}";
    let mutation = json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
    create_policy(
        client,
        "mutating",
        "pods",
        json!({"reinvocationPolicy": "Never", "mutations": [mutation]}),
    )
    .await;
    let cause = "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.tolerations";
    assert_refused(send(client, "POST", PODS, pod()).await, 422, cause);

    // This webhook matches its own configuration and cannot be reached.
    let away = json!({"service": {"namespace": "default", "name": "away"}});
    let mut hook = configuration("away", &away, "Fail", 1);
    hook["metadata"]["labels"] = json!({"for": "away"});
    create(client, HOOKS, hook).await;
    let deny = json!({"validations": [{"expression": "false"}]});
    create_policy(client, "validating", "mutatingwebhookconfigurations", deny).await;
    let hook_path = format!("{HOOKS}/away");
    assert_refused(
        send(client, "DELETE", &hook_path, json!({})).await,
        422,
        "denied request",
    );

    // No policy can prevent the removal of a policy.
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
    let path = format!("{ADMISSION}/validatingadmissionpolicies/mutatingwebhookconfigurations");
    let (_, mut policy) = send(client, "GET", &path, Value::Null).await;
    policy["spec"]["matchConstraints"]["resourceRules"] = json!([rule]);
    assert_eq!(send(client, "PUT", &path, policy).await.0, 200);
    assert_eq!(send(client, "DELETE", &path, json!({})).await.0, 200);
    assert_eq!(send(client, "DELETE", &hook_path, json!({})).await.0, 200);
    server.stop().await;
}

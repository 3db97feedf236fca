//! The token webhook and authorization webhooks: protocol, caching, order, failures and overload.

use std::path::Path;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};
use trierarch_apiserver::external::{AuthorizationWebhookOptions, ExternalOptions, ReviewVersion, TokenWebhookOptions};

use super::mock::{Mock, Request};
use super::{API_AUDIENCE, Cluster, EXTRA_ROUTE, TIMEOUT};
use crate::support::client::Who;

const HOUR: Duration = Duration::from_secs(3600);
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// Accepts the token `valid-NAME` as the user NAME. Allows `guest` everything except escalation and `owner` everything,
/// denies `blocked` everything, and fails for anything that is named `broken`.
fn respond(_url: &str, request: &Request) -> Option<Value> {
    let spec = &request.body["spec"];
    let attributes = &spec["resourceAttributes"];
    if spec["token"] == "broken" || attributes["name"] == "broken" {
        return None;
    }
    let status = match (spec["token"].as_str(), spec["user"].as_str().unwrap_or_default()) {
        (Some(token), _) => match token.strip_prefix("valid-") {
            Some(name) => json!({"authenticated": true, "user": {"username": name, "groups": ["staff"]}}),
            None => json!({"error": "unknown token"}),
        },
        (None, "guest") => json!({"allowed": attributes["verb"] != "escalate"}),
        (None, "owner") => json!({"allowed": true, "reason": "owns the cluster"}),
        (None, "blocked" | "admin") => json!({"allowed": false, "denied": true, "reason": "on leave"}),
        _ => json!({"allowed": false}),
    };
    Some(json!({ "status": status }))
}

fn with_token_webhook(mock: &Mock, dir: &Path, cache_ttl: Duration) -> ExternalOptions {
    let webhook = TokenWebhookOptions {
        config_file: mock.kubeconfig(dir),
        version: ReviewVersion::V1,
        cache_ttl,
    };
    ExternalOptions {
        token_webhook: Some(webhook),
        ..ExternalOptions::default()
    }
}

async fn review_access(cluster: &Cluster, user: &str, name: &str) -> Value {
    let attributes = json!({"verb": "get", "resource": "configmaps", "namespace": "default", "name": name});
    let review = json!({"spec": {"user": user, "resourceAttributes": attributes}});
    cluster
        .create("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review)
        .await["status"]
        .take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_are_reviewed_once_and_the_clusters_own_never() {
    let (dir, mock) = (tempfile::tempdir().expect("a directory"), Mock::start(respond).await);
    let cluster = Cluster::start(&dir, &with_token_webhook(&mock, dir.path(), HOUR)).await;
    let jane = json!({"username": "jane", "groups": ["staff", "system:authenticated"]});
    for _ in 0..2 {
        assert_eq!(cluster.who_is("wrong").await, Err(401));
        assert_eq!(cluster.who_is("valid-jane").await, Ok(jane.clone()));
    }
    assert_eq!(cluster.review_token("valid-jane", &[]).await["user"], jane);
    assert_eq!(
        cluster.review_token("wrong", &[]).await["error"],
        "[invalid bearer token, webhook: unknown token]"
    );
    let request = mock.last_request();
    assert_eq!(
        (request.path.as_str(), request.authorization.as_str()),
        ("/review", "Bearer of-the-master")
    );
    assert!(request.has_client_certificate);
    assert_eq!(request.body["apiVersion"], "authentication.k8s.io/v1");
    assert_eq!(
        request.body["spec"],
        json!({"token": "valid-jane", "audiences": [API_AUDIENCE]})
    );

    for (audience, is_valid) in [(API_AUDIENCE, true), ("vault", false)] {
        let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
        let issued = cluster.create(path, &json!({"spec": {"audiences": [audience]}})).await;
        let user = cluster
            .who_is(issued["status"]["token"].as_str().expect("a token"))
            .await;
        assert_eq!(user.is_ok(), is_valid);
    }
    assert_eq!(mock.request_count(), 2);
    assert_ne!(
        cluster.review_token("valid-jane", &["vault"]).await["authenticated"],
        true
    );
    for expected_count in [6, 9] {
        assert_eq!(cluster.who_is("broken").await, Err(401));
        assert_eq!(
            mock.request_count(),
            expected_count,
            "a failure is retried twice, and not cached"
        );
    }
    cluster.server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_tokens_do_not_keep_known_users_from_the_webhook() {
    let (dir, mock) = (tempfile::tempdir().expect("a directory"), Mock::start(respond).await);
    let cluster = Cluster::start(&dir, &with_token_webhook(&mock, dir.path(), Duration::ZERO)).await;
    assert!(cluster.who_is("valid-jane").await.is_ok());
    let api = cluster.server.handle.api();
    let authenticate = |token: String| async move {
        let outcome = api.with_external(|| api.authenticate_token(&token)).await;
        outcome.map(|found| found.user.name).map_err(|error| error.message)
    };
    mock.is_paused.send_replace(true);
    let mut flood: FuturesUnordered<_> = (0..600).map(|index| authenticate(format!("random-{index}"))).collect();
    let first = flood.next().await.expect("a result");
    assert_eq!(first, Err("Too many requests, please try again later.".to_owned()));
    assert_eq!(cluster.send(Who::Admin, &[], MAPS, &Value::Null).await.0, 200);

    // The flood keeps its slots, because nothing polls it any more.
    mock.is_paused.send_replace(false);
    let jane = tokio::time::timeout(TIMEOUT, cluster.who_is("valid-jane")).await;
    assert!(jane.expect("a response").is_ok());
    assert!(mock.request_count() <= 2 + 64, "{} calls", mock.request_count());
    assert_eq!(cluster.who_is("valid-newcomer").await, Err(429));
    drop(flood);
    assert!(cluster.who_is("valid-newcomer").await.is_ok());
    cluster.server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_after_rbac_decides_every_kind_of_check() {
    let (dir, mock) = (tempfile::tempdir().expect("a directory"), Mock::start(respond).await);
    let options = ExternalOptions {
        authorization_webhook: Some(AuthorizationWebhookOptions {
            config_file: mock.kubeconfig(dir.path()),
            version: ReviewVersion::V1Beta1,
            authorized_ttl: HOUR,
            unauthorized_ttl: Duration::ZERO,
        }),
        ..with_token_webhook(&mock, dir.path(), HOUR)
    };
    let cluster = Cluster::start(&dir, &options).await;
    let get = async |token: &str, path: &str| cluster.with_token(token, path, &Value::Null).await.0;
    assert_eq!(
        [get("valid-jane", MAPS).await, get("valid-guest", MAPS).await],
        [403, 200]
    );
    let attributes = json!({"namespace": "default", "verb": "list", "version": "v1", "resource": "configmaps"});
    assert_eq!(
        mock.last_request().body,
        json!({
            "apiVersion": "authorization.k8s.io/v1beta1", "kind": "SubjectAccessReview", "metadata": {},
            "spec": {"user": "guest", "group": ["staff", "system:authenticated"], "resourceAttributes": attributes},
        })
    );
    let count = mock.request_count();
    assert_eq!(
        [get("valid-guest", MAPS).await, get("valid-jane", "/version").await],
        [200, 200]
    );
    assert_eq!(mock.request_count(), count, "one is cached, and RBAC allows the other");
    assert_eq!(get("valid-jane", MAPS).await, 403);
    assert_eq!(mock.request_count(), count + 1, "a refusal has its own lifetime");
    assert_eq!(
        [
            get("valid-jane", EXTRA_ROUTE).await,
            get("valid-guest", EXTRA_ROUTE).await
        ],
        [403, 200]
    );
    assert_eq!(get("valid-guest", &format!("{MAPS}/broken")).await, 500);
    assert_eq!(
        review_access(&cluster, "owner", "a").await,
        json!({"allowed": true, "reason": "owns the cluster"})
    );

    let role =
        json!({"metadata": {"name": "r"}, "rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}]});
    for (user, create_code, impersonate_code) in [("jane", 403, 403), ("guest", 403, 200), ("owner", 201, 200)] {
        let (code, response) = cluster
            .with_token(&format!("valid-{user}"), &format!("{RBAC}/clusterroles"), &role)
            .await;
        assert_eq!(code, create_code, "{response}");
        let bearer = format!("Bearer valid-{user}");
        let headers = [
            ("authorization", bearer.as_str()),
            ("impersonate-user", "x"),
            ("impersonate-group", "y"),
        ];
        assert_eq!(
            cluster.send(Who::Anonymous, &headers, "/version", &Value::Null).await.0,
            impersonate_code
        );
    }

    let admission = "/apis/admissionregistration.k8s.io/v1";
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let validation = json!({"expression": "authorizer.group('').resource('secrets').check('escalate').allowed()"});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]});
    let policy = json!({"metadata": {"name": "p"}, "spec": spec});
    cluster
        .create(&format!("{admission}/validatingadmissionpolicies"), &policy)
        .await;
    let binding = json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    cluster
        .create(&format!("{admission}/validatingadmissionpolicybindings"), &binding)
        .await;
    for (token, expected) in [("valid-guest", 422), ("valid-owner", 201)] {
        let (code, response) = cluster
            .with_token(token, MAPS, &json!({"metadata": {"name": "m"}}))
            .await;
        assert_eq!(code, expected, "{response}");
    }
    cluster.server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_before_rbac_can_deny_and_has_a_failure_policy() {
    let (dir, mock) = (tempfile::tempdir().expect("a directory"), Mock::start(respond).await);
    let (path, kubeconfig) = (dir.path().join("authorization.yaml"), mock.kubeconfig(dir.path()));
    let configure = |failure_policy: &str, timeout: &str| {
        let webhook = json!({
            "timeout": timeout, "failurePolicy": failure_policy, "subjectAccessReviewVersion": "v1",
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": kubeconfig},
            "matchConditionSubjectAccessReviewVersion": "v1",
            "matchConditions": [{"expression": "has(request.resourceAttributes)"}],
        });
        let authorizers = json!([
            {"type": "Webhook", "name": "guard", "webhook": webhook},
            {"type": "Node", "name": "node"}, {"type": "RBAC", "name": "rbac"},
        ]);
        let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration", "authorizers": authorizers});
        std::fs::write(&path, config.to_string()).expect("written");
    };
    configure("Deny", "30s");
    let options = ExternalOptions {
        authorization_config: Some(path.clone()),
        ..with_token_webhook(&mock, dir.path(), HOUR)
    };
    let cluster = Cluster::start(&dir, &options).await;
    let binding = json!({
        "metadata": {"name": "staff"}, "subjects": [{"kind": "Group", "name": "staff"}],
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
    });
    // The webhook would deny the administrator, but is not asked about members of `system:masters`.
    cluster.create(&format!("{RBAC}/clusterrolebindings"), &binding).await;
    let get = async |token: &str, path: &str| cluster.with_token(token, path, &Value::Null).await.0;
    assert_eq!(
        [get("valid-blocked", MAPS).await, get("valid-jane", MAPS).await],
        [403, 200]
    );
    assert_eq!(mock.last_request().body["spec"]["groups"][0], "staff");
    assert_eq!(
        get("valid-blocked", "/version").await,
        200,
        "the match condition excludes it"
    );
    assert_eq!(
        review_access(&cluster, "blocked", "a").await,
        json!({"allowed": false, "denied": true, "reason": "on leave"})
    );
    assert_eq!(get("valid-jane", &format!("{MAPS}/broken")).await, 500);

    mock.is_paused.send_replace(true);
    for (failure_policy, expected) in [("Deny", 500), ("NoOpinion", 200)] {
        configure(failure_policy, "50ms");
        assert!(cluster.external.reload().await.is_empty());
        assert_eq!(get("valid-jane", MAPS).await, expected, "{failure_policy}");
    }
    cluster.server.stop().await;
}

//! The objects and the kubeconfig that every command line starts from.

use std::sync::LazyLock;

use base64::Engine as _;
use serde_json::{Value, json};

pub(super) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const REVISION: &str = "deployment.kubernetes.io/revision";

/// A value for `spec.request` of a CertificateSigningRequest.
pub(crate) static SIGNING_REQUEST: LazyLock<String> = LazyLock::new(|| {
    let key = rcgen::KeyPair::generate().expect("the default algorithm is supported");
    let pem = rcgen::CertificateParams::new(["shop.invalid", "db.invalid", "192.0.2.1"].map(str::to_owned))
        .and_then(|parameters| parameters.serialize_request(&key)?.pem())
        .expect("the names are valid");
    base64::engine::general_purpose::STANDARD.encode(pem)
});

/// Returns the paths and contents of the objects, in the order of their creation. In place of its UID, an owner
/// reference has the path of the owner.
pub(super) fn objects() -> Vec<(String, Value)> {
    let mut objects = Vec::new();
    let mut add = |collection: &str, name: &str, tier: &str, mut object: Value| {
        object["metadata"]["name"] = json!(name);
        object["metadata"]["labels"]["tier"] = json!(tier);
        object["metadata"]["annotations"]["note"] = json!("blue");
        objects.push((format!("{collection}/{name}"), object));
    };
    let core = |plural: &str| format!("/api/v1/namespaces/shop/{plural}");
    let apps = |plural: &str| format!("/apis/apps/v1/namespaces/shop/{plural}");

    for namespace in ["shop", "other"] {
        add("/api/v1/namespaces", namespace, "web", json!({}));
        let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
        add(
            &accounts,
            "default",
            "web",
            json!({"automountServiceAccountToken": false}),
        );
    }
    let taints = json!([{"key": "gpu", "value": "yes", "effect": "NoSchedule"}, {"key": "gpu", "effect": "NoExecute"}]);
    add("/api/v1/nodes", "one", "web", json!({"spec": {"taints": taints}}));
    add("/api/v1/nodes", "two", "db", json!({"spec": {"unschedulable": true}}));

    let mut edited = applied("Secret", json!({"data": {"key": "b2xk"}}));
    edited["data"]["key"] = json!("aGFuZA==");
    add(&core("secrets"), "web", "web", edited);
    add(&core("secrets"), "db", "db", json!({"data": {"key": "b2xk"}}));
    add(
        "/api/v1/namespaces/other/secrets",
        "web",
        "web",
        json!({"data": {"key": "ZmFy"}}),
    );
    let service = json!({"type": "NodePort", "clusterIP": "10.96.0.50", "ports": [{"port": 80, "nodePort": 30050}]});
    add(
        &core("services"),
        "web",
        "web",
        applied("Service", json!({"spec": service})),
    );

    let mut paused = workload("db", 1, 1);
    paused["spec"]["paused"] = json!(true);
    add(&apps("deployments"), "web", "web", workload("web", 2, 2));
    add(&apps("deployments"), "db", "db", paused);
    for revision in [1, 2] {
        let mut set = workload("web", revision, 0);
        set["metadata"]["ownerReferences"] = json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web",
            "controller": true, "uid": apps("deployments/web")}]);
        add(&apps("replicasets"), &format!("web-{revision}"), "web", set);
    }

    let containers = json!([{"name": "main", "image": "shop:1"}]);
    let mut pod = json!({"spec": {"nodeName": "one", "restartPolicy": "Never", "containers": containers}});
    let cron_job = json!({"spec": {"schedule": "@daily", "jobTemplate": {"spec": {"template": pod}}}});
    add("/apis/batch/v1/namespaces/shop/cronjobs", "nightly", "db", cron_job);
    add(&core("pods"), "web", "web", pod.clone());
    pod["spec"]["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
    add(&core("pods"), "db", "db", pod);

    let rbac = |plural: &str| format!("/apis/rbac.authorization.k8s.io/v1/namespaces/shop/{plural}");
    let rule = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list"]});
    let binding = json!({"roleRef": {"kind": "Role", "name": "staff"}, "subjects": [{"kind": "User", "name": "old"}]});
    add(&rbac("roles"), "staff", "web", json!({"rules": [rule]}));
    add(&rbac("rolebindings"), "staff", "web", binding);

    let requests = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let request = json!({"signerName": "shop.invalid/web", "usages": ["server auth"], "request": *SIGNING_REQUEST});
    add(requests, "web", "web", json!({"spec": request}));
    objects
}

/// Returns a kubeconfig for a server, with spare entries named `lab` for `kubectl config` to change.
pub(super) fn kubeconfig(server: &str, token: &str) -> Value {
    let cluster = |server| json!({"server": server, "insecure-skip-tls-verify": true});
    let context = |name| json!({"name": name, "context": {"cluster": name, "user": name, "namespace": "shop"}});
    json!({"apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster(server)}, {"name": "lab", "cluster": cluster(server)}],
        "users": [{"name": "test", "user": {"token": token}}, {"name": "lab", "user": {"token": "old"}}],
        "contexts": [context("test"), context("lab")]})
}

/// Returns the object `web` as `kubectl apply` would have created it.
fn applied(kind: &str, mut object: Value) -> Value {
    object["apiVersion"] = json!("v1");
    object["kind"] = json!(kind);
    object["metadata"] = json!({"name": "web", "namespace": "shop", "annotations": {}});
    object["metadata"]["annotations"][LAST_APPLIED] = json!(object.to_string());
    object
}

fn workload(app: &str, revision: u32, replicas: u32) -> Value {
    let containers = json!([
        {"name": "main", "image": format!("shop:{revision}"), "env": [{"name": "MODE", "value": "fast"}]},
        {"name": "side", "image": "side:1"}]);
    json!({"metadata": {"labels": {"app": app}, "annotations": {REVISION: revision.to_string()}},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": app}},
            "template": {"metadata": {"labels": {"app": app}}, "spec": {"containers": containers}}}})
}

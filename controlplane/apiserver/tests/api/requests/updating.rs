//! What an update may leave out or get wrong, and how it is refused otherwise.

use trierarch_api::json::{str_field, unset};

use super::*;

const STRATEGIC: &str = "application/strategic-merge-patch+json";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn updates_are_as_lenient_as_in_kubernetes() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Caller::admin(&server);
    let pod = json!({
        "metadata": {"name": "web", "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "app", "image": "web"}]},
    });

    Box::pin(only_a_strategic_patch_may_name_another_kind(&client, &pod)).await;
    Box::pin(a_replaced_pod_keeps_its_priority(&client, pod)).await;
    server.stop().await;
}

async fn only_a_strategic_patch_may_name_another_kind(client: &Caller, template: &Value) {
    let sets = "/apis/apps/v1/namespaces/default/replicasets";
    let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": template});
    assert_eq!(
        client
            .post(sets, json!({"metadata": {"name": "web"}, "spec": spec}))
            .await
            .0,
        201
    );

    for (path, kind, replicas) in [("web/scale", "Scale", 2), ("web", "ReplicaSet", 3)] {
        let path = format!("{sets}/{path}");
        let patch = json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": {"replicas": replicas}});
        assert_eq!(
            client
                .send("PATCH", &path, "application/merge-patch+json", &patch)
                .await
                .0,
            422
        );

        let (_, patched) = client.send("PATCH", &path, STRATEGIC, &patch).await;
        assert_eq!(patched["kind"], kind, "{patched}");
        assert_eq!(patched["spec"]["replicas"], replicas);

        let (_, status) = client
            .send("PATCH", &path, STRATEGIC, &json!({"metadata": {"labels": "a=b"}}))
            .await;
        assert!(
            str_field(&status, "message").contains("cannot restore map from string"),
            "{status}"
        );
    }
}

async fn a_replaced_pod_keeps_its_priority(client: &Caller, pod: Value) {
    let path = "/api/v1/namespaces/default/pods/web";
    let account = json!({"metadata": {"name": "default"}});
    client.post("/api/v1/namespaces/default/serviceaccounts", account).await;
    let (_, mut pod) = client.post("/api/v1/namespaces/default/pods", pod).await;

    unset(&mut pod["spec"], "priority");
    unset(&mut pod["spec"], "preemptionPolicy");
    let (_, mut pod) = client.send("PUT", path, "application/json", &pod).await;
    assert_eq!(pod["spec"]["priority"], 0, "{pod}");
    assert_eq!(pod["spec"]["preemptionPolicy"], "PreemptLowerPriority");

    pod["spec"]["priority"] = 7.into();
    pod["spec"]["containers"][0]["workingDir"] = "/srv".into();
    let (_, status) = client.send("PUT", path, "application/json", &pod).await;
    let fields = "changes spec.containers[0].workingDir, spec.priority";
    assert!(str_field(&status, "message").ends_with(fields), "{status}");
}

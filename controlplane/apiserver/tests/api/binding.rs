//! The scheduler's fast path for binding a pod has the same result as a client's Binding.

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::{GroupResource, IndexTerm, Object, ObjectKey, Reason, Subresource, Uid};
use trierarch_apiserver::local::Patch;
use trierarch_apiserver::{Local, User};

use crate::support::Standalone;
use crate::support::client::{Client, Who, whole};

const PODS: GroupResource = GroupResource::new("", "pods");

/// Returns a pod without the fields that differ between otherwise identical pods.
fn normalized(pod: &Object) -> Value {
    let mut pod = Value::clone(&pod.value());
    for field in ["name", "uid", "resourceVersion", "creationTimestamp"] {
        pod["metadata"][field].take();
    }
    for (list, time) in [
        ("/metadata/managedFields", "time"),
        ("/status/conditions", "lastTransitionTime"),
    ] {
        for item in pod.pointer_mut(list).and_then(Value::as_array_mut).expect(list) {
            assert!(item[time].take().is_string(), "{list}");
        }
    }
    pod
}

#[actix_rt::test]
async fn the_scheduler_binds_as_a_client_does() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = Standalone::start(dir.path(), 0).await;
    let (local, client) = (
        Local::new(Arc::clone(server.handle.api()), User::system("system:test")),
        Client::of(&server),
    );
    let account = json!({"metadata": {"name": "own"}});
    local
        .create(&GroupResource::new("", "serviceaccounts"), "default", account)
        .await
        .expect("created");
    let create = async |name: &str, was_unschedulable: bool| {
        let owner = json!({"apiVersion": "v1", "kind": "ReplicationController", "name": "o", "uid": "o"});
        let spec = json!({"serviceAccountName": "own", "automountServiceAccountToken": false, "containers": [{"name": "c", "image": "i"}]});
        let pod = json!({"metadata": {"name": name, "ownerReferences": [owner]}, "spec": spec});
        let pod = local.create(&PODS, "default", pod).await.expect("created");
        if was_unschedulable {
            let status = json!({"nominatedNodeName": "n", "conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]});
            local
                .patch(
                    &pod.key(),
                    Patch::Strategic,
                    json!({"status": status}),
                    Some(Subresource::Status),
                )
                .await
                .expect("patched");
        }
        pod
    };
    for was_unschedulable in [false, true] {
        let [scheduler_pod, client_pod] = ["ours", "theirs"].map(|name| format!("{name}-{was_unschedulable}"));
        let (pod, _) = (
            create(&scheduler_pod, was_unschedulable).await,
            create(&client_pod, was_unschedulable).await,
        );
        let bind = async |uid: &str, node: &str| {
            local
                .bind("default", &scheduler_pod, uid, node)
                .await
                .map_err(|error| error.reason)
        };
        assert_eq!(bind(&pod.uid.0, "no name").await.err(), Some(Reason::Invalid));
        assert!(bind("of-an-earlier-pod", "n").await.is_err());
        let bound = bind(&pod.uid.0, "n").await.expect("bound");
        assert_eq!(bind(&pod.uid.0, "other").await.err(), Some(Reason::Conflict));

        let (path, json) = (
            format!("/api/v1/namespaces/default/pods/{client_pod}/binding"),
            [("content-type".into(), "application/json".into())],
        );
        let binding =
            json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": client_pod}, "target": {"name": "n"}})
                .to_string();
        assert_eq!(
            client
                .send(Who::Admin, "POST", &path, &json, binding.into())
                .await
                .expect("a response")
                .status(),
            201
        );
        let snapshot = local.snapshot();
        assert_eq!(
            normalized(&bound),
            normalized(&snapshot.get(&PODS, "default", &client_pod).expect("the pod exists"))
        );
        for term in [IndexTerm::Node("n".to_owned()), IndexTerm::Owner(Uid("o".to_owned()))] {
            let found: Vec<ObjectKey> = snapshot
                .by_term(&PODS, None, &term)
                .iter()
                .map(|pod| pod.key())
                .collect();
            assert!(found.contains(&bound.key()), "{term:?}");
        }
    }
    for (fields, expected) in [
        ("spec.nodeName=n", 4),
        ("spec.nodeName=m", 0),
        ("spec.nodeName=n,status.phase=Running", 0),
    ] {
        let response = client
            .send(
                Who::Admin,
                "GET",
                &format!("/api/v1/pods?fieldSelector={fields}"),
                &[],
                "".into(),
            )
            .await
            .expect("a response");
        let list: Value = serde_json::from_slice(&whole(response).await.expect("a body")).expect("JSON");
        assert_eq!(list["items"].as_array().map(Vec::len), Some(expected), "{fields}");
    }
    server.stop().await;
}

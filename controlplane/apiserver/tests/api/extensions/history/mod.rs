//! The history endpoint, and the client library that reads it and undoes changes.

mod groups;
mod reading;
mod undoing;

use serde_json::{Value, json};
use trierarch_client::{Client, PatchKind, Route, kubeconfig};
use trierarch_history::{Error, Plan, Target};

use crate::support::Standalone;

const RBAC: &str = "rbac.authorization.k8s.io/v1";

/// A server with the namespace `shop`. It runs no controllers.
struct Fixture {
    server: Standalone,
    admin: Client,
    _dir: tempfile::TempDir,
}

/// Identifies an object in the namespace `shop`.
fn target(api_version: &str, kind: &str, name: &str) -> Target {
    Target {
        api_version: api_version.to_owned(),
        kind: kind.to_owned(),
        plural: kind.to_lowercase().replace("policy", "policie") + "s",
        namespace: Some("shop".to_owned()),
        name: name.to_owned(),
    }
}

fn map(name: &str) -> Target {
    target("v1", "ConfigMap", name)
}

fn shop() -> Target {
    Target {
        namespace: None,
        ..target("v1", "Namespace", "shop")
    }
}

fn collection(target: &Target) -> String {
    let root = if target.api_version == "v1" { "api" } else { "apis" };
    let scope = if target.namespace.is_some() {
        "namespaces/shop/"
    } else {
        ""
    };
    format!("/{root}/{}/{scope}{}", target.api_version, target.plural)
}

fn path(target: &Target) -> String {
    format!("{}/{}", collection(target), target.name)
}

fn data(value: &str) -> Value {
    json!({"data": {"key": value}})
}

fn pod() -> Value {
    json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

fn deployment() -> Value {
    json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": pod()}})
}

fn status_code(error: Error) -> u16 {
    match error {
        Error::Request(error) => error.reason().expect("a refusal").code(),
        other => panic!("{other}"),
    }
}

impl Fixture {
    async fn start() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let (server, config) = (Standalone::start(dir.path(), 0).await, dir.path().join("kubeconfig"));
        std::fs::write(&config, server.kubeconfig().to_string()).expect("a file");
        let (admin, _) = kubeconfig::client(&[config], None, "test").expect("a client");
        let fixture = Self {
            server,
            admin,
            _dir: dir,
        };
        fixture.create(&shop(), json!({})).await;
        fixture
    }

    /// Binds a ClusterRole to a user in `shop`, and returns that user's client.
    async fn user(&self, name: &str, role: &str) -> Client {
        let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role});
        let binding = json!({"roleRef": role, "subjects": [{"kind": "User", "name": name}]});
        self.create(&target(RBAC, "RoleBinding", name), binding).await;
        let route = Route {
            headers: vec![("Impersonate-User".to_owned(), name.to_owned())],
            ..Route::default()
        };
        Client::with_route(self.admin.config().clone(), route).expect("a client")
    }

    async fn create(&self, target: &Target, mut object: Value) -> Value {
        (object["apiVersion"], object["kind"]) = (json!(target.api_version), json!(target.kind));
        object["metadata"]["name"] = json!(target.name);
        self.admin
            .create(&collection(target), &object)
            .await
            .expect("a created object")
    }

    async fn patch(&self, target: &Target, subresource: &str, patch: Value) -> Value {
        let path = path(target) + subresource;
        self.admin
            .patch(&path, PatchKind::Merge, &patch)
            .await
            .expect("a patched object")
    }

    async fn get(&self, target: &Target) -> Value {
        self.admin.get(&path(target)).await.expect("an object")
    }

    async fn delete(&self, target: &Target) {
        let options = json!({"propagationPolicy": "Background", "gracePeriodSeconds": 0});
        self.admin
            .delete(&path(target), Some(&options))
            .await
            .expect("a deletion");
    }

    /// Removes the terminating namespace, as its controller would.
    async fn finalize_shop(&self) {
        let mut namespace = self.get(&shop()).await;
        namespace["spec"]["finalizers"] = json!([]);
        let _: Value = self
            .admin
            .replace(&(path(&shop()) + "/finalize"), &namespace)
            .await
            .expect("a removal");
    }

    async fn prepare(&self, target: &Target, to_revision: Option<u64>) -> Result<Plan, Error> {
        Box::pin(trierarch_history::prepare(&self.admin, target, to_revision)).await
    }

    async fn undo(&self, target: &Target) -> Vec<String> {
        let plan = self.prepare(target, None).await.expect("a plan");
        trierarch_history::execute_with_warnings(&self.admin, &plan, &drop::<String>)
            .await
            .expect("an undo")
    }
}

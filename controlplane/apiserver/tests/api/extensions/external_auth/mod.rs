//! OpenID Connect providers, and webhooks for authentication and authorization, with mock services on loopback.

mod mock;
mod oidc;
mod webhooks;

use std::sync::Arc;
use std::time::Duration;

use actix_web::{HttpResponse, web};
use serde_json::{Value, json};
use trierarch_apiserver::config::Extra;
use trierarch_apiserver::external::{ExternalAuth, ExternalOptions};

use crate::support::Standalone;
use crate::support::client::{Client, Who, whole};

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);
const API_AUDIENCE: &str = "https://kubernetes.default.svc.cluster.local";
/// An extra route that requires authorization.
const EXTRA_ROUTE: &str = "/raft/v1/status";

struct Cluster {
    server: Standalone,
    client: Client,
    external: Arc<ExternalAuth>,
}

impl Cluster {
    async fn start(dir: &tempfile::TempDir, options: &ExternalOptions) -> Self {
        let external = ExternalAuth::load(options, API_AUDIENCE, |path| std::fs::read_to_string(path));
        let external = external.expect("a valid configuration").expect("something is enabled");
        let extra: Extra = Arc::new(|routes, _| {
            routes.route(EXTRA_ROUTE, web::get().to(|| async { HttpResponse::Ok().finish() }));
        });
        let store = dir.path().join("store");
        let adjust = |settings: &mut trierarch_apiserver::Settings| settings.external = Some(Arc::clone(&external));
        let server = Box::pin(Standalone::start_with(&store, 0, adjust, Some(extra))).await;
        Self {
            client: Client::of(&server),
            server,
            external,
        }
    }

    async fn send(&self, who: Who, headers: &[(&str, &str)], path: &str, body: &Value) -> (u16, Value) {
        let headers: Vec<_> = (headers.iter().chain(&[("content-type", "application/json")]))
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let (method, body) = match body {
            Value::Null => ("GET", String::new()),
            body => ("POST", body.to_string()),
        };
        let response = self.client.send(who, method, path, &headers, body.into()).await;
        let response = response.expect("a response");
        let code = response.status().as_u16();
        let body = whole(response).await.expect("a body");
        (code, serde_json::from_slice(&body).unwrap_or_default())
    }

    /// Sends a `POST` with a bearer token, or a `GET` if `body` is null.
    async fn with_token(&self, token: &str, path: &str, body: &Value) -> (u16, Value) {
        let header = format!("Bearer {token}");
        self.send(Who::Anonymous, &[("authorization", &header)], path, body)
            .await
    }

    /// Creates an object as the administrator.
    async fn create(&self, path: &str, body: &Value) -> Value {
        let (code, created) = self.send(Who::Admin, &[], path, body).await;
        assert_eq!(code, 201, "{created}");
        created
    }

    /// Returns the user that a token authenticates, or the status code.
    async fn who_is(&self, token: &str) -> Result<Value, u16> {
        let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
        match self.with_token(token, path, &json!({})).await {
            (201, mut review) => Ok(review["status"]["userInfo"].take()),
            (code, _) => Err(code),
        }
    }

    async fn review_token(&self, token: &str, audiences: &[&str]) -> Value {
        let review = json!({"spec": {"token": token, "audiences": audiences}});
        self.create("/apis/authentication.k8s.io/v1/tokenreviews", &review)
            .await["status"]
            .take()
    }
}

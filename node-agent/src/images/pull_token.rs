//! The token with which a node authenticates to the masters' image registry. It belongs to a service account that may
//! only pull images, and for which every node may request tokens. The masters bind the token to the Node, so it becomes
//! invalid when the Node is deleted.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};
use trierarch_client::{Client, Reflector};
use trierarch_images::{Auth, Mirror, RegistryOptions};

use crate::clock;
use crate::node::credentials::Credentials;

const PATH: &str = "/api/v1/namespaces/kube-system/serviceaccounts/image-puller/token";
/// The lifetime that is requested for a token.
const LIFETIME_SECONDS: i64 = 3600;
/// A token that expires sooner than this is no longer used for a pull.
const REMAINING_LIFETIME_MIN: SignedDuration = SignedDuration::from_mins(10);

/// Requests tokens and caches the latest one.
pub struct PullToken {
    client: Client,
    node_name: String,
    nodes: Reflector<Node>,
    cached: tokio::sync::Mutex<Option<IssuedToken>>,
    credentials: Option<Arc<Credentials>>,
}

/// A token that the masters have issued.
#[derive(Clone, Debug, PartialEq, Eq)]
struct IssuedToken {
    token: String,
    expires_at: Timestamp,
    /// The UID of the Node that the token is bound to, if the agent knew it at the time of the request.
    node_uid: Option<String>,
}

impl PullToken {
    /// Creates a token cache for the agent of `node_name` that requests tokens through `client`.
    pub fn new(client: Client, node_name: String, node: Reflector<Node>) -> Self {
        Self {
            client,
            node_name,
            nodes: node,
            cached: tokio::sync::Mutex::default(),
            credentials: None,
        }
    }

    /// Makes the token and the mirrors' CA certificates follow rotations.
    pub(crate) fn with_credentials(self, credentials: Option<Arc<Credentials>>) -> Self {
        Self { credentials, ..self }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns `options` with credentials for the masters' mirrors, or without these mirrors if no token can be
    /// obtained.
    pub async fn authenticated(&self, options: &RegistryOptions) -> RegistryOptions {
        let mut options = options.clone();
        if options.mirrors.is_empty() {
            return options;
        }
        if let Some(credentials) = &self.credentials {
            for mirror in &mut options.mirrors {
                mirror.ca_pem = Some(credentials.trust.pem().into_bytes());
            }
            self.cached
                .lock()
                .await
                .take_if(|issued| credentials.is_outdated_token(&issued.token));
        }
        let token = self.token().await;
        let configured = options.mirrors.iter().map(|mirror| mirror.url.clone()).collect();
        let masters = pull_order(self.client.current_server(), self.client.live_servers(), configured);
        let template = options.mirrors.swap_remove(0);
        let mirror = |url| Mirror {
            url,
            ..template.clone()
        };
        options.mirrors = masters.into_iter().map(mirror).collect();
        match token {
            Some(token) => options
                .mirrors
                .iter_mut()
                .for_each(|mirror| mirror.auth = Auth::Bearer(token.clone())),
            None => options.mirrors.clear(),
        }
        options
    }

    async fn token(&self) -> Option<String> {
        let mut last = self.cached.lock().await;
        let node = self
            .nodes
            .get("", &self.node_name)
            .and_then(|node| node.metadata.uid.clone());
        if let Some(token) = usable_token(last.as_ref(), node.as_deref(), clock::now()) {
            return Some(token);
        }
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": LIFETIME_SECONDS},
        });
        match self.client.create::<Value>(PATH, &request).await {
            Ok(response) => {
                *last = parse_token(&response, node.clone());
                usable_token(last.as_ref(), node.as_deref(), clock::now())
            }
            Err(error) => {
                tracing::warn!(%error, "Could not get an image pull token from the masters");
                None
            }
        }
    }
}

/// Returns the masters to pull from. The current one comes first. The other live ones follow, because a master can serve
/// the API and yet lack an image, for example if its disk is full.
fn pull_order(current: String, live: Vec<String>, configured: Vec<String>) -> Vec<String> {
    let others = if live.is_empty() { configured } else { live };
    let mut masters = Vec::from_iter(others.into_iter().filter(|master| *master != current));
    masters.insert(0, current);
    masters
}

/// Extracts the token and its expiry time from a `TokenRequest` response.
fn parse_token(response: &Value, node: Option<String>) -> Option<IssuedToken> {
    let status = &response["status"];
    Some(IssuedToken {
        token: status["token"].as_str()?.to_owned(),
        expires_at: status["expirationTimestamp"].as_str()?.parse().ok()?,
        node_uid: node,
    })
}

/// Returns the token if it remains valid long enough for a pull and was issued to the current Node.
fn usable_token(issued: Option<&IssuedToken>, node: Option<&str>, now: Timestamp) -> Option<String> {
    issued
        .filter(|issued| issued.expires_at > now + REMAINING_LIFETIME_MIN && issued.node_uid.as_deref() == node)
        .map(|issued| issued.token.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_come_from_the_current_master_and_then_from_the_other_live_ones() {
        let list = |names: &str| Vec::from_iter(names.chars().map(String::from));
        assert_eq!(pull_order("b".to_owned(), list("abc"), list("x")), list("bac"));
        assert_eq!(pull_order("b".to_owned(), list(""), list("xb")), list("bx"));
    }

    #[test]
    fn a_token_is_used_until_shortly_before_it_expires() {
        let response = json!({"status": {"token": "t", "expirationTimestamp": "2026-01-01T01:00:00Z"}});
        let token = parse_token(&response, Some("u".to_owned()));
        let at = |text: &str| usable_token(token.as_ref(), Some("u"), text.parse().unwrap());
        assert_eq!(at("2026-01-01T00:49:00Z").as_deref(), Some("t"));
        assert_eq!(at("2026-01-01T00:51:00Z"), None);
        let early = "2026-01-01T00:00:00Z".parse().unwrap();
        assert_eq!(
            usable_token(token.as_ref(), Some("v"), early),
            None,
            "the Node was deleted and registered again"
        );
        assert_eq!(usable_token(None, None, early), None);
        assert_eq!(parse_token(&json!({"status": {}}), None), None);
    }
}

//! The state shared by the agent's actors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, Secret};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::spec::downward::NodeFacts;
use super::volumes::payload::{TokenRequest, token_requests};
use crate::clock;
use crate::context::NodeContext;
pub use crate::deprecated::kubelet_context::*;
use crate::pod::sources::{Reference, Sources, expected_references, references};
pub use crate::pod::watched::{Watched, WatchedObject};
use crate::storage::context::StorageContext;

/// How long a new pod waits for a missing optional ConfigMap or Secret.
const OPTIONAL_SOURCE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a pod's start waits for the initial sync of the objects that it references.
const INITIAL_SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum time before a token is renewed, regardless of clock skew.
const TOKEN_USE_MIN: SignedDuration = SignedDuration::from_secs(10);

/// The state that the kubelet's actors share. It dereferences to the [`NodeContext`].
pub struct Context {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) storage: Arc<StorageContext>,
    pub(crate) enforcement: Arc<crate::network::policy::Enforcement>,
    /// Limits how many pod operations do kernel work at a time. More would only slow down each other and the heartbeat.
    pub turns: Semaphore,
    pub(crate) shutdown: crate::shutdown::Gate,
    /// Held from choosing the ID range of a user namespace until its sandbox is ready.
    pub(crate) id_allocation: Mutex<()>,
    /// Whether containers that request no AppArmor profile get the default one. `None` while that is unknown.
    pub(super) confines_by_default: tokio::sync::watch::Sender<Option<bool>>,
    pub(super) projections: Arc<super::certificates::NodeProjections>,
    pub(super) static_pods: super::static_pods::StaticPods,
    pub(crate) exits: super::exits::Exits,
}

impl Context {
    /// Creates the state of a kubelet that does kernel work for at most `concurrency` pods at a time.
    pub(crate) fn new(node: NodeContext, concurrency: usize) -> Self {
        let node = Arc::new(node);
        let storage = Arc::new(StorageContext::new(Arc::clone(&node)));
        Self {
            node,
            storage,
            enforcement: Arc::default(),
            turns: Semaphore::new(concurrency),
            shutdown: Default::default(),
            id_allocation: Mutex::default(),
            confines_by_default: tokio::sync::watch::Sender::new(Some(false)),
            projections: Arc::default(),
            static_pods: Default::default(),
            exits: Default::default(),
        }
    }

    /// Returns the node's values for the downward API.
    pub fn facts(&self, pod_ips: Vec<String>) -> NodeFacts {
        NodeFacts {
            host_ips: self.host_ips(),
            pod_ips,
            allocatable: self.allocatable.clone(),
        }
    }
}

impl std::ops::Deref for Context {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.node
    }
}

/// A token with the time when it should be replaced.
#[derive(Clone, Debug)]
pub struct Token {
    /// The JWT.
    pub value: String,
    /// The time from which the token should be renewed.
    pub renew_at: Timestamp,
}

/// The objects and tokens that one pod references. The objects are watched until this value is dropped.
#[derive(Default)]
pub struct PodSources {
    /// The watched objects, by reference.
    pub followed: BTreeMap<Reference, Arc<WatchedObject>>,
    /// Tokens issued for the pod.
    pub tokens: Mutex<BTreeMap<TokenRequest, Token>>,
}

/// Why a service account token was not issued.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("failed to fetch token: {0}")]
    Request(#[source] trierarch_client::Error),
    #[error("failed to fetch token: the response contains no token")]
    EmptyAnswer,
}

impl PodSources {
    /// Watches everything that the pod references, reusing the watches of `old`. Call [`Self::ready`] to wait for the
    /// initial sync.
    pub fn of(context: &Context, pod: &Pod, old: &PodSources) -> Self {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let followed: BTreeMap<Reference, Arc<WatchedObject>> = references(pod)
            .into_keys()
            .map(|reference| {
                let existing = old.followed.get(&reference).cloned();
                let followed =
                    existing.unwrap_or_else(|| context.watched.get_or_watch(context.client(), namespace, &reference));
                (reference, followed)
            })
            .collect();
        let tokens = Mutex::new(old.tokens.lock().clone());
        Self { followed, tokens }
    }

    /// Waits for the initial sync of the watched objects, with a timeout.
    pub async fn ready(&self, context: &Context) {
        let all_synced = futures::future::join_all(self.followed.values().map(|f| f.ready()));
        // If the master does not respond in time, the reference counts as missing, and the next attempt checks again.
        let _ = tokio::time::timeout(
            INITIAL_SYNC_TIMEOUT,
            futures::future::join(all_synced, context.services.ready()),
        )
        .await;
    }

    /// Waits briefly for the missing optional objects of a new pod.
    ///
    /// A manifest may define them after the workload. That works in Kubernetes because its pods take most of a second to
    /// start, whereas ours would silently start without their configuration.
    pub(crate) async fn wait_for_optional(&self, pod: &Pod) {
        let expected = expected_references(pod, clock::now());
        let all_exist = async {
            for watched in expected.iter().filter_map(|reference| self.followed.get(reference)) {
                watched.wait_until_present().await;
            }
        };
        let _the_pod_starts_without_them = tokio::time::timeout(OPTIONAL_SOURCE_TIMEOUT, all_exist).await;
    }

    /// Returns the current values of the referenced objects.
    pub fn sources(&self, context: &Context, pod: &Pod) -> Sources {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let mut out = Sources::default();
        for (reference, followed) in &self.followed {
            match (reference, followed.as_ref()) {
                (Reference::ConfigMap(name), WatchedObject::ConfigMap(reflector)) => {
                    if let Some(found) = reflector.get(namespace, name) {
                        out.config_maps.insert(name.clone(), (*found).clone());
                    }
                }
                (Reference::Secret(name), WatchedObject::Secret(reflector)) => {
                    if let Some(found) = reflector.get(namespace, name) {
                        out.secrets.insert(name.clone(), (*found).clone());
                    }
                }
                _ => {}
            }
        }
        let services = context.services.objects();
        let relevant = services
            .iter()
            .filter(|((ns, name), _)| ns == namespace || (ns == "default" && name == "kubernetes"));
        out.services = relevant.map(|(_, service)| (**service).clone()).collect();
        out
    }

    /// Returns those of the pod's image pull Secrets that exist.
    pub(crate) fn pull_secrets(&self, pod: &Pod) -> Vec<Arc<Secret>> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let named = pod
            .spec
            .iter()
            .flat_map(|spec| spec.image_pull_secrets.iter().flatten());
        let find = |name: &String| match self.followed.get(&Reference::Secret(name.clone()))?.as_ref() {
            WatchedObject::Secret(reflector) => reflector.get(namespace, name),
            WatchedObject::ConfigMap(_) => None,
        };
        named.filter_map(|secret| find(&secret.name)).collect()
    }

    /// Requests and renews the tokens that the pod's volumes need. Returns the time of the next renewal.
    ///
    /// # Errors
    /// Returns a [`TokenError`] if the API server rejects the request or does not respond.
    pub async fn renew_tokens(&self, context: &Context, pod: &Pod) -> Result<Option<Timestamp>, TokenError> {
        let Some(spec) = &pod.spec else { return Ok(None) };
        let mut next: Option<Timestamp> = None;
        for request in token_requests(spec) {
            let now = clock::now();
            let cached_renew_at = self
                .tokens
                .lock()
                .get(&request)
                .filter(|t| {
                    !context
                        .config
                        .credentials
                        .as_ref()
                        .is_some_and(|c| c.is_outdated_token(&t.value))
                })
                .map(|t| t.renew_at)
                .filter(|at| now < *at);
            let renew_at = match cached_renew_at {
                Some(at) => at,
                None => {
                    let token = request_token(context, pod, &request, now).await?;
                    let at = token.renew_at;
                    self.tokens.lock().insert(request, token);
                    at
                }
            };
            next = Some(next.map_or(renew_at, |old| old.min(renew_at)));
        }
        Ok(next)
    }

    pub fn token_values(&self) -> BTreeMap<TokenRequest, String> {
        self.tokens
            .lock()
            .iter()
            .map(|(request, token)| (request.clone(), token.value.clone()))
            .collect()
    }
}

async fn request_token(
    context: &Context,
    pod: &Pod,
    request: &TokenRequest,
    now: Timestamp,
) -> Result<Token, TokenError> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let account = pod
        .spec
        .as_ref()
        .and_then(|s| s.service_account_name.as_deref())
        .filter(|n| !n.is_empty())
        .unwrap_or("default");
    let audiences: Vec<&str> = if request.audience.is_empty() {
        vec![]
    } else {
        vec![&request.audience]
    };
    let body = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "metadata": {"name": account, "namespace": namespace},
        "spec": {"audiences": audiences, "expirationSeconds": request.expiration_seconds,
            "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": pod.metadata.name, "uid": pod.metadata.uid}},
    });
    let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
    let response: Value = context
        .client()
        .create(&path, &body)
        .await
        .map_err(TokenError::Request)?;
    let value = response["status"]["token"]
        .as_str()
        .ok_or(TokenError::EmptyAnswer)?
        .to_owned();
    let expires: Option<Timestamp> = response["status"]["expirationTimestamp"]
        .as_str()
        .and_then(|t| t.parse().ok());
    Ok(Token {
        value,
        renew_at: renewal_time(now, SignedDuration::from_secs(request.expiration_seconds), expires),
    })
}

/// Returns when to renew a token that was issued `now`: after four fifths of its lifetime, and at least daily.
/// `expires` is based on the master's clock. If clock skew makes it implausible, the requested lifetime is used.
fn renewal_time(now: Timestamp, requested: SignedDuration, expires: Option<Timestamp>) -> Timestamp {
    let lifetime = expires
        .map(|at| at.duration_since(now))
        .filter(|life| life.is_positive())
        .map_or(requested, |life| life.min(requested));
    now + (lifetime / 5 * 4).clamp(TOKEN_USE_MIN, SignedDuration::from_hours(24))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_skew_never_makes_a_token_due_immediately() {
        let now = Timestamp::from_second(1_000_000).unwrap();
        let renewed_after = |left_seconds| {
            let expires = now + SignedDuration::from_secs(left_seconds);
            renewal_time(now, SignedDuration::from_secs(600), Some(expires))
                .duration_since(now)
                .as_secs()
        };
        assert_eq!([600, 100, 1, -7200, 7200].map(renewed_after), [480, 80, 10, 480, 480]);
    }
}

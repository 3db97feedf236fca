//! Requests the certificate of one `podCertificate` source, and renews it for as long as the pod runs.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Mutex, watch};
use trierarch_api::json::{at, items, str_field};
use trierarch_client::Reflector;
use trierarch_primitives::backoff;

use super::keys::{self, Key};
use super::{API, Credentials, NodeProjections, SourceId};
use crate::context::NodeContext;
use crate::{clock, task};

/// The first and the longest pause after a request that got no decision.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The masters delete a request after 15 minutes. This timeout covers a request that a restore has removed.
const DECISION_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// Renewals are delayed by a random time up to this, so that pods that started together do not renew together.
const JITTER_SECONDS_MAX: i64 = 60;
/// The least time for which a new certificate is used, however far the node's clock is ahead.
const USE_MIN: SignedDuration = SignedDuration::from_mins(5);
const OVERDUE_AFTER: SignedDuration = SignedDuration::from_mins(10);

/// A private key and its certificate chain, both as PEM.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Credential {
    pub(super) key: String,
    pub(super) chain: String,
    pub(super) renew_at: Timestamp,
    pub(super) not_after: Timestamp,
}

/// A signer's final refusal, as the reason and the message of an event.
struct Refusal {
    reason: &'static str,
    message: String,
}

type Decision = Result<Credential, Refusal>;

pub(super) struct Renewal {
    pub(super) node: Arc<NodeContext>,
    pub(super) shared: Arc<NodeProjections>,
    pub(super) pod: Arc<Pod>,
    /// Lets a pod generate one key at a time, so that its many sources do not queue ahead of other pods.
    pub(super) pod_turn: Arc<Mutex<()>>,
    pub(super) id: SourceId,
    pub(super) source: PodCertificateProjection,
    pub(super) credentials: watch::Sender<Credentials>,
}

impl Renewal {
    pub(super) async fn run(self) {
        loop {
            let current = self.credentials.borrow().get(&self.id).cloned().and_then(Result::ok);
            if let Some(current) = &current {
                sleep_until(current.renew_at).await;
            }
            let mut warnings = std::pin::pin!(self.warn_when_late(current.as_ref()));
            let decision = tokio::select! {
                decision = Box::pin(self.obtain()) => decision,
                () = &mut warnings => return,
            };
            match decision {
                Ok(credential) => self
                    .credentials
                    .send_modify(|all| drop(all.insert(self.id.clone(), Ok(credential)))),
                Err(Refusal { reason, message }) => {
                    self.node.events.pod(&self.pod, None, true, reason, message.clone());
                    self.explain(Some(message));
                    return warnings.await;
                }
            }
        }
    }

    /// Records why the source has no credential. A credential that it already has stays in use.
    fn explain(&self, why: Option<String>) {
        self.credentials.send_if_modified(|all| match (all.get(&self.id), why) {
            (Some(Ok(_)), _) => false,
            (_, Some(why)) => all.insert(self.id.clone(), Err(why)).is_none(),
            (_, None) => all.remove(&self.id).is_some(),
        });
    }

    /// Records events if `current` is not replaced in time, and never returns.
    async fn warn_when_late(&self, current: Option<&Credential>) {
        if let Some(current) = current {
            let overdue_at = current.renew_at.checked_add(OVERDUE_AFTER).unwrap_or(Timestamp::MAX);
            for (time, reason, message) in [
                (
                    overdue_at.min(current.not_after),
                    "CertificateOverdueForRefresh",
                    "PodCertificate refresh overdue",
                ),
                (current.not_after, "CertificateExpired", "PodCertificate expired"),
            ] {
                sleep_until(time).await;
                self.node.events.pod(&self.pod, None, true, reason, message);
            }
        }
        std::future::pending().await
    }

    /// Generates a key, and repeats the request for it until the signer decides.
    async fn obtain(&self) -> Decision {
        let key = self.generate_key().await.map_err(|error| Refusal {
            reason: "Failed",
            message: format!("cannot generate the key of a pod certificate: {error:#}"),
        })?;
        let mut pause = PAUSE_MIN;
        loop {
            match self.request(&key).await {
                Ok(decision) => return decision,
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(
                        pod = self.pod.metadata.name,
                        error,
                        "Could not obtain a pod certificate"
                    );
                    self.explain(Some(error));
                }
            }
            tokio::time::sleep(pause).await;
            pause = backoff::doubled(pause, PAUSE_MAX);
        }
    }

    async fn generate_key(&self) -> Result<Key> {
        let (key_type, _pod_turn) = (self.source.key_type.clone(), self.pod_turn.lock().await);
        let node_turn = if key_type.starts_with("RSA") {
            Some(Arc::clone(&self.shared.rsa_turn).lock_owned().await)
        } else {
            None
        };
        // The thread holds the turn, because it continues if the pod is deleted.
        task::spawn_blocking(move || {
            let _node_turn = node_turn;
            keys::generate(&key_type)
        })
        .await?
    }

    async fn request(&self, key: &Key) -> Result<Decision> {
        let (client, node_name) = (self.node.client(), &self.node.config.node_name);
        let watched = format!("{API}/podcertificaterequests?fieldSelector=spec.nodeName%3D{node_name}");
        let requests = self.shared.requests.get_or_start(client, watched);
        requests.ready().await;
        let body = self.request_body(key).await?;
        let path = format!(
            "{API}/namespaces/{}/podcertificaterequests",
            at(&body, "/metadata/namespace")
        );
        let created: Value = client
            .create(&path, &body)
            .await
            .context("cannot create a PodCertificateRequest")?;
        self.explain(None);
        tokio::time::timeout(DECISION_TIMEOUT, wait_for_decision(&requests, &created, key))
            .await
            .context("the signer did not respond")?
    }

    async fn request_body(&self, key: &Key) -> Result<Value> {
        let (pod, node_name) = (&self.pod.metadata, &self.node.config.node_name);
        let namespace = pod.namespace.as_deref().unwrap_or_default();
        let account_name = self
            .pod
            .spec
            .as_ref()
            .and_then(|spec| spec.service_account_name.as_deref())
            .unwrap_or("default");
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account_name}");
        let account: Value = self
            .node
            .client()
            .get(&path)
            .await
            .context("cannot read the pod's service account")?;
        let node = self
            .node
            .nodes
            .get("", node_name)
            .context("the node is not registered")?;
        Ok(json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "PodCertificateRequest",
            "metadata": {
                "namespace": namespace, "generateName": "req-",
                "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid}],
            },
            "spec": {
                "signerName": self.source.signer_name, "podName": pod.name, "podUID": pod.uid,
                "serviceAccountName": account_name, "serviceAccountUID": account["metadata"]["uid"],
                "nodeName": node_name, "nodeUID": node.metadata.uid,
                "maxExpirationSeconds": self.source.max_expiration_seconds,
                "unverifiedUserAnnotations": self.source.user_annotations,
                "stubPKCS10Request": base64::engine::general_purpose::STANDARD.encode(&key.stub),
            },
        }))
    }
}

async fn wait_for_decision(requests: &Reflector<Value>, created: &Value, key: &Key) -> Result<Decision> {
    let [namespace, name, uid, version] =
        ["namespace", "name", "uid", "resourceVersion"].map(|field| str_field(&created["metadata"], field));
    let (mut changes, version) = (requests.changes(), version.parse::<u64>()?);
    loop {
        let has_caught_up = requests.version() >= version;
        let request = requests
            .get(namespace, name)
            .filter(|request| request["metadata"]["uid"] == uid);
        if request.is_none() && has_caught_up {
            bail!("PodCertificateRequest {namespace}/{name} was deleted before its signer responded");
        }
        if let Some(decision) = request.and_then(|request| decision(&request, key, clock::now())) {
            return Ok(decision);
        }
        changes.changed().await?;
    }
}

/// Returns `None` while the request is pending.
fn decision(request: &Value, key: &Key, now: Timestamp) -> Option<Decision> {
    let status = &request["status"];
    let condition = items(status, "conditions").next()?;
    let (reason, what) = match str_field(condition, "type") {
        "Denied" => ("Denied", "was denied"),
        "Failed" => ("Failed", "failed"),
        _ => {
            let time = |field| str_field(status, field).parse::<Timestamp>().ok();
            let jitter = SignedDuration::from_secs(rand::random_range(0..JITTER_SECONDS_MAX));
            return Some(Ok(Credential {
                key: key.pem.clone(),
                chain: super::certificate_blocks(str_field(status, "certificateChain")).collect(),
                renew_at: time("beginRefreshAt")?.checked_add(jitter).ok()?.max(now + USE_MIN),
                not_after: time("notAfter")?,
            }));
        }
    };
    let message = format!(
        "PodCertificateRequest {}/{} {what}, reason={:?}, message={:?}",
        at(request, "/metadata/namespace"),
        at(request, "/metadata/name"),
        str_field(condition, "reason"),
        str_field(condition, "message"),
    );
    Some(Err(Refusal { reason, message }))
}

/// Waits for a time of the wall clock. It reads the clock every minute, because timers stop while the host is
/// suspended.
async fn sleep_until(time: Timestamp) {
    while let Ok(remaining) = Duration::try_from(time.duration_since(clock::now())) {
        tokio::time::sleep(remaining.min(Duration::from_secs(60))).await;
    }
}

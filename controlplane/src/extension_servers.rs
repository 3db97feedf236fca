//! Connects the controllers to extension API servers: lists their objects in rounds, and forwards writes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;
use trierarch_api::{ApiError, Object};
use trierarch_apiserver::ApiServer;
use trierarch_apiserver::aggregation::objects;
use trierarch_apiserver::local::DeleteOptions;
use trierarch_controllers::Cluster;
use trierarch_controllers::extension_objects::{Entry, ExtensionObjects};
use trierarch_supervision::{Component, Context, StartError};

use crate::rounds::{Round, Rounds};

/// The pause after a round, unless a controller requests the next one earlier.
const INTERVAL: Duration = Duration::from_secs(15);
/// A requested round waits this many times as long as the last one took, so that tenants cannot keep the servers busy.
const PAUSE_FACTOR: u32 = 4;
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// A write that fails after this time suspends the writes to its API version for [`SUSPENSION`].
const SLOW_FAILURE: Duration = Duration::from_secs(5);
const SUSPENSION: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct ExtensionServers {
    server: Arc<ApiServer>,
    pub(crate) objects: Arc<ExtensionObjects>,
    suspensions: Arc<Mutex<Suspensions>>,
}

/// The component that checks every second whether the objects must be listed again.
pub(crate) struct Lister {
    servers: ExtensionServers,
    cluster: Arc<dyn Cluster>,
    /// The resource versions of the APIServices at the last listing.
    known: Vec<u64>,
    ended: Instant,
    took: Duration,
}

impl Component for Lister {
    type Input = (ExtensionServers, Arc<dyn Cluster>, Rounds);
    type Message = Round;

    /// A slow extension server is not this component's fault.
    const TIME_LIMIT: Duration = Duration::from_secs(3600);

    async fn start((servers, cluster, rounds): Self::Input, context: &Context<Round>) -> Result<Self, StartError> {
        rounds.subscribe(context, || Round::Began);
        Ok(Self {
            servers,
            cluster,
            known: Vec::new(),
            ended: Instant::now(),
            took: Duration::ZERO,
        })
    }

    async fn handle(&mut self, Round::Began: Round, context: &Context<Round>) {
        let services = objects::services(&self.servers.server);
        self.servers.objects.set_has_servers(!services.is_empty());

        let versions = Vec::from_iter(services.iter().map(|service| service.resource_version));
        let pause = self.ended.elapsed();
        let is_requested = pause >= self.took * PAUSE_FACTOR && self.servers.objects.take_request();
        if !services.is_empty() && (is_requested || versions != self.known || pause >= INTERVAL) {
            let began = Instant::now();
            self.servers.list(&*self.cluster).await;
            self.known = versions;
            self.ended = Instant::now();
            self.took = began.elapsed();
        }
        context.succeeded();
    }
}

/// The time until which writes fail at once, by API version. A controller performs only a few plans at a time, so
/// writes that wait for their timeout would keep it from all other objects.
#[derive(Default)]
struct Suspensions(HashMap<String, Instant>);

impl Suspensions {
    fn record_failure(&mut self, api_version: String, began: Instant, now: Instant) {
        if now - began >= SLOW_FAILURE {
            self.0.retain(|_, until| now < *until);
            self.0.insert(api_version, now + SUSPENSION);
        }
    }

    fn is_suspended(&self, api_version: &str, now: Instant) -> bool {
        self.0.get(api_version).is_some_and(|until| now < *until)
    }
}

impl ExtensionServers {
    pub(crate) fn new(server: Arc<ApiServer>) -> Self {
        let listed = Arc::<ExtensionObjects>::default();
        listed.set_has_servers(!objects::services(&server).is_empty());
        Self {
            server,
            objects: listed,
            suspensions: Arc::default(),
        }
    }

    async fn list(&self, cluster: &dyn Cluster) {
        // Writes to extension servers are not fenced. This read keeps a deposed leader from acting on an old view.
        let Ok(revision) = self
            .server
            .store()
            .linearizable_view(STORE_TIMEOUT)
            .await
            .map(|view| view.revision())
        else {
            return self.objects.request_round();
        };
        let services = objects::services(&self.server);
        let lists = Vec::from_iter(services.iter().map(|service| objects::list(&self.server, service)));
        let found = join_all(lists).await;
        let api_versions = services.iter().map(|service| {
            let (version, group) = service.name.split_once('.').unwrap_or_default();
            format!("{group}/{version}")
        });
        self.objects
            .publish(cluster, revision, api_versions.zip(found).collect());
    }

    /// Sends a merge patch. Returns the object as it was listed.
    pub(crate) async fn patch(&self, entry: Entry, mut patch: Value) -> Result<Arc<Object>, ApiError> {
        let round = patch["metadata"]["resourceVersion"]
            .as_str()
            .and_then(|text| text.parse().ok());
        patch["metadata"]["resourceVersion"] = json!(precondition(&entry, round)?);
        self.write("PATCH", &entry, &patch).await.map(|()| entry.object)
    }

    /// Deletes an object. Returns the store's revision, which the deletion does not change.
    pub(crate) async fn delete(&self, entry: Entry, options: DeleteOptions) -> Result<u64, ApiError> {
        let (uid, version) = (
            options.uid.filter(|uid| !uid.is_empty()),
            precondition(&entry, options.resource_version)?,
        );
        let body = json!({
            "apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": options.propagation,
            "preconditions": {"uid": uid, "resourceVersion": version},
        });
        self.write("DELETE", &entry, &body).await?;
        Ok(self.server.store().view().revision())
    }

    async fn write(&self, method: &str, entry: &Entry, body: &Value) -> Result<(), ApiError> {
        let (api_version, began) = (entry.object.kind.api_version(), Instant::now());
        if self.suspensions.lock().is_suspended(&api_version, began) {
            return Err(ApiError::unavailable(format!(
                "the server of {api_version} did not respond to a recent write in time"
            )));
        }
        let written = objects::write(&self.server, method, &entry.object, body).await;
        // A server that refuses the write has nothing new to list.
        if written
            .as_ref()
            .err()
            .is_none_or(|error| matches!(error.reason.code(), 404 | 409))
        {
            self.objects.request_round();
        } else {
            self.suspensions
                .lock()
                .record_failure(api_version, began, Instant::now());
        }
        written
    }
}

/// Translates the version that a controller has read, which is the number of a round, to the server's own.
fn precondition(entry: &Entry, round: Option<u64>) -> Result<Option<&str>, ApiError> {
    let object = &entry.object;
    match round {
        Some(round) if round != object.resource_version => {
            Err(ApiError::modified(&object.kind.storage(), &object.name))
        }
        Some(_) if !entry.version.is_empty() => Ok(Some(&entry.version)),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_failure_suspends_a_server_and_only_for_a_while() {
        let (mut suspensions, began) = (Suspensions::default(), Instant::now());
        let now = began + SLOW_FAILURE;
        suspensions.record_failure("slow/v1".to_owned(), began, now);
        suspensions.record_failure("fast/v1".to_owned(), now, now);
        assert!(suspensions.is_suspended("slow/v1", now));
        assert!(!suspensions.is_suspended("fast/v1", now));
        assert!(!suspensions.is_suspended("slow/v1", now + SUSPENSION));
    }
}

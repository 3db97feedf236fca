//! The caches that the agent's components share, and the component that keeps one of them up to date.

use std::sync::Arc;

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::de::DeserializeOwned;
use serde_json::Value;
use trierarch_client::reflector::{Cursor, Feed};
use trierarch_client::{Client, Reflector};
use trierarch_supervision::{self as supervision, Component, StartError};

use crate::network::trim;

/// The shared caches. They are empty until their [`Watcher`]s run.
pub(crate) struct Caches {
    pub(crate) services: Cache<Service>,
    pub(crate) slices: Cache<EndpointSlice>,
    pub(crate) nodes: Cache<Node>,
    /// The pods that are bound to this node.
    pub(crate) pods: Cache<Pod>,
    /// The outlines of PersistentVolumes.
    pub(crate) volumes: Cache<Value>,
}

/// The reading and the writing side of one cache.
pub(crate) struct Cache<T> {
    pub(crate) reader: Reflector<T>,
    pub(crate) feed: Arc<dyn Feed>,
}

/// Lists and watches one collection. The cache keeps its contents and its readers when this component restarts.
pub(crate) struct Watcher(Arc<dyn Feed>);

pub(crate) enum Message {
    /// A list or a watch has ended.
    AttemptEnded(Cursor),
    /// The cache has received a change.
    Changed,
}

impl Caches {
    pub(crate) fn new(client: &Client, node: &str) -> Self {
        let own_pods = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
        let node = node.to_owned();
        let trim_slice = move |slice: &mut EndpointSlice| trim::slice(slice, &node);

        Self {
            services: Cache::new(client, "/api/v1/services", trim::service),
            slices: Cache::new(client, "/apis/discovery.k8s.io/v1/endpointslices", trim_slice),
            // For other nodes, the masters return only what is needed to route to their pods.
            nodes: Cache::new(client, "/api/v1/nodes", |_| {}),
            pods: Cache::new(client, &own_pods, |_| {}),
            volumes: Cache::new(client, crate::storage::built_in::OUTLINES, |_| {}),
        }
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Cache<T> {
    fn new(client: &Client, path: &str, trim: impl Fn(&mut T) + Send + Sync + 'static) -> Self {
        let (reader, feed) = Reflector::<T>::with_feed(client.clone(), path.to_owned(), Box::new(trim));
        Self { reader, feed }
    }
}

impl Component for Watcher {
    type Input = Arc<dyn Feed>;
    type Message = Message;

    async fn start(feed: Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        actor.on_change(feed.changes(), || Message::Changed);

        let watcher = Self(feed);
        watcher.attempt(Cursor::default(), actor);
        Ok(watcher)
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::Changed => actor.succeeded(),
            Message::AttemptEnded(cursor) => {
                match &cursor.error {
                    // Only the staleness monitor can tell a problem of the node from an outage of the masters.
                    Some(error) => actor.note_error(error),
                    None => actor.succeeded(),
                }
                self.attempt(cursor, actor);
            }
        }
    }
}

impl Watcher {
    fn attempt(&self, cursor: Cursor, actor: &supervision::Context<Message>) {
        actor.wait_for(Arc::clone(&self.0).attempt(cursor).map(Message::AttemptEnded));
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.mark_interrupted();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use trierarch_supervision::{Child, Components};

    use super::*;

    #[actix::test]
    async fn a_cache_keeps_its_objects_and_readers_over_a_crash() {
        let client = crate::kubelet::tests::fake_api(|request| async move {
            if request
                .uri()
                .query()
                .is_some_and(|query| query.contains("resourceVersion"))
            {
                std::future::pending::<()>().await;
            }
            json!({"items": [{"metadata": {"name": "a"}}]})
        })
        .await;
        let Cache { reader, feed } = Cache::<Value>::new(&client, "/things", |_| {});
        let mut changes = reader.changes();
        let mut report = client.freshness().subscribe();
        let components = Components::default();
        let _tree = components.start(vec![Child::new::<Watcher>("things", feed)]);
        reader.ready().await;

        assert!(components.crash("things"));
        report.wait_for(|report| !report.stale.is_empty()).await.unwrap();
        assert!(reader.get("", "a").is_some());

        changes.wait_for(|lists| *lists == 2).await.unwrap();
        assert!(report.borrow().stale.is_empty());
    }
}

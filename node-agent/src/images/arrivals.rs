//! Notices when an image that pods wait for appears on this node or in the masters' registry.
//!
//! One component checks all awaited names. It has a timer only while a pod waits, and never contacts another registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;
use trierarch_api::image_lookup;
use trierarch_client::Client;
use trierarch_images::{Digest, Reference, Store};
use trierarch_supervision::{self as supervision, Component, StartError};

use crate::task;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limits how long an unresponsive master delays the next check of the node's own store.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The digests that an awaited name was last seen to have.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    on_node: Option<Digest>,
    in_cluster: Option<Digest>,
}

/// The images that the node's pods wait for.
pub(crate) struct Arrivals {
    store: Store,
    client: Client,
    /// The checks continue for as long as this is not empty. Only they remove entries.
    awaited: Mutex<BTreeMap<Reference, watch::Sender<Seen>>>,
    /// Notified when `awaited` gets its first entry.
    first_awaited: watch::Sender<()>,
}

/// Checks for the awaited images.
pub(crate) struct ImageArrivals {
    arrivals: Arc<Arrivals>,
}

pub(crate) enum Message {
    /// A pod may have begun to wait while no check was scheduled.
    Awaited,
    /// The [`CHECK_INTERVAL`] has passed.
    Check,
}

impl Component for ImageArrivals {
    type Input = Arc<Arrivals>;
    type Message = Message;

    async fn start(arrivals: Arc<Arrivals>, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        actor.on_change(arrivals.first_awaited.subscribe(), || Message::Awaited);
        actor.notify(Message::Awaited);
        Ok(Self { arrivals })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        if matches!(message, Message::Check) {
            self.arrivals.check().await;
        }

        if self.arrivals.count() > 0 {
            actor.after(CHECK_INTERVAL, Message::Check);
        }
        actor.succeeded();
    }
}

impl Arrivals {
    pub(super) fn new(store: Store, client: Client) -> Arc<Self> {
        Arc::new(Self {
            store,
            client,
            awaited: Mutex::default(),
            first_awaited: watch::Sender::default(),
        })
    }

    /// Returns a receiver that changes whenever the name gets a new digest. A digest that the name already has also
    /// counts, because it may have arrived just after the caller's pull failed.
    pub(super) fn subscribe(&self, name: &Reference) -> watch::Receiver<Seen> {
        // A pull ignores the tag of a name that also has a digest.
        let name = name
            .digest()
            .map_or_else(|| name.clone(), |digest| name.with_digest(digest.clone()));
        let mut awaited = self.awaited.lock();
        if awaited.is_empty() {
            self.first_awaited.send_replace(());
        }
        let mut receiver = awaited.entry(name).or_default().subscribe();
        if *receiver.borrow() != Seen::default() {
            receiver.mark_changed();
        }
        receiver
    }

    pub(super) fn count(&self) -> usize {
        self.awaited.lock().len()
    }

    async fn check(&self) {
        let names = self.still_awaited();
        if names.is_empty() {
            return;
        }
        self.publish(&names, self.find_on_node(names.clone()).await, |seen| &mut seen.on_node);
        for batch in names.chunks(image_lookup::NAMES_MAX) {
            self.publish(batch, self.find_in_cluster(batch).await, |seen| &mut seen.in_cluster);
        }
    }

    fn still_awaited(&self) -> Vec<Reference> {
        let mut awaited = self.awaited.lock();
        awaited.retain(|_, sender| !sender.is_closed());
        awaited.keys().cloned().collect()
    }

    async fn find_on_node(&self, names: Vec<Reference>) -> Vec<Option<Digest>> {
        let store = self.store.clone();
        let read = move || names.iter().map(|name| Some(store.name(name).ok()??.digest)).collect();
        task::spawn_blocking(read).await.unwrap_or_default()
    }

    /// Returns nothing if the masters are away or do not know the request. The pods then wait for their back-off.
    async fn find_in_cluster(&self, names: &[Reference]) -> Vec<Option<Digest>> {
        let body = json!(names);
        let response = tokio::time::timeout(LOOKUP_TIMEOUT, self.client.create(image_lookup::PATH, &body)).await;
        let digests = response.ok().and_then(Result::ok).map(serde_json::from_value);
        digests.and_then(Result::ok).unwrap_or_default()
    }

    fn publish(&self, names: &[Reference], digests: Vec<Option<Digest>>, place: fn(&mut Seen) -> &mut Option<Digest>) {
        let awaited = self.awaited.lock();
        for (name, digest) in names.iter().zip(digests) {
            if let Some(sender) = awaited.get(name) {
                sender.send_if_modified(|seen| {
                    let is_new = digest.is_some() && digest != *place(seen);
                    *place(seen) = digest;
                    is_new
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use serde_json::Value;
    use tokio::sync::{mpsc, oneshot};
    use trierarch_supervision::{Child, Components};

    use super::*;
    use crate::kubelet::tests::fake_api;

    #[actix::test]
    async fn a_digest_from_the_masters_wakes_each_pod_once_and_checks_end_with_the_last_pod() {
        let (sender, mut lookups) = mpsc::unbounded_channel();
        let client = fake_api(move |request| {
            let sender = sender.clone();
            async move {
                let (respond, response) = oneshot::channel::<Value>();
                drop(sender.send((request.into_body().collect().await.unwrap().to_bytes(), respond)));
                response.await.unwrap_or_default()
            }
        });
        let dir = tempfile::tempdir().unwrap();
        let arrivals = Arrivals::new(Store::open(dir.path().join("images")).unwrap(), client.await);
        let child = Child::new::<ImageArrivals>("image-arrivals", Arc::clone(&arrivals));
        let tree = Components::default().start(vec![child]);
        tree.started().await;

        let name = Reference::parse("shop:1").unwrap();
        let mut pods = [arrivals.subscribe(&name), arrivals.subscribe(&name)];
        let (found, unusable) = (json!([Digest::of(b"shop")]), json!({"errors": []}));
        let mut lookup = lookups.recv().await.unwrap();
        for (response, wakes) in [(&found, true), (&unusable, false), (&found, false)] {
            assert_eq!(lookup.0, r#"["docker.io/library/shop:1"]"#);
            lookup.1.send(response.clone()).unwrap();
            // The next request shows that the response has been handled.
            lookup = lookups.recv().await.unwrap();
            assert_eq!(
                pods.each_mut().map(|pod| pod.borrow_and_update().has_changed()),
                [wakes; 2]
            );
        }
        assert!(
            arrivals.subscribe(&name).has_changed().unwrap(),
            "a late pod tries once more"
        );
        drop((pods, lookup));
        let checks_ended = async {
            while arrivals.count() > 0 {
                tokio::time::sleep(CHECK_INTERVAL / 20).await;
            }
        };
        tokio::time::timeout(CHECK_INTERVAL * 60, checks_ended).await.unwrap();
        assert!(lookups.is_empty());
    }
}

//! The task that watches the Gateway API objects and what they refer to, and publishes what the node must serve.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use trierarch_client::reflector::Reflected;
use trierarch_client::{Client, Reflector};
use trierarch_gateway::{CLASS_NAME, Lookup, Name, Objects, RESOURCES};

use super::collection::Collection;
use super::merge::Loaded;
use super::plan::{Key, Plan};
use crate::changes;
use crate::network::ingress::secrets::{ConfigMaps, Secrets};
use crate::task::Task;

/// How long a restarted agent leaves the proxy's table alone for lists that fail although a master responds.
const START_TIMEOUT_SECONDS: u32 = 20;
/// How long a new plan waits for the Secrets and ConfigMaps that only it uses.
const FILES_TIMEOUT_SECONDS: u32 = 3;
const RESOLVE_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Dropping it stops all watches.
pub(crate) struct Resolver {
    /// `None` until everything has been listed.
    pub(crate) loaded: watch::Receiver<Option<Arc<Loaded>>>,
    _task: Task,
}

struct Watches {
    client: Client,
    collections: [Collection; 7],
    namespaces: Reflector<Value>,
    services: Reflector<Service>,
    secrets: Secrets,
    config_maps: ConfigMaps,
    loaded: watch::Sender<Option<Arc<Loaded>>>,
}

/// The built-in objects at the time of a resolution.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) namespaces: Arc<Reflected<Value>>,
    pub(crate) services: Arc<Reflected<Service>>,
    /// The Services that were looked up, including missing ones.
    pub(crate) used: RefCell<BTreeSet<Key>>,
}

impl Resolver {
    pub(crate) fn start(client: &Client, services: Reflector<Service>) -> Self {
        let (sender, loaded) = watch::channel(None);
        let watches = Watches {
            client: client.clone(),
            collections: RESOURCES.map(|kind| Collection::start(client.clone(), &kind.resource)),
            namespaces: Reflector::start(client.clone(), "/api/v1/namespaces?outline=true"),
            services,
            secrets: Secrets::default(),
            config_maps: ConfigMaps::default(),
            loaded: sender,
        };
        let _task = Task::spawn(watches.run());
        Self { loaded, _task }
    }
}

impl Watches {
    async fn run(mut self) {
        if !self.completes_within(START_TIMEOUT_SECONDS, self.listed()).await {
            tracing::warn!("Could not list the Gateway API objects; no Gateway is served until that succeeds");
            self.loaded.send_replace(Some(Arc::default()));
        }
        let (mut plan, mut cluster) = (Arc::<Plan>::default(), Cluster::default());
        loop {
            self.listed().await;
            let mut object_changes = Vec::from_iter(self.collections.iter().map(Collection::changes));
            object_changes.push(self.namespaces.changes());
            let (mut service_changes, started) = (self.services.changes(), Instant::now());
            match self.resolve().await {
                Ok(resolved) => (plan, cluster) = resolved,
                Err(error) => tracing::error!(%error, "Could not resolve the Gateways; their routes stay unchanged"),
            }
            let pause = (started.elapsed() * 2).max(RESOLVE_PAUSE_MIN);
            let mut file_changes = self.publish(&plan).await;
            // Constant changes take at most a third of a core.
            sleep(pause).await;
            loop {
                tokio::select! {
                    () = changes::any(&mut object_changes) => break,
                    _ = service_changes.changed() => if cluster.is_outdated(&self.services.objects()) { break },
                    () = changes::any(&mut file_changes) => file_changes = self.publish(&plan).await,
                }
            }
        }
    }

    async fn listed(&self) {
        self.namespaces.ready().await;
        for collection in &self.collections {
            collection.ready().await;
        }
    }

    async fn resolve(&self) -> Result<(Arc<Plan>, Cluster), tokio::task::JoinError> {
        let lists = self.collections.each_ref().map(Collection::objects);
        let (namespaces, services) = (self.namespaces.objects(), self.services.objects());
        let resolve = move || {
            let cluster = Cluster {
                namespaces,
                services,
                used: RefCell::default(),
            };
            let mut lists = lists.iter();
            let built_in_class = trierarch_gateway::wanted_class();
            let mut objects = Objects::collect(|_| lists.next().into_iter().flatten().map(Arc::as_ref).collect());
            // The controller recreates this class if it is deleted, and its Gateways are served in the meantime.
            if !objects.classes.iter().any(|class| Name::of(class).name == CLASS_NAME) {
                objects.classes.push(&built_in_class);
            }
            let plan = Plan::new(&trierarch_gateway::resolve(&objects, &cluster));
            (Arc::new(plan), cluster)
        };
        tokio::task::spawn_blocking(resolve).await
    }

    /// Publishes the plan with its certificates, and returns receivers for their changes.
    async fn publish(&mut self, plan: &Arc<Plan>) -> Vec<watch::Receiver<u64>> {
        fn names<'a>(keys: impl Iterator<Item = &'a Key>) -> BTreeSet<(&'a str, &'a str)> {
            keys.map(|(namespace, name)| (&**namespace, &**name)).collect()
        }
        let (secrets, config_maps) = (names(plan.secrets.iter()), names(plan.bundles.iter().flatten()));
        let has_new = !self.secrets.has_all(&secrets) || !self.config_maps.has_all(&config_maps);
        let mut changes = self.secrets.watch(&self.client, secrets);
        changes.extend(self.config_maps.watch(&self.client, config_maps));
        let receivers = changes.clone();
        let listed = async move {
            for mut receiver in receivers {
                let _has_a_sender = receiver.wait_for(|count| *count > 0).await;
            }
        };
        let seconds = match *self.loaded.borrow() {
            None => START_TIMEOUT_SECONDS,
            Some(_) => FILES_TIMEOUT_SECONDS,
        };
        if has_new && !self.completes_within(seconds, listed).await {
            tracing::warn!("Could not read all Secrets and ConfigMaps of the Gateways");
        }
        let key_pair = |(namespace, name): &Key| self.secrets.key_pair(namespace, name);
        let authorities = |(namespace, name): &Key| self.config_maps.authorities(namespace, name);
        let loaded = Some(Arc::new(Loaded::new(Arc::clone(plan), &key_pair, &authorities)));
        if *self.loaded.borrow() != loaded {
            self.loaded.send_replace(loaded);
        }
        changes
    }

    /// Waits for `lists`. Only the time during which a master responds counts, because a node without a master must
    /// keep serving what it has.
    async fn completes_within(&self, seconds: u32, lists: impl Future<Output = ()>) -> bool {
        let (mut lists, mut waited) = (std::pin::pin!(lists), 0);
        while timeout(Duration::from_secs(1), &mut lists).await.is_err() {
            if waited == seconds {
                return false;
            }
            let probe = self.client.get::<Value>("/api/v1/services?limit=1").await;
            waited = probe.map_or(0, |_| waited + 1);
        }
        true
    }
}

impl Cluster {
    /// Returns whether resolving again with these Services could give another result.
    pub(crate) fn is_outdated(&self, services: &Reflected<Service>) -> bool {
        let differs = |key| match (self.services.get(key), services.get(key)) {
            (Some(old), Some(new)) => !Arc::ptr_eq(old, new) && old.spec != new.spec,
            (old, new) => old.is_some() != new.is_some(),
        };
        let used = self.used.borrow();
        used.iter().any(differs)
    }
}

impl Lookup for Cluster {
    fn namespace(&self, name: &str) -> Option<Cow<'_, Value>> {
        Some(Cow::Borrowed(self.namespaces.get(&(String::new(), name.to_owned()))?))
    }

    fn service(&self, name: Name<'_>) -> Option<Cow<'_, Value>> {
        let key = (name.namespace.to_owned(), name.name.to_owned());
        let service = self.services.get(&key);
        self.used.borrow_mut().insert(key);
        let spec = service?.spec.as_ref()?;
        Some(Cow::Owned(json!({"spec": {"type": spec.type_, "ports": spec.ports}})))
    }
}

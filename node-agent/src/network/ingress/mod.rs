//! Starts the node's [proxy](trierarch_ingress) when there is an Ingress or a Gateway to serve, and keeps its
//! configuration up to date.

mod live_objects;
mod process;
mod rules;
pub(super) mod secrets;
mod warnings;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{OwnedMutexGuard, watch};
use trierarch_api::ingress::Assignment;
use trierarch_api::json::{at, has};
use trierarch_client::Reflector;
use trierarch_ingress::extensions::Extensions;
use trierarch_ingress::{Outcome, Table};
use trierarch_network::ingress_peer::GATEWAY_PORT;
use trierarch_network::services::mixed::ServiceSnapshot;
use trierarch_network::{Family, ServiceKey};

pub(crate) use self::live_objects::live_objects;
use self::secrets::Secrets;
pub(super) use self::warnings::Warnings;
use super::gateway::{Frontends, Loaded, Resolver};
use crate::changes;
use crate::context::NodeContext;
use crate::node::problems::Problem;

/// The longest time for which a hanging proxy can delay updates of the Service rules.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(2);

pub(crate) struct IngressSync {
    context: Arc<NodeContext>,
    ingresses: Reflector<Value>,
    /// The namespaces, for the hosts that are assigned to them. They are watched only while an Ingress exists.
    namespaces: Option<Reflector<Value>>,
    secrets: Secrets,
    /// Runs only while a Gateway has a Service.
    gateways: Option<Resolver>,
    changes: Vec<watch::Receiver<u64>>,
    connection: Option<BufReader<UnixStream>>,
    /// The configuration that was last sent to the proxy, and its outcome.
    last_sent: Option<(Table, Outcome)>,
    /// The extensions that belong to the table of `last_sent`, or to the one that is being sent.
    extensions: Extensions,
    /// The Services on which the configuration depends, while the proxy has it and no other input has changed.
    used_services: Option<BTreeSet<ServiceKey>>,
    /// They outlive a restart, so that no Event is repeated.
    warnings: OwnedMutexGuard<Warnings>,
}

impl IngressSync {
    pub(crate) fn new(context: Arc<NodeContext>, warnings: OwnedMutexGuard<Warnings>) -> Self {
        let ingresses = Reflector::start(
            context.client().clone(),
            "/apis/networking.k8s.io/v1/ingresses?outline=true",
        );
        Self {
            context,
            ingresses,
            namespaces: None,
            secrets: Secrets::default(),
            gateways: None,
            changes: Vec::new(),
            connection: None,
            last_sent: None,
            extensions: Extensions::default(),
            used_services: None,
            warnings,
        }
    }

    /// Returns when [`Self::apply`] must be called for a reason other than a change of Services.
    pub(crate) async fn changed(&mut self) {
        let has_failed = self
            .last_sent
            .as_ref()
            .is_some_and(|(_, outcome)| outcome.closed.is_some());
        tokio::select! {
            () = changes::any(&mut self.changes) => {}
            Some(Ok(())) = OptionFuture::from(self.gateways.as_mut().map(|gateways| gateways.loaded.changed())) => {}
            () = tokio::time::sleep(RETRY_DELAY), if has_failed => {}
            // The proxy never sends unprompted, so a readable socket means that it has exited.
            Some(_) = OptionFuture::from(self.connection.as_mut().map(BufReader::fill_buf)) => (self.connection, self.last_sent) = (None, None),
        }
        self.used_services = None;
    }

    /// Returns whether [`Self::apply`] can be skipped if only these Services have changed.
    pub(super) fn is_unaffected_by(&self, changed: &BTreeSet<ServiceKey>) -> bool {
        self.used_services
            .as_ref()
            .is_some_and(|used| used.is_disjoint(changed))
    }

    /// Updates the proxy's configuration, and returns true once new requests go only to the endpoints in `services`.
    /// Returns false if the proxy keeps its configuration because objects have not been listed yet.
    pub(super) async fn apply(&mut self, services: &ServiceSnapshot, frontends: &Frontends) -> bool {
        self.used_services = None;
        self.changes = vec![self.ingresses.changes()];
        let (is_listed, objects) = (*self.changes[0].borrow() > 0, self.ingresses.objects());
        let mut ingresses = Vec::from_iter(objects.values().map(Arc::as_ref).filter(|one| has(one, "spec")));
        ingresses.sort_by_key(|ingress| at(ingress, "/metadata/creationTimestamp"));
        let gateways = self.gateways(!frontends.is_empty()).await;
        let (Some(assignments), Some(gateways)) = (self.assignments(!ingresses.is_empty()), gateways) else {
            return false;
        };
        let context = Arc::clone(&self.context);
        let families = context.addressing.node_families();
        let inputs = rules::Inputs {
            ingresses: &ingresses,
            assignments: &assignments,
            gateways: &gateways.plan,
            snapshot: services,
            services: &context.services.objects(),
            cluster_domain: &context.config.cluster_domain,
            families: &families,
        };
        let mut compiled = rules::compile(&inputs);
        let has_secrets = self.load_secrets(&mut compiled);
        // A proxy that has outlived an earlier agent keeps its configuration until this agent has loaded all Ingresses
        // and Secrets.
        if !is_listed || (!has_secrets && self.last_sent.is_none()) {
            return false;
        }
        gateways.add_to(&mut compiled.table, &compiled.gateway_backends, frontends);
        self.add_node_settings(&mut compiled.table);
        let mut extensions = std::mem::take(&mut compiled.extensions);
        extensions.trusted_proxies = context.options.trusted_proxies.clone();
        extensions.secondary_address = families.get(1).map(|family| family.unspecified());
        let outcome = self.send_if_changed(&compiled.table, extensions).await;
        context.problems.set(Problem::ProxyFailed, outcome.closed.clone());
        let mut problems = warnings::of_proxy(&inputs, &compiled.table, &outcome, &context.config.node_name);
        if has_secrets {
            problems.extend(warnings::of_secrets(&compiled, &outcome));
        }
        problems.extend(compiled.problems);
        problems.extend(self.warnings.invalid_patterns(&compiled.patterns));
        self.warnings.warn(&context, problems);
        self.used_services = outcome
            .closed
            .is_none()
            .then(|| compiled.used_services.into_iter().collect());
        self.last_sent = Some((compiled.table, outcome));
        true
    }

    /// Returns the Gateways to serve, or `None` while they are not listed and an earlier agent's proxy may have them.
    async fn gateways(&mut self, is_needed: bool) -> Option<Arc<Loaded>> {
        if !is_needed {
            self.gateways = None;
            return Some(Arc::default());
        }
        let start = || Resolver::start(self.context.client(), self.context.services.clone());
        let resolver = self.gateways.get_or_insert_with(start);
        let loaded = resolver.loaded.borrow_and_update().clone();
        let must_wait = loaded.is_none() && self.last_sent.is_none() && self.is_proxy_running().await;
        (!must_wait).then(|| loaded.unwrap_or_default())
    }

    /// Watches the Secrets of the Ingresses and copies them to the table. Returns whether all have been listed.
    fn load_secrets(&mut self, compiled: &mut rules::Compiled<'_>) -> bool {
        let file_secrets = compiled.files.iter().map(|(namespace, file)| (*namespace, file.name));
        let wanted = file_secrets.chain(compiled.secrets.iter().copied()).collect();
        let changes = self.secrets.watch(self.context.client(), wanted);
        let is_complete = changes.iter().all(|changes| *changes.borrow() > 0);
        self.changes.extend(changes);
        compiled.table.key_pairs = (compiled.secrets.iter())
            .map(|(namespace, name)| self.secrets.key_pair(namespace, name))
            .collect();
        compiled.table.files = (compiled.files.iter())
            .map(|(namespace, file)| self.secrets.read(namespace, *file))
            .collect();
        is_complete
    }

    fn add_node_settings(&self, table: &mut Table) {
        let (config, addressing) = (&self.context.config, &self.context.addressing);
        let any = Family::of(addressing.node_ip()).unspecified();
        let addresses = trierarch_api::ingress::PORTS.map(|port| (any, port).into());
        table.program = trierarch_ingress::program();
        table.addresses = (!table.hosts.is_empty()).then_some(addresses);
        table.redirect_address = (!table.ports.is_empty()).then_some((any, GATEWAY_PORT).into());
        let internal = addressing.pod_cidrs.iter().chain(addressing.service_cidrs.iter());
        table.internal_networks = internal.map(|range| range.to_string()).collect();
        table.has_access_log = config.has_ingress_access_log;
    }

    async fn send_if_changed(&mut self, table: &Table, extensions: Extensions) -> Outcome {
        let previous = std::mem::replace(&mut self.extensions, extensions);
        if let Some((sent, outcome)) = self.last_sent.take()
            && sent == *table
            && previous == self.extensions
            && outcome.closed.is_none()
        {
            return outcome;
        }
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, self.send_config(table)).await;
        let response = response.unwrap_or_else(|elapsed| Err(elapsed.into()));
        response.unwrap_or_else(|error| Outcome {
            closed: Some(format!("the proxy does not respond: {error}")),
            ..Outcome::default()
        })
    }

    /// Returns the hosts that are assigned to namespaces, or `None` until the initial list has arrived.
    fn assignments(&mut self, is_needed: bool) -> Option<Vec<Assignment>> {
        if !is_needed {
            self.namespaces = None;
            return Some(Vec::new());
        }
        let start_watch = || Reflector::start(self.context.client().clone(), "/api/v1/namespaces?outline=true");
        let namespaces = self.namespaces.get_or_insert_with(start_watch);
        let changes = namespaces.changes();
        let is_listed = *changes.borrow() > 0;
        self.changes.push(changes);
        is_listed.then(|| {
            namespaces
                .objects()
                .values()
                .map(|namespace| Assignment::read(namespace))
                .collect()
        })
    }
}

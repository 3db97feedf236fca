//! Applies Services and their endpoints to the node: nftables rules, DNS records and Ingress routes.

mod journal;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use trierarch_network::Address;
use trierarch_network::services::mixed::{ServiceRules, ServiceSnapshot};
use trierarch_network::services::nft::ServiceRulesConfigOf;
use trierarch_supervision::{self as supervision, Component, StartError};

use self::journal::Journal;
use crate::context::NodeContext;
use crate::network::catalog::{self, Catalog, Coupled};
use crate::network::ingress::{IngressSync, Warnings};
use crate::network::lent::Lent;
use crate::network::scale_to_zero::{self, Marked, ScaleToZero};
use crate::network::{encryption, exposure, floating, gateway, health, routing};
use crate::node::problems::Problem;

/// How often the agent checks that no other program has flushed its tables, as a reload of `nftables.service` does.
const TABLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const SCALE_TO_ZERO_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Keeps the Service rules, DNS records and Ingress routes in sync with Services and their endpoints.
pub(crate) struct ServiceSync {
    input: Input,
    journal: OwnedMutexGuard<Journal>,
    ingresses: Lent<IngressSync>,
    scale_to_zero: ScaleToZero,
    catalog: Catalog,
    decisions: Decisions,
    /// The node's topology zone, as the catalog knows it.
    zone: Option<String>,
    shared_addresses: Vec<IpAddr>,
    must_decide: bool,
    is_first_pass: bool,
}

#[derive(Clone)]
pub(crate) struct Input {
    context: Arc<NodeContext>,
    /// Gets the applied EndpointSlice revision whenever a terminating pod may be waiting for it.
    applied_revision: watch::Sender<Option<u64>>,
    dns_zone: watch::Sender<Arc<ServiceSnapshot>>,
    health: health::Health,
    monitor: scale_to_zero::Channels,
    /// A new manager would replace the whole table, which is not atomic in a user namespace.
    rules: ServiceRules,
    journal: Arc<Mutex<Journal>>,
    warnings: Arc<Mutex<Warnings>>,
}

pub(crate) enum Message {
    /// A Service, an EndpointSlice or an input of the proxy has changed, or a retry is due.
    Sync,
    /// The coupled Services must be decided again, although none of them has changed.
    Decide,
    /// A Node has changed, which rarely matters.
    NodesChanged,
    /// It is time to check that the kernel still has the table.
    CheckTable,
}

/// What was last decided about the [coupled](catalog) Services.
#[derive(Default)]
struct Decisions {
    frontends: gateway::Frontends,
    /// The health checks and the floating addresses, until they are published.
    checks: Option<BTreeMap<u16, health::ServiceCheck>>,
    owners: Option<floating::Owners>,
    has_external_ips: bool,
}

impl Input {
    pub(super) fn new(
        context: Arc<NodeContext>,
        applied_revision: watch::Sender<Option<u64>>,
        dns_zone: watch::Sender<Arc<ServiceSnapshot>>,
        health: health::Health,
        monitor: scale_to_zero::Channels,
    ) -> Self {
        Self {
            rules: ServiceRules::new(rules_config(&context), rules_config(&context)),
            context,
            applied_revision,
            dns_zone,
            health,
            monitor,
            journal: Arc::default(),
            warnings: Arc::default(),
        }
    }
}

impl Component for ServiceSync {
    type Input = Input;
    type Message = Message;

    async fn start(input: Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let context = &input.context;
        context.services.ready().await;
        context.slices.ready().await;
        context.nodes.ready().await;
        encryption::until_safe(context).await;

        context.services.reset_changes();
        context.slices.reset_changes();
        let warnings = Arc::clone(&input.warnings).lock_owned().await;
        let ingresses = IngressSync::new(Arc::clone(context), warnings);

        actor.notify(Message::Sync);
        actor.on_change(context.services.changes(), || Message::Sync);
        actor.on_change(context.slices.changes(), || Message::Sync);
        actor.on_change(context.nodes.changes(), || Message::NodesChanged);
        actor.on_change(context.network_settings.subscribe(), || Message::Decide);
        actor.on_change(input.monitor.reopenings(), || Message::Decide);
        actor.every(TABLE_CHECK_INTERVAL, || Message::CheckTable);

        Ok(Self {
            journal: Arc::clone(&input.journal).lock_owned().await,
            ingresses: Lent::new(Arc::new(Mutex::new(ingresses))),
            scale_to_zero: ScaleToZero::new(context, input.monitor.clone()),
            catalog: Catalog::default(),
            decisions: Decisions::default(),
            zone: zone_of(context),
            shared_addresses: shared_addresses(context),
            must_decide: true,
            is_first_pass: true,
            input,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::Sync => {}
            Message::Decide => self.must_decide = true,
            Message::NodesChanged => {
                if !self.follow_nodes() {
                    return;
                }
                self.must_decide = true;
            }
            Message::CheckTable => {
                if !self.input.rules.detect_loss() {
                    return;
                }
                tracing::warn!("Found the nftables rules flushed, loading them again");
            }
        }

        actor.cancel_timer(&Message::Sync);
        actor.cancel_timer(&Message::Decide);
        let mut ingresses = self.ingresses.reclaim().await;
        self.sync(&mut ingresses, actor).await;

        if self.scale_to_zero.must_retry() {
            actor.after(SCALE_TO_ZERO_RETRY_DELAY, Message::Decide);
        }
        self.ingresses
            .lend(ingresses, actor, async |ingresses: &mut IngressSync| {
                ingresses.changed().await;
                Message::Sync
            });
    }
}

impl ServiceSync {
    /// Reads the Nodes, and returns whether their change may affect the rules.
    fn follow_nodes(&mut self) -> bool {
        let context = &self.input.context;
        let previous = std::mem::replace(&mut self.shared_addresses, shared_addresses(context));
        self.decisions.has_external_ips || previous != self.shared_addresses || zone_of(context) != self.zone
    }

    async fn sync(&mut self, ingresses: &mut IngressSync, actor: &supervision::Context<Message>) {
        let context = Arc::clone(&self.input.context);
        let version = context.slices.version();
        let mut delta = update_catalog(&context, &mut self.catalog, &mut self.zone);
        let is_first = std::mem::take(&mut self.is_first_pass);
        if is_first {
            self.journal.add_removals(&self.input.dns_zone.borrow(), &mut delta);
        }
        let was_interrupted = self.journal.begin(&delta);

        // The first notification starts the DNS server, so it is sent even for an empty zone.
        let records = std::mem::take(&mut delta.dns);
        self.input
            .dns_zone
            .send_if_modified(|zone| catalog::update_zone(zone, records) || is_first);

        let must_decide = self.must_decide || delta.affects_coupled || self.scale_to_zero.must_retry();
        let affects_gateways = must_decide && self.decide_coupled(&mut delta).await;
        let can_skip_proxy = !affects_gateways && ingresses.is_unaffected_by(&delta.proxy);
        let update_proxy =
            async { can_skip_proxy || ingresses.apply(&self.catalog.proxy, &self.decisions.frontends).await };
        let (applied, is_proxy_current) = tokio::join!(self.input.rules.update(delta.rules), update_proxy);
        if !can_skip_proxy {
            self.scale_to_zero.proxy_updated();
        }

        // An interrupted pass may have replaced the table without restoring the others.
        let were_replaced = applied
            .as_ref()
            .is_ok_and(|applied| applied.replaced || was_interrupted);
        let is_first_revision = self.input.applied_revision.borrow().is_none();
        if were_replaced && !is_first_revision {
            restore_other_tables(&context).await;
        }
        self.journal.finish();

        if must_decide || applied.is_err() {
            floating::rules_updated(&context, self.decisions.owners.take_if(|_| applied.is_ok()));
        }
        context.problems.record(Problem::ServiceRulesFailed, &applied);
        actor.record(&applied);
        self.must_decide = applied.is_err();
        if applied.is_err() {
            self.input.health.failed();
            actor.after(RETRY_DELAY, Message::Sync);
            return;
        }

        self.input.health.applied(self.decisions.checks.take());
        if must_decide || were_replaced {
            self.scale_to_zero.applied(were_replaced).await;
        }
        let is_awaited = is_proxy_current && self.catalog.has_terminating_endpoints();
        if is_first_revision || is_awaited {
            self.input
                .applied_revision
                .send_if_modified(|published| published.replace(version) != Some(version));
        }
    }

    /// Adds the decisions about the coupled Services to `delta`, and returns whether they affect the Gateways.
    async fn decide_coupled(&mut self, delta: &mut catalog::Delta) -> bool {
        let context = &self.input.context;
        let coupled = &self.catalog.coupled;
        let mut proxy = Arc::clone(&coupled.complete);
        let mut routed = Arc::clone(&coupled.routed);
        let decisions = decide(context, coupled, &self.shared_addresses, &mut routed);
        let previous = std::mem::replace(&mut self.decisions, decisions);

        let marked = Marked::read(&coupled.slices, &context.addressing.node_ips);
        self.scale_to_zero.prepare(marked, &mut proxy, &mut routed).await;
        self.catalog.settle(&proxy, &routed, delta);
        previous.frontends != self.decisions.frontends
    }
}

fn shared_addresses(context: &NodeContext) -> Vec<IpAddr> {
    gateway::shared_addresses(&context.nodes.objects(), &context.config.node_name)
}

/// Returns the settings for the rules of a family, if the cluster has it.
fn rules_config<A: Address>(context: &NodeContext) -> Option<ServiceRulesConfigOf<A>> {
    let stack = context.addressing.stack()?;
    Some(ServiceRulesConfigOf {
        node_ips: vec![stack.node_ip],
        cluster_cidr: stack.cluster_cidr,
        service_cidr: stack.service_cidr,
        local_ips: Vec::from_iter(stack.cluster_dns),
    })
}

/// Passes the changed Services and EndpointSlices to the catalog, or all Services if the node's `zone` has changed.
///
/// The snapshots do not outlive this call, because a reflector has to copy its cache if it changes while one is held.
fn update_catalog(context: &NodeContext, catalog: &mut Catalog, zone: &mut Option<String>) -> catalog::Delta {
    let config = &context.config;
    let (mut keys, all_services) = context.services.take_changes();
    let (slice_keys, all_slices) = context.slices.take_changes();
    if std::mem::replace(zone, zone_of(context)) != *zone {
        keys.extend(all_services.keys().cloned());
    }
    let location = routing::Location {
        node: &config.node_name,
        zone: zone.as_deref(),
    };
    catalog.update(
        (keys, &all_services),
        (slice_keys, &all_slices),
        location,
        context.addressing.service_cidrs,
    )
}

/// Decides at which addresses the coupled Services are served, and changes `routed` accordingly.
fn decide(context: &NodeContext, coupled: &Coupled, shared: &[IpAddr], routed: &mut Arc<ServiceSnapshot>) -> Decisions {
    let (addressing, services) = (&context.addressing, &coupled.services);
    for node_ip in addressing.node_ips.iter().filter(|ip| shared.contains(ip)) {
        gateway::keep_own_address(Arc::make_mut(routed), services, *node_ip);
    }
    let frontends = gateway::redirect_to_proxy(routed, services, &addressing.node_ips, shared);
    let checks = health::service_checks(services, routed);
    floating::route_ingresses(routed, &addressing.node_ips);
    let owners = floating::owners(services, routed);
    if context.network_settings.borrow().encrypted {
        exposure::protect_wireguard(Arc::make_mut(routed));
    }
    let has_external_ips = exposure::has_external_ips(routed);
    if has_external_ips {
        let mut nodes = exposure::node_addresses(&context.nodes.objects());
        nodes.extend(&addressing.node_ips);
        let cluster = exposure::ClusterAddresses {
            nodes,
            networks: [addressing.pod_cidrs, addressing.service_cidrs],
            health_ports: checks.keys().copied().chain([health::NODE_PORT]).collect(),
            floating: owners.keys().copied().collect(),
        };
        exposure::restrict_external_ips(Arc::make_mut(routed), &cluster);
    }
    Decisions {
        frontends,
        checks: Some(checks),
        owners: Some(owners),
        has_external_ips,
    }
}

/// If the Service rules had to be replaced, another program may have flushed all tables.
async fn restore_other_tables(context: &NodeContext) {
    floating::rules_replaced(context);
    let network = context.network.borrow().clone();
    if let Some(network) = network
        && let Err(error) = network.reload_rules().await
    {
        tracing::warn!(%error, "Could not reload the rules for pods");
    }
}

fn zone_of(context: &NodeContext) -> Option<String> {
    let node = context.nodes.get("", &context.config.node_name)?;
    node.metadata
        .labels
        .as_ref()?
        .get("topology.kubernetes.io/zone")
        .cloned()
}

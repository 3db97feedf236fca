//! Applies Services and their endpoints to the node: nftables rules, DNS records and Ingress routes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use trierarch_network::Address;
use trierarch_network::services::mixed::{ServiceRules, ServiceSnapshot};
use trierarch_network::services::nft::ServiceRulesConfigOf;

use crate::context::NodeContext;
use crate::network::catalog::{self, Catalog, Coupled};
use crate::network::scale_to_zero::{Marked, ScaleToZero};
use crate::network::{exposure, floating, gateway, health, ingress, routing};
use crate::node::problems::Problem;

/// How often the agent checks that no other program has flushed its tables, as a reload of `nftables.service` does.
const TABLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// What was last decided about the [coupled](catalog) Services.
#[derive(Default)]
struct Decisions {
    frontends: gateway::Frontends,
    /// The health checks and the floating addresses, until they are published.
    checks: Option<BTreeMap<u16, health::ServiceCheck>>,
    owners: Option<floating::Owners>,
    has_external_ips: bool,
}

/// Keeps the Service rules, DNS records and Ingress routes in sync with Services and their endpoints. Publishes the
/// applied EndpointSlice revision to `applied_revision` whenever a terminating pod may be waiting for it.
pub(crate) async fn sync_service_rules(
    context: Arc<NodeContext>,
    applied_revision: watch::Sender<Option<u64>>,
    dns_zone: watch::Sender<Arc<ServiceSnapshot>>,
) {
    let (config, slices) = (&context.config, &context.slices);
    let mut health_checks = health::HealthChecks::start(Arc::clone(&context));
    context.services.ready().await;
    slices.ready().await;
    context.nodes.ready().await;
    super::encryption::until_safe(&context).await;
    let mut ingresses = ingress::IngressSync::new(Arc::clone(&context));
    let mut scale_to_zero = ScaleToZero::start(Arc::clone(&context));
    let rules = ServiceRules::new(rules_config(&context), rules_config(&context));
    let (mut service_changes, mut slice_changes) = (context.services.changes(), slices.changes());
    let mut node_changes = context.nodes.changes();
    let mut settings = context.network_settings.subscribe();
    let shared_addresses = || gateway::shared_addresses(&context.nodes.objects(), &config.node_name);
    let (mut catalog, mut decisions) = (Catalog::default(), Decisions::default());
    let (mut zone, mut shared, mut must_decide) = (zone_of(&context), shared_addresses(), true);
    let (mut is_first_pass, mut table_checks) = (true, tokio::time::interval(TABLE_CHECK_INTERVAL));
    table_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        service_changes.mark_unchanged();
        slice_changes.mark_unchanged();
        let version = slices.version();
        let mut delta = update_catalog(&context, &mut catalog, &mut zone);
        // The first notification starts the DNS server, so it is sent even for an empty zone.
        let is_first = std::mem::take(&mut is_first_pass);
        dns_zone.send_if_modified(|records| catalog::update_zone(records, std::mem::take(&mut delta.dns)) || is_first);
        let mut affects_gateways = false;
        must_decide |= delta.affects_coupled || scale_to_zero.must_retry();
        if must_decide {
            let coupled = &catalog.coupled;
            let (mut proxy, mut routed) = (Arc::clone(&coupled.complete), Arc::clone(&coupled.routed));
            let previous = std::mem::replace(&mut decisions, decide(&context, coupled, &shared, &mut routed));
            affects_gateways = previous.frontends != decisions.frontends;
            let marked = Marked::read(&coupled.slices, &context.addressing.node_ips);
            scale_to_zero.prepare(marked, &mut proxy, &mut routed).await;
            catalog.settle(&proxy, &routed, &mut delta);
        }
        let can_skip_proxy = !affects_gateways && ingresses.is_unaffected_by(&delta.proxy);
        let update_proxy = async { can_skip_proxy || ingresses.apply(&catalog.proxy, &decisions.frontends).await };
        let (applied, is_proxy_current) = tokio::join!(rules.update(delta.rules), update_proxy);
        if !can_skip_proxy {
            scale_to_zero.proxy_updated();
        }
        let were_replaced = applied.as_ref().is_ok_and(|applied| applied.replaced);
        if were_replaced && applied_revision.borrow().is_some() {
            restore_other_tables(&context).await;
        }
        if must_decide || applied.is_err() {
            floating::rules_updated(&context, decisions.owners.take_if(|_| applied.is_ok()));
        }
        context.problems.record(Problem::ServiceRulesFailed, &applied);
        if applied.is_err() {
            health_checks.failed();
        } else {
            health_checks.applied(decisions.checks.take());
            if must_decide || were_replaced {
                scale_to_zero.applied(were_replaced).await;
            }
            let is_awaited = is_proxy_current && catalog.has_terminating_endpoints();
            if applied_revision.borrow().is_none() || is_awaited {
                applied_revision.send_if_modified(|published| published.replace(version) != Some(version));
            }
        }
        must_decide = applied.is_err();
        let nodes_changed = async {
            loop {
                let changed = node_changes.changed().await;
                let have_moved = std::mem::replace(&mut shared, shared_addresses()) != shared;
                if changed.is_err() || decisions.has_external_ips || have_moved || zone_of(&context) != zone {
                    break changed;
                }
            }
        };
        let table_lost = async {
            loop {
                table_checks.tick().await;
                if rules.detect_loss() {
                    break;
                }
            }
        };
        tokio::select! {
            () = table_lost => tracing::warn!("Found the nftables rules flushed, loading them again"),
            changed = service_changes.changed() => if changed.is_err() { return },
            changed = slice_changes.changed() => if changed.is_err() { return },
            changed = nodes_changed => if changed.is_err() { return } else { must_decide = true },
            Ok(()) = settings.changed() => must_decide = true,
            () = ingresses.changed() => {}
            () = scale_to_zero.changed() => must_decide = true,
            // Retry after a failure.
            () = tokio::time::sleep(Duration::from_secs(1)), if applied.is_err() => {}
        }
    }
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

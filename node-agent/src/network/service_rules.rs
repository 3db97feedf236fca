//! Applies Services and their endpoints to the node: nftables rules, DNS records and Ingress routes.

use std::sync::Arc;

use tokio::sync::watch;
use trierarch_network::{DnsConfig, DnsServer, ServiceRules, ServiceRulesConfig, ServiceSnapshot};

use crate::context::NodeContext;
use crate::network::scale_to_zero::{Marked, ScaleToZero};
use crate::network::{exposure, floating, gateway, health, ingress, routing, services};

/// Keeps the Service rules, DNS records and Ingress routes in sync with Services and their endpoints. Publishes the
/// applied EndpointSlice revision to `applied_revision` whenever a terminating pod may be waiting for it.
pub(crate) async fn sync_service_rules(context: Arc<NodeContext>, applied_revision: watch::Sender<Option<u64>>) {
    let (config, slices) = (&context.config, &context.slices);
    let mut health_checks = health::HealthChecks::start(Arc::clone(&context));
    context.services.ready().await;
    slices.ready().await;
    context.nodes.ready().await;
    let (dns_sender, snapshots) = watch::channel(Arc::<ServiceSnapshot>::default());
    let dns_config = DnsConfig {
        domain: config.cluster_domain.clone(),
        listen: std::net::SocketAddr::new(config.cluster_dns.into(), 53),
        upstreams: config.dns_upstreams.clone(),
        resolv_conf: Some(Arc::clone(&context.node_resolver)),
        ..DnsConfig::default()
    };
    let mut dns = None;
    let mut ingresses = ingress::IngressSync::new(Arc::clone(&context));
    let mut scale_to_zero = ScaleToZero::start(Arc::clone(&context));
    let rules = ServiceRules::new(ServiceRulesConfig {
        node_ips: vec![config.node_ip],
        cluster_cidr: config.cluster_cidr,
        service_cidr: config.service_cidr,
        local_ips: vec![config.cluster_dns],
    });
    let (mut service_changes, mut slice_changes) = (context.services.changes(), slices.changes());
    let mut node_changes = context.nodes.changes();
    let shared_addresses = || gateway::shared_addresses(&context.nodes.objects(), &config.node_name);
    loop {
        node_changes.mark_unchanged();
        service_changes.mark_unchanged();
        slice_changes.mark_unchanged();
        let version = slices.version();
        let (all_services, all_slices, zone) = (context.services.objects(), slices.objects(), zone_of(&context));
        let mut snapshot = Arc::new(services::snapshot(&all_services, &all_slices, &config.node_name));
        dns_sender.send_if_modified(|old| {
            let changed = **old != *snapshot;
            if changed {
                *old = Arc::clone(&snapshot);
            }
            changed
        });
        let location = routing::Location {
            node: &config.node_name,
            zone: zone.as_deref(),
        };
        let mut rule_snapshot = routing::for_rules(&snapshot, &all_services, &all_slices, location);
        let shared = shared_addresses();
        let frontends = gateway::redirect_to_proxy(&mut rule_snapshot, &all_services, config.node_ip, &shared);
        let checks = health::service_checks(&all_services, &rule_snapshot);
        floating::route_ingresses(&mut rule_snapshot, config.node_ip);
        let marked = Marked::read(&all_slices, config.node_ip);
        let owners = floating::owners(&all_services, &rule_snapshot);
        // A reflector has to copy its cache if it changes while these are held.
        drop((all_services, all_slices));
        let has_external_ips = exposure::has_external_ips(&rule_snapshot);
        if has_external_ips {
            let mut nodes = exposure::node_addresses(&context.nodes.objects());
            nodes.insert(config.node_ip);
            let networks = [config.cluster_cidr, config.service_cidr];
            let health_ports = checks.keys().copied().chain([health::NODE_PORT]).collect();
            let cluster = exposure::ClusterAddresses {
                nodes,
                networks,
                health_ports,
                floating: owners.keys().copied().collect(),
            };
            exposure::restrict_external_ips(Arc::make_mut(&mut rule_snapshot), &cluster);
        }
        scale_to_zero.prepare(marked, &mut snapshot, &mut rule_snapshot).await;
        let (applied, is_proxy_current) =
            tokio::join!(rules.apply(&rule_snapshot), ingresses.apply(&snapshot, &frontends));
        floating::rules_updated(&context, applied.is_ok().then_some(owners));
        if let Err(error) = &applied {
            tracing::warn!(%error, "Could not apply the Service rules");
            health_checks.failed();
        } else {
            health_checks.applied(checks);
            let were_replaced = applied.as_ref().is_ok_and(|applied| applied.replaced);
            scale_to_zero.applied(were_replaced).await;
            let is_awaited = is_proxy_current && services::has_terminating_endpoints(&slices.objects());
            if applied_revision.borrow().is_none() || is_awaited {
                applied_revision.send_if_modified(|published| published.replace(version) != Some(version));
            }
        }
        if dns.is_none() {
            match DnsServer::start(dns_config.clone(), snapshots.clone()).await {
                Ok(server) => dns = Some(server),
                Err(error) => tracing::warn!(%error, "Could not start the DNS server"),
            }
        }
        let failed = applied.is_err() || dns.is_none();
        let nodes_changed = async {
            loop {
                let changed = node_changes.changed().await;
                let affects_gateways = !frontends.is_empty() && shared_addresses() != shared;
                if changed.is_err() || has_external_ips || affects_gateways || zone_of(&context) != zone {
                    break changed;
                }
            }
        };
        tokio::select! {
            changed = service_changes.changed() => if changed.is_err() { return },
            changed = slice_changes.changed() => if changed.is_err() { return },
            changed = nodes_changed => if changed.is_err() { return },
            () = ingresses.changed() => {}
            () = scale_to_zero.changed() => {}
            // Retry after a failure.
            () = tokio::time::sleep(std::time::Duration::from_secs(1)), if failed => {}
        }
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

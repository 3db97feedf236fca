//! The EndpointSlice controller, which publishes the addresses of a Service's pods, at most 100 per slice.

mod hints;
pub(crate) mod pack;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

pub(crate) use hints::{NodeWeight, ZoneWeights};
pub use plan::plan;
use trierarch_api::snapshot::Change;
use trierarch_api::{IndexTerm, ObjectKey, Snapshot};

use crate::action::{Action, Plan};
use crate::index::{self, Tag};
use crate::resources::{DEPLOYMENTS, ENDPOINT_SLICES, NODES, PODS, SERVICES};
use crate::runner::{Context, Controller};
use crate::{scale_to_zero, service_pods};

pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
pub(crate) const SERVICE_NAME: &str = "kubernetes.io/service-name";
pub(crate) const MANAGER: &str = "endpointslice-controller.k8s.io";
const ZONE: &str = "topology.kubernetes.io/zone";

/// The EndpointSlice controller. Its work queue holds the keys of Services, and it reconciles all slices of a Service
/// together.
pub struct EndpointSliceController;

pub(crate) fn has_automatic_hints(service: &trierarch_api::Object) -> bool {
    struct IsAuto(bool);
    service.derived(|| IsAuto(hints::is_auto(&service.value()))).0
}

impl Controller for EndpointSliceController {
    fn name(&self) -> &'static str {
        "endpoint-slice-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&SERVICES, None).iter().map(|service| service.key()).collect()
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource == SERVICES {
            keys.extend(change.new.as_ref().or(change.old.as_ref()).map(|service| service.key()));
        } else if change.resource == DEPLOYMENTS {
            scale_to_zero::wake_services(change, view, keys);
        } else if change.resource == PODS {
            service_pods::wake_services(change, view, keys);
        } else if change.resource == ENDPOINT_SLICES
            && let Some(slice) = change.new.as_ref().or(change.old.as_ref())
            && slice.labels.get(MANAGED_BY).is_some_and(|manager| manager == MANAGER)
            && let Some(service) = slice.labels.get(SERVICE_NAME)
        {
            keys.push(ObjectKey::new(SERVICES, &slice.namespace, service));
        } else if change.resource == NODES {
            let zone = |node: &Option<std::sync::Arc<trierarch_api::Object>>| {
                node.as_ref().and_then(|node| node.labels.get(ZONE).cloned())
            };
            let [before, after] = [&change.old, &change.new].map(|node| node.as_deref().and_then(NodeWeight::of));
            if zone(&change.old) != zone(&change.new)
                && let Some(node) = crate::keys::changed(change, &NODES)
            {
                let pods = view.by_term(&PODS, None, &IndexTerm::Node(node.name));
                keys.extend(pods.iter().flat_map(|pod| service_pods::services_of(pod, view)));
            }
            if before != after {
                let services = index::tagged(view, &SERVICES, Tag::DependsOnNodes);
                keys.extend(
                    services
                        .iter()
                        .filter(|one| has_automatic_hints(one))
                        .map(|one| one.key()),
                );
            }
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let term = IndexTerm::Service(key.name.clone());
        let slices: Vec<_> = context
            .view
            .by_term(&ENDPOINT_SLICES, Some(&key.namespace), &term)
            .into_iter()
            .filter(|slice| slice.labels.get(MANAGED_BY).is_some_and(|manager| manager == MANAGER))
            .collect();
        let service = context.view.get(&SERVICES, &key.namespace, &key.name);
        // The slices of a Service that has lost its selector would keep addresses that other pods get later.
        let Some((selector, service)) =
            service.and_then(|service| Some((service_pods::selector(&service.value())?, service)))
        else {
            let mut plan = Plan::nothing();
            plan.actions = slices.iter().map(|slice| Action::delete(slice)).collect();
            return plan;
        };
        if service.deletion_timestamp.is_some() {
            return Plan::nothing();
        }
        let pods = service_pods::pods(&service, &selector, true, context.view);
        let mut zones = HashMap::new();
        for pod in &pods {
            let node = pod.pod().node.clone();
            if let Some(zone) = context
                .view
                .get(&NODES, "", &node)
                .and_then(|node| node.labels.get(ZONE).cloned())
            {
                zones.insert(node, zone);
            }
        }
        let weights = if has_automatic_hints(&service) {
            ZoneWeights::read(context.view)
        } else {
            ZoneWeights::default()
        };
        let mark = scale_to_zero::mark(&key.namespace, &selector, context.view);
        plan::plan_with_nodes(
            &service,
            &pods,
            &zones,
            &weights,
            mark,
            &slices,
            context.view.revision(),
        )
    }
}

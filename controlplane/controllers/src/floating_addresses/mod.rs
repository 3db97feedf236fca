//! Gives each LoadBalancer Service an address from the cluster's [range](trierarch_api::address_range), and maintains
//! the Service that holds the address of Ingresses. The nodes decide among themselves which one announces an address.

mod allocation;
pub(crate) mod dual_stack;
mod sharing;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr};

use serde_json::{Value, json};
use trierarch_api::address_range::{
    self, AddressRange, BOTH_FAMILIES_CONDITION, CONDITION, INGRESS_SERVICE, NAMESPACE, RANGE_SERVICE,
};
use trierarch_api::ingress::{self, INGRESSES};
use trierarch_api::json::items;
use trierarch_api::node_ports::{ASSIGNED_CONDITION, PortRequest};
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot};

use self::allocation::{Allocation, Outcome, Request, allocate};
use crate::action::{Action, Plan, Report, StatusWrite};
pub use crate::deprecated::floating_addresses::*;
use crate::framework::decision::Decision;
use crate::framework::reconciler::Reconciler;
use crate::node_facts::NodeFacts;
use crate::resources::{CONFIG_MAPS, ENDPOINT_SLICES, NODES, SERVICES};
use crate::runner::Context;
use crate::{conditions, keys};

/// Returns whether an address is reserved for the masters, the API, pods or cluster IPs.
pub type IsIpReserved = Box<dyn Fn(IpAddr) -> bool>;
/// Like [`IsIpReserved`], for IPv4.
pub type IsReserved = Box<dyn Fn(Ipv4Addr) -> bool>;

/// Internal: the controller. Its keys are Services.
#[doc(hidden)]
pub struct AddressAllocator {
    reserved: Box<dyn Fn() -> IsIpReserved + Send + Sync>,
    state: State,
}

#[derive(Default)]
struct State {
    /// The revision of the last known change of the allocation's inputs.
    changed_at: u64,
    decided_at: u64,
    allocation: Allocation,
}

pub(crate) fn range_key() -> ObjectKey {
    ObjectKey::new(SERVICES, NAMESPACE, RANGE_SERVICE)
}

pub(crate) fn ingress_key() -> ObjectKey {
    ObjectKey::new(SERVICES, NAMESPACE, INGRESS_SERVICE)
}

/// Returns the floating addresses of the Ingresses.
pub(crate) fn ingress_addresses(view: &dyn Snapshot) -> Vec<IpAddr> {
    view.get(&SERVICES, NAMESPACE, INGRESS_SERVICE)
        .map_or_else(Vec::new, |service| address_range::floating_addresses(&service.value()))
}

fn node_addresses(node: &Object) -> Vec<IpAddr> {
    NodeFacts::of(node).addresses.clone()
}

/// Returns the update that gives the Service of the Ingresses a family that the cluster has gained.
fn extend_ingress_service(service: &Object, view: &dyn Snapshot) -> Option<Action> {
    let value = service.value();
    let object = dual_stack::extend(Value::clone(&value), view);
    (address_range::families(&object).len() > address_range::families(&value).len()).then(|| Action::Update {
        key: service.key(),
        object,
    })
}

fn create_ingress_service(view: &dyn Snapshot) -> Action {
    let ports = ingress::PORTS.map(|port| json!({"name": format!("tcp-{port}"), "port": port}));
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": NAMESPACE, "name": INGRESS_SERVICE},
        "spec": {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports},
    });
    Action::create(SERVICES, NAMESPACE, dual_stack::extend(service, view))
}

/// Returns the write that publishes an outcome or, without one, removes what this controller has published.
fn publish(service: &Object, outcome: Option<&Outcome>, now: jiff::Timestamp) -> Option<StatusWrite> {
    let value = service.value();
    if outcome.is_none() {
        address_range::condition(&value)?;
    }
    let obsolete = outcome.map_or(CONDITION, |_| ASSIGNED_CONDITION);
    let is_partial = outcome.is_some_and(|outcome| outcome.failure.is_some() && !outcome.addresses.is_empty());
    let kept = items(&value["status"], "conditions")
        .filter(|one| one["type"] != obsolete && (is_partial || one["type"] != BOTH_FAMILIES_CONDITION));
    let mut status = json!({"conditions": Value::from_iter(kept.cloned())});
    if !address_range::floating_addresses(&value).is_empty() {
        status["loadBalancer"] = json!({});
    }
    if let Some(Outcome { addresses, .. }) = outcome.filter(|outcome| !outcome.addresses.is_empty()) {
        let entries = addresses.iter().map(|address| json!({"ip": address, "ipMode": "VIP"}));
        status["loadBalancer"] = json!({"ingress": Value::from_iter(entries)});
        let list = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(",");
        conditions::set(&mut status, CONDITION, true, ("Allocated", &list), now);
    }
    if let Some(why) = outcome.and_then(|outcome| outcome.failure.as_ref()) {
        let condition = if is_partial { BOTH_FAMILIES_CONDITION } else { CONDITION };
        conditions::set(&mut status, condition, false, ("AllocationFailed", why), now);
    }
    StatusWrite::with(service, status)
}

impl AddressAllocator {
    /// Creates the controller. It calls `reserved` before each allocation.
    pub fn new(reserved: impl Fn() -> IsIpReserved + Send + Sync + 'static) -> Self {
        Self {
            reserved: Box::new(reserved),
            state: State::default(),
        }
    }

    fn outcome(&mut self, service: &Object, range: &AddressRange, view: &dyn Snapshot) -> Option<Outcome> {
        let request = Some(Request::of(service)).filter(|request| request.is_ours && !range.is_empty())?;
        let state = &mut self.state;
        // The view may already show a change of the Service that has not been announced yet.
        let is_known = (state.allocation.get(&service.uid)).is_some_and(|(known, _)| *known == request);
        if state.decided_at < state.changed_at || !is_known {
            let nodes: HashSet<_> = view
                .list(&NODES, None)
                .iter()
                .flat_map(|node| node_addresses(node))
                .collect();
            let reserved = (self.reserved)();
            let is_reserved = |address| nodes.contains(&address) || reserved(address);
            state.allocation = allocate(range, &is_reserved, &view.list(&SERVICES, None), &state.allocation);
            state.decided_at = view.revision();
        }
        Some(state.allocation.get(&service.uid)?.1.clone())
    }

    fn service_changed(&mut self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        let [before, after] = [&change.old, &change.new].map(|one| one.as_deref().map(Request::of).unwrap_or_default());
        let state = &mut self.state;
        if before != after {
            state.changed_at = state.changed_at.max(change.revision);
        }
        let Some(old) = change.old.as_ref().filter(|_| before != after) else {
            return;
        };
        let was_waiting = (state.allocation.get(&old.uid))
            .is_some_and(|(known, outcome)| *known == before && outcome.addresses.is_empty());
        if change.new.is_none() {
            state.allocation.remove(&old.uid);
        }
        // The Service may have released an address that another one waits for.
        if !was_waiting || !before.published.is_empty() {
            let services = view.list(&SERVICES, None);
            let waiting = services.iter().filter(|service| Request::of(service).is_waiting());
            keys.extend(waiting.map(|service| service.key()));
        }
    }
}

impl Reconciler for AddressAllocator {
    fn name(&self) -> &'static str {
        "floating-address-controller"
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        let state = &mut self.state;
        state.changed_at = state.changed_at.max(view.revision());
        let services = view.list(&SERVICES, None);
        let relevant = services.iter().filter(|service| Request::of(service).is_relevant());
        relevant.map(|service| service.key()).chain([ingress_key()]).collect()
    }

    fn wake(&mut self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        let (old, new) = (change.old.as_deref(), change.new.as_deref());
        let has_range = || !AddressRange::of(view).is_empty();
        let changes_settings =
            || keys::changed(change, &CONFIG_MAPS).is_some_and(|key| key == dual_stack::settings_key());
        let lists_masters = |slice: &Object| slice.namespace == "default" && slice.name == "kubernetes";
        if let Some(key) = keys::changed(change, &SERVICES) {
            if key == range_key() {
                keys.extend(self.all(view));
            } else if has_range() {
                self.service_changed(change, view, keys);
            }
            keys.push(key);
        } else if (change.resource == INGRESSES || changes_settings()) && has_range() {
            keys.push(ingress_key());
        } else if (change.resource == NODES && has_range() && old.map(node_addresses) != new.map(node_addresses))
            || (change.resource == ENDPOINT_SLICES && new.is_some_and(lists_masters) && has_range())
        {
            keys.extend(self.all(view));
        }
    }

    fn remembered(&self) -> usize {
        self.state.allocation.len()
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let (view, range) = (context.view, AddressRange::of(context.view));
        if range.is_empty() {
            self.state.allocation = Allocation::new();
        }
        let has_ingresses = || {
            view.list(&INGRESSES, None)
                .iter()
                .any(|one| PortRequest::of(one).is_active)
        };
        // The Service of the Ingresses outlives them, so that their address never changes.
        let service = match context.get(key) {
            None if *key == ingress_key() && !range.is_empty() && has_ingresses() => {
                return create_ingress_service(view).into();
            }
            Some(service) if *key == ingress_key() && range.is_empty() => return Action::delete(&service).into(),
            Some(service) if Request::of(&service).is_relevant() => service,
            _ => return Decision::default(),
        };
        let (outcome, request) = (self.outcome(&service, &range, view), Request::of(&service));
        // A Service from before the range stays reachable at the nodes' addresses until it gets its own.
        let is_on_nodes = request.is_on_nodes();
        let published = outcome
            .as_ref()
            .filter(|outcome| outcome.failure.is_none() || !is_on_nodes);
        let mut plan = Plan {
            status: publish(&service, published, context.now),
            ..Plan::nothing()
        };
        if let Some(why) = outcome
            .and_then(|outcome| outcome.failure)
            .filter(|_| plan.status.is_some() || is_on_nodes)
        {
            plan.actions
                .push(Action::Record(Report::warning(&service, "AllocationFailed", why)));
        }
        if *key == ingress_key() && plan.status.is_none() {
            plan.actions.extend(extend_ingress_service(&service, view));
        }
        plan.into()
    }
}

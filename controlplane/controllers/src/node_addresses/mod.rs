//! Publishes the addresses of the ready nodes in the status of LoadBalancer Services and of Ingresses of our class, and
//! records events for the ports and hosts that they do not get.

#[cfg(test)]
mod tests;
mod verdicts;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::address_range::{EXCLUDED_LABEL, awaits_address, families};
use trierarch_api::ingress::{self, Assignment, HostClaims, INGRESSES, Refused};
use trierarch_api::json::{items, str_field};
use trierarch_api::node_ports::{ASSIGNED_CONDITION, PortRequest, assigned_addresses, published_addresses, requesters};
use trierarch_api::snapshot::Change;
use trierarch_api::{IndexTerm, Object, ObjectKey, Snapshot};
use trierarch_primitives::ip::Family;

use self::verdicts::{Claimed, Verdicts};
use crate::action::{Action, Plan, Report};
use crate::endpoint_slice::SERVICE_NAME;
use crate::floating_addresses::{ingress_addresses, ingress_key, range_key};
use crate::framework::decision::Decision;
use crate::framework::reconciler::Reconciler;
use crate::index::{self, Tag};
use crate::pod_facts::is_ready;
use crate::resources::{ENDPOINT_SLICES, NAMESPACES, NODES, SERVICES};
use crate::runner::Context;
use crate::{conditions, keys};

/// The reason of the condition of a Service that holds its ports but has no address. Agents keep serving such a Gateway.
const NO_READY_NODES: &str = "NoReadyNodes";
const ADDRESSES_MAX: usize = 16;
/// Each unsupported annotation of an Ingress gets an event, up to this many.
const RESTRICTIONS_REPORTED_MAX: usize = 8;

/// The controller that assigns node addresses. Its keys are the Services and Ingresses that request them.
#[derive(Default)]
pub(crate) struct NodeAddresses(Verdicts);

/// Returns the internal addresses of a node, if it can receive traffic.
fn addresses(node: &Object) -> Option<Vec<IpAddr>> {
    let value = node.value();
    let internal = items(&value["status"], "addresses").filter(|address| address["type"] == "InternalIP");
    let parsed = internal.filter_map(|entry| str_field(entry, "address").parse().ok());
    let is_serving = is_ready(&value) || crate::node_lifecycle::is_in_blackout(&value);
    (is_serving && !node.labels.contains_key(EXCLUDED_LABEL)).then(|| parsed.collect())
}

/// Returns the addresses at which a Service or an Ingress is served, those of the primary family first.
fn addresses_for(object: &Object, view: &dyn Snapshot) -> Vec<IpAddr> {
    let mut wanted = Vec::new();
    if object.kind.is(&INGRESSES) {
        let floating = ingress_addresses(view);
        if !floating.is_empty() {
            return floating;
        }
        // Every node has the cluster's families.
        let of_a_node = view
            .list(&NODES, None)
            .iter()
            .find_map(|node| addresses(node).filter(|all| !all.is_empty()));
        for family in of_a_node.into_iter().flatten().map(Family::of) {
            if !wanted.contains(&family) {
                wanted.push(family);
            }
        }
    } else {
        wanted = families(&object.value());
    }
    let of_family = |&family: &Family| {
        let nodes = if is_local(object) {
            nodes_with_endpoints(object, family, view)
        } else {
            view.list(&NODES, None)
        };
        let address = move |node: Arc<Object>| addresses(&node)?.into_iter().find(|one| Family::of(*one) == family);
        nodes.into_iter().filter_map(address).take(ADDRESSES_MAX / wanted.len())
    };
    wanted.iter().flat_map(of_family).collect()
}

/// Returns whether the nodes without a pod of this Service drop the traffic for its load balancer.
fn is_local(service: &Object) -> bool {
    PortRequest::of(service).is_active && service.value()["spec"]["externalTrafficPolicy"] == "Local"
}

/// Returns the nodes that have a ready endpoint of a Service, or else those with one that serves while it terminates.
fn nodes_with_endpoints(service: &Object, family: Family, view: &dyn Snapshot) -> Vec<Arc<Object>> {
    let slices = view.by_term(
        &ENDPOINT_SLICES,
        Some(&service.namespace),
        &IndexTerm::Service(service.name.clone()),
    );
    let slices = Vec::from_iter(
        slices
            .iter()
            .map(|slice| slice.value())
            .filter(|slice| slice["addressType"] == family.name()),
    );
    let names_where = |is_usable: fn(&Value) -> bool| {
        let endpoints = slices.iter().flat_map(|slice| items(slice, "endpoints"));
        let usable = endpoints.filter(|endpoint| is_usable(&endpoint["conditions"]));
        BTreeSet::from_iter(usable.filter_map(|endpoint| endpoint["nodeName"].as_str()))
    };
    let mut names = names_where(|conditions| conditions["ready"] != false);
    if names.is_empty() {
        names = names_where(|conditions| conditions["serving"] == true);
    }
    names
        .into_iter()
        .filter_map(|name| view.get(&NODES, "", name))
        .collect()
}

/// Returns an event for an Ingress that has neither an address nor an existing class.
fn missing_class(object: &Object, view: &dyn Snapshot) -> Option<Action> {
    let value = object.kind.is(&INGRESSES).then(|| object.value())?;
    let problem = match ingress::class_of(&value) {
        _ if !published_addresses(&value).is_empty() => return None,
        "" => "this Ingress has no class".to_owned(),
        class if view.get(&ingress::CLASSES, "", class).is_some() => return None,
        class => format!("the IngressClass {class:?} does not exist"),
    };
    let message = format!(
        "{problem}: set ingressClassName to {} to use the built-in proxy",
        ingress::CLASS
    );
    Some(Action::Record(Report::warning(object, "NotServed", message)))
}

fn requester_keys(view: &dyn Snapshot) -> Vec<ObjectKey> {
    let services = index::tagged(view, &SERVICES, Tag::DependsOnNodes).into_iter();
    let active = services
        .chain(view.list(&INGRESSES, None))
        .filter(|object| PortRequest::of(object).is_active);
    active.map(|object| object.key()).collect()
}

/// Returns the objects whose verdicts may depend on these versions of the claims of the object `changed`.
fn rivals(changed: &ObjectKey, versions: &[&Claimed], view: &dyn Snapshot) -> Vec<ObjectKey> {
    let ports = BTreeSet::from_iter(
        versions
            .iter()
            .flat_map(|claimed| claimed.ports.ports.keys().chain(&claimed.ports.node_ports)),
    );
    let hosts = versions.iter().filter_map(|claimed| claimed.hosts.as_deref());
    let hosts = BTreeSet::from_iter(hosts.flat_map(|claims| claims.hosts.keys()));
    let shares_port = |request: &PortRequest| request.ports.keys().any(|port| ports.contains(port));
    let shares_host = |object: &Object| {
        object.kind.is(&INGRESSES)
            && object.namespace != changed.namespace
            && HostClaims::of(object)
                .relevant_hosts()
                .any(|host| hosts.contains(&host))
    };
    let requesters = requesters(view);
    // Ingresses do not compete with each other for ports.
    let is_port_contested = changed.resource == SERVICES
        || (requesters.iter()).any(|(object, request)| object.kind.is(&SERVICES) && shares_port(request));
    requesters
        .iter()
        .filter(|(object, request)| (is_port_contested && shares_port(request)) || shares_host(object))
        .map(|(object, _)| object.key())
        .collect()
}

impl Reconciler for NodeAddresses {
    fn name(&self) -> &'static str {
        "service-controller"
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        self.0.invalidate(view.revision());
        requester_keys(view)
    }

    fn wake(&mut self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        let (old, new) = (change.old.as_deref(), change.new.as_deref());
        if change.resource == NODES && old.and_then(addresses) != new.and_then(addresses) {
            keys.extend(requester_keys(view));
        } else if change.resource == ENDPOINT_SLICES {
            let service_of = |slice: &Object| view.get(&SERVICES, &slice.namespace, slice.labels.get(SERVICE_NAME)?);
            let services = old.into_iter().chain(new).filter_map(service_of);
            keys.extend(
                services
                    .filter(|service| is_local(service))
                    .map(|service| service.key()),
            );
        } else if change.resource == NAMESPACES {
            let [before, after] = [old, new].map(|version| version.map(Assignment::of).filter(|all| !all.is_empty()));
            if before != after {
                keys.extend(self.all(view));
            }
        } else if let Some(key) = keys::changed(change, &SERVICES).or_else(|| keys::changed(change, &INGRESSES)) {
            let [before, after] =
                [old, new].map(|version| version.map(Claimed::of).filter(|all| !all.ports.is_empty()));
            if before != after {
                self.0.invalidate(change.revision);
                keys.extend(rivals(&key, &Vec::from_iter(before.iter().chain(&after)), view));
            }
            if key == range_key() || key == ingress_key() {
                keys.extend(requester_keys(view));
            }
            keys.push(key);
        }
    }

    fn remembered(&self) -> usize {
        self.0.len()
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let Some(object) = context.get(key) else {
            return Decision::default();
        };
        if !PortRequest::of(&object).is_active {
            return Plan::from(Vec::from_iter(missing_class(&object, context.view))).into();
        }
        if key.resource == SERVICES && awaits_address(&object.value(), context.view) {
            return Decision::default();
        }
        let verdict = self.0.get(&object, context.view);
        let (value, conflict) = (object.value(), verdict.port_conflict);
        let restrictions = if key.resource == INGRESSES {
            ingress::restrictions(&value)
        } else {
            Vec::new()
        };
        let is_refused = restrictions
            .iter()
            .any(|restriction| restriction.refused == Refused::All);
        let is_served = conflict.is_none() && !is_refused && !verdict.is_denied_all_hosts;
        let addresses = is_served.then(|| addresses_for(&object, context.view));
        let addresses = Vec::from_iter(addresses.iter().flatten().map(ToString::to_string));
        let mut plan =
            Plan::from(Vec::from_iter(conflict.map(|message| {
                Action::Record(Report::warning(&object, "SyncLoadBalancerFailed", message))
            })));
        if key.resource == INGRESSES {
            let messages = restrictions
                .iter()
                .take(RESTRICTIONS_REPORTED_MAX)
                .map(|restriction| restriction.message_for(&value))
                .chain(verdict.host_refusals);
            plan.actions
                .extend(messages.map(|message| Action::Record(Report::warning(&object, "NotServed", message))));
        }
        let wanted = addresses.join(",");
        let lacks_only_nodes = is_served && addresses.is_empty();
        let reason = if lacks_only_nodes { NO_READY_NODES } else { "ReadyNodes" };
        let has_lost_ports =
            !is_served && items(&value["status"], "conditions").any(|one| one["reason"] == NO_READY_NODES);
        if has_lost_ports
            || published_addresses(&value) != wanted
            || (key.resource == SERVICES && assigned_addresses(&value) != wanted)
        {
            let mut status =
                json!({"loadBalancer": {"ingress": addresses.iter().map(|ip| json!({"ip": ip})).collect::<Value>()}});
            if key.resource == SERVICES {
                status["conditions"] = value["status"]["conditions"].clone();
                conditions::set(
                    &mut status,
                    ASSIGNED_CONDITION,
                    !addresses.is_empty(),
                    (reason, &wanted),
                    context.now,
                );
            }
            plan.status = crate::action::StatusWrite::with(&object, status);
        }
        plan.into()
    }
}

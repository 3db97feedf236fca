//! Records which devices the node has and which containers hold them, and decides which ones a container may get.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod, ResourceHealth, ResourceStatus};
use serde::{Deserialize, Serialize};
use trierarch_api::pod_resources::Role;

use super::messages::{Choice, Device, Grant, Options};
use crate::pod::quantity::units;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The resources that belong to plug-ins. Any other extended resource is only counted, by the scheduler.
    pub(super) resources: BTreeMap<String, Resource>,
    /// By the pod's UID. A device is in the allocations of at most one pod.
    pub(super) pods: BTreeMap<String, Vec<Allocation>>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Resource {
    #[serde(skip)]
    pub(super) devices: BTreeMap<String, Device>,
    /// The plug-in's options, while it is connected.
    #[serde(skip)]
    pub(super) connected: Option<Options>,
}

/// The devices of one resource that one container holds.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Allocation {
    pub(super) container: String,
    pub(super) resource: String,
    pub(super) ids: Vec<String>,
    /// Whether the container exits before the pod's next one starts.
    pub(super) is_reusable: bool,
    pub(super) needs_pre_start: bool,
    /// `None` after a reboot, which may renumber device nodes and undoes what the plug-in has prepared.
    pub(super) grant: Option<Grant>,
}

/// Why a container has to wait for its devices.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum Unavailable {
    #[error("its device plug-in is not running on this node")]
    Plugin,
    #[error("too few devices are healthy and free (requested: {requested}, available: {available})")]
    Devices { requested: u32, available: usize },
}

impl Resource {
    pub(super) fn is_healthy(&self, id: &str) -> bool {
        self.connected.is_some() && self.devices.get(id).is_some_and(|device| device.health == "Healthy")
    }

    pub(super) fn healthy(&self) -> impl Iterator<Item = &String> {
        self.devices.keys().filter(|id| self.is_healthy(id))
    }
}

impl Ledger {
    pub(super) fn held_by<'a>(&'a self, uid: &str, container: &'a str) -> impl Iterator<Item = &'a Allocation> {
        self.pods
            .get(uid)
            .into_iter()
            .flatten()
            .filter(move |held| held.container == container)
    }

    /// Returns the devices that a container may get. It must take those that it had before a reboot, and then those of
    /// its pod's init containers, because the scheduler counts these only once.
    pub(super) fn choice(&self, uid: &str, container: &str, name: &str, count: u32) -> Result<Choice, Unavailable> {
        let resource = self
            .resources
            .get(name)
            .filter(|found| found.connected.is_some())
            .ok_or(Unavailable::Plugin)?;
        let (mut own, mut reusable, mut taken) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for (holder, allocations) in &self.pods {
            for held in allocations.iter().filter(|held| held.resource == name) {
                let set = match holder == uid {
                    true if held.container == container => &mut own,
                    true if held.is_reusable => &mut reusable,
                    _ => &mut taken,
                };
                set.extend(held.ids.iter().filter(|id| resource.is_healthy(id)));
            }
        }
        let available = Vec::from_iter(
            resource
                .healthy()
                .filter(|id| own.contains(id) || !taken.contains(id))
                .cloned(),
        );
        if available.len() < count as usize {
            return Err(Unavailable::Devices {
                requested: count,
                available: available.len(),
            });
        }
        let required = own
            .iter()
            .chain(reusable.difference(&own).filter(|id| !taken.contains(*id)));
        Ok(Choice {
            required: required.take(count as usize).map(|id| (*id).clone()).collect(),
            available,
            count,
        })
    }

    pub(super) fn record(&mut self, uid: &str, new: Allocation) {
        let allocations = self.pods.entry(uid.to_owned()).or_default();
        allocations.retain(|old| old.container != new.container || old.resource != new.resource);
        allocations.push(new);
    }

    /// Returns a container's `allocatedResourcesStatus`.
    pub(super) fn health(&self, uid: &str, container: &str) -> Vec<ResourceStatus> {
        let status = |held: &Allocation| {
            let device = |id: &String| {
                let health = match self.resources.get(&held.resource) {
                    Some(resource) if resource.is_healthy(id) => "Healthy",
                    Some(resource) if resource.connected.is_some() => "Unhealthy",
                    _ => "Unknown",
                };
                let mut device = ResourceHealth::default();
                (device.resource_id, device.health) = (id.clone(), Some(health.to_owned()));
                device
            };
            ResourceStatus {
                name: held.resource.clone(),
                resources: Some(held.ids.iter().map(device).collect()),
            }
        };
        self.held_by(uid, container).map(status).collect()
    }
}

/// Selects the devices. A plug-in's preference counts only as far as it names available devices.
pub(super) fn select(choice: &Choice, preferred: &[String]) -> Vec<String> {
    let mut left = BTreeSet::from_iter(&choice.available);
    let in_order = choice.required.iter().chain(preferred).chain(&choice.available);
    in_order
        .filter(|id| left.remove(id))
        .take(choice.count as usize)
        .cloned()
        .collect()
}

pub(super) fn is_extended(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
}

/// Returns the extended resources of a container with their amounts.
pub(super) fn requests(container: &Container) -> impl Iterator<Item = (&String, u32)> {
    let limits = container
        .resources
        .iter()
        .flat_map(|resources| resources.limits.iter().flatten());
    limits
        .filter(|(name, amount)| is_extended(name) && units(amount) > 0)
        .map(|(name, amount)| (name, u32::try_from(units(amount)).unwrap_or(u32::MAX)))
}

/// Returns the names of the extended resources that a pod requests.
pub(crate) fn requested_by(pod: &Pod) -> impl Iterator<Item = &String> {
    containers(pod).flat_map(requests).map(|(name, _)| name)
}

pub(super) fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec
        .iter()
        .flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers))
}

/// Returns whether a container is an init container other than a sidecar.
pub(super) fn runs_to_completion(pod: &Pod, container: &Container) -> bool {
    let mut regular = pod.spec.iter().flat_map(|spec| &spec.containers);
    Role::of_init_container(container.restart_policy.as_deref()) == Role::Init
        && regular.all(|other| other.name != container.name)
}

pub(super) fn is_active(pod: &Pod) -> bool {
    !matches!(
        pod.status.as_ref().and_then(|status| status.phase.as_deref()),
        Some("Succeeded" | "Failed")
    )
}

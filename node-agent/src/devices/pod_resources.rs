//! Computes the responses of the pod-resources API `v1`, from which monitoring agents learn who uses a device.

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::{Container, Pod};
use prost::Message as _;

use super::ledger::{Ledger, containers, is_active, runs_to_completion};
use super::messages::{Allocatable, ContainerResources, PodName, PodResources, Pods, ResourceDevices};

/// Returns `None` for an unknown method.
pub(super) fn respond(method: &str, request: &[u8], ledger: &Ledger, pods: &[&Pod]) -> Result<Option<Vec<u8>>> {
    let mut pods = pods
        .iter()
        .filter(|pod| is_active(pod))
        .map(|pod| describe(ledger, pod));
    Ok(Some(match method.strip_prefix("/v1.PodResourcesLister/") {
        Some("List") => Pods { all: pods.collect() }.encode_to_vec(),
        Some("Get") => {
            let PodName { name, namespace } = PodName::decode(request)?;
            let pod = pods.find(|pod| pod.name == name && pod.namespace == namespace);
            let all = vec![pod.with_context(|| format!("pod {name} in namespace {namespace} not found"))?];
            Pods { all }.encode_to_vec()
        }
        Some("GetAllocatableResources") => {
            let resources = ledger.resources.iter();
            let all = resources.flat_map(|(name, resource)| resource.healthy().map(|id| device(ledger, name, id)));
            Allocatable { all: all.collect() }.encode_to_vec()
        }
        _ => return Ok(None),
    }))
}

fn describe(ledger: &Ledger, pod: &Pod) -> PodResources {
    let resources = |container: &Container| ContainerResources {
        name: container.name.clone(),
        devices: ledger
            .held_by(pod.metadata.uid.as_deref().unwrap_or_default(), &container.name)
            .flat_map(|held| held.ids.iter().map(|id| device(ledger, &held.resource, id)))
            .collect(),
    };
    PodResources {
        name: pod.metadata.name.clone().unwrap_or_default(),
        namespace: pod.metadata.namespace.clone().unwrap_or_default(),
        containers: containers(pod)
            .filter(|container| !runs_to_completion(pod, container))
            .map(resources)
            .collect(),
    }
}

fn device(ledger: &Ledger, name: &str, id: &str) -> ResourceDevices {
    ResourceDevices {
        resource: name.to_owned(),
        ids: vec![id.to_owned()],
        topology: ledger
            .resources
            .get(name)
            .and_then(|resource| resource.devices.get(id)?.topology.clone()),
    }
}

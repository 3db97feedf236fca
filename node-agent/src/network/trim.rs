//! Removes what no part of the agent reads from Services and EndpointSlices, which every node caches for the whole
//! cluster.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

/// The number of preceding entries with which an endpoint may be merged. It keeps the time per slice linear.
const MERGE_DISTANCE_MAX: usize = 16;

pub(crate) fn service(service: &mut Service) {
    service.metadata.annotations.take_if(|all| {
        all.remove("kubectl.kubernetes.io/last-applied-configuration");
        all.is_empty()
    });
}

/// Reduces the endpoints of other nodes to what routing needs, and merges those that then differ only in their
/// addresses. An entry takes about 500 bytes, and each additional address takes 40 bytes.
pub(crate) fn slice(slice: &mut EndpointSlice, node: &str) {
    let metadata = &mut slice.metadata;
    (metadata.annotations, metadata.owner_references, metadata.generate_name) = (None, None, None);
    let mut kept = Vec::<Endpoint>::new();
    for mut endpoint in slice.endpoints.take().into_iter().flatten() {
        if endpoint.node_name.as_deref().is_some_and(|name| name != node) {
            let addresses = endpoint.addresses;
            endpoint = Endpoint {
                conditions: endpoint.conditions,
                hints: endpoint.hints,
                hostname: endpoint.hostname,
                // No node has this name.
                node_name: Some(String::new()),
                ..Endpoint::default()
            };
            let alike = kept.iter_mut().rev().take(MERGE_DISTANCE_MAX).find(|one| {
                (&one.node_name, &one.conditions) == (&endpoint.node_name, &endpoint.conditions)
                    && (&one.hostname, &one.hints) == (&endpoint.hostname, &endpoint.hints)
            });
            if let Some(alike) = alike {
                alike.addresses.extend(addresses);
                continue;
            }
            endpoint.addresses = addresses;
        }
        kept.push(endpoint);
    }
    kept.shrink_to_fit();
    slice.endpoints = Some(kept);
}

//! The LoadBalancer Service that gives a Gateway its addresses.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use trierarch_api::address_range::{FIXED_ADDRESS_ANNOTATIONS, SHARING_KEY_ANNOTATIONS};
use trierarch_api::json::{has, items, members, push, str_field, texts, unset};
use trierarch_api::names;

use crate::input::{GROUP, Name};
use crate::model::Gateway;

/// Other implementations set this label too, and it cannot hold long names, so use [`gateway_of_service`].
pub const GATEWAY_NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
/// Lists the keys that were copied from the Gateway, as JSON, so that they can be removed without affecting others.
const COPIED_KEYS_ANNOTATION: &str = trierarch_api::annotations::GATEWAY_METADATA;
const METADATA_FIELDS: [&str; 2] = ["labels", "annotations"];

/// Returns the name of a Gateway's Service, which is in the Gateway's namespace.
pub fn service_name(gateway_name: &str) -> String {
    let plain = format!("{gateway_name}-trierarch");
    if names::dns1035_label(&plain).is_empty() {
        return plain;
    }
    let digest = ring::digest::digest(&ring::digest::SHA256, gateway_name.as_bytes());
    let start = String::from_iter(gateway_name.replace('.', "-").chars().take(36));
    format!("trierarch-{start}-{}", hex::encode(&digest.as_ref()[..8]))
}

fn owner(service: &Value) -> Option<&Value> {
    items(&service["metadata"], "ownerReferences").find(|owner| {
        owner["controller"] == true
            && owner["kind"] == "Gateway"
            && str_field(owner, "apiVersion").split('/').next() == Some(GROUP)
            && service_name(str_field(owner, "name")) == Name::of(service).name
    })
}

/// Returns the Gateway for which our controller created a Service. Reads only the metadata.
pub fn gateway_of_service(service: &Value) -> Option<Name<'_>> {
    owner(service).map(|owner| Name {
        name: str_field(owner, "name"),
        ..Name::of(service)
    })
}

/// Returns whether a Service was created for this Gateway, and not for an earlier one of the same name.
pub fn is_service_of(service: &Value, gateway: &Value) -> bool {
    gateway_of_service(service) == Some(Name::of(gateway))
        && owner(service).is_some_and(|owner| owner["uid"] == gateway["metadata"]["uid"])
}

/// Returns whether a Service was created for a Gateway of this name and has since lost its owner, as in a restore from
/// a backup. The Gateway adopts such a Service.
pub fn is_orphan_of(service: &Value, gateway: &Value) -> bool {
    let (metadata, Name { namespace, name }) = (&service["metadata"], Name::of(gateway));
    Name::of(service)
        == Name {
            namespace,
            name: &service_name(name),
        }
        && !has_controller(service)
        && metadata["labels"][GATEWAY_NAME_LABEL] == name_label(name)
        && has(&metadata["annotations"], COPIED_KEYS_ANNOTATION)
}

fn has_controller(service: &Value) -> bool {
    items(&service["metadata"], "ownerReferences").any(|owner| owner["controller"] == true)
}

fn name_label(gateway_name: &str) -> String {
    if names::label_value(gateway_name).is_empty() {
        gateway_name.to_owned()
    } else {
        service_name(gateway_name)
    }
}

/// Returns the Service to create, or `None` if the Gateway must have none.
pub fn wanted_service(gateway: &Gateway<'_>) -> Option<Value> {
    let ports = BTreeSet::from_iter(gateway.listeners.iter().map(|listener| listener.port));
    if ports.is_empty() || has(&gateway.object["metadata"], "deletionTimestamp") {
        return None;
    }
    let Name { namespace, name } = gateway.name;
    let [mut labels, mut annotations] = METADATA_FIELDS.map(|field| {
        let all = members(&gateway.object["spec"]["infrastructure"], field);
        // The control plane keeps its own records, such as claims on ports, under this prefix.
        let permitted = all.filter(|(key, _)| !key.starts_with("trierarch.io/"));
        Map::from_iter(permitted.map(|(key, value)| (key.clone(), value.clone())))
    });
    add_address_annotations(gateway, &mut annotations);
    // `spec.loadBalancerIP` holds only one address.
    let is_ipv6 = |address: &&str| address.contains(':');
    if let Some(ipv6) = gateway.requested_addresses().find(is_ipv6)
        && let Some(ipv4) = gateway.requested_addresses().find(|address| !is_ipv6(address))
    {
        annotations.insert(FIXED_ADDRESS_ANNOTATIONS[0].into(), format!("{ipv4},{ipv6}").into());
    }
    let copied = json!({"labels": Vec::from_iter(labels.keys()), "annotations": Vec::from_iter(annotations.keys())});
    annotations.insert(COPIED_KEYS_ANNOTATION.into(), copied.to_string().into());
    labels.insert(GATEWAY_NAME_LABEL.into(), name_label(name).into());
    let port = |port| json!({"name": format!("port-{port}"), "protocol": "TCP", "port": port, "targetPort": port});
    let mut service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "namespace": namespace,
            "name": service_name(name),
            "labels": labels,
            "annotations": annotations,
            "ownerReferences": [{
                "apiVersion": format!("{GROUP}/v1"),
                "kind": "Gateway",
                "name": name,
                "uid": gateway.object["metadata"]["uid"],
                "controller": true,
                "blockOwnerDeletion": true,
            }],
        },
        "spec": {
            "type": "LoadBalancer",
            "allocateLoadBalancerNodePorts": false,
            "externalTrafficPolicy": "Cluster",
            "ports": Value::from_iter(ports.into_iter().map(port)),
        },
    });
    if let Some(address) = gateway.requested_addresses().next() {
        service["spec"]["loadBalancerIP"] = address.into();
    }
    Some(service)
}

/// Adds the Gateway's own annotations for a fixed or shared address, unless its spec makes such a request.
fn add_address_annotations(gateway: &Gateway<'_>, annotations: &mut Map<String, Value>) {
    let has_address = gateway.requested_addresses().next().is_some();
    for (names, is_in_spec) in [
        (FIXED_ADDRESS_ANNOTATIONS, has_address),
        (SHARING_KEY_ANNOTATIONS, false),
    ] {
        if !is_in_spec && !names.iter().any(|name| annotations.contains_key(*name)) {
            let own = members(&gateway.object["metadata"], "annotations");
            let requests = own.filter(|(name, _)| names.contains(&name.as_str()));
            annotations.extend(requests.map(|(name, value)| (name.clone(), value.clone())));
        }
    }
}

/// Returns the replacement for a stored Service, unless it is up to date. Fields that others set are kept. A
/// Service without a controller gets that of `wanted`.
pub fn updated_service(current: &Value, wanted: &Value) -> Option<Value> {
    let mut updated = current.clone();
    let copied = str_field(&current["metadata"]["annotations"], COPIED_KEYS_ANNOTATION);
    let copied: Value = serde_json::from_str(copied).unwrap_or_default();
    for field in METADATA_FIELDS {
        replace_members(
            &mut updated["metadata"],
            &wanted["metadata"],
            field,
            texts(&copied, field),
        );
    }
    replace_members(
        &mut updated,
        wanted,
        "spec",
        ["selector", "loadBalancerIP", "healthCheckNodePort"],
    );
    if let Some(owner) = owner(wanted).filter(|_| !has_controller(current)) {
        push(&mut updated["metadata"], "ownerReferences", owner.clone());
    }
    (updated != *current).then_some(updated)
}

fn replace_members<'a>(target: &mut Value, source: &Value, field: &str, stale: impl IntoIterator<Item = &'a str>) {
    for key in stale {
        unset(&mut target[field], key);
    }
    for (key, value) in members(source, field) {
        target[field][key] = value.clone();
    }
}

//! EndpointSlice.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::kinds::networking::addresses::{canonical_ip_errors, ip_warning, reject_special_address};
use crate::kinds::networking::{check_if_present, is_being_created};
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, RequestFacts, Rules, bump_generation};
use crate::values::json::{count, has, items, items_mut, or, set, str_field, texts, unset};
use crate::values::problem::{Path, Problems};
use crate::values::{age, names};

/// The maximum number of ports. Further ports are not defaulted, and validation rejects the object.
const PORTS_MAX: usize = 20_000;

/// The rules for EndpointSlices.
pub const RULES: Rules = Rules {
    default: |object| {
        for port in items_mut(object, "ports").take(PORTS_MAX) {
            if !has(port, "name") {
                set(port, "name", "");
            }
            if !has(port, "protocol") {
                set(port, "protocol", "TCP");
            }
        }
    },
    prepare_create: |slice, facts| {
        crate::model::rules::first_generation(slice, facts);
        drop_deprecated_topology(slice);
    },
    prepare_update,
    validate,
    warnings,
    warns_on_every_update: true,
    validate_update: |new, old, problems| {
        if new.get("addressType") != old.get("addressType") {
            problems.invalid(&Path::new("addressType"), Value::Null, "field is immutable");
        }
    },
    columns: &[
        NAME_COLUMN,
        Column::new("AddressType", "string", "The type of the addresses in the slice."),
        Column::new("Ports", "string", "The ports of each endpoint."),
        Column::new("Endpoints", "string", "The addresses of the endpoints."),
        AGE_COLUMN,
    ],
    cells: |object, now| {
        let ports = items(object, "ports")
            .map(|port| match port.get("port").and_then(Value::as_i64) {
                Some(number) => number.to_string(),
                None => or(str_field(port, "name"), "*").to_owned(),
            })
            .collect();
        let addresses = items(object, "endpoints")
            .flat_map(|endpoint| {
                items(endpoint, "addresses")
                    .filter_map(Value::as_str)
                    .map(str::to_owned)
            })
            .collect();
        vec![
            crate::kinds::text(object, &["metadata", "name"]).into(),
            str_field(object, "addressType").into(),
            at_most_three(ports).into(),
            at_most_three(addresses).into(),
            age::age(object, now).into(),
        ]
    },
    has_generation: true,
    ..Rules::PLAIN
};

fn at_most_three(all: Vec<String>) -> String {
    const SHOWN_MAX: usize = 3;
    if all.is_empty() {
        return "<unset>".to_owned();
    }
    let shown = all.iter().take(SHOWN_MAX).cloned().collect::<Vec<_>>().join(",");
    if all.len() > SHOWN_MAX {
        format!("{shown} + {} more...", all.len() - SHOWN_MAX)
    } else {
        shown
    }
}

fn prepare_update(new: &mut Value, old: &Value, _: &RequestFacts) {
    let changed = new["metadata"]["labels"] != old["metadata"]["labels"]
        || ["endpoints", "ports"]
            .into_iter()
            .any(|list| !items(new, list).eq(items(old, list)));
    bump_generation(new, old, changed);
    if new["endpoints"] != old["endpoints"] {
        drop_deprecated_topology(new);
    }
}

/// Removes the field that only the API version `v1beta1` could write.
fn drop_deprecated_topology(slice: &mut Value) {
    for endpoint in items_mut(slice, "endpoints") {
        unset(endpoint, "deprecatedTopology");
    }
}

fn warnings(slice: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    if slice["addressType"] == "FQDN" && is_being_created(slice) {
        warnings.push("spec.addressType: FQDN endpoints are deprecated".to_owned());
    }
    for (index, endpoint) in items(slice, "endpoints").enumerate() {
        for (at, address) in texts(endpoint, "addresses").enumerate() {
            warnings.extend(ip_warning(format_args!("endpoints[{index}].addresses[{at}]"), address));
        }
    }
    warnings
}

fn validate(object: &Value, problems: &mut Problems) {
    const ENDPOINTS_MAX: usize = 1000;
    const FAMILIES: &[&str] = &["FQDN", "IPv4", "IPv6"];
    validate_ports(object, problems);
    let family = str_field(object, "addressType");
    let mut deferred_errors = Problems::default();
    if count(object, "endpoints") > ENDPOINTS_MAX {
        problems.too_many(&Path::new("endpoints"), count(object, "endpoints"), ENDPOINTS_MAX);
        return;
    }
    for (index, endpoint) in items(object, "endpoints").enumerate() {
        let path = Path::new("endpoints").index(index);
        validate_addresses(
            endpoint,
            family,
            &path.child("addresses"),
            problems,
            &mut deferred_errors,
        );
        check_if_present(endpoint, "nodeName", names::dns_subdomain, &path, problems);
        check_if_present(endpoint, "hostname", names::dns_label, &path, problems);
        if has(endpoint, "hints") {
            validate_hints(&endpoint["hints"], &path.child("hints"), problems);
        }
    }
    match family {
        "" => problems.required(&Path::new("addressType"), ""),
        other if !FAMILIES.contains(&other) => problems.not_supported(&Path::new("addressType"), other, FAMILIES),
        _ => {}
    }
    problems.extend(deferred_errors.0);
}

fn validate_addresses(
    endpoint: &Value,
    family: &str,
    path: &Path,
    problems: &mut Problems,
    deferred_errors: &mut Problems,
) {
    const ADDRESSES_MAX: usize = 100;
    if count(endpoint, "addresses") == 0 {
        deferred_errors.required(path, "");
    } else if count(endpoint, "addresses") > ADDRESSES_MAX {
        deferred_errors.too_many(path, count(endpoint, "addresses"), ADDRESSES_MAX);
    }
    for (at, address) in items(endpoint, "addresses").enumerate() {
        let text = address.as_str().unwrap_or_default();
        let errors = match family {
            "IPv4" => names::ip(text),
            "IPv6" => canonical_ip_errors(text),
            "FQDN" => {
                validate_domain_name(text, &path.index(at), problems);
                continue;
            }
            _ => return,
        };
        if !errors.is_empty() {
            problems.all_invalid(&path.index(at), text, errors);
            continue;
        }
        if text.contains(':') != (family == "IPv6") {
            problems.invalid(path, text, format!("must be an {family} address"));
        }
        reject_special_address(text, &path.index(at), problems);
    }
}

/// Reports the first reason why a name is not a fully qualified domain name.
fn validate_domain_name(text: &str, path: &Path, problems: &mut Problems) {
    if text.is_empty() {
        return problems.required(path, "");
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    let errors = names::dns_subdomain(name);
    if !errors.is_empty() {
        problems.invalid(path, name, errors.join(","));
    } else if !name.contains('.') {
        problems.invalid(
            path,
            name,
            "should be a domain with at least two segments separated by dots",
        );
    } else if let Some(label) = name.split('.').find(|label| !names::dns_label(label).is_empty()) {
        problems.invalid(path, label, names::dns_label(label).join(","));
    }
}

fn validate_hints(hints: &Value, path: &Path, problems: &mut Problems) {
    const HINTS_MAX: usize = 8;
    for (list, check) in [
        ("forZones", names::label_value as fn(&str) -> Vec<String>),
        ("forNodes", names::dns_subdomain),
    ] {
        if count(hints, list) > HINTS_MAX {
            return problems.too_many(&path.child(list), count(hints, list), HINTS_MAX);
        }
        let mut seen = BTreeSet::new();
        for (index, hint) in items(hints, list).enumerate() {
            let (name, path) = (str_field(hint, "name"), path.child(list).index(index).child("name"));
            if !seen.insert(name) {
                problems.duplicate(&path, name);
            }
            problems.all_invalid(&path, name, check(name));
        }
    }
}

fn validate_ports(object: &Value, problems: &mut Problems) {
    if count(object, "ports") > PORTS_MAX {
        problems.too_many(&Path::new("ports"), count(object, "ports"), PORTS_MAX);
        return;
    }
    let mut seen = BTreeSet::new();
    for (index, port) in items(object, "ports").enumerate() {
        let path = Path::new("ports").index(index);
        let name = str_field(port, "name");
        if !name.is_empty() {
            for message in names::dns_label(name) {
                problems.invalid(&path.child("name"), name, message);
            }
        }
        if !seen.insert(name) {
            problems.duplicate(&path.child("name"), name);
        }
        match str_field(port, "protocol") {
            "TCP" | "UDP" | "SCTP" => {}
            other => problems.not_supported(&path.child("protocol"), other, &["SCTP", "TCP", "UDP"]),
        }
        check_if_present(port, "appProtocol", names::qualified_name, &path, problems);
    }
}

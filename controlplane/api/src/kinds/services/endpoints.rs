//! Endpoints.

use serde_json::Value;

use crate::kinds::networking::addresses::{ip_warning, reject_special_address};
use crate::kinds::networking::{check_if_not_empty, check_if_present};
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, Rules, as_given, as_given_update};
use crate::values::json::{count, fill, items, items_mut, number, str_field};
use crate::values::problem::{Path, Problems};
use crate::values::{age, names};

/// The rules for Endpoints.
pub const RULES: Rules = Rules {
    default: |object| {
        for subset in items_mut(object, "subsets") {
            for port in items_mut(subset, "ports") {
                fill(port, "protocol", "TCP");
            }
        }
    },
    prepare_create: as_given,
    prepare_update: as_given_update,
    validate,
    warnings,
    warns_on_every_update: true,
    deprecated: "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice",
    columns: &[
        NAME_COLUMN,
        Column::new("Endpoints", "string", "The addresses behind the Service."),
        AGE_COLUMN,
    ],
    cells: |object, now| {
        vec![
            crate::kinds::text(object, &["metadata", "name"]).into(),
            format_addresses(object).into(),
            age::age(object, now).into(),
        ]
    },
    create_on_update: true,
    ..Rules::PLAIN
};

fn format_addresses(object: &Value) -> String {
    const SHOWN_MAX: usize = 3;
    if count(object, "subsets") == 0 {
        return "<none>".to_owned();
    }
    // Each address combines with every port of its subset, so format only the combinations that are shown.
    let (mut shown, mut total) = (Vec::new(), 0);
    for subset in items(object, "subsets") {
        let ips = || items(subset, "addresses").map(|address| str_field(address, "ip"));
        let (hosts, ports) = (count(subset, "addresses"), count(subset, "ports"));
        total += hosts * ports.max(1);
        let remaining = SHOWN_MAX - shown.len();
        if ports == 0 {
            shown.extend(ips().take(remaining).map(str::to_owned));
        }
        let combinations = items(subset, "ports").flat_map(|port| ips().map(move |ip| (ip, number(port, "port"))));
        shown.extend(combinations.take(remaining).map(|(ip, port)| {
            if ip.contains(':') {
                format!("[{ip}]:{port}")
            } else {
                format!("{ip}:{port}")
            }
        }));
    }
    let listed = shown.join(",");
    if total > SHOWN_MAX {
        format!("{listed} + {} more...", total - SHOWN_MAX)
    } else {
        listed
    }
}

fn validate(object: &Value, problems: &mut Problems) {
    for (index, subset) in items(object, "subsets").enumerate() {
        let path = Path::new("subsets").index(index);
        if count(subset, "addresses") + count(subset, "notReadyAddresses") == 0 {
            problems.required(&path, "must specify `addresses` or `notReadyAddresses`");
        }
        for list in ["addresses", "notReadyAddresses"] {
            for (at, address) in items(subset, list).enumerate() {
                let path = path.child(list).index(at);
                let ip = str_field(address, "ip");
                problems.all_invalid(&path.child("ip"), ip, names::ip(ip));
                check_if_not_empty(address, "hostname", names::dns_label, &path, problems);
                check_if_present(address, "nodeName", names::dns_subdomain, &path, problems);
                reject_special_address(ip, &path.child("ip"), problems);
            }
        }
        let has_several_ports = count(subset, "ports") > 1;
        for (at, port) in items(subset, "ports").enumerate() {
            let path = path.child("ports").index(at);
            match str_field(port, "name") {
                "" if has_several_ports => problems.required(&path.child("name"), ""),
                "" => {}
                name => {
                    for message in names::dns_label(name) {
                        problems.invalid(&path.child("name"), name, message);
                    }
                }
            }
            for message in names::port_number(number(port, "port")) {
                problems.invalid(&path.child("port"), number(port, "port"), message);
            }
            if str_field(port, "protocol").is_empty() {
                problems.required(&path.child("protocol"), "");
            } else if !matches!(str_field(port, "protocol"), "TCP" | "UDP" | "SCTP") {
                problems.not_supported(
                    &path.child("protocol"),
                    str_field(port, "protocol"),
                    &["SCTP", "TCP", "UDP"],
                );
            }
            check_if_present(port, "appProtocol", names::qualified_name, &path, problems);
        }
    }
}

fn warnings(object: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, subset) in items(object, "subsets").enumerate() {
        for list in ["addresses", "notReadyAddresses"] {
            for (at, address) in items(subset, list).enumerate() {
                warnings.extend(ip_warning(
                    format_args!("subsets[{index}].{list}[{at}].ip"),
                    str_field(address, "ip"),
                ));
            }
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_shows_three_addresses_and_counts_the_others() {
        let ips = |count: usize| -> Vec<Value> {
            (0..count)
                .map(|number| json!({"ip": format!("10.0.0.{number}")}))
                .collect()
        };
        let ports = |count: usize| -> Vec<Value> { (0..count).map(|number| json!({"port": 80 + number})).collect() };
        let subset = |hosts: usize, numbers: usize| json!({"addresses": ips(hosts), "ports": ports(numbers)});
        for (subsets, expected) in [
            (json!([]), "<none>"),
            (json!([{"notReadyAddresses": ips(1)}]), ""),
            (json!([subset(2, 0)]), "10.0.0.0,10.0.0.1"),
            (
                json!([subset(2, 1), subset(2, 0)]),
                "10.0.0.0:80,10.0.0.1:80,10.0.0.0 + 1 more...",
            ),
            (
                json!([{"addresses": [{"ip": "fd00::1"}], "ports": ports(1)}]),
                "[fd00::1]:80",
            ),
            // Too many combinations to fit in memory.
            (
                json!([subset(20_000, 20_000)]),
                "10.0.0.0:80,10.0.0.1:80,10.0.0.2:80 + 399999997 more...",
            ),
        ] {
            assert_eq!(format_addresses(&json!({ "subsets": subsets })), expected);
        }
    }
}

//! Descriptions of Services, Endpoints and EndpointSlices.

pub(super) mod addresses;
pub(super) mod ingress;
pub(super) mod policy;

use serde_json::Value;

use self::addresses::ready_endpoints;
use super::parts::{self, display_text, number, text};

/// Describes a Service, without its events.
pub fn service(service: &Value, slices: &Value) -> String {
    let spec = &service["spec"];
    let mut out = parts::name_and_namespace(service);
    out.push_str(&parts::labels(service));
    out.push_str(&parts::annotations("Annotations", &service["metadata"]["annotations"]));
    let selector: Vec<String> = spec["selector"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", text(value)))
        .collect();
    out.push_str(&format!(
        "Selector:\t{}\n",
        if selector.is_empty() {
            "<none>".to_owned()
        } else {
            selector.join(",")
        }
    ));
    out.push_str(&format!("Type:\t{}\n", text(&spec["type"])));
    if let Some(policy) = spec["ipFamilyPolicy"].as_str() {
        out.push_str(&format!("IP Family Policy:\t{policy}\n"));
    }
    let or_none = |text: String| {
        if text.is_empty() { "<none>".to_owned() } else { text }
    };
    out.push_str(&format!(
        "IP Families:\t{}\n",
        or_none(parts::join(&spec["ipFamilies"], ","))
    ));
    out.push_str(&format!(
        "IP:\t{}\nIPs:\t{}\n",
        text(&spec["clusterIP"]),
        or_none(parts::join(&spec["clusterIPs"], ","))
    ));
    for (title, value) in [
        ("External IPs", parts::join(&spec["externalIPs"], ",")),
        ("Desired LoadBalancer IP", display_text(&spec["loadBalancerIP"])),
        ("External Name", display_text(&spec["externalName"])),
        (
            "LoadBalancer Ingress",
            balancer_addresses(&service["status"]["loadBalancer"]["ingress"]),
        ),
    ] {
        if !value.is_empty() {
            out.push_str(&format!("{title}:\t{value}\n"));
        }
    }
    for port in spec["ports"].as_array().into_iter().flatten() {
        let (name, protocol) = (port["name"].as_str().unwrap_or("<unset>"), text(&port["protocol"]));
        out.push_str(&format!("Port:\t{name}\t{}/{protocol}\n", number(&port["port"])));
        out.push_str(&format!(
            "TargetPort:\t{}/{protocol}\n",
            display_text(&port["targetPort"])
        ));
        if let Some(protocol) = port["appProtocol"].as_str() {
            out.push_str(&format!("AppProtocol:\t{protocol}\n"));
        }
        if number(&port["nodePort"]) != 0 {
            out.push_str(&format!(
                "NodePort:\t{name}\t{}/{protocol}\n",
                number(&port["nodePort"])
            ));
        }
        out.push_str(&format!(
            "Endpoints:\t{}\n",
            ready_endpoints(slices, text(&port["name"]))
        ));
    }
    out.push_str(&format!("Session Affinity:\t{}\n", text(&spec["sessionAffinity"])));
    for (title, value) in [
        ("External Traffic Policy", display_text(&spec["externalTrafficPolicy"])),
        ("Internal Traffic Policy", display_text(&spec["internalTrafficPolicy"])),
        ("HealthCheck NodePort", display_text(&spec["healthCheckNodePort"])),
        (
            "LoadBalancer Source Ranges",
            parts::join(&spec["loadBalancerSourceRanges"], ","),
        ),
        ("Traffic Distribution", display_text(&spec["trafficDistribution"])),
    ] {
        if !value.is_empty() && value != "0" {
            out.push_str(&format!("{title}:\t{value}\n"));
        }
    }
    out
}

fn balancer_addresses(list: &Value) -> String {
    let entries: Vec<String> = list
        .as_array()
        .into_iter()
        .flatten()
        .map(|entry| match (entry["ip"].as_str(), entry["ipMode"].as_str()) {
            (Some(ip), Some(mode)) => format!("{ip} ({mode})"),
            (Some(ip), None) => ip.to_owned(),
            (None, _) => text(&entry["hostname"]).to_owned(),
        })
        .collect();
    entries.join(", ")
}

/// Describes an Endpoints object, without its events.
pub fn endpoints(object: &Value) -> String {
    let mut out = parts::name_and_namespace(object);
    out.push_str(&parts::labels(object));
    out.push_str(&parts::annotations("Annotations", &object["metadata"]["annotations"]));
    out.push_str("Subsets:\n");
    for subset in object["subsets"].as_array().into_iter().flatten() {
        for (title, field) in [("Addresses", "addresses"), ("NotReadyAddresses", "notReadyAddresses")] {
            let list: Vec<&str> = subset[field]
                .as_array()
                .into_iter()
                .flatten()
                .map(|address| text(&address["ip"]))
                .collect();
            out.push_str(&format!(
                "  {title}:\t{}\n",
                if list.is_empty() {
                    "<none>".to_owned()
                } else {
                    list.join(",")
                }
            ));
        }
        let ports = subset["ports"].as_array().map(Vec::as_slice).unwrap_or_default();
        if !ports.is_empty() {
            out.push_str("  Ports:\n    Name\tPort\tProtocol\n    ----\t----\t--------\n");
            for port in ports {
                out.push_str(&format!(
                    "    {}\t{}\t{}\n",
                    port["name"].as_str().unwrap_or("<unset>"),
                    number(&port["port"]),
                    text(&port["protocol"])
                ));
            }
        }
        out.push('\n');
    }
    out
}

/// Describes an EndpointSlice, without its events.
pub fn endpoint_slice(object: &Value) -> String {
    let mut out = parts::name_and_namespace(object);
    out.push_str(&parts::labels(object));
    out.push_str(&parts::annotations("Annotations", &object["metadata"]["annotations"]));
    out.push_str(&format!("AddressType:\t{}\n", text(&object["addressType"])));
    let or_unset = |value: &Value| {
        if value.is_null() {
            "<unset>".to_owned()
        } else {
            display_text(value)
        }
    };
    let ports = object["ports"].as_array().map(Vec::as_slice).unwrap_or_default();
    if ports.is_empty() {
        out.push_str("Ports: <unset>\n");
    } else {
        out.push_str("Ports:\n  Name\tPort\tProtocol\n  ----\t----\t--------\n");
        for port in ports {
            let name = port["name"]
                .as_str()
                .filter(|name| !name.is_empty())
                .unwrap_or("<unset>");
            out.push_str(&format!(
                "  {name}\t{}\t{}\n",
                or_unset(&port["port"]),
                text(&port["protocol"])
            ));
        }
    }
    let endpoints = object["endpoints"].as_array().map(Vec::as_slice).unwrap_or_default();
    if endpoints.is_empty() {
        out.push_str("Endpoints: <none>\n");
        return out;
    }
    out.push_str("Endpoints:\n");
    for endpoint in endpoints {
        let addresses: Vec<&str> = endpoint["addresses"]
            .as_array()
            .into_iter()
            .flatten()
            .map(text)
            .collect();
        out.push_str(&format!(
            "  - Addresses:\t{}\n",
            if addresses.is_empty() {
                "<none>".to_owned()
            } else {
                addresses.join(", ")
            }
        ));
        out.push_str(&format!(
            "    Conditions:\n      Ready:\t{}\n",
            or_unset(&endpoint["conditions"]["ready"])
        ));
        out.push_str(&format!("    Hostname:\t{}\n", or_unset(&endpoint["hostname"])));
        if endpoint["targetRef"].is_object() {
            out.push_str(&format!(
                "    TargetRef:\t{}/{}\n",
                text(&endpoint["targetRef"]["kind"]),
                text(&endpoint["targetRef"]["name"])
            ));
        }
        out.push_str(&format!(
            "    NodeName:\t{}\n    Zone:\t{}\n",
            or_unset(&endpoint["nodeName"]),
            or_unset(&endpoint["zone"])
        ));
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_first_ready_addresses_are_shown() {
        let endpoint = |address: &str, ready: bool| json!({"addresses": [address], "conditions": {"ready": ready}});
        let slices = json!({"items": [{"ports": [{"name": "", "port": 80}], "endpoints": [endpoint("10.0.0.1", true), endpoint("10.0.0.2", false), endpoint("10.0.0.3", true), endpoint("10.0.0.4", true), endpoint("fd00::1", true)]}]});
        assert_eq!(
            ready_endpoints(&slices, ""),
            "10.0.0.1:80,10.0.0.3:80,10.0.0.4:80 + 1 more..."
        );
        assert_eq!(ready_endpoints(&slices, "other"), "");
        assert_eq!(ready_endpoints(&json!({"items": []}), ""), "<none>");
    }

    #[test]
    fn missing_endpoint_fields_are_shown_as_unset() {
        let text = endpoint_slice(
            &json!({"metadata": {"name": "x"}, "addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"], "nodeName": "n"}]}),
        );
        assert!(text.ends_with("Ports: <unset>\nEndpoints:\n  - Addresses:\t10.0.0.1\n    Conditions:\n      Ready:\t<unset>\n    Hostname:\t<unset>\n    NodeName:\tn\n    Zone:\t<unset>\n"), "{text}");
    }
}

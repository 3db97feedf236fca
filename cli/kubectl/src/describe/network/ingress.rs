//! Descriptions of Ingresses and IngressClasses.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use trierarch_api::json::{items, or};

use super::addresses::ready_endpoints;
use crate::describe::parts::{self, display_text, join, list, text};
use crate::describe::sheet::Sheet;

/// A Service and the list of its EndpointSlices.
pub(crate) struct Backend {
    pub(crate) service: Value,
    pub(crate) slices: Value,
}

/// The backends by the name of their Service, with a message for each one that could not be read.
pub(crate) type Backends = BTreeMap<String, Result<Backend, String>>;

pub(crate) fn service_names(ingress: &Value) -> BTreeSet<&str> {
    items(&ingress["spec"], "rules")
        .flat_map(|rule| items(&rule["http"], "paths"))
        .map(|path| &path["backend"])
        .chain([&ingress["spec"]["defaultBackend"]])
        .filter_map(|backend| backend["service"]["name"].as_str())
        .collect()
}

pub(crate) fn describe(ingress: &Value, backends: &Backends) -> String {
    let spec = &ingress["spec"];
    let default_backend = backend_text(&spec["defaultBackend"], backends);
    let addresses: BTreeSet<&str> = items(&ingress["status"]["loadBalancer"], "ingress")
        .filter_map(|entry| entry["ip"].as_str().or(entry["hostname"].as_str()))
        .collect();

    let mut out = Sheet::default();
    out.value("Name", &ingress["metadata"]["name"]);
    out.section(&parts::labels(ingress));
    out.value("Namespace", &ingress["metadata"]["namespace"]);
    out.field("Address", Vec::from_iter(addresses).join(","));
    out.value_or("Ingress Class", &spec["ingressClassName"], "<none>");
    out.field("Default backend", &default_backend);

    if !list(&spec["tls"]).is_empty() {
        out.line("TLS:");
    }
    for entry in items(spec, "tls") {
        let hosts = join(&entry["hosts"], ",");
        match text(&entry["secretName"]) {
            "" => out.line(format!("  SNI routes {hosts}")),
            secret => out.line(format!("  {secret} terminates {hosts}")),
        }
    }

    out.line("Rules:\n  Host\tPath\tBackends\n  ----\t----\t--------");
    let rules: Vec<&Value> = items(spec, "rules").filter(|rule| rule["http"].is_object()).collect();
    if rules.is_empty() {
        out.line(format!("  *\t*\t{default_backend}"));
    }
    for rule in rules {
        out.line(format!("  {}\t", or(text(&rule["host"]), "*")));
        for path in items(&rule["http"], "paths") {
            let backend = backend_text(&path["backend"], backends);
            out.line(format!("    \t{} \t{backend}", text(&path["path"])));
        }
    }

    out.section(&parts::annotations("Annotations", &ingress["metadata"]["annotations"]));
    out.finish()
}

pub(crate) fn class(object: &Value) -> String {
    let mut out = Sheet::named(object);
    out.labels_and_annotations(object);
    out.value("Controller", &object["spec"]["controller"]);
    out.reference("Parameters", &object["spec"]["parameters"]);
    out.finish()
}

fn backend_text(backend: &Value, backends: &Backends) -> String {
    if let Some(resource) = backend.get("resource") {
        return format!(
            "APIGroup: {}, Kind: {}, Name: {}",
            resource["apiGroup"].as_str().unwrap_or("<none>"),
            text(&resource["kind"]),
            text(&resource["name"])
        );
    }

    let name = text(&backend["service"]["name"]);
    let port = &backend["service"]["port"];
    let port = port.get("number").unwrap_or(&port["name"]);
    let endpoints = match backends.get(name) {
        None => return "<default>".to_owned(),
        Some(Err(message)) => format!("<error: {message}>"),
        Some(Ok(Backend { service, slices })) => {
            let ports = list(&service["spec"]["ports"]);
            let matching = ports.iter().rfind(|own| own["port"] == *port || own["name"] == *port);
            ready_endpoints(slices, matching.map_or("", |own| text(&own["name"])))
        }
    };
    format!("{name}:{} ({endpoints})", display_text(port))
}

//! Ingresses with a wrong class, host or backend.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use trierarch_api::failures::CANNOT_LISTEN;
use trierarch_api::ingress::{
    self, ANY_HOST, Access, Assignment, CLASS, HostClaims, HostOwners, Refused, SERVICE_SHARE_ANNOTATION,
    SHARE_ANNOTATION, SecretFile, ServiceLookup, Settings,
};
use trierarch_api::json::{items, or, str_field};

use super::policy::{self, Clients};
use super::{certificate, elsewhere, selection};
use crate::checks::delays::{SETTLE_SECONDS, SLOW_SECONDS};
use crate::checks::node;
use crate::finding::{Cause, Finding, Fix};
use crate::fixes::renames;
use crate::snapshot::item::Item;
use crate::text;
use crate::view::{DeniedHosts, Lookup, View};

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// Returns each backend Service with the JSON pointer to it.
fn backends(ingress: &Item) -> Vec<(String, &Value)> {
    let mut all = vec![(
        "/spec/defaultBackend/service".to_owned(),
        &ingress.spec()["defaultBackend"]["service"],
    )];
    for (rule_index, rule) in items(ingress.spec(), "rules").enumerate() {
        for (index, path) in items(&rule["http"], "paths").enumerate() {
            all.push((
                format!("/spec/rules/{rule_index}/http/paths/{index}/backend/service"),
                &path["backend"]["service"],
            ));
        }
    }
    all.retain(|(_, backend)| backend.is_object());
    all
}

pub(crate) fn services<'a>(view: &View<'a>, ingress: &Item) -> Vec<&'a Item> {
    let names: BTreeSet<&str> = backends(ingress)
        .into_iter()
        .map(|(_, backend)| str_field(backend, "name"))
        .collect();
    names
        .into_iter()
        .filter_map(|name| view.get("Service", &ingress.namespace, name).found())
        .collect()
}

pub(crate) fn check(view: &View<'_>, item: &Item) -> Vec<Finding> {
    let mut seen = BTreeSet::new();
    let distinct = backends(item)
        .into_iter()
        .filter(|(_, backend)| seen.insert(backend.to_string()));
    let mut findings: Vec<Finding> = distinct
        .filter_map(|(pointer, backend)| check_backend(view, item, &pointer, backend))
        .collect();
    if ingress::is_ours(item.json()) {
        let taken_hosts = check_hosts(view, item);
        let has_all_hosts = taken_hosts.is_empty();
        findings.extend(taken_hosts);
        findings.extend(certificate::check(view, item));
        findings.extend(restricted(view, item).or_else(|| has_all_hosts.then(|| port_taken(view, item))?));
        findings.extend(
            Settings::read(item.json())
                .secrets()
                .filter_map(|file| missing_file(view, item, file)),
        );
        findings.extend(unserved(view, item));
        if findings.is_empty() && view.is_named(item) {
            findings = node::check_proxies(view, item);
        }
    } else {
        findings.extend(check_class(view, item));
    }
    findings
}

fn has_address(ingress: &Item) -> bool {
    ingress.status()["loadBalancer"]["ingress"][0].is_object()
}

fn check_class(view: &View<'_>, ingress: &Item) -> Option<Finding> {
    let class = or(
        str_field(ingress.spec(), "ingressClassName"),
        ingress.annotation(CLASS_ANNOTATION),
    );
    let is_unserved = |seconds| !has_address(ingress) && view.age(&ingress.created) >= seconds;
    let summary = match view.get("IngressClass", "", class) {
        _ if class.is_empty() && is_unserved(0) => "it has no class, so no controller serves it".to_owned(),
        Lookup::Missing if ingress.spec()["ingressClassName"].is_string() || is_unserved(0) => {
            format!("its class {class:?} does not exist, so no controller serves it")
        }
        Lookup::Unknown if is_unserved(SETTLE_SECONDS) => {
            format!("no controller of the class {class:?} has given it an address")
        }
        Lookup::Found(_) if is_unserved(SLOW_SECONDS) => {
            format!("no controller of the class {class:?} has given it an address")
        }
        _ => {
            if !has_address(ingress) {
                view.in_progress(ingress, "it has no address yet");
            }
            return None;
        }
    };
    let chosen = view.nearest("IngressClass", "", class).unwrap_or(CLASS);
    let mut patch = json!({"spec": {"ingressClassName": chosen}});
    if !ingress.annotation(CLASS_ANNOTATION).is_empty() {
        patch["metadata"]["annotations"][CLASS_ANNOTATION] = Value::Null;
    }
    let classes = view
        .list("IngressClass", "")
        .map(|all| format!("Ingress classes: {}", text::list(all.iter().map(|class| &class.name))));
    let fix = Fix::new(
        format!("Use the class {chosen}."),
        view.patch(&ingress.reference(), &patch),
    );
    Some(
        Finding::new(Cause::IngressClass, ingress.reference(), summary)
            .because_all(classes)
            .fixed_by(fix),
    )
}

/// Returns a command that replaces a string in the fields whose pointer contains `field`.
pub(super) fn rename(view: &View<'_>, ingress: &Item, field: &str, old: &str, new: &str) -> String {
    let edits = renames(ingress.spec(), old, new, &|pointer| pointer.contains(field)).into_iter();
    let patch =
        edits.map(|edit| json!({"op": "replace", "path": format!("/spec{}", edit.pointer), "value": edit.value}));
    view.patch(&ingress.reference(), &patch.collect())
}

fn check_backend(view: &View<'_>, item: &Item, pointer: &str, backend: &Value) -> Option<Finding> {
    let name = str_field(backend, "name");
    let service = match view.get("Service", &item.namespace, name) {
        Lookup::Found(service) if service.spec()["type"] != "ExternalName" => service,
        Lookup::Missing => return missing_service(view, item, name),
        _ => return None,
    };
    let wanted = backend["port"].get("name").unwrap_or(&backend["port"]["number"]);
    let ports = || items(service.spec(), "ports");
    if let Some(port) = ports().find(|port| port["port"] == *wanted || port["name"] == *wanted) {
        let pod = *selection::ready_pods(view, service)
            .first()
            .filter(|_| ingress::is_ours(item.json()))?;
        return policy::check(view, service, pod, port, Clients::Proxy);
    }
    let meant = ports()
        .find(|port| port["targetPort"] == *wanted)
        .or(ports().next())
        .map(|port| &port["port"]);
    let fix = meant.map(|port| {
        Fix::new(
            format!("Use port {port} of the Service."),
            view.set(item, &format!("{pointer}/port"), json!({"number": port})),
        )
    });
    let finding = Finding::new(
        Cause::IngressBackend,
        item.reference(),
        format!("its backend {service} has no port {wanted}"),
    );
    Some(
        finding
            .because(format!(
                "Ports of {service}: {}",
                text::list(ports().map(|port| &port["port"]))
            ))
            .fixed_by(fix),
    )
}

fn missing_service(view: &View<'_>, ingress: &Item, name: &str) -> Option<Finding> {
    view.admit_suspect()?;
    let near = view.nearest("Service", &ingress.namespace, name);
    if near.is_none() && view.age(&ingress.created) < SETTLE_SECONDS {
        view.in_progress(ingress, &format!("its Service {name:?} does not exist yet"));
        return None;
    }
    let others = elsewhere::find(view, "Service", name);
    let fix = match (near, &others[..]) {
        (Some(near), _) => Some(Fix::new(
            format!("Use the Service {near}."),
            rename(view, ingress, "/service/name", name, near),
        )),
        (None, [other]) if ingress::is_ours(ingress.json()) => Some(refer_to(view, ingress, other)),
        _ => None,
    };
    let summary = match others[..] {
        [other] if near.is_none() => format!(
            "its backend Service {name:?} is in the namespace {}, and an Ingress uses only those of its own",
            elsewhere::namespace(other)
        ),
        _ => format!("its backend Service {name:?} does not exist{}", text::suggestion(near)),
    };
    let present = text::list(view.each("Service", &ingress.namespace).map(|service| &service.name));
    let finding = Finding::new(Cause::IngressBackend, ingress.reference(), summary)
        .because(format!("Services in the namespace: {present}"))
        .because(elsewhere::describe("Service", &others));
    Some(finding.fixed_by(fix))
}

/// Returns the fix that makes a Service of another namespace available under the same name.
fn refer_to(view: &View<'_>, ingress: &Item, service: &Value) -> Fix {
    let (namespace, name) = (elsewhere::namespace(service), str_field(&service["metadata"], "name"));
    let shared = str_field(&service["metadata"]["annotations"], SERVICE_SHARE_ANNOTATION);
    let shared = format!("{shared},{}", ingress.namespace);
    let annotation = format!("{SERVICE_SHARE_ANNOTATION}={}", shared.trim_start_matches(','));
    let ports = items(&service["spec"], "ports")
        .map(|port| json!({"name": port["name"], "port": port["port"], "protocol": port["protocol"]}));
    let alias = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name},
        "spec": {
            "type": "ExternalName",
            "externalName": format!("{name}.{namespace}.svc"),
            "ports": Vec::from_iter(ports),
        },
    });
    Fix::new(
        format!("Move the Ingress to the namespace {namespace}, or share the Service with this command."),
        view.kubectl(namespace, &["annotate", "--overwrite", "service", name, &annotation]),
    )
    .then(&view.create(&ingress.namespace, &alias))
    .warn("This weakens security: every Ingress in this namespace can then publish the Service.")
}

/// Applies the rules of host ownership to all Ingresses, if the caller may read them.
fn denied_hosts(view: &View<'_>) -> Option<DeniedHosts> {
    let (ingresses, namespaces) = view.list("Ingress", "").zip(view.list("Namespace", ""))?;
    let claims: Vec<HostClaims> = ingresses
        .iter()
        .map(|ingress| HostClaims::read_if_ours(ingress.json()))
        .collect();
    let assignments: Vec<Assignment> = namespaces
        .iter()
        .map(|namespace| Assignment::read(namespace.json()))
        .collect();
    let owners = HostOwners::new(&Vec::from_iter(&claims), &Vec::from_iter(&assignments));
    let mut denied = DeniedHosts::new();
    for (ingress, claims) in ingresses.iter().zip(&claims) {
        for host in claims.hosts.keys() {
            if let Access::Denied { owner } = owners.access(host, &ingress.namespace) {
                denied
                    .entry(ingress.uid.clone())
                    .or_default()
                    .push((host.clone(), owner.to_owned()));
            }
        }
    }
    Some(denied)
}

fn check_hosts(view: &View<'_>, ingress: &Item) -> Vec<Finding> {
    if let Some(denied) = view.denied_hosts.get_or_init(|| denied_hosts(view)) {
        return denied
            .get(&ingress.uid)
            .into_iter()
            .flatten()
            .filter_map(|(host, owner)| host_taken(view, ingress, host, owner))
            .collect();
    }
    let hosts = HostClaims::read(ingress.json()).hosts;
    let reported = view.events(ingress, "NotServed").filter_map(|event| {
        let owner = text::between(event.message, " to the namespace ", ",")?;
        let host = Some(text::quoted_after(event.message, "host").unwrap_or(ANY_HOST))
            .filter(|host| hosts.contains_key(*host))?;
        Some(host_taken(view, ingress, host, owner)?.because(unverified(view, event.time)))
    });
    reported.collect()
}

/// Returns the evidence for a finding that rests on an event alone.
pub(super) fn unverified(view: &View<'_>, time: &str) -> String {
    format!(
        "An event reported this {} ago. Whether it has been corrected since could not be checked.",
        view.since(time)
    )
}

fn host_taken(view: &View<'_>, ingress: &Item, host: &str, owner: &str) -> Option<Finding> {
    view.admit_suspect()?;
    let (summary, command) = if host == ANY_HOST {
        let rule = items(ingress.spec(), "rules").position(|rule| rule["host"].is_null());
        let command = rule.map(|index| view.set(ingress, &format!("/spec/rules/{index}/host"), "HOST".into()));
        (
            format!("requests for unnamed hosts go to the namespace {owner}"),
            command,
        )
    } else {
        (
            format!("the host {host} belongs to the namespace {owner}, which gets its requests"),
            Some(rename(view, ingress, "/host", host, "HOST")),
        )
    };
    let finding = Finding::new(Cause::IngressHost, ingress.reference(), summary).because(format!(
        "The owner has not added {} to the annotation {SHARE_ANNOTATION} of its Ingress.",
        ingress.namespace
    ));
    Some(finding.fixed_by(
        command.map(|command| {
            Fix::new("Ask the owner to share the host, or use another one.", command).filling(&["HOST"])
        }),
    ))
}

fn restricted(view: &View<'_>, item: &Item) -> Option<Finding> {
    let restriction = ingress::restrictions(item.json())
        .into_iter()
        .find(|restriction| restriction.refused != Refused::PlainHttp)?;
    let command = view.kubectl(
        &item.namespace,
        &["annotate", &item.to_string(), &format!("{}-", restriction.annotation)],
    );
    let fix = Fix::new(
        "Correct the annotation, or remove it if the site may be public.",
        command,
    )
    .warn("This weakens security: everyone can then reach the site.");
    let summary = format!(
        "requests get status 403, because the annotation {} cannot be enforced",
        restriction.annotation
    );
    Some(
        Finding::new(Cause::IngressNotServed, item.reference(), summary)
            .because(restriction.message_for(item.json()))
            .fixed_by(fix),
    )
}

impl ServiceLookup for View<'_> {
    /// The API does not tell the domain. Names in another one count as external, and cause no finding.
    fn cluster_domain(&self) -> &str {
        "cluster.local"
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Value> {
        Some(self.get("Service", namespace, name).found()?.json().clone())
    }

    fn is_complete(&self, namespace: &str) -> bool {
        self.list("Service", namespace).is_some()
    }
}

/// Reports the paths, the backends and the `auth-url` that the nodes cannot serve.
fn unserved(view: &View<'_>, item: &Item) -> Option<Finding> {
    let mut problems = ingress::problems(item.json(), view).into_iter();
    let finding = |summary: String| Finding::new(Cause::IngressNotServed, item.reference(), summary);
    if let Some(first) = problems.next() {
        return Some(finding(first).because_all(problems));
    }
    // This depends on the other Ingresses of the hosts, which only the nodes combine.
    let url = ingress::AuthUrl::parse(Settings::read(item.json()).text("auth-url")?)?;
    let message = ingress::auth_problem(ingress::AUTH_PATH_UNSERVED);
    let event = (url.host.is_none() && view.is_named(item))
        .then(|| view.events(item, "NotServed"))?
        .find(|event| event.message == message)?;
    Some(finding(message).because(unverified(view, event.time)))
}

/// Reports a missing Secret or key with the users or CAs that an annotation names.
fn missing_file(view: &View<'_>, ingress: &Item, file: SecretFile<'_>) -> Option<Finding> {
    let (problem, fix) = match view.contents("Secret", &ingress.namespace, file.name) {
        Lookup::Missing => {
            let source = format!("--from-file={}=FILE", file.key.unwrap_or("USER"));
            let command = view.kubectl(&ingress.namespace, &["create", "secret", "generic", file.name, &source]);
            (
                "does not exist".to_owned(),
                Some(Fix::new("Create the Secret.", command).filling(&["USER", "FILE"])),
            )
        }
        Lookup::Found(contents) if file.key == Some("ca.crt") && contents.keys.iter().any(|key| key == "ca.crl") => (
            "has a revocation list in ca.crl, which is not supported".to_owned(),
            None,
        ),
        Lookup::Found(contents) => {
            let key = file
                .key
                .filter(|key| !contents.keys.iter().any(|present| present == key))?;
            (format!("has no key {key}"), None)
        }
        Lookup::Unknown => return None,
    };
    let summary = format!("requests are refused, because the Secret {:?} {problem}", file.name);
    let finding = Finding::new(Cause::IngressNotServed, ingress.reference(), summary);
    Some(
        finding
            .because("An annotation names this Secret for authentication.")
            .fixed_by(fix),
    )
}

fn port_taken(view: &View<'_>, ingress: &Item) -> Option<Finding> {
    let finding = |summary: &str, message: &str| {
        Finding::new(Cause::IngressNotServed, ingress.reference(), summary).because(message)
    };
    if !has_address(ingress) {
        view.in_progress(ingress, "it has no address yet");
        return Some(finding(
            "port 80 or 443 of the nodes belongs to a Service",
            view.events(ingress, "SyncLoadBalancerFailed").next()?.message,
        ));
    }
    // Nothing in the API shows that a node has got the port since, so this is reported only for a named object.
    let event = view
        .is_named(ingress)
        .then(|| view.events(ingress, "NotServed"))?
        .find(|event| CANNOT_LISTEN.is_in(event.message))?;
    Some(finding("another program uses port 80 or 443 on a node", event.message).because(unverified(view, event.time)))
}

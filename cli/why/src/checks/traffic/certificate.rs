//! Certificates of an Ingress that are missing, unusable, expired or for another host.

use serde_json::Value;
use trierarch_api::ingress::wildcard_of;
use trierarch_api::json::{items, texts};

use super::ingress::{rename, unverified};
use crate::checks::delays::SLOW_SECONDS;
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::contents::Certificate;
use crate::snapshot::item::Item;
use crate::text;
use crate::view::{Lookup, View};

pub(super) fn check(view: &View<'_>, ingress: &Item) -> Vec<Finding> {
    items(ingress.spec(), "tls")
        .filter_map(|entry| check_entry(view, ingress, entry))
        .collect()
}

fn check_entry(view: &View<'_>, ingress: &Item, entry: &Value) -> Option<Finding> {
    let name = entry["secretName"].as_str()?;
    let (problem, evidence) = match view.contents("Secret", &ingress.namespace, name) {
        Lookup::Missing => return missing(view, ingress, entry, name),
        Lookup::Found(contents) => match &contents.certificate {
            Ok(certificate) => {
                let names = text::list(&certificate.dns_names);
                (
                    defect(view, certificate, entry)?,
                    format!("The certificate is for {names}, and ends at {}.", certificate.not_after),
                )
            }
            Err(problem) => (
                (*problem).to_owned(),
                format!("Its keys: {}", text::list(&contents.keys)),
            ),
        },
        Lookup::Unknown => view.events(ingress, "NotServed").find_map(|event| {
            let problem = event.message.strip_prefix(&format!("Secret {name:?}: "))?;
            Some((format!("cannot be used: {problem}"), unverified(view, event.time)))
        })?,
    };
    let mut fix = create(view, ingress, entry, name).warn("This replaces the Secret, and its present key is lost.");
    fix.command += &format!(
        " --dry-run=client -o json | {}",
        view.kubectl(&ingress.namespace, &["replace", "--force", "-f", "-"])
    );
    let finding = Finding::new(
        Cause::IngressCertificate,
        ingress.reference(),
        format!("its TLS Secret {name:?} {problem}"),
    );
    Some(finding.because(evidence).fixed_by(fix))
}

fn defect(view: &View<'_>, certificate: &Certificate, entry: &Value) -> Option<String> {
    if certificate.not_after < view.now {
        return Some("has an expired certificate".to_owned());
    }
    let is_covered = |host: &str| {
        certificate
            .dns_names
            .iter()
            .any(|name| name == host || Some(name) == wildcard_of(host).as_ref())
    };
    let host = texts(entry, "hosts").find(|host| !is_covered(host))?;
    Some(format!("has a certificate that is not valid for {host}"))
}

fn create(view: &View<'_>, ingress: &Item, entry: &Value, name: &str) -> Fix {
    let hosts = if entry["hosts"][0].is_null() {
        "its hosts".to_owned()
    } else {
        text::list(texts(entry, "hosts"))
    };
    let command = view.kubectl(
        &ingress.namespace,
        &["create", "secret", "tls", name, "--cert=CERT_FILE", "--key=KEY_FILE"],
    );
    Fix::new(format!("Store a valid certificate for {hosts} with its key."), command)
        .filling(&["CERT_FILE", "KEY_FILE"])
}

fn missing(view: &View<'_>, ingress: &Item, entry: &Value, name: &str) -> Option<Finding> {
    let is_requested = ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer"]
        .iter()
        .any(|key| !ingress.annotation(key).is_empty());
    if is_requested && view.age(&ingress.created) < 5 * SLOW_SECONDS {
        view.in_progress(ingress, "cert-manager has not issued its certificate yet");
        return None;
    }
    view.admit_suspect()?;
    let near = view.nearest("Secret", &ingress.namespace, name);
    let fix = match near {
        Some(near) => Some(Fix::new(
            format!("Use the Secret {near}."),
            rename(view, ingress, "/secretName", name, near),
        )),
        None => text::is_name(name).then(|| create(view, ingress, entry, name)),
    };
    let summary = format!("its TLS Secret {name:?} does not exist{}", text::suggestion(near));
    let finding = Finding::new(Cause::IngressCertificate, ingress.reference(), summary);
    Some(
        finding
            .because(format!("The Secret must be in the namespace {}.", ingress.namespace))
            .fixed_by(fix),
    )
}

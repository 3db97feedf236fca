//! The description of a CertificateSigningRequest.

use std::net::IpAddr;

use anyhow::anyhow;
use serde_json::Value;
use trierarch_api::json::items;
use trierarch_api::kinds::age;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, GeneralName, ParsedExtension, X509CertificationRequest, X509Name};

use super::parts::{decoded, text};
use super::sheet::Sheet;
use crate::print::table::labels_text;

/// The titles and object identifiers of the subject's attributes that are shown only if present.
const OPTIONAL_ATTRIBUTES: [(&str, &str); 7] = [
    ("Organization", "2.5.4.10"),
    ("Organizational Unit", "2.5.4.11"),
    ("Country", "2.5.4.6"),
    ("Locality", "2.5.4.7"),
    ("Province", "2.5.4.8"),
    ("StreetAddress", "2.5.4.9"),
    ("PostalCode", "2.5.4.17"),
];

/// Describes a request, also one whose subject is not a valid identity.
pub(super) fn describe(object: &Value) -> anyhow::Result<String> {
    let spec = &object["spec"];
    let pem = decoded(&spec["request"]);
    let (_, block) = parse_x509_pem(&pem).map_err(|error| anyhow!("Error parsing CSR: {error}"))?;
    let (_, request) =
        X509CertificationRequest::from_der(&block.contents).map_err(|error| anyhow!("Error parsing CSR: {error}"))?;

    let mut out = Sheet::named(object);
    out.field("Labels", labels_text(&object["metadata"]["labels"]));
    out.field("Annotations", labels_text(&object["metadata"]["annotations"]));
    out.creation_time(object);
    out.value("Requesting User", &spec["username"]);
    out.optional("Signer", &spec["signerName"]);
    if let Some(seconds) = spec["expirationSeconds"].as_i64() {
        out.field("Requested Duration", age::human(seconds));
    }
    out.field("Status", decision(&object["status"]));

    subject(&mut out, &request.certification_request_info.subject);
    for extension in request.requested_extensions().into_iter().flatten() {
        if let ParsedExtension::SubjectAlternativeName(names) = extension {
            alternative_names(&mut out, &names.general_names);
        }
    }
    Ok(out.finish())
}

fn decision(status: &Value) -> String {
    let has = |kind: &str| items(status, "conditions").any(|condition| condition["type"] == kind);

    let mut words = vec![
        ["Denied", "Approved"]
            .into_iter()
            .find(|kind| has(kind))
            .unwrap_or("Pending"),
    ];
    if has("Failed") {
        words.push("Failed");
    }
    if !text(&status["certificate"]).is_empty() {
        words.push("Issued");
    }
    words.join(",")
}

/// Shows every value of each attribute, so that a second common name is not hidden from the approver.
fn subject(out: &mut Sheet, name: &X509Name<'_>) {
    let values = |identifier: &str| -> Vec<String> {
        name.iter_attributes()
            .filter(|attribute| attribute.attr_type().to_id_string() == identifier)
            .map(|attribute| String::from_utf8_lossy(attribute.as_slice()).into_owned())
            .collect()
    };

    out.line("Subject:");
    out.field("\tCommon Name", values("2.5.4.3").join("\n\t\t"));
    out.field("\tSerial Number", values("2.5.4.5").join("\n\t\t"));
    for (title, identifier) in OPTIONAL_ATTRIBUTES {
        entries(out, title, &values(identifier));
    }
}

fn alternative_names(out: &mut Sheet, names: &[GeneralName<'_>]) {
    let mut groups: [Vec<String>; 4] = Default::default();
    let [hosts, emails, uris, addresses] = &mut groups;
    for name in names {
        match name {
            GeneralName::DNSName(host) => hosts.push((*host).to_owned()),
            GeneralName::RFC822Name(email) => emails.push((*email).to_owned()),
            GeneralName::URI(uri) => uris.push((*uri).to_owned()),
            GeneralName::IPAddress(bytes) => addresses.extend(address_text(bytes)),
            _ => {}
        }
    }

    if groups.iter().any(|group| !group.is_empty()) {
        out.line("Subject Alternative Names:");
    }
    for (title, group) in ["DNS Names", "Email Addresses", "URIs", "IP Addresses"]
        .into_iter()
        .zip(&groups)
    {
        entries(out, title, group);
    }
}

fn address_text(bytes: &[u8]) -> Option<String> {
    let address = match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(address.to_canonical().to_string())
}

fn entries(out: &mut Sheet, title: &str, values: &[String]) {
    if !values.is_empty() {
        out.field(&format!("\t{title}"), values.join("\n\t\t"));
    }
}

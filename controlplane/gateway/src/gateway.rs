//! Selects and validates the Gateways of our classes.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use serde_json::Value;
use trierarch_api::json::{has, items, members, str_field};
use trierarch_api::names;

use crate::fields::{Problem, precedence, text_or};
use crate::grants::Grants;
use crate::input::{CONTROLLER_NAME, Name, Objects};
use crate::listener::{self, DeclaredListener};
use crate::model::Gateway;

/// Every node watches each of these Secrets separately.
const CERTIFICATES_PER_NAMESPACE_MAX: usize = 500;

pub(crate) fn our_classes<'a>(objects: &Objects<'a>) -> impl Iterator<Item = &'a Value> {
    objects
        .classes
        .iter()
        .copied()
        .filter(|class| class["spec"]["controllerName"] == CONTROLLER_NAME)
}

pub(crate) fn class_rejection(class: &Value) -> Option<Problem> {
    has(&class["spec"], "parametersRef").then(|| {
        Problem::new(
            "InvalidParameters",
            "the parametersRef of the GatewayClass is not supported",
        )
    })
}

/// Returns our Gateways, oldest first, with only their declared listeners.
pub(crate) fn read_all<'a>(objects: &Objects<'a>, grants: &Grants<'a>) -> Vec<Gateway<'a>> {
    let classes: HashMap<_, _> = our_classes(objects)
        .map(|class| (Name::of(class).name, class))
        .collect();
    let mut gateways = Vec::from_iter(objects.gateways.iter().filter_map(|&object| {
        let class = classes.get(str_field(&object["spec"], "gatewayClassName"))?;
        Some(Gateway {
            object,
            name: Name::of(object),
            listeners: Vec::new(),
            declared: listener::read_all(object, grants),
            rejection: class_rejection(class).or_else(|| rejection(&object["spec"])),
        })
    }));
    gateways.sort_by_cached_key(|gateway| precedence(gateway.object));
    limit_certificates(&mut gateways);
    gateways
}

/// Rejects the listeners whose certificates exceed the limit of their Gateway's namespace.
fn limit_certificates(oldest_first: &mut [Gateway<'_>]) {
    let mut by_namespace = HashMap::<_, BTreeSet<_>>::new();
    for gateway in oldest_first.iter_mut().filter(|gateway| gateway.rejection.is_none()) {
        let used = by_namespace.entry(gateway.name.namespace).or_default();
        for listener in gateway
            .declared
            .iter_mut()
            .filter(|listener| listener.rejection.is_none())
        {
            let added = BTreeSet::from_iter(
                listener
                    .certificates
                    .iter()
                    .filter(|name| !used.contains(*name))
                    .copied(),
            );
            if used.len() + added.len() <= CERTIFICATES_PER_NAMESPACE_MAX {
                used.extend(added);
            } else {
                let message =
                    format!("the Gateways of a namespace can use at most {CERTIFICATES_PER_NAMESPACE_MAX} Secrets");
                listener.rejection = Some(Problem::new("LimitExceeded", message));
            }
        }
    }
}

fn rejection(spec: &Value) -> Option<Problem> {
    let infrastructure = &spec["infrastructure"];
    if has(infrastructure, "parametersRef") {
        return Some(Problem::new(
            "InvalidParameters",
            "infrastructure.parametersRef is not supported",
        ));
    }
    for field in ["labels", "annotations"] {
        for (key, value) in members(infrastructure, field) {
            let is_valid = |value| field == "annotations" || names::label_value(value).is_empty();
            if !names::qualified_name(key).is_empty() || !value.as_str().is_some_and(is_valid) {
                return Some(Problem::new(
                    "Invalid",
                    format!("{key:?} in infrastructure.{field} is invalid"),
                ));
            }
        }
    }
    let address = items(spec, "addresses").find(|address| {
        let value = text_or(address, "value", "");
        text_or(address, "type", "IPAddress") != "IPAddress" || !(value.is_empty() || value.parse::<IpAddr>().is_ok())
    })?;
    Some(Problem::new(
        "UnsupportedAddress",
        format!("{address} is not an IP address"),
    ))
}

impl<'a> Gateway<'a> {
    pub(crate) fn accepted_listeners(&self) -> impl Iterator<Item = &DeclaredListener<'a>> {
        self.declared
            .iter()
            .filter(|listener| self.rejection.is_none() && listener.rejection.is_none())
    }

    /// Returns the port and host name of each rejected listener. Its requests must not reach a less specific listener,
    /// because it may have been rejected for a restriction that cannot be enforced.
    pub fn closed_hostnames(&self) -> impl Iterator<Item = (u16, &'a str)> {
        (self.declared.iter())
            .filter(|listener| listener.rejection.is_some() && !listener.hostname.is_empty())
            .map(|listener| (listener.port, listener.hostname))
    }

    pub(crate) fn requested_addresses(&self) -> impl Iterator<Item = &'a str> {
        let values = items(&self.object["spec"], "addresses").map(|address| str_field(address, "value"));
        values.filter(|value| !value.is_empty())
    }
}

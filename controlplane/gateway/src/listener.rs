//! Validates the listeners of a Gateway.

use serde_json::Value;
use trierarch_api::LabelSelector;
use trierarch_api::json::{has, items, str_field};
use trierarch_api::node_ports::Port;

use crate::fields::{self, Problem, check, check_no_options, check_text, text_or};
use crate::grants::{Grants, Source};
use crate::hostname;
use crate::input::{GROUP, Name};
use crate::model::{Attachment, Protocol, RouteKind};

/// The limit of the standard CRD. Listeners are compared in pairs, so it also applies if the CRD was modified.
const LISTENERS_MAX: usize = 64;

/// An item of `spec.listeners`. Routes attach to it even if it is not accepted.
#[derive(Debug)]
pub(crate) struct DeclaredListener<'a> {
    pub(crate) name: &'a str,
    pub(crate) port: u16,
    pub(crate) protocol: Option<Protocol>,
    pub(crate) hostname: &'a str,
    pub(crate) certificates: Vec<Name<'a>>,
    pub(crate) kinds: Vec<RouteKind>,
    pub(crate) namespaces: Namespaces<'a>,
    pub(crate) rejection: Option<Problem>,
    pub(crate) is_conflicted: bool,
    pub(crate) unresolved: Option<Problem>,
    /// [`crate::resolve`] finally moves these to the accepted listener.
    pub(crate) attachments: Vec<Attachment<'a>>,
    pub(crate) accepted_routes: usize,
}

/// The namespaces whose routes may attach.
#[derive(Debug)]
pub(crate) enum Namespaces<'a> {
    None,
    One(&'a str),
    Selected(LabelSelector),
    All,
}

pub(crate) fn read_all<'a>(gateway: &'a Value, grants: &Grants<'a>) -> Vec<DeclaredListener<'a>> {
    let specs = items(&gateway["spec"], "listeners").take(LISTENERS_MAX);
    let mut listeners: Vec<DeclaredListener<'a>> = Vec::new();
    for listener in specs.map(|spec| DeclaredListener::read(spec, gateway, grants)) {
        if listeners.iter().all(|other| other.name != listener.name) {
            listeners.push(listener);
        }
    }
    for index in 0..listeners.len() {
        if let Some(conflict) = listeners.iter().find_map(|other| listeners[index].conflict_with(other)) {
            listeners[index].rejection = Some(conflict);
            listeners[index].is_conflicted = true;
        }
    }
    listeners
}

impl<'a> DeclaredListener<'a> {
    fn read(spec: &'a Value, gateway: &'a Value, grants: &Grants<'a>) -> Self {
        let namespace = Name::of(gateway).namespace;
        let mut listener = Self {
            name: str_field(spec, "name"),
            port: fields::port(&spec["port"]).unwrap_or(0),
            protocol: protocol(spec).ok(),
            hostname: text_or(spec, "hostname", ""),
            certificates: Vec::new(),
            kinds: Vec::new(),
            namespaces: Namespaces::None,
            rejection: None,
            is_conflicted: false,
            unresolved: None,
            attachments: Vec::new(),
            accepted_routes: 0,
        };
        listener.rejection = listener.validate(spec, gateway).err();
        match namespaces(&spec["allowedRoutes"]["namespaces"], namespace) {
            Ok(namespaces) => listener.namespaces = namespaces,
            Err(problem) => listener.rejection = Some(problem),
        }
        listener.read_kinds(&spec["allowedRoutes"]);
        if listener.terminates_tls() {
            listener.read_certificates(&spec["tls"], namespace, grants);
        }
        listener
    }

    pub(crate) fn terminates_tls(&self) -> bool {
        matches!(self.protocol, Some(Protocol::Https | Protocol::TlsTerminate))
    }

    fn uses_tls(&self) -> bool {
        self.protocol.is_some_and(|protocol| protocol != Protocol::Http)
    }

    fn validate(&self, spec: &Value, gateway: &Value) -> Result<(), Problem> {
        protocol(spec)?;
        if self.port == 0
            || (Port {
                number: self.port,
                is_udp: false,
            })
            .is_reserved()
        {
            return Err(Problem::new(
                "PortUnavailable",
                format!("port {} is invalid or reserved for the nodes", spec["port"]),
            ));
        }
        check_text(spec, "hostname", hostname::is_valid)?;
        check(&spec["allowedRoutes"], "kinds", Value::is_array)?;
        check_no_options(&spec["tls"])?;
        let frontend = &gateway["spec"]["tls"]["frontend"];
        let for_port = items(frontend, "perPort").find(|entry| entry["port"] == self.port);
        let settings = for_port.map_or(&frontend["default"], |entry| &entry["tls"]);
        // `frontendValidation` is the field of older experimental CRDs.
        if self.terminates_tls() && (has(settings, "validation") || has(&spec["tls"], "frontendValidation")) {
            let message = "the validation of client certificates is not supported, so this listener is not served";
            return Err(Problem::new("UnsupportedValue", message));
        }
        Ok(())
    }

    fn read_kinds(&mut self, allowed: &Value) {
        self.kinds = match self.protocol {
            Some(Protocol::Http | Protocol::Https) => vec![RouteKind::Http, RouteKind::Grpc],
            Some(Protocol::TlsPassthrough | Protocol::TlsTerminate) => vec![RouteKind::Tls],
            None => Vec::new(),
        };
        let names =
            |item: &Value, kind: &RouteKind| text_or(item, "group", GROUP) == GROUP && item["kind"] == kind.as_str();
        let listed = Vec::from_iter(items(allowed, "kinds"));
        if let Some(item) = listed
            .iter()
            .find(|item| !self.kinds.iter().any(|kind| names(item, kind)))
        {
            self.unresolved = Some(Problem::new(
                "InvalidRouteKinds",
                format!("this listener cannot serve {item}"),
            ));
        }
        self.kinds
            .retain(|kind| listed.is_empty() || listed.iter().any(|item| names(item, kind)));
    }

    fn read_certificates(&mut self, tls: &'a Value, namespace: &'a str, grants: &Grants<'a>) {
        for reference in items(tls, "certificateRefs") {
            match grants.follow(
                Source {
                    kind: "Gateway",
                    namespace,
                },
                reference,
                "Secret",
            ) {
                Ok(secret) => self.certificates.push(secret),
                Err(problem) if problem.reason == "RefNotPermitted" => self.unresolved = Some(problem),
                Err(problem) => self.unresolved = Some(Problem::new("InvalidCertificateRef", problem.message)),
            }
        }
        if self.certificates.is_empty() && self.unresolved.is_none() {
            self.unresolved = Some(Problem::new("InvalidCertificateRef", "tls.certificateRefs is empty"));
        }
    }

    fn shares_port_with(&self, other: &Self) -> bool {
        self.port == other.port && self.name != other.name && self.protocol.and(other.protocol).is_some()
    }

    fn conflict_with(&self, other: &Self) -> Option<Problem> {
        let (reason, difference) = match self.shares_port_with(other) {
            true if self.uses_tls() != other.uses_tls() => ("ProtocolConflict", "an incompatible protocol"),
            true if self.hostname == other.hostname => ("HostnameConflict", "the same host name"),
            _ => return None,
        };
        Some(Problem::new(
            reason,
            format!("listener {} uses port {} with {difference}", other.name, self.port),
        ))
    }

    /// Returns whether both listeners match some TLS server name.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.shares_port_with(other)
            && self.uses_tls()
            && other.uses_tls()
            && hostname::intersect(self.hostname, other.hostname).is_some()
    }

    pub(crate) fn is_named_by(&self, parent: &Value) -> bool {
        text_or(parent, "sectionName", self.name) == self.name && (!has(parent, "port") || parent["port"] == self.port)
    }

    pub(crate) fn allows(
        &self,
        kind: RouteKind,
        namespace: &str,
        is_selected: impl FnOnce(&LabelSelector) -> bool,
    ) -> bool {
        self.kinds.contains(&kind)
            && match &self.namespaces {
                Namespaces::None => false,
                Namespaces::One(own) => *own == namespace,
                Namespaces::Selected(selector) => is_selected(selector),
                Namespaces::All => true,
            }
    }
}

fn protocol(spec: &Value) -> Result<Protocol, Problem> {
    match (str_field(spec, "protocol"), text_or(&spec["tls"], "mode", "Terminate")) {
        ("HTTP", _) if !has(spec, "tls") => Ok(Protocol::Http),
        ("HTTPS", "Terminate") => Ok(Protocol::Https),
        ("TLS", "Terminate") => Ok(Protocol::TlsTerminate),
        ("TLS", "Passthrough") => Ok(Protocol::TlsPassthrough),
        ("HTTP" | "HTTPS" | "TLS", _) => Err(Problem::unsupported("tls", &spec["tls"])),
        (other, _) => Err(Problem::new(
            "UnsupportedProtocol",
            format!("protocol {other:?} is not supported: use HTTP, HTTPS or TLS"),
        )),
    }
}

fn namespaces<'a>(spec: &Value, own: &'a str) -> Result<Namespaces<'a>, Problem> {
    let (selector, invalid) = (&spec["selector"], || {
        Problem::unsupported("allowedRoutes.namespaces", spec)
    });
    match text_or(spec, "from", "Same") {
        "None" => Ok(Namespaces::None),
        "Same" => Ok(Namespaces::One(own)),
        "All" => Ok(Namespaces::All),
        "Selector" if selector.is_object() => {
            check(selector, "matchLabels", |labels| {
                labels.as_object().is_some_and(|all| all.values().all(Value::is_string))
            })?;
            check(selector, "matchExpressions", Value::is_array)?;
            LabelSelector::from_json(selector)
                .ok()
                .map(Namespaces::Selected)
                .ok_or_else(invalid)
        }
        _ => Err(invalid()),
    }
}

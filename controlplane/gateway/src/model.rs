//! The result of [`crate::resolve`]. The public fields describe what nodes serve.

use serde_json::Value;

use crate::fields::Problem;
use crate::input::Name;
use crate::listener::DeclaredListener;
use crate::policy::Policies;

#[derive(Debug, Default)]
pub struct Resolution<'a> {
    /// The Gateways of our classes, oldest first.
    pub gateways: Vec<Gateway<'a>>,
    /// The routes that name one of these Gateways, in order of precedence. Only attached ones are served.
    pub routes: Vec<Route<'a>>,
    pub(crate) policies: Policies<'a>,
}

#[derive(Debug)]
pub struct Gateway<'a> {
    pub object: &'a Value,
    pub name: Name<'a>,
    /// The accepted listeners. Those of one port have distinct host names, and either all or none of them use TLS.
    pub listeners: Vec<Listener<'a>>,
    pub(crate) declared: Vec<DeclaredListener<'a>>,
    pub(crate) rejection: Option<Problem>,
}

#[derive(Debug)]
pub struct Listener<'a> {
    pub name: &'a str,
    pub port: u16,
    pub protocol: Protocol,
    /// A name, a wildcard, or an empty string for all names.
    pub hostname: &'a str,
    /// The Secrets that the listener is permitted to use. They may be missing or invalid. A listener that terminates
    /// TLS without a valid one still owns its host name, and fails the handshake.
    pub certificates: Vec<Name<'a>>,
    /// In order of precedence.
    pub attachments: Vec<Attachment<'a>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http,
    Https,
    TlsPassthrough,
    TlsTerminate,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Attachment<'a> {
    /// An index into [`Resolution::routes`].
    pub route: usize,
    /// The names that both the route and the listener match: at least one, in the format of [`Listener::hostname`].
    pub hostnames: Vec<&'a str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RouteKind {
    Http,
    Grpc,
    Tls,
}

impl RouteKind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "HTTPRoute",
            Self::Grpc => "GRPCRoute",
            Self::Tls => "TLSRoute",
        }
    }
}

#[derive(Debug)]
pub struct Route<'a> {
    pub object: &'a Value,
    pub name: Name<'a>,
    pub kind: RouteKind,
    pub rules: Vec<Rule<'a>>,
    pub(crate) findings: Findings<'a>,
}

/// A rule that cannot be implemented has matches, but no filters and no backends, so its requests get status 500.
#[derive(Debug, Default)]
pub struct Rule<'a> {
    /// The valid items of `matches`. Their fields may lack defaults. A rule without `matches` has one null here, which
    /// matches every request.
    pub matches: Vec<&'a Value>,
    pub filters: Vec<Filter<'a>>,
    pub backends: Vec<WeightedBackend<'a>>,
    /// Zero disables a timeout.
    pub request_timeout_ms: Option<u64>,
    pub backend_timeout_ms: Option<u64>,
}

/// Each JSON value is the filter's validated configuration, such as the value of `requestRedirect`.
#[derive(Debug)]
pub enum Filter<'a> {
    RequestHeaders(&'a Value),
    ResponseHeaders(&'a Value),
    Redirect(&'a Value),
    Rewrite(&'a Value),
    /// Occurs only in [`Rule::filters`].
    Cors(&'a Value),
    Mirror {
        backend: Backend<'a>,
        numerator: u32,
        denominator: u32,
    },
}

#[derive(Debug)]
pub struct WeightedBackend<'a> {
    /// `None` if the reference or its TLS policy is invalid. This share of the requests then fails.
    pub backend: Option<Backend<'a>>,
    pub weight: u32,
    pub filters: Vec<Filter<'a>>,
}

/// An existing TCP port of a Service that the route is permitted to use. The Service may be of type ExternalName.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Backend<'a> {
    pub service: Name<'a>,
    pub port: u16,
    /// Whether the route is a GRPCRoute, or the port's `appProtocol` asks for HTTP/2.
    pub is_http2: bool,
    /// Does not apply to streams that a listener passes through.
    pub tls: Option<BackendTls<'a>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BackendTls<'a> {
    /// The server name to send. The certificate must be valid for it if `dns_names` and `uris` are empty, and otherwise
    /// for one of those.
    pub hostname: &'a str,
    pub dns_names: Vec<&'a str>,
    pub uris: Vec<&'a str>,
    /// The ConfigMaps whose `ca.crt` is trusted. They may be missing or invalid, and then add no trust.
    pub ca_config_maps: Vec<Name<'a>>,
    /// Whether the node's certificate authorities are trusted instead.
    pub uses_system_roots: bool,
}

/// What the status of a route and of policies is derived from.
#[derive(Debug, Default)]
pub(crate) struct Findings<'a> {
    /// Set if no rule is implemented. The route still attaches, so that no other route receives its requests.
    pub(crate) rejection: Option<Problem>,
    pub(crate) invalid_rules: Vec<Problem>,
    pub(crate) unresolved: Option<Problem>,
    pub(crate) services: Vec<Name<'a>>,
    /// Each reference to one of our Gateways, with the Gateway's index if the route is attached.
    pub(crate) parents: Vec<(&'a Value, Result<usize, Problem>)>,
}

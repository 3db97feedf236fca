//! The settings of a route and of a backend in the [`crate::Table`]. The default of each is to change nothing.

use serde::{Deserialize, Serialize};

/// What the proxy does with a request before it forwards it. Routes share their options by index.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteOptions {
    /// The namespace and name of the routes' source, for metrics, the access log and the state of rate limits.
    pub source: (String, String),
    /// Whether the paths are regular expressions, which match from the start and ignore case.
    pub has_regex_paths: bool,
    pub redirects_to_https: bool,
    /// The status and location with which every request is redirected.
    pub redirect: Option<(u16, String)>,
    /// The path to which a request for `/` is redirected.
    pub app_root: Option<String>,
    /// The only networks that are admitted. An empty list admits no client.
    pub allowed_networks: Option<Vec<String>>,
    pub denied_networks: Vec<String>,
    pub client_certificate: Option<ClientCertificate>,
    pub basic_auth: Option<BasicAuth>,
    pub external_auth: Option<ExternalAuth>,
    pub rate_limit: Option<RateLimit>,
    pub cors: Option<Cors>,
    /// The new path, in which `$1` to `$9` are the groups of the route's expression.
    pub rewrite: Option<String>,
    /// The `Host` that the backend receives.
    pub upstream_host: Option<String>,
    pub body_bytes_max: Option<u64>,
    pub affinity: Option<Affinity>,
    pub timeouts: Timeouts,
}

impl RouteOptions {
    pub fn authenticates(&self) -> bool {
        self.external_auth.is_some() || self.basic_auth.is_some() || self.client_certificate.is_some()
    }

    /// Returns whether some clients are never admitted. A list that allows all of IPv4 does not count, because charts
    /// use it to mean "no restriction".
    pub fn restricts_clients(&self) -> bool {
        let omits_some = |networks: &[String]| !networks.iter().any(|network| network == "0.0.0.0/0");
        self.authenticates()
            || !self.denied_networks.is_empty()
            || self.allowed_networks.as_deref().is_some_and(omits_some)
    }

    /// Returns whether a request may be refused because of its client.
    pub(crate) fn checks_clients(&self) -> bool {
        self.restricts_clients() || self.allowed_networks.is_some() || self.rate_limit.is_some()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The index of the trusted CA certificates in [`crate::Table::files`].
    pub authorities: usize,
    pub is_optional: bool,
    pub is_passed_to_backend: bool,
    /// The maximum number of certificates between that of the client and a trusted one.
    pub intermediates_max: Option<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BasicAuth {
    pub realm: String,
    /// The index of an htpasswd file in [`crate::Table::files`].
    pub users: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ExternalAuth {
    /// The URL of the check. Like `sign_in`, it may contain nginx variables such as `$host`.
    pub url: String,
    /// The index of the server in [`crate::Table::backends`]. Without one, every request is refused.
    pub backend: Option<usize>,
    pub method: Option<String>,
    pub sign_in: Option<String>,
    /// The headers of the check's response that the backend receives.
    pub response_headers: Vec<String>,
}

/// The limits for each client address on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RateLimit {
    pub per_second: Option<u32>,
    pub per_minute: Option<u32>,
    pub burst_multiplier: u32,
    pub concurrent: Option<u32>,
    pub exempt_networks: Vec<String>,
}

/// For a [`crate::ports::Rule`], `*` has its meaning in Gateway API: it covers several labels of an origin, and in any
/// list it also applies to requests with credentials.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cors {
    /// Each entry is `*`, an origin, or an origin whose first label is `*`.
    pub origins: Vec<String>,
    pub methods: String,
    pub headers: String,
    pub exposed_headers: String,
    pub allows_credentials: bool,
    pub max_age_seconds: u64,
}

/// A cookie that keeps a client on one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Affinity {
    pub cookie: String,
    pub path: Option<String>,
    pub max_age_seconds: Option<u64>,
    pub same_site: Option<String>,
}

/// Timeouts in milliseconds. `send` and `read` limit the time without progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Timeouts {
    pub connect: Option<u64>,
    pub send: Option<u64>,
    pub read: Option<u64>,
}

/// How the proxy reaches a backend, other than in plain text at its endpoints.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackendOptions {
    /// The host name and port to resolve, for a backend without endpoints.
    pub external: Option<(String, u16)>,
    pub tls: Option<BackendTls>,
    /// The name and port of the Service, if its servers are started on demand. Requests then wait for an endpoint.
    pub on_demand: Option<(String, u16)>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackendTls {
    pub server_name: Option<String>,
    /// The index of the trusted CA certificates in [`crate::Table::files`]. If neither this field nor one
    /// of the following is set, any certificate is accepted.
    pub authorities: Option<usize>,
    /// Whether the node's own CA certificates are trusted.
    pub trusts_system_roots: bool,
    /// If this list or `uris` has entries, the certificate needs one of them as a subject alternative name, instead of
    /// `server_name`.
    pub dns_names: Vec<String>,
    pub uris: Vec<String>,
}

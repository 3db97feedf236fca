//! The routing table that the agent sends to the proxy as one line of JSON. It contains each list of endpoints and each
//! certificate once, and refers to them by index.
//!
//! A proxy of a release that does not know this message fails to parse it. It then finishes its requests and exits, as
//! it does for every message from another program.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::config::{Backend, Config};
use crate::options::{BackendOptions, RouteOptions};
use crate::ports::{Port, Rule};
use crate::refusal::Refusal;

/// The complete configuration of the proxy.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// The agent's [`crate::program`] id. The proxy exits if its own id differs.
    pub program: i64,
    /// The listen addresses for HTTP and for HTTPS. Without them, the proxy closes both ports.
    pub addresses: Option<[SocketAddr; 2]>,
    /// The hosts to serve, by name, by wildcard (`*.` and a name), or under the empty string for all other hosts.
    pub hosts: BTreeMap<String, Host>,
    pub backends: Vec<Backend>,
    pub key_pairs: Vec<KeyPair>,
    /// The uses of the key pairs. For each host, the first valid one wins.
    pub bindings: Vec<Binding>,
    #[serde(default)]
    pub options: Vec<RouteOptions>,
    /// For keys of [`Self::hosts`], the index of the options that check client certificates for the whole host.
    #[serde(default)]
    pub host_options: BTreeMap<String, usize>,
    /// The options of the backends that have any, by index.
    #[serde(default)]
    pub backend_options: BTreeMap<usize, BackendOptions>,
    /// The password files and CA bundles that options refer to. A missing one is empty, and admits no one.
    #[serde(default)]
    pub files: Vec<String>,
    /// The networks of pods and Services. An external name may not lead there, because that would bypass the
    /// authentication and the network policies of their owners.
    #[serde(default)]
    pub internal_networks: Vec<String>,
    /// Whether the proxy logs each request.
    #[serde(default)]
    pub has_access_log: bool,
    /// The listen address for the connections of [`Self::ports`].
    #[serde(default)]
    pub redirect_address: Option<SocketAddr>,
    #[serde(default)]
    pub ports: Vec<Port>,
    #[serde(default)]
    pub rules: Vec<Rule>,
}

/// The routes of one host.
///
/// A request that matches none of them is matched against the routes of the host's wildcard, and then against those for
/// all other hosts. Only routes of this host's tenants are considered there, unless one of the flags is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// Of two routes for the same path, the first one wins.
    pub routes: Vec<PathRoute>,
    /// The tenants that use this host, in ascending order.
    pub tenants: Vec<usize>,
    pub falls_back_to_wildcard: bool,
    pub falls_back_to_any_host: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PathRoute {
    /// The path to match. `None` matches the requests that no other route of the host matches.
    pub path: Option<String>,
    /// Whether the path must match exactly. If false, the route also matches everything below the path.
    pub is_exact: bool,
    /// An index into [`Table::backends`]. A route without a backend responds with status 503.
    pub backend: Option<usize>,
    /// The requests that get status 403 instead of reaching the backend.
    pub refusal: Option<Refusal>,
    /// A number that identifies the party to which the route belongs.
    pub tenant: usize,
    /// An index into [`Table::options`].
    #[serde(default)]
    pub options: Option<usize>,
}

/// A certificate chain with its private key.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyPair {
    pub chain_pem: String,
    pub key_pem: String,
}

/// The use of a key pair for some hosts. [`crate::Outcome::problems`] refers to bindings by index.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Binding {
    /// An index into [`Table::key_pairs`].
    pub key_pair: usize,
    /// The hosts, in the format of the keys of [`Table::hosts`].
    pub hosts: Vec<String>,
    /// Whether the binding is skipped without a report if the key pair is not valid for a host.
    pub is_optional: bool,
}

impl From<Config> for Table {
    fn from(config: Config) -> Self {
        let mut table = Self {
            program: config.program,
            addresses: config.addresses,
            ..Self::default()
        };
        for route in config.routes {
            let host = table.hosts.entry(route.host).or_default();
            host.tenants = vec![0];
            host.routes.push(PathRoute {
                path: route.path,
                is_exact: route.is_exact,
                backend: Some(table.backends.len()),
                refusal: route.refusal,
                tenant: 0,
                options: None,
            });
            table.backends.push(route.backend);
        }
        for certificate in config.certificates {
            table.bindings.push(Binding {
                key_pair: table.key_pairs.len(),
                hosts: certificate.hosts,
                is_optional: false,
            });
            table.key_pairs.push(KeyPair {
                chain_pem: certificate.chain_pem,
                key_pem: certificate.key_pem,
            });
        }
        table
    }
}

impl Table {
    /// Returns whether there is nothing to serve. The proxy exits on receiving such a table.
    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.ports.is_empty()
    }

    /// Parses a message from the agent, which is a table or a [`Config`].
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let from_config = || serde_json::from_str::<Config>(line).ok().map(Self::from);
        serde_json::from_str(line).ok().or_else(from_config)
    }
}

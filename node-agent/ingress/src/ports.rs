//! The part of the [`crate::Table`] for connections that the node's network rules redirect to the proxy. They all arrive
//! at one socket, and their original destination selects a [`Port`].

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The listeners that share a port of one gateway. If any of them uses TLS, those without TLS refuse their names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Port {
    /// Identifies the gateway. Open connections do not follow their destination to another gateway, whose network rules
    /// might not have admitted them.
    pub gateway: String,
    /// The original destinations. An unspecified IP address matches if no port has the exact destination.
    pub destinations: Vec<SocketAddr>,
    /// The port number in redirects.
    pub number: u16,
    pub listeners: Vec<Listener>,
}

/// Only the listener with the most specific matching host name handles a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Listener {
    /// A name, a wildcard whose `*` matches one or more labels, or an empty string for all names.
    pub hostname: String,
    pub protocol: Protocol,
    /// Indexes into [`crate::Table::key_pairs`].
    pub key_pairs: Vec<usize>,
    /// Of two rules with equally specific host names and matches, the one that is attached first wins.
    pub attachments: Vec<Attachment>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    #[default]
    Http,
    Https,
    /// The encrypted stream is relayed to a backend of the first rule for its server name.
    TlsPassthrough,
    /// The same for the decrypted stream.
    TlsTerminate,
}

/// The use of some rules by a listener.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    /// At least one name, in the format of [`Listener::hostname`].
    pub hostnames: Vec<String>,
    /// Indexes into [`crate::Table::rules`].
    pub rules: std::ops::Range<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// An index into [`crate::Table::options`], for the rule's source and CORS settings.
    pub options: usize,
    pub is_grpc: bool,
    /// The rule applies if any of these matches.
    pub matches: Vec<Match>,
    pub filters: Vec<Filter>,
    /// Without a backend of positive weight or a redirect, requests get status 500.
    pub backends: Vec<WeightedBackend>,
    pub request_timeout_ms: Option<u64>,
    pub backend_timeout_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Match {
    pub path: PathMatch,
    pub method: Option<String>,
    pub headers: Vec<(String, TextMatch)>,
    pub query: Vec<(String, TextMatch)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PathMatch {
    Whole(TextMatch),
    Prefix(String),
    Grpc {
        service: Option<TextMatch>,
        method: Option<TextMatch>,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TextMatch {
    Exact(String),
    /// A regular expression that must match the whole text.
    Regex(String),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WeightedBackend {
    /// An index into [`crate::Table::backends`]. Without one, this share of the requests gets status 500.
    pub backend: Option<usize>,
    pub weight: u32,
    pub filters: Vec<Filter>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Filter {
    RequestHeaders(HeaderChanges),
    ResponseHeaders(HeaderChanges),
    Redirect(Redirect),
    Rewrite {
        hostname: Option<String>,
        path: Option<PathChange>,
    },
    /// Sends a copy of a fraction of the requests to a backend, and discards its responses.
    Mirror {
        backend: usize,
        numerator: u32,
        denominator: u32,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HeaderChanges {
    pub set: Vec<(String, String)>,
    pub add: Vec<(String, String)>,
    pub remove: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Redirect {
    pub status: u16,
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub port: Option<u16>,
    pub path: Option<PathChange>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PathChange {
    Whole(String),
    /// Replaces the prefix that the rule matched.
    Prefix(String),
}

//! Who asks.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// Everyone who proved who they are.
pub const AUTHENTICATED: &str = "system:authenticated";
/// Everyone else.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// The user without credentials.
pub const ANONYMOUS: &str = "system:anonymous";
/// A member of it may do everything.
pub const MASTERS: &str = "system:masters";
/// All nodes.
pub const NODES: &str = "system:nodes";

/// An authenticated (or anonymous) caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// Unique name.
    pub name: String,
    /// Unique id, if the authenticator knows one.
    pub uid: String,
    pub groups: Vec<String>,
    /// Whatever else the authenticator found, such as the pod a token is bound to.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl User {
    /// A user with groups.
    pub fn new(name: impl Into<String>, groups: &[&str]) -> Self {
        Self { name: name.into(), groups: groups.iter().map(|&group| group.to_owned()).collect(), ..Self::default() }
    }

    /// Nobody in particular.
    pub fn anonymous() -> Self {
        Self::new(ANONYMOUS, &[UNAUTHENTICATED])
    }

    /// A part of the control plane itself: may do everything.
    pub fn master(name: &str) -> Self {
        Self::new(name, &[MASTERS, AUTHENTICATED])
    }

    /// A part of the control plane under its own name: may do everything, and the history shows who it was.
    pub fn system(name: &str) -> Self {
        Self::master(name)
    }

    /// Adds the group of everyone who proved who they are.
    #[must_use]
    pub fn authenticated(mut self) -> Self {
        if !self.in_group(AUTHENTICATED) && !self.in_group(UNAUTHENTICATED) {
            self.groups.push(AUTHENTICATED.to_owned());
        }
        self
    }

    /// Whether the user is in a group.
    pub fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|each| each == group)
    }

    /// The node's name when this is a node's identity.
    pub fn node_name(&self) -> Option<&str> {
        self.name.strip_prefix("system:node:").filter(|_| self.in_group(NODES))
    }

    /// Namespace and name when this is a service account.
    pub fn service_account(&self) -> Option<(&str, &str)> {
        self.name.strip_prefix("system:serviceaccount:")?.split_once(':')
    }

    /// `authentication.k8s.io/v1 UserInfo`.
    pub fn to_json(&self) -> Value {
        let mut info = json!({ "username": self.name });
        if !self.uid.is_empty() {
            info["uid"] = json!(self.uid);
        }
        if !self.groups.is_empty() {
            info["groups"] = json!(self.groups);
        }
        if !self.extra.is_empty() {
            info["extra"] = json!(self.extra);
        }
        info
    }
}

/// What a connection's TLS handshake proved; computed once per connection.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// The user of a client certificate.
    pub user: Option<User>,
    /// The common name of a front proxy's certificate.
    pub front_proxy: Option<String>,
    /// A certificate was shown that no authority vouches for, or not any more.
    pub refused: bool,
    /// The client's address.
    pub address: Option<std::net::SocketAddr>,
}

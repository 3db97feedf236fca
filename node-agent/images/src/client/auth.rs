//! The credentials for one registry.

use std::fmt;

use base64::Engine;
use serde::Deserialize;

/// How to authenticate to one registry.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum Auth {
    /// No authentication.
    #[default]
    Anonymous,
    /// User name and password.
    Basic {
        username: String,
        /// Password or access token.
        password: String,
    },
    /// A bearer token that is sent unchanged.
    Bearer(String),
    /// An identity token: an OAuth2 refresh token that the registry's token service exchanges for access tokens.
    Identity(String),
}

/// The user name that marks the password as an identity token, in formats that only hold a name and a password.
pub(crate) const IDENTITY_USER: &str = "<token>";

/// Credentials as configuration files hold them.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Entry {
    pub(crate) auth: String,
    pub(crate) username: String,
    pub(crate) password: String,
    pub(crate) identitytoken: String,
    pub(crate) registrytoken: String,
}

impl Entry {
    pub(crate) fn auth(self) -> Option<Auth> {
        if !self.registrytoken.is_empty() {
            return Some(Auth::Bearer(self.registrytoken));
        }
        if !self.identitytoken.is_empty() {
            return Some(Auth::Identity(self.identitytoken));
        }
        let (username, password) = match self.auth.is_empty() {
            true => (self.username, self.password),
            false => {
                let decoded = base64::engine::general_purpose::STANDARD
                    .decode(self.auth.split_whitespace().collect::<String>())
                    .ok()?;
                let text = String::from_utf8(decoded).ok()?;
                let (username, password) = text.split_once(':')?;
                (username.to_owned(), password.trim_end_matches('\0').to_owned())
            }
        };
        if username == IDENTITY_USER {
            return Some(Auth::Identity(password));
        }
        (!username.is_empty()).then_some(Auth::Basic { username, password })
    }
}

impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("Anonymous"),
            Self::Basic { username, .. } => write!(f, "Basic({username}, ...)"),
            Self::Bearer(_) => f.write_str("Bearer(...)"),
            Self::Identity(_) => f.write_str("Identity(...)"),
        }
    }
}

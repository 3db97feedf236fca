//! Authenticates the ID tokens of an OpenID Connect provider (`Spec:` OpenID Connect Core 1.0, 3.1.3.7; Kubernetes
//! "Authenticating", OpenID Connect tokens).

mod claims;
pub(crate) mod config;
pub(crate) mod fetcher;
pub(crate) mod jwt;
pub(crate) mod keys;
#[cfg(test)]
mod tests;
mod validate;

use std::sync::Arc;

use jiff::Timestamp;

use self::config::JwtAuthenticator;
use self::jwt::Jwt;
use self::keys::KeySet;
use super::identity::User;
use crate::external::{cache, lookups};

/// One configured provider.
pub(crate) struct Issuer {
    pub config: JwtAuthenticator,
    pub algorithms: Vec<jwt::Algorithm>,
    pub keys: Arc<KeySet>,
}

/// The reason why a token is not accepted.
pub(crate) enum Refusal {
    /// No known key verifies the token, and the provider's current keys have not been fetched yet.
    KeysPending,
    Invalid(String),
}

impl Issuer {
    /// Verifies a token whose `iss` claim names this provider, and maps its claims to a user.
    pub(crate) fn authenticate(&self, jwt: &Jwt<'_>, now: Timestamp) -> Result<User, Refusal> {
        // These checks come first so that a token which can never be valid causes no request to the provider.
        let header = jwt.header(&self.algorithms).map_err(Refusal::Invalid)?;
        jwt.check_validity(&self.config.issuer.audiences, now)
            .map_err(Refusal::Invalid)?;
        let keys = self.keys.current();
        if !jwt.is_signed_by(&header, &keys.keys) {
            let lookup = cache::key(["keys", self.config.issuer.url.as_str()]);
            lookups::get(lookup, || Arc::clone(&self.keys).refresh()).ok_or(Refusal::KeysPending)?;
            return Err(Refusal::Invalid(match &keys.error {
                Some(why) => format!("cannot fetch the provider's keys: {why}"),
                None => "no key of the provider verifies the signature".to_owned(),
            }));
        }
        claims::user(&self.config, &jwt.claims).map_err(Refusal::Invalid)
    }
}

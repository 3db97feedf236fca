//! The protocol by which agents follow a rotation of the cluster's CA or service account key.
//!
//! The leader sets [`WANTED_ANNOTATION`] on every Node. That only prompts the agent: it reads the
//! [`PublicCredentials`] from a master, replaces its certificates and its pods' tokens, and then sets
//! [`APPLIED_ANNOTATION`]. The value of both annotations is a [`PublicCredentials::digest`].

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The path at which masters serve the [`PublicCredentials`], without authentication.
pub const PATH: &str = "/trierarch/v1/credentials";
/// The Node annotation that identifies the cluster's current credentials.
pub const WANTED_ANNOTATION: &str = trierarch_api::annotations::CREDENTIALS_WANTED;
/// The Node annotation that identifies the credentials that the agent and its pods use.
pub const APPLIED_ANNOTATION: &str = trierarch_api::annotations::CREDENTIALS_APPLIED;

/// The public part of the cluster's credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicCredentials {
    /// The trusted CA certificates. The first one signs new certificates.
    pub authorities_pem: String,
    /// The ID of the key that signs service account tokens.
    pub token_key_id: String,
}

impl PublicCredentials {
    /// Returns a short text that changes whenever a field changes.
    pub fn digest(&self) -> String {
        let digest = Sha256::digest(format!("{}\n{}", self.token_key_id, self.authorities_pem));
        hex::encode(&digest[..8])
    }
}

/// Returns whether `token` is a JWT whose header names another key than `key_id`. The signature is not verified.
pub fn is_signed_by_another_key(token: &str, key_id: &str) -> bool {
    let header = || serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(token.split_once('.')?.0).ok()?).ok();
    header().is_some_and(|header| header["kid"].as_str().is_some_and(|id| id != key_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_jwt_that_names_another_key_is_outdated() {
        let token = |header: &str| format!("{}.claims.signature", URL_SAFE_NO_PAD.encode(header));
        assert!(is_signed_by_another_key(&token(r#"{"kid":"old"}"#), "new"));
        for current in [&token(r#"{"kid":"new"}"#), &token("{}"), "abcdef.0123456789abcdef", ""] {
            assert!(!is_signed_by_another_key(current, "new"), "{current}");
        }
    }
}

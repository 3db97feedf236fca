//! Bootstrap tokens: `ID_MASK.SECRET`, kept as Secrets in `kube-system` (`Spec:` Kubernetes "Authenticating with
//! Bootstrap Tokens").

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use trierarch_api::Snapshot;
use trierarch_api::resources::SECRETS;

use crate::authenticate::identity::User;

const DEFAULT_GROUP: &str = "system:bootstrappers";

/// The two parts of a bootstrap token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parts {
    /// The public token ID.
    pub id: String,
    /// The secret part.
    pub secret: String,
}

/// Splits a bootstrap token. Returns `None` unless the parts are 6 and 16 characters of `a-z0-9`.
pub fn parts(token: &str) -> Option<Parts> {
    let (id, secret) = token.split_once('.')?;
    let is_valid_part = |text: &str, length: usize| {
        text.len() == length && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
    };
    (is_valid_part(id, 6) && is_valid_part(secret, 16)).then(|| Parts {
        id: id.to_owned(),
        secret: secret.to_owned(),
    })
}

/// Returns the user of a token if its Secret exists, matches, is enabled for authentication and has not expired.
///
/// # Errors
/// Returns the reason for the rejection, to be logged.
pub fn user(snapshot: &dyn Snapshot, token: &Parts, now: jiff::Timestamp) -> Result<User, String> {
    let name = format!("bootstrap-token-{}", token.id);
    let secret = snapshot
        .get(&SECRETS, "kube-system", &name)
        .ok_or("no such bootstrap token")?;
    if secret.deletion_timestamp.is_some() {
        return Err("the bootstrap token is being deleted".to_owned());
    }
    let value = secret.value();
    if value["type"] != "bootstrap.kubernetes.io/token" {
        return Err("the secret is not a bootstrap token".to_owned());
    }
    let field = |name: &str| field(&value, name);
    if !constant_time_eq(field("token-secret").as_bytes(), token.secret.as_bytes()) || field("token-id") != token.id {
        return Err("the bootstrap token's ID or secret is incorrect".to_owned());
    }
    let expiration = field("expiration");
    if !expiration.is_empty()
        && expiration
            .parse::<jiff::Timestamp>()
            .map_err(|_ignored| "the bootstrap token has an invalid expiration")?
            <= now
    {
        return Err("the bootstrap token has expired".to_owned());
    }
    if field("usage-bootstrap-authentication") != "true" {
        return Err("the bootstrap token is not enabled for authentication".to_owned());
    }
    let mut groups = vec![DEFAULT_GROUP.to_owned()];
    for group in field("auth-extra-groups").split(',').filter(|group| !group.is_empty()) {
        if !group.starts_with("system:bootstrappers:") {
            return Err(format!("the group {group:?} is not a bootstrap group"));
        }
        groups.push(group.to_owned());
    }
    Ok(User {
        name: format!("system:bootstrap:{}", token.id),
        groups,
        ..User::default()
    })
}

fn field(secret: &Value, name: &str) -> String {
    secret["data"][name]
        .as_str()
        .and_then(|text| STANDARD.decode(text).ok())
        // An expiry that is not text must be invalid. If it were absent, the token would never expire.
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .unwrap_or_default()
}

/// Compares in constant time, so that timing does not reveal where the inputs differ.
fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |acc, (x, y)| acc | (x ^ y)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_documented_form_is_a_bootstrap_token() {
        assert!(parts("abcdef.0123456789abcdef").is_some());
        for other in [
            "abcdef.0123456789abcde",
            "abcde.0123456789abcdef",
            "ABCDEF.0123456789abcdef",
            "a.b.c",
            "eyJ.eyJ.sig",
        ] {
            assert_eq!(parts(other), None, "{other}");
        }
    }

    #[test]
    fn an_expiry_that_is_not_text_is_not_absent() {
        let secret = serde_json::json!({"data": {"expiration": STANDARD.encode(b"\xff\xfe2")}});
        assert!(!field(&secret, "expiration").is_empty());
    }
}

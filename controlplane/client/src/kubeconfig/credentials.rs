//! Resolves a kubeconfig user's credentials in client-go's order: static credentials first, then an auth provider or
//! exec plugin.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::Value;

use super::resolve::load_pem;
use super::{AuthProvider, User};
use crate::client::TokenSource;
use crate::error::Error;
use crate::tls::ClientIdentity;

/// The credentials that a client presents to the server.
#[derive(Default)]
pub(super) struct Credentials {
    pub(super) identity: Option<Arc<ClientIdentity>>,
    pub(super) token: Option<TokenSource>,
    /// The `Authorization` header for basic authentication, used when there is no token.
    pub(super) basic: Option<String>,
}

impl User {
    /// Returns the user's credentials. `cluster` is the cluster information that may be passed to an exec plugin.
    pub(super) fn credentials(&self, cluster: Value) -> Result<Credentials, Error> {
        let password = self.password.as_deref().unwrap_or_default();
        let basic = self
            .username
            .as_ref()
            .map(|name| format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))));
        let configured = Credentials {
            identity: self.identity()?,
            token: self.token_source(),
            basic,
        };
        match (&configured, &self.auth_provider, &self.exec) {
            (
                Credentials {
                    token: Some(_),
                    basic: Some(_),
                    ..
                },
                ..,
            ) => Err(Error::Config(
                "username/password or bearer token may be set, but not both".to_owned(),
            )),
            (
                Credentials {
                    token: None,
                    basic: None,
                    identity: None,
                },
                _,
                Some(plugin),
            ) => plugin
                .credentials(cluster)
                .map_err(|error| Error::Config(format!("getting credentials: {error}"))),
            (
                Credentials {
                    token: None,
                    basic: None,
                    ..
                },
                Some(provider),
                _,
            ) => {
                let token = provider
                    .token(jiff::Timestamp::now().as_second())
                    .map_err(Error::Config)?;
                Ok(Credentials {
                    token: Some(Arc::new(move || Some(token.clone()))),
                    ..configured
                })
            }
            _ => Ok(configured),
        }
    }

    fn identity(&self) -> Result<Option<Arc<ClientIdentity>>, Error> {
        let certificate = load_pem(
            "client-certificate",
            self.client_certificate_data.as_deref(),
            self.client_certificate.as_deref(),
        )?;
        let key = load_pem(
            "client-key",
            self.client_key_data.as_deref(),
            self.client_key.as_deref(),
        )?;
        match (certificate, key) {
            (Some(certificate), Some(key)) => ClientIdentity::from_pem(&certificate, &key)
                .map(Some)
                .map_err(|e| Error::Config(e.to_string())),
            (None, None) => Ok(None),
            _ => Err(Error::Config(
                "client-certificate and client-key must be given together".to_owned(),
            )),
        }
    }

    /// Returns a source that reads the token file, and falls back to the inline token if the file is unreadable.
    fn token_source(&self) -> Option<TokenSource> {
        let (file, inline_token) = (
            self.token_file.clone(),
            self.token.clone().filter(|token| !token.is_empty()),
        );
        file.as_ref().or(inline_token.as_ref())?;
        let read_token_file = move || Some(std::fs::read_to_string(file.as_ref()?).ok()?.trim().to_owned());
        Some(Arc::new(move || read_token_file().or_else(|| inline_token.clone())))
    }
}

impl AuthProvider {
    /// Returns the ID token of `oidc`, the only auth provider that Kubernetes still supports. The token is not
    /// refreshed, because that would use up the refresh token in the user's file.
    fn token(&self, now_seconds: i64) -> Result<String, String> {
        if self.name != "oidc" {
            return Err(format!(
                "auth-provider {:?} is not supported: use its exec plug-in",
                self.name
            ));
        }
        let expires = |token: &str| {
            let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()?;
            claims["exp"].as_i64()
        };
        let valid_token = self
            .config
            .get("id-token")
            .filter(|token| expires(token).is_none_or(|expires| expires > now_seconds));
        let expired_message = "the id-token of auth-provider oidc is missing or has expired: refresh it with upstream kubectl, or use an exec plug-in";
        valid_token.cloned().ok_or_else(|| expired_message.to_owned())
    }
}

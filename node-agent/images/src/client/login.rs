//! Verifies credentials with a registry before they are saved.

use std::sync::Arc;

use crate::auth::Auth;
use crate::error::chain;
use crate::fetch::Purpose;
use crate::reference::Reference;
use crate::registries::settings::Registries;
use crate::remote::{Failure, RegistryOptions, classify, endpoints};

/// An error from [`check_login_with`].
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    #[error("{0:?} is not a valid registry: specify a host, such as docker.io or registry.example.org:5000")]
    Host(String),
    #[error("{0} rejected the user name and password")]
    Denied(String),
    #[error("cannot verify the credentials with {host}: {reason}")]
    Ask { host: String, reason: String },
}

/// Checks that a registry accepts the credentials (`Spec:` distribution-spec, "Determining Support").
///
/// The scheme and the TLS settings come from `registries`.
///
/// # Errors
/// Returns a [`LoginError`] if the host is invalid, the registry rejects the credentials, or the request fails.
pub async fn check_login_with(host: &str, auth: Auth, registries: Arc<Registries>) -> Result<(), LoginError> {
    // Tokens are issued per repository. The repository need not exist.
    let name = Reference::parse(&format!("{host}/library/login"))
        .ok()
        .filter(|name| name.host() == host);
    let name = name.ok_or_else(|| LoginError::Host(host.to_owned()))?;
    let mut options = RegistryOptions::default();
    options.keychain.add(host, auth.clone());
    options.keychain.use_registries(registries);
    let mut reason = String::new();
    // Like a push, a login skips the mirrors.
    for endpoint in endpoints(&name, &options, Purpose::Push)
        .iter()
        .filter(|endpoint| endpoint.auth == auth)
    {
        reason = match endpoint.connect(&name, Purpose::Pull).await {
            Err(error) => chain(&error),
            Ok(remote) => match remote.probe().await {
                Ok(()) => return Ok(()),
                Err(error) if classify(&error) == Failure::Denied => return Err(LoginError::Denied(host.to_owned())),
                Err(error) => chain(&error),
            },
        };
    }
    Err(LoginError::Ask {
        host: host.to_owned(),
        reason,
    })
}

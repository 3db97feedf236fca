//! Authentication: identifies the caller by front proxy headers, client certificate or bearer token, or as anonymous,
//! and then applies impersonation.

pub mod agent;
pub mod bootstrap;
pub(crate) mod configuration;
mod es256;
pub(crate) mod external;
pub mod identity;
pub(crate) mod oidc;
pub(crate) mod revocation;
pub mod token;
pub(crate) mod webhook;
pub mod x509;

use trierarch_api::{ApiError, Reason};

use crate::apiserver::ApiServer;
pub use crate::authenticate::identity::Peer;
use crate::authenticate::identity::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED, User};
use crate::message::request_info::{RequestInfo, percent};

/// The headers of a request, by lower-case name, in order.
pub trait Headers {
    /// Returns the first value of a header.
    fn get(&self, name: &str) -> Option<&str>;
    /// Returns all values of a header.
    fn all(&self, name: &str) -> Vec<&str>;
    /// Returns the name and value of every header whose name starts with `prefix`.
    fn prefixed(&self, prefix: &str) -> Vec<(&str, &str)>;
}

/// Headers as a list of name and value pairs.
impl Headers for Vec<(String, String)> {
    fn get(&self, name: &str) -> Option<&str> {
        self.iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    fn all(&self, name: &str) -> Vec<&str> {
        self.iter()
            .filter(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
            .collect()
    }

    fn prefixed(&self, prefix: &str) -> Vec<(&str, &str)> {
        self.iter()
            .filter(|(key, _)| key.starts_with(prefix))
            .map(|(key, value)| (key.as_str(), value.as_str()))
            .collect()
    }
}

/// Returns upstream's 401 error.
pub fn unauthorized() -> ApiError {
    ApiError::new(Reason::Unauthorized, "Unauthorized")
}

/// Returns the user of a request, after impersonation. Call it inside [`ApiServer::with_external`].
///
/// # Errors
/// Returns 401 for invalid credentials and 403 for an impersonation that is not allowed.
pub fn authenticate(server: &ApiServer, peer: &Peer, headers: &dyn Headers) -> Result<User, ApiError> {
    let user = real_user(server, peer, headers)?;
    impersonate(server, user, headers)
}

/// Returns the user of a request, before impersonation.
pub(crate) fn real_user(server: &ApiServer, peer: &Peer, headers: &dyn Headers) -> Result<User, ApiError> {
    if peer.front_proxy.is_some()
        && let Some(name) = headers.get("x-remote-user").filter(|name| !name.is_empty())
    {
        let mut user = User {
            name: name.to_owned(),
            ..User::default()
        };
        user.uid = headers.get("x-remote-uid").unwrap_or_default().to_owned();
        user.groups = headers.all("x-remote-group").into_iter().map(str::to_owned).collect();
        add_extra_from_headers(&mut user, headers, "x-remote-extra-");
        return Ok(user.authenticated());
    }
    if let Some(user) = &peer.user {
        return Ok(user.clone().authenticated());
    }
    match bearer(headers) {
        Some(token) => server.authenticate_token(token).map(|found| found.user),
        // A client whose certificate was rejected did not intend to be anonymous.
        None if peer.refused => Err(unauthorized()),
        // With `AlwaysAllow`, kube-apiserver does not treat a client with unusable credentials as anonymous.
        None if server.always_allows() && headers.get("authorization").is_some() => Err(unauthorized()),
        None => Ok(User::anonymous()),
    }
}

/// Returns the bearer token from the `Authorization` header.
fn bearer(headers: &dyn Headers) -> Option<&str> {
    let header = headers.get("authorization")?;
    let (scheme, token) = header.split_once(' ')?;
    (scheme.eq_ignore_ascii_case("bearer") && !token.trim().is_empty()).then(|| token.trim())
}

fn add_extra_from_headers(user: &mut User, headers: &dyn Headers, prefix: &str) {
    for (name, value) in headers.prefixed(prefix) {
        let key = percent::decode(&name[prefix.len()..]);
        user.extra.entry(key).or_default().push(value.to_owned());
    }
}

/// The user and the audiences of a valid token.
#[derive(Clone, Debug)]
pub struct TokenUser {
    pub user: User,
    /// The requested audiences for which the token is valid.
    pub audiences: Vec<String>,
}

impl ApiServer {
    /// Like [`impersonate`], but waits for the authorization webhooks if there are any.
    pub(crate) async fn impersonated(&self, user: User, headers: &(dyn Headers + Sync)) -> Result<User, ApiError> {
        if self.settings.external.is_none() {
            return impersonate(self, user, headers);
        }
        self.with_external(|| impersonate(self, user.clone(), headers)).await
    }

    /// Authenticates a bearer token against the audiences of this API server.
    ///
    /// # Errors
    /// Returns 401 if the token is not valid.
    pub fn authenticate_token(&self, token: &str) -> Result<TokenUser, ApiError> {
        self.authenticate_token_for(token, &self.settings.service_account.audiences)
    }

    /// Authenticates a bearer token that must be valid for at least one of `audiences`.
    ///
    /// # Errors
    /// Returns 401 if the token is not valid.
    pub fn authenticate_token_for(&self, token: &str, audiences: &[String]) -> Result<TokenUser, ApiError> {
        if let Some(user) = self.user_of_static_token(token) {
            let audiences = external::common_audiences(audiences, &self.settings.service_account.audiences);
            return Ok(TokenUser {
                user: user.authenticated(),
                audiences: audiences.map_err(|why| reject_token(&why))?,
            });
        }
        let snapshot = self.snapshot();
        let now = crate::clock::now();
        if let Some(secret) = bootstrap::parts(token) {
            return bootstrap::user(&snapshot, &secret, now)
                .map(|user| TokenUser {
                    user: user.authenticated(),
                    audiences: audiences.to_vec(),
                })
                .map_err(|why| reject_token(&why));
        }
        if let Some(outcome) = external::authenticate(self, token, audiences) {
            return outcome.map_err(|why| reject_token(&why));
        }
        let (user, audiences) = self
            .tokens
            .verify(&snapshot, token, audiences, now)
            .map_err(|why| reject_token(&why))?;
        Ok(TokenUser {
            user: user.authenticated(),
            audiences,
        })
    }
}

fn reject_token(why: &str) -> ApiError {
    tracing::debug!(error = why, "Refused a bearer token");
    ApiError {
        detail: why.to_owned(),
        ..unauthorized()
    }
}

/// Applies the `Impersonate-*` headers if the caller is authorized to impersonate.
pub(crate) fn impersonate(server: &ApiServer, user: User, headers: &dyn Headers) -> Result<User, ApiError> {
    let groups = headers.all("impersonate-group");
    let extras = headers.prefixed("impersonate-extra-");
    let uid = headers.get("impersonate-uid").unwrap_or_default();
    let Some(name) = headers.get("impersonate-user").filter(|name| !name.is_empty()) else {
        if !groups.is_empty() || !extras.is_empty() || !uid.is_empty() {
            let list = groups
                .iter()
                .map(|group| format!("{group:?}"))
                .collect::<Vec<_>>()
                .join(", ");
            let requested = format!(
                "&user.DefaultInfo{{Name:\"\", UID:{uid:?}, Groups:[]string{{{list}}}, Extra:map[string][]string(nil)}}"
            );
            return Err(ApiError::bad_request(format!(
                "requested {requested} without impersonating a user name"
            )));
        }
        return Ok(user);
    };
    let mut target = User {
        name: name.to_owned(),
        uid: uid.to_owned(),
        ..User::default()
    };
    let mut checks = Vec::new();
    let attributes = |group: &str, resource: &str, subresource: &str, namespace: &str, name: &str| RequestInfo {
        is_resource: true,
        verb: "impersonate".to_owned(),
        group: group.to_owned(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: subresource.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        ..RequestInfo::default()
    };
    if let Some((namespace, account)) = target.service_account() {
        checks.push(attributes("", "serviceaccounts", "", namespace, account));
        if groups.is_empty() {
            target.groups = token::service_account_groups(namespace);
        }
    } else {
        checks.push(attributes("", "users", "", "", name));
    }
    for group in groups {
        checks.push(attributes("", "groups", "", "", group));
        target.groups.push(group.to_owned());
    }
    if !uid.is_empty() {
        checks.push(attributes("authentication.k8s.io", "uids", "", "", uid));
    }
    add_extra_from_headers(&mut target, headers, "impersonate-extra-");
    for (key, values) in &target.extra {
        for value in values {
            checks.push(attributes("authentication.k8s.io", "userextras", key, "", value));
        }
    }
    let snapshot = server.snapshot();
    for info in &checks {
        server.verdict(&snapshot, &user, info).into_result(&user, info)?;
    }
    if target.name == ANONYMOUS {
        if !target.in_group(UNAUTHENTICATED) {
            target.groups.push(UNAUTHENTICATED.to_owned());
        }
    } else if !target.in_group(AUTHENTICATED) {
        target = target.authenticated();
    }
    Ok(target)
}

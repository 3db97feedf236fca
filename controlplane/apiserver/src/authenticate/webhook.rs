//! Authenticates bearer tokens by sending a TokenReview to a webhook (`Spec:` Kubernetes "Authenticating", webhook token
//! authentication).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;

use super::TokenUser;
use super::identity::User;
use crate::clock;
use crate::external::cache::{self, Cache, Key};
use crate::external::lookups::{self, Overloaded};
use crate::external::reviewer::{Caller, Reviewer};
use crate::external::{ConfigError, ReadText, TokenWebhookOptions};

const TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPTED_BYTES_MAX: usize = 8 << 20;
const REJECTED_BYTES_MAX: usize = 1 << 20;
/// The maximum length of the webhook's explanation that is kept.
const ERROR_BYTES_MAX: usize = 512;

type Outcome = Result<TokenUser, String>;

pub(crate) struct TokenWebhook {
    reviewer: Reviewer,
    cache_ttl: Duration,
    accepted: Mutex<Cache<TokenUser>>,
    /// A separate cache, so that random tokens do not evict valid ones.
    rejected: Mutex<Cache<String>>,
}

/// The status of a TokenReview. Webhooks write empty values as `null`.
#[derive(Default, Deserialize)]
struct Status {
    authenticated: Option<bool>,
    user: Option<UserInfo>,
    audiences: Option<Vec<String>>,
    error: Option<String>,
}

#[derive(Default, Deserialize)]
struct UserInfo {
    username: Option<String>,
    uid: Option<String>,
    groups: Option<Vec<String>>,
    extra: Option<BTreeMap<String, Option<Vec<String>>>>,
}

impl TokenWebhook {
    pub(crate) fn new(options: &TokenWebhookOptions, read: ReadText) -> Result<Self, ConfigError> {
        let review = ("authentication.k8s.io", options.version, "TokenReview");
        Ok(Self {
            reviewer: Reviewer::new(&options.config_file, read, review, TIMEOUT)?,
            cache_ttl: options.cache_ttl,
            accepted: Mutex::new(Cache::new(ACCEPTED_BYTES_MAX)),
            rejected: Mutex::new(Cache::new(REJECTED_BYTES_MAX)),
        })
    }

    /// Authenticates a token that must be valid for one of `wanted`. `own` are the audiences of the API server.
    pub(super) fn authenticate(self: &Arc<Self>, token: &str, wanted: &[String], own: &[String]) -> Outcome {
        let key = cache::key(["token", token].into_iter().chain(wanted.iter().map(String::as_str)));
        let call = || Arc::clone(self).call(key, token.to_owned(), wanted.to_vec(), own.to_vec());
        self.cached(&key)
            .or_else(|| lookups::get(key, call))
            .unwrap_or_else(|| Err("the token has not been reviewed".to_owned()))
    }

    fn cached(&self, key: &Key) -> Option<Outcome> {
        let now = clock::monotonic();
        let accepted = self.accepted.lock().get(key, now).cloned();
        accepted
            .map(Ok)
            .or_else(|| self.rejected.lock().get(key, now).cloned().map(Err))
    }

    async fn call(
        self: Arc<Self>,
        key: Key,
        token: String,
        wanted: Vec<String>,
        own: Vec<String>,
    ) -> Result<Outcome, Overloaded> {
        let is_known = self.accepted.lock().contains(&key);
        let _slot = self.reviewer.acquire(Caller { id: key, is_known }).await?;
        // Another request with this token may have finished meanwhile.
        if let Some(outcome) = self.cached(&key) {
            return Ok(outcome);
        }
        let Some(status) = self.reviewer.review(json!({"token": token, "audiences": wanted})).await else {
            return Ok(Err("the call failed".to_owned()));
        };
        let outcome = interpret(status, &wanted, &own);
        let expires_at = cache::expiry(clock::monotonic(), self.cache_ttl);
        match &outcome {
            Ok(found) => {
                self.accepted
                    .lock()
                    .insert_weighted(key, found.clone(), cache::weight(size_bytes(found)), expires_at)
            }
            Err(why) => {
                self.accepted.lock().remove(&key);
                self.rejected
                    .lock()
                    .insert_weighted(key, why.clone(), cache::weight(why.len()), expires_at);
            }
        }
        Ok(outcome)
    }
}

fn interpret(status: Status, wanted: &[String], own: &[String]) -> Outcome {
    if status.authenticated != Some(true) {
        let why = status.error.filter(|why| !why.is_empty());
        let why = why.as_deref().unwrap_or("the token was rejected");
        return Err(why[..why.floor_char_boundary(ERROR_BYTES_MAX)].to_owned());
    }
    // A webhook that does not know about audiences vouches for the API server's.
    let granted = status.audiences.as_deref().filter(|granted| !granted.is_empty());
    let audiences = super::external::common_audiences(wanted, granted.unwrap_or(own))?;
    let info = status.user.unwrap_or_default();
    let extra = info.extra.into_iter().flatten();
    let user = User {
        name: info.username.unwrap_or_default(),
        uid: info.uid.unwrap_or_default(),
        groups: info.groups.unwrap_or_default(),
        extra: extra.map(|(key, values)| (key, values.unwrap_or_default())).collect(),
    };
    if user.name.is_empty() {
        return Err("the response has no user name".to_owned());
    }
    Ok(TokenUser {
        user: user.authenticated(),
        audiences,
    })
}

fn size_bytes(TokenUser { user, audiences }: &TokenUser) -> usize {
    let extra = user.extra.iter().flat_map(|(key, values)| values.iter().chain([key]));
    let texts = [&user.name, &user.uid].into_iter().chain(&user.groups).chain(audiences);
    texts.chain(extra).map(|text| text.len() + size_of::<String>()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_must_name_a_user_and_a_wanted_audience() {
        let user = json!({"username": "jane", "groups": null, "extra": {"scopes": null}});
        for (status, wanted, is_accepted) in [
            (json!({"authenticated": true, "user": user}), "api", true),
            (json!({"authenticated": true, "user": user}), "vault", false),
            (
                json!({"authenticated": true, "user": user, "audiences": ["vault"]}),
                "vault",
                true,
            ),
            (
                json!({"authenticated": true, "user": user, "audiences": ["vault"]}),
                "api",
                false,
            ),
            (json!({"authenticated": true}), "api", false),
            (json!({"user": user}), "api", false),
        ] {
            let parsed = serde_json::from_value(status.clone()).expect("a status");
            let outcome = interpret(parsed, &[wanted.to_owned()], &["api".to_owned()]);
            assert_eq!(outcome.is_ok(), is_accepted, "{status} for {wanted}");
        }
    }
}

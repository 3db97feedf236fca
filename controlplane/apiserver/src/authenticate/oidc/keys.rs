//! Fetches the signing keys of a provider (`Spec:` OpenID Connect Discovery 1.0, 4; RFC 7517).

use std::sync::Arc;
use std::time::{Duration, Instant};

use jsonwebtoken::DecodingKey;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{Notify, Semaphore, watch};

use super::config::IssuerConfig;
use crate::clock;
use crate::external::http;
use crate::external::lookups::Overloaded;

/// The minimum pause between two fetches, however many tokens with unknown keys arrive.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The interval between fetches that no token asks for. It limits how long a key that was withdrawn stays valid.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of requests that wait for a fetch.
const WAITING_MAX: usize = 256;
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// The maximum number of keys. A token without a key ID is checked against each of them.
const KEYS_MAX: usize = 100;

#[derive(Clone)]
pub(crate) struct PublicKey {
    pub id: Option<String>,
    pub key: DecodingKey,
}

/// The result of the latest fetch.
#[derive(Default)]
pub(super) struct Fetched {
    /// The keys from the latest fetch that succeeded.
    pub keys: Vec<PublicKey>,
    pub error: Option<String>,
    started_at: Option<Instant>,
}

/// The keys of one provider.
pub(crate) struct KeySet {
    issuer: IssuerConfig,
    discovery_url: reqwest::Url,
    client: reqwest::Client,
    fetched: watch::Sender<Arc<Fetched>>,
    wanted: Notify,
    waiting: Semaphore,
}

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct Jwks {
    keys: Vec<Value>,
}

impl KeySet {
    /// Creates an empty set. Fails if the provider's CA certificates are invalid.
    pub(crate) fn new(issuer: &IssuerConfig) -> Result<Self, String> {
        let discovery_url = match issuer.discovery_url.as_str() {
            "" => format!("{}/.well-known/openid-configuration", issuer.url.trim_end_matches('/')),
            url => url.to_owned(),
        };
        let discovery_url = reqwest::Url::parse(&discovery_url).map_err(|error| error.to_string())?;
        // These requests carry no credentials, so they follow redirects as in Kubernetes.
        let client = http::client(&discovery_url, &issuer.certificate_authority, None)?
            .redirect(reqwest::redirect::Policy::default())
            .https_only(true);
        Ok(Self {
            issuer: issuer.clone(),
            discovery_url,
            client: client.build().map_err(|error| http::error_chain(&error))?,
            fetched: watch::Sender::default(),
            wanted: Notify::new(),
            waiting: Semaphore::new(WAITING_MAX),
        })
    }

    /// Returns whether `issuer` has the same source of keys.
    pub(crate) fn serves(&self, issuer: &IssuerConfig) -> bool {
        let own = &self.issuer;
        (&own.url, &own.discovery_url, &own.certificate_authority)
            == (&issuer.url, &issuer.discovery_url, &issuer.certificate_authority)
    }

    pub(super) fn current(&self) -> Arc<Fetched> {
        Arc::clone(&self.fetched.borrow())
    }

    /// Waits for the end of a fetch that starts after this call. Waiting, instead of refusing the token during the pause,
    /// means that a token with a new key is valid on its first use.
    pub(super) async fn refresh(self: Arc<Self>) -> Result<(), Overloaded> {
        let _permit = self.waiting.try_acquire().map_err(|_full| Overloaded)?;
        let asked_at = clock::monotonic();
        let mut fetched = self.fetched.subscribe();
        self.wanted.notify_one();
        let finished = fetched.wait_for(|fetched| fetched.started_at >= Some(asked_at));
        // After a timeout, the token is checked against the keys that are known.
        drop(tokio::time::timeout(FETCH_TIMEOUT + PAUSE_MIN, finished).await);
        Ok(())
    }

    /// Fetches the keys and publishes the result. Returns the URL of the keys if the fetch has succeeded.
    pub(super) async fn update(&self, mut jwks_url: Option<String>) -> Option<String> {
        let issuer = self.issuer.url.as_str();
        let started_at = Some(clock::monotonic());
        let outcome = tokio::time::timeout(FETCH_TIMEOUT, Box::pin(self.fetch(&mut jwks_url))).await;
        let previous = Arc::clone(&self.fetched.borrow());
        let (keys, error) = match outcome.unwrap_or_else(|_elapsed| Err("the request timed out".to_owned())) {
            Ok(keys) => (keys, None),
            Err(why) => (previous.keys.clone(), Some(why)),
        };

        let ids = |keys: &[PublicKey]| keys.iter().map(|key| key.id.clone()).collect::<Vec<_>>();
        match &error {
            Some(why) if error != previous.error => {
                tracing::warn!(issuer, error = why, "Could not fetch the keys of an identity provider");
            }
            None if previous.error.is_some() || ids(&keys) != ids(&previous.keys) => {
                tracing::info!(issuer, keys = keys.len(), "Fetched the keys of an identity provider");
            }
            _ => {}
        }

        self.fetched.send_replace(Arc::new(Fetched {
            keys,
            error,
            started_at,
        }));
        jwks_url
    }

    /// Waits until the next fetch is due. Returns whether a token has asked for it.
    pub(super) async fn next_fetch(&self) -> bool {
        let interval = if self.current().error.is_some() {
            RETRY_INTERVAL
        } else {
            REFRESH_INTERVAL
        };
        tokio::time::sleep(PAUSE_MIN).await;
        tokio::time::timeout(interval, self.wanted.notified()).await.is_ok()
    }

    /// Fetches the keys. Discovery is skipped if `jwks_url` is known, and a failure clears it.
    async fn fetch(&self, jwks_url: &mut Option<String>) -> Result<Vec<PublicKey>, String> {
        let url = match jwks_url.take() {
            Some(url) => url,
            None => {
                let discovery: Discovery = self.get(self.discovery_url.as_str()).await?;
                if discovery.issuer != self.issuer.url {
                    return Err(format!(
                        "the discovery document names the issuer {:?}",
                        discovery.issuer
                    ));
                }
                discovery.jwks_uri
            }
        };
        let jwks: Jwks = self.get(&url).await?;
        *jwks_url = Some(url);
        Ok(jwks.keys.iter().filter_map(public_key).take(KEYS_MAX).collect())
    }

    async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, String> {
        let response = http::fetch_json(self.client.get(url), DOCUMENT_BYTES_MAX).await;
        response.map_err(|failure| format!("GET {url:?}: {}", failure.why))
    }
}

/// Parses an RSA or elliptic curve key for signatures. Providers also publish other keys, which are skipped.
pub(super) fn public_key(jwk: &Value) -> Option<PublicKey> {
    let text = |name: &str| jwk[name].as_str();
    let number = |name: &str| Some(text(name)?.trim_end_matches('='));
    let key = match (text("kty")?, text("use").unwrap_or_default()) {
        ("RSA", "sig" | "") => DecodingKey::from_rsa_components(number("n")?, number("e")?),
        ("EC", "sig" | "") => DecodingKey::from_ec_components(number("x")?, number("y")?),
        _ => return None,
    };
    Some(PublicKey {
        id: text("kid").map(str::to_owned),
        key: key.ok()?,
    })
}

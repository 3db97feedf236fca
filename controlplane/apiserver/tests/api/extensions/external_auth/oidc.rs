//! ID tokens: verification, key rotation, outages of the provider, and reloading of the configuration.

use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::join_all;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use trierarch_apiserver::clock;
use trierarch_apiserver::external::{ExternalOptions, OidcOptions};

use super::mock::Mock;
use super::{API_AUDIENCE, Cluster, EXTRA_ROUTE, TIMEOUT};
use crate::support::client::Who;

struct Key {
    id: &'static str,
    pair: EcdsaKeyPair,
}

impl Key {
    fn new(id: &'static str) -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).expect("a key");
        Self { id, pair }
    }

    fn jwk(&self) -> Value {
        let (x, y) = self.pair.public_key().as_ref()[1..].split_at(32);
        json!({"kty": "EC", "crv": "P-256", "kid": self.id, "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y)})
    }

    fn sign(&self, claims: &Value) -> String {
        self.sign_with(&json!({"alg": "ES256", "kid": self.id}), claims)
    }

    fn sign_with(&self, header: &Value, claims: &Value) -> String {
        token(header, claims, |message| {
            let signature = self.pair.sign(&SystemRandom::new(), message).expect("signed");
            signature.as_ref().to_vec()
        })
    }
}

fn token(header: &Value, claims: &Value, sign: impl FnOnce(&[u8]) -> Vec<u8>) -> String {
    let message = [header, claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(sign(message.as_bytes())))
}

struct Provider {
    mock: Mock,
    /// The published key. The provider is down while there is none.
    key: Arc<Mutex<Option<Value>>>,
}

impl Provider {
    async fn start(key: Option<&Key>) -> Self {
        let key = Arc::new(Mutex::new(key.map(Key::jwk)));
        let published = Arc::clone(&key);
        let mock = Mock::start(move |url, request| {
            let key = published.lock().clone()?;
            match request.path.as_str() {
                "/.well-known/openid-configuration" => Some(json!({"issuer": url, "jwks_uri": format!("{url}/keys")})),
                "/discovery" => Some(json!({"issuer": "https://id.test", "jwks_uri": format!("{url}/keys")})),
                "/keys" => Some(json!({"keys": [{"kty": "unknown"}, key]})),
                _ => None,
            }
        });
        Self { mock: mock.await, key }
    }

    fn claims(&self, changes: &Value) -> Value {
        let mut claims = json!({
            "iss": self.mock.url, "aud": "cluster", "exp": clock::now().as_second() + 3600,
            "email": "jane@example.com", "email_verified": true, "groups": ["dev"],
        });
        trierarch_api::merge::json::merge(&mut claims, changes);
        claims
    }

    fn entry(&self, prefix: &str) -> Value {
        json!({
            "issuer": {"url": self.mock.url, "audiences": ["cluster"], "certificateAuthority": self.mock.certificate_pem},
            "claimMappings": {"username": {"claim": "email", "prefix": prefix}, "groups": {"claim": "groups", "prefix": prefix}},
        })
    }
}

fn configure(dir: &Path, jwt: &[Value], anonymous: &Value) -> ExternalOptions {
    let config = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
        "jwt": jwt, "anonymous": anonymous,
    });
    let path = dir.join("authentication.yaml");
    std::fs::write(&path, serde_yaml::to_string(&config).expect("YAML")).expect("written");
    ExternalOptions {
        authentication_config: Some(path),
        ..ExternalOptions::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_valid_tokens_of_a_configured_issuer_are_accepted() {
    let (dir, key, other_key) = (tempfile::tempdir().expect("a directory"), Key::new("a"), Key::new("a"));
    let (provider, other) = (
        Provider::start(Some(&key)).await,
        Provider::start(Some(&other_key)).await,
    );
    let mut renamed = other.entry("other:");
    renamed["issuer"]["url"] = json!("https://id.test");
    renamed["issuer"]["discoveryURL"] = json!(format!("{}/discovery", other.mock.url));
    let mut misnamed = renamed.clone();
    misnamed["issuer"]["url"] = json!("https://misnamed.test");
    let mut untrusted = other.entry("untrusted:");
    untrusted["issuer"]["certificateAuthority"] = json!(provider.mock.certificate_pem);
    let entries = [provider.entry("sso:"), renamed, misnamed, untrusted];
    let owned = Cluster::start(&dir, &configure(dir.path(), &entries, &Value::Null)).await;
    let cluster = &owned;
    let signed = |changes: Value| key.sign(&provider.claims(&changes));
    let signed_by_other = |issuer: &str| other_key.sign(&provider.claims(&json!({ "iss": issuer })));

    let valid = signed(json!({"aud": ["mail", "cluster"]}));
    let jane = json!({"username": "sso:jane@example.com", "groups": ["sso:dev", "system:authenticated"]});
    assert_eq!(cluster.who_is(&valid).await, Ok(jane.clone()));
    let user = cluster.who_is(&signed_by_other("https://id.test")).await;
    assert_eq!(user.expect("accepted")["username"], "other:jane@example.com");
    assert_eq!(
        cluster.review_token(&valid, &[]).await,
        json!({"authenticated": true, "user": jane, "audiences": [API_AUDIENCE]})
    );
    assert_ne!(cluster.review_token(&valid, &["cluster"]).await["authenticated"], true);

    let pods = "/api/v1/namespaces/default/pods";
    assert_eq!(cluster.with_token(&valid, pods, &Value::Null).await.0, 403);
    assert_eq!(cluster.with_token(&valid, EXTRA_ROUTE, &Value::Null).await.0, 403);
    let binding = json!({
        "metadata": {"name": "dev"}, "subjects": [{"kind": "Group", "name": "sso:dev"}],
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
    });
    cluster
        .create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding)
        .await;
    assert_eq!(cluster.with_token(&valid, pods, &Value::Null).await.0, 200);
    assert_eq!(cluster.with_token(&valid, EXTRA_ROUTE, &Value::Null).await.0, 200);

    let (claims, now) = (provider.claims(&json!({})), clock::now().as_second());
    let public_key_as_secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, key.pair.public_key().as_ref());
    let hmac = |message: &[u8]| ring::hmac::sign(&public_key_as_secret, message).as_ref().to_vec();
    let invalid = [
        (
            token(&json!({"alg": "none"}), &claims, |_| Vec::new()),
            "unsupported algorithm",
        ),
        (
            token(&json!({"alg": "HS256", "kid": "a"}), &claims, hmac),
            "HS256 is not one of",
        ),
        (
            key.sign_with(&json!({"alg": "RS256", "kid": "a"}), &claims),
            "no key of the provider",
        ),
        (
            key.sign_with(&json!({"alg": "ES256", "crit": ["x"]}), &claims),
            "critical extensions",
        ),
        (
            other_key.sign_with(&json!({"alg": "ES256", "jwk": other_key.jwk()}), &claims),
            "no key of the provider",
        ),
        (signed_by_other(&provider.mock.url), "no key of the provider"),
        (signed_by_other("https://misnamed.test"), "names the issuer"),
        (signed_by_other(&other.mock.url), "invalid peer certificate"),
        (
            signed(json!({"iss": format!("{}/", provider.mock.url)})),
            "invalid bearer token",
        ),
        (signed(json!({"aud": "mail"})), "audience"),
        (signed(json!({"aud": null})), "audience"),
        (signed(json!({"exp": now - 1})), "expired"),
        (signed(json!({"exp": null})), "no expiration time"),
        (signed(json!({"nbf": now + 1800})), "not valid yet"),
        (signed(json!({"email_verified": false})), "not verified"),
    ];
    let checks = invalid.iter().map(|(token, expected)| async move {
        let (review, (code, refusal)) = tokio::join!(
            Box::pin(cluster.review_token(token, &[])),
            Box::pin(cluster.with_token(token, pods, &Value::Null))
        );
        assert_eq!((code, &refusal["message"]), (401, &json!("Unauthorized")), "{expected}");
        assert!(review["error"].to_string().contains(expected), "{expected}: {review}");
    });
    join_all(checks).await;
    owned.server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_follow_the_provider_through_outages_and_rotation() {
    let (dir, old, new) = (
        tempfile::tempdir().expect("a directory"),
        Key::new("old"),
        Key::new("new"),
    );
    let provider = Provider::start(None).await;
    let ca_file = dir.path().join("ca.pem");
    std::fs::write(&ca_file, &provider.mock.certificate_pem).expect("written");
    let oidc = OidcOptions {
        issuer_url: provider.mock.url.clone(),
        client_id: "cluster".to_owned(),
        ca_file: Some(ca_file),
        username_claim: "email".to_owned(),
        signing_algorithms: vec!["ES256".to_owned()],
        ..OidcOptions::default()
    };
    let options = ExternalOptions {
        oidc: Some(oidc),
        ..ExternalOptions::default()
    };
    let cluster = Cluster::start(&dir, &options).await;
    let [old_token, new_token] = [&old, &new].map(|key| key.sign(&provider.claims(&json!({}))));
    assert_eq!(cluster.who_is(&old_token).await, Err(401), "down from the start");

    *provider.key.lock() = Some(old.jwk());
    assert_eq!(
        cluster.who_is(&old_token).await.expect("accepted")["username"],
        "jane@example.com"
    );

    *provider.key.lock() = None;
    assert_eq!(cluster.who_is(&new_token).await, Err(401));
    assert!(
        cluster.who_is(&old_token).await.is_ok(),
        "an outage keeps the known keys"
    );

    *provider.key.lock() = Some(new.jwk());
    assert!(
        cluster.who_is(&new_token).await.is_ok(),
        "a new key works on its first use"
    );

    let (started_at, count_before) = (clock::monotonic(), provider.mock.request_count());
    let outcomes = join_all((0..30).map(|_| cluster.who_is(&old_token))).await;
    assert!(outcomes.iter().all(|outcome| *outcome == Err(401)), "{outcomes:?}");
    let fetches = (provider.mock.request_count() - count_before) as u64;
    assert!(fetches <= started_at.elapsed().as_secs() + 1, "{fetches} fetches");
    cluster.server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_file_is_applied_and_an_unusable_one_is_not() {
    let (dir, key) = (tempfile::tempdir().expect("a directory"), Key::new("a"));
    let provider = Provider::start(Some(&key)).await;
    let options = configure(dir.path(), &[provider.entry("one:")], &Value::Null);
    let cluster = Cluster::start(&dir, &options).await;
    let token = key.sign(&provider.claims(&json!({})));
    let name = async || cluster.who_is(&token).await.map(|mut user| user["username"].take());
    let anonymous = async |path: &str| cluster.send(Who::Anonymous, &[], path, &Value::Null).await.0;
    assert_eq!(name().await, Ok(json!("one:jane@example.com")));
    assert_eq!([anonymous("/version").await, anonymous(EXTRA_ROUTE).await], [200, 403]);

    // The keys are carried over, so the provider is not needed.
    *provider.key.lock() = None;
    let only_livez = json!({"enabled": true, "conditions": [{"path": "/livez"}]});
    configure(dir.path(), &[provider.entry("two:")], &only_livez);
    let reloaded_by_itself = async {
        let mut ticks = tokio::time::interval(std::time::Duration::from_millis(100));
        while anonymous("/version").await != 401 {
            ticks.tick().await;
        }
    };
    tokio::time::timeout(TIMEOUT, Box::pin(reloaded_by_itself))
        .await
        .expect("reloaded");
    assert_eq!([anonymous("/livez").await, anonymous(EXTRA_ROUTE).await], [200, 401]);
    assert_eq!(name().await, Ok(json!("two:jane@example.com")));

    let path = options.authentication_config.expect("a path");
    std::fs::write(&path, "").expect("written");
    cluster.external.reload().await;
    std::fs::remove_file(&path).expect("removed");
    cluster.external.reload().await;
    assert_eq!(name().await, Ok(json!("two:jane@example.com")));
    assert_eq!(anonymous("/version").await, 401);

    configure(dir.path(), &[], &json!({"enabled": false}));
    assert!(cluster.external.reload().await.is_empty());
    assert_eq!((name().await, anonymous("/livez").await), (Err(401), 401));
    assert_eq!(cluster.send(Who::Admin, &[], "/livez", &Value::Null).await.0, 200);
    cluster.server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_outlive_a_crash_of_the_fetcher() {
    let dir = tempfile::tempdir().expect("a directory");
    let key = Key::new("a");
    let provider = Provider::start(Some(&key)).await;
    let options = configure(dir.path(), &[provider.entry("one:")], &Value::Null);
    let cluster = Cluster::start(&dir, &options).await;
    let token = key.sign(&provider.claims(&json!({})));
    assert!(cluster.who_is(&token).await.is_ok());

    *provider.key.lock() = None;
    crate::components::crash(&cluster.server, "oidc-keys", 2).await;
    assert!(cluster.who_is(&token).await.is_ok());
    cluster.server.stop().await;
}

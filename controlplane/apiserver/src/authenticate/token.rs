//! Service account tokens: ES256 JWTs that are bound to a service account and optionally to a pod, Secret or node.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trierarch_api::resources::SERVICE_ACCOUNTS;
use trierarch_api::{GroupResource, Snapshot};
use trierarch_primitives::ExpiringCache;
use x509_parser::prelude::FromDer as _;

use crate::authenticate::identity::User;
use crate::clock;
use crate::settings::ServiceAccountKeys;

/// The total length of the tokens whose claims are remembered, which is about two thousand tokens of pods.
const VERIFIED_BYTES_MAX: usize = 2 << 20;
const VERIFIED_LIFETIME: Duration = Duration::from_secs(600);

/// The claims of a token.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Claims {
    /// The audiences.
    #[serde(default)]
    pub aud: Audiences,
    /// The expiration time, in Unix seconds.
    pub exp: i64,
    /// The time of issue, in Unix seconds.
    pub iat: i64,
    /// The issuer.
    pub iss: String,
    /// The unique ID of the token.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub jti: String,
    /// The objects to which the token is bound.
    #[serde(rename = "kubernetes.io", default)]
    pub private: Private,
    /// The start of the validity period, in Unix seconds.
    pub nbf: i64,
    /// The subject.
    pub sub: String,
}

/// The `aud` claim, which may be a string or a list.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "OneOrMany")]
pub struct Audiences(pub Vec<String>);

#[derive(Deserialize)]
#[serde(untagged)]
enum OneOrMany {
    One(String),
    Many(Vec<String>),
}

impl From<OneOrMany> for Audiences {
    fn from(value: OneOrMany) -> Self {
        match value {
            OneOrMany::One(one) => Self(vec![one]),
            OneOrMany::Many(many) => Self(many),
        }
    }
}

/// Upstream's private claims.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Private {
    /// The namespace of the service account.
    #[serde(default)]
    pub namespace: String,
    /// The node to which the token is bound, or the node of its pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Reference>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Reference>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Reference>,
    #[serde(default)]
    pub serviceaccount: Reference,
    /// The time by which the holder should have requested a new token, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<i64>,
}

/// A reference to an object by name and UID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    #[serde(default)]
    pub uid: String,
}

struct PublicKey {
    id: String,
    key: DecodingKey,
    x: String,
    y: String,
}

struct KeySet {
    signing: EncodingKey,
    signing_id: String,
    public: Vec<PublicKey>,
    /// The claims of the tokens that these keys have verified, by the SHA-256 of the token. Verifying a signature costs
    /// several times as much as the rest of a small request.
    verified: Mutex<ExpiringCache<[u8; 32], Arc<Claims>>>,
}

/// The keys that sign and verify service account tokens.
pub struct TokenKeys {
    keys: ArcSwap<KeySet>,
    issuer: String,
}

// Earlier releases implement these traits. After a panic, the cache still contains only verified tokens.
impl std::panic::UnwindSafe for TokenKeys {}
impl std::panic::RefUnwindSafe for TokenKeys {}

/// An error in loading the service account keys.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The private key is invalid.
    #[error("the service account signing key is not an ES256 key in PKCS#8 PEM")]
    Signing(#[source] jsonwebtoken::errors::Error),
    /// A public key is invalid.
    #[error("a service account verification key is not a P-256 public key in PEM")]
    Verification,
    /// No public key was given.
    #[error("no service account verification key")]
    Missing,
}

impl TokenKeys {
    /// Parses the keys. The first verification key must belong to the signing key.
    ///
    /// # Errors
    /// Returns a [`KeyError`] if a key is invalid or there is no verification key.
    pub fn new(keys: &ServiceAccountKeys) -> Result<Self, KeyError> {
        // Other code in this process may already have installed a provider. Either provider works.
        let _ = super::es256::PROVIDER.install_default();
        let signing = EncodingKey::from_ec_pem(keys.signing_key_pem.as_bytes()).map_err(KeyError::Signing)?;
        let public = keys
            .verification_keys_pem
            .iter()
            .map(|pem| public_key(pem))
            .collect::<Result<Vec<_>, _>>()?;
        let signing_id = public.first().ok_or(KeyError::Missing)?.id.clone();
        Ok(Self {
            keys: ArcSwap::from_pointee(KeySet {
                signing,
                signing_id,
                public,
                verified: Mutex::new(ExpiringCache::new(VERIFIED_BYTES_MAX)),
            }),
            issuer: keys.issuer.clone(),
        })
    }

    /// Replaces the signing and verification keys. The issuer stays the same.
    ///
    /// # Errors
    /// Returns the same errors as [`TokenKeys::new`]. The old keys then stay in use.
    pub fn replace(&self, keys: &ServiceAccountKeys) -> Result<(), KeyError> {
        self.keys.store(Self::new(keys)?.keys.into_inner());
        Ok(())
    }

    /// Returns the ID of the signing key, which is the `kid` of new tokens.
    pub fn signing_key_id(&self) -> String {
        self.keys.load().signing_id.clone()
    }

    /// Signs the claims and returns the token.
    ///
    /// # Errors
    /// Returns the error message of `jsonwebtoken` if signing fails.
    pub fn sign(&self, claims: &Claims) -> Result<String, String> {
        let mut header = Header::new(Algorithm::ES256);
        header.typ = None;
        let keys = self.keys.load();
        header.kid = Some(keys.signing_id.clone());
        jsonwebtoken::encode(&header, claims, &keys.signing).map_err(|error| error.to_string())
    }

    /// Returns the issuer of the tokens that these keys sign.
    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// Verifies a token's signature, issuer, validity period and audience, and that its bound objects still exist.
    /// Returns the user and those of `audiences` for which the token is valid.
    ///
    /// # Errors
    /// Returns the reason for the rejection, to be logged.
    pub fn verify(
        &self,
        snapshot: &dyn Snapshot,
        token: &str,
        audiences: &[String],
        now: jiff::Timestamp,
    ) -> Result<(User, Vec<String>), String> {
        let claims = self.claims(token, now)?;
        if claims.iss != self.issuer {
            return Err("the token has a different issuer".to_owned());
        }
        let matching_audiences: Vec<String> = audiences
            .iter()
            .filter(|wanted| claims.aud.0.contains(wanted))
            .cloned()
            .collect();
        if matching_audiences.is_empty() {
            return Err(format!("the token is for other audiences: {:?}", claims.aud.0));
        }
        check_bound_objects(snapshot, &claims, now)?;
        Ok((user_of(&claims), matching_audiences))
    }

    /// Returns the claims of a token that has a valid signature and is in its validity period.
    fn claims(&self, token: &str, now: jiff::Timestamp) -> Result<Arc<Claims>, String> {
        let (keys, digest) = (self.keys.load(), digest_of(token));
        if let Some(claims) = keys.remembered(&digest, now) {
            return Ok(claims);
        }
        let claims = Arc::new(keys.decode(token)?);
        let expires_at = clock::monotonic() + VERIFIED_LIFETIME;
        (keys.verified.lock()).insert_weighted(digest, Arc::clone(&claims), token.len(), expires_at);
        Ok(claims)
    }

    /// Returns the JSON Web Key Set served at `/openid/v1/jwks`.
    pub fn jwks(&self) -> Value {
        let keys: Vec<Value> = self.keys.load()
            .public
            .iter()
            .map(|key| json!({"use": "sig", "kty": "EC", "kid": key.id, "crv": "P-256", "alg": "ES256", "x": key.x, "y": key.y}))
            .collect();
        json!({ "keys": keys })
    }

    /// Returns the document served at `/.well-known/openid-configuration`.
    pub fn configuration(&self) -> Value {
        json!({
            "issuer": self.issuer,
            "jwks_uri": format!("{}/openid/v1/jwks", self.issuer),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256"],
        })
    }
}

impl KeySet {
    fn remembered(&self, digest: &[u8; 32], now: jiff::Timestamp) -> Option<Arc<Claims>> {
        let claims = self.verified.lock().get(digest, clock::monotonic()).cloned();
        claims.filter(|claims| (claims.nbf..claims.exp).contains(&now.as_second()))
    }

    fn decode(&self, token: &str) -> Result<Claims, String> {
        let header = jsonwebtoken::decode_header(token).map_err(|error| error.to_string())?;
        let mut validation = Validation::new(Algorithm::ES256);
        validation.validate_aud = false;
        validation.validate_nbf = true;
        validation.leeway = 0;
        let mut last_error = "no verification key matches the token".to_owned();
        let is_named = |key: &&PublicKey| header.kid.as_ref().is_none_or(|kid| *kid == key.id);
        for key in self.public.iter().filter(is_named) {
            match jsonwebtoken::decode::<Claims>(token, &key.key, &validation) {
                Ok(data) => return Ok(data.claims),
                Err(error) => last_error = error.to_string(),
            }
        }
        Err(last_error)
    }
}

/// Uses ring, which is faster than the crate sha2 on processors without instructions for SHA-256.
fn digest_of(token: &str) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, token.as_bytes());
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Returns the ID of a public key in PEM.
///
/// # Errors
/// Returns [`KeyError::Verification`] unless it is a P-256 key.
pub fn key_id(public_key_pem: &str) -> Result<String, KeyError> {
    public_key(public_key_pem).map(|key| key.id)
}

fn public_key(pem: &str) -> Result<PublicKey, KeyError> {
    let key = DecodingKey::from_ec_pem(pem.as_bytes()).map_err(|_ignored| KeyError::Verification)?;
    let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|_ignored| KeyError::Verification)?;
    let (_, spki) = x509_parser::x509::SubjectPublicKeyInfo::from_der(&block.contents)
        .map_err(|_ignored| KeyError::Verification)?;
    // An uncompressed point is the byte 4, followed by x and y.
    let point = spki.subject_public_key.data.as_ref();
    if point.len() != 65 || point[0] != 4 {
        return Err(KeyError::Verification);
    }
    Ok(PublicKey {
        id: URL_SAFE_NO_PAD.encode(Sha256::digest(&block.contents)),
        key,
        x: URL_SAFE_NO_PAD.encode(&point[1..33]),
        y: URL_SAFE_NO_PAD.encode(&point[33..]),
    })
}

fn check_bound_objects(snapshot: &dyn Snapshot, claims: &Claims, now: jiff::Timestamp) -> Result<(), String> {
    let private = &claims.private;
    // A terminating object remains valid for its grace period plus one minute, so that the token's holder can finish.
    let exists = |resource: GroupResource, namespace: &str, wanted: &Reference| {
        let found = snapshot
            .get(&resource, namespace, &wanted.name)
            .ok_or_else(|| format!("{resource} {:?} not found", wanted.name))?;
        if found.uid.0 != wanted.uid {
            return Err(format!("{resource} {:?} was replaced", wanted.name));
        }
        if found
            .deletion_timestamp
            .is_some_and(|at| now.as_second() > at.as_second() + 60)
        {
            return Err(format!("{resource} {:?} was deleted", wanted.name));
        }
        Ok(())
    };
    exists(SERVICE_ACCOUNTS, &private.namespace, &private.serviceaccount)?;
    if let Some(pod) = &private.pod {
        exists(GroupResource::new("", "pods"), &private.namespace, pod)?;
    }
    if let Some(secret) = &private.secret {
        exists(GroupResource::new("", "secrets"), &private.namespace, secret)?;
    }
    if let (Some(node), None) = (&private.node, &private.pod) {
        exists(GroupResource::new("", "nodes"), "", node)?;
    }
    Ok(())
}

/// Returns the groups of a service account in `namespace`.
pub fn service_account_groups(namespace: &str) -> Vec<String> {
    vec![
        "system:serviceaccounts".to_owned(),
        format!("system:serviceaccounts:{namespace}"),
    ]
}

fn user_of(claims: &Claims) -> User {
    let private = &claims.private;
    let mut user = User {
        name: format!(
            "system:serviceaccount:{}:{}",
            private.namespace, private.serviceaccount.name
        ),
        uid: private.serviceaccount.uid.clone(),
        groups: service_account_groups(&private.namespace),
        ..User::default()
    };
    let mut set = |key: &str, value: &str| {
        user.extra
            .insert(format!("authentication.kubernetes.io/{key}"), vec![value.to_owned()]);
    };
    if !claims.jti.is_empty() {
        set("credential-id", &format!("JTI={}", claims.jti));
    }
    if let Some(pod) = &private.pod {
        set("pod-name", &pod.name);
        set("pod-uid", &pod.uid);
    }
    if let Some(node) = &private.node {
        set("node-name", &node.name);
        set("node-uid", &node.uid);
    }
    user
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generate_keys() -> ServiceAccountKeys {
        let pair = rcgen::KeyPair::generate().unwrap();
        ServiceAccountKeys {
            signing_key_pem: pair.serialize_pem(),
            verification_keys_pem: vec![pair.public_key_pem()],
            issuer: "issuer".to_owned(),
            audiences: Vec::new(),
        }
    }

    #[test]
    fn a_signature_is_verified_once_but_counts_only_for_its_token_period_and_key() {
        let (keys, now) = (TokenKeys::new(&generate_keys()).unwrap(), clock::now());
        let claims = Claims {
            nbf: now.as_second(),
            exp: now.as_second() + 3600,
            ..Claims::default()
        };
        let token = keys.sign(&claims).unwrap();
        let first = keys.claims(&token, now).unwrap();
        assert!(Arc::ptr_eq(&first, &keys.claims(&token, now).unwrap()));

        let (signed, _) = token.rsplit_once('.').unwrap();
        assert!(keys.claims(&format!("{signed}.{}", "A".repeat(86)), now).is_err());
        for second in [claims.nbf - 1, claims.exp] {
            let time = jiff::Timestamp::from_second(second).unwrap();
            assert!(keys.keys.load().remembered(&digest_of(&token), time).is_none());
        }
        keys.replace(&generate_keys()).unwrap();
        assert!(keys.claims(&token, now).is_err());
    }
}

//! Creates data keys, and encrypts and decrypts them with the configured providers. The functions block while they call
//! a KMS plugin.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use trierarch_apiserver::storage::encryption::envelope::{Key, KeyId};
use trierarch_apiserver::storage::encryption::keyring::{Keyring, Provider, Rule, StoredKey};

use super::config::{Config, Source};
use super::kms::EncryptResponse;
use crate::identity::Bundle;

/// The associated data of an encrypted data key.
const CONTEXT: &[u8] = b"data key";
const KEY_BYTES: usize = 32;

/// The key-encryption keys that a master has access to.
pub(super) struct Providers {
    config: Config,
    cluster_secret: String,
    /// See [`Config::fingerprint`].
    pub(super) fingerprint: String,
}

impl Providers {
    pub(super) fn new(config: Config, bundle: &Bundle) -> Self {
        let cluster_secret = bundle.storage_secret();
        Self {
            fingerprint: config.fingerprint(&cluster_secret),
            config,
            cluster_secret,
        }
    }

    pub(super) fn uses_kms(&self) -> bool {
        self.config
            .sources
            .iter()
            .any(|source| matches!(source, Source::Kms(_)))
    }

    /// Returns whether `provider` is one of the configured KMS plugins.
    pub(super) fn has_plugin(&self, provider: &Provider) -> bool {
        let is_plugin = |source: &Source| matches!(source, Source::Kms(_)) && source.provider() == *provider;
        self.config.sources.iter().any(is_plugin)
    }

    /// Returns the rules of the configuration, with a new data key for each.
    pub(super) fn new_rules(&self, now: Timestamp) -> anyhow::Result<(Vec<Rule>, Vec<StoredKey>)> {
        let (mut rules, mut keys) = (Vec::new(), Vec::new());
        for entry in self.config.entries() {
            let key = entry.source.map(|source| self.new_key(&source, now)).transpose()?;
            rules.push(Rule {
                resources: entry.resources,
                key: key.as_ref().map(|key| key.id),
            });
            keys.extend(key);
        }
        Ok((rules, keys))
    }

    pub(super) fn new_key(&self, source: &Source, now: Timestamp) -> anyhow::Result<StoredKey> {
        let (id, secret) = (KeyId(rand::random()), rand::random::<[u8; KEY_BYTES]>());
        let locally = |key: &[u8]| EncryptResponse {
            ciphertext: Key::new(key).encrypt(id, CONTEXT, &secret),
            ..EncryptResponse::default()
        };
        let encrypted = match source {
            Source::Cluster => locally(self.cluster_secret.as_bytes()),
            Source::AesGcm { secret, .. } => locally(secret),
            Source::Kms(plugin) => plugin.encrypt(&secret)?,
        };
        let annotations = encrypted.annotations.into_iter();
        let stored = StoredKey {
            id,
            created: now,
            provider: source.provider(),
            ciphertext: STANDARD.encode(encrypted.ciphertext),
            kms_key_id: encrypted.key_id,
            kms_annotations: annotations
                .map(|(name, value)| (name, STANDARD.encode(value)))
                .collect(),
        };
        // A plugin may be allowed to encrypt but not to decrypt. Everything written with the key would then be lost.
        ensure!(
            self.secret_of(&stored)? == secret,
            "{} does not decrypt what it has encrypted",
            stored.provider
        );
        Ok(stored)
    }

    /// Decrypts a data key.
    pub(super) fn decrypt(&self, stored: &StoredKey) -> anyhow::Result<Key> {
        let secret = self
            .secret_of(stored)
            .with_context(|| format!("cannot decrypt the data key {} with {}", stored.id, stored.provider))?;
        Ok(Key::new(&secret))
    }

    fn secret_of(&self, stored: &StoredKey) -> anyhow::Result<Vec<u8>> {
        let ciphertext = STANDARD.decode(&stored.ciphertext)?;
        let locally = |key: &[u8]| Key::new(key).decrypt(CONTEXT, &ciphertext);
        if stored.provider == Provider::Cluster {
            return locally(self.cluster_secret.as_bytes())
                .context("pki/bundle.json does not belong to this store: copy it from another master");
        }
        for source in &self.config.sources {
            match source {
                // The name of a key is not unique, and it may have been changed.
                Source::AesGcm { secret, .. } => {
                    if let Some(found) = locally(secret) {
                        return Ok(found);
                    }
                }
                Source::Kms(plugin) if source.provider() == stored.provider => {
                    let mut annotations = BTreeMap::new();
                    for (name, value) in &stored.kms_annotations {
                        annotations.insert(name.clone(), STANDARD.decode(value)?);
                    }
                    let secret = plugin.decrypt(EncryptResponse {
                        ciphertext: ciphertext.clone(),
                        key_id: stored.kms_key_id.clone(),
                        annotations,
                    })?;
                    ensure!(secret.len() == KEY_BYTES, "the plugin returned {} bytes", secret.len());
                    return Ok(secret);
                }
                Source::Kms(_) | Source::Cluster => {}
            }
        }
        bail!("the provider is missing or has another secret: add it to the file of --encryption-provider-config")
    }

    /// Returns whether a KMS plugin has changed its own key since it encrypted an active data key of `keyring`.
    pub(super) fn has_new_kms_key(&self, keyring: &Keyring) -> anyhow::Result<bool> {
        for key in keyring.keys.iter().filter(|key| keyring.is_active(key.id)) {
            for source in &self.config.sources {
                if let Source::Kms(plugin) = source
                    && source.provider() == key.provider
                    && plugin.key_id()? != key.kms_key_id
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

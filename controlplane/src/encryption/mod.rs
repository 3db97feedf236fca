//! Encryption at rest: manages the keys with which the API server encrypts objects, and migrates the stored objects
//! when the keys or the configuration change (`docs/decisions/encryption-at-rest.md`).
//!
//! Objects are encrypted with data keys. The data keys are in the store, encrypted by a provider whose own key is not.
//! Start with `plan.rs` (the leader's steps), then `migration.rs` (how they are executed).

mod config;
mod kms;
mod maintenance;
mod migration;
mod plan;
mod proposal;
mod providers;
pub(crate) mod restore;
mod routes;
mod status;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use trierarch_api::Registry;
use trierarch_apiserver::storage::encryption::Cipher;
use trierarch_apiserver::storage::encryption::keyring::{Keyring, Phase};
use trierarch_raft::{Cause, Committed, Guard, NodeId, Op, Store, Txn, TxnId, View, WatchError};

pub use self::config::Config;
pub(crate) use self::maintenance::Maintenance;
use self::plan::Facts;
pub(crate) use self::proposal::Proposals;
use self::providers::Providers;
pub use self::status::{KeyStatus, ResourceStatus, Status};
use crate::identity::Bundle;
use crate::{clock, features, masters};

/// The feature that a master announces if it can read encrypted objects.
pub const FEATURE: &str = features::ENCRYPTION;
/// The advice that is shown wherever backups are set up or taken.
pub const KEEP_THE_TOKEN: &str = "Keep the server join token in a safe place, apart from the backups and from the masters. Without it, the Secrets in a backup cannot be restored.";

/// The prefix of the keyring and of the masters' reports.
const KEY_PREFIX: &str = "~encryption/state/";
/// The timeout of one request to the store.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a starting master tries to decrypt a data key for which its configuration has no provider.
const DECRYPT_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest pause between attempts to decrypt a data key that the keyring lists.
const OUTAGE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// One master's part in the encryption of the store.
pub(crate) struct Encryption {
    store: Store,
    cipher: Arc<Cipher>,
    providers: Arc<Providers>,
    /// The error of the last round of [`Maintenance`].
    problem: Mutex<Option<String>>,
}

/// What a master records about itself. A master that has recorded nothing has the default values.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Report {
    /// The fingerprint of the master's configuration.
    configuration: String,
    /// The last of [`Keyring::erasures`] that the master has carried out.
    erasures: u64,
    /// Whether the master cannot decrypt a key of the keyring.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    lacks_keys: bool,
}

impl Report {
    fn key(id: NodeId) -> Bytes {
        format!("{KEY_PREFIX}masters/{id}").into()
    }

    fn read(view: &View, id: NodeId) -> Self {
        let record = view.get(&Self::key(id));
        let report = record.and_then(|record| serde_json::from_slice(&record.value).ok());
        report.unwrap_or_default()
    }
}

impl Encryption {
    /// Decrypts the data keys and makes the API server that uses `registry` encrypt objects. A new cluster gets its
    /// first keys here, before it stores any object.
    ///
    /// # Errors
    /// Fails if the configuration has no provider for a data key. A KMS plugin that fails is no error.
    pub(crate) async fn start(
        store: &Store,
        bundle: &Bundle,
        config: Config,
        registry: &Registry,
    ) -> anyhow::Result<Arc<Self>> {
        let providers = Arc::new(Providers::new(config, bundle));
        let for_loader = Arc::clone(&providers);
        let encryption = Arc::new(Self {
            store: store.clone(),
            cipher: Cipher::with_fallible_loader(
                store.clone(),
                providers.fingerprint.clone(),
                Box::new(move |key| for_loader.decrypt(key).map_err(|error| format!("{error:#}"))),
            ),
            providers,
            problem: Mutex::default(),
        });
        encryption.cipher.install(registry);
        let first_keys = encryption.create_first_keys().await;
        first_keys.context("cannot create the cluster's encryption keys")?;
        encryption.wait_for_keys().await?;
        Ok(encryption)
    }

    /// Turns encryption on if this master is alone and has never stored an object, so that there is nothing to migrate.
    async fn create_first_keys(&self) -> anyhow::Result<()> {
        let members = self.store.status().members;
        let is_alone = matches!(&members[..], [member] if member.id == self.store.node_id());
        let is_new = |view: &View| objects(view).next().is_none() && matches!(Keyring::read(view), Ok(None));
        if !is_alone || !is_new(&self.store.view()) {
            return Ok(());
        }
        let view = self.store.linearizable_view(TIMEOUT).await?;
        if !is_new(&view) {
            return Ok(());
        }
        let keyring = Keyring {
            phase: Phase::Done,
            must_erase: false,
            ..self.with_new_keys(None).await?
        };
        self.replace_keyring(&view, &keyring).await
    }

    /// Decrypts all keys. This master's keyring may be out of date and name a provider that is no longer needed, so a
    /// failure counts only once the master has caught up. If a KMS plugin fails, this waits only if the master could
    /// serve nothing. The master takes part in the store's quorum meanwhile.
    async fn wait_for_keys(&self) -> anyhow::Result<()> {
        let (mut failures, mut is_current) = (0, false);
        while let Err(error) = self.load_keys().await {
            if error.is::<PluginFailure>() {
                self.set_problem(Some(format!("{error:#}")));
                if !self.cipher.outage().is_some_and(|outage| outage.is_total()) {
                    return Ok(());
                }
                self.step_aside().await;
                if let Ok(reason) = tokio::time::timeout(OUTAGE_RETRY_DELAY, self.store.stopped()).await {
                    bail!("the store has stopped: {reason}");
                }
                continue;
            }
            failures += u32::from(is_current);
            if failures >= DECRYPT_ATTEMPTS {
                return Err(error);
            }
            if is_current {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            is_current = self.store.linearizable_view(TIMEOUT).await.is_ok();
            if !is_current {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "Could not decrypt a data key, waiting for a quorum"
                );
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    /// Decrypts the keys of the keyring that have not been decrypted yet.
    async fn load_keys(&self) -> anyhow::Result<()> {
        let Some(keyring) = keyring(&self.store.view())? else {
            return Ok(());
        };
        if !keyring.configuration.is_empty() {
            self.cipher.cover_all_resources();
        }
        if let Err(error) = self.decrypt_keys(&keyring).await {
            for missing in keyring.keys.iter().filter(|key| !self.cipher.has_key(key.id)) {
                self.cipher.record_failure(missing.id, format!("{error:#}"));
            }
            return Err(error);
        }
        self.cipher.clear_failures();
        Ok(())
    }

    /// Provides the cipher with the keys of a current or proposed keyring, up to the first that fails.
    async fn decrypt_keys(&self, keyring: &Keyring) -> anyhow::Result<()> {
        let mut missing = Vec::from_iter(keyring.keys.iter().filter(|key| !self.cipher.has_key(key.id)).cloned());
        // A plugin's failure must not hide a mistake in the configuration.
        missing.sort_by_key(|key| self.providers.has_plugin(&key.provider));
        for stored in missing {
            let (id, has_plugin) = (stored.id, self.providers.has_plugin(&stored.provider));
            match self.call_providers(move |providers| providers.decrypt(&stored)).await {
                Ok(key) => self.cipher.add_key(keyring, id, key),
                Err(error) if has_plugin => bail!(PluginFailure(format!("{error:#}"))),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Records the problem that is being retried, or that there is none, and logs it if it has changed.
    fn set_problem(&self, problem: Option<String>) {
        let mut current = self.problem.lock();
        match &problem {
            _ if *current == problem => {}
            Some(error) => tracing::warn!(error, "Could not maintain the encryption of the store, retrying"),
            None => tracing::info!("Resumed maintaining the encryption of the store"),
        }
        *current = problem;
    }

    /// Returns the source of this master's metrics about encryption.
    pub(crate) fn metrics(self: &Arc<Self>) -> Arc<trierarch_metrics::Source> {
        let encryption = Arc::clone(self);
        Arc::new(move |scrape| {
            let help = "Whether this master's KMS plugin, or a change of the data keys, is failing.";
            let is_failing = encryption.problem.lock().is_some();
            scrape.gauge("trierarch_encryption_failing", help).set(is_failing);
            let help = "Whether this master refuses encrypted resources because it cannot decrypt a data key.";
            let lacks_keys = encryption.cipher.outage().is_some();
            scrape
                .gauge("trierarch_encryption_key_unavailable", help)
                .set(lacks_keys);
        })
    }

    fn other_members(&self) -> Vec<NodeId> {
        let members = self.store.status().members.into_iter().map(|member| member.id);
        members.filter(|id| *id != self.store.node_id()).collect()
    }

    /// Waits for a change of the records below `prefix` after `revision`.
    async fn next_change(&self, prefix: &[u8], revision: u64) -> Result<(), WatchError> {
        self.store.watch(prefix, revision).await?.next().await.map(drop)
    }

    /// Replaces the data keys, and returns their generation. The leader then rewrites the objects.
    async fn rotate(&self) -> anyhow::Result<u64> {
        let view = self.store.linearizable_view(TIMEOUT).await?;
        let before = keyring(&view)?;
        if let Some(reason) = self.decide(&view, before.as_deref(), plan::obstacle) {
            bail!("{reason}");
        }
        let keyring = self.with_new_keys(before.as_deref()).await?;
        self.replace_keyring(&view, &keyring).await?;
        Ok(keyring.generation)
    }

    fn decide<T>(&self, view: &View, keyring: Option<&Keyring>, decision: fn(&Facts<'_>) -> T) -> T {
        let (status, configuration) = (self.store.status(), &self.providers.fingerprint);
        let others = self.other_members().into_iter();
        let older = masters::lacking(&self.store, FEATURE)
            .into_iter()
            .map(|member| member.id);
        decision(&Facts {
            keyring,
            configuration,
            older: &Vec::from_iter(older.filter(|id| *id != status.node_id)),
            differing: &Vec::from_iter(others.filter(|id| Report::read(view, *id).configuration != *configuration)),
            compacted: status.compacted,
        })
    }

    /// Returns the keyring that replaces `before`, once every master is known to be able to decrypt its keys.
    async fn with_new_keys(&self, before: Option<&Keyring>) -> anyhow::Result<Keyring> {
        let rules = self
            .call_providers(|providers| providers.new_rules(clock::now()))
            .await?;
        // Other providers need no confirmation, because masters with the same fingerprint have the same secrets.
        let needs_plugin = rules.1.iter().any(|key| self.providers.has_plugin(&key.provider));
        let keyring = plan::with_new_keys(before, &self.providers.fingerprint, rules);
        if needs_plugin {
            self.propose(&keyring).await?;
        }
        Ok(keyring)
    }

    /// Stores `keyring`, unless the keyring has changed since `view`.
    async fn replace_keyring(&self, view: &View, keyring: &Keyring) -> anyhow::Result<()> {
        self.store
            .require_format(features::ENCRYPTED_STORE_FORMAT, TIMEOUT)
            .await?;
        let txn = txn(vec![Keyring::guard(view)], vec![keyring.to_op()]);
        ensure!(
            matches!(self.store.txn(txn, TIMEOUT).await?, Committed::At(_)),
            KeyringChanged
        );
        Ok(())
    }

    async fn call_providers<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Providers) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let providers = Arc::clone(&self.providers);
        trierarch_supervision::spawn_blocking(move || call(&providers)).await?
    }
}

/// Another change of the keyring came first.
#[derive(Debug, thiserror::Error)]
#[error("the keys were changed meanwhile: try again")]
struct KeyringChanged;

/// A configured KMS plugin did not decrypt a key. Unlike a mistake in the configuration, this can end without a restart.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct PluginFailure(String);

fn keyring(view: &View) -> anyhow::Result<Option<Arc<Keyring>>> {
    Keyring::read(view).map_err(|reason| anyhow!(reason))
}

/// Returns the records that hold objects.
fn objects(view: &View) -> impl Iterator<Item = &Arc<trierarch_raft::Record>> {
    use trierarch_apiserver::storage::encryption::keyring::resource_of;
    view.range(b"", None)
        .filter(|record| resource_of(&record.key).is_some())
}

fn put(key: Bytes, value: &impl Serialize) -> anyhow::Result<Op> {
    Ok(Op::Put {
        key,
        value: serde_json::to_vec(value)?.into(),
        split: 0,
        terms: Vec::new(),
    })
}

fn txn(guards: Vec<Guard>, ops: Vec<Op>) -> Txn {
    Txn {
        id: TxnId::random(),
        guards,
        ops,
        cause: Cause {
            user: "system:master".to_owned(),
            agent: "trierarch-encryption".to_owned(),
            verb: "encrypt".to_owned(),
            time_unix_ms: clock::now().as_millisecond(),
        },
    }
}

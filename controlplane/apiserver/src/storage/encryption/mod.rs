//! Encrypts objects on their way into the store and decrypts them on their way out. The store, its log, its snapshots
//! and backups see only the ciphertext.
//!
//! The master process decides which keys exist and provides them. A server without a [`Cipher`] encrypts nothing.

pub mod envelope;
pub mod keyring;
pub mod outage;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::watch;
use trierarch_api::{ApiError, Registry};
use trierarch_raft::{Committed, Durability, Guard, Op, Record, Store, Txn, TxnId};

use self::envelope::{Key, KeyId};
use self::keyring::{Keyring, StoredKey};
use self::outage::Outage;
use crate::clock::Deadline;
use crate::storage::definitions;
use crate::storage::view::store_error;

/// The number of decrypted keys that are kept in addition to those of the keyring, for readers of earlier snapshots.
const REMOVED_KEYS_KEPT: usize = 32;

/// Decrypts a data key. It may block.
pub type KeyLoader = Box<dyn Fn(&StoredKey) -> Key + Send + Sync>;
/// Like [`KeyLoader`], but returns a description if the key cannot be decrypted.
pub type FallibleKeyLoader = Box<dyn Fn(&StoredKey) -> Result<Key, String> + Send + Sync>;

/// Encrypts and decrypts the objects of one store according to its [`Keyring`].
pub struct Cipher {
    store: Store,
    /// The [`Keyring::configuration`] that this master expects.
    configuration: String,
    loader: FallibleKeyLoader,
    /// The decrypted keys, oldest first.
    keys: RwLock<VecDeque<(KeyId, Key)>>,
    /// The reasons why keys could not be decrypted. Requests do not wait for another attempt, which is the task of the
    /// master process.
    failures: RwLock<BTreeMap<KeyId, String>>,
    recoveries: watch::Sender<()>,
    /// Whether objects other than Secrets may have to be encrypted.
    covers_all_resources: AtomicBool,
}

impl Cipher {
    /// Creates the cipher of a master whose configuration has the given fingerprint.
    ///
    /// It calls `loader` for a key that [`Cipher::add_key`] has not provided in time.
    pub fn new(store: Store, configuration: String, loader: KeyLoader) -> Arc<Self> {
        Self::with_fallible_loader(store, configuration, Box::new(move |key| Ok(loader(key))))
    }

    /// Like [`Cipher::new`]. A failure of `loader` begins an [`Outage`].
    pub fn with_fallible_loader(store: Store, configuration: String, loader: FallibleKeyLoader) -> Arc<Self> {
        Arc::new(Self {
            store,
            loader,
            failures: RwLock::default(),
            recoveries: watch::Sender::new(()),
            keys: RwLock::default(),
            covers_all_resources: AtomicBool::new(!configuration.is_empty()),
            configuration,
        })
    }

    /// Makes the server that uses `registry` encrypt and decrypt with this cipher.
    pub fn install(self: &Arc<Self>, registry: &Registry) {
        registry.storage_codec().get_or_init(|| Arc::clone(self) as Arc<_>);
    }

    pub(crate) fn of(registry: &Registry) -> Option<&Self> {
        registry.storage_codec().get()?.downcast_ref()
    }

    /// Makes the writes of all resources consult the keyring. With the default configuration, only those of Secrets do.
    pub fn cover_all_resources(&self) {
        self.covers_all_resources.store(true, Ordering::Relaxed);
    }

    /// Returns whether the key with this ID has been decrypted.
    pub fn has_key(&self, id: KeyId) -> bool {
        self.cached(id).is_some()
    }

    /// Provides a decrypted key of `keyring`.
    pub fn add_key(&self, keyring: &Keyring, id: KeyId, key: Key) {
        let mut keys = self.keys.write();
        keys.retain(|(known, _)| *known != id);
        keys.push_back((id, key));
        if keys.len() > keyring.keys.len() + REMOVED_KEYS_KEPT
            && let Some(oldest) = keys.iter().position(|(known, _)| keyring.key(*known).is_none())
        {
            keys.remove(oldest);
        }
    }

    /// Records that a key cannot be decrypted, so that requests do not try it.
    pub fn record_failure(&self, id: KeyId, reason: String) {
        self.cover_all_resources();
        self.failures.write().insert(id, reason);
    }

    /// Records that all keys of the keyring have been provided.
    pub fn clear_failures(&self) {
        if !std::mem::take(&mut *self.failures.write()).is_empty() {
            self.recoveries.send_replace(());
        }
    }

    /// Returns the outage, if a key of the current keyring cannot be decrypted. It blocks while a key is tried for the
    /// first time.
    pub fn outage(&self) -> Option<Outage> {
        if !self.covers_all_resources.load(Ordering::Relaxed) {
            return None;
        }
        let keyring = Keyring::read(&self.store.view()).ok()??;
        let reason = keyring.keys.iter().find_map(|key| self.failure_of(key.id))?;
        Some(Outage { keyring, reason })
    }

    /// Returns the reason why an existing key is unavailable, if it is.
    fn failure_of(&self, id: KeyId) -> Option<String> {
        if self.has_key(id) {
            return None;
        }
        self.key(id).err().filter(|_| self.failures.read().contains_key(&id))
    }

    /// Returns a receiver that is notified at the end of each outage.
    pub(crate) fn recoveries(&self) -> watch::Receiver<()> {
        self.recoveries.subscribe()
    }

    pub(crate) fn has_failures(&self) -> bool {
        !self.failures.read().is_empty()
    }

    fn cached(&self, id: KeyId) -> Option<Key> {
        let keys = self.keys.read();
        keys.iter().rfind(|(known, _)| *known == id).map(|(_, key)| key.clone())
    }

    fn key(&self, id: KeyId) -> Result<Key, String> {
        if let Some(key) = self.cached(id) {
            return Ok(key);
        }
        if let Some(reason) = self.failures.read().get(&id) {
            return Err(reason.clone());
        }
        // A key is stored before its first use, so the newest view has it, however far this master lags.
        let missing = || format!("the encryption key {id} does not exist");
        let keyring = Keyring::read(&self.store.view())?.ok_or_else(missing)?;
        let key = (self.loader)(keyring.key(id).ok_or_else(missing)?)
            .or_else(|reason| self.cached(id).ok_or(reason))
            .inspect_err(|reason| self.record_failure(id, reason.clone()))?;
        self.add_key(&keyring, id, key.clone());
        Ok(key)
    }

    /// Returns a record's value in plain text.
    ///
    /// # Errors
    /// Returns a description if the record is damaged.
    pub fn plain_value(&self, record: &Record) -> Result<Bytes, String> {
        let Some(id) = envelope::key_id(&record.value) else {
            return Ok(record.value.clone());
        };
        let plain = self.key(id)?.decrypt(&record.key, &record.value);
        plain
            .map(Bytes::from)
            .ok_or_else(|| format!("the value does not decrypt with the key {id}"))
    }

    /// Returns whether any of `ops` may have to be encrypted.
    pub(crate) fn covers(&self, ops: &[Op]) -> bool {
        let covers_all = self.covers_all_resources.load(Ordering::Relaxed);
        ops.iter()
            .any(|op| matches!(op, Op::Put { key, .. } if covers_all || key.starts_with(b"/secrets/")))
    }

    /// Commits a transaction whose objects are in plain text, after encrypting them according to the keyring.
    ///
    /// The transaction is guarded by the keyring's revision. A master that lags can therefore neither store plain text
    /// after encryption was turned on, nor use a key that has been replaced.
    ///
    /// # Errors
    /// Returns the store's errors, 503 if the key is unavailable, or 500 if the keyring is damaged.
    pub async fn commit(&self, plain: Txn, durability: Durability, deadline: Deadline) -> Result<Committed, ApiError> {
        let keyring = Keyring::read(&self.store.view()).map_err(ApiError::internal)?;
        if keyring.is_none_or(|keyring| keyring.configuration != self.configuration) {
            // A refused transaction stays in the log, so a master that lags must not even propose plain text.
            let caught_up = self.store.linearizable_view(deadline.left()).await;
            caught_up.map_err(|error| store_error(&error))?;
        }
        loop {
            let mut txn = Txn {
                id: TxnId::with_priority(plain.id.priority()),
                ..plain.clone()
            };
            txn.guards.push(self.encrypt(&mut txn.ops)?);
            let committed = self.store.txn_batched(txn, durability, deadline.left()).await;
            match committed.map_err(|error| store_error(&error))? {
                // The local view now contains the keyring that refused the transaction.
                Committed::Refused(refusal) if refusal.guard as usize == plain.guards.len() => {}
                committed => return Ok(committed),
            }
        }
    }

    /// Encrypts the values in `ops`, and returns the guard for the keyring that was used.
    fn encrypt(&self, ops: &mut [Op]) -> Result<Guard, ApiError> {
        let view = self.store.view();
        if let Some(keyring) = Keyring::read(&view).map_err(ApiError::internal)? {
            for op in ops {
                if let Op::Put { key, value, .. } = op
                    && let Some(id) = keyring.key_for(key)
                {
                    let data_key = self.key(id).map_err(|reason| outage::unavailable(&reason))?;
                    *value = data_key.encrypt(id, key, value).into();
                }
            }
        }
        Ok(Keyring::guard(&view))
    }

    /// Returns the guard and the operations with which [`Cipher::commit`] stores a record again, unless it has changed.
    ///
    /// # Errors
    /// Returns a description if the record is damaged.
    pub fn rewrite(&self, record: &Record) -> Result<(Guard, Vec<Op>), String> {
        let mut ops = vec![Op::Put {
            key: record.key.clone(),
            value: self.plain_value(record)?,
            split: record.split,
            terms: record.terms.clone(),
        }];
        ops.extend(definitions::change_marker(&record.key));
        let guard = Guard::Revision {
            key: record.key.clone(),
            revision: record.revision,
        };
        Ok((guard, ops))
    }
}

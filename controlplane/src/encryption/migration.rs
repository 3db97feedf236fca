//! One round of maintenance. It decrypts new keys, checks the master's KMS plugin, reports the master's
//! configuration and erases old versions from its disk. On the leader it also executes the steps of [`plan`].

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::{StreamExt as _, TryStreamExt as _};
use trierarch_apiserver::clock::Deadline;
use trierarch_apiserver::storage::encryption::envelope::key_id;
use trierarch_apiserver::storage::encryption::keyring::{Keyring, Phase};
use trierarch_raft::{Durability, Record, View};

use super::plan::{self, Step};
use super::{Encryption, RETRY_DELAY, Report, TIMEOUT, keyring, objects, put, txn};

/// The number of objects that are rewritten at the same time.
const REWRITES_IN_FLIGHT: usize = 8;
/// The interval of checks that no event announces: the expiry of the history, and a KMS plugin's key.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl Encryption {
    /// Does what is due. Returns the time after which another round is needed even if nothing changes.
    pub(super) async fn round(
        &self,
        is_leader: bool,
        next_kms_check: &mut Deadline,
    ) -> anyhow::Result<Option<Duration>> {
        if let Err(error) = self.load_keys().await {
            self.set_problem(Some(format!("{error:#}")));
            self.step_aside().await;
            return Err(error);
        }
        let view = self.store.view();
        let erasures = Report::read(&view, self.store.node_id()).erasures;
        self.report(erasures).await?;
        let pause = if is_leader { self.lead().await } else { Ok(None) };
        if let Some(keyring) = keyring(&view)?.filter(|keyring| keyring.erasures > erasures) {
            let erased = self.store.erase_compacted().await;
            erased.context("cannot erase old versions from the disk")?;
            self.report(keyring.erasures).await?;
            tracing::info!("Erased the versions from before the encryption changed from this master's disk");
        }
        let pause = pause?;
        if !self.providers.uses_kms() {
            return Ok(pause);
        }
        if next_kms_check.passed() {
            if is_leader {
                self.follow_kms_key().await?;
            } else if let Some(keyring) = keyring(&view)? {
                // This only checks the plugin. A new key is the leader's concern.
                self.call_providers(move |providers| providers.has_new_kms_key(&keyring))
                    .await?;
            }
            *next_kms_check = Deadline::after(CHECK_INTERVAL);
        }
        Ok(pause.or(Some(next_kms_check.left())))
    }

    /// Records that this master lacks a key. A leader then transfers leadership to a master that has the keys, if there
    /// is one, because its own controllers cannot work on encrypted objects. The caller repeats this after a pause.
    pub(super) async fn step_aside(&self) {
        let view = self.store.view();
        if let Err(error) = self.report(Report::read(&view, self.store.node_id()).erasures).await {
            return tracing::debug!(error = format!("{error:#}"), "Could not record a missing data key");
        }
        for id in self.other_members() {
            let report = Report::read(&self.store.view(), id);
            let has_keys = report.configuration == self.providers.fingerprint && !report.lacks_keys;
            let is_leader = self.store.leadership().borrow().established;
            if is_leader && has_keys && self.store.transfer_leadership(Some(id)).await.is_ok() {
                return tracing::info!(node = id, "Transferred leadership because a data key is unavailable");
            }
        }
    }

    async fn report(&self, erasures: u64) -> anyhow::Result<()> {
        let (id, configuration) = (self.store.node_id(), self.providers.fingerprint.clone());
        let report = Report {
            configuration,
            erasures,
            lacks_keys: self.cipher.outage().is_some(),
        };
        if Report::read(&self.store.view(), id) != report {
            let op = put(Report::key(id), &report)?;
            self.store.txn(txn(Vec::new(), vec![op]), TIMEOUT).await?;
        }
        Ok(())
    }

    /// Executes the leader's next step. Returns the time after which to decide again, unless the keyring changes first.
    pub(super) async fn lead(&self) -> anyhow::Result<Option<Duration>> {
        let view = self.store.view();
        let before = keyring(&view)?;
        let after = match (self.decide(&view, before.as_deref(), plan::next_step), before) {
            (Step::NewKeys, before) => self.with_new_keys(before.as_deref()).await?,
            (Step::WaitForMasters(_), _) => return Ok(Some(RETRY_DELAY)),
            (Step::WaitForHistory, _) => return Ok(Some(CHECK_INTERVAL)),
            (Step::Nothing, _) | (_, None) => return Ok(None),
            (Step::Compact(upto), _) => {
                self.store.compact_history(upto).await?;
                return Ok(Some(Duration::ZERO));
            }
            (Step::Rewrite, Some(before)) => {
                // Every write after `view` follows the rules, because it is guarded by the keyring.
                self.rewrite_all(&view, &before).await?;
                Keyring {
                    phase: Phase::Rewritten(self.store.view().revision()),
                    ..Keyring::clone(&before)
                }
            }
            (Step::RemoveKeys, Some(before)) => {
                let in_use = objects(&view).filter_map(|record| key_id(&record.value));
                plan::without_earlier_keys(&before, &in_use.collect())
            }
        };
        self.replace_keyring(&view, &after).await?;
        tracing::info!(generation = after.generation, phase = ?after.phase, "Changed the state of the encryption keys");
        Ok(Some(Duration::ZERO))
    }

    /// Rewrites the objects in `view` that do not follow the rules. Each has its own transaction, because watches and
    /// caches rely on a revision changing only one object.
    async fn rewrite_all(&self, view: &View, keyring: &Keyring) -> anyhow::Result<()> {
        let due = objects(view).filter(|record| key_id(&record.value) != keyring.key_for(&record.key));
        futures::stream::iter(Vec::from_iter(due.cloned()))
            .map(Ok)
            .try_for_each_concurrent(REWRITES_IN_FLIGHT, |record| self.rewrite(record))
            .await
    }

    async fn rewrite(&self, record: Arc<Record>) -> anyhow::Result<()> {
        let key = String::from_utf8_lossy(&record.key);
        match self.cipher.rewrite(&record) {
            // If the guard fails, a client has rewritten or deleted the object.
            Ok((guard, ops)) => {
                let (txn, deadline) = (txn(vec![guard], ops), Deadline::after(TIMEOUT));
                let committed = self.cipher.commit(txn, Durability::Disk, deadline).await;
                committed.with_context(|| format!("cannot rewrite {key:?}"))?;
            }
            Err(error) => tracing::error!(%key, error, "Found an unreadable object"),
        }
        Ok(())
    }

    /// Replaces the data keys if a KMS plugin has rotated its own key.
    pub(super) async fn follow_kms_key(&self) -> anyhow::Result<()> {
        let keyring = keyring(&self.store.view())?;
        if let Some(keyring) = keyring.filter(|keyring| keyring.configuration == self.providers.fingerprint)
            && self
                .call_providers(move |providers| providers.has_new_kms_key(&keyring))
                .await?
        {
            let generation = self.rotate().await?;
            tracing::info!(generation, "Replaced the data keys because a KMS plugin has a new key");
        }
        Ok(())
    }
}

//! Lets every master confirm that its KMS plugin can decrypt new data keys, before the keyring uses them.
//!
//! The proposing master stores the new keyring under another key, and waits for an answer from each member. A proposal
//! has no effect by itself, so one that a crash leaves behind is harmless, and the next one replaces it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trierarch_apiserver::clock::Deadline;
use trierarch_apiserver::storage::encryption::envelope::KeyId;
use trierarch_apiserver::storage::encryption::keyring::Keyring;
use trierarch_raft::{Committed, Guard, NodeId, Op, View, WatchError};
use trierarch_supervision::{Component, Context, StartError};

use super::{Encryption, KeyringChanged, RETRY_DELAY, TIMEOUT, put, txn};
use crate::store::{PrefixWatch, record_outcome};

/// The prefix of the proposal and the answers. It differs from that of the keyring, whose changes end a retry's pause.
const PREFIX: &str = "~encryption/proposal/";
const PROPOSAL: &[u8] = b"~encryption/proposal/keyring";
const PROPOSAL_KEY: Bytes = Bytes::from_static(PROPOSAL);
/// The time that the members have to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// The component that answers each proposal. It is idle on a master without a KMS plugin.
pub(crate) struct Proposals {
    encryption: Arc<Encryption>,
    changes: PrefixWatch,
}

pub(crate) enum Message {
    /// The proposal has changed, or a retry is due.
    AnswerDue,
}

impl Component for Proposals {
    type Input = Arc<Encryption>;
    type Message = Message;

    async fn start(encryption: Arc<Encryption>, context: &Context<Message>) -> Result<Self, StartError> {
        if encryption.providers.uses_kms() {
            context.notify(Message::AnswerDue);
        }

        let changes = PrefixWatch::new(&encryption.store, PROPOSAL, Duration::ZERO);
        Ok(Self { encryption, changes })
    }

    async fn handle(&mut self, Message::AnswerDue: Message, context: &Context<Message>) {
        context.cancel_timer(&Message::AnswerDue);

        let view = self.encryption.store.view();
        let outcome = self.encryption.answer(&view).await;
        record_outcome(&self.encryption.store, context, &outcome);
        if let Err(error) = outcome {
            tracing::debug!(error = format!("{error:#}"), "Could not answer a proposal of new keys");
            context.after(RETRY_DELAY, Message::AnswerDue);
        }

        self.changes.notify_after(view.revision(), context, Message::AnswerDue);
    }
}

/// A member's answer to the latest proposal that it has seen.
#[derive(Debug, Serialize, Deserialize)]
struct Answer {
    /// The first key of the proposed keyring, which identifies the proposal.
    key: KeyId,
    /// The reason why the member cannot decrypt the keys.
    error: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Confirmed,
    Refused(String),
    /// The members that have not answered, separated by commas.
    Waiting(String),
}

impl Answer {
    fn store_key(id: NodeId) -> Bytes {
        format!("{PREFIX}answers/{id}").into()
    }

    fn read(view: &View, id: NodeId, proposal: KeyId) -> Option<Self> {
        let answer: Self = serde_json::from_slice(&view.get(&Self::store_key(id))?.value).ok()?;
        (answer.key == proposal).then_some(answer)
    }
}

fn verdict(answers: impl Iterator<Item = (NodeId, Option<Answer>)>) -> Verdict {
    let (mut errors, mut silent) = (Vec::new(), Vec::new());
    for (id, answer) in answers {
        match answer {
            Some(answer) => errors.extend(answer.error.map(|error| format!("member {id}: {error}"))),
            None => silent.push(id.to_string()),
        }
    }
    match (errors.is_empty(), silent.is_empty()) {
        (true, true) => Verdict::Confirmed,
        (true, false) => Verdict::Waiting(silent.join(", ")),
        (false, _) => Verdict::Refused(errors.join("; ")),
    }
}

impl Encryption {
    /// Returns once every master has decrypted the keys of `keyring`, which is not in use yet.
    pub(super) async fn propose(&self, keyring: &Keyring) -> anyhow::Result<()> {
        self.decrypt_keys(keyring).await?;
        let Some(proposal) = keyring.keys.first().filter(|_| !self.other_members().is_empty()) else {
            return Ok(());
        };
        let store = txn(Vec::new(), vec![put(PROPOSAL_KEY, keyring)?]);
        let Committed::At(revision) = self.store.txn(store, TIMEOUT).await? else {
            bail!(KeyringChanged);
        };
        let outcome = self.await_answers(proposal.id, revision).await;
        let key = PROPOSAL_KEY;
        let withdraw = txn(
            vec![Guard::Revision {
                key: key.clone(),
                revision,
            }],
            vec![Op::Delete { key }],
        );
        self.store.txn(withdraw, TIMEOUT).await?;
        outcome
    }

    async fn await_answers(&self, proposal: KeyId, revision: u64) -> anyhow::Result<()> {
        let deadline = Deadline::after(ANSWER_TIMEOUT);
        loop {
            let view = self.store.view();
            let answers = self.other_members().into_iter();
            match verdict(answers.map(|id| (id, Answer::read(&view, id, proposal)))) {
                Verdict::Confirmed => return Ok(()),
                Verdict::Refused(errors) => {
                    bail!("the new keys are not used, because not every master can decrypt them: {errors}")
                }
                Verdict::Waiting(members) if deadline.passed() => bail!(
                    "the new keys are not used, because these members did not confirm that they can decrypt them, and \
                     must be started, upgraded or removed: {members}"
                ),
                Verdict::Waiting(_) => {}
            }
            if view.get(&PROPOSAL_KEY).is_none_or(|record| record.revision != revision) {
                bail!(KeyringChanged);
            }
            let changed = self.next_change(PREFIX.as_bytes(), view.revision());
            if let Ok(Err(error @ WatchError::Closed)) = tokio::time::timeout(deadline.left(), changed).await {
                bail!(error);
            }
        }
    }

    async fn answer(&self, view: &View) -> anyhow::Result<()> {
        let id = self.store.node_id();
        let proposed = view.get(&PROPOSAL_KEY);
        let Some(keyring) = proposed.and_then(|record| serde_json::from_slice::<Keyring>(&record.value).ok()) else {
            return Ok(());
        };
        let key = keyring.keys.first().map(|key| key.id);
        let Some(key) = key.filter(|key| Answer::read(view, id, *key).is_none()) else {
            return Ok(());
        };
        let error = self
            .decrypt_keys(&keyring)
            .await
            .err()
            .map(|error| format!("{error:#}"));
        if error.is_some() {
            self.set_problem(error.clone());
        }
        let op = put(Answer::store_key(id), &Answer { key, error })?;
        self.store.txn(txn(Vec::new(), vec![op]), TIMEOUT).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_must_confirm_and_one_refusal_decides() {
        let answer = |error: Option<&str>| {
            Some(Answer {
                key: KeyId(1),
                error: error.map(str::to_owned),
            })
        };
        let check = |answers: [Option<Answer>; 2]| verdict((2..).zip(answers));
        assert_eq!(check([answer(None), answer(None)]), Verdict::Confirmed);
        assert_eq!(check([answer(None), None]), Verdict::Waiting("3".into()));
        assert_eq!(
            check([None, answer(Some("denied"))]),
            Verdict::Refused("member 3: denied".into())
        );
    }
}

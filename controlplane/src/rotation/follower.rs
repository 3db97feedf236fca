//! Keeps one master's credentials equal to the newest bundle in the store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use trierarch_apiserver::{ApiServer, ServiceAccountKeys};
use trierarch_raft::Store;
use trierarch_supervision::{Component, Context, StartError};

use super::record;
use crate::identity::{Bundle, Pki, Purpose, pki};
use crate::store::{PrefixWatch, record_outcome};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The parts of a master that hold its credentials.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub store: Store,
    pub server: Arc<ApiServer>,
    pub pki: Arc<Pki>,
    pub data_dir: PathBuf,
}

/// The component that applies every new bundle.
pub(crate) struct Follower {
    credentials: Credentials,
    changes: PrefixWatch,
    /// The generation that is known to be on the disk. After a restart, a later one is saved again.
    saved_generation: u64,
}

pub(crate) enum Message {
    /// The stored bundle may have changed, or a retry is due.
    CheckDue,
}

impl Component for Follower {
    type Input = Credentials;
    type Message = Message;

    async fn start(credentials: Credentials, context: &Context<Message>) -> Result<Self, StartError> {
        context.notify(Message::CheckDue);
        Ok(Self {
            changes: PrefixWatch::new(&credentials.store, record::PREFIX, RETRY_DELAY / 10),
            saved_generation: credentials.pki.bundle.rotation.generation,
            credentials,
        })
    }

    async fn handle(&mut self, Message::CheckDue: Message, context: &Context<Message>) {
        let outcome = self.credentials.apply(&mut self.saved_generation).await;
        record_outcome(&self.credentials.store, context, &outcome);

        match outcome {
            Ok(revision) => self.changes.notify_after(revision, context, Message::CheckDue),
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "Could not apply the cluster's newest credentials, trying again"
                );
                context.after(RETRY_DELAY, Message::CheckDue);
            }
        }
    }
}

impl Credentials {
    /// Uses, saves and acknowledges the newest bundle, in that order: a master with a full disk must keep working, but
    /// must not let a rotation finish. Returns the revision that was read.
    async fn apply(&self, saved_generation: &mut u64) -> anyhow::Result<u64> {
        let in_use = self.pki.current();
        let (bundle, revision) = {
            let view = self.store.view();
            (record::current(&view, &in_use)?, view.revision())
        };
        let generation = bundle.rotation.generation;
        if generation != in_use.rotation.generation {
            self.start_using(&bundle)?;
            tracing::info!(generation, "Started to use rotated credentials");
        }
        if generation != *saved_generation {
            let (data_dir, copy) = (self.data_dir.clone(), bundle.clone());
            trierarch_supervision::spawn_blocking(move || pki::save_bundle(&data_dir, &copy)).await??;
            *saved_generation = generation;
        }
        record::acknowledge(&self.store, &bundle).await?;
        Ok(revision)
    }

    fn start_using(&self, bundle: &Bundle) -> anyhow::Result<()> {
        self.server.tokens().replace(&ServiceAccountKeys {
            signing_key_pem: bundle.service_account_key_pem.clone(),
            verification_keys_pem: bundle.verification_keys_pem()?,
            ..self.server.settings().service_account.clone()
        })?;
        self.server.authorities().replace(
            &pki::trusted(bundle, Purpose::Cluster)?,
            &pki::trusted(bundle, Purpose::FrontProxy)?,
        )?;
        // This comes last, because it restarts the leader-only components, which use the keys above.
        Ok(self.pki.adopt(bundle.clone(), crate::clock::now())?)
    }
}

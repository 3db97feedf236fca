//! What the leader-only components are built from.

use std::sync::Arc;

use anyhow::Context as _;
use tokio::sync::watch;
use trierarch_apiserver::{ApiServer, Local, User};
use trierarch_raft::{Store, Term};

use crate::bootstrap::ClusterSettings;
use crate::identity::{Authority, Bundle};
use crate::short_periods::ShortPeriods;
use crate::standby::SharedStandby;
use crate::volume_data::Files;

/// The dependencies of the leader-only components.
#[derive(Clone)]
pub struct Parts {
    /// The in-process API server.
    pub server: Arc<ApiServer>,
    /// The Raft store behind the API server.
    pub store: Store,
    /// The controllers' configuration.
    pub controllers: trierarch_controllers::Config,
    /// The CA that signs agents' certificates.
    pub authority: Authority,
    /// The settings chosen when the cluster was created.
    pub facts: ClusterSettings,
}

/// What a master keeps for all of its terms.
#[derive(Clone)]
pub(crate) struct Setup {
    pub parts: Parts,
    pub periods: ShortPeriods,
    /// The leader-only components are restarted with each bundle. Without bundles, the credentials of `parts` apply.
    pub bundles: Option<watch::Receiver<Arc<Bundle>>>,
    /// Backups, restores and moves of volumes run only with these.
    pub files: Option<Arc<Files>>,
    pub standby: SharedStandby,
}

/// One run of the leader-only components, with one term and one bundle.
#[derive(Clone)]
pub(crate) struct LeaderTerm {
    pub setup: Setup,
    pub number: Term,
    pub bundle: Option<Arc<Bundle>>,
    /// Reports a jump of the wall clock, which ends this run.
    pub clock_jumps: watch::Sender<()>,
}

impl LeaderTerm {
    /// Returns the parts with the CAs and the token of the bundle.
    pub(crate) fn parts(&self) -> anyhow::Result<Parts> {
        let mut parts = self.setup.parts.clone();
        if let Some(bundle) = &self.bundle {
            parts.controllers.root_ca_pem = bundle.trusted_pem();
            parts.authority = bundle.cluster.clone();
            parts.facts.token = bundle.token().context("the bundle's join token is damaged")?;
        }
        Ok(parts)
    }

    /// Returns a client whose writes succeed only in this term.
    pub(crate) fn local(&self, user: &str) -> Local {
        Local::new(Arc::clone(&self.setup.parts.server), User::system(user)).fenced(self.number)
    }
}

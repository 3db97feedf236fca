//! The component that probes extension API servers, and so maintains the condition `Available` of APIServices.

use std::sync::Arc;

use trierarch_apiserver::aggregation::availability;
use trierarch_apiserver::{ApiServer, Local};
use trierarch_supervision::{Component, Context, StartError};

use crate::rounds::{Round, Rounds};

#[derive(Clone)]
pub(crate) struct Probes {
    pub server: Arc<ApiServer>,
    pub local: Local,
    pub rounds: Rounds,
    /// An available server is probed once in this many rounds. Unavailable ones are probed in every round.
    pub rounds_per_probe: u32,
}

pub(crate) struct Prober {
    probes: Probes,
    /// The rounds since all servers were probed.
    round: u32,
}

impl Component for Prober {
    type Input = Probes;
    type Message = Round;

    async fn start(probes: Probes, context: &Context<Round>) -> Result<Self, StartError> {
        probes.rounds.subscribe(context, || Round::Began);
        context.notify(Round::Began);
        Ok(Self { probes, round: 0 })
    }

    async fn handle(&mut self, Round::Began: Round, context: &Context<Round>) {
        availability::check(&self.probes.server, &self.probes.local, self.round == 0).await;
        self.round = (self.round + 1) % self.probes.rounds_per_probe;
        context.succeeded();
    }
}

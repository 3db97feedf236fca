//! The leader's one timer. All of its periodic work follows these rounds, so that an idle leader wakes once a second.

use tokio::sync::watch;
use trierarch_api::ping;
use trierarch_raft::Timer;
use trierarch_supervision::{Component, Context, StartError};

use crate::clock::SteadyClock;

/// The number of the current round, which increases once per [`ping::INTERVAL`]. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Rounds(watch::Sender<u32>);

impl Rounds {
    pub(crate) fn current(&self) -> u32 {
        *self.0.borrow()
    }

    /// Sends a component `signal` at the start of each later round.
    pub(crate) fn subscribe<M: Send + 'static>(&self, context: &Context<M>, signal: fn() -> M) {
        context.on_change(self.0.subscribe(), signal);
    }

    pub(crate) fn advance(&self) {
        self.0.send_modify(|round| *round += 1);
    }
}

/// The component that advances the rounds.
pub(crate) struct RoundTimer(Rounds);

/// The component that reports a jump of the wall clock away from the clock of the leader's components.
#[derive(Clone)]
pub(crate) struct JumpDetector {
    pub clock: SteadyClock,
    pub jumps: watch::Sender<()>,
}

/// The message of a component that reacts only to rounds.
pub(crate) enum Round {
    Began,
}

impl Component for RoundTimer {
    type Input = Rounds;
    type Message = Round;

    async fn start(rounds: Rounds, context: &Context<Round>) -> Result<Self, StartError> {
        context.subscribe(futures::stream::unfold(Timer::default(), |timer| async move {
            timer.after(ping::INTERVAL).await;
            Some((Round::Began, timer))
        }));
        Ok(Self(rounds))
    }

    async fn handle(&mut self, Round::Began: Round, context: &Context<Round>) {
        self.0.advance();
        context.succeeded();
    }
}

impl Component for JumpDetector {
    type Input = (Self, Rounds);
    type Message = Round;

    async fn start((detector, rounds): Self::Input, context: &Context<Round>) -> Result<Self, StartError> {
        rounds.subscribe(context, || Round::Began);
        Ok(detector)
    }

    async fn handle(&mut self, Round::Began: Round, context: &Context<Round>) {
        if self.clock.wall_clock_jumped() {
            self.jumps.send_replace(());
        }
        context.succeeded();
    }
}

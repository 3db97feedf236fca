//! The component that accepts connections on the streaming port.

use std::convert::Infallible;
use std::sync::Arc;

use trierarch_supervision::{self as supervision, Component, Reporter, StartError};

use super::server::{Server, accept_connections};

/// Runs the accept loop. The port stays open during a restart, and sessions and the leader's pings continue.
pub(crate) struct Acceptor;

impl Component for Acceptor {
    type Input = Arc<Server>;
    type Message = Infallible;

    async fn start(server: Arc<Server>, actor: &supervision::Context<Infallible>) -> Result<Self, StartError> {
        actor.wait_for(accept_connections(server, Reporter::clone(actor)));
        actor.succeeded();
        Ok(Self)
    }

    async fn handle(&mut self, _message: Infallible, _actor: &supervision::Context<Infallible>) {}
}
